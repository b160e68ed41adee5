//! Members behind proxies whose connections die silently, open in one direction, or lose large packets.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use crate::kit::peers::{QUIC, spawn_member};
use crate::kit::relay::Relay;
use crate::kit::{
    Dkv, LONG_ELECTION, Member, Purpose, await_cluster, await_ready, copy_files, delay, dkv_path, eventually,
    free_port, initial_cluster, move_leader, start_steady,
};

const NAMES: [&str; 3] = ["a", "b", "c"];

const TLS: &str =
    "--peer-cert-file certs/all.crt --peer-key-file certs/all.key --peer-trusted-ca-file certs/ca.crt";

/// Three members, each of which its peers reach through a relay.
struct Mesh {
    dkv: Dkv,
    peer_ports: [u16; 3],
    relays: [Relay; 3],
    flags: &'static str,
}

impl Mesh {
    fn new(name: &str, flags: &'static str) -> Mesh {
        let dkv = Dkv::new(name);
        dkv.succeed("cert all=127.0.0.1");
        let peer_ports = [(); 3].map(|()| free_port());
        Mesh { dkv, peer_ports, relays: peer_ports.map(Relay::to), flags }
    }

    fn spawn(&self, at: usize, timeouts: &[&str]) -> Member {
        // A relay carries no UDP.
        let port = |at: usize| if self.flags == QUIC { self.peer_ports[at] } else { self.relays[at].port };
        let cluster = initial_cluster(&[0, 1, 2].map(|at| (NAMES[at], port(at))));
        let flags = format!("--name {} {cluster} {} {}", NAMES[at], timeouts.join(" "), self.flags);
        spawn_member(dkv_path(), &self.dkv, NAMES[at], self.peer_ports[at], &flags)
    }

    /// Starts the members with the default timeouts, and makes `a` their leader.
    fn start(&self) -> [Member; 3] {
        let members = [0, 1, 2].map(|at| self.spawn(at, &[]));
        await_cluster(&members);
        move_leader("a", &members.each_ref().map(Member::port));
        members
    }

    /// Starts the members with an election timeout of 30 seconds, and `a` as their leader.
    fn start_steady(&self) -> [Member; 3] {
        let members = start_steady(3, |at, timeouts| self.spawn(at, timeouts), Member::port);
        let members: [Member; 3] = members.try_into().ok().expect("there are three members");
        members.iter().for_each(|member| member.put("key", "before"));
        members
    }
}

/// Repeats a put until it succeeds.
fn await_put(member: &Member, value: &str) {
    eventually("a put that succeeds", || member.try_request(&["put", "key", value]));
}

#[test]
#[ignore = "gate"]
fn a_crashed_leader_is_replaced_without_an_election_timeout() {
    for (name, flags) in [("tcp", ""), ("tls", TLS), ("quic", QUIC)] {
        let mesh = Mesh::new(&format!("progress-crash-{name}"), flags);
        let [a, b, c] = mesh.start_steady();
        // The member that has started last may still be opening its connections.
        delay(Purpose::Subject, Duration::from_secs(2));
        drop(a);

        let killed = Instant::now();
        await_put(&b, "after");
        await_put(&c, "after");
        let election = Duration::from_millis(LONG_ELECTION[1].parse().expect("it is a number"));
        assert!(
            killed.elapsed() < election - Duration::from_secs(1),
            "{name}: only a timer elected a leader"
        );
    }
}

#[test]
#[ignore = "gate"]
fn connections_that_are_reset_cause_no_election() {
    let mesh = Mesh::new("progress-resets", "");
    let [a, b, c] = mesh.start_steady();
    let term = a.metric("dkv_raft_term");
    for _ in 0..10 {
        mesh.relays.iter().for_each(Relay::reset);
        delay(Purpose::Fault, Duration::from_millis(200));
    }

    // The leader's proxy is down for a while, and the leader's own connections go on.
    mesh.relays[0].refuse(true);
    mesh.relays[0].reset();
    delay(Purpose::Fault, Duration::from_secs(2));
    for member in [&a, &b, &c] {
        await_put(member, "after");
        assert_eq!(member.metric("dkv_raft_term"), term);
    }
}

#[test]
#[ignore = "gate"]
fn connections_that_swallow_bytes_are_replaced() {
    let mesh = Mesh::new("progress-swallow", "");
    let members = mesh.start();
    mesh.relays.iter().for_each(Relay::swallow);
    members.iter().for_each(|member| await_put(member, "after"));
    eventually("gossip that gets through", || {
        let list = members[0].try_request(&["member", "list"])?;
        if list.matches("alive").count() == 3 { Ok(()) } else { Err(list) }
    });
}

#[test]
#[ignore = "gate"]
fn a_restart_ends_the_connections_to_the_previous_run() {
    let mesh = Mesh::new("progress-restart", "");
    let [_a, _b, c] = mesh.start_steady();
    mesh.relays[2].swallow();
    drop(c);

    let killed = Instant::now();
    let c = mesh.spawn(2, &LONG_ELECTION);
    await_ready(c.port());
    // A connection stalls only after two election timeouts.
    assert!(killed.elapsed() < Duration::from_secs(55), "only a timer replaced the connections");
}

#[test]
#[ignore = "gate"]
fn a_member_that_no_peer_can_dial_is_part_of_a_quorum() {
    for (name, flags) in [("tcp", ""), ("tls", TLS)] {
        let mesh = Mesh::new(&format!("progress-one-way-{name}"), flags);
        let [a, b, c] = mesh.start();
        mesh.relays[2].refuse(true);
        mesh.relays[2].reset();
        drop(a);

        await_put(&b, "after");
        await_put(&c, "after");
        mesh.dkv.await_log("b", "on connections that it opens");
        // The operator still learns that the dials fail.
        mesh.dkv.await_log("b", &format!("cannot connect to peer 127.0.0.1:{}", mesh.relays[2].port));

        // A request between members takes the same way.
        move_leader("c", &[b.port(), c.port()]);
        eventually("a forwarded change", || b.try_request(&["member", "remove", "a"]));
    }
}

#[test]
#[ignore = "gate"]
fn an_old_copy_that_can_dial_no_peer_is_refused() {
    let mesh = Mesh::new("progress-old-copy", "");
    let [a, _b, c] = mesh.start();
    let directory = mesh.dkv.path("c");
    let copy = mesh.dkv.path("copy");
    drop(c);
    copy_files(&directory, &copy);
    let c = mesh.spawn(2, &[]);
    await_put(&c, "acknowledged");
    drop(c);

    fs::remove_dir_all(&directory).expect("the directory exists");
    fs::rename(&copy, &directory).expect("the copy exists");
    mesh.relays[..2].iter().for_each(|relay| relay.refuse(true));
    let _stale = mesh.spawn(2, &[]);
    mesh.dkv.await_log("c", "its directory is an older copy");
    await_put(&a, "after");
}

#[test]
#[ignore = "gate"]
fn a_leader_whose_large_packets_are_lost_says_so_and_steps_down() {
    let mesh = Mesh::new("progress-narrow", "");
    let [a, b, _c] = mesh.start();
    mesh.relays[1..].iter().for_each(|relay| relay.narrow(true));
    let large = "v".repeat(10_000);
    eventually("a leader that steps down", || {
        // A busy machine may have elected another leader, whose links to `a` are not narrow.
        if a.metric("etcd_server_is_leader") == 0 {
            drop(b.try_request(&["move-leader", "a"]));
        }
        assert!(a.try_request(&["put", "key", &large]).is_err(), "a large packet has passed");
        mesh.dkv.log("a").contains("stepping down as the leader")
    });
    mesh.dkv.await_log("a", "agree on the MTU");

    mesh.relays.iter().for_each(|relay| relay.narrow(false));
    await_put(&a, &large);
}

#[test]
#[ignore = "gate"]
fn a_follower_whose_writes_are_lost_is_not_ready_and_gets_another_leader() {
    let mesh = Mesh::new("progress-narrow-forwards", "");
    let [_a, b, _c] = mesh.start();
    // No other voter can be reached either, so the fault outlasts the transfer.
    mesh.relays[0].narrow(true);
    mesh.relays[2].narrow(true);
    let large = "v".repeat(10_000);
    let is_unready = || b.get("/readyz").text().contains("do not get through to the leader");
    thread::scope(|scope| {
        let watcher = scope.spawn(|| eventually("a failing probe", is_unready));
        while !watcher.is_finished() {
            // A busy machine may have elected this member, which then forwards nothing.
            if b.metric("etcd_server_is_leader") == 1 {
                drop(b.try_request(&["move-leader", "a"]));
            }
            drop(b.try_request(&["put", "key", &large]));
        }
    });
    eventually("a transfer", || {
        ["a", "c"].iter().any(|name| mesh.dkv.log(name).contains("do not reach this member"))
    });

    mesh.relays.iter().for_each(|relay| relay.narrow(false));
    await_put(&b, &large);
    await_ready(b.port());
}
