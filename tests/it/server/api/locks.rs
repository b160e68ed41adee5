//! Tests the `Lock` and `Election` services on real servers.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkv::api::messages::{RangeRequest, RangeResponse};
use dkv::api::proto::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, LeaseGrantRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, LockRequest, LockResponse,
    ProclaimRequest, ResignRequest, UnlockRequest,
};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::kit::connection::{Call, Connection, WATCHERS};
use crate::kit::grpc::assert_refused;
use crate::kit::programs::{has, program};
use crate::kit::{Cluster, Member, TIMEOUT, await_cluster, single_member};

const LOCK: &str = "/v3lockpb.Lock/Lock";

/// Connects, and grants the leases with these ids.
async fn connect(member: &Member, leases: &[i64]) -> Connection {
    await_cluster([member]);
    let connection = Connection::to(member).await;
    for &id in leases {
        let grant = LeaseGrantRequest { id, ttl: 600 };
        connection.call::<()>("/etcdserverpb.Lease/LeaseGrant", grant).await.expect("the id is free");
    }
    connection
}

async fn lock(connection: &Connection, lease: i64) -> Call<LockResponse> {
    connection.begin(LOCK, LockRequest { name: b"name".to_vec(), lease }).await
}

async fn acquired(call: Call<LockResponse>) -> String {
    String::from_utf8(call.reply().await.expect("the lock is acquired").key).expect("the key is text")
}

async fn unlock(connection: &Connection, key: &str) -> Result<(), Status> {
    connection.call("/v3lockpb.Lock/Unlock", UnlockRequest { key: key.into() }).await
}

/// Waits until this many calls wait at a member. Each has two watchers.
async fn await_waiting(member: &Member, calls: u64) {
    member.await_metric(WATCHERS, |count| count == 2 * calls).await;
}

async fn candidates(connection: &Connection) -> Vec<String> {
    let range =
        RangeRequest { key: b"name/".to_vec(), range_end: b"name0".to_vec(), ..RangeRequest::default() };
    let found: RangeResponse =
        connection.call("/etcdserverpb.KV/Range", range).await.expect("the member responds");
    found.kvs.into_iter().map(|kv| String::from_utf8(kv.key).expect("the key is text")).collect()
}

async fn await_candidates(connection: &Connection, count: usize) {
    let reached = async { while candidates(connection).await.len() != count {} };
    timeout(TIMEOUT, reached).await.expect("the queue reaches this length");
}

#[tokio::test]
async fn clients_of_all_members_exclude_each_other() {
    let cluster = Cluster::new("lock-exclusion");
    let members = cluster.start_steady_members([&[]; 3]);
    let is_held = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for (lease, member) in (1..=6).zip(members.iter().cycle()) {
        let connection = connect(member, &[lease]).await;
        let is_held = Arc::clone(&is_held);
        clients.spawn(async move {
            for _ in 0..10 {
                let key = acquired(lock(&connection, lease).await).await;
                assert!(!is_held.swap(true, Ordering::SeqCst), "two clients hold the lock");
                connection.put("work", "").await;
                is_held.store(false, Ordering::SeqCst);
                unlock(&connection, &key).await.expect("the lock is released");
            }
        });
    }
    clients.join_all().await;
}

#[tokio::test]
async fn a_waiter_that_fails_leaves_the_queue() {
    let (_cluster, member) = single_member("lock-waiters", &[]);
    let connection = connect(&member, &[-26, 2, 3, 4, 5]).await;
    assert_eq!(acquired(lock(&connection, -26).await).await, "name/-1a");
    let mut calls = Vec::new();
    for lease in [2, 3, 4] {
        calls.push(lock(&connection, lease).await);
        await_waiting(&member, calls.len() as u64).await;
    }
    let [revoked, cancelled, last] = calls.try_into().ok().expect("there are three");
    let revoke = LeaseRevokeRequest { id: 2 };
    connection.call::<()>("/etcdserverpb.Lease/LeaseRevoke", revoke).await.expect("the lease exists");
    assert_refused(revoked.reply().await, Code::Unknown, "mutex: session is expired");
    drop(cancelled);
    let late = lock(&connection.with("grpc-timeout", "300m"), 5).await.reply().await;
    assert!(late.is_err_and(|status| [Code::DeadlineExceeded, Code::Cancelled].contains(&status.code())));
    assert_eq!(acquired(lock(&connection, -26).await).await, "name/-1a", "the holder may ask again");
    await_candidates(&connection, 2).await;
    assert_eq!(candidates(&connection).await, ["name/-1a", "name/4"]);
    unlock(&connection, "name/-1a").await.expect("the lock is released");
    assert_eq!(acquired(last).await, "name/4");
}

/// Otherwise the late end of an earlier attempt could release a lock that its client holds.
#[tokio::test]
async fn a_cancelled_call_leaves_the_key_of_its_retry() {
    let (_cluster, member) = single_member("lock-retry", &[]);
    let connection = connect(&member, &[1, 2]).await;
    acquired(lock(&connection, 1).await).await;
    let first = lock(&connection, 2).await;
    await_waiting(&member, 1).await;
    let retry = lock(&connection, 2).await;
    await_waiting(&member, 2).await;
    drop(first);
    await_waiting(&member, 1).await;
    unlock(&connection, "name/1").await.expect("the lock is released");
    assert_eq!(acquired(retry).await, "name/2");
    assert_eq!(candidates(&connection).await, ["name/2"]);
}

#[tokio::test]
async fn a_stopping_member_ends_its_waiters_and_gives_up_their_keys() {
    let cluster = Cluster::new("lock-stop");
    let [a, b, _c] = [0, 1, 2].map(|member| cluster.start_member(member, &[0, 1, 2]));
    let leaving = connect(&a, &[1]).await;
    let staying = connect(&b, &[2]).await;
    acquired(lock(&staying, 2).await).await;
    let waiter = lock(&leaving, 1).await;
    await_waiting(&a, 1).await;
    let stop = spawn_blocking(|| a.stop());
    assert_refused(waiter.reply().await, Code::Unavailable, "etcdserver: server stopped");
    stop.await.expect("the member exits with success");
    b.await_ready();
    assert_eq!(candidates(&staying).await, ["name/2"]);
}

#[tokio::test]
async fn etcdctl_and_the_service_exclude_each_other() {
    if !has("etcdctl") {
        return;
    }
    let (_cluster, member) = single_member("lock-etcdctl", &[]);
    let connection = connect(&member, &[1]).await;
    acquired(lock(&connection, 1).await).await;
    let mut etcdctl = program("etcdctl");
    etcdctl.args(["--endpoints", &member.address, "lock", "name"]).stdout(Stdio::piped());
    let mut etcdctl = etcdctl.spawn().expect("etcdctl starts");
    member.await_metric(WATCHERS, |count| count == 1).await;
    unlock(&connection, "name/1").await.expect("the lock is released");
    let mut lines = BufReader::new(etcdctl.stdout.take().expect("the output is piped")).lines();
    let key = lines.next().and_then(Result::ok).expect("etcdctl prints its key");
    await_waiting(&member, 0).await;
    let waiter = lock(&connection, 1).await;
    await_waiting(&member, 1).await;
    etcdctl.kill().and_then(|()| etcdctl.wait()).expect("etcdctl ends");
    unlock(&connection, &key).await.expect("the lock is released");
    assert_eq!(acquired(waiter).await, "name/1");
}

#[tokio::test]
async fn candidates_lead_in_the_order_of_their_arrival() {
    let (_cluster, member) = single_member("election", &[]);
    let connection = connect(&member, &[1, 2, 3]).await;
    let name = || LeaderRequest { name: b"name".to_vec() };
    let leader = async || connection.call::<LeaderResponse>("/v3electionpb.Election/Leader", name()).await;
    let value = |response: LeaderResponse| response.kv.expect("the response names the leader").value;
    let proclaim = async |leader: &Option<LeaderKey>, value: &[u8]| {
        let request = ProclaimRequest { leader: leader.clone(), value: value.to_vec() };
        connection.call::<()>("/v3electionpb.Election/Proclaim", request).await
    };
    assert_refused(leader().await, Code::Unknown, "election: no leader");
    assert_refused(proclaim(&None, b"").await, Code::Unknown, "\"leader\" field must be provided");
    let mut observer = connection.begin::<LeaderResponse>("/v3electionpb.Election/Observe", name()).await;
    member.await_metric(WATCHERS, |count| count == 1).await;
    let mut campaigns = Vec::new();
    for lease in [3, 1, 2] {
        let request = CampaignRequest { name: name().name, lease, value: vec![lease as u8] };
        campaigns.push((
            lease,
            connection.begin::<CampaignResponse>("/v3electionpb.Election/Campaign", request).await,
        ));
        await_candidates(&connection, campaigns.len()).await;
    }
    for (lease, campaign) in campaigns {
        let key = campaign.reply().await.expect("the candidate is elected").leader;
        assert_eq!(
            key.as_ref().map(|key| (key.lease, key.key.clone())),
            Some((lease, format!("name/{lease}").into()))
        );
        assert_eq!(leader().await.map(value).ok(), Some(vec![lease as u8]));
        assert_eq!(value(observer.next().await), [lease as u8]);
        for proclaimed in [b"a", b"b"] {
            proclaim(&key, proclaimed).await.expect("the candidate is the leader");
        }
        let resign = ResignRequest { leader: key.clone() };
        connection.call::<()>("/v3electionpb.Election/Resign", resign).await.expect("the leader resigns");
        assert_refused(proclaim(&key, b"late").await, Code::Unknown, "election: not leader");
        assert_eq!([value(observer.next().await), value(observer.next().await)], [b"a", b"b"]);
    }
}

#[tokio::test]
async fn a_lock_without_a_lease_gets_one_and_bad_requests_are_refused() {
    let (_cluster, member) = single_member("lock-requests", &[]);
    let connection = connect(&member, &[]).await;
    assert_refused(
        lock(&connection, 9).await.reply().await,
        Code::Unknown,
        "etcdserver: requested lease not found",
    );
    assert_refused(unlock(&connection, "").await, Code::Unknown, "etcdserver: key is not provided");
    let long = LockRequest { name: vec![b'n'; 4097], lease: 0 };
    assert_refused(connection.call::<()>(LOCK, long).await, Code::InvalidArgument, "the limit is 4096");
    let key = acquired(lock(&connection, 0).await).await;
    let id = i64::from_str_radix(&key["name/".len()..], 16).expect("the key ends with the lease");
    let request = LeaseTimeToLiveRequest { id, keys: true };
    let lease: LeaseTimeToLiveResponse =
        connection.call("/etcdserverpb.Lease/LeaseTimeToLive", request).await.expect("the member responds");
    assert_eq!((lease.granted_ttl, lease.keys), (60, vec![key.into_bytes()]));
}

#[tokio::test]
async fn level_1_has_no_locks() {
    let (_cluster, member) = single_member("lock-level-1", &["--max-level=1"]);
    let connection = connect(&member, &[]).await;
    assert_refused(lock(&connection, 0).await.reply().await, Code::Unimplemented, "needs feature level 2");
    assert_refused(unlock(&connection, "name/1").await, Code::Unimplemented, "needs feature level 2");
}
