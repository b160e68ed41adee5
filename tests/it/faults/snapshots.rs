//! A snapshot that cannot be read, written or received is reported, and the member recovers by itself.

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread::sleep;
use std::time::Duration;

use crate::directory::Scratch;
use crate::doctor::Cluster;
use crate::member::Serve;
use crate::programs::{has, program};
use crate::server::free_port;

const ALL: [usize; 3] = [0, 1, 2];

pub(super) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let attempt = |_| holds() || (sleep(Duration::from_millis(100)), false).1;
    assert!((0..1200).any(attempt), "{what}");
}

pub(crate) fn defragment(member: &Serve) -> Output {
    let arguments = ["--command-timeout=120s", "--endpoints", &member.clients, "defrag"];
    program("etcdctl").env("ETCDCTL_API", "3").args(arguments).output().expect("it runs")
}

/// Puts a value of one megabyte.
pub(crate) fn put_large(member: &Serve, key: &str) {
    eventually("a put succeeds", || {
        let mut dkv = Command::new(env!("CARGO_BIN_EXE_dkv"));
        dkv.args(["put", key, "--endpoints", &member.clients]).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut put = dkv.spawn().expect("it runs");
        put.stdin.take().expect("it is piped").write_all(&vec![b'v'; 1_000_000]).expect("it reads");
        put.wait().expect("it ends").success()
    });
}

pub(super) fn single_member(directory: &Path) -> Serve {
    let cluster = format!("a=127.0.0.1:{}", free_port());
    let started = Serve::start(directory, free_port(), &["--name", "a", "--initial-cluster", &cluster]);
    started.unwrap_or_else(|(_, said)| panic!("{said}"))
}

fn get(member: &Serve, path: &str) -> String {
    let mut stream = TcpStream::connect(&member.clients).expect("it listens");
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it answers");
    response
}

fn failures(member: &Serve, operation: &str) -> u64 {
    let metrics = get(member, "/metrics");
    let name = format!("dkv_snapshot_failures_total{{operation=\"{operation}\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).expect("the metric exists")
}

fn doctor(member: &Serve) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_dkv")).args(["doctor", &member.clients]).output();
    String::from_utf8_lossy(&output.expect("it runs").stdout).into_owned()
}

fn snapshot_file(directory: &Path) -> PathBuf {
    let paths =
        fs::read_dir(directory).expect("it exists").map(|entry| entry.expect("it is readable").path());
    paths.filter(|path| path.to_string_lossy().contains("/snapshot-0")).max().expect("there is a snapshot")
}

/// Two members of three, whose snapshots have several chunks and whose logs are purged.
fn purged_majority(cluster: &Cluster) -> [Serve; 2] {
    let members = [0, 1].map(|member| cluster.starts(member, &ALL));
    (0..7).for_each(|round| put_large(&members[0], &format!("key {}", round % 3)));
    for member in &members {
        let output = defragment(member);
        assert!(output.status.success(), "{output:?}");
    }
    members
}

fn has_caught_up(member: &Serve) -> bool {
    let (succeeded, said) = member.asked(&["get", "key 2", "--serializable"]);
    succeeded && said.len() > 1_000_000
}

/// No client writes after the damage, so the leader has nothing new to take a snapshot of.
fn a_leader_replaces_its_snapshot(name: &str, damage: fn(&Path), reason: &str) {
    if !has("etcdctl") {
        return;
    }
    let cluster = Cluster::new(name);
    let mut members = purged_majority(&cluster);
    (0..2).for_each(|member| damage(&snapshot_file(&cluster.directory(member))));
    let late = cluster.starts(2, &ALL);
    eventually("the third member catches up", || has_caught_up(&late));
    let leader =
        members.iter_mut().find(|member| failures(member, "read") > 0).expect("the failure is counted");
    leader.complains_of(reason);
    leader.complains_of("a new snapshot has replaced the damaged one");
    assert!(get(leader, "/readyz/snapshot_transfer").contains(" 200 "));
}

#[test]
fn a_snapshot_with_a_flipped_bit_is_replaced() {
    let flip = |path: &Path| {
        let file = OpenOptions::new().write(true).open(path).expect("it exists");
        file.write_all_at(b"w", 2_500_000).expect("it is writable");
    };
    a_leader_replaces_its_snapshot("snapshot-flipped", flip, "checksum");
}

#[test]
#[ignore = "slow"]
fn a_truncated_snapshot_is_replaced() {
    let truncate = |path: &Path| {
        let file = OpenOptions::new().write(true).open(path).expect("it exists");
        file.set_len(1_500_000).expect("it is writable");
    };
    a_leader_replaces_its_snapshot("snapshot-truncated", truncate, "truncated");
}

#[test]
#[ignore = "slow"]
fn a_missing_snapshot_is_replaced() {
    a_leader_replaces_its_snapshot(
        "snapshot-missing",
        |path| fs::remove_file(path).expect("it exists"),
        "missing",
    );
}

#[test]
fn a_lost_snapshot_is_written_again_before_any_peer_needs_it() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("snapshot-lost");
    let directory = scratch.0.join("a");
    let mut member = single_member(&directory);
    put_large(&member, "key 2");
    assert!(defragment(&member).status.success());
    let path = snapshot_file(&directory);
    let bytes = fs::read(&path).expect("it exists");
    let losses: [fn(&Path) -> std::io::Result<()>; 2] =
        [|path| fs::remove_file(path), |path| fs::write(path, "")];
    for lose in losses {
        lose(&path).expect("it exists");
        eventually("the file is back", || fs::read(&path).is_ok_and(|found| found == bytes));
    }
    member.complains_of("is missing");
    drop(member);
    let member = single_member(&directory);
    eventually("the key is there after a restart", || has_caught_up(&member));
}

#[test]
#[ignore = "slow"]
fn a_member_that_cannot_store_a_snapshot_says_so_and_recovers() {
    if !has("etcdctl") {
        return;
    }
    let cluster = Cluster::new("snapshot-unstorable");
    let obstacle = cluster.directory(2).join("arriving");
    // The member makes its directory while it has nobody to receive from.
    let mut late = cluster.starts(2, &ALL);
    fs::create_dir(&obstacle).expect("the directory exists");
    drop(late);
    let members = purged_majority(&cluster);
    late = cluster.starts(2, &ALL);
    late.complains_of("cannot receive the leader's snapshot");
    assert!(failures(&late, "receive") > 0);
    assert!(get(&late, "/readyz").contains("[-]snapshot_transfer failed: cannot receive"));
    eventually("the leader counts it", || members.iter().any(|member| failures(member, "send") > 0));
    // The member may not have published its client URL yet, so the doctor is given its address.
    eventually("the doctor finds it", || doctor(&late).contains("failed snapshot"));

    fs::remove_dir(&obstacle).expect("it exists");
    eventually("the member catches up", || has_caught_up(&late));
    late.complains_of("the snapshot transfer has succeeded");
}

#[test]
fn a_member_that_cannot_write_a_snapshot_says_so_and_recovers() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("snapshot-unwritable");
    let directory = scratch.0.join("a");
    let mut member = single_member(&directory);
    let obstacle = directory.join("snapshot-writing");
    put_large(&member, "key");
    fs::create_dir(&obstacle).expect("the directory exists");
    let refused = defragment(&member);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("cannot write a snapshot"), "{refused:?}");
    member.complains_of("cannot write a snapshot");
    assert!(failures(&member, "write") > 0);
    assert!(get(&member, "/health").contains("ALARM SNAPSHOT"));
    assert!(!get(&member, "/health?serializable=true").contains("ALARM"));
    eventually("the doctor finds it", || doctor(&member).contains("failed snapshot"));
    put_large(&member, "key");

    fs::remove_dir(&obstacle).expect("it exists");
    member.complains_of("snapshots can be written again");
    assert!(snapshot_file(&directory).exists() && !get(&member, "/health").contains("ALARM"));
}
