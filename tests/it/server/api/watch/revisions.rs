//! A watcher gets one response for each new revision, however many revisions the member finds at once.

use dkv::api::messages::Request;
use serde_json::json;
use tokio::task::JoinSet;

use super::*;
use crate::kit::gateway;
use crate::kit::requests::{put, txn};

const WRITES: i64 = 100;

/// Writes one key concurrently, so that the member applies several revisions together.
async fn burst(connection: &Connection) {
    let puts = (0..WRITES).map(|_| {
        let connection = connection.clone();
        async move { connection.put("k/a", [7; 3000]).await }
    });
    puts.collect::<JoinSet<_>>().join_all().await;
}

#[tokio::test]
async fn a_burst_arrives_in_one_response_for_each_revision() {
    for flags in [&[][..], &["--shards", "2"]] {
        let (_cluster, member) = single_member("watch-burst", flags);
        let connection = Connection::to(&member).await;
        let first = connection.put("k/a", "").await + 1;
        let mut stream = connection.watch().await;
        // The encodings of these ids differ in length.
        let ids = [0, 1, 1 << 40];
        for watch_id in ids {
            stream.create(WatchCreateRequest { watch_id, ..key("k/a") }).await;
        }
        let request = json!({ "create_request": gateway::key("k/a") });
        let mut lines = gateway::stream(&member, "", "watch", &request);
        assert_eq!(lines.next().expect("the stream goes on")["result"]["created"], true);
        burst(&connection).await;

        let mut next = BTreeMap::from(ids.map(|id| (id, first)));
        while next.values().any(|next| *next < first + WRITES) {
            let response = stream.next().await;
            let expected = next.get_mut(&response.watch_id).expect("the watcher exists");
            assert_eq!(Vec::from_iter(revisions(&response)), [*expected]);
            assert_eq!(revision(&response), *expected, "a client resumes after the header");
            *expected += 1;
        }
        for expected in first..first + WRITES {
            let result = &lines.next().expect("the stream goes on")["result"];
            assert_eq!(result["events"].as_array().map(Vec::len), Some(1));
            assert_eq!(result["header"]["revision"], expected.to_string());
        }
        let sent = member.metric_sum(&["grpc_server_msg_sent_total", "etcdserverpb.Watch"]);
        assert_eq!(sent, Some(4 * (1 + WRITES as u64)));
    }
}

#[tokio::test]
async fn a_transaction_stays_whole_and_only_a_large_revision_has_fragments() {
    let (_cluster, member) = single_member("watch-whole", &[]);
    let connection = Connection::to(&member).await;
    connection.put("k/large", vec![7; MIB]).await;
    let mut stream = connection.watch().await;
    stream.create(WatchCreateRequest { prev_kv: true, fragment: true, ..prefix(0) }).await;
    // This event stalls the stream, so the member later reads the other revisions together.
    connection.put("k/stall", vec![7; MIB]).await;
    let both = txn(["k/a", "k/b"].map(|key| Request::Put(put(key, 1))));
    connection.call::<()>("/etcdserverpb.KV/Txn", both).await.expect("the transaction succeeds");
    connection.put("other", "").await;
    connection.put("k/a", "").await;
    delete_prefix(&connection).await;
    for (header, count, fragment) in
        [(3, 1, false), (4, 2, false), (6, 1, false), (7, 3, true), (7, 1, false)]
    {
        let response = stream.next().await;
        assert_eq!((revision(&response), response.fragment), (header, fragment));
        assert_eq!(Vec::from_iter(revisions(&response)), vec![header; count]);
    }
}
