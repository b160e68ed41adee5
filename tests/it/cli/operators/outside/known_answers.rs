//! Answers at which a library or dkv has panicked, or which have no end. Only their job may fail, and it must say so.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::{HeaderMap, HeaderValue};
use prost::Message;
use prost_reflect::{DynamicMessage, Value};
use serde_json::json;

use super::super::Node;
use super::super::collector::Collector;
use super::odd_grpc::{Action, Proxy};
use super::{Etcd, assert_unharmed, pair, post, put, traced_member};
use crate::kit::generated::method;
use crate::kit::{Process, Scratch, eventually, free_address};

/// Ends a call with details that are not Base64. tonic panics at those.
fn bad_details() -> Action {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 13.into());
    trailers.insert("grpc-status-details-bin", HeaderValue::from_static("!"));
    Action::End(trailers)
}

/// A proxy that changes the answers to one method while the flag is set, as it is at first.
fn spoiling(
    server: &str,
    name: &'static str,
    spoil: impl Fn(&str, Vec<u8>) -> Action + Send + Sync + 'static,
) -> (Proxy, Arc<AtomicBool>) {
    let is_odd = Arc::new(AtomicBool::new(true));
    let flag = Arc::clone(&is_odd);
    let spoiler = move |path: &str, message: Vec<u8>| {
        let applies = path.ends_with(name) && is_odd.load(Ordering::Relaxed);
        if applies { spoil(path, message) } else { Action::Send(message) }
    };
    (Proxy::start(server, spoiler), flag)
}

#[test]
fn a_panic_in_the_client_of_a_collector_only_drops_spans() {
    let scratch = Scratch::in_memory("known-collector");
    let address = free_address();
    let _collector = Collector::start(&address);
    let (proxy, _) = spoiling(&address, "/Export", |_, _| bad_details());
    let node = traced_member(scratch.path(), &proxy.address);
    for dropped in [0.0, 1.0] {
        put(&node, "key");
        eventually("a dropped span", || node.metric("dkv_spans_dropped_total") > dropped);
    }
    node.logs(&["the client of the collector panicked at", "report this message"]);
    node.logs(&["dropping spans", "panicked"]);
    assert_unharmed(node);
}

#[test]
fn a_panic_in_the_client_of_a_link_only_breaks_that_link() {
    let scratch = Scratch::in_memory("known-link");
    let [target, source] = ["target", "source"].map(|name| Node::start(scratch.path(), name, "", &[]));
    let (proxy, is_odd) = spoiling(&format!("127.0.0.1:{}", source.port), "/Pull", |_, _| bad_details());
    source.dkv(&format!("geo link target 127.0.0.1:{} --prefix g/", target.port));
    target.dkv(&format!("geo link source {} --prefix g/", proxy.address));
    put(&source, "g/key");
    target.logs(&["the client of a link panicked at", "report this message"]);
    eventually("a broken link", || {
        let status = target.attempt("geo status").unwrap_or_else(|printed| printed);
        status.contains("broken") && status.contains("panicked")
    });

    is_odd.store(false, Ordering::Relaxed);
    eventually("the key", || target.dkv("get g/key").contains('v'));
    assert_unharmed(target);
}

#[test]
fn a_panic_in_the_client_of_etcd_only_fails_its_calls() {
    let scratch = Scratch::in_memory("known-etcd");
    let Some(etcd) = Etcd::start(scratch.path()) else { return };
    let (proxy, is_odd) = spoiling(&etcd.address, "/Put", |_, _| bad_details());
    let node = Node::start(scratch.path(), "data", "", &[]);
    node.dkv(&format!("takeover start --from {}", proxy.address));
    // etcd has taken the write, so its client must not learn that it has had no effect.
    node.refuses("put key v", "possibly due to connection lost");
    node.logs(&["the client of etcd panicked at", "report this message"]);

    is_odd.store(false, Ordering::Relaxed);
    eventually("the key", || node.dkv("get key").contains('v'));
    node.dkv("takeover finish --timeout 30s");
    assert_unharmed(node);
}

fn with_revision(revision: i64) -> impl Fn(&str, Vec<u8>) -> Action {
    move |path, message| {
        let output = method(path).expect("etcd has the method").output();
        let mut message = DynamicMessage::decode(output, &message[..]).expect("etcd is correct");
        let header = message.get_field_by_name_mut("header").and_then(Value::as_message_mut);
        header.expect("the answer has a header").set_field_by_name("revision", Value::I64(revision));
        Action::Send(message.encode_to_vec())
    }
}

#[test]
fn a_negative_revision_of_etcd_fails_the_transaction() {
    let scratch = Scratch::in_memory("known-negative");
    let Some(etcd) = Etcd::start(scratch.path()) else { return };
    let (proxy, _) = spoiling(&etcd.address, "/Txn", with_revision(i64::MIN));
    let node = Node::start(scratch.path(), "data", "", &[]);
    node.dkv(&format!("takeover start --from {}", proxy.address));
    let (_, body) = post(&node, "kv/txn", &json!({ "success": [{ "request_put": pair("key", "v") }] }));
    assert!(body.contains("impossible revision"), "{body}");
    assert_unharmed(node);
}

#[test]
#[ignore = "gate"]
fn a_revision_that_etcd_never_reaches_fails_the_lock() {
    let scratch = Scratch::in_memory("known-future");
    let Some(etcd) = Etcd::start(scratch.path()) else { return };
    let (proxy, _) = spoiling(&etcd.address, "/Put", with_revision(1 << 40));
    let node = Node::start(scratch.path(), "data", "", &[]);
    node.dkv(&format!("takeover start --from {}", proxy.address));
    let (_, body) = post(&node, "lock/lock", &json!({ "name": "YQ==" }));
    assert!(body.contains("request timed out"), "{body}");
    assert_unharmed(node);
}

#[test]
fn an_endless_snapshot_of_etcd_fails_the_copy() {
    let scratch = Scratch::in_memory("known-endless");
    let Some(etcd) = Etcd::start(scratch.path()) else { return };
    // 1,000 chunks are far more than this etcd's database, and cannot fill a disk.
    let (proxy, is_odd) = spoiling(&etcd.address, "/Snapshot", |_, chunk| Action::Repeat(chunk, 1000));
    let node = Node::start(scratch.path(), "data", "", &[]);
    let line = format!("takeover start --from {}", proxy.address);
    let mut start = Process::start("the start", &mut node.command(&line));
    node.logs(&["cannot follow etcd", "longer than etcd has announced"]);

    is_odd.store(false, Ordering::Relaxed);
    assert!(start.wait().success());
    assert_unharmed(node);
}

#[test]
#[ignore = "gate"]
fn a_flood_of_empty_events_only_restarts_the_watch() {
    let scratch = Scratch::in_memory("known-flood");
    let Some(etcd) = Etcd::start(scratch.path()) else { return };
    // Each pair of bytes is the field `events` with the length 0.
    let flood =
        |_: &str, response: Vec<u8>| Action::Send([response, [(11 << 3) | 2, 0].repeat(1 << 20)].concat());
    let (proxy, is_odd) = spoiling(&etcd.address, "/Watch", flood);
    let node = Node::start(scratch.path(), "data", "", &[]);
    let line = format!("takeover start --from {}", proxy.address);
    let mut start = Process::start("the start", &mut node.command(&line));
    node.logs(&["cannot follow etcd", "keys or events"]);

    is_odd.store(false, Ordering::Relaxed);
    assert!(start.wait().success());
    assert_unharmed(node);
}
