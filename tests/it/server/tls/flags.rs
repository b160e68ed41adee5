//! etcd's TLS flags, on real processes.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use rcgen::{
    CertificateParams, CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair, RevokedCertParams,
};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};

use crate::kit::peers::{spawn, three_ports, trio};
use crate::kit::{
    Dkv, Member, Purpose, connect, delay, eventually, free_address, free_port, get, initial_cluster,
};

const SELF_SIGNED: &str = "a/.auto-tls/client.crt";

fn with_certificates(name: &str) -> Dkv {
    let dkv = Dkv::new(name);
    dkv.succeed("cert a=127.0.0.1,a.test b=127.0.0.1,b.test c=127.0.0.1,c.test");
    dkv
}

fn files(port: &str, name: &str) -> String {
    format!(
        "--{port}cert-file certs/{name}.crt --{port}key-file certs/{name}.key --{port}trusted-ca-file certs/ca.crt"
    )
}

fn alone(dkv: &Dkv, flags: &str) -> Member {
    dkv.serve("a", &format!("{} {flags}", initial_cluster(&[("a", free_port())])), &[])
}

fn read_as(name: &str) -> String {
    format!("get key --serializable --cacert certs/ca.crt --cert certs/{name}.crt --key certs/{name}.key")
}

fn is_refused(dkv: &Dkv, member: &Member, name: &str) -> bool {
    !dkv.run(&format!("{} --endpoints {}", read_as(name), member.address)).status.success()
}

/// A revocation list with the certificate of `name`.
fn revoking(dkv: &Dkv, name: &str) -> rcgen::CertificateRevocationList {
    let der = CertificateDer::from_pem_file(dkv.path(&format!("certs/{name}.crt"))).expect("the file exists");
    let serial =
        x509_parser::parse_x509_certificate(&der).expect("the certificate is valid").1.raw_serial().to_vec();
    let key = fs::read_to_string(dkv.path("certs/ca.key")).expect("the file exists");
    let issuer =
        Issuer::new(CertificateParams::default(), KeyPair::from_pem(&key).expect("the key is valid"));
    let [this_update, next_update] = [2020, 2120].map(|year| rcgen::date_time_ymd(year, 1, 1));
    let revoked = RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: this_update,
        reason_code: None,
        invalidity_date: None,
    };
    let list = CertificateRevocationListParams {
        this_update,
        next_update,
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(&issuer).expect("the key can sign")
}

/// The suite on which a client with this version and a member with a self-signed certificate agree.
fn negotiate(dkv: &Dkv, member: &Member, version: &'static SupportedProtocolVersion) -> Option<&'static str> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::from_pem_file(dkv.path(SELF_SIGNED)));
    #[expect(deprecated, reason = "it selects ring, as the server does")]
    let config = ClientConfig::builder_with_protocol_versions(&[version]).with_root_certificates(roots);
    let host = "localhost".try_into().expect("the host name is valid");
    let mut client = ClientConnection::new(Arc::new(config.with_no_client_auth()), host)
        .expect("the TLS configuration is valid");
    client.complete_io(&mut connect(member.port())).ok()?;
    client.negotiated_cipher_suite()?.suite().as_str()
}

#[test]
fn versions_and_suites_are_limited() {
    const CHACHA: &str = "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256";
    let dkv = Dkv::new("tls-suites");
    let best = Some("TLS13_AES_256_GCM_SHA384");
    for (flags, expected) in [
        ("--tls-min-version TLS1.3", [None, best]),
        (&format!("--tls-max-version TLS1.2 --cipher-suites {CHACHA}"), [Some(CHACHA), None]),
        (
            "--cipher-suites TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_RC4_128_SHA",
            [Some(CHACHA), best],
        ),
        ("--cipher-suites TLS_AES_128_GCM_SHA256", [None, Some("TLS13_AES_128_GCM_SHA256")]),
    ] {
        let member = alone(&dkv, &format!("--auto-tls {flags}"));
        assert_eq!([&TLS12, &TLS13].map(|version| negotiate(&dkv, &member, version)), expected, "{flags}");
    }
}

#[test]
fn a_self_signed_certificate_lasts_until_the_hosts_change() {
    let dkv = Dkv::new("tls-auto");
    let [first, second, third] =
        ["", "--cipher-suites= --tls-max-version=", "--advertise-client-urls https://127.0.0.2:1"].map(
            |flags| {
                let member = alone(&dkv, &format!("--auto-tls {flags}"));
                let read = format!("get key --serializable --cacert {SELF_SIGNED}");
                dkv.try_request(&member, &read).expect("the client trusts the certificate");
                fs::read(dkv.path(SELF_SIGNED)).expect("the file exists")
            },
        );
    assert!(first == second && second != third);
}

#[test]
fn self_signed_peers_form_a_cluster_but_admit_no_newcomer() {
    let dkv = Dkv::new("tls-auto-peers");
    let transport = |name: &str| if name == "c" { "tcp" } else { "quic" };
    let members =
        trio(&dkv, three_ports(), |name| format!("--peer-auto-tls --peer-transport {}", transport(name)));
    members.iter().for_each(|member| drop(member.ask(&dkv, "put key value")));
    let _newcomer =
        spawn(&dkv, "d", free_port(), &format!("--peer-auto-tls --join 127.0.0.1:{}", members[0].peer_port));
    dkv.await_log("d", "dkv config set open-join on");
}

#[test]
fn a_client_needs_an_allowed_name_and_a_changed_revocation_list_takes_effect() {
    let dkv = with_certificates("tls-clients");
    let write = |bytes: &[u8]| fs::write(dkv.path("crl"), bytes).expect("there is space");
    write(revoking(&dkv, "a").der());
    let member = alone(
        &dkv,
        &format!("{} --client-crl-file crl --client-cert-allowed-hostname a.test,b.test", files("", "a")),
    );
    dkv.try_request(&member, &read_as("b")).expect("the certificate is accepted");
    assert!(is_refused(&dkv, &member, "a") && is_refused(&dkv, &member, "c"));
    dkv.await_log("a", "has no allowed name");

    write(revoking(&dkv, "b").pem().expect("the revocation list encodes").as_bytes());
    eventually("the new revocation list", || dkv.try_request(&member, &read_as("a")));
    write(b"");
    dkv.await_log("a", "the previous files stay in use");
    assert!(is_refused(&dkv, &member, "b"));
}

#[test]
#[ignore = "gate"]
fn a_peer_is_refused_over_both_transports() {
    for (case, restriction, reason) in [
        ("cn", "--peer-cert-allowed-cn a,b", "has no allowed name"),
        ("host", "--peer-cert-allowed-hostname a.test,b.test", "has no allowed name"),
        ("crl", "--peer-crl-file crl", "is in the revocation list"),
    ] {
        let dkv = with_certificates(&format!("tls-peers-{case}"));
        fs::write(dkv.path("crl"), revoking(&dkv, "c").der()).expect("there is space");
        let [a, _b, c] = trio(&dkv, three_ports(), |name| {
            format!("{} {restriction} --peer-transport quic", files("peer-", name))
        });
        a.ask(&dkv, "put key value");
        dkv.await_log("a", "QUIC handshake failed");
        // Nor does it get in on a connection that `a` opens for it.
        delay(Purpose::Subject, Duration::from_secs(3));
        let received = a.metric_sum(&["etcd_network_peer_received_bytes_total", "From=\"3\""]);
        assert_eq!(received.unwrap_or(0), 0, "{case}");
        drop(c);
        let _over_tcp = spawn(
            &dkv,
            "d",
            free_port(),
            &format!("{} --join 127.0.0.1:{}", files("peer-", "c"), a.peer_port),
        );
        dkv.await_log("a", reason);
        assert_eq!(a.members(&dkv).len(), 3);
    }
}

#[test]
fn peers_connect_with_their_client_certificate() {
    for (transport, names) in
        [("tcp", "--peer-cert-allowed-cn client"), ("quic", "--peer-cert-allowed-cn client"), ("tcp", "")]
    {
        let dkv = with_certificates("tls-client-pair");
        let pair = "--peer-client-cert-file certs/client.crt --peer-client-key-file certs/client.key";
        let members = trio(&dkv, three_ports(), |name| {
            format!("{} {pair} {names} --peer-transport {transport}", files("peer-", name))
        });
        members[0].ask(&dkv, "put key value");
        let log = fs::read_to_string(dkv.path("a.log")).expect("the file exists");
        assert!(!log.contains("rejected connection"), "{log}");
        assert_eq!(log.contains("is for clients only"), names.is_empty(), "{log}");
    }
}

#[test]
fn files_from_windows_read_the_same() {
    let dkv = with_certificates("tls-windows");
    let list = revoking(&dkv, "c").pem().expect("the revocation list encodes");
    fs::write(dkv.path("certs/crl"), list).expect("there is space");
    for (position, file) in ["a.crt", "a.key", "b.key", "b.crt", "ca.crt", "crl"].iter().enumerate() {
        let path = dkv.path(&format!("certs/{file}"));
        let text =
            format!("\u{feff}{}", fs::read_to_string(&path).expect("the file exists").replace('\n', "\r\n"));
        let bytes = if position % 2 == 0 {
            text.encode_utf16().flat_map(u16::to_le_bytes).collect()
        } else {
            text.into_bytes()
        };
        fs::write(path, bytes).expect("there is space");
    }
    let member = alone(&dkv, &format!("{} --client-crl-file certs/crl", files("", "a")));
    dkv.try_request(&member, &read_as("b")).expect("the certificate is accepted");
    assert!(is_refused(&dkv, &member, "c"));
    dkv.succeed("doctor certs/a.crt certs/b.crt");
}

#[test]
fn a_setting_that_cannot_be_enforced_is_refused() {
    let dkv = with_certificates("tls-refused");
    let own = files("", "a");
    let addresses = format!(
        "{} --listen-client-urls 127.0.0.1:{}",
        initial_cluster(&[("default", free_port())]),
        free_port()
    );
    for (flags, message) in [
        ("--tls-min-version TLS1.1", "expected TLS1.2 or TLS1.3"),
        ("--tls-min-version TLS1.3 --tls-max-version TLS1.2", "is above"),
        ("--cipher-suites AES", "is unknown"),
        ("--cipher-suites TLS_RSA_WITH_RC4_128_SHA", "no supported suite"),
        ("--peer-auto-tls --peer-transport quic --tls-max-version TLS1.2", "needs TLS 1.3"),
        ("--peer-auto-tls --peer-transport quic --cipher-suites TLS_AES_256_GCM_SHA384", "needs TLS 1.3"),
        ("--peer-auto-tls --peer-cert-allowed-cn a", "without --peer-trusted-ca-file"),
        ("--peer-auto-tls --peer-client-cert-auth", "exclude each other"),
        ("--auto-tls --client-crl-file crl", "without --trusted-ca-file"),
        (&format!("{own} --client-crl-file certs/ca.crt"), "no valid certificate revocation list"),
        (&format!("{own} --client-cert-allowed-hostname a:1"), "without a port"),
        (&format!("{own} --client-cert-file certs/b.crt"), "--client-key-file"),
        (
            &format!("{own} --client-cert-file certs/b.crt --client-key-file certs/c.key"),
            "with key certs/c.key",
        ),
    ] {
        let output = dkv.run(&format!("serve --until-input-ends {addresses} {flags}"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(message), "{flags}: {error}");
    }
}

#[test]
fn the_log_and_the_metrics_follow_the_expiry_of_the_files_in_use() {
    let dkv = with_certificates("tls-expiry");
    let port = free_port();
    fs::write(dkv.path("crl"), revoking(&dkv, "c").der()).expect("there is space");
    let flags = [files("", "a"), files("peer-", "b"), files("geo-", "c")].join(" ");
    let _member = alone(&dkv, &format!("{flags} --peer-crl-file crl --listen-metrics-urls 127.0.0.1:{port}"));
    let expiry = |file: &str, kind: &str| {
        let name = format!("dkv_tls_expiry_timestamp_seconds{{file=\"{file}\",kind=\"{kind}\"}} ");
        get(port, "/metrics").lines().find_map(|line| line.strip_prefix(&name)?.parse::<u64>().ok())
    };
    assert_eq!(expiry("crl", "crl"), Some(4_733_510_400));
    let replace = |name: &str, key: &str, end| {
        let key = fs::read_to_string(dkv.path(&format!("certs/{key}.key"))).expect("the file exists");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.not_after = (UNIX_EPOCH + Duration::from_secs(end)).into();
        let issued = params
            .self_signed(&KeyPair::from_pem(&key).expect("the key is valid"))
            .expect("the key can sign");
        fs::write(dkv.path(&format!("certs/{name}.crt")), issued.pem()).expect("there is space");
    };
    let end = UNIX_EPOCH.elapsed().expect("the clock is set").as_secs() + 2;
    let files = [("a", "certificate"), ("b", "certificate"), ("c", "certificate"), ("ca", "ca")];
    files.iter().for_each(|(name, _)| replace(name, name, end));
    for (name, kind) in files {
        dkv.await_log("a", &format!("certs/{name}.crt: CN={name} expired on"));
        assert_eq!(expiry(&format!("certs/{name}.crt"), kind), Some(end));
    }
    let later = end + 86_400;
    replace("a", "b", later);
    dkv.await_log("a", "cannot use certificate certs/a.crt");
    assert_eq!(expiry("certs/a.crt", "certificate"), Some(end));
    replace("a", "a", later);
    eventually("the new date", || expiry("certs/a.crt", "certificate").filter(|date| *date == later));
    dkv.await_log("a", "certs/a.crt: CN=a expires on");
}

#[test]
fn peers_without_a_ca_trust_that_of_the_system_and_admit_no_newcomer() {
    let dkv = with_certificates("tls-system-ca");
    let [a, b, c] = three_ports();
    let pair = "--peer-cert-file certs/a.crt --peer-key-file certs/a.key";
    let flags = format!("{pair} {}", initial_cluster(&[("a", a), ("b", b)]));
    let members = ["a", "b"].map(|name| dkv.serve(name, &flags, &[("SSL_CERT_FILE", "certs/ca.crt")]));
    dkv.request(&members[0], "put key value");
    dkv.await_log("a", "the peer port authenticates no peer");
    let _trusting = spawn(&dkv, "c", c, &format!("{} --join 127.0.0.1:{a}", files("peer-", "c")));
    dkv.await_log("c", "dkv config set open-join on");
    let _distrusting = spawn(&dkv, "d", free_port(), &format!("{pair} --join 127.0.0.1:{a}"));
    dkv.await_log("d", "UnknownIssuer");
}

#[test]
fn only_an_address_with_both_schemes_serves_both() {
    let dkv = with_certificates("tls-both-schemes");
    let both = free_address();
    let member =
        alone(&dkv, &format!("{} --listen-client-urls http://{both},https://{both}", files("", "a")));
    let serves =
        |line: &str, address: &str| dkv.run(&format!("{line} --endpoints {address}")).status.success();
    let plain = "get key --serializable";
    assert!(serves(plain, &both) && serves(&read_as("b"), &both));
    assert!(!serves(plain, &member.address) && !serves(&format!("{plain} --cacert certs/ca.crt"), &both));
    dkv.await_log("a", "serves clients in plain text");
}
