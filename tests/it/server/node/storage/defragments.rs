//! A member on disk answers requests to defragment while flushes follow each other without a pause.

use std::process::Stdio;
use std::time::Duration;

use dkv::api::messages::{PutRequest, PutResponse};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use crate::kit::grpc::{call_kv, unary};
use crate::kit::{Fault, Member, dkv};

/// Each value is larger than a flush of the member's small cache.
async fn put(channel: &Channel, key: u8) -> Result<PutResponse, Status> {
    let put = PutRequest { key: vec![b'k', key], value: vec![key; 140_000], ..PutRequest::default() };
    call_kv(channel.clone(), "Put", put).await
}

async fn defragments_under_writes(engine: &str) {
    let mut command = dkv(&["serve", "--engine", engine, "--cache-bytes=1MiB"]);
    command.stderr(Stdio::null());
    let mut member = Member::launch_in_memory(&mut command, "").ready();
    let channel = member.connect().await;
    put(&channel, 0).await.expect("the member takes writes");
    for round in 1..=6 {
        let mut writers = JoinSet::new();
        for key in 1..=4 {
            let channel = channel.clone();
            writers.spawn(async move {
                for _ in 0..4 {
                    // A member whose disk lags may refuse a put.
                    drop(Fault::Defragment.tolerate(put(&channel, key).await));
                }
            });
        }
        let defragment = unary::<(), ()>(&channel, "/etcdserverpb.Maintenance/Defragment", ());
        let outcome = timeout(Duration::from_secs(120), defragment).await;
        assert!(matches!(outcome, Ok(Ok(()))), "round {round}: {outcome:?}");
        writers.join_all().await;
    }
    put(&channel, 0).await.expect("the member still takes writes");
    assert_eq!(member.process.status(), None);
}

#[tokio::test]
async fn redb_defragments_under_writes() {
    defragments_under_writes("redb").await;
}

#[tokio::test]
async fn fjall_defragments_under_writes() {
    defragments_under_writes("fjall").await;
}
