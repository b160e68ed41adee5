//! Tests the `Watch` service on real servers.

mod previous;
mod restored;
mod revisions;
mod sharded;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use dkv::api::messages::{DeleteRangeRequest, KeyValue};
use dkv::api::proto::event::EventType;
use dkv::api::proto::watch_create_request::FilterType;
use dkv::api::proto::watch_request::RequestUnion::{CancelRequest, CreateRequest, ProgressRequest};
use dkv::api::proto::{
    CompactionRequest, Event, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
};
use prost::Message;
use tonic::Code;

use crate::kit::connection::{Call, Connection, WATCHERS, assert_reset};
use crate::kit::grpc::assert_refused;
use crate::kit::{Cluster, await_cluster, single_member};

const MIB: usize = 1 << 20;

const STREAMS: &str = "etcd_debugging_mvcc_watch_stream_total";
const SLOW_WATCHERS: &str = "etcd_debugging_mvcc_slow_watcher_total";
const MEMORY: &str = "process_resident_memory_bytes";

fn key(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() }
}

/// A watcher of the keys that start with `k/`.
fn prefix(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { range_end: b"k0".to_vec(), start_revision, ..key("k/") }
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().expect("every response has a header").revision
}

fn revisions(response: &WatchResponse) -> impl Iterator<Item = i64> {
    response.events.iter().map(|event| event.kv.as_ref().expect("every event has a key").mod_revision)
}

/// Reads events up to the end of `expected`, and checks that there is one for each revision.
async fn expect_revisions(stream: &mut Call<WatchResponse>, expected: RangeInclusive<i64>) {
    let mut seen = Vec::new();
    while seen.last() < Some(expected.end()) {
        let response = stream.next().await;
        assert!(!response.events.is_empty(), "{response:?}");
        seen.extend(revisions(&response));
    }
    assert_eq!(seen, expected.collect::<Vec<_>>());
}

async fn delete_prefix(connection: &Connection) {
    let request = DeleteRangeRequest { key: b"k/".to_vec(), range_end: b"k0".to_vec(), prev_kv: false };
    connection.call::<()>("/etcdserverpb.KV/DeleteRange", request).await.expect("the keys are deleted");
}

#[tokio::test]
async fn events_have_etcds_fields_and_pass_the_filters() {
    let (_cluster, member) = single_member("watch-events", &[]);
    let connection = Connection::to(&member).await;
    connection.put("k/a", "1").await;
    connection.put("other", "").await;
    connection.put("k/a", "").await;
    delete_prefix(&connection).await;
    let kv = |mod_revision, version, value: &str| KeyValue {
        key: b"k/a".to_vec(),
        create_revision: if version == 0 { 0 } else { 2 },
        mod_revision,
        version,
        value: value.into(),
        lease: 0,
    };
    let event = |kind: EventType, kv, prev_kv| Event { r#type: kind.into(), kv: Some(kv), prev_kv };
    let all = [
        event(EventType::Put, kv(2, 1, "1"), None),
        event(EventType::Put, kv(4, 2, ""), Some(kv(2, 1, "1"))),
        event(EventType::Delete, kv(5, 0, ""), Some(kv(4, 2, ""))),
    ];
    let plain = all.clone().map(|event| Event { prev_kv: None, ..event });
    let without = |filter: FilterType| WatchCreateRequest { filters: vec![filter.into()], ..prefix(1) };
    let everything = WatchCreateRequest { range_end: vec![0], start_revision: 4, ..key("") };
    let mut stream = connection.watch().await;
    for (request, expected) in [
        (WatchCreateRequest { prev_kv: true, ..prefix(2) }, &all[..]),
        (without(FilterType::Noput), &plain[2..]),
        (without(FilterType::Nodelete), &plain[..2]),
        (everything, &plain[1..]),
    ] {
        let created = stream.create(request).await;
        let response = stream.next().await;
        assert_eq!((revision(&created), revision(&response)), (5, 5));
        assert_eq!((response.watch_id, &response.events[..]), (created.watch_id, expected));
    }
}

#[tokio::test]
async fn requests_are_answered_in_order_with_etcds_texts() {
    let (_cluster, member) = single_member("watch-requests", &[]);
    let connection = Connection::to(&member).await;
    let mut stream = connection.watch().await;
    let with_id = |watch_id| WatchCreateRequest { watch_id, ..key("a") };
    let cases = [
        (with_id(0), 0, ""),
        (with_id(1), 1, ""),
        (prefix(-1), -1, "etcdserver: mvcc: required revision has been compacted"),
        (with_id(1), -1, "mvcc: duplicate watch ID provided on the WatchStream"),
        (WatchCreateRequest { range_end: b"a".to_vec(), ..key("a") }, -1, "mvcc: watcher range is empty"),
        (prefix(4), 2, ""),
    ];
    for (request, ..) in &cases {
        stream.request(CreateRequest(request.clone())).await;
    }
    for (_, id, reason) in cases {
        let WatchResponse { watch_id, created, canceled, cancel_reason, .. } = stream.next().await;
        assert_eq!((watch_id, created, canceled, &*cancel_reason), (id, true, id == -1, reason));
    }
    // An unknown id gets no answer, and uses up nothing.
    for watch_id in (10..1000).chain([0, 1]) {
        stream.request(CancelRequest(WatchCancelRequest { watch_id })).await;
    }
    for id in [0, 1] {
        let response = stream.next().await;
        assert_eq!((response.watch_id, response.canceled), (id, true));
    }
    stream.close();
    for key in ["a", "k/early", "k/due"] {
        connection.put(key, "").await;
    }
    expect_revisions(&mut stream, 4..=4).await;
    drop(stream);
    member.await_metric(WATCHERS, |count| count == 0).await;
    member.await_metric(STREAMS, |count| count == 0).await;
}

#[tokio::test]
async fn a_thousand_watchers_on_a_stream_get_every_event() {
    let (_cluster, member) = single_member("watch-many", &[]);
    let connection = Connection::to(&member).await;
    let mut stream = connection.watch().await;
    for _ in 0..1000 {
        stream.request(CreateRequest(prefix(0))).await;
    }
    for id in 0..1000 {
        assert_eq!(stream.next().await.watch_id, id);
    }
    for at in 0..50 {
        connection.put(&format!("k/{at}"), [7; 200]).await;
    }
    let mut seen = BTreeMap::<i64, Vec<i64>>::new();
    let mut count = 0;
    while count < 50_000 {
        let response = stream.next().await;
        count += response.events.len();
        seen.entry(response.watch_id).or_default().extend(revisions(&response));
    }
    assert_eq!(seen, (0..1000).map(|id| (id, (2..=51).collect())).collect());
    assert_eq!(member.metric("etcd_debugging_mvcc_events_total"), 50_000);
}

#[tokio::test]
#[ignore = "gate"]
async fn a_hundred_thousand_watchers_fit_in_256_mib() {
    let (_cluster, member) = single_member("watch-distinct", &[]);
    let connection = Connection::to(&member).await;
    let mut stream = connection.watch().await;
    for round in 0..100 {
        for at in 0..1000 {
            stream.request(CreateRequest(key(&format!("/registry/pods/namespace-{round}/pod-{at}")))).await;
        }
        for _ in 0..1000 {
            assert!(!stream.next().await.canceled);
        }
    }
    connection.put("/registry/pods/namespace-54/pod-321", "").await;
    assert_eq!(stream.next().await.watch_id, 54_321);
    let memory = member.metric(MEMORY);
    assert!(memory < 256 * MIB as u64, "the member has {memory} bytes");
}

#[tokio::test]
#[ignore = "gate"]
async fn a_stalled_stream_loses_nothing_and_blocks_nothing() {
    const WATCHERS: i64 = 40;
    let (_cluster, member) = single_member("watch-stalled", &[]);
    let connection = Connection::to(&member).await;
    let mut stalled = connection.watch().await;
    let mut other = connection.watch().await;
    // Different ranges share no reading, so a queue of all events could take 320 MiB.
    for at in 0..WATCHERS {
        stalled.create(WatchCreateRequest { range_end: format!("z{at}").into(), ..key("k/") }).await;
    }
    other.create(prefix(0)).await;
    let before = member.metric(MEMORY);
    for revision in 2..=129 {
        connection.put("k/a", vec![7; 64 << 10]).await;
        expect_revisions(&mut other, revision..=revision).await;
    }
    assert_eq!(member.metric(SLOW_WATCHERS), WATCHERS as u64);
    let growth = member.metric(MEMORY).saturating_sub(before);
    assert!(growth < 100 * MIB as u64, "the member grew by {growth} bytes");
    // The report waits for the watchers that are behind.
    stalled.request(ProgressRequest(WatchProgressRequest {})).await;
    let mut seen = BTreeMap::<i64, Vec<i64>>::new();
    let progress = loop {
        match stalled.next().await {
            response if response.events.is_empty() => break response,
            response => seen.entry(response.watch_id).or_default().extend(revisions(&response)),
        }
    };
    assert_eq!((progress.watch_id, revision(&progress)), (-1, 129));
    assert_eq!(seen, (0..WATCHERS).map(|id| (id, (2..=129).collect())).collect());
}

#[tokio::test]
async fn the_requests_of_a_stalled_stream_wait() {
    let (_cluster, member) = single_member("watch-unread", &[]);
    let connection = Connection::to(&member).await;
    let mut stalled = connection.watch().await;
    let mut other = connection.watch().await;
    connection.put("k/a", vec![7; MIB]).await;
    stalled.create(prefix(2)).await;
    member.await_metric("etcd_debugging_mvcc_events_total", |count| count == 1).await;
    for _ in 0..1000 {
        stalled.request(CreateRequest(key("a"))).await;
    }
    member.await_metric(WATCHERS, |count| count > 200).await;
    other.create(key("b")).await;
    assert!(member.metric(WATCHERS) <= 256 + 2);
    expect_revisions(&mut stalled, 2..=2).await;
    for id in 1..=1000 {
        assert_eq!(stalled.next().await.watch_id, id);
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn stalled_streams_end_when_they_fill_the_backlog() {
    let (_cluster, member) = single_member("watch-backlog", &[]);
    let connection = Connection::to(&member).await;
    for at in 0..16 {
        connection.put(&format!("k/{at}"), vec![7; MIB]).await;
    }
    for at in 0..63 {
        connection.put(&format!("k/small-{at:02}"), "").await;
    }
    delete_prefix(&connection).await;
    // Each stream has one more small key than the last, so it shares no bytes and holds 16 MiB. That makes 1 GiB.
    let before = member.metric(MEMORY);
    let mut streams = Vec::new();
    for at in 0..64 {
        let mut stream = connection.watch().await;
        let range_end = format!("k/small-{at:02}").into();
        stream.request(CreateRequest(WatchCreateRequest { prev_kv: true, range_end, ..prefix(81) })).await;
        streams.push(stream);
        // Requests of different streams arrive in any order, and the first stream must stall before the backlog fills.
        if streams.len() == 1 {
            member.await_metric("etcd_debugging_mvcc_events_total", |count| count == 16).await;
        }
    }
    let of_48_streams_max: u64 = (16..64).map(|small| 16 + small).sum();
    member.await_metric("etcd_debugging_mvcc_events_total", |count| count > of_48_streams_max).await;
    let growth = member.metric(MEMORY).saturating_sub(before);
    assert!(growth < 600 * MIB as u64, "the member grew by {growth} bytes");
    assert!(streams[0].next().await.created);
    // The stream has half a message, so it is reset.
    assert_reset(streams[0].try_next().await, h2::Reason::INTERNAL_ERROR);
    let mut resumed = connection.watch().await;
    resumed.create(prefix(81)).await;
    assert_eq!(resumed.next().await.events.len(), 16 + 63);
}

#[tokio::test]
async fn only_fragments_split_a_revision() {
    let (_cluster, member) = single_member("watch-fragments", &[]);
    let connection = Connection::to(&member).await;
    for at in 0..7 {
        connection.put(&format!("k/{at}"), vec![at; 500_000]).await;
    }
    let mut stream = connection.watch().await;
    for fragment in [false, true] {
        stream.create(WatchCreateRequest { prev_kv: true, fragment, ..prefix(0) }).await;
    }
    delete_prefix(&connection).await;
    let whole = stream.next().await;
    assert_eq!((whole.watch_id, whole.events.len(), whole.fragment), (0, 7, false));
    let mut joined = Vec::new();
    for (count, continues) in [(3, true), (3, true), (1, false)] {
        let part = stream.next().await;
        assert_eq!(
            (part.watch_id, part.events.len(), part.fragment, revision(&part)),
            (1, count, continues, 9)
        );
        assert!(part.encoded_len() <= 3 * MIB / 2);
        joined.extend(part.events);
    }
    assert!(joined == whole.events);
}

#[tokio::test]
async fn an_idle_watcher_is_told_the_revision() {
    let (_cluster, member) = single_member("watch-progress", &["--watch-progress-notify-interval=100ms"]);
    let connection = Connection::to(&member).await;
    let mut stream = connection.watch().await;
    stream.create(key("silent")).await;
    stream.create(WatchCreateRequest { progress_notify: true, ..key("idle") }).await;
    let written = connection.put("other", "").await;
    let mut reports = 0;
    while reports < 2 {
        let report = stream.next().await;
        assert_eq!((report.watch_id, report.events.len()), (1, 0));
        reports += usize::from(revision(&report) == written);
    }
}

#[tokio::test]
async fn a_watcher_before_the_compacted_revision_ends() {
    let (_cluster, member) = single_member("watch-compacted", &[]);
    let connection = Connection::to(&member).await;
    for _ in 2..=5 {
        connection.put("k/a", "").await;
    }
    let compact = CompactionRequest { revision: 4, physical: true };
    connection.call::<()>("/etcdserverpb.KV/Compact", compact).await.expect("the revision exists");
    let mut stream = connection.watch().await;
    assert!(!stream.create(prefix(3)).await.canceled);
    let end = stream.next().await;
    assert_eq!((end.watch_id, end.canceled, end.compact_revision), (0, true, 4));
    stream.create(prefix(4)).await;
    expect_revisions(&mut stream, 4..=5).await;
}

#[tokio::test]
async fn a_client_resumes_at_another_member_until_the_quorum_is_lost() {
    let cluster = Cluster::new("watch-resume");
    let [a, b, c] = [0, 1, 2].map(|member| cluster.start_member(member, &[0, 1, 2]));
    let writer = Connection::to(&b).await;
    await_cluster([&a, &b, &c]);
    writer.put("first", "").await;
    let mut stream = Connection::to(&a).await.watch().await;
    stream.create(prefix(0)).await;
    let received = writer.put("k/a", "").await;
    expect_revisions(&mut stream, received..=received).await;
    drop(a);
    assert!(stream.try_next().await.is_err());
    await_cluster([&b, &c]);
    writer.put("k/b", "").await;
    let last = writer.put("k/c", "").await;
    let connection = Connection::to(&c).await;
    let mut strict = connection.with("hasleader", "true").watch().await;
    let mut lenient = connection.watch().await;
    for stream in [&mut lenient, &mut strict] {
        stream.create(prefix(received + 1)).await;
        expect_revisions(stream, received + 1..=last).await;
    }
    drop(b);
    assert_refused(strict.try_next().await, Code::Unavailable, "etcdserver: no leader");
    lenient.request(ProgressRequest(WatchProgressRequest {})).await;
    assert_eq!(revision(&lenient.next().await), last);
}

#[tokio::test]
async fn a_member_with_open_streams_stops_gracefully() {
    let (_cluster, member) = single_member("watch-stop", &[]);
    let connection = Connection::to(&member).await;
    let mut idle = connection.watch().await;
    let mut stalled = connection.watch().await;
    idle.create(key("a")).await;
    stalled.create(prefix(0)).await;
    connection.put("k/a", vec![7; MIB]).await;
    let stop = tokio::task::spawn_blocking(|| member.stop());
    assert_refused(idle.try_next().await, Code::Unavailable, "etcdserver: server stopped");
    stop.await.expect("the member exits with success");
}

#[tokio::test]
async fn level_1_has_no_watches() {
    let (_cluster, member) = single_member("watch-level-1", &["--max-level=1"]);
    let mut stream = Connection::to(&member).await.watch().await;
    stream.request(CreateRequest(key("a"))).await;
    assert_refused(stream.try_next().await, Code::Unimplemented, "Watch needs feature level 2");
}
