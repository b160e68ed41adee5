//! A member logs refused TLS handshakes on both ports, with the cause and the remedy.

use std::fs;
use std::io::Write;
use std::net::TcpStream;

use dkv::tls::{Credentials, Files};
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair};
use tokio::io::AsyncReadExt;

use crate::kit::{Member, Scratch, free_address, make_certificates, serve_command};

/// Writes `below.crt` and `below.key`: a certificate that the member `a` has signed, followed by that of `a`.
fn sign_as_member(scratch: &Scratch) {
    let read = |name: &str| fs::read_to_string(scratch.join(name)).expect("the file exists");
    let mut member = CertificateParams::default();
    member.distinguished_name = DistinguishedName::new();
    member.distinguished_name.push(DnType::CommonName, "a");
    let member = Issuer::new(member, KeyPair::from_pem(&read("certs/a.key")).expect("the key is valid"));
    let key = KeyPair::generate().expect("there is randomness");
    let below = CertificateParams::default().signed_by(&key, &member).expect("the key signs");
    fs::write(scratch.join("below.crt"), below.pem() + &read("certs/a.crt")).expect("the disk has space");
    fs::write(scratch.join("below.key"), key.serialize_pem()).expect("the disk has space");
}

#[tokio::test]
async fn refused_handshakes_are_logged_with_a_remedy() {
    let scratch = Scratch::new("handshakes");
    let clients = free_address();
    let peers = free_address();
    let other = scratch.join("other");
    fs::create_dir(&other).expect("the disk has space");
    make_certificates(scratch.path());
    make_certificates(&other);
    sign_as_member(&scratch);
    let mut command = serve_command(scratch.path(), &clients, &peers);
    for prefix in ["", "peer-"] {
        let flags = ["cert-file=certs/a.crt", "key-file=certs/a.key", "trusted-ca-file=certs/ca.crt"];
        command.args(flags.map(|flag| format!("--{prefix}{flag}")));
    }
    let mut member = Member::launch(&mut command, &clients);

    for address in [&clients, &peers] {
        for (own, authority, remedy) in [
            ("other/certs/a", "certs/ca.crt", "Issue the certificate from the trusted CA"),
            ("below", "certs/ca.crt", "the issuer \"CN=a\" cannot sign certificates"),
            ("certs/a", "other/certs/ca.crt", "The other end refused this member's certificate"),
        ] {
            let [certificate, key] = ["crt", "key"].map(|kind| scratch.join(format!("{own}.{kind}")));
            let files = Files { certificate, key, authorities: Some(scratch.join(authority)) };
            let credentials = Credentials::load(files, &[]).expect("the files are valid");
            let stream = tokio::net::TcpStream::connect(address).await.expect("the member listens");
            let exchange = async { credentials.connect(address, stream).await?.read_u8().await };
            assert!(exchange.await.is_err(), "{own} is accepted");
            member.await_log(remedy);
        }
        let mut plain = TcpStream::connect(address).expect("the member listens");
        plain.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("the connection is open");
        let port = address.rsplit(':').next().expect("the address has a port");
        member.await_log(&format!("on port {port}: the remote end uses plain text"));
    }
}
