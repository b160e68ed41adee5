//! The commands for sharded clusters, against real members.

use std::collections::BTreeSet;
use std::fs;

use serde_json::{Value, json};

use crate::kit::{
    Cluster, Dkv, Guard, Running, await_cluster, eventually, free_port, initial_cluster, parse,
};

const KEYS: usize = 12;

/// Puts the keys `k0` to `k11` in one transaction.
fn put_all(value: &str) -> String {
    (0..KEYS).fold("txn then".to_owned(), |line, key| format!("{line} 'put k{key} {value}'"))
}

/// One field of each element of a list.
fn column(list: &Value, pointer: &str) -> Value {
    list.as_array().expect("the value is a list").iter().map(|row| row.pointer(pointer).cloned()).collect()
}

/// The error of a command that must exit with this status.
fn refusal(dkv: &Dkv, line: &str, status: i32) -> String {
    let output = dkv.run(line);
    assert_eq!(output.status.code(), Some(status), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Reads the events of [`put_all`], and returns the groups that they came from.
fn groups_of_events(watch: &Running, value: &str) -> Vec<u64> {
    let events = Vec::from_iter((0..KEYS).map(|_| watch.json()));
    assert!(events.iter().all(|event| event["kv"]["value"] == value), "{events:?}");
    assert_eq!(BTreeSet::from_iter(events.iter().map(|event| event["kv"]["key"].to_string())).len(), KEYS);
    BTreeSet::from_iter(events.iter().filter_map(|event| event["group"].as_u64())).into_iter().collect()
}

#[test]
fn groups_are_changed_watched_and_diagnosed() {
    let mut cluster = Cluster::start("shard-commands", 3, "--shards 2");
    assert_eq!(cluster.json(0, "get k --prefix"), json!({ "kvs": [], "revision": null }));
    assert_eq!(column(&cluster.json(1, "shard list")["groups"], "/slots"), json!(["0-2047", "2048-4095"]));
    let location = cluster.json(1, "shard list {123456789}");
    assert_eq!([&location["slot"], &location["group"]], [643, 1]);

    let watch = Running::start(&cluster, "watch k --prefix --json", usize::MAX);
    eventually("both streams", || {
        (cluster.metric(0, "etcd_debugging_mvcc_watcher_total") == 2).then_some(())
    });
    assert_eq!(cluster.json(0, &put_all("one"))["revision"], Value::Null);
    assert_eq!(groups_of_events(&watch, "one"), [1, 2]);

    let added = cluster.json(1, "shard add");
    assert_eq!([&added["group"], &added["complete"]], [&json!(3), &json!(true)]);
    assert_eq!(column(&cluster.json(1, "shard list")["groups"], "/slot_count"), json!([1366, 1365, 1365]));
    assert!(cluster.error("shard remove 9").contains("no data group 9"));
    assert!(cluster.error("shard move --group 1 --from a --to b").contains("already holds a replica"));
    cluster.json(0, &put_all("two"));
    assert_eq!(groups_of_events(&watch, "two"), [1, 2, 3]);

    let healthy = parse(&cluster.dkv.succeed(&format!("doctor {} a b --json", cluster.member(0).address)));
    assert_eq!(column(&healthy["directories"], "/group"), json!([0, 1, 2, 3, 0, 1, 2, 3]));
    assert_eq!(column(&cluster.json(2, "status")[0]["groups"], "/group"), json!([1, 2, 3]));
    let keys = (1..=3)
        .map(|group| cluster.metric(0, &format!("etcd_debugging_mvcc_keys_total{{group=\"{group}\"}}")));
    assert_eq!(keys.sum::<u64>(), KEYS as u64);
    for route in ["/readyz", "/health", "/shards", "/groups.js"] {
        assert_eq!(cluster.member(0).get(route).status, 200, "{route}");
    }

    // The command and the watch both use the first endpoint, and outlive it.
    assert_eq!(cluster.json(0, "shard remove 1 --no-wait")["complete"], false);
    let waiting = Running::start(&cluster, "shard wait", usize::MAX);
    cluster.members[0] = None;
    // The command returns only when all replicas run again.
    let restarted = cluster.serve(0);
    assert_eq!(waiting.line(), "All changes are complete.");
    drop(restarted);
    cluster.member(1).await_ready();
    assert_eq!(column(&cluster.json(1, "shard list")["groups"], "/group"), json!([2, 3]));
    cluster.json(1, &put_all("three"));
    assert_eq!(groups_of_events(&watch, "three"), [2, 3]);

    let found = cluster.json(1, "get k --prefix --shard 2");
    let revision = found["revision"].as_u64().expect("one group has a revision");
    cluster.json(1, &put_all("four"));
    assert_eq!(cluster.json(1, &format!("get k --prefix --shard 2 --rev {revision}"))["kvs"], found["kvs"]);
    cluster.json(1, &format!("compact {} --shard 2", revision + 1));
    assert!(
        cluster
            .error(&format!("watch k --prefix --shard 2 --rev {revision}"))
            .contains("of group 2 has been")
    );

    let log = String::from_utf8(cluster.dkv.succeed("wal dump a/groups/2")).expect("the output is UTF-8");
    assert!(log.contains("found the group with slots 2048-4095") && !log.contains("invalid"), "{log}");
    for directory in ["a", "a/groups/2"] {
        let line = format!("recover {directory} --force-new-cluster --yes");
        assert!(refusal(&cluster.dkv, &line, 2).contains("snapshot restore --shards"));
    }
}

#[test]
#[ignore = "gate"]
fn a_backup_is_restored_into_groups() {
    let source = Cluster::start("shard-restore", 1, "");
    source.json(0, &put_all("one"));
    source.json(0, "put k0 two");
    let dkv = &source.dkv;
    let lease = source.grant(600);
    source.text(0, "snapshot save leased.backup");
    source.json(0, &format!("lease revoke {lease}"));
    source.text(0, "snapshot save plain.backup");
    let saved = source.json(0, "get k --prefix");

    // With four members, each lacks some group.
    let names = ["w", "x", "y", "z"];
    let flags =
        format!("{} --initial-cluster-token new", initial_cluster(&names.map(|name| (name, free_port()))));
    let restore = |file, name, shards| {
        format!("snapshot restore {file}.backup --name {name} --data-dir {name} {flags} --shards {shards}")
    };
    assert!(refusal(dkv, &restore("leased", "w", 2), 1).contains("has 1 leases"));
    assert!(refusal(dkv, &restore("plain", "w", 256), 2).contains("too large"));
    assert!(!dkv.path("w").exists());
    names.iter().for_each(|name| drop(dkv.succeed(&restore("plain", name, 2))));

    // An interrupted restore has not written the log of the meta group.
    let log = dkv.path(&format!("w/log-{:020}", 1));
    let hidden = dkv.path("hidden");
    fs::rename(&log, &hidden).expect("the log exists");
    let port = free_port();
    refusal(dkv, &format!("serve --name w --data-dir w --listen-client-urls 127.0.0.1:{port} {flags}"), 1);
    fs::rename(&hidden, &log).expect("the log exists");

    // Group 2 is on z, w and x. Its leader must not take x for missing, although x has never named itself.
    let [w, y, z] = ["w", "y", "z"].map(|name| dkv.serve(name, &flags, &[]));
    dkv.request(&w, "shard move --group 2 --from w --to y --no-wait");
    eventually("the move of the replica", || {
        let group = &parse(&dkv.try_request(&y, "shard list --json").ok()?)["groups"][1];
        (group["replicas"][1]["name"] == "y" && group["is_moving_replicas"] == false).then_some(())
    });
    let members = [w, dkv.serve("x", &flags, &[]), y, z];
    await_cluster(&members);
    for member in &members {
        assert_eq!(parse(&dkv.request(member, "get k --prefix --json"))["kvs"], saved["kvs"]);
    }
    let put = parse(&dkv.request(&members[3], "put k1 three --json"));
    assert!(put["revision"].as_u64() > saved["revision"].as_u64(), "{put}");

    let moved = parse(&dkv.request(&members[0], "shard rebalance --without w --json"));
    assert_eq!(moved["complete"], true);
    let groups = parse(&dkv.request(&members[0], "shard list --json"));
    for group in groups["groups"].as_array().expect("the value is a list") {
        let holders = column(&group["replicas"], "/name");
        assert_eq!(
            BTreeSet::from_iter(holders.as_array().into_iter().flatten().filter_map(Value::as_str)),
            ["x", "y", "z"].into()
        );
    }
    assert_eq!(parse(&dkv.request(&members[0], "get k0 --json"))["kvs"][0], saved["kvs"][0]);
}

#[test]
fn a_local_cluster_keeps_its_shards() {
    let dkv = Dkv::new("shard-up");
    assert!(refusal(&dkv, "up --data data --shards 65", 2).contains("too large"));
    let mut up = dkv.command(&format!("up --data data --nodes 1 --shards 3 --ports {}", free_port()));
    let (process, line) = Guard::spawn_until(&mut up, "dkv get hello").expect("the cluster starts");
    let endpoints = line.split_once("hello ").expect("the flags follow").1;
    let groups = parse(&dkv.succeed(&format!("shard list --json {endpoints}")));
    assert_eq!(column(&groups["groups"], "/replicas/0/state/is_leader"), json!([true, true, true]));
    drop(process);
    assert!(refusal(&dkv, "up --data data --shards 2", 1).contains("created with --shards 3"));
    assert!(refusal(&dkv, "up --data data --demo", 1).contains("is sharded"));
}
