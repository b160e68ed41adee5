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
    assert_fails(pinned.try_next().await, Code::NotFound, "no data group 9");
}
