//! Each test gives a member seeded odd answers of one service. The member must go on serving, and must stop in order.
//!
//! A job must work again once the answers are correct. That does not hold for a link or a takeover, because they store
//! what a plausible answer claims.

use std::time::Duration;
use std::{fs, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::super::Node;
use super::super::collector::Collector;
use super::super::s3_faults::{KEYS, Store};
use super::odd_grpc::Proxy;
use super::pods::{Kubernetes, ONE_REPLICA};
use super::{Etcd, Journal, Odd, assert_unharmed, odd_http, pair, post, put, traced_member};
use crate::kit::generated::{rounds, seed};
use crate::kit::{Process, Purpose, Scratch, delay, eventually, free_address, get, output, printed};

/// Runs `count` rounds at once, and repeats that as often as `DKV_ROUNDS` says. Each has its own seed and directory.
fn in_rounds(name: &str, count: u64, round: impl Fn(u64, &Scratch, &Odd) + Sync) {
    let run = |number: u64| {
        let journal = Journal(Odd::new((seed() << 20).wrapping_add(number)));
        round(number, &Scratch::in_memory(&format!("answers-{name}-{number}")), &journal.0);
    };
    for series in 0..rounds(1) {
        thread::scope(|scope| {
            for number in series * count..(series + 1) * count {
                scope.spawn(move || run(number));
            }
        });
    }
}

/// Writes until the member has had so many odd answers.
fn write_during(node: &mut Node, odd: &Odd, count: u64) {
    for total in 1..=count {
        eventually("another odd answer", || {
            odd.count() >= total || {
                node.process.assert_running();
                put(node, "key");
                false
            }
        });
    }
}

/// Runs a command, which may fail but must not panic.
#[track_caller]
fn attempt(node: &Node, line: &str) -> bool {
    let output = output(&mut node.command(line));
    assert!(matches!(output.status.code(), Some(0..=100)), "dkv {line}: {}", printed(&output));
    output.status.success()
}

#[test]
#[ignore = "gate"]
fn no_answer_of_s3_harms_a_member() {
    in_rounds("s3", 4, |number, scratch, odd| {
        let store = Store::start(|_, _, _| None);
        let endpoint = odd_http::proxy(&store.url, odd);
        fs::write(scratch.join("token"), "signed").expect("the directory is writable");
        let identity = [("AWS_WEB_IDENTITY_TOKEN_FILE", "token"), ("AWS_ROLE_ARN", "role")];
        let mut variables = Vec::from(if number % 2 == 0 { KEYS } else { identity });
        variables.extend([
            ("AWS_ENDPOINT_URL", &*endpoint),
            ("AWS_ENDPOINT_URL_STS", &*endpoint),
            ("AWS_SHARED_CREDENTIALS_FILE", "missing"),
        ]);
        let flags = "--backup-to s3://b --backup-interval 1s --backup-keep 2";
        let mut node = Node::start(scratch.path(), "data", flags, &variables);
        odd.set_permille(200);
        write_during(&mut node, odd, 25);
        attempt(&node, "status");

        odd.set_permille(0);
        let revision = node.json("put last v")["revision"].take();
        node.logs(&["saved and verified", &format!("-r{revision}-")]);
        assert_unharmed(node);
    });
}

#[test]
#[ignore = "gate"]
fn no_answer_of_kubernetes_harms_a_member() {
    in_rounds("kubernetes", 4, |_, scratch, odd| {
        let api = Kubernetes::start(scratch.path(), 200, ONE_REPLICA, odd);
        let peer = free_address();
        // The first answer comes before the member starts.
        odd.set_permille(1000);
        let flags =
            format!("--name dkv-0 --initial-advertise-peer-urls {peer} --join {peer} --bootstrap-expect 1");
        let mut node = api.launch_pod("data", &flags);
        node.await_ready();
        write_during(&mut node, odd, 5);
        assert_unharmed(node);
    });
}

#[test]
#[ignore = "gate"]
fn no_answer_of_a_collector_harms_a_member() {
    in_rounds("collector", 3, |_, scratch, odd| {
        let address = free_address();
        let collector = Collector::start(&address);
        let proxy = Proxy::start(&address, odd.clone());
        let mut node = traced_member(scratch.path(), &proxy.address);
        odd.set_permille(900);
        write_during(&mut node, odd, 20);

        odd.set_permille(0);
        post(&node, "lease/leases", &json!({}));
        eventually("a later span", || {
            collector.spans().iter().any(|span| span.name.ends_with("LeaseLeases"))
        });
        assert_unharmed(node);
    });
}

#[test]
#[ignore = "gate"]
fn no_answer_of_a_linked_cluster_harms_a_member() {
    in_rounds("link", 2, |number, scratch, odd| {
        let engine = format!("--engine {}", ["memory", "redb", "fjall"][number as usize % 3]);
        let mut target = Node::start(scratch.path(), "target", &engine, &[]);
        let source = Node::start(scratch.path(), "source", "", &[]);
        let proxy = Proxy::start(&format!("127.0.0.1:{}", source.port), odd.clone());
        // An odd batch may break its prefix for good, so each series of writes has a new one.
        for prefix in ["a/", "b/", "c/", "d/"] {
            let link = format!("geo link source {} --prefix {prefix}", proxy.address);
            odd.set_permille(1000);
            attempt(&target, &link);
            attempt(&target, "geo unlink source");
            odd.set_permille(0);
            source.dkv(&format!("geo link target 127.0.0.1:{} --prefix {prefix}", target.port));
            target.dkv(&link);

            odd.set_permille(400);
            for step in 0..30 {
                let key = format!("{prefix}{}", step % 3);
                let writer = if step % 4 == 3 { &target } else { &source };
                let path = if step % 5 == 4 { "kv/deleterange" } else { "kv/put" };
                let (status, body) = post(writer, path, &pair(&key, "v"));
                assert_eq!(status, 200, "{body}");
                delay(Purpose::Pacing, Duration::from_millis(40));
            }
            attempt(&target, "geo status --hash");
            assert_eq!(get(target.port, "/metrics").status, 200);
            source.dkv("geo unlink target");
        }
        assert!(odd.count() > 4, "no batch was odd");
        // The store and the log now have whatever the batches have left.
        target.restart();
        for node in [target, source] {
            put(&node, "key");
            assert_unharmed(node);
        }
    });
}

/// The calls for which a member asks etcd, on behalf of the client with this number.
fn calls_of_client(client: u64) -> Vec<(&'static str, Value)> {
    let key = BASE64_STANDARD.encode(format!("key{client}"));
    let write = json!({ "key": key, "value": key, "lease": client, "prev_kv": true });
    let sorted = json!({ "key": "AA==", "range_end": "AA==", "limit": 2, "sort_order": "DESCEND" });
    let delete = json!({ "key": key, "prev_kv": true });
    let nested = json!({ "success": [{ "request_range": { "key": key } }] });
    let steps = json!([{ "request_put": write }, { "request_range": sorted }, { "request_txn": nested }]);
    let lease = json!({ "ID": client });
    vec![
        ("lease/grant", json!({ "ID": client, "TTL": 600 })),
        ("kv/put", write),
        ("kv/txn", json!({ "success": steps })),
        ("kv/range", sorted),
        ("lock/lock", json!({ "name": key, "lease": client })),
        ("lease/keepalive", lease.clone()),
        ("lease/timetolive", lease.clone()),
        ("lease/leases", json!({})),
        ("kv/txn", json!({ "success": [{ "request_delete_range": delete }] })),
        ("kv/deleterange", delete),
        ("kv/compaction", json!({ "revision": client + 1 })),
        ("lease/revoke", lease),
    ]
}

#[test]
#[ignore = "gate"]
fn no_answer_of_etcd_harms_a_member() {
    in_rounds("etcd", 2, |number, scratch, odd| {
        let Some(etcd) = Etcd::start(scratch.path()) else { return };
        let proxy = Proxy::start(&etcd.address, odd.clone());
        let mut node = Node::start(scratch.path(), "data", "", &[]);
        let start = format!("takeover start --from {}", proxy.address);
        if number % 2 == 1 {
            // The command fails at an obstacle, and may also wait for a copy that has gone wrong.
            odd.set_permille(100);
            let mut command = Process::start("the start", &mut node.command(&start));
            eventually("the start, or enough odd answers", || command.status().is_some() || odd.count() > 10);
            odd.set_permille(0);
            attempt(&node, "takeover abort");
        }
        if number % 2 == 0 || !node.process.errors().contains("the phase is") {
            node.dkv(&start);
        }

        odd.set_permille(200);
        thread::scope(|scope| {
            for client in 1..=12 {
                let node = &node;
                scope.spawn(move || {
                    calls_of_client(client).iter().for_each(|it| drop(post(node, it.0, &it.1)))
                });
            }
        });
        for line in ["takeover status", "takeover finish --timeout 1s"] {
            attempt(&node, line);
        }
        odd.set_permille(0);
        attempt(&node, "takeover abort");
        // The store and the log now have whatever the answers have left.
        node.process.assert_running();
        node.process.kill();
        node.process = Process::start("a restarted member", &mut node.serve);
        node.logs(&["leader"]);
        assert_unharmed(node);
    });
}
