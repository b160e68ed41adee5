//! Keys and signatures of every kind, as OpenSSL writes them.

use std::fs;
use std::process::Stdio;

use super::Expected::{Accepted, OnlyEtcd, Refused};
use super::draft::Chain;
use super::{Case, check_as_clients, check_as_servers};
use crate::kit::programs::{has, program};
use crate::kit::{Scratch, succeed};

const P224: &str = "EC -pkeyopt ec_paramgen_curve:P-224";
const P256: &str = "EC -pkeyopt ec_paramgen_curve:P-256";
const P384: &str = "EC -pkeyopt ec_paramgen_curve:P-384";
const P521: &str = "EC -pkeyopt ec_paramgen_curve:P-521";
const RSA_1024: &str = "RSA -pkeyopt rsa_keygen_bits:1024";
const RSA_2048: &str = "RSA -pkeyopt rsa_keygen_bits:2048";
const PSS: &str = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen";

struct OpenSsl {
    scratch: Scratch,
    chains: usize,
}

impl OpenSsl {
    fn run(&self, line: &str) {
        let mut command = program("openssl");
        succeed(command.current_dir(self.scratch.path()).args(line.split_whitespace()).stdin(Stdio::null()));
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.scratch.join(file)).expect("OpenSSL has written the file")
    }

    /// A CA with a key of the kind `issuer`, which signs a leaf with these options.
    fn chain(&mut self, issuer: &str, options: &str, leaf: &str) -> Chain {
        self.chains += 1;
        let extensions = "subjectAltName=IP:127.0.0.1";
        fs::write(self.scratch.join("leaf.ext"), extensions).expect("the disk has space");
        self.run(&format!("genpkey -algorithm {issuer} -out ca.key"));
        self.run(&format!("genpkey -algorithm {leaf} -out leaf.key"));
        self.run(&format!("req -x509 -key ca.key -subj /CN=ca-{} -out ca.crt", self.chains));
        self.run("req -new -key leaf.key -subj /CN=leaf -out leaf.csr");
        self.run(&format!(
            "x509 -req -in leaf.csr -CA ca.crt -CAkey ca.key -set_serial 1 -extfile leaf.ext -out leaf.crt {options}"
        ));
        Chain { trusted: self.read("ca.crt"), presented: self.read("leaf.crt"), key: self.read("leaf.key") }
    }
}

fn cases(name: &str) -> Vec<Case> {
    let mut openssl = OpenSsl { scratch: Scratch::new(name), chains: 0 };
    let mut cases = Vec::new();
    let small_key = OnlyEtcd("Use an RSA key of 2048 to 8192 bits");
    for (expected, issuer, options, leaf) in [
        (Accepted, P256, "-sha256", P384),
        (Accepted, P256, "-sha384", P521),
        (Accepted, P256, "-sha512", "ED25519"),
        (Accepted, P384, "-sha256", RSA_2048),
        (Accepted, P384, "-sha384", P256),
        (Accepted, P384, "-sha512", P256),
        (Accepted, P521, "-sha256", P256),
        (Accepted, P521, "-sha384", P256),
        (Accepted, P521, "-sha512", P521),
        (Accepted, "ED25519", "", P256),
        (Accepted, RSA_2048, "-sha256", P256),
        (Accepted, RSA_2048, "-sha384", P256),
        (Accepted, RSA_2048, "-sha512", P256),
        (Accepted, RSA_2048, &format!("-sha256 {PSS}:digest"), P256),
        (Accepted, RSA_2048, &format!("-sha384 {PSS}:digest"), P256),
        (Accepted, RSA_2048, &format!("-sha512 {PSS}:digest"), P256),
        (Refused, RSA_2048, &format!("-sha256 {PSS}:max"), P256),
        (Refused, RSA_2048, "-sha1", P256),
        (Refused, P256, "-sha1", P256),
        (Refused, P256, "-sha224", P256),
        (Refused, "ED448", "", P256),
        (small_key, RSA_1024, "-sha256", P256),
        (small_key, P224, "-sha256", P256),
    ] {
        let chain = openssl.chain(issuer, options, leaf);
        cases.push(Case::new(&format!("{issuer} signs {leaf} with {options}"), chain.clone(), expected));
        if expected == Accepted {
            // A CA with the same name and the same kind of key.
            openssl.chains -= 1;
            let forged = Chain { trusted: chain.trusted, ..openssl.chain(issuer, options, P256) };
            cases.push(Case::new(&format!("a forgery with {issuer} and {options}"), forged, Refused));
        }
    }

    for curve in [P256, P384, P521] {
        let chain = openssl.chain(P256, "", curve);
        openssl.run("ec -in leaf.key -out sec1.key");
        openssl.run("ec -in leaf.key -no_public -out short-sec1.key");
        openssl.run("pkey -in short-sec1.key -out short.key");
        assert!(openssl.read("short.key").len() < chain.key.len(), "the key has lost its public part");
        let mislabelled = openssl.read("sec1.key").replace("EC PRIVATE", "PRIVATE");
        for (form, key) in [
            ("SEC 1", openssl.read("sec1.key")),
            ("SEC 1 without the public part", openssl.read("short-sec1.key")),
            ("PKCS #8 without the public part", openssl.read("short.key")),
            ("SEC 1 with another label", mislabelled),
        ] {
            cases.push(Case::new(&format!("{curve} in {form}"), Chain { key, ..chain.clone() }, Accepted));
        }
    }
    let chain = openssl.chain(P256, "", RSA_2048);
    openssl.run("rsa -in leaf.key -traditional -out pkcs1.key");
    let mislabelled = chain.key.replace("PRIVATE", "RSA PRIVATE");
    for (form, key) in [("PKCS #1", openssl.read("pkcs1.key")), ("PKCS #8 with another label", mislabelled)] {
        cases.push(Case::new(&format!("RSA in {form}"), Chain { key, ..chain.clone() }, Accepted));
    }
    cases
}

#[test]
#[ignore = "gate"]
fn keys_and_signatures_work_as_with_etcd() {
    if !has("openssl") {
        return;
    }
    let cases = cases("chains-openssl");
    check_as_clients("chains-keys", &cases, &[]);
    check_as_clients("chains-keys", &cases, &["--tls-max-version=TLS1.2"]);
    check_as_servers("chains-keys-of-servers", &cases);
}
