//! A routine step checks before it harms: a join, a promotion, a lower quota and a transfer of leadership.

use std::fs;

use crate::kit::requests::fill;
use crate::kit::{Cluster, Member, eventually, free_address, free_port, parse};

const RETENTION: &str = "--auto-compaction-retention=8h";
const SMALL_QUOTA: &str = "--quota-backend-bytes=1000000";

/// Three members with these flags, whose store has so many values of 500 KB, and an old revision of the key `old`.
async fn filled(name: &str, flags: &[&str], values: usize) -> (Cluster, [Member; 3]) {
    let cluster = Cluster::new(name);
    let members = cluster.start_steady_members([flags; 3]);
    members[0].put("old", "first");
    members[0].put("old", "second");
    fill(&members[0].connect().await, "k", values, 500_000).await;
    (cluster, members)
}

#[track_caller]
fn assert_has_history(member: &Member) {
    assert_eq!(member.request(&["get", "old", "--rev=2", "--print-value-only"]), "first\n");
}

fn member_ids(member: &Member) -> Vec<String> {
    let list = parse(&member.request(&["member", "list", "--json"]));
    list["members"].as_array().expect("there is a list").iter().map(|it| it["id"].to_string()).collect()
}

fn engine(member: &Member) -> String {
    parse(&member.get("/status").text())["engine"].as_str().expect("the engine has a name").to_owned()
}

#[tokio::test]
#[ignore = "gate"]
async fn a_replacement_takes_the_leaders_engine_only_if_its_memory_is_too_small() {
    let (cluster, [a, _b, mut c]) = filled("replace-engine", &["--engine=fjall", RETENTION], 90).await;
    for (memory, expected) in [("--memory-limit=128MiB", "fjall"), ("--memory-limit=256MiB", "memory")] {
        drop(c);
        fs::remove_dir_all(cluster.directory(2)).expect("the directory exists");
        c = cluster
            .try_start_member(2, &[0, 1, 2], &["--replace", memory, RETENTION])
            .expect("it joins")
            .ready();
        assert_eq!(engine(&c), expected);
        a.put("new", "1");
        assert_has_history(&a);
    }
}

#[tokio::test]
async fn a_member_that_cannot_hold_the_store_is_refused_before_anything_changes() {
    let (cluster, [a, _b, c]) = filled("too-small", &[RETENTION], 4).await;
    let assert_refused = |log: String| assert!(log.contains("the store needs a quota of 2 MiB"), "{log}");
    drop(c);
    fs::remove_dir_all(cluster.directory(2)).expect("the directory exists");
    a.request(&["config", "set", "open-join", "on"]);
    let address = free_address();
    a.request(&["member", "add", "d", &address]);
    let before = member_ids(&a);

    assert_refused(
        cluster.try_start_member(2, &[0, 1, 2], &["--replace", SMALL_QUOTA]).err().expect("it ends"),
    );
    let seed = format!("127.0.0.1:{}", cluster.ports[1].peer);
    let existing = format!("--initial-cluster=b={seed},d={address}");
    let own = format!("--initial-advertise-peer-urls={}", free_address());
    for (name, flags) in [
        ("d", vec![existing.as_str(), "--initial-cluster-state=existing"]),
        ("e", vec!["--join", &seed, &own, "--spare"]),
    ] {
        let flags = [&flags[..], &["--name", name, SMALL_QUOTA]].concat();
        let (_, log) =
            Member::try_start(&cluster.dkv.path(name), free_port(), &flags).err().expect("it ends");
        assert_refused(log);
    }

    assert_eq!(member_ids(&a), before);
    a.put("new", "1");
    assert_has_history(&a);
}

#[tokio::test]
#[ignore = "gate"]
async fn a_member_as_large_as_the_others_joins_a_full_cluster() {
    let (cluster, [a, _b, c]) = filled("full-join", &[SMALL_QUOTA], 2).await;
    assert!(!a.succeeds(&["put", "new", "1"]));
    drop(c);
    fs::remove_dir_all(cluster.directory(2)).expect("the directory exists");
    let c = cluster.try_start_member(2, &[0, 1, 2], &["--replace", SMALL_QUOTA]).expect("it joins");
    eventually("the promotion", || parse(&c.get("/status").text())["votes"] == true);
}

#[tokio::test]
#[ignore = "gate"]
async fn a_quota_below_the_live_keys_costs_no_history() {
    let (cluster, [a, _b, c]) = filled("lowered-quota", &[RETENTION], 4).await;
    c.stop();
    let c = cluster.try_start_member(2, &[0, 1, 2], &[RETENTION, SMALL_QUOTA]).expect("it starts");
    eventually("the lower quota", || parse(&a.get("/status").text())["usage"]["quota_bytes"] == 1_000_000);
    assert!(!a.succeeds(&["put", "new", "1"]));
    c.stop();
    let _c = cluster.try_start_member(2, &[0, 1, 2], &[RETENTION]).expect("it starts");
    eventually("the higher quota", || parse(&a.get("/status").text())["usage"]["quota_bytes"] != 1_000_000);
    a.put("new", "1");
    assert_has_history(&a);
}

#[test]
#[ignore = "gate"]
fn a_silent_voter_gets_no_leadership_and_leaves_no_metrics_when_it_is_removed() {
    let mut cluster = Cluster::start("silent-voter", 3, "");
    let has_series = |cluster: &Cluster| {
        let metrics = cluster.member(0).get("/metrics").text();
        ["To", "From", "Remote"].iter().any(|label| metrics.contains(&format!("{label}=\"3\"")))
    };
    assert!(has_series(&cluster));
    cluster.members[2] = None;
    eventually("the silence", || cluster.member(0).metric_sum(&["dkv_peer_answers{"]) == Some(1));
    let error = cluster.error("move-leader c");
    assert!(error.contains("member c (3) is not responding"), "{error}");

    cluster.text(0, "member remove c");
    eventually("the end of the series", || !has_series(&cluster));
}
