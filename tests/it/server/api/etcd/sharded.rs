//! Sends the same random requests to a sharded and an unsharded dkv while slots move, and compares the responses.
//!
//! Revisions differ by design, so requests name none and responses lose theirs. `SHARDED_OPERATIONS` sets the number of
//! requests.

use std::env;

use dkv::api::messages::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, Request, Response, TargetUnion, TxnResponse,
};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::servers::Server;
use super::{STACK_BYTES, requests, runtime};
use crate::kit::Dkv;
use crate::kit::cases::{config, size};
use crate::kit::grpc::call_kv;

/// `.ci/nightly` runs 50,000.
const OPERATIONS: usize = 4_000;

/// Removes revisions and leases. Returns how deeply transactions nest.
fn restrict(request: &mut Request) -> usize {
    match request {
        Request::Range(range) => {
            range.revision = 0;
            range.min_mod_revision = 0;
            range.max_mod_revision = 0;
            range.min_create_revision = 0;
            range.max_create_revision = 0;
            // The targets 2 and 3 are revisions.
            range.sort_target = if matches!(range.sort_target, 2 | 3) { 1 } else { range.sort_target };
        }
        Request::Put(put) => put.lease = 0,
        Request::DeleteRange(_) => {}
        Request::Txn(txn) => {
            for compare in &mut txn.compare {
                if let Some(TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision)) =
                    &mut compare.target_union
                {
                    *revision = 0;
                }
            }
            let steps = txn.success.iter_mut().chain(&mut txn.failure);
            return 1 + steps.filter_map(|step| step.request.as_mut()).map(restrict).max().unwrap_or(0);
        }
    }
    0
}

fn anonymize(response: &mut Response) {
    let (header, kvs): (_, &mut [KeyValue]) = match response {
        Response::Range(range) => (&mut range.header, &mut range.kvs),
        Response::Put(put) => (&mut put.header, put.prev_kv.as_mut_slice()),
        Response::DeleteRange(delete) => (&mut delete.header, &mut delete.prev_kvs),
        Response::Txn(txn) => {
            txn.responses.iter_mut().filter_map(|step| step.response.as_mut()).for_each(anonymize);
            (&mut txn.header, &mut [])
        }
    };
    *header = None;
    kvs.iter_mut().for_each(|kv| {
        kv.create_revision = 0;
        kv.mod_revision = 0;
    });
}

async fn send(channel: &Channel, request: &Request) -> Result<Response, (Code, String)> {
    let channel = channel.clone();
    let response = match request.clone() {
        Request::Range(range) => {
            call_kv::<_, RangeResponse>(channel, "Range", range).await.map(Response::Range)
        }
        Request::Put(put) => call_kv::<_, PutResponse>(channel, "Put", put).await.map(Response::Put),
        Request::DeleteRange(delete) => {
            call_kv::<_, DeleteRangeResponse>(channel, "DeleteRange", delete).await.map(Response::DeleteRange)
        }
        Request::Txn(txn) => call_kv::<_, TxnResponse>(channel, "Txn", txn).await.map(Response::Txn),
    };
    let mut response = response.map_err(|status: Status| (status.code(), status.message().to_owned()))?;
    anonymize(&mut response);
    Ok(response)
}

async fn compare(operations: usize) {
    let whole = Server::dkv(&[]);
    let sharded = Server::dkv(&["--shards", "4"]);
    let dkv = Dkv::new("sharded");
    let shard = |line: &str| dkv.run(&format!("shard {line} --endpoints 127.0.0.1:{}", sharded.port));
    let mut runner = TestRunner::new(config(1));
    let strategy = requests::request();
    let mut compared = 0;
    let mut succeeded = 0;
    let mut moves = 0;
    while compared < operations {
        let mut request = strategy.new_tree(&mut runner).expect("nothing is filtered").current();
        // The client cannot decode deeper responses.
        if restrict(&mut request) > 40 {
            continue;
        }
        let (expected, found) =
            tokio::join!(send(&whole.channel, &request), send(&sharded.channel, &request));
        assert_eq!(found, expected, "request {compared}: {request:?}");
        compared += 1;
        succeeded += usize::from(found.is_ok());
        if compared % 250 == 0 {
            let first = moves * 1103 % 2700;
            let to = moves % 4 + 1;
            let line = format!("move --slots {first}-{} --to {to} --no-wait", first + 1300);
            moves += usize::from(shard(&line).status.success());
        }
    }
    assert!(shard("wait").status.success());
    assert!(
        succeeded > operations / 2 && moves > 0,
        "{succeeded} requests succeeded, and {moves} moves began"
    );
}

#[test]
#[ignore = "gate"]
fn a_sharded_cluster_answers_like_an_unsharded_one() {
    let operations = env::var("SHARDED_OPERATIONS")
        .map_or(size(OPERATIONS / 8, OPERATIONS), |count| count.parse().expect("the value is a number"));
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let thread = thread.spawn(move || runtime().block_on(compare(operations))).expect("a thread can start");
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}
