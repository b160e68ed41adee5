//! A member honours etcd's variables and values, or says why it cannot.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::kit::programs::kill;
use crate::kit::{Member, Scratch, dkv, free_address, free_port, make_certificates, serve_command, succeed};

#[test]
fn etcd_variables_turn_on_tls_and_client_certificates() {
    let scratch = Scratch::new("etcd-variables");
    let clients = free_address();
    let plain = free_address();
    make_certificates(scratch.path());
    let mut command = serve_command(scratch.path(), &format!("{clients},http://{plain}"), &free_address());
    command.envs([
        ("ETCD_CERT_FILE", "certs/a.crt"),
        ("ETCD_KEY_FILE", "certs/a.key"),
        ("ETCD_TRUSTED_CA_FILE", "certs/ca.crt"),
        ("ETCD_CLIENT_CERT_AUTH", "1"),
    ]);
    let mut member = Member::launch(&mut command, &clients);
    member.await_log(&format!("http://{plain} serves clients in plain text"));
    let (is_ok, reply) = member.run(&["put", "k", "v"]);
    assert!(!is_ok && reply.contains("this port requires TLS"), "{reply}");
    let mut put = dkv(&["put", "k", "v", "--endpoints", &clients, "--cacert", "certs/ca.crt"]);
    put.current_dir(scratch.path());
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
        ("ETCD_AUTH_TOKEN", "jwt", "sign-method must be"),
        ("ETCD_DISCOVERY_SRV", "example.org", "initial-cluster"),
        ("ETCD_CLIENT_CERT_AUTH", "true", "--cert-file"),
        ("ETCD_HEARTBEAT_INTERVAL", "soon", "ETCD_HEARTBEAT_INTERVAL: invalid value"),
        ("ETCD_LISTEN_METRICS_URLS", "unixs://localhost:1", "needs --cert-file"),
    ] {
        let mut command = serve_command(scratch.path(), &free_address(), &free_address());
        let (status, log) =
            Member::try_launch(command.env(variable, value), String::new()).err().expect(variable);
        assert!(status.code() == Some(2) && log.contains(expected), "{variable}: {status}: {log}");
    }
    assert!(!scratch.join("default.dkv").exists());
}

#[test]
fn etcd_values_are_accepted_and_unknown_variables_get_a_warning() {
    let scratch = Scratch::new("etcd-values");
    let clients = free_address();
    let mut command = serve_command(scratch.path(), &clients, &free_address());
    command.args(["--log-format=console", "--quota-backend-bytes", "-1", "--listen-metrics-urls="]);
    command.envs([("ETCD_AUTO_TLS", "false"), ("ETCD_TLS_MIN_VERSION", "TLS1.2")]);
    command.envs([("DKV_CERTFILE", "a.crt"), ("ETCD_MAX_WALS", "5")]);
    let mut member = Member::launch(&mut command, &clients);
    member.await_log("ignoring DKV_CERTFILE");
    member.await_log("ignoring ETCD_MAX_WALS");
    assert_eq!(member.run(&["put", "k", "v"]), (true, "OK\n".to_owned()));
}

#[test]
fn members_of_a_local_cluster_ignore_the_variables_of_another_server() {
    let scratch = Scratch::new("up-variables");
    let mut up = dkv(&["up", "--nodes", "1", "--ports", &free_port().to_string(), "--data"]);
    up.arg(scratch.path());
    up.envs([
        ("ETCD_AUTO_TLS", "true"),
        ("ETCD_CERT_FILE", "none"),
        ("DKV_INITIAL_CLUSTER_STATE", "existing"),
    ]);
    let mut up = up.stdout(Stdio::piped()).spawn().expect("dkv runs");
    let mut lines =
        BufReader::new(up.stdout.take().expect("the output is piped")).lines().map_while(Result::ok);
    let serves = lines.any(|line| line.contains("etcdctl --endpoints"));
    succeed(kill().args(["-INT", &up.id().to_string()]));
    up.wait().expect("the process is a child");
    assert!(serves);
}

#[test]
fn client_variables_stand_in_for_flags_and_those_of_etcdctl_get_a_warning() {
    let scratch = Scratch::new("client-variables");
    let clients = free_address();
    let unused = free_address();
    make_certificates(scratch.path());
    let shared = [
        ("DKV_CERT_FILE", "certs/a.crt"),
        ("DKV_KEY_FILE", "certs/a.key"),
        ("DKV_TRUSTED_CA_FILE", "certs/ca.crt"),
        ("DKV_ENDPOINTS", &clients),
        ("DKV_CACERT", "certs/ca.crt\r"),
        ("DKV_CERT", "certs/client.crt"),
        ("DKV_KEY", "certs/client.key"),
        ("DKV_FROM", &unused),
        ("ETCDCTL_API", "3"),
        ("ETCDCTL_ENDPOINTS", &clients),
    ];
    let member = Member::launch(
        serve_command(scratch.path(), &clients, &free_address()).env_clear().envs(shared),
        &clients,
    );
    let run = |line: &str, more: &[(&str, &str)]| {
        let mut command = dkv(&[]);
        command
            .args(line.split(' '))
            .current_dir(scratch.path())
            .env_clear()
            .envs(shared)
            .envs(more.iter().copied());
        let output = command.output().expect("dkv runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    // These stop before they connect, so a fault cannot send the later commands to the default address.
    for (line, expected) in
        [("get k", "--endpoints comes from DKV_ENDPOINTS"), ("import", "--from comes from DKV_FROM")]
    {
        let (code, error) = run(&format!("{line} --unknown"), &[]);
        assert!(code == Some(2) && error.contains(expected), "{error}");
    }
    assert!(!run("shard move --unknown", &[]).1.contains("DKV_FROM"));
    for line in ["get --serializable -- --endpoints", "status", "member list"] {
        assert_eq!(run(line, &[]), (Some(0), String::new()), "{line}");
    }
    assert_eq!(run(&format!("get k --serializable --endpoints={unused}"), &[]).0, Some(1));
    let warnings = "dkv: ignoring ETCDCTL_ENDPOINTS: dkv reads DKV_ENDPOINTS\n\
                    dkv: ignoring ETCDCTL_HEX: dkv has no such variable\n";
    assert_eq!(
        run("status", &[("ETCDCTL_ENDPOINTS", &unused), ("ETCDCTL_HEX", "1")]),
        (Some(0), warnings.to_owned())
    );
    member.signal("-TERM");
    let (_, log) = member.await_exit();
    assert!(!log.contains("ignoring"), "{log}");
}
