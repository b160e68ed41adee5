//! The commands and flags for history, watches, leases and feature levels, against real members.

use serde_json::{Value, json};

use crate::kit::{Cluster, Dkv, Running, eventually};

#[test]
fn history_is_read_watched_and_compacted() {
    let cluster = Cluster::start("history", 1, "");
    for line in ["put key one", "put key two", "del key", "put other three"] {
        cluster.json(0, line);
    }
    assert_eq!(cluster.text(0, "get key --rev 2"), "key\none\n");
    assert!(cluster.error("get key --rev 9").contains("future revision"));

    let watch = Running::start(&cluster, "watch key --rev 3 --prev-kv", usize::MAX);
    let expected = ["PUT", "key", "one", "key", "two", "DELETE", "key", "two", "key", ""];
    assert_eq!(expected.map(|_| watch.line()), expected);
    let metric = |name| cluster.metric(0, &format!("etcd_debugging_mvcc_{name}"));
    assert_eq!(
        ["watch_stream_total", "watcher_total", "events_total", "keys_total"].map(metric),
        [1, 1, 2, 1]
    );

    let history_bytes = cluster.metric(0, "dkv_history_bytes");
    assert_eq!(cluster.json(0, "compact 4 --physical"), json!({ "compacted": 4, "revision": 5 }));
    assert_eq!(metric("compact_revision"), 4);
    assert!(cluster.metric(0, "dkv_history_bytes") < history_bytes);
    assert!(cluster.error("get key --rev 3").contains("has been compacted"));
    assert!(cluster.error("compact 4").contains("has been compacted"));
    let error = cluster.error("watch key --rev 3");
    assert_eq!(error, "dkv: revision 3 has been compacted: read the keys again, or watch from revision 4\n");
}

#[test]
fn a_watch_ends_well_when_its_output_is_closed() {
    let cluster = Cluster::start("watch-pipe", 1, "");
    let mut watch = Running::start(&cluster, "watch key --rev 1", 0);
    let status = eventually("the end of the watch", || {
        cluster.json(0, "put key value");
        watch.process.status()
    });
    assert_eq!(status.code(), Some(0));
}

#[test]
#[ignore = "gate"]
fn a_watch_and_a_keep_alive_outlive_their_member() {
    let mut cluster = Cluster::start("watch-failover", 3, "");
    let id = cluster.grant(15);
    let mut keep_alive = Running::start(&cluster, &format!("lease keep-alive {id}"), usize::MAX);
    let renewed = format!("lease {id} renewed for 15 s");
    assert_eq!(keep_alive.line(), renewed);
    let [early, idle] = ["k --prefix --rev 1", "k2"]
        .map(|keys| Running::start(&cluster, &format!("watch {keys} --json"), usize::MAX));
    eventually("both watchers", || {
        (cluster.metric(0, "etcd_debugging_mvcc_watcher_total") == 2).then_some(())
    });
    cluster.json(1, "put k0 before");
    assert_eq!(early.json()["kv"]["mod_revision"], 2);

    cluster.members[0] = None;
    cluster.member(1).await_ready();
    cluster.json(1, "put k1 after");
    let last = cluster.json(1, "put k2 after")["revision"].as_u64().expect("the value is a number");
    assert_eq!(last, 4);
    for revision in 3..=last {
        assert_eq!(early.json()["kv"]["mod_revision"], revision);
    }
    let event = idle.json();
    assert_eq!(
        [&event["type"], &event["kv"]["key"], &event["kv"]["version"]],
        [&json!("put"), &json!("k2"), &json!(1)]
    );

    keep_alive.skip_lines();
    assert_eq!(keep_alive.line(), renewed);
    cluster.json(1, &format!("lease revoke {id}"));
    assert_eq!(keep_alive.exit_code(), Some(1));

    cluster.members.truncate(2);
    let endpoints = cluster.endpoints();
    cluster.members.clear();
    let output = cluster.dkv.run(&format!("watch key {endpoints}"));
    assert!(String::from_utf8_lossy(&output.stderr).starts_with("dkv: no member answers at"), "{output:?}");
}

#[test]
fn lease_commands_print_text_and_json_and_appear_in_the_log() {
    let cluster = Cluster::start("lease-commands", 1, "--record a.rec");
    let id = cluster.grant(600);
    cluster.json(0, &format!("put key value --lease {id}"));
    assert_eq!(cluster.json(0, "get key")["kvs"][0]["lease"], *id);
    assert_eq!(cluster.text(0, "lease list"), format!("{id}\n"));
    assert_eq!(cluster.json(0, &format!("lease keep-alive {id} --once")), json!({ "id": id, "ttl": 600 }));
    assert!(cluster.text(0, &format!("lease timetolive {id} --keys")).ends_with(" s of 600 s left\nkey\n"));
    assert_eq!(cluster.json(0, &format!("lease revoke {id}")), json!({ "id": id, "revision": 3 }));
    assert_eq!(cluster.metric(0, "etcd_debugging_lease_revoked_total"), 1);
    assert_eq!(cluster.metric(0, "etcd_debugging_server_lease_expired_total"), 0);

    assert_eq!(
        cluster.json(0, &format!("lease timetolive {id}")),
        json!({ "id": id, "ttl": -1, "granted_ttl": 0 })
    );
    assert!(cluster.error(&format!("lease revoke {id}")).contains("lease not found"));
    assert!(cluster.error(&format!("put key value --lease {id}")).contains("lease not found"));
    assert!(cluster.error(&format!("lease keep-alive {id}")).contains("has expired or was revoked"));
    assert_eq!(cluster.dkv.run("lease revoke xyz").status.code(), Some(2));

    let entries = [
        "raise the feature level to 4".to_owned(),
        format!("grant lease {id} for 600 s"),
        format!("put \"key\", 5 bytes, lease {id}"),
        format!("renew lease {id}"),
        format!("revoke lease {id}"),
    ];
    for line in ["wal dump a", "replay a.rec --trace"] {
        eventually(line, || {
            let text = String::from_utf8_lossy(&cluster.dkv.run(line).stdout).into_owned();
            entries.iter().all(|entry| text.contains(entry))
        });
    }
}

#[test]
fn a_cluster_at_level_1_refuses_leases_and_the_doctor_says_why() {
    let cluster = Cluster::start("level-1", 1, "--max-level 1");
    for line in [
        "lease grant 5",
        "lease revoke 1",
        "lease timetolive 1",
        "lease list",
        "lease keep-alive 1",
        "watch key",
    ] {
        assert!(cluster.error(line).contains("needs feature level 2"), "{line}");
    }
    let doctor = format!("doctor {}", cluster.member(0).address);
    let text = String::from_utf8(cluster.dkv.succeed(&doctor)).expect("the output is UTF-8");
    assert!(text.contains("at feature level 1.") && text.contains("runs with --max-level 1"), "{text}");
    let report: Value =
        serde_json::from_slice(&cluster.dkv.succeed(&format!("{doctor} --json"))).expect("the text is JSON");
    assert_eq!([&report["levels"]["cluster"], &report["levels"]["members"][0]["highest"]], [1, 1]);
    let status: String = cluster.member(0).get("/status").lines().collect();
    assert!(status.contains("\"level\":1,") && status.contains("\"max_level\":1,"), "{status}");
    assert_eq!(cluster.metric(0, "dkv_feature_level"), 1);
}

#[test]
fn the_retention_flags_compact_the_history() {
    for (mode, retention, compacted) in [("revision", "2", 4), ("periodic", "1s", 6)] {
        let flags = format!("--auto-compaction-mode {mode} --auto-compaction-retention {retention}");
        let cluster = Cluster::start(&format!("retention-{mode}"), 1, &flags);
        (0..5).for_each(|_| drop(cluster.json(0, "put key value")));
        eventually(&flags, || {
            (cluster.metric(0, "etcd_debugging_mvcc_compact_revision") == compacted).then_some(())
        });
    }
}

#[test]
fn an_invalid_retention_stops_the_member_with_its_source() {
    let dkv = Dkv::new("retention-invalid");
    // etcd starts with a duration in this mode, so only dkv's own file refuses one.
    std::fs::write(dkv.path("dkv.toml"), "auto-compaction-retention = \"1h\"").expect("there is space");
    for (retention, expected) in
        [("", "needs a number of revisions"), ("soon", "ETCD_AUTO_COMPACTION_RETENTION: invalid")]
    {
        let mut serve =
            dkv.command("serve --auto-compaction-mode revision --config-file dkv.toml --until-input-ends");
        let output =
            serve.env("ETCD_AUTO_COMPACTION_RETENTION", retention).output().expect("the binary starts");
        assert_eq!(output.status.code(), Some(2));
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}
