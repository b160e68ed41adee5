//! The sharded cluster of each release finishes the move during which it was killed, and its backup restores.
//! Sharded clusters also keep their commands' output, their routes and their metrics.

use std::thread;

use serde_json::Value;

use super::endpoints::{add_metrics, add_response};
use super::fixtures::{Release, V0_1_1, releases_with_level};
use super::gateway::assert_answers_and_disable_auth;
use super::program::{Member, Program, eventually, http, initial_cluster};
use super::stored::{all_keys, restore};
use super::survey::{assert_covers, assert_keys_remain};
use super::{assert_includes, get_json, items, json, text};
use crate::server::free_port;

const NAMES: [&str; 3] = ["s1", "s2", "s3"];

/// `expected.json` omits the value of each key that ends like this one, which is this many zeros.
const LARGE_KEY: &str = "key/30-large";
const LARGE_BYTES: usize = 512 << 10;

/// The quota of the killed members, under which the move cannot go on.
fn old_quota(release: Release) -> usize {
    release.expected()["shards"]["quota_bytes"].as_u64().map_or(LARGE_BYTES, |bytes| bytes as usize)
}

/// Starts the killed members.
fn start(dkv: &Program, release: Release, quota: usize, level: u8) -> [Member; 3] {
    release.unpack("shards", dkv);
    let cluster = initial_cluster(&NAMES.map(|name| (name, free_port())));
    let flags = format!("{cluster} --quota-backend-bytes {quota} --max-level {level}");
    NAMES.map(|name| dkv.serve(name, &format!("{flags} {}", release.engine_flag(name)), &[]))
}

/// Waits until the report of `/shards` passes a check.
fn wait_for(member: &Member, what: &str, check: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        Some(get_json(member, "/shards")).filter(|report| report["groups"][0].is_object() && check(report))
    })
}

fn assert_has_the_keys(dkv: &Program, member: &Member, kvs: &Value) {
    let found = all_keys(dkv, member)["kvs"].take();
    assert_includes(&found, kvs, "kvs");
    let large = Vec::from_iter(items(&found).iter().filter(|kv| text(&kv["key"]).ends_with("-large")));
    assert_eq!(large[0]["key"], LARGE_KEY);
    for kv in large {
        assert!(text(&kv["value"]) == "\0".repeat(LARGE_BYTES), "the value of {} differs", kv["key"]);
    }
}

/// Only level 2 lets a move wait for space without a time limit.
#[test]
fn the_replicas_remember_how_far_the_move_came() {
    assert_covers("move", |dkv, facts| {
        let members = start(dkv, V0_1_1, old_quota(V0_1_1), 2);
        let expected = V0_1_1.expected()["shards"].take();
        let report = wait_for(&members[0], "the partial copy", |report| {
            let target =
                items(&report["groups"]).iter().find(|group| group["group"] == expected["move"]["to"]);
            let replicas = items(&target.expect("the target exists")["replicas"]);
            report["moves"][0].is_object()
                && replicas
                    .iter()
                    .all(|replica| replica["state"]["received_keys"] == expected["received_keys"])
        });
        assert_includes(&report["moves"][0], &expected["move"], "move");
        facts.add_json("GET /shards, moves", &report["moves"]);
    });
}

#[test]
fn the_move_finishes_with_all_keys() {
    releases_with_level(2).for_each(assert_move_finishes);
}

fn assert_move_finishes(release: Release) {
    let dkv = Program::current("move-finishes");
    let expected = release.expected()["shards"].take();
    let members = start(&dkv, release, 0, release.level().max(3));
    let mut kvs = items(&expected["kvs"]).to_vec();
    kvs.retain(|kv| kv["key"] != expected["deleted"]);
    wait_for(&members[0], "the end of the move, with each key on three replicas", |report| {
        let replicas = items(&report["groups"]).iter().flat_map(|group| items(&group["replicas"]));
        let keys: u64 = replicas.filter_map(|replica| replica["state"]["keys"].as_u64()).sum();
        items(&report["moves"]).is_empty() && keys == 3 * kvs.len() as u64
    });
    assert_answers_and_disable_auth(&members, &expected);
    let kvs = kvs.into();
    members.iter().for_each(|member| assert_has_the_keys(&dkv, member, &kvs));
    let location = json(&dkv.request(&members[0], &format!("shard list {LARGE_KEY} --json")));
    assert_eq!(location["group"], expected["move"]["to"]);
    dkv.request(&members[1], &format!("put {LARGE_KEY} moved"));
    assert!(dkv.request(&members[2], &format!("get {LARGE_KEY}")).ends_with(b"\nmoved\n"));
}

#[test]
#[ignore = "gate"]
fn the_move_is_undone_if_it_still_does_not_fit() {
    // Each cluster waits five seconds for space, so they wait together.
    thread::scope(|scope| {
        for release in releases_with_level(2) {
            scope.spawn(move || assert_move_is_undone(release));
        }
    });
}

fn assert_move_is_undone(release: Release) {
    let dkv = Program::current(&format!("move-undone-{}", release.0));
    let expected = release.expected()["shards"].take();
    let members = start(&dkv, release, old_quota(release), release.level().max(3));
    let report = wait_for(&members[0], "the end of the move", |report| {
        items(&report["moves"]).is_empty() && report["cancellation"]["is_automatic"] == true
    });
    assert_keys_remain("cancellation", &report["cancellation"]);
    assert_answers_and_disable_auth(&members, &expected);
    let kept = items(&expected["kvs"]).iter().filter(|kv| kv["key"] != expected["deleted"]);
    assert_has_the_keys(&dkv, &members[0], &kept.cloned().collect());
}

#[test]
#[ignore = "gate"]
fn the_backup_restores_with_and_without_shards() {
    for release in releases_with_level(2) {
        let dkv = Program::current("shards-backup");
        let expected = release.expected()["shards"].take();
        release.unpack("shards", &dkv);
        for (name, flags) in [("plain", ""), ("sharded", "--shards 2")] {
            let members = [restore(&dkv, &expected["backup"], name, flags, "memory")];
            assert_answers_and_disable_auth(&members, &expected);
            assert_has_the_keys(&dkv, &members[0], &expected["kvs"]);
        }
    }
}

#[test]
#[ignore = "gate"]
fn a_sharded_cluster_keeps_its_output_and_metrics() {
    assert_covers("shards", |dkv, facts| {
        let member = dkv.serve("a", &format!("{} --shards 2", initial_cluster(&[("a", free_port())])), &[]);
        dkv.request(&member, "put key value");
        all_keys(dkv, &member);
        facts.add_requests(
            dkv,
            &member,
            &[
                ("shard list", "shard list --json"),
                ("shard list KEY", "shard list key --json"),
                ("get (all groups)", "get k --prefix --json"),
                ("get --shard", "get absent --prefix --shard 1 --json"),
                ("status", "status --json"),
                ("lease grant", "lease grant 60"),
            ],
        );
        let group = json(&dkv.request(&member, "shard list key --json"))["group"].take();
        facts.add_watch(dkv, &member, &format!("watch k --prefix --shard {group} --rev 1 --json"));
        add_response(facts, "GET /shards", http(member.port, "GET /shards", "", ""));
        add_response(facts, "GET /groups.js", http(member.port, "GET /groups.js", "", ""));
        add_metrics(facts, http(member.port, "GET /metrics", "", ""), |sample| !sample.starts_with("grpc_"));
        facts.add_requests(
            dkv,
            &member,
            &[
                ("shard rebalance", "shard rebalance --json"),
                ("shard move", "shard move --slots 0-9 --to 2 --no-wait --json"),
                ("shard wait", "shard wait --json"),
                ("shard cancel", "shard cancel --json"),
                ("shard remove (no such group)", "shard remove 9 --json"),
                ("shard remove", "shard remove 1 --json"),
                ("shard add", "shard add --no-wait --json"),
            ],
        );
    });
}
