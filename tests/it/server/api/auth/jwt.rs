//! `--auth-token jwt,…` on real members, with keys from OpenSSL.

use std::fs;
use std::time::SystemTime;

use base64::prelude::*;
use ring::hmac;
use serde_json::{Value, json};

use crate::kit::gateway::{PASSWORD, call, change, denies, enable, key, login};
use crate::kit::programs::{has, program};
use crate::kit::{Dkv, Member, eventually, free_port, initial_cluster, succeed};

const SECRET: &[u8] = b"a secret that only this test uses\n";

fn accepts(member: &Member, token: &str) -> bool {
    match call(member, token, "kv/range", &key("a")) {
        Ok(_) => true,
        Err(error) if error.contains("invalid auth token") => false,
        Err(error) => panic!("{error}"),
    }
}

fn part(token: &str, at: usize) -> Vec<u8> {
    BASE64_URL_SAFE_NO_PAD
        .decode(token.split('.').nth(at).expect("the token has three parts"))
        .expect("the text is base64")
}

fn signed(name: &str, algorithm: hmac::Algorithm, claims: &Value) -> String {
    let message = [&json!({ "alg": name }), claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let tag = hmac::sign(&hmac::Key::new(algorithm, SECRET), message.as_bytes());
    format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(tag))
}

#[test]
fn a_token_holds_for_its_algorithm_cluster_password_and_time() {
    let dkv = Dkv::new("jwt-claims");
    let peers = initial_cluster(&[("a", free_port())]);
    fs::write(dkv.path("secret"), SECRET).expect("the directory is writable");
    let flags = format!("{peers} --auth-token jwt,sign-method=HS256,priv-key=secret,ttl=1h");
    let member = dkv.serve("a", &flags, &[]);
    let [root, app] = enable(&member);
    let claims: Value = serde_json::from_slice(&part(&app, 1)).expect("the claims are JSON");
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_secs();
    assert!(claims["exp"].as_u64().is_some_and(|exp| (now + 3000..=now + 3600).contains(&exp)), "{claims}");
    let with = |name: &str, value: Value| {
        let mut claims = claims.clone();
        claims[name] = value;
        signed("HS256", hmac::HMAC_SHA256, &claims)
    };
    assert!(accepts(&member, &format!("Bearer {app}")) && accepts(&member, &with("username", json!("app"))));
    let none = signed("none", hmac::HMAC_SHA256, &claims);
    for token in [
        none[..=none.rfind('.').expect("the token has a signature")].to_owned(),
        none,
        signed("HS512", hmac::HMAC_SHA512, &claims),
        with("dkv_cluster", json!("1")),
        with("dkv_key", json!("")),
        with("exp", Value::Null),
        with("exp", json!(now - 1)),
    ] {
        assert!(!accepts(&member, &token), "{token}");
    }
    let brief = with("exp", json!(now + 3));
    eventually("use does not extend a token", || !accepts(&member, &brief));
    change(&member, &root, "user/changepw", json!({ "name": "app", "password": PASSWORD }));
    assert!(!accepts(&member, &app));

    dkv.request(&member, &format!("snapshot save backup --user root:{PASSWORD}"));
    drop(member);
    fs::remove_dir_all(dkv.path("a")).expect("the member has stopped");
    dkv.succeed(&format!("snapshot restore backup --name a --data-dir a --initial-cluster-token r {peers}"));
    let member = dkv.serve("a", &flags, &[]);
    assert!(accepts(&member, &login(&member, "root")) && !accepts(&member, &root));
}

#[test]
#[ignore = "gate"]
fn keys_of_openssl_sign_and_verify() {
    if !has("openssl") {
        return;
    }
    let dkv = Dkv::new("jwt-keys");
    let peers = initial_cluster(&[("a", free_port())]);
    let openssl =
        |line: &str| _ = succeed(program("openssl").args(line.split(' ')).current_dir(dkv.path("")));
    [
        "genrsa -out rsa 2048",
        "pkey -in rsa -traditional -out rsa1",
        "pkey -in rsa -pubout -out rsa.pub",
        "req -x509 -key rsa -subj /CN=tokens -out rsa.crt",
        "ecparam -genkey -name prime256v1 -out p256",
        "ecparam -genkey -name prime256v1 -out other",
        "pkey -in p256 -pubout -out p256.pub",
        "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -out p384",
        "genpkey -algorithm ed25519 -out ed",
    ]
    .into_iter()
    .for_each(openssl);
    let flags = |options: &str| format!("{peers} --auth-token jwt,sign-method={options}");
    let [_, mut token] = enable(&dkv.serve("a", &peers, &[]));
    for options in [
        "EdDSA,priv-key=ed",
        "ES256,priv-key=p256,pub-key=p256.pub",
        "ES384,priv-key=p384",
        "PS384,priv-key=rsa1,pub-key=rsa.crt",
        "RS512,priv-key=rsa,pub-key=rsa.pub",
    ] {
        let member = dkv.serve("a", &flags(options), &[]);
        let earlier = std::mem::replace(&mut token, login(&member, "app"));
        assert!(accepts(&member, &token) && !accepts(&member, &earlier), "{options}");
    }
    fs::write(dkv.path("message"), token.rsplit_once('.').expect("the token has a signature").0)
        .expect("the file is writable");
    fs::write(dkv.path("signature"), part(&token, 2)).expect("the file is writable");
    openssl("dgst -sha512 -verify rsa.pub -signature signature message");

    let member = dkv.serve("a", &flags("RS512,pub-key=rsa.pub"), &[]).ready();
    assert!(accepts(&member, &token));
    denies(&member, "", "auth/authenticate", &json!({ "name": "app", "password": PASSWORD }), "verify-only");
    for (options, expected) in [
        ("none", "sign-method must be"),
        ("HS256,pub-key=rsa.pub", "priv-key must name"),
        ("ES384,priv-key=p256", "p256 has no unencrypted private key"),
        ("ES256,priv-key=other,pub-key=p256.pub", "does not belong"),
        ("ES256,pub-key=rsa.pub", "rsa.pub has no public key"),
        ("RS256,priv-key=rsa,tll=1m", "unknown or repeated option"),
    ] {
        let output = dkv.run(&format!("serve --name a --data-dir a {}", flags(options)));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(expected), "{options}: {error}");
    }
}
