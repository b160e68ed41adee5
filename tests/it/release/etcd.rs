//! Runs etcd, and checks the data that the fixtures took over from it.

use std::fs::File;
use std::net::TcpStream;

use serde_json::{Value, json};

use super::gateway::{call_once, log_in};
use super::program::{Member, Program, eventually, http};
use super::{assert_includes, json};
use crate::browser::Guest;
use crate::programs::program;
use crate::server::free_port;

const PERMISSION_DENIED: u64 = 7;

/// Starts etcd on a new or an unpacked directory, and waits until it answers. The test must have asked for etcd.
pub(super) fn start_etcd(dkv: &Program, directory: &str) -> Member {
    let port = free_port();
    let clients = format!("http://127.0.0.1:{port}");
    let peers = format!("http://127.0.0.1:{}", free_port());
    let log = File::create(dkv.path("etcd.log")).expect("the directory is writable");
    let mut command = program("etcd");
    command.args(["--name", "etcd", "--data-dir"]).arg(dkv.path(directory)).stderr(log);
    command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
    command.args(["--initial-cluster", &format!("etcd={peers}")]);
    let etcd = Member::new(Guest(command.spawn().expect("etcd starts")), port);
    eventually("the port of etcd", || TcpStream::connect(etcd.endpoint()).ok());
    // A fenced etcd fails its probes, and still answers this linearizable read.
    let read = || http(port, "POST /v3/kv/range", "", r#"{"key": "AA=="}"#);
    eventually("a read from etcd", || (read().status == "200").then_some(()));
    etcd
}

/// Asserts that a member has the keys of `content`, at its revision and at the one before.
pub(super) fn assert_has_the_content(dkv: &Program, member: &Member, content: &Value) {
    let keys = json(&dkv.ask(member, "get '' --prefix --json"));
    assert_includes(&keys, &content["keys"], "keys");
    let revision = keys["revision"].as_u64().expect("the revision is a number");
    let earlier = json(&dkv.ask(member, &format!("get '' --prefix --rev {} --json", revision - 1)));
    assert_includes(&earlier["kvs"], &content["earlier_kvs"], "earlier keys");
}

/// Asserts that a member takes writes, and has etcd's lease, passwords and roles. It leaves authentication on.
pub(super) fn assert_has_replaced_etcd(dkv: &Program, member: &Member) {
    dkv.ask(member, "put upgraded yes");
    assert_eq!(dkv.ask(member, "get upgraded"), b"upgraded\nyes\n");

    assert_eq!(dkv.ask(member, "get leased"), b"leased\netcd\n");
    dkv.ask(member, "lease revoke 1");
    assert_eq!(dkv.ask(member, "get leased"), b"");

    dkv.ask(member, "auth enable");
    let app = log_in(member, "app");
    // The key is `key/10`, which the user may only read.
    let request = json!({"key": "a2V5LzEw"});
    assert_eq!(call_once(member, &app, "kv/range", &request)["count"], "1");
    assert_eq!(call_once(member, &app, "kv/put", &request)["code"], PERMISSION_DENIED);
}
