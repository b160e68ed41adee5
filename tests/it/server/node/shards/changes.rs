//! Every change of a sharded cluster ends: it finishes, is refused or is undone. Contended requests end too.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::{fs, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::kit::releases::items;
use crate::kit::{
    Cluster, Dkv, Fault, Guard, Member, await_cluster, despite, eventually, free_port, http, initial_cluster,
    parse,
};

/// Of two groups, group 1 has the slot of the tag `a`, and group 2 that of `x`.
const MOVE_A: &str = "shard move --slots 816 --to 2";

fn text(dkv: &Dkv, member: &Member, line: &str) -> String {
    dkv.request(member, line)
}

fn await_line(dkv: &Dkv, member: &Member, wanted: &str) {
    eventually(wanted, || dkv.try_request(member, "shard list").is_ok_and(|list| list.contains(wanted)));
}

fn error(dkv: &Dkv, member: &Member, line: &str) -> String {
    let output = dkv.run(&format!("{line} --endpoints {}", member.address));
    assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The list of the groups, whose replicas may be changing.
fn shard_list(dkv: &Dkv, member: &Member) -> Value {
    parse(&despite(Fault::MembershipChange, || dkv.try_request(member, "shard list --json")))
}

/// The reports of all replicas that run.
fn replicas(dkv: &Dkv, member: &Member) -> Vec<Value> {
    let list = shard_list(dkv, member);
    let groups = list["groups"].as_array().into_iter().flatten();
    let all = groups.flat_map(|group| group["replicas"].as_array().expect("the value is a list"));
    all.filter(|replica| replica["state"].is_object()).cloned().collect()
}

fn voters_on(dkv: &Dkv, member: &Member, name: &str) -> usize {
    // A busy member may miss the time limit of one report.
    let own = eventually("the member's report", || {
        let list = shard_list(dkv, member);
        let all = items(&list["groups"]).iter().flat_map(|group| items(&group["replicas"]));
        let own = Vec::from_iter(all.filter(|replica| replica["name"] == name).cloned());
        (own.is_empty() || own.iter().any(|replica| replica["state"].is_object())).then_some(own)
    });
    own.iter().filter(|replica| replica["state"]["is_voter"] == true).count()
}

fn await_ready(member: &Member) {
    eventually("readiness", || member.get("/readyz").status == 200);
}

fn await_level_3(member: &Member) {
    let metrics = || member.get("/metrics").lines();
    eventually("level 4", || metrics().find(|line| line == r#"dkv_feature_level{group="0"} 4"#));
}

/// Puts the given number of values of 100 KB under a tag.
fn fill(dkv: &Dkv, member: &Member, tag: &str, count: usize) {
    (0..count).for_each(|number| {
        drop(dkv.request(member, &format!("put {{{tag}}}{number} {}", "v".repeat(100_000))))
    });
}

/// With five members and two groups, `d` and `e` are the majority of group 2.
fn five_members(more: &str) -> String {
    format!(
        "{} --shards 2 {more}",
        initial_cluster(&["a", "b", "c", "d", "e"].map(|name| (name, free_port())))
    )
}

#[test]
#[ignore = "gate"]
fn a_group_waits_for_its_late_founders() {
    let dkv = Dkv::new("shards-late");
    let flags = five_members("");
    let early = ["a", "b", "c"].map(|name| dkv.serve(name, &flags, &[]));
    await_line(&dkv, &early[0], "group 2 waits for a quorum: no replica runs on d, e");
    eventually("the refusal", || {
        error(&dkv, &early[0], "shard rebalance --without d,e").contains("start that member first")
    });
    assert!(error(&dkv, &early[0], "member remove d").contains("has no quorum without member d"));
    let _late = ["d", "e"].map(|name| dkv.serve(name, &flags, &[]));
    dkv.request(&early[0], "put x 1");
}

#[test]
#[ignore = "gate"]
fn a_move_is_refused_cancelled_and_undone() {
    let dkv = Dkv::new("shards-cancel");
    let flags = five_members("--quota-backend-bytes 2000000");
    let [a, _b, _c, d, e] = ["a", "b", "c", "d", "e"].map(|name| dkv.serve(name, &flags, &[]));
    await_level_3(&a);
    fill(&dkv, &a, "a", 6);
    fill(&dkv, &a, "x", 5);
    assert!(error(&dkv, &a, MOVE_A).contains("the change does not fit: group 2"));
    assert!(text(&dkv, &a, "shard cancel").starts_with("Nothing was cancelled"));

    // The size of a group without a leader is unknown, so the move is accepted now.
    drop((d, e));
    await_line(&dkv, &a, "group 2 waits for a quorum");
    dkv.request(&a, &format!("{MOVE_A} --no-wait"));
    await_line(&dkv, &a, "waiting for a leader in group 2");
    assert!(text(&dkv, &a, "shard cancel").starts_with("The change is cancelled"));
    await_line(&dkv, &a, "not completed: an operator cancelled it");

    thread::scope(|scope| {
        let moving = scope.spawn(|| error(&dkv, &a, MOVE_A));
        await_line(&dkv, &a, "waiting for a leader in group 2");
        let flags = flags.replace("2000000", "1000000");
        let _back = ["d", "e"].map(|name| dkv.serve(name, &flags, &[]));
        assert!(moving.join().expect("the thread does not panic").contains("group 2 had no space"));
        despite(Fault::Restart, || dkv.try_request(&a, "put x 1"));
        eventually("six keys in each replica", || {
            replicas(&dkv, &a).iter().all(|it| it["state"]["keys"] == 6)
        });
    });
}

#[test]
#[ignore = "gate"]
fn one_of_three_members_is_replaced_at_its_address() {
    let dkv = Dkv::new("shards-replace");
    let peers = ["a", "b", "c"].map(|name| (name, free_port()));
    let serve = |name, flags: &str| dkv.serve(name, &format!("{} {flags}", initial_cluster(&peers)), &[]);
    let [a, b, mut c] = ["a", "b", "c"].map(|name| serve(name, "--shards 2"));
    ["put a 1", "put x 1"].iter().for_each(|line| drop(dkv.request(&a, line)));
    // The second time, the replicas of `c` are not initial members of their groups.
    for _ in 0..2 {
        drop(c);
        fs::remove_dir_all(dkv.path("c")).expect("the directory is writable");
        a.await_ready();
        dkv.request(&a, "member remove c");
        await_line(&dkv, &a, "waits for another running voter");
        dkv.request(&a, &format!("member add c 127.0.0.1:{}", peers[2].1));
        await_line(&dkv, &a, "waits for the new member to start");
        // Both signals mean that the next member may go down.
        c = thread::scope(|scope| {
            let waiting = scope.spawn(|| (dkv.request(&b, "shard wait"), voters_on(&dkv, &b, "c")).1);
            let c = serve("c", "--initial-cluster-state existing");
            await_ready(&c);
            assert_eq!(
                [voters_on(&dkv, &c, "c"), waiting.join().expect("the thread does not panic")],
                [2, 2]
            );
            c
        });
    }
    drop(a);
    c.await_ready();
    assert_eq!(text(&dkv, &c, "get x") + &text(&dkv, &c, "get a"), "x\n1\na\n1\n");
}

#[test]
#[ignore = "gate"]
fn a_vacancy_waits_for_a_member_with_space() {
    let dkv = Dkv::new("shards-crowded");
    let peers = ["a", "b", "c", "d"].map(|name| (name, free_port()));
    let flags = format!("{} --quota-backend-bytes 1350000", initial_cluster(&peers));
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| dkv.serve(name, &format!("{flags} --shards 4"), &[]));
    await_cluster([&a, &b, &c, &d]);
    // Each group gets 95% of a third of the quota. With a fourth replica, a member would refuse puts.
    for group in 1..=4 {
        let is_in_group =
            |key: &char| text(&dkv, &a, &format!("shard list {key}")).contains(&format!("group {group},"));
        let tag = ('a'..='z').find(is_in_group).expect("each group has a letter").to_string();
        fill(&dkv, &a, &tag, 4);
        dkv.request(&a, &format!("put {tag} {}", "v".repeat(25_000)));
    }
    drop(d);
    fs::remove_dir_all(dkv.path("d")).expect("the directory is writable");
    await_cluster([&a, &b, &c]);
    dkv.request(&a, "member remove d");
    await_line(&dkv, &a, "waits for another running voter with space");
    dkv.request(&a, &format!("member add d 127.0.0.1:{}", peers[3].1));
    let _d = dkv.serve("d", &format!("{flags} --initial-cluster-state existing"), &[]);
    eventually("three voters on each member", || {
        peers.iter().all(|(name, _)| voters_on(&dkv, &a, name) == 3)
    });
}

#[test]
#[ignore = "gate"]
fn a_command_fails_if_its_move_of_a_replica_is_cancelled() {
    let dkv = Dkv::new("shards-cancel-replica");
    let flags = five_members("");
    let [a, _b, _c, d, e] = ["a", "b", "c", "d", "e"].map(|name| dkv.serve(name, &flags, &[]));
    await_level_3(&a);
    ["put a 1", "put x 1"].iter().for_each(|line| drop(dkv.request(&a, line)));
    drop(e);
    a.await_ready();
    thread::scope(|scope| {
        let moving = scope.spawn(|| error(&dkv, &a, "shard move --group 1 --from b --to e"));
        await_line(&dkv, &a, "waiting for the replica on e to start");
        let mut command = dkv.command(&format!("member remove b --endpoints {}", a.address));
        let mut removal = Guard::spawn(command.stderr(Stdio::piped()));
        let mut lines = BufReader::new(removal.0.stderr.take().expect("the output is piped"))
            .lines()
            .map_while(Result::ok);
        assert_eq!(lines.next().as_deref(), Some("b is giving up its replicas"));
        dkv.request(&a, "shard cancel");
        assert!(
            moving
                .join()
                .expect("the thread does not panic")
                .contains("was cancelled, and group 1 stays on b")
        );
        assert!(lines.any(|line| line.contains("member b was not removed")));
    });
    drop(d);
    await_line(&dkv, &a, "group 2 waits for a quorum");
    dkv.request(&a, "shard move --group 2 --from d --to b --no-wait");
    assert!(error(&dkv, &a, "shard cancel").contains("group 2 has no leader"));
}

#[test]
#[ignore = "gate"]
fn leaders_quota_and_cache_follow_the_replicas() {
    let flags = "--shards 2 --engine redb --quota-backend-bytes 60000000 --cache-bytes 12000000";
    let cluster = Cluster::start("shards-balance", 3, flags);
    let dkv = &cluster.dkv;
    let member = cluster.member(0);
    await_level_3(member);
    dkv.request(member, "shard add");
    let has_a_third =
        |it: &&Value| it["state"]["quota_bytes"] == 20_000_000 && it["state"]["cache_bytes"] == 4_000_000;
    eventually("equal shares", || {
        (replicas(dkv, member).iter().filter(has_a_third).count() == 9).then_some(())
    });
    eventually("one leader on each member", || {
        dkv.request(member, "shard rebalance");
        let leaders =
            Vec::from_iter(replicas(dkv, member).into_iter().filter(|it| it["state"]["is_leader"] == true));
        ["a", "b", "c"].iter().all(|name| leaders.iter().any(|it| it["name"] == *name))
    });
}

#[test]
fn transactions_on_a_hot_key_take_turns() {
    const CLIENTS: usize = 48;
    const ROUNDS: usize = 3;
    // A sole member needs no election, and the long timeout keeps a slow machine from looking like a dead coordinator.
    let cluster = Cluster::start("shards-hot-key", 1, "--shards 4 --election-timeout 10000");
    await_level_3(cluster.member(0));
    cluster.json(0, "get hot --prefix");
    let before = cluster.metric(0, "dkv_shard_retries_total");
    let port = cluster.member(0).port();
    let put = |key: &str| json!({"request_put": {"key": BASE64_STANDARD.encode(key)}});
    thread::scope(|scope| {
        for client in 0..CLIENTS {
            let txn = json!({"success": [put("hot"), put(&format!("hot/{client}"))]}).to_string();
            scope.spawn(move || {
                (0..ROUNDS).for_each(|_| assert_eq!(http(port, "POST /v3/kv/txn", "", &txn).status, 200))
            });
        }
    });
    // A request pauses once, before it queues.
    let pauses = (cluster.metric(0, "dkv_shard_retries_total") - before) as usize;
    assert!(pauses <= CLIENTS * ROUNDS, "{pauses} pauses");
    assert_eq!(cluster.json(0, "get hot")["kvs"][0]["version"], CLIENTS * ROUNDS);
}
