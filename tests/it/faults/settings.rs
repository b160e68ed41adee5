//! A member honours etcd's variables and values, or says why it cannot.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::directory::Scratch;
use crate::member::Serve;
use crate::server::{free_port, succeed};

pub(super) fn dkv() -> Command {
    Command::new(env!("CARGO_BIN_EXE_dkv"))
}

pub(super) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// The command for a single member that runs in `directory`.
pub(super) fn serve(directory: &Path, clients: &str, peers: &str) -> Command {
    let mut serve = dkv();
    serve.args(["serve", "--listen-client-urls", clients, "--initial-advertise-peer-urls", peers]);
    serve.current_dir(directory);
    serve
}

pub(super) fn start(serve: &mut Command, clients: &str) -> Serve {
    Serve::begin(serve, clients.to_owned()).unwrap_or_else(|(status, log)| panic!("{status}: {log}"))
}

/// Writes the certificates `ca`, `a` and `client` to `directory/certs`.
pub(super) fn make_certificates(directory: &Path) {
    succeed(dkv().args(["cert", "a=127.0.0.1"]).current_dir(directory));
}

#[test]
fn etcd_variables_turn_on_tls_and_client_certificates() {
    let (scratch, clients, plain) = (Scratch::new("etcd-variables"), free_address(), free_address());
    make_certificates(&scratch.0);
    let mut command = serve(&scratch.0, &format!("{clients},http://{plain}"), &free_address());
    command.envs([
        ("ETCD_CERT_FILE", "certs/a.crt"),
        ("ETCD_KEY_FILE", "certs/a.key"),
        ("ETCD_TRUSTED_CA_FILE", "certs/ca.crt"),
        ("ETCD_CLIENT_CERT_AUTH", "1"),
    ]);
    let mut member = start(&mut command, &clients);
    member.complains_of(&format!("http://{plain} serves clients in plain text"));
    let (is_ok, reply) = member.asked(&["put", "k", "v"]);
    assert!(!is_ok && reply.contains("this port requires TLS"), "{reply}");
    let mut put = dkv();
    put.args(["put", "k", "v", "--endpoints", &clients, "--cacert", "certs/ca.crt"]).current_dir(&scratch.0);
    assert!(!put.output().expect("dkv runs").status.success());
    assert_eq!(succeed(put.args(["--cert", "certs/client.crt", "--key", "certs/client.key"])), "OK\n");
}

#[test]
fn what_cannot_be_honoured_stops_the_start() {
    let scratch = Scratch::new("unsupported-variables");
    for (variable, value, expected) in [
        ("ETCD_CIPHER_SUITES", "TLS_RSA_WITH_RC4_128_SHA", "has no supported suite"),
        ("DKV_CLIENT_CRL_FILE", "revoked.pem", "--client-crl-file"),
        ("ETCD_PEER_CERT_ALLOWED_CN", "etcd", "--peer-trusted-ca-file"),
        ("ETCD_AUTH_TOKEN", "jwt", "ETCD_AUTH_TOKEN is not supported"),
        ("ETCD_DISCOVERY_SRV", "example.org", "initial-cluster"),
        ("ETCD_CLIENT_CERT_AUTH", "true", "--cert-file"),
        ("ETCD_HEARTBEAT_INTERVAL", "soon", "ETCD_HEARTBEAT_INTERVAL: invalid value"),
        ("ETCD_LISTEN_METRICS_URLS", "unixs://localhost:1", "needs --cert-file"),
    ] {
        let mut command = serve(&scratch.0, &free_address(), &free_address());
        let (status, log) = Serve::begin(command.env(variable, value), String::new()).err().expect(variable);
        assert!(status.code() == Some(2) && log.contains(expected), "{variable}: {status}: {log}");
    }
    assert!(!scratch.0.join("default.dkv").exists());
}

#[test]
fn etcd_values_are_accepted_and_unknown_variables_get_a_warning() {
    let (scratch, clients) = (Scratch::new("etcd-values"), free_address());
    let mut command = serve(&scratch.0, &clients, &free_address());
    command.args(["--log-format=console", "--quota-backend-bytes", "-1", "--listen-metrics-urls="]);
    command.envs([("ETCD_AUTO_TLS", "false"), ("ETCD_TLS_MIN_VERSION", "TLS1.2")]);
    command.envs([("DKV_CERTFILE", "a.crt"), ("ETCD_MAX_WALS", "5")]);
    let mut member = start(&mut command, &clients);
    member.complains_of("ignoring DKV_CERTFILE");
    member.complains_of("ignoring ETCD_MAX_WALS");
    assert_eq!(member.asked(&["put", "k", "v"]), (true, "OK\n".to_owned()));
}

#[test]
fn members_of_a_local_cluster_ignore_the_variables_of_another_server() {
    let scratch = Scratch::new("up-variables");
    let mut up = dkv();
    up.args(["up", "--nodes", "1", "--ports", &free_port().to_string(), "--data"]).arg(&scratch.0);
    up.envs([
        ("ETCD_AUTO_TLS", "true"),
        ("ETCD_CERT_FILE", "none"),
        ("DKV_INITIAL_CLUSTER_STATE", "existing"),
    ]);
    let mut up = up.stdout(Stdio::piped()).spawn().expect("dkv runs");
    let mut lines = BufReader::new(up.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    let serves = lines.any(|line| line.contains("etcdctl --endpoints"));
    succeed(Command::new("kill").args(["-INT", &up.id().to_string()]));
    up.wait().expect("it is a child");
    assert!(serves);
}
