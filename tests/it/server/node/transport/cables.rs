//! Disconnects running members at the network level, without closing their connections.
//!
//! As after a power failure, the other end gets no notice: TCP retransmits with backoff, and connections look
//! healthy for minutes. The proxies of `dkv torture` cannot reproduce this, because they keep accepting data.
//! Each member runs in its own network namespace. One more namespace holds the bridge and the clients.
//!
//! Not covered: one-way links, packet loss and delay. The proxies cover those.

use std::process::{self, Command};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::kit::programs::{has, program, skip};
use crate::kit::{Member, Scratch, dkv_path, succeed};

const MEMBERS: [&str; 3] = ["a", "b", "c"];
const CLIENTS: &str = "bridge";

/// The network namespaces of three members and their clients. Dropping it deletes them.
struct Network;

/// Namespace names are global, so each one includes the process id.
fn namespace(host: &str) -> String {
    format!("dkv-{}-{host}", process::id())
}

/// A `dkv` command that runs in the namespace of `host`.
fn dkv(host: &str, arguments: &[&str]) -> Command {
    let mut command = program("ip");
    command.args(["netns", "exec", &namespace(host), dkv_path()]).args(arguments);
    command
}

fn ip(host: &str, arguments: &str) {
    succeed(program("ip").args(["-n", &namespace(host)]).args(arguments.split(' ')));
}

fn address(member: usize) -> String {
    format!("10.0.0.{}", member + 1)
}

impl Network {
    /// Skips the test if it may not create network namespaces.
    fn new() -> Option<Network> {
        if !has("ip") {
            return None;
        }
        let add = |host: &str| program("ip").args(["netns", "add", &namespace(host)]).output();
        if !add(CLIENTS).expect("ip runs").status.success() {
            skip("needs the right to add network namespaces");
            return None;
        }
        let network = Network;
        ip(CLIENTS, "link add middle type bridge");
        ip(CLIENTS, "addr add 10.0.0.100/24 dev middle");
        ip(CLIENTS, "link set middle up");
        for (member, name) in MEMBERS.iter().enumerate() {
            assert!(add(name).is_ok_and(|added| added.status.success()), "cannot add the namespace {name}");
            ip(CLIENTS, &format!("link add name {name} type veth peer name cable netns {}", namespace(name)));
            ip(CLIENTS, &format!("link set dev {name} master middle up"));
            ip(name, &format!("addr add {}/24 dev cable", address(member)));
            ip(name, "link set cable up");
            ip(name, "link set lo up");
        }
        Some(network)
    }

    fn pull(&self, member: usize) {
        ip(CLIENTS, &format!("link set dev {} down", MEMBERS[member]));
    }

    fn plug(&self, member: usize) {
        ip(CLIENTS, &format!("link set dev {} up", MEMBERS[member]));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in MEMBERS.iter().chain([&CLIENTS]) {
            drop(program("ip").args(["netns", "del", &namespace(host)]).output());
        }
    }
}

/// Runs a client on `host` against these members. Returns whether it succeeded, and all that it printed.
fn run_client(host: &str, members: &[usize], arguments: &[&str]) -> (bool, String) {
    let endpoints: Vec<_> = members.iter().map(|member| format!("{}:2379", address(*member))).collect();
    let mut command = dkv(host, arguments);
    let output = command.args(["--endpoints", &endpoints.join(",")]).output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

/// Waits until these members have a leader, and puts a key. Returns the revision that the first of them then reports.
fn put(members: &[usize], value: &str) -> String {
    assert!((0..5).any(|_| run_client(CLIENTS, members, &["get", "key"]).0), "no member has a leader");
    let (is_done, printed) = run_client(CLIENTS, members, &["put", "key", value]);
    assert!(is_done, "{printed}");
    let (_, status) = run_client(CLIENTS, &members[..1], &["status", "--json"]);
    let status: Value = serde_json::from_str(&status).unwrap_or_else(|error| panic!("{status}: {error}"));
    status[0]["revision"].to_string()
}

fn leader() -> usize {
    let (_, status) = run_client(CLIENTS, &[0], &["status", "--json"]);
    let status: Value = serde_json::from_str(&status).unwrap_or_else(|error| panic!("{status}: {error}"));
    let id = status[0]["leader"].as_str().and_then(|id| id.parse::<usize>().ok());
    id.unwrap_or_else(|| panic!("there is no leader: {status}")) - 1
}

#[test]
#[ignore = "gate"]
fn a_leader_whose_cable_is_pulled_serves_nothing_stale_and_follows_when_it_is_back() {
    let Some(network) = Network::new() else { return };
    let scratch = Scratch::new("cables");
    let cluster: Vec<_> =
        (0..3).map(|member| format!("{}={}:2380", MEMBERS[member], address(member))).collect();
    let _members = [0, 1, 2].map(|member| {
        let name = MEMBERS[member];
        let clients = format!("{}:2379", address(member));
        let directory = scratch.join(name);
        let mut serve = dkv(name, &["serve", "--name", name, "--listen-client-urls", &clients]);
        serve.args(["--initial-cluster", &cluster.join(",")]).arg("--data-dir").arg(directory);
        Member::launch(&mut serve, clients)
    });
    put(&[0, 1, 2], "old");
    for value in ["new", "newer"] {
        let old = leader();
        let others: Vec<usize> = (0..3).filter(|member| *member != old).collect();
        network.pull(old);
        let revision = put(&others, value);
        // A client on the old leader's host can still reach it, but must get no linearizable read.
        let (is_served, printed) = run_client(MEMBERS[old], &[old], &["get", "key"]);
        assert!(!is_served, "{printed}");
        let (is_served, printed) = run_client(MEMBERS[old], &[old], &["get", "key", "--serializable"]);
        assert!(
            is_served && !printed.contains(value),
            "a serializable read returns the older value: {printed}"
        );

        network.plug(old);
        let start = Instant::now();
        while !run_client(CLIENTS, &[old], &["get", "key", "--at-least", &revision]).0 {
            assert!(start.elapsed() < Duration::from_secs(60), "the old leader does not catch up");
        }
        assert_eq!(run_client(CLIENTS, &[old], &["get", "key"]), (true, format!("key\n{value}\n")));
    }
}
