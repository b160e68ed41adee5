//! A request within `--max-request-bytes` can need an entry that fits into no packet. It is refused, and the log goes on.

use dkv::api::messages::Request;
use tonic::Code;

use crate::kit::Cluster;
use crate::kit::grpc::{ask, assert_refused, unary};
use crate::kit::requests::{put, txn};

const FLAGS: &str = "--max-request-bytes 10MiB";
const REFUSAL: &str = "a log entry can have 16777148 bytes";

/// A key that fits into a request once, and into no entry twice.
fn huge_key() -> String {
    "k".repeat(9 << 20)
}

#[derive(Clone, prost::Message)]
struct LeaderKey {
    #[prost(string, tag = "2")]
    key: String,
}

#[derive(Clone, prost::Message)]
struct ResignRequest {
    #[prost(message, optional, tag = "1")]
    leader: Option<LeaderKey>,
}

/// The entry compares the key, and then deletes it.
#[tokio::test]
async fn an_oversized_entry_is_refused_by_every_member() {
    let cluster = Cluster::steady("oversized-entry", 3, FLAGS);
    for at in 0..3 {
        let channel = cluster.member(at).connect().await;
        let request = ResignRequest { leader: Some(LeaderKey { key: huge_key() }) };
        let outcome = unary::<_, ()>(&channel, "/v3electionpb.Election/Resign", request).await;
        assert_refused(outcome, Code::InvalidArgument, &format!("{REFUSAL}, and this one needs 18874"));
        cluster.text(at, "put later 1");
    }
}

/// The entry that takes a lock lists the keys beside the operations.
#[tokio::test]
async fn an_oversized_transaction_across_shards_is_refused_and_keeps_no_lock() {
    let cluster = Cluster::start("oversized-shards", 1, &format!("{FLAGS} --shards 4"));
    cluster.json(0, "get a --prefix");
    let channel = cluster.member(0).connect().await;
    let small = || (0..16).map(|at| Request::Put(put(&format!("small/{at}"), 1)));
    let request = txn(small().chain([Request::Put(put(&huge_key(), 1))]));
    assert_refused(ask(&channel, "KV/Txn", &request).await, Code::InvalidArgument, REFUSAL);
    ask(&channel, "KV/Txn", &txn(small())).await.expect("the other keys are free");
}
