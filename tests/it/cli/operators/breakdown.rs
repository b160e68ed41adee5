//! `dkv top` and `dkv du`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::{Value, json};

use super::Node;
use crate::kit::{JSON, Process, Scratch, eventually, http, parse};

/// The rows of `dkv du` as `[prefix, keys, bytes, versions, history_bytes]`, with the total first.
fn du(node: &Node, flags: &str) -> Value {
    let found = parse(&node.dkv(&format!("du --json {flags}")));
    let rows =
        [&found["total"]].into_iter().chain(found["prefixes"].as_array().expect("the value is a list"));
    rows.map(|row| json!(["prefix", "keys", "bytes", "versions", "history_bytes"].map(|name| &row[name])))
        .collect()
}

#[test]
fn du_shows_the_same_for_every_engine_and_for_a_backup() {
    for engine in ["memory", "redb", "fjall"] {
        let scratch = Scratch::new(&format!("du-{engine}"));
        let node = Node::start(scratch.path(), "data", &format!("--engine {engine}"), &[]);
        let large = "v".repeat(1000);
        for line in [
            "put /a/x/1 old",
            "put /a/x/1 older",
            &format!("put /a/x/1 {large}"),
            "put /a/y/1 v",
            "put top v",
        ] {
            node.dkv(line);
        }
        node.dkv(&format!("put /b/1 {large}{large}"));
        node.dkv("del /b/1");
        node.dkv("compact 3");
        node.dkv("snapshot save backup");
        for source in ["", "--file backup"] {
            let all = json!([
                ["", 3, 1017, 2, 2015],
                ["/b/", 0, 0, 1, 2004],
                ["/a/", 2, 1013, 1, 11],
                ["/a/x/", 1, 1006, 1, 11],
                ["/a/y/", 1, 7, 0, 0],
                ["top", 1, 4, 0, 0],
            ]);
            assert_eq!(du(&node, source), all, "{engine} {source}");
            let below = json!([["/a/x/", 1, 1006, 1, 11], ["/a/x/1", 1, 1006, 1, 11]]);
            assert_eq!(du(&node, &format!("/a/x/ {source}")), below, "{engine} {source}");
            assert_eq!(du(&node, &format!("--sort keys --limit 1 {source}"))[1], all[2]);
            assert_eq!(du(&node, &format!("t --separator p {source}"))[1][0], "top");
        }
        assert!(
            node.dkv("du").contains("\n2     1013 B  1             11 B      /a/\n"),
            "{}",
            node.dkv("du")
        );
    }
}

#[test]
#[ignore = "gate"]
fn du_counts_each_group_of_a_sharded_cluster_once() {
    let scratch = Scratch::new("du-shards");
    // With four members, each lacks some group.
    let nodes = Node::cluster_of(scratch.path(), &["a", "b", "c", "d"], "--shards 4");
    (10..40).for_each(|number| drop(nodes[0].dkv(&format!("put /k/{number} v"))));
    for node in &nodes {
        let row = &du(node, "")[1];
        assert_eq!((&row[0], &row[1], &row[2]), (&json!("/k/"), &json!(30), &json!(180)));
    }
}

#[test]
fn top_finds_the_noisy_client_at_any_member() {
    let scratch = Scratch::new("top");
    let nodes = Node::cluster(scratch.path(), "");
    let watch = Process::start("watch", &mut nodes[1].command("watch /noisy/ --prefix"));
    let is_done = AtomicBool::new(false);
    let port = nodes[2].port;
    let found = thread::scope(|scope| {
        scope.spawn(|| {
            // The key is /noisy/a/k.
            while !is_done.load(Ordering::Relaxed) {
                let put = r#"{"key":"L25vaXN5L2Evaw==","value":"dg=="}"#;
                let response = http(port, "POST /v3/kv/put", JSON, put);
                let status = response.status;
                let body = response.text();
                assert_eq!(status, 200, "{body}");
            }
        });
        let found = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            eventually("a sample with puts and events", || {
                let found =
                    parse(&nodes[0].attempt("top --json --interval 500ms --sort bytes --limit 1000")?);
                let is_watcher =
                    |row: &Value| row["example"] == "Watch/Watch" && row["sent_bytes"].as_u64() > Some(0);
                let has_watcher =
                    found["connections"].as_array().is_some_and(|rows| rows.iter().any(is_watcher));
                if has_watcher && found["total"]["writes"].as_u64() > Some(4) {
                    Ok(found)
                } else {
                    Err(found.to_string())
                }
            })
        }));
        is_done.store(true, Ordering::Relaxed);
        found.expect("the sample succeeds")
    });
    drop(watch);
    assert_eq!(found["members"], 3);
    assert_eq!(
        (&found["hosts"][0]["name"], &found["hosts"][0]["example"]),
        (&json!("127.0.0.1"), &json!("KV/Put /noisy/a/"))
    );
    assert_eq!(found["prefixes"][0]["name"], "/noisy/");
    assert_eq!(found["prefixes"][1]["name"], "/noisy/a/");
    assert_eq!(found["prefixes"][1]["writes"], found["total"]["writes"]);
    assert!(nodes[0].dkv("top /other/ --interval 100ms").starts_with("0.0 requests/s, 0.0 writes/s"));
}

#[test]
fn top_and_du_need_root() {
    let scratch = Scratch::new("top-root");
    let node = Node::start(scratch.path(), "data", "", &[]);
    for line in ["user add root:r", "user add app:a", "auth enable"] {
        node.dkv(line);
    }
    for line in ["du", "top --interval 100ms"] {
        node.refuses(line, "user name is empty");
        node.refuses(&format!("{line} --user app:a"), "permission denied");
        node.dkv(&format!("{line} --user root:r"));
    }
}
