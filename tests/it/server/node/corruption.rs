//! The corruption checks, on real processes.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::kit::peers::{Peer, three_ports, trio};
use crate::kit::programs::{has, program};
use crate::kit::{Dkv, Fault, Guard, despite, eventually, initial_cluster, run};

const VALUE: &str = "a-value-to-damage";
const PASSED: &str = "dkv_corruption_checks_passed_total";
const OFTEN: &str = "--experimental-initial-corrupt-check --corrupt-check-time 1ms";

/// The file below `path` that holds [`VALUE`], and its offset there.
fn find_value(path: &Path) -> Option<(PathBuf, u64)> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().find_map(|entry| find_value(&entry.path()));
    }
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(1 << 20).read_to_end(&mut bytes).ok()?;
    let offset = bytes.windows(VALUE.len()).rposition(|window| window == VALUE.as_bytes())?;
    Some((path.to_owned(), offset as u64))
}

/// A cluster whose member `c` has restarted with a damaged value.
fn damaged(dkv: &Dkv, flags: &str) -> [Peer; 3] {
    let ports = three_ports();
    let members = trio(dkv, ports, |_| flags.to_owned());
    members[0].ask(dkv, &format!("put key {VALUE}"));
    members.iter().for_each(|member| drop(member.ask(dkv, "get key")));
    let (path, offset) = eventually("the value is on disk", || find_value(&dkv.path("c")));
    drop(members);
    // The change is the polynomial of CRC-32C, so every checksum stays valid.
    let changed: Vec<_> = VALUE.bytes().zip(0x1_05ec_76f1_u64.to_le_bytes()).map(|(a, b)| a ^ b).collect();
    let written = File::options().write(true).open(path).and_then(|file| file.write_all_at(&changed, offset));
    written.expect("the file is writable");
    trio(dkv, ports, |_| flags.to_owned())
}

fn page(member: &Peer, path: &str) -> String {
    member.get(path).lines().collect()
}

/// What a command that must fail prints.
fn failure(dkv: &Dkv, member: &Peer, line: &str) -> String {
    let output = dkv.run(&format!("{line} --endpoints 127.0.0.1:{}", member.port()));
    assert!(!output.status.success(), "{line}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Repeats `work` until every member has passed `count` more checks. No member may ever have differed.
fn pass_checks(dkv: &Dkv, members: &[Peer; 3], count: u64, mut work: impl FnMut()) {
    members.iter().for_each(|member| drop(member.ask(dkv, "get key")));
    let before = members.each_ref().map(|member| member.metric(PASSED));
    eventually("the checks pass", || {
        work();
        for member in members {
            let log = fs::read_to_string(dkv.path(&format!("{}.log", member.name))).expect("the file exists");
            assert!(!log.contains("CORRUPT") && !log.contains("no majority agrees"), "{log}");
        }
        members.iter().zip(before).all(|(member, before)| member.metric(PASSED) >= before + count)
    });
}

fn load(dkv: &Dkv, member: &Peer) -> Guard {
    let line =
        format!("bench put --clients 2 --keys 200 --seconds 60 --endpoints 127.0.0.1:{}", member.port());
    Guard::spawn(dkv.command(&line).stdout(Stdio::null()))
}

fn compact(dkv: &Dkv, member: &Peer) {
    member.ask(dkv, "put other value");
    let status: serde_json::Value = serde_json::from_str(&page(member, "/status")).expect("the text is JSON");
    member.ask(dkv, &format!("compact {}", status["revision"]));
}

#[test]
fn the_member_that_differs_raises_the_alarm_and_stops_serving() {
    let dkv = Dkv::new("corruption-alarm");
    let [a, b, c] = damaged(&dkv, "--experimental-initial-corrupt-check=true");
    dkv.await_log("c", "alarm CORRUPT");
    for line in ["get key --serializable", "put key other", "snapshot save backup"] {
        let error = failure(&dkv, &c, line);
        assert!(error.contains("corrupt cluster") && error.contains("start it with --replace"), "{error}");
    }
    assert!(page(&c, "/health").contains("ALARM CORRUPT"));
    assert!(page(&c, "/readyz").contains("[-]data_corruption"));
    assert_eq!(page(&c, "/livez/serializable_read"), "ok");
    // The corrupt member resigns if it leads.
    assert_eq!(despite(Fault::Transfer, || dkv.try_request(&a, "get key")), format!("key\n{VALUE}\n"));
    despite(Fault::Transfer, || dkv.try_request(&b, "put other value"));
    assert_eq!([&a, &b, &c].map(|member| member.metric("dkv_corrupt")), [0, 0, 1]);
    let doctor = dkv.run(&format!("doctor 127.0.0.1:{}", c.port()));
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("alarm CORRUPT"), "{doctor:?}");

    if !has("etcdctl") {
        return;
    }
    let endpoints = format!("--endpoints=127.0.0.1:{},127.0.0.1:{}", a.port(), b.port());
    let etcdctl = |arguments: [&str; 2]| run(program("etcdctl").arg(&endpoints).args(arguments));
    eventually("the alarm", || {
        etcdctl(["alarm", "list"]).is_ok_and(|list| list.contains("memberID:3 alarm:CORRUPT"))
    });
    let refusal = etcdctl(["alarm", "disarm"]).expect_err("the alarm stays");
    assert!(refusal.contains("cannot be disarmed"), "{refusal}");
    let moved = despite(Fault::Transfer, || etcdctl(["move-leader", "3"]));
    assert!(moved.contains("Leadership transferred"), "{moved}");
    eventually("the corrupt member resigns", || {
        (a.metric("etcd_server_is_leader") + b.metric("etcd_server_is_leader") == 1).then_some(())
    });
}

#[test]
#[ignore = "gate"]
fn a_corrupt_replica_of_a_data_group_raises_the_alarm_of_its_member() {
    let dkv = Dkv::new("corruption-sharded");
    let [a, _b, c] = damaged(&dkv, "--shards 2 --experimental-corrupt-check-time 1ms");
    dkv.await_log("c", "alarm CORRUPT: this member's keys in group");
    assert!(failure(&dkv, &c, "get key").contains("corrupt cluster"));
    assert_eq!(a.ask(&dkv, "get key"), format!("key\n{VALUE}\n"));
}

#[test]
fn a_compaction_causes_a_check() {
    let dkv = Dkv::new("corruption-compaction");
    let flags = "--feature-gates CompactHashCheck=true --experimental-compact-hash-check-time 1ms";
    let members = trio(&dkv, three_ports(), |_| flags.to_owned());
    pass_checks(&dkv, &members, 3, || compact(&dkv, &members[0]));
}

#[test]
#[ignore = "gate"]
fn load_compaction_lag_mixed_engines_and_a_restore_raise_no_alarm() {
    let dkv = Dkv::new("corruption-healthy");
    let ports = three_ports();
    let flags = |name: &str| {
        let engine = match name {
            "a" => "memory",
            "b" => "redb",
            _ => "fjall",
        };
        format!("{OFTEN} --snapshot-count 50 --engine {engine}")
    };
    let [a, b, c] = trio(&dkv, ports, flags);
    c.ask(&dkv, "put key value");
    compact(&dkv, &a);
    drop(c);
    a.await_ready();
    (0..3).for_each(|_| compact(&dkv, &a));
    drop((a, b));
    let members = trio(&dkv, ports, flags);
    members[0].ask(&dkv, "snapshot save backup");
    members[0].ask(&dkv, "get key");
    let writer = load(&dkv, &members[0]);
    pass_checks(&dkv, &members, 6, || compact(&dkv, &members[1]));
    drop((writer, members));

    let cluster = initial_cluster(&[("a", ports[0]), ("b", ports[1]), ("c", ports[2])]);
    let token = "--initial-cluster-token second";
    for name in ["a", "b", "c"] {
        fs::remove_dir_all(dkv.path(name)).expect("the directory exists");
        dkv.succeed(&format!("snapshot restore backup --name {name} --data-dir {name} {cluster} {token}"));
    }
    pass_checks(&dkv, &trio(&dkv, ports, |name| format!("{} {token}", flags(name))), 2, || ());
}

#[test]
#[ignore = "gate"]
fn moving_slots_raise_no_alarm() {
    let dkv = Dkv::new("corruption-moves");
    let members = trio(&dkv, three_ports(), |_| format!("{OFTEN} --shards 2"));
    members[0].ask(&dkv, "put key value");
    let _writer = load(&dkv, &members[0]);
    let mut to = 1;
    pass_checks(&dkv, &members, 24, || {
        to = 3 - to;
        members[1].ask(&dkv, &format!("shard move --slots 0-399 --to {to}"));
    });
}

#[test]
fn the_initial_check_does_not_wait_for_silent_peers() {
    let dkv = Dkv::new("corruption-silent");
    let silent = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free"));
    let [b, c] = silent.each_ref().map(|listener| listener.local_addr().expect("the socket is bound").port());
    let cluster = initial_cluster(&[("a", three_ports()[0]), ("b", b), ("c", c)]);
    let member = dkv.serve("a", &format!("{cluster} --initial-corrupt-check"), &[]);
    dkv.try_request(&member, "get key --serializable").expect("the member serves local reads");
    assert_eq!(member.get("/readyz/data_corruption").status, 200);
}
