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

use crate::kit::programs::{has, program, skip_even_in_ci};
use crate::kit::{DKV, Member, Scratch, succeed};

const MEMBERS: [&str; 3] = ["a", "b", "c"];
const CLIENTS: &str = "bridge";

/// Three members may be connected here, until it is dropped.
struct Network;

/// The name of a place is known to the whole system.
fn namespace(place: &str) -> String {
    format!("dkv-{}-{place}", process::id())
}

/// `dkv`, run at a place.
fn dkv(place: &str, arguments: &[&str]) -> Command {
    let mut command = program("ip");
    command.args(["netns", "exec", &namespace(place), DKV]).args(arguments);
    command
}

fn ip(place: &str, arguments: &str) {
    succeed(program("ip").args(["-n", &namespace(place)]).args(arguments.split(' ')));
}

fn address(member: usize) -> String {
    format!("10.0.0.{}", member + 1)
}

impl Network {
    /// Nothing where this is not allowed.
    fn new() -> Option<Network> {
        if !has("ip") {
            return None;
        }
        let add = |place: &str| program("ip").args(["netns", "add", &namespace(place)]).output();
        if !add(CLIENTS).expect("ip runs").status.success() {
            skip_even_in_ci("needs the right to add network namespaces");
            return None;
        }
        let network = Network;
        ip(CLIENTS, "link add middle type bridge");
        ip(CLIENTS, "addr add 10.0.0.100/24 dev middle");
        ip(CLIENTS, "link set middle up");
        for (member, name) in MEMBERS.iter().enumerate() {
            assert!(add(name).is_ok_and(|added| added.status.success()), "there was room for one");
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
        for place in MEMBERS.iter().chain([&CLIENTS]) {
            drop(program("ip").args(["netns", "del", &namespace(place)]).output());
        }
    }
}

/// What a client at a place is told by the members there, and whether he got what he wanted.
fn asked(place: &str, members: &[usize], arguments: &[&str]) -> (bool, String) {
    let endpoints: Vec<_> = members.iter().map(|member| format!("{}:2379", address(*member))).collect();
    let mut command = dkv(place, arguments);
    let output = command.args(["--endpoints", &endpoints.join(",")]).output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let said = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&said).into_owned())
}

/// Puts a value until it is acknowledged, and returns the revision that a read of it has.
fn put(members: &[usize], value: &str) -> String {
    assert!((0..5).any(|_| asked(CLIENTS, members, &["put", "key", value]).0), "nobody takes {value}");
    let (_, status) = asked(CLIENTS, &members[..1], &["status", "--json"]);
    let status: Value = serde_json::from_str(&status).unwrap_or_else(|error| panic!("{status}: {error}"));
    status[0]["revision"].to_string()
}

fn leader() -> usize {
    let (_, status) = asked(CLIENTS, &[0], &["status", "--json"]);
    let status: Value = serde_json::from_str(&status).unwrap_or_else(|error| panic!("{status}: {error}"));
    let id = status[0]["leader"].as_str().and_then(|id| id.parse::<usize>().ok());
    id.unwrap_or_else(|| panic!("nobody leads: {status}")) - 1
}

#[test]
#[ignore = "slow"]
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
        // Beside it there is a client who has noticed nothing.
        let (is_served, said) = asked(MEMBERS[old], &[old], &["get", "key"]);
        assert!(!is_served, "{said}");
        let (is_served, said) = asked(MEMBERS[old], &[old], &["get", "key", "--serializable"]);
        assert!(
            is_served && !said.contains(value),
            "what it has is older, and is told to who wants that: {said}"
        );

        network.plug(old);
        let start = Instant::now();
        while !asked(CLIENTS, &[old], &["get", "key", "--at-least", &revision]).0 {
            assert!(start.elapsed() < Duration::from_secs(60), "it never comes back");
        }
        assert_eq!(asked(CLIENTS, &[old], &["get", "key"]), (true, format!("key\n{value}\n")));
    }
}
