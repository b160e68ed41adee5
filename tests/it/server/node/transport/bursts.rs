//! A healthy cluster answers every request of a burst, although each forward and each answer is a packet.

use dkv::api::messages::{PutRequest, PutResponse};
use tokio::task::JoinSet;

use crate::kit::Cluster;
use crate::kit::connection::Connection;

/// Sends `count` concurrent puts of one key on each of `connections` connections to each of three members.
async fn every_put_succeeds_once(name: &str, connections: usize, count: usize, put: PutRequest) {
    let cluster = Cluster::new(name);
    // A busy machine must not cause an election, which would fail some writes. The request timeout grows with the
    // election timeout, so unoptimised members also get the time for the whole burst.
    let members = cluster.start_steady_members([&[]; 3]);
    let mut clients = Vec::new();
    let mut before = 0;
    for member in members.iter().cycle().take(3 * connections) {
        let connection = Connection::to(member).await;
        before = connection.put("k", vec![7; if put.prev_kv { 1_100_000 } else { 1 }]).await;
        clients.push(connection);
    }
    let mut puts = JoinSet::new();
    for connection in clients.iter().cycle().take(clients.len() * count) {
        let connection = connection.clone();
        let put = PutRequest { key: "k".into(), ..put.clone() };
        puts.spawn(async move {
            let reply = connection.call::<PutResponse>("/etcdserverpb.KV/Put", put).await;
            reply.expect("the put succeeds").header.expect("the response has a header").revision
        });
    }
    let mut revisions = puts.join_all().await;
    revisions.sort_unstable();
    assert!(revisions.into_iter().eq((before + 1..).take(clients.len() * count)));
}

#[tokio::test]
#[ignore = "gate"]
async fn a_follower_answers_a_burst_of_writes() {
    every_put_succeeds_once("burst-writes", 4, 2000, PutRequest::default()).await;
}

/// These replies share their lane with snapshot chunks.
#[tokio::test]
#[ignore = "gate"]
async fn a_follower_answers_a_burst_of_large_replies() {
    let put = PutRequest { prev_kv: true, ignore_value: true, ..PutRequest::default() };
    every_put_succeeds_once("burst-replies", 1, 24, put).await;
}
