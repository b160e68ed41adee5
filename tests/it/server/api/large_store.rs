//! A store on disk is larger than any request may hold in memory. Each request on it streams or is refused.

use std::process::Stdio;

use dkv::api::messages::{DeleteRangeRequest, PutRequest, RangeRequest, Request, SortOrder};
use dkv::api::proto::{LeaseGrantRequest, LeaseRevokeRequest};
use tonic::Code;
use tonic::transport::Channel;

use crate::kit::grpc::{ask, assert_refused};
use crate::kit::requests::{prefix, put, txn};
use crate::kit::{Member, Scratch, dkv, dkv_line, free_port, peak_bytes, succeed};

const MIB: usize = 1 << 20;

/// The number of values of 1 MiB. It is above the limits on a list and on a delete.
const KEYS: usize = 132;

const ENGINE: [&str; 2] = ["--engine=redb", "--cache-bytes=4194304"];

/// Runs a command of `dkv`, and checks that its memory stays well below the size of the store.
fn streams(scratch: &Scratch, line: &str) {
    let peak_kib = peak_bytes(dkv_line(line).current_dir(scratch.path())) as usize >> 10;
    assert!((1..(KEYS << 10) * 2 / 3).contains(&peak_kib), "{line}: {peak_kib} KiB");
}

fn key(at: usize) -> String {
    format!("k/{at:03}")
}

/// A member at this feature level, whose keys all have the lease 7.
async fn filled(level: &str) -> (Member, Channel) {
    let mut serve = dkv(&["serve", "--max-level", level]);
    serve.args(ENGINE).stderr(Stdio::null());
    let member = Member::launch_in_memory(&mut serve, "").ready();
    let channel = member.connect().await;
    ask(&channel, "Lease/LeaseGrant", &LeaseGrantRequest { ttl: 3600, id: 7 })
        .await
        .expect("the lease is granted");
    for at in 0..KEYS {
        ask(&channel, "KV/Put", &PutRequest { lease: 7, ..put(&key(at), MIB) })
            .await
            .expect("the put succeeds");
    }
    (member, channel)
}

fn delete(until: usize) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key(0).into(), range_end: key(until).into(), ..DeleteRangeRequest::default() }
}

#[tokio::test]
#[ignore = "gate"]
async fn at_level_3_a_large_delete_or_revoke_needs_no_memory_for_values() {
    let (member, channel) = filled("3").await;
    let writes = async {
        let overwrites = txn((0..KEYS / 2).map(|at| Request::Put(put(&key(at), 0))));
        ask(&channel, "KV/Txn", &overwrites).await.expect("no value is read");
        ask(&channel, "KV/DeleteRange", &delete(KEYS / 2 + 1)).await.expect("no value is read");
        ask(&channel, "Lease/LeaseRevoke", &LeaseRevokeRequest { id: 7 }).await.expect("no value is read");
    };
    member.within_mib(KEYS / 4, writes).await;
    assert!(ask(&channel, "KV/Range", &prefix("k")).await.expect("the range is empty") < 100);
}

#[tokio::test]
#[ignore = "gate"]
async fn requests_on_a_large_store_stream_or_are_refused() {
    let (member, channel) = filled("2").await;
    let range = async |request: RangeRequest| ask(&channel, "KV/Range", &request).await;
    let exhausted = Code::ResourceExhausted;

    let sorted = RangeRequest { sort_order: SortOrder::Descend.into(), ..prefix("k") };
    let reads = async {
        assert!(range(prefix("k")).await.expect("the stream succeeds") > KEYS * MIB);
        assert!(
            range(RangeRequest { limit: 2, ..sorted.clone() }).await.expect("the list is short") > 2 * MIB
        );
        range(RangeRequest { keys_only: true, ..sorted.clone() }).await.expect("the list has no values");
        assert_refused(range(sorted).await, exhausted, "at most 128 MiB");
        let keys = txn([Request::Range(RangeRequest { keys_only: true, ..prefix("k") })]);
        ask(&channel, "KV/Txn", &keys).await.expect("the list has no values");
        let values = txn([Request::Range(prefix("k"))]);
        assert_refused(ask(&channel, "KV/Txn", &values).await, exhausted, "at most 128 MiB");
    };
    member.within_mib(KEYS * 2 / 3, reads).await;

    let too_much = "more than 64 MiB of keys and values";
    assert_refused(ask(&channel, "KV/DeleteRange", &delete(64)).await, exhausted, too_much);
    assert_refused(
        ask(&channel, "KV/Txn", &txn([Request::DeleteRange(delete(64))])).await,
        exhausted,
        too_much,
    );
    let overwrites = txn((0..64).map(|at| Request::Put(put(&key(at), 0))));
    assert_refused(ask(&channel, "KV/Txn", &overwrites).await, exhausted, too_much);
    assert_refused(
        ask(&channel, "Lease/LeaseRevoke", &LeaseRevokeRequest { id: 7 }).await,
        exhausted,
        too_much,
    );
    ask(&channel, "KV/DeleteRange", &delete(2)).await.expect("the request is within the limits");

    let scratch = Scratch::new("large-store");
    streams(&scratch, &format!("snapshot save backup --endpoints {}", member.address));
    drop(member);
    streams(&scratch, "snapshot restore backup --data-dir restored --initial-cluster-token new");
    let cluster = format!("--initial-cluster=default=127.0.0.1:{}", free_port());
    let arguments = [&ENGINE[..], &["--initial-cluster-token=new", &cluster]].concat();
    let restored = Member::start(&scratch.join("restored"), free_port(), &arguments);
    let last = succeed(&mut dkv(&["get", &key(KEYS - 1), "--endpoints", &restored.address]));
    assert!(last == format!("{}\n{}\n", key(KEYS - 1), "v".repeat(MIB)));
}
