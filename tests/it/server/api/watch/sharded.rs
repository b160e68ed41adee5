//! The answers that differ on a sharded cluster, and the limits of its fetches.

use super::*;

#[tokio::test]
async fn a_stream_has_no_revision_of_its_own() {
    let (_cluster, member) = single_member("watch-sharded", &["--shards", "2"]);
    let connection = Connection::to(&member).await;
    let written = connection.put("a", "1").await;
    let mut stream = connection.watch().await;
    let named = WatchCreateRequest { watch_id: 7, ..key("a") };
    assert_eq!(revision(&stream.create(named.clone()).await), written);
    for (request, reason) in [
        (named, "duplicate watch ID"),
        (prefix(0), "use `dkv watch`"),
        (prefix(-1), "compacted"),
        (WatchCreateRequest { range_end: b"a".to_vec(), ..key("b") }, "range is empty"),
    ] {
        let refusal = stream.create(request).await;
        assert!(refusal.canceled && refusal.cancel_reason.contains(reason), "{refusal:?}");
        assert_eq!((refusal.watch_id, revision(&refusal)), (-1, 0));
    }
    stream.request(ProgressRequest(WatchProgressRequest {})).await;
    let progress = stream.next().await;
    assert_eq!((progress.watch_id, revision(&progress)), (7, written));
    stream.request(CancelRequest(WatchCancelRequest { watch_id: 7 })).await;
    let last = stream.next().await;
    assert_eq!((last.canceled, last.watch_id, revision(&last)), (true, 7, 0));
    let mut pinned = connection.with("dkv-shard", "9").watch().await;
    assert_refused(pinned.try_next().await, Code::NotFound, "no data group 9");
}

#[tokio::test]
#[ignore = "gate"]
async fn watchers_up_to_the_limit_get_more_than_their_credit() {
    // The limit is 4,096, and the first connection must leave an eighth to the others.
    const COUNTS: [usize; 3] = [3584, 512, 0];
    let (_cluster, member) = single_member("watch-sharded-many", &["--shards", "2"]);
    let connection = Connection::to(&member).await;
    connection.put("a", "").await;
    let mut streams = Vec::new();
    for count in COUNTS {
        let mut stream = Connection::to(&member).await.watch().await;
        for _ in 0..count {
            assert!(!stream.create(key("a")).await.canceled);
        }
        assert_eq!(stream.create(key("a")).await.cancel_reason, "etcdserver: too many requests");
        streams.push(stream);
    }
    let written = connection.put("a", vec![0; 4 << 10]).await;
    for (mut stream, count) in streams.into_iter().zip(COUNTS) {
        let mut seen = BTreeMap::new();
        for _ in 0..count {
            let response = stream.next().await;
            seen.insert(response.watch_id, Vec::from_iter(revisions(&response)));
        }
        assert!(seen.len() == count && seen.values().all(|revisions| *revisions == [written]));
    }
    member.await_metric(WATCHERS, |count| count == 0).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn one_large_event_for_many_streams_ends_none() {
    // A copy for each stream would exceed the backlog of 256 MiB.
    const COUNT: u64 = 300;
    let (_cluster, member) = single_member("watch-sharded-large", &["--shards", "2"]);
    let connection = Connection::to(&member).await;
    connection.put("a", "").await;
    let mut streams = Vec::new();
    for _ in 0..COUNT {
        let mut stream = connection.watch().await;
        stream.create(key("a")).await;
        streams.push(stream);
    }
    let written = connection.put("a", vec![7; MIB]).await;
    let sent = r#"grpc_server_msg_sent_total{grpc_type="bidi_stream",grpc_service="etcdserverpb.Watch",grpc_method="Watch"}"#;
    member.await_metric(sent, |count| count == 2 * COUNT).await;
    let read = |mut stream| async move { expect_revisions(&mut stream, written..=written).await };
    tokio::task::JoinSet::from_iter(streams.into_iter().map(read)).join_all().await;
}
