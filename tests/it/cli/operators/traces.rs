//! Distributed tracing: which calls get a span, what a span has, and collectors that fail.

use std::fs;
use std::net::TcpListener;

use serde_json::json;
use tonic::Status;

use super::collector::{Collector, attributes};
use super::{Node, words};
use crate::kit::etcd::comparable_etcd;
use crate::kit::grpc::ask;
use crate::kit::requests::prefix;
use crate::kit::{
    Member, Process, Scratch, eventually, free_address, free_port, gateway, http, isolated, try_http,
};

const DROPPED: &str = "dkv_spans_dropped_total";
const KEY: &str = r#"{"key": "YQ=="}"#;

fn flags(address: &str, rate: i64) -> String {
    format!(
        "--enable-distributed-tracing --distributed-tracing-address={address} --distributed-tracing-sampling-rate={rate}"
    )
}

fn member(name: &str, flags: &str) -> Member {
    let scratch = Scratch::in_memory(name);
    Member::alone(&scratch.join("data"), &Vec::from_iter(words(flags))).owning(scratch)
}

/// Stops a member, and returns its log.
fn stop(member: Member) -> String {
    member.signal("-TERM");
    let (status, log) = member.await_exit();
    assert!(status.success(), "{log}");
    log
}

/// The header of a caller whose trace id repeats the byte `trace`.
fn context(trace: u8, is_sampled: bool) -> String {
    let id = format!("{trace:02x}").repeat(16);
    format!("Grpc-Metadata-Traceparent: 00-{id}-0707070707070707-0{}\r\n", u8::from(is_sampled))
}

fn read(port: u16, headers: &str) {
    let response = http(port, "POST /v3/kv/range", headers, r#"{"key": "YQ==", "serializable": true}"#);
    assert_eq!(response.status, 200);
    response.text();
}

/// Reads over gRPC, without a context.
#[tokio::main(flavor = "current_thread")]
async fn read_often(member: &Member, count: usize) {
    let channel = member.connect().await;
    let mut request = prefix("a");
    request.serializable = true;
    for _ in 0..count {
        ask(&channel, "KV/Range", &request).await.expect("the member answers");
    }
}

#[test]
#[ignore = "gate"]
fn spans_have_the_names_and_the_resource_of_etcds() {
    if comparable_etcd().is_none() {
        return;
    }
    let scratch = Scratch::new("traces-etcd");
    let mut dkv = super::dkv(scratch.path());
    dkv.arg("serve");
    let [own, real] = [dkv, isolated("etcd", scratch.path())].map(|mut server| {
        let address = free_address(); let peer = free_address();
        let collector = Collector::start(&address);
        let port = free_port();
        let line = format!(
            "--listen-client-urls http://127.0.0.1:{port} --advertise-client-urls http://127.0.0.1:{port} \
             --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
             --initial-cluster default=http://{peer} --experimental-enable-distributed-tracing \
             --experimental-distributed-tracing-address {address} --experimental-distributed-tracing-instance-id one"
        );
        server.args(words(&line)).env("OTEL_RESOURCE_ATTRIBUTES", "zone=a,service.name=other");
        let _process = Process::start("server", &mut server);
        eventually("a leader", || try_http(port, "POST /v3/kv/range", "", KEY).is_some_and(|it| it.status == 200));
        assert_eq!(http(port, "POST /v3/kv/put", "", KEY).status, 200);
        read(port, &context(9, false));
        read(port, &(context(1, true) + "Grpc-Metadata-Tracestate: vendor=1\r\n"));
        http(port, "POST /v3/kv/put", &context(2, true), KEY).text();
        http(port, "POST /v3/lease/revoke", &context(3, true), r#"{"ID": 5}"#).text();
        let spans = [1, 2, 3].map(|trace| {
            let span = collector.await_span(trace);
            let mut attributes = attributes(&span.attributes);
            attributes.retain(|name, _| name.starts_with("rpc."));
            (span.name, span.kind, span.parent_span_id, span.trace_state, span.status, attributes)
        });
        (spans, collector.spans().len(), collector.resource())
    });
    assert_eq!(own, real);
}

#[test]
fn the_caller_decides_before_the_rate_and_a_stop_exports_the_rest() {
    for (rate, expected) in [(0, 0..=0), (500_000, 50..=150), (1_000_000, 200..=200)] {
        let address = free_address();
        let collector = Collector::start(&address);
        let member = member("traces-rate", &flags(&address, rate));
        read_often(&member, 199);
        read(member.port(), "traceparent: 00-malformed\r\n");
        read(member.port(), &context(1, false));
        let long_state = ["a", "b", "c"].map(|key| format!("{key}={}", "x".repeat(200))).join(",");
        read(member.port(), &format!("{}tracestate: {long_state}\r\n", context(2, true)));
        stop(member);

        let (roots, children): (Vec<_>, Vec<_>) =
            collector.spans().into_iter().partition(|span| span.parent_span_id.is_empty());
        assert!(expected.contains(&roots.len()), "{} spans at the rate {rate}", roots.len());
        let [child] = &children[..] else { panic!("{children:?}") };
        assert_eq!(child.name, "etcdserverpb.KV/Range");
        assert_eq!(child.trace_id, [2; 16]);
        assert_eq!(child.parent_span_id, [7; 8]);
        assert_eq!(child.trace_state, "");
    }
}

#[test]
fn variables_and_etcds_file_turn_tracing_on_in_both_spellings() {
    for prefix in ["", "experimental-"] {
        let scratch = Scratch::in_memory("traces-settings");
        let address = free_address();
        let collector = Collector::start(&address);
        let file = format!(
            "{prefix}enable-distributed-tracing: true\n{prefix}distributed-tracing-address: dns:///{address}\n\
             {prefix}distributed-tracing-instance-id: one\n"
        );
        fs::write(scratch.join("etcd.yaml"), file).expect("there is space");
        let node = Node::start(scratch.path(), "b", "--config-file etcd.yaml", &[]);
        read(node.port, &context(1, true));
        collector.await_span(1);
        assert_eq!(
            json!(collector.resource()),
            json!({ "service.name": "etcd", "service.instance.id": "one" })
        );

        let address = free_address();
        let collector = Collector::start(&address);
        let [enable, target, name] =
            ["enable-distributed-tracing", "distributed-tracing-address", "distributed-tracing-service-name"]
                .map(|flag| format!("ETCD_{prefix}{flag}").replace('-', "_").to_uppercase());
        let node =
            Node::start(scratch.path(), "a", "", &[(&enable, "True"), (&target, &address), (&name, "store")]);
        read(node.port, &context(1, true));
        collector.await_span(1);
        assert_eq!(json!(collector.resource()), json!({ "service.name": "store" }));
    }
}

#[test]
fn spans_of_calls_and_streams_have_nothing_from_their_messages() {
    let address = free_address();
    let collector = Collector::start(&address);
    let member = member("traces-secrets", &flags(&address, 1_000_000));
    let [_, token] = gateway::enable(&member);
    let secret = gateway::key("a-secret");
    let put = json!({ "key": secret["key"], "value": secret["key"] });
    gateway::call(&member, &token, "kv/put", &put).expect("the user may write the key");
    let login = json!({ "name": "root:secret", "password": "secret" });
    gateway::denies(&member, "", "auth/authenticate", &login, "authentication failed");
    let mut watch = gateway::stream(&member, &token, "watch", &json!({ "create_request": secret }));
    watch.next().expect("the watcher is created");
    stop(member);

    let spans = collector.spans();
    let text = format!("{spans:?}");
    for method in ["Auth/UserAdd", "Auth/Authenticate", "KV/Put"] {
        assert!(text.contains(method), "{method}");
    }
    for hidden in ["secret", "root", gateway::PASSWORD, &token] {
        assert!(!text.contains(hidden), "{hidden}");
    }
    let watch =
        spans.iter().find(|span| span.name == "etcdserverpb.Watch/Watch").expect("a stream has a span");
    assert_eq!(watch.status.as_ref().map(|status| &*status.message), Some("Unavailable"));
}

#[test]
fn failed_exports_are_counted_and_logged_once() {
    let address = free_address();
    let member = member("traces-failures", &flags(&address, 0));
    let lose_span = |total| {
        read(member.port(), &context(1, true));
        eventually("a dropped span", || member.metric(DROPPED) == total);
    };
    lose_span(1);
    let collector = Collector::start(&address);
    collector.refuse_once(Err(Status::invalid_argument("no")));
    lose_span(2);
    collector.refuse_once(Ok(i64::MAX));
    lose_span(3);
    collector.refuse_once(Err(Status::unavailable("later")));
    read(member.port(), &context(2, true));
    collector.await_span(2);
    assert_eq!(member.metric(DROPPED), 3);
    let log = stop(member);
    assert_eq!(log.matches("dropping spans").count(), 1, "{log}");
    assert!(log.contains("Connection refused"), "{log}");
}

#[test]
#[ignore = "gate"]
fn a_silent_collector_holds_up_no_call_and_no_stop() {
    let address = free_address();
    let _silent = TcpListener::bind(&address).expect("the port is free");
    let member = member("traces-silent", &flags(&address, 1_000_000));
    // This is more than the queue and one batch hold.
    read_often(&member, 4096 + 512 + 100);
    eventually("dropped spans", || member.metric(DROPPED) >= 100);
    assert!(stop(member).contains("the last spans are lost"));
}

#[test]
fn only_a_setting_that_stops_etcd_stops_the_member() {
    let address = free_address();
    let collector = Collector::start(&address);
    let off = member("traces-off", &(flags(&address, -1) + " --enable-distributed-tracing=false"));
    read(off.port(), &context(1, true));
    assert!(!stop(off).contains("tracing"));
    for bad in
        [format!("https://{address}"), format!("user:secret@{address}"), format!("{address}/v1/traces")]
    {
        let member = member("traces-address", &flags(&bad, 0));
        read(member.port(), &context(1, true));
        let log = stop(member);
        assert!(log.contains("tracing is off") && !log.contains("secret"), "{log}");
    }
    assert_eq!(collector.spans(), []);

    let scratch = Scratch::new("traces-refused");
    for rate in [-1, 1_000_001] {
        let started = Member::try_alone(scratch.path(), &Vec::from_iter(words(&flags(&address, rate))));
        assert!(started.is_err_and(|log| log.contains("must be from 0 to 1000000")));
    }
}
