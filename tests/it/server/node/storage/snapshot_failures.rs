//! A snapshot that cannot be read, written or received is reported, and the member recovers by itself.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::kit::etcd::defragment;
use crate::kit::programs::has;
use crate::kit::{Cluster, Member, SELDOM, Scratch, poll};

const ALL: [usize; 3] = [0, 1, 2];

fn failures(member: &Member, operation: &str) -> u64 {
    let metrics = member.get("/metrics").text();
    let name = format!("dkv_snapshot_failures_total{{operation=\"{operation}\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).expect("the metric exists")
}

fn snapshot_file(directory: &Path) -> PathBuf {
    let paths = fs::read_dir(directory)
        .expect("the directory exists")
        .map(|entry| entry.expect("the directory is readable").path());
    paths.filter(|path| path.to_string_lossy().contains("/snapshot-0")).max().expect("there is a snapshot")
}

/// Two members of three, whose snapshots have several chunks and whose logs are purged.
fn purged_majority(cluster: &Cluster) -> [Member; 2] {
    let members = [0, 1].map(|member| cluster.start_member(member, &ALL));
    (0..7).for_each(|round| members[0].put_large(&format!("key {}", round % 3)));
    // A member keeps as many bytes of log as its snapshot has, so the snapshot must not have the overwritten values.
    members[0].request(&["compact", "8"]);
    for member in &members {
        member.request(&["get", "caught up"]);
        let output = defragment(member);
        assert!(output.status.success(), "{output:?}");
    }
    members
}

fn has_caught_up(member: &Member) -> bool {
    let (succeeded, output) = member.run(&["get", "key 2", "--serializable"]);
    succeeded && output.len() > 1_000_000
}

/// No client writes after the damage, so the leader has nothing new to take a snapshot of.
fn a_leader_replaces_its_snapshot(name: &str, damage: fn(&Path), reason: &str) {
    if !has("etcdctl") {
        return;
    }
    let cluster = Cluster::new(name);
    let mut members = purged_majority(&cluster);
    (0..2).for_each(|member| damage(&snapshot_file(&cluster.directory(member))));
    let late = cluster.start_member(2, &ALL);
    poll(SELDOM, "the third member catches up", || has_caught_up(&late));
    let leader =
        members.iter_mut().find(|member| failures(member, "read") > 0).expect("the failure is counted");
    leader.await_log(reason);
    leader.await_log("a new snapshot has replaced the damaged one");
    assert_eq!(leader.get("/readyz/snapshot_transfer").status, 200);
}

#[test]
fn a_snapshot_with_a_flipped_bit_is_replaced() {
    let flip = |path: &Path| {
        let file = OpenOptions::new().write(true).open(path).expect("the file exists");
        file.write_all_at(b"w", 2_500_000).expect("the file is writable");
    };
    a_leader_replaces_its_snapshot("snapshot-flipped", flip, "checksum");
}

#[test]
#[ignore = "gate"]
fn a_truncated_snapshot_is_replaced() {
    let truncate = |path: &Path| {
        let file = OpenOptions::new().write(true).open(path).expect("the file exists");
        file.set_len(1_500_000).expect("the file is writable");
    };
    a_leader_replaces_its_snapshot("snapshot-truncated", truncate, "truncated");
}

#[test]
#[ignore = "gate"]
fn a_missing_snapshot_is_replaced() {
    a_leader_replaces_its_snapshot(
        "snapshot-missing",
        |path| fs::remove_file(path).expect("the file exists"),
        "missing",
    );
}

#[test]
fn a_lost_snapshot_is_written_again_before_any_peer_needs_it() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("snapshot-lost");
    let directory = scratch.join("a");
    let mut member = Member::alone(&directory, &[]);
    member.put_large("key 2");
    assert!(defragment(&member).status.success());
    let path = snapshot_file(&directory);
    let bytes = fs::read(&path).expect("the file exists");
    let losses: [fn(&Path) -> std::io::Result<()>; 2] =
        [|path| fs::remove_file(path), |path| fs::write(path, "")];
    for lose in losses {
        lose(&path).expect("the file exists");
        poll(SELDOM, "the file is back", || fs::read(&path).is_ok_and(|found| found == bytes));
    }
    member.await_log("is missing");
    drop(member);
    let member = Member::alone(&directory, &[]);
    poll(SELDOM, "the key is there after a restart", || has_caught_up(&member));
}

#[test]
#[ignore = "gate"]
fn a_member_that_cannot_store_a_snapshot_says_so_and_recovers() {
    if !has("etcdctl") {
        return;
    }
    let cluster = Cluster::new("snapshot-unstorable");
    let obstacle = cluster.directory(2).join("arriving");
    // The member creates its directory while no peer can send it a snapshot.
    let mut late = cluster.start_member(2, &ALL);
    fs::create_dir(&obstacle).expect("the directory exists");
    drop(late);
    let members = purged_majority(&cluster);
    late = cluster.start_member(2, &ALL);
    late.await_log("cannot receive the leader's snapshot");
    assert!(failures(&late, "receive") > 0);
    assert!(late.get("/readyz").text().contains("[-]snapshot_transfer failed: cannot receive"));
    poll(SELDOM, "the leader counts it", || members.iter().any(|member| failures(member, "send") > 0));
    // The member may not have published its client URL yet, so the doctor is given its address.
    poll(SELDOM, "the doctor finds it", || late.doctor().contains("failed snapshot"));

    fs::remove_dir(&obstacle).expect("the directory exists");
    poll(SELDOM, "the member catches up", || has_caught_up(&late));
    late.await_log("the snapshot transfer has succeeded");
}

#[test]
fn a_member_that_cannot_write_a_snapshot_says_so_and_recovers() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("snapshot-unwritable");
    let directory = scratch.join("a");
    let mut member = Member::alone(&directory, &[]);
    let obstacle = directory.join("snapshot-writing");
    member.put_large("key");
    fs::create_dir(&obstacle).expect("the directory exists");
    let refused = defragment(&member);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("cannot write a snapshot"), "{refused:?}");
    member.await_log("cannot write a snapshot");
    assert!(failures(&member, "write") > 0);
    assert!(member.get("/health").text().contains("ALARM SNAPSHOT"));
    assert!(!member.get("/health?serializable=true").text().contains("ALARM"));
    poll(SELDOM, "the doctor finds it", || member.doctor().contains("failed snapshot"));
    member.put_large("key");

    fs::remove_dir(&obstacle).expect("the directory exists");
    member.await_log("snapshots can be written again");
    assert!(snapshot_file(&directory).exists() && !member.get("/health").text().contains("ALARM"));
}
