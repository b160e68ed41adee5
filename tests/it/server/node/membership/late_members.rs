//! A new cluster of which only a quorum starts, and the members that come later.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::kit::peers::{Peer, spawn, three_ports};
use crate::kit::{
    Dkv, Fault, Guard, Member, TIMEOUT, despite, eventually, free_port, initial_cluster, parse,
};

const NAMES: [&str; 3] = ["a", "b", "c"];

fn cluster_flag(ports: [u16; 3]) -> String {
    initial_cluster(&Vec::from_iter(NAMES.into_iter().zip(ports)))
}

fn await_latest_level(member: &Member) {
    member.await_ready();
    eventually("the latest level", || parse(&member.get("/status").text())["level"] == 4);
}

fn start(dkv: &Dkv, ports: [u16; 3], at: usize, flags: &str) -> Peer {
    spawn(dkv, NAMES[at], ports[at], &format!("--name {} {} {flags}", NAMES[at], cluster_flag(ports)))
}

#[test]
fn a_quorum_has_leases_watches_and_users_once_it_is_ready() {
    let dkv = Dkv::new("late-quorum");
    let cluster = cluster_flag(three_ports());
    let [_a, b] = ["a", "b"].map(|name| dkv.serve(name, &cluster, &[]));
    eventually("a ready member", || b.get("/readyz").status == 200);
    for line in ["lease grant 60", "put key first", "role add app"] {
        dkv.succeed(&format!("{line} --endpoints {}", b.address));
    }

    // The flag comes too late to hold the level, and this release can read the log.
    let c = dkv.serve("c", &format!("{cluster} --max-level 1"), &[]);
    dkv.await_log("c", "--max-level has no effect");
    let mut watch = dkv.command(&format!("watch key --rev 1 --endpoints {}", c.address));
    assert!(Guard::spawn_until(&mut watch, "first").is_some(), "the history is complete");
}

#[test]
#[ignore = "gate"]
fn a_quorum_of_a_sharded_cluster_reaches_the_latest_level() {
    let dkv = Dkv::new("late-sharded");
    let ports = three_ports();
    let [a, _b] = [0, 1].map(|at| start(&dkv, ports, at, "--shards 2"));
    await_latest_level(&a);
    a.ask(&dkv, "put key value");
    let c = start(&dkv, ports, 2, "--shards 2");
    drop(a);
    assert!(despite(Fault::Restart, || dkv.try_request(&c, "get key")).contains("value"));
}

#[test]
#[ignore = "gate"]
fn a_quorum_that_is_restored_from_level_1_reaches_the_latest_level() {
    let dkv = Dkv::new("late-restored");
    let source = dkv.serve("source", &(initial_cluster(&[("source", free_port())]) + " --max-level 1"), &[]);
    dkv.request(&source, "put key value");
    dkv.request(&source, "snapshot save backup");

    let ports = three_ports();
    let [a, _b] = [0, 1].map(|at| {
        let name = NAMES[at];
        dkv.succeed(&format!(
            "snapshot restore backup --initial-cluster-token new --data-dir {name} --name {name} {}",
            cluster_flag(ports)
        ));
        start(&dkv, ports, at, "--initial-cluster-token new")
    });
    await_latest_level(&a);
}

/// Makes the handshake of release 0.1.2 with member 1. Returns the connection and the text of the verdict.
fn connect_as_old_release(port: u16, cluster: u64, from: u64) -> (TcpStream, String) {
    let words = [cluster, from, 1, 70, 1, 71, 0, 0, 0].map(u64::to_le_bytes).concat();
    let content = [&words[..], &[0, 0, 0, 0, 3]].concat();
    let hello = [&b"DKVPEERS\x02\0\x06\0"[..], &(content.len() as u32).to_le_bytes(), &content].concat();
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the member listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("the timeout is not zero");
    stream.write_all(&hello).expect("the connection is open");

    let mut header = [0; 5];
    stream.read_exact(&mut header).expect("every hello gets a verdict");
    let mut text = vec![0; u16::from_le_bytes([header[3], header[4]]).into()];
    stream.read_exact(&mut text).expect("the verdict is whole");
    (stream, String::from_utf8(text).expect("the verdict is text"))
}

#[test]
fn the_level_rises_without_an_added_learner_and_keeps_older_releases_out() {
    let dkv = Dkv::new("late-old");
    let ports = three_ports();
    let a = start(&dkv, ports, 0, "");
    let b = start(&dkv, ports, 1, "--max-level 3");
    a.ask(&dkv, &format!("member add --learner d 127.0.0.1:{}", free_port()));
    let cluster = parse(&a.ask(&dkv, "status --json"))[0]["cluster"].take();
    let cluster = u64::from_str_radix(cluster.as_str().expect("it is text"), 16).expect("it is hexadecimal");

    // A member would hold the level with this connection, so the caller is none. It advertises an empty address.
    let (mut early, refusal) = connect_as_old_release(ports[0], cluster, 9);
    assert_eq!(refusal, "");
    early.write_all(&[0, 0]).expect("the connection is open");

    drop(b);
    let _b = start(&dkv, ports, 1, "");
    await_latest_level(&a);
    assert_eq!(early.read(&mut [0]).ok(), Some(0), "the raise closes the connection");
    let (_, refusal) = connect_as_old_release(ports[0], cluster, 3);
    assert!(refusal.contains("feature level 4") && refusal.contains("upgrade that member"), "{refusal}");
    a.await_log(&dkv, "member 3 runs a release that cannot read feature level 4. Upgrade that member");

    await_latest_level(&start(&dkv, ports, 2, ""));
}
