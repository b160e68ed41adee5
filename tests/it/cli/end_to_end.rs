//! End-to-end tests of clusters with real processes, disks and sockets, through the command line.

use std::fs;
use std::fs::File;
use std::io::Write;
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;

use crate::kit::programs::{has, kill, program};
use crate::kit::{
    Dkv, Guard, Scratch, Up, cluster_ports, dkv, free_port, initial_cluster, succeed, wait_while,
};

#[test]
fn what_was_acknowledged_survives_the_death_of_every_member() {
    let mut up = Up::start("deaths");
    for round in 0..3 {
        let value = format!("before death {round}");
        assert_eq!(up.dkv(&["put", "life", &value]), "OK\n");
        succeed(kill().arg("-KILL").args(up.members.iter().map(|member| &member.process)));
        up.await_members();
        assert_eq!(up.dkv(&["get", "life"]), format!("life\n{value}\n"));
    }
    assert_eq!(up.dkv(&["del", "life"]), "1\n");
    assert_eq!(up.dkv(&["get", "l", "--prefix"]), "");
}

/// Runs `dkv up` with arguments that it must refuse, and returns its standard error.
fn refused(data: &Path, arguments: &[&str]) -> String {
    let output = dkv(&["up", "--data"]).arg(data).args(arguments).output().expect("the program exists");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
#[ignore = "gate"]
fn a_cluster_on_one_machine_is_not_mistaken_for_another() {
    let mut up = Up::start("mistaken");
    assert!(refused(&up.data, &[]).contains("locked by another process"));
    assert_eq!(up.dkv(&["put", "key", "value"]), "OK\n");
    up.stop();
    assert!(refused(&up.data, &["--nodes", "5"]).contains("holds a cluster of 3 members"));

    // Member n3 loses its data. The other two keep serving, and `dkv up` does not wait for it.
    fs::remove_dir_all(up.data.join("n3")).expect("the directory exists");
    let port = cluster_ports();
    up.begin(port);
    assert!(up.line(|line| line.contains("members, data in")).starts_with("2 of 3 members"));
    let hint = up.line(|line| line.contains("etcdctl"));
    assert!(
        hint.contains(&format!(" --endpoints 127.0.0.1:{port},127.0.0.1:{} ", port + 10)),
        "the hint names only the running members: {hint}"
    );
    up.endpoints = vec![format!("127.0.0.1:{port}")];
    assert_eq!(up.dkv(&["get", "key"]), "key\nvalue\n");

    // The member is replaced, and keeps its new identity across restarts.
    up.dkv(&["member", "remove", "n3"]);
    up.dkv(&["member", "add", "n3", &format!("127.0.0.1:{}", port + 21)]);
    for _ in 0..2 {
        up.stop();
        up.begin(port);
        assert!(up.line(|line| line.contains("members, data in")).starts_with("3 members"));
        assert_eq!(up.dkv(&["get", "key"]), "key\nvalue\n");
    }
}

#[test]
#[ignore = "gate"]
fn etcdctl_works_as_it_is() {
    if !has("etcdctl") {
        return;
    }
    let up = Up::start("etcdctl");
    let assert_prints = |arguments: &[&str], expected: &str| {
        let output = up.etcdctl(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {error}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{arguments:?}: {error}");
    };
    assert_prints(&["put", "a", "1"], "OK\n");
    assert_prints(&["put", "b", "2", "--prev-kv"], "OK\n");
    assert_prints(&["put", "b", "3", "--prev-kv"], "OK\nb\n2\n");
    assert_prints(&["get", "a", "--from-key"], "a\n1\nb\n3\n");
    assert_prints(&["get", "a", "--from-key", "--sort-by=MODIFY", "--order=DESCEND", "--limit=1"], "b\n3\n");
    assert_prints(&["get", "", "--prefix", "--keys-only"], "a\n\nb\n\n");
    assert_prints(&["get", "b", "--consistency=s", "--print-value-only"], "3\n");
    assert_prints(&["del", "a", "b"], "1\n");
    let refused = up.etcdctl(&["get", "b", "--rev=99"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("required revision is a future revision"));
    assert_prints(&["lease", "list"], "found 0 leases\n");
    assert_prints(&["role", "add", "app"], "Role app created\n");
    assert_prints(&["role", "list"], "app\n");

    let mut txn = program("etcdctl");
    txn.env("ETCDCTL_API", "3").args(["--endpoints", &up.endpoints[2], "txn"]);
    let mut txn =
        txn.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap_or_else(|error| panic!("{error}"));
    let mut input = txn.stdin.take().expect("the input is piped");
    input
        .write_all(b"value(\"b\") = \"3\"\n\nput b 4\nget b\n\nget a\n\n")
        .unwrap_or_else(|error| panic!("{error}"));
    drop(input);
    let output = txn.wait_with_output().unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "SUCCESS\n\nOK\n\nb\n4\n");
    let healthy = up.etcdctl(&["endpoint", "health"]);
    assert!(healthy.status.success(), "{healthy:?}");
}

/// The supervisor relies on this event to tell a port conflict from a failure of the member.
#[test]
fn a_supervised_member_reports_a_port_conflict_as_an_event() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("there is a free port");
    let address = taken.local_addr().expect("the listener is bound").to_string();
    let scratch = Scratch::new("port-conflict");
    let mut serve = dkv(&[]);
    serve.env("DKV_SUPERVISOR_EVENTS", "1").args(["serve", "--listen-peer-urls", &address, "--data-dir"]);
    let output = serve.arg(scratch.path()).output().expect("the program exists");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let event: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the output is one event");
    assert_eq!(event, serde_json::json!({ "event": "listen_failed", "address": address }));
}

#[test]
fn only_a_debug_build_warns_that_it_is_not_for_production() {
    let dkv = Dkv::new("build-warning");
    let port = free_port();
    let warnings =
        |text: &[u8]| String::from_utf8_lossy(text).matches("not for production or benchmarks").count();
    let log = |name: &str| fs::read(dkv.path(name)).expect("the log exists");
    let expected = usize::from(cfg!(debug_assertions));
    let member = dkv.serve("a", &initial_cluster(&[("a", port)]), &[]);
    wait_while(|| warnings(&log("a.log")) != expected);
    let run = |line: &str| dkv.run(&format!("{line} --endpoints {}", member.address)).stderr;
    assert_eq!(warnings(&run("put key value")), 0);
    assert_eq!(warnings(&run("bench put --clients 1 --seconds 1")), expected);

    let mut up = dkv.command(&format!("up --data data --ports {}", cluster_ports()));
    up.stderr(File::create(dkv.path("up.log")).expect("the log is writable"));
    let _up = Guard::spawn_until(&mut up, "etcdctl").expect("the cluster starts");
    assert_eq!(warnings(&log("up.log")), expected, "the members do not repeat the warning");
}
