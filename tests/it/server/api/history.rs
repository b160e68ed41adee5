//! The history of real servers: across restarts, snapshots and backups, under the quota, and at feature level 1.
//!
//! `etcd` compares the answers to single requests with those of etcd.

use std::fs;
use std::time::Duration;

use dkv::api::messages::{
    Compare, DeleteRangeRequest, HashKvRequest, HashKvResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, Request, Response, SortOrder, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};
use dkv::api::proto::{CompactionRequest, RangeStreamResponse};
use prost::Message;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::kit::backups::RESTORE;
use crate::kit::grpc::assert_refused;
use crate::kit::requests::{prefix, put, txn};
use crate::kit::{Cluster, Member, Scratch, await_cluster, eventually_async, succeed_in};

const TXN: &str = "/etcdserverpb.KV/Txn";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

const QUOTA: &str = "--quota-backend-bytes=1000000";
const QUOTA_BYTES: i64 = 1_000_000;

fn start_all(cluster: &Cluster) -> [Member; 3] {
    let members = [0, 1, 2].map(|member| cluster.start_member(member, &[0, 1, 2]));
    await_cluster(&members);
    members
}

/// Returns the revision of the put.
async fn write(member: &Member, request: PutRequest) -> Result<i64, Status> {
    let response: PutResponse = member.call("/etcdserverpb.KV/Put", request).await?;
    Ok(response.header.expect("the response has a header").revision)
}

async fn transact(member: &Member, request: TxnRequest) -> Result<TxnResponse, Status> {
    member.call(TXN, request).await
}

async fn read(member: &Member, request: RangeRequest) -> Result<RangeResponse, Status> {
    member.call("/etcdserverpb.KV/Range", request).await
}

async fn compact(member: &Member, revision: i64, physical: bool) -> Result<(), Status> {
    member.call("/etcdserverpb.KV/Compact", CompactionRequest { revision, physical }).await
}

async fn defragment(member: &Member) {
    member
        .call::<(), ()>("/etcdserverpb.Maintenance/Defragment", ())
        .await
        .expect("the defragmentation succeeds");
}

async fn hash(member: &Member, revision: i64) -> Result<HashKvResponse, Status> {
    member.call("/etcdserverpb.Maintenance/HashKV", HashKvRequest { revision }).await
}

async fn compacted(member: &Member) -> i64 {
    hash(member, 0).await.expect("the member returns a hash").compact_revision
}

async fn status(member: &Member) -> StatusResponse {
    member.call("/etcdserverpb.Maintenance/Status", StatusRequest {}).await.expect("the member responds")
}

fn at(revision: i64) -> RangeRequest {
    RangeRequest { revision, ..prefix("k") }
}

fn delete(RangeRequest { key, range_end, .. }: RangeRequest) -> Request {
    Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

fn one(key: &str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

/// Puts `k/<number>` for each number, and returns the last revision.
async fn fill(member: &Member, numbers: impl Iterator<Item = usize>, value_bytes: usize) -> i64 {
    let puts: Vec<_> =
        numbers.map(|number| Request::Put(put(&format!("k/{number:05}"), value_bytes))).collect();
    let mut revision = 0;
    for puts in puts.chunks((1_000_000 / value_bytes).min(128)) {
        let response = transact(member, txn(puts.to_vec())).await.expect("the keys are written");
        revision = response.header.expect("the response has a header").revision;
    }
    revision
}

/// The keys and their hash at each revision, as they were read while it was the latest.
struct Recorded(Vec<(RangeResponse, HashKvResponse)>);

impl Recorded {
    /// Creates, updates, deletes and recreates keys in revisions 2 to 13 of a new store.
    async fn write(member: &Member) -> Recorded {
        let mut states = Vec::new();
        for round in 0..12 {
            let key = format!("k/{}", round % 3);
            let change = if round % 4 == 3 { delete(one(&key)) } else { Request::Put(put(&key, round)) };
            transact(member, txn([change])).await.expect("the write succeeds");
            states.push((
                read(member, at(0)).await.expect("the read succeeds"),
                hash(member, 0).await.expect("the member returns a hash"),
            ));
        }
        Recorded(states)
    }

    /// Checks that the member has the recorded revisions from `oldest` on, and no earlier one.
    async fn check(&self, member: &Member, oldest: i64) {
        assert_eq!(self.0.last().map(|(_, hash)| hash.hash_revision), Some(13));
        for (keys, HashKvResponse { hash: expected, hash_revision: revision, .. }) in &self.0 {
            let found = read(member, at(*revision)).await;
            let hashed = hash(member, *revision).await;
            if *revision < oldest {
                assert_refused(found, Code::OutOfRange, COMPACTED);
                assert_refused(hashed, Code::OutOfRange, COMPACTED);
            } else {
                let found = found.expect("the read succeeds");
                let hashed = hashed.expect("the member returns a hash");
                assert_eq!((&found.kvs, found.count), (&keys.kvs, keys.count), "at revision {revision}");
                assert_eq!((hashed.hash, hashed.hash_revision), (*expected, *revision));
            }
        }
    }
}

#[tokio::test]
async fn history_survives_a_restart_from_the_log_and_from_a_snapshot() {
    let scratch = Scratch::new("history-restart");
    let mut member = Member::alone(scratch.path(), &[]);
    let recorded = Recorded::write(&member).await;
    assert_eq!(compacted(&member).await, -1);
    recorded.check(&member, 0).await;
    for (oldest, takes_snapshot) in [(4, false), (5, true), (9, false)] {
        compact(&member, oldest, false).await.expect("the compaction succeeds");
        if takes_snapshot {
            defragment(&member).await;
        }
        drop(member);
        member = Member::alone(scratch.path(), &[]);
        recorded.check(&member, oldest).await;
        assert_eq!(compacted(&member).await, oldest);
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn a_lagging_follower_gets_the_history_in_a_snapshot() {
    let cluster = Cluster::new("history-lagging");
    let [a, b, c] = start_all(&cluster);
    c.stop();
    a.await_ready();
    b.await_ready();
    let recorded = Recorded::write(&a).await;
    compact(&b, 5, false).await.expect("the compaction succeeds");
    // A member keeps its last entries for followers, unless they are large. These change no key.
    let large = TxnRequest { failure: txn([Request::Put(put("x", 1_000_000))]).success, ..txn([]) };
    for _ in 0..5 {
        transact(&a, large.clone()).await.expect("the transaction succeeds");
    }
    for member in [&a, &b] {
        read(member, at(0)).await.expect("the member has applied the writes");
        defragment(member).await;
    }
    // The leader still has appends in its queue for the follower, which could make a snapshot needless.
    drop((a, b));
    let [_a, _b, c] = start_all(&cluster);

    recorded.check(&c, 5).await;
    let mut files = fs::read_dir(cluster.directory(2)).expect("the directory exists").flatten();
    assert!(files.any(|file| file.file_name().to_string_lossy().starts_with("snapshot-")));
}

#[tokio::test]
async fn a_backup_has_the_history_unless_the_revision_is_bumped() {
    let scratch = Scratch::new("history-backup");
    let old = Member::alone(&scratch.join("old"), &[]);
    let recorded = Recorded::write(&old).await;
    compact(&old, 5, false).await.expect("the compaction succeeds");
    succeed_in(scratch.path(), &format!("snapshot save backup --endpoints {}", old.address));

    succeed_in(scratch.path(), &format!("{RESTORE} --data-dir restored"));
    recorded.check(&Member::alone(&scratch.join("restored"), &[]), 5).await;

    succeed_in(scratch.path(), &format!("{RESTORE} --data-dir bumped --bump-revision 1000"));
    let bumped = Member::alone(&scratch.join("bumped"), &[]);
    assert_eq!(write(&bumped, put("k/0", 100)).await.expect("the write succeeds"), 1014);
    recorded.check(&bumped, 1013).await;
    assert_refused(read(&bumped, at(1012)).await, Code::OutOfRange, COMPACTED);
    let kept = read(&bumped, at(1013)).await.expect("new history is kept");
    assert_eq!(kept.kvs, read(&old, at(0)).await.expect("the read succeeds").kvs);
}

#[tokio::test]
async fn every_member_shows_a_client_its_own_write_and_compaction() {
    let cluster = Cluster::new("history-own");
    let members = cluster.start_steady_members([&[]; 3]);
    for (round, member) in members.iter().cycle().take(30).enumerate() {
        let local = |revision| RangeRequest { serializable: true, ..at(revision) };
        let revision = write(member, put("k/0", round)).await.expect("the write succeeds");
        let found = read(member, local(revision)).await.expect("the revision was acknowledged");
        assert_eq!(found.kvs[0].value.len(), round);
        compact(member, revision, round % 10 == 0).await.expect("the compaction succeeds");
        assert_refused(read(member, local(revision - 1)).await, Code::OutOfRange, COMPACTED);
        assert_refused(read(member, local(revision + 1)).await, Code::OutOfRange, FUTURE);
    }
}

#[tokio::test]
async fn without_automatic_compaction_history_fills_the_quota_until_it_is_compacted() {
    let scratch = Scratch::new("history-quota");
    let member = Member::alone(scratch.path(), &[QUOTA, "--auto-compaction=off"]);
    let overwrite = async || write(&member, put("k/0", 100_000)).await;
    for revision in 2..12 {
        assert_eq!(overwrite().await.expect("there is space"), revision);
    }
    assert_refused(overwrite().await, Code::ResourceExhausted, "database space exceeded");
    let full = status(&member).await;
    assert!(full.db_size_in_use >= QUOTA_BYTES && full.errors.concat().contains("NOSPACE"), "{full:?}");
    read(&member, at(2)).await.expect("the history is complete");

    compact(&member, 11, true).await.expect("a full store accepts a compaction");
    assert!(status(&member).await.db_size < 110_000, "a physical compaction waits for the memory");
    defragment(&member).await;
    assert_eq!(status(&member).await.errors, [""; 0]);
    overwrite().await.expect("there is space again");
}

/// The sweep that frees the memory applies no entry, but it must still wake a waiting put.
#[tokio::test]
#[ignore = "gate"]
async fn a_put_that_waits_for_a_compaction_goes_on_after_the_sweep() {
    let scratch = Scratch::new("history-sweep");
    let member = Member::alone(scratch.path(), &[QUOTA]);
    for _ in 0..5 {
        for number in 0..14 {
            write(&member, put(&format!("k/{}", number % 7), 100_000)).await.expect("the live keys fit");
        }
        transact(&member, txn([delete(at(0))])).await.expect("the delete succeeds");
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn by_default_history_gives_way_to_live_keys() {
    let scratch = Scratch::new("history-default");
    let member = Member::alone(scratch.path(), &[QUOTA]);
    for _ in 0..200 {
        write(&member, put("k/0", 50_000)).await.expect("overwrites never fill the store");
        let StatusResponse { db_size, db_size_in_use, errors, .. } = status(&member).await;
        assert!(db_size < QUOTA_BYTES + 60_000 && db_size_in_use == db_size, "{db_size}, {db_size_in_use}");
        assert_eq!(errors, [""; 0]);
    }
    for _ in 0..2 {
        transact(&member, txn([delete(at(0))])).await.expect("the delete succeeds");
        for number in 0..10 {
            write(&member, put(&format!("k/{number}"), 100_000))
                .await
                .expect("live keys get the whole quota");
        }
        assert_refused(
            write(&member, put("k/x", 1)).await,
            Code::ResourceExhausted,
            "database space exceeded",
        );
    }
    transact(&member, txn([delete(at(0))])).await.expect("a full store accepts a delete");
    eventually_async("the memory is free", async || status(&member).await.db_size <= QUOTA_BYTES / 4).await;
}

#[tokio::test]
async fn periodic_retention_compacts_what_is_older_than_the_period() {
    let scratch = Scratch::new("history-periodic");
    let member = Member::alone(scratch.path(), &["--auto-compaction-retention=2s"]);
    write(&member, put("k/0", 1)).await.expect("the write succeeds");
    let replaced = Instant::now();
    write(&member, put("k/0", 2)).await.expect("the write succeeds");
    eventually_async("an idle store is compacted", async || compacted(&member).await == 3).await;
    assert!(replaced.elapsed() >= Duration::from_secs(2));
    assert_refused(read(&member, at(2)).await, Code::OutOfRange, COMPACTED);
}

#[tokio::test]
async fn revision_retention_keeps_that_many_revisions() {
    let scratch = Scratch::new("history-revisions");
    let member =
        Member::alone(scratch.path(), &["--auto-compaction-mode=revision", "--auto-compaction-retention=20"]);
    for _ in 0..99 {
        let revision = write(&member, put("k/0", 1)).await.expect("the write succeeds");
        read(&member, at(1.max(revision - 20))).await.expect("the revision is not compacted");
    }
    eventually_async("at most a tenth more stays", async || compacted(&member).await >= 100 - 22).await;
}

/// The merged chunks, and their number.
async fn read_in_chunks(member: &Member, request: RangeRequest) -> Result<(RangeResponse, usize), Status> {
    let mut chunks = member.stream("/etcdserverpb.KV/RangeStream", request).await?;
    let mut merged = RangeResponse::default();
    let mut count = 0;
    while let Some(RangeStreamResponse { range_response }) = chunks.message().await? {
        let is_open = merged.header.is_none() && !merged.more && merged.count == 0;
        assert!(is_open, "only the last chunk has more than keys");
        merged
            .merge(&range_response.expect("no chunk is empty").encode_to_vec()[..])
            .expect("the message decodes");
        count += 1;
    }
    Ok((merged, count))
}

#[tokio::test]
#[ignore = "gate"]
async fn ranges_and_their_streams_skip_the_keys_of_other_revisions() {
    let scratch = Scratch::new("history-stream");
    let member = Member::alone(scratch.path(), &[]);
    fill(&member, 0..1500, 1).await;
    transact(&member, txn([delete(RangeRequest { key: "k/00010".into(), ..at(0) })]))
        .await
        .expect("the delete succeeds");
    fill(&member, 3000..3600, 1).await;
    let old = fill(&member, 4000..4008, 100_000).await;
    let expected = read(&member, at(0)).await.expect("the read succeeds").kvs;
    assert_eq!(expected.len(), 618);
    fill(&member, 1500..3100, 2).await;
    transact(&member, txn([delete(one("k/00003"))])).await.expect("the delete succeeds");

    for limit in [0, 1, 10, 11, 256, 257, 617, 618, 619] {
        let found = read(&member, RangeRequest { limit, ..at(old) }).await.expect("the read succeeds");
        let length = if limit == 0 { 618 } else { limit.min(618) as usize };
        assert_eq!((&found.kvs[..], found.more, found.count), (&expected[..length], length < 618, 618));
        for request in [
            at(old),
            at(0),
            RangeRequest { keys_only: true, ..at(0) },
            RangeRequest { count_only: true, ..at(old) },
        ] {
            let request = RangeRequest { limit, ..request };
            let (merged, _) = read_in_chunks(&member, request.clone()).await.expect("the stream succeeds");
            assert!(
                merged == read(&member, request.clone()).await.expect("the read succeeds"),
                "{request:?}"
            );
        }
    }
    assert_eq!(read_in_chunks(&member, at(old)).await.expect("the stream succeeds").1, 5);
    let (empty, chunks) = read_in_chunks(&member, at(1)).await.expect("the stream succeeds");
    assert_eq!((empty, chunks), (read(&member, at(1)).await.expect("the read succeeds"), 1));

    let descending = RangeRequest { sort_order: SortOrder::Descend.into(), limit: 20, ..at(old) };
    let found = read(&member, descending.clone()).await.expect("the read succeeds");
    assert!(found.kvs.iter().eq(expected.iter().rev().take(20)));
    assert_refused(read_in_chunks(&member, descending).await, Code::Unimplemented, "sort orders");
    let filtered = RangeRequest { min_mod_revision: 2, ..at(0) };
    assert_refused(read_in_chunks(&member, filtered).await, Code::Unimplemented, "revision filters");
    assert_refused(read_in_chunks(&member, at(1000)).await, Code::OutOfRange, FUTURE);
}

#[tokio::test]
async fn the_limits_on_a_write_count_the_history_that_it_reads() {
    let scratch = Scratch::new("history-limits");
    let member = Member::alone(scratch.path(), &[]);
    fill(&member, 0..1000, 1).await;
    let old = fill(&member, 1000..1001, 1_000_000).await;
    transact(&member, txn([delete(at(0))])).await.expect("the delete succeeds");
    let reading = async |request, count| {
        let reads = Request::Txn(txn([Request::Txn(txn(vec![Request::Range(request); 40]))]));
        transact(&member, txn(vec![reads; count].into_iter().chain([Request::Put(put("x", 1))]))).await
    };
    let counting = |revision| RangeRequest { count_only: true, ..at(revision) };
    assert_refused(reading(at(old), 2).await, Code::ResourceExhausted, "could exceed 64 MiB");
    assert_refused(reading(counting(old), 30).await, Code::ResourceExhausted, "overlap too much");
    reading(at(0), 30).await.expect("the latest revision has no keys");
    reading(counting(old), 1).await.expect("the request is within the limits");
    compact(&member, old + 1, false).await.expect("the compaction succeeds");
    assert_refused(reading(at(old), 2).await, Code::OutOfRange, COMPACTED);
}

/// A `TxnResponse` or a `ResponseOp`, decoded one level at a time. prost decodes at most 100 nested messages.
#[derive(Message)]
struct Layer {
    #[prost(bytes = "vec", repeated, tag = "3")]
    responses: Vec<Vec<u8>>,
    #[prost(bytes = "vec", tag = "4")]
    txn: Vec<u8>,
}

#[tokio::test]
async fn transactions_nest_128_levels_deep() {
    let cluster = Cluster::new("history-nested");
    let members = cluster.start_steady_members([&[]; 3]);
    let nested =
        |levels, innermost| (1..levels).fold(txn([innermost]), |inner, _| txn([Request::Txn(inner)]));
    let peel = |bytes: &[u8]| Layer::decode(bytes).expect("the message decodes");
    for (revision, member) in (2..).zip(&members) {
        for innermost in [Request::Put(put("k/0", 1)), Request::Range(at(revision))] {
            let outer: Layer =
                member.call(TXN, nested(128, innermost)).await.expect("the request is within the limits");
            let inner = (1..127).fold(outer, |layer, _| peel(&peel(&layer.responses[0]).txn));
            let mut last =
                TxnResponse::decode(&peel(&inner.responses[0]).txn[..]).expect("the message decodes");
            match last.responses.remove(0).response {
                Some(Response::Put(put)) => {
                    assert_eq!(put.header.map(|header| header.revision), Some(revision))
                }
                Some(Response::Range(found)) => assert_eq!(found.kvs[0].mod_revision, revision),
                other => panic!("{other:?}"),
            }
        }
        let deeper = transact(member, nested(129, Request::Put(put("k/0", 1)))).await;
        assert_refused(deeper, Code::InvalidArgument, "too many operations");
    }
}

#[tokio::test]
async fn level_1_keeps_only_the_latest_revision() {
    let scratch = Scratch::new("history-level-1");
    let member = Member::alone(scratch.path(), &["--max-level=1"]);

    let recorded = Recorded::write(&member).await;
    recorded.check(&member, 13).await;
    assert_eq!(compacted(&member).await, 13);

    let needs_level = "needs feature level 2";
    assert_refused(compact(&member, 13, false).await, Code::Unimplemented, needs_level);
    assert_refused(read_in_chunks(&member, at(0)).await, Code::Unimplemented, needs_level);
    let deep = txn([Request::Txn(txn([Request::Txn(txn([]))]))]);
    assert_refused(transact(&member, deep).await, Code::Unimplemented, needs_level);

    let leased = PutRequest { lease: 7, ..put("k/0", 1) };
    assert_refused(write(&member, leased.clone()).await, Code::NotFound, "lease not found");
    let leased = Request::Put(leased);
    let plain = Request::Put(put("k/new", 1));
    assert_refused(transact(&member, txn([leased.clone()])).await, Code::NotFound, "lease not found");
    let reading = |revision| txn([plain.clone(), Request::Txn(txn([Request::Range(at(revision))]))]);
    assert_refused(transact(&member, reading(12)).await, Code::OutOfRange, COMPACTED);
    assert_refused(transact(&member, reading(14)).await, Code::OutOfRange, FUTURE);

    // Only the branch that is taken has to be valid, and a read at a revision does not see the put before it.
    let compare = vec![Compare { key: "missing".into(), ..Compare::default() }];
    let response =
        transact(&member, TxnRequest { compare, failure: txn([leased]).success, ..reading(13) }).await;
    let Some(Response::Txn(mut nested)) = response.expect("the write succeeds").responses.remove(1).response
    else {
        panic!("the second operation is a transaction")
    };
    let Some(Response::Range(found)) = nested.responses.remove(0).response else {
        panic!("the response is not a range")
    };
    assert_eq!(found.kvs, recorded.0[11].0.kvs);

    // The history begins where the level rises.
    drop(member);
    let member = Member::alone(scratch.path(), &[]);
    assert_eq!(write(&member, put("k/new", 2)).await.expect("the write succeeds"), 15);
    assert_refused(read(&member, at(13)).await, Code::OutOfRange, COMPACTED);
    let before = read(&member, RangeRequest { revision: 14, ..one("k/new") })
        .await
        .expect("the revision is not compacted");
    assert_eq!(before.kvs[0].value.len(), 1);
}
