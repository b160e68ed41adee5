//! What the rules for chains mean to members, commands and operators.

use std::env;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use dkv::tls::Credentials;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::draft::{Chain, Draft, SERVER_AUTH, element, name, oid, sequence};
use super::ends::files;
use crate::kit::peers::{three_ports, trio};
use crate::kit::programs::{has, program};
use crate::kit::{
    Dkv, Member, dkv_path, free_address, free_port, initial_cluster, output_with_input, parse, printed,
};

const SERVER_FLAGS: &str = "--cert-file member.crt --key-file member.key --trusted-ca-file member-ca.crt";

fn write(dkv: &Dkv, name: &str, chain: &Chain) {
    chain.write(&dkv.path(""), name);
}

fn flags_of(client: &str) -> String {
    format!("--cacert member-ca.crt --cert {client}.crt --key {client}.key")
}

/// Each finding of the doctor as `problem: place: reason`, and whether its verdict is healthy.
fn doctor(dkv: &Dkv, arguments: &str) -> (Vec<String>, bool) {
    let output = dkv.run(&format!("doctor --json {arguments}"));
    let report = parse(&output.stdout);
    let findings = report["findings"].as_array().expect("the findings are a list").iter();
    let text = |finding: &Value| {
        ["problem", "place", "reason"].map(|key| finding[key].as_str().unwrap_or("?")).join(": ")
    };
    (findings.map(text).collect(), output.status.success())
}

#[track_caller]
fn assert_has(findings: &[String], parts: &[&str]) {
    let is_found = findings.iter().any(|finding| parts.iter().all(|part| finding.contains(part)));
    assert!(is_found, "no finding has {parts:?}: {findings:#?}");
}

#[test]
fn one_self_signed_certificate_serves_a_whole_cluster() {
    for transport in ["tcp", "quic"] {
        let dkv = Dkv::new("chains-self-signed");
        let everything = Draft::leaf().constraints(true, None).policies(&["1.3.6.1.4.1.32473.1"]).critical();
        write(&dkv, "all", &Chain::of("all", &[everything]));
        let tls = "--peer-cert-file all.crt --peer-key-file all.key --peer-trusted-ca-file all.crt";
        let members = trio(&dkv, three_ports(), |_| format!("{tls} --peer-transport {transport}"));
        members[0].ask(&dkv, "put key value");
        assert!(!dkv.log("a").contains("rejected connection"), "{}", dkv.log("a"));
    }
}

#[test]
fn a_peer_certificate_for_servers_only_gets_a_warning() {
    let dkv = Dkv::new("chains-server-only");
    write(&dkv, "peer", &Chain::of("peer", &[Draft::authority(), Draft::leaf().purposes(&[SERVER_AUTH])]));
    let tls = "--peer-cert-file peer.crt --peer-key-file peer.key --peer-trusted-ca-file peer-ca.crt";
    let _member = dkv.serve("a", &format!("{} {tls}", initial_cluster(&[("a", free_port())])), &[]);
    dkv.await_log("a", "peer.crt: peers will refuse new connections");
    assert_has(&doctor(&dkv, "--cacert peer-ca.crt peer.crt").0, &["doubtful-certificate", "clientAuth"]);
}

#[test]
fn only_a_valid_ca_can_name_root() {
    let dkv = Dkv::new("chains-root");
    let authority = Draft::authority().subject(name("", "ca")).issue(None);
    let expired = Draft::authority().subject(name("", "old")).years(2020, 2021).issue(None);
    let app = Draft::leaf().subject(name("", "app")).constraints(false, None).issue(None);
    let own = Draft::leaf().subject(name("", "member")).issue(Some(&authority));
    write(&dkv, "member", &Chain::new(&[&authority, &expired, &app], &[&own]));
    write(&dkv, "app", &Chain::new(&[], &[&app]));
    // Windows writes names in UTF-16.
    let wide = sequence(&[element(0x31, &sequence(&[oid("2.5.4.3"), element(0x1e, b"\0r\0o\0o\0t")]))]);
    let root = Draft::first_version().subject(wide);
    let stranger = Draft::authority().subject(name("", "stranger")).issue(None);
    for (file, issuer) in
        [("root", &authority), ("by-old", &expired), ("by-app", &app), ("foreign", &stranger)]
    {
        write(&dkv, file, &Chain::new(&[], &[&root.issue(Some(issuer))]));
    }
    let cluster = initial_cluster(&[("a", free_port())]);
    let member = dkv.serve("a", &format!("{cluster} {SERVER_FLAGS} --client-cert-auth"), &[]);
    let ask = |client: &str, line: &str| dkv.try_request(&member, &format!("{line} {}", flags_of(client)));
    crate::kit::eventually("a leader", || ask("root", "get key").is_ok());
    for line in ["user add root --no-password", "user grant-role root root", "auth enable", "user list"] {
        ask("root", line).expect(line);
    }

    let error = ask("app", "user list").expect_err("app is not root");
    assert!(error.contains("etcdserver"), "{error}");
    for (client, cause) in [
        ("by-old", "the issuer \"CN=old\" expired on"),
        ("by-app", "the issuer \"CN=app\" cannot sign certificates"),
        ("foreign", "Issue the certificate from the trusted CA"),
    ] {
        let error = ask(client, "user list").expect_err(client);
        assert!(error.contains(cause) && !error.contains("client port"), "{error}");
        dkv.await_log("a", cause);
    }
}

/// A resumed session would outlast the expiry of its certificate.
#[test]
fn a_port_that_checks_clients_resumes_no_session() {
    if !has("openssl") {
        return;
    }
    let dkv = Dkv::new("chains-sessions");
    write(&dkv, "member", &Chain::of("member", &[Draft::authority(), Draft::leaf()]));
    let member = dkv.serve("a", &format!("{} {SERVER_FLAGS}", initial_cluster(&[("a", free_port())])), &[]);
    for version in ["-tls1_2", "-tls1_3"] {
        let line = format!(
            "s_client -connect {} {version} -cert member.crt -key member.key -ign_eof",
            member.address
        );
        let mut client = program("openssl");
        client.current_dir(dkv.path("")).args(line.split(' ')).args(["-sess_out", "session"]);
        let shown = printed(&output_with_input(&mut client, b"GET /version HTTP/1.0\r\n\r\n"));
        assert!(shown.contains("etcdserver"), "{shown}");
        assert!(!dkv.path("session").exists(), "{version}: {shown}");
    }
}

#[test]
fn the_doctor_checks_a_file_against_its_ca() {
    let dkv = Dkv::new("chains-doctor-files");
    let only_servers = Draft::authority().purposes(&[SERVER_AUTH]);
    write(&dkv, "valid", &Chain::of("valid", &[Draft::authority(), Draft::authority(), Draft::leaf()]));
    write(&dkv, "bad", &Chain::of("bad", &[Draft::authority().constraints(false, None), Draft::leaf()]));
    write(&dkv, "half", &Chain::of("half", &[only_servers, Draft::leaf()]));
    assert_eq!(doctor(&dkv, "--cacert valid-ca.crt valid.crt"), (vec![], true));
    for (arguments, is_healthy, parts) in [
        (
            "--cacert bad-ca.crt bad.crt",
            false,
            ["refused-certificate", "CN=bad-1", "\"CN=bad-0\" cannot sign"],
        ),
        ("--cacert half-ca.crt half.crt", true, ["doubtful-certificate", "one of its uses", "clientAuth"]),
        ("--cacert valid-ca.crt bad.crt", true, ["doubtful-certificate", "CN=bad-1", "from no trusted CA"]),
    ] {
        let (findings, verdict) = doctor(&dkv, arguments);
        assert_has(&findings, &parts);
        assert_eq!(verdict, is_healthy, "{findings:?}");
    }
}

/// Writes the files of a member that works with release 0.1.3, although no CA of it is valid.
fn write_invalid_files(dkv: &Dkv) {
    let expired = Draft::authority().subject(name("", "old")).years(2020, 2021).issue(None);
    let app = Draft::leaf().subject(name("", "app")).constraints(false, None).issue(None);
    let own = Draft::leaf().subject(name("", "member")).issue(Some(&expired));
    write(dkv, "member", &Chain::new(&[&expired, &app], &[&own]));
    write(dkv, "client", &Chain::new(&[], &[&Draft::leaf().subject(name("", "client")).issue(Some(&app))]));
    write(dkv, "peer", &Chain::of("peer", &[Draft::authority().without("2.5.29.19"), Draft::leaf()]));
}

fn assert_names_the_invalid_files(dkv: &Dkv, address: &str) -> Vec<String> {
    let (findings, is_healthy) = doctor(dkv, &format!("{address} {}", flags_of("client")));
    assert!(!is_healthy);
    assert_has(&findings, &["refused-certificate", address, "CN=member", "\"CN=old\" expired"]);
    assert_has(&findings, &["refused-certificate", "peer.crt", "CN=peer-1", "\"CN=peer-0\" cannot sign"]);
    assert_has(&findings, &["refused-certificate", "client.crt", "CN=client", "\"CN=app\" cannot sign"]);
    assert_has(&findings, &["doubtful-certificate", "member-ca.crt", "\"CN=app\" cannot sign"]);
    findings
}

/// Answers every request with `body`.
async fn serve_json(listener: TcpListener, credentials: Credentials, body: String) {
    loop {
        let (socket, _) = listener.accept().await.expect("the listener works");
        let Ok((mut stream, _)) = credentials.accept(socket).await else { continue };
        let mut head = Vec::new();
        while let Ok(byte) = stream.read_u8().await {
            head.push(byte);
            if head.ends_with(b"\r\n\r\n") {
                let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                let _ = stream.write_all(response.as_bytes()).await;
                let _ = stream.flush().await;
            }
        }
    }
}

#[tokio::test]
async fn the_doctor_names_the_certificates_that_an_upgrade_refuses() {
    let dkv = Dkv::new("chains-doctor-upgrade");
    write_invalid_files(&dkv);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set").as_secs() as i64;
    let start_of_2021: i64 = 1_609_459_200;
    let start_of_2120: i64 = 4_733_510_400;
    let listed = [
        ("member.crt", "certificate", start_of_2120),
        ("member-ca.crt", "ca", start_of_2021),
        ("peer.crt", "certificate", start_of_2120),
        ("peer-ca.crt", "ca", start_of_2120),
        ("elsewhere.crt", "ca", start_of_2120),
        // This machine has another file of this name.
        ("client.crt", "certificate", start_of_2021),
    ];
    let listed =
        listed.map(|(file, kind, end)| json!({"file": file, "kind": kind, "expires_in_seconds": end - now}));
    let status = json!({"version": "0.1.3", "certificates": listed});
    let credentials =
        Credentials::load(files(&dkv.path(""), "member", None), &[]).expect("the files are valid");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("it listens").to_string();
    tokio::spawn(serve_json(listener, credentials, status.to_string()));

    let findings = tokio::task::spawn_blocking(move || assert_names_the_invalid_files(&dkv, &address));
    let findings = findings.await.expect("the doctor names the files");
    assert_has(&findings, &["doubtful-certificate", "cannot read", "elsewhere.crt, client.crt"]);
}

#[tokio::test]
async fn the_doctor_does_not_follow_a_stranger() {
    let dkv = Dkv::new("chains-doctor-stranger");
    let authority = Draft::authority().subject(name("", "ca"));
    let trusted = authority.issue(None);
    // The chain is refused before any signature is checked.
    let forged = authority.issue(None);
    let own = Draft::leaf().subject(name("", "member")).issue(Some(&forged));
    write(&dkv, "member", &Chain::new(&[&trusted], &[vec![&own], vec![&forged; 101]].concat()));
    let status = json!({"version": "0.1.3", "certificates": [{"file": "bait", "kind": "ca", "expires_in_seconds": 0}]});
    let credentials =
        Credentials::load(files(&dkv.path(""), "member", None), &[]).expect("the files are valid");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("it listens").to_string();
    tokio::spawn(serve_json(listener, credentials, status.to_string()));

    let findings =
        tokio::task::spawn_blocking(move || doctor(&dkv, &format!("{address} --cacert member-ca.crt")).0);
    let findings = findings.await.expect("the doctor runs");
    assert_has(&findings, &["needs too many checks"]);
    assert!(!findings.concat().contains("bait"), "{findings:?}");
}

/// `.ci/nightly upgrade` sets `DKV_OLD_RELEASE` to release 0.1.3. This build starts with the same files, and refuses clients.
#[test]
fn the_files_of_an_earlier_release_are_named() {
    let dkv = Dkv::new("chains-doctor-release");
    write_invalid_files(&dkv);
    let old_release = env::var("DKV_OLD_RELEASE").ok();
    let address = free_address();
    let line = format!(
        "serve --name a --data-dir a --listen-client-urls https://{address} {SERVER_FLAGS} {} \
         --peer-cert-file peer.crt --peer-key-file peer.key --peer-trusted-ca-file peer-ca.crt",
        initial_cluster(&[("a", free_port())])
    );
    let mut command = program(Path::new(old_release.as_deref().unwrap_or(dkv_path())));
    let _member = Member::launch(command.current_dir(dkv.path("")).args(line.split_whitespace()), &address);
    if old_release.is_some() {
        assert_names_the_invalid_files(&dkv, &address);
    }
    let error = printed(&dkv.run(&format!("get key --endpoints {address} {}", flags_of("client"))));
    assert!(error.contains("the issuer \"CN=old\" expired on"), "{error}");
}
