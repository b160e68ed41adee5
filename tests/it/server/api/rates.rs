//! No call escapes its client's rate limit. The first test takes its methods from `src/server/proto`, so it covers a new one.

use std::time::{Duration, Instant};

use dkv::api::messages::{DeleteRangeRequest, RangeRequest, Request, RequestOp, TxnRequest};
use dkv::api::proto::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LockRequest, WatchCreateRequest,
    WatchRequest, watch_request::RequestUnion,
};
use dkv::machine::{Mode, Principal, RateLimit};
use dkv::policy::rates::{Class, Cost, Kind, Limiter};
use http::uri::PathAndQuery;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use crate::kit::connection::{Call, Connection};
use crate::kit::grpc::{assert_refused, methods, short, unary};
use crate::kit::{Member, TIMEOUT, eventually_async};

const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";

/// The probes and the renewals. Over the rate, they use up the rate of the client's other calls.
const LIVENESS: [&str; 6] = [
    "Health/Check",
    "Health/Watch",
    "Maintenance/Status",
    "Maintenance/Alarm",
    "Cluster/MemberList",
    "Lease/LeaseKeepAlive",
];

/// Replaces the default limit with one that has full buckets and no count.
fn limit(member: &Member, rates: &str) {
    for rates in ["--unlimited", rates] {
        member.request(&Vec::from_iter(["limit", "set", "default"].into_iter().chain(rates.split(' '))));
    }
}

/// How many requests were refused or had to wait.
fn exceeded(member: &Member) -> u64 {
    member.metric_sum(&["dkv_rate_limit_exceeded_total{"]).expect("there is a limit")
}

async fn await_exceeded(member: &Member, goal: &str, count: u64) {
    eventually_async(goal, async || exceeded(member) >= count).await;
}

async fn get(connection: &Connection, key: &str) -> Result<(), Status> {
    connection.call(RANGE, RangeRequest { key: key.into(), ..RangeRequest::default() }).await
}

#[track_caller]
fn assert_over_rate(outcome: Result<(), Status>) {
    assert_refused(outcome, Code::ResourceExhausted, "too many requests");
}

fn watch_from(key: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), start_revision, ..WatchCreateRequest::default() }
}

/// Calls a method with a request that it accepts or ignores.
async fn begin(connection: &Connection, path: &str) -> Call<()> {
    match short(path) {
        "Watch/Watch" => {
            let create = RequestUnion::CreateRequest(watch_from("a", 0));
            connection.begin(path, WatchRequest { request_union: Some(create) }).await
        }
        "Lease/LeaseKeepAlive" => connection.begin(path, LeaseKeepAliveRequest { id: 7 }).await,
        _ => connection.begin(path, ()).await,
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn every_method_is_refused_or_waits_or_pays() {
    let member = Member::in_memory("");
    let connection = Connection::to(&member).await;
    let lifts_limits = |path: &str| short(path) == "Auth/Authenticate" || short(path).starts_with("Limits/");
    let (prompt, others): (Vec<_>, Vec<_>) =
        methods().into_iter().partition(|path| LIVENESS.contains(&short(path)) || lifts_limits(path));

    limit(&member, "--reads 0 --writes 0");
    for path in others {
        let before = exceeded(&member);
        let _call = begin(&connection, path).await;
        await_exceeded(&member, path, before + 1).await;
    }

    for path in prompt {
        // These calls use up the bytes of many seconds.
        limit(&member, "--bytes 1");
        for _ in 0..10 {
            let outcome = begin(&connection, path).await.try_next().await;
            assert!(!outcome.is_err_and(|status| status.code() == Code::ResourceExhausted), "{path}");
        }
        assert_eq!(exceeded(&member), 0, "{path} never waits");
        let witness = if lifts_limits(path) { "/etcdserverpb.Auth/AuthStatus" } else { RANGE };
        let _call = begin(&connection, witness).await;
        await_exceeded(&member, path, 1).await;
    }
}

#[tokio::test]
async fn the_monitoring_routes_and_the_probed_keys_pay() {
    let member = Member::in_memory("");
    let connection = Connection::to(&member).await;
    let old = connection.put("health", vec![0; 100_000]).await;
    connection.put("health", vec![0; 1000]).await;

    limit(&member, "--bytes 10");
    for _ in 0..3 {
        get(&connection, "health").await.expect("a probe is never refused");
    }
    assert_over_rate(get(&connection, "a").await);
    let earlier = RangeRequest { key: "health".into(), revision: old, ..RangeRequest::default() };
    assert_over_rate(connection.call(RANGE, earlier).await);

    eventually_async("a refusal that only the probes explain", async || {
        limit(&member, "--reads 1");
        (0..5).for_each(|_| assert_eq!(member.get("/livez").status, 200));
        get(&connection, "a").await.is_err_and(|status| status.code() == Code::ResourceExhausted)
    })
    .await;
}

#[tokio::test]
#[ignore = "gate"]
async fn a_release_reads_nothing_else_and_waits_its_turn() {
    let member = Member::in_memory("");
    let connection = Connection::to(&member).await;
    connection.put("large", vec![0; 100_000]).await;
    let grant = LeaseGrantRequest { id: 7, ttl: 600 };
    connection.call::<()>("/etcdserverpb.Lease/LeaseGrant", grant).await.expect("there is no limit");
    let lock = LockRequest { name: "lock".into(), lease: 7 };
    connection.call::<()>("/v3lockpb.Lock/Lock", lock).await.expect("there is no limit");
    limit(&member, "--bytes 10");
    get(&connection, "large").await.expect("the bucket is full");

    let op = |request| RequestOp { request: Some(request) };
    let release = op(Request::DeleteRange(DeleteRangeRequest { key: "lock/7".into(), ..Default::default() }));
    let read = op(Request::Range(RangeRequest { key: "large".into(), ..Default::default() }));
    let beside = TxnRequest { success: vec![release.clone(), read.clone()], ..Default::default() };
    let instead = TxnRequest { success: vec![read], failure: vec![release.clone()], ..Default::default() };
    let nested = TxnRequest { success: vec![op(Request::Txn(beside.clone()))], ..Default::default() };
    for txn in [beside, instead, nested] {
        assert_over_rate(connection.call(TXN, txn).await);
    }

    // However many are sent at once, one passes each second.
    let start = Instant::now();
    let mut calls = JoinSet::new();
    let plain =
        connection.begin::<()>(TXN, TxnRequest { success: vec![release], ..Default::default() }).await;
    for id in [8, 9] {
        let call = connection.begin::<()>("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id }).await;
        calls.spawn(call.reply());
    }
    plain.reply().await.expect("a release is never refused");
    calls.join_all().await.into_iter().for_each(|outcome| assert_refused(outcome, Code::NotFound, "lease"));
    assert!(start.elapsed() >= Duration::from_secs(3));
}

#[test]
fn a_burst_of_probes_causes_no_long_debt() {
    let mut limit = RateLimit::new(Principal::Default, Mode::Enforce);
    limit.bytes = Some(1000);
    let mut limiter = Limiter::new(1);
    limiter.set_limits(vec![limit]);
    let cost = |class, bytes| Cost { class, kind: Some(Kind::Read), bytes };
    for _ in 0..100 {
        let payers = limiter.pay(&[], cost(Class::Liveness, 1 << 20), Duration::ZERO);
        limiter.charge_reply(&[], &payers, 1 << 20, Duration::ZERO);
    }
    assert_eq!(limiter.wait(&[], cost(Class::Keys, 1), Duration::ZERO).as_secs(), 10);
}

#[tokio::test]
async fn an_unreadable_request_pays() {
    let member = Member::in_memory("");
    let connection = Connection::to(&member).await;
    limit(&member, "--bytes 1000");
    let huge = RangeRequest { key: vec![0; 2 << 20], ..RangeRequest::default() };
    assert_refused(connection.call::<()>(RANGE, huge).await, Code::InvalidArgument, "too large");
    assert_over_rate(get(&connection, "a").await);
}

#[tokio::test]
#[ignore = "gate"]
async fn waiting_calls_leave_room_for_probes() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    limit(&member, "--writes 0");
    // More calls than a connection may have at once.
    let mut calls = JoinSet::new();
    for id in 1..=3000 {
        let channel = channel.clone();
        calls.spawn(async move {
            unary::<_, ()>(&channel, "/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id }).await
        });
    }
    await_exceeded(&member, "all calls to arrive", 3000).await;
    unary::<_, ()>(&channel, "/etcdserverpb.Maintenance/Status", ()).await.expect("a probe never waits");
}

#[tokio::test]
#[ignore = "gate"]
async fn waiting_watchers_leave_the_window_to_probes() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    limit(&member, "--reads 0");
    let create = RequestUnion::CreateRequest(watch_from(&"k".repeat(100_000), 0));
    let request = WatchRequest { request_union: Some(create) };
    let mut streams = JoinSet::new();
    for _ in 0..6 {
        let mut client = Grpc::new(channel.clone());
        let requests = tokio_stream::iter(vec![request.clone(); 1000]);
        streams.spawn(async move {
            client.ready().await.expect("the member runs");
            let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
            let opened =
                client.streaming(tonic::Request::new(requests), path, ProstCodec::<_, ()>::default());
            let mut responses = opened.await?.into_inner();
            while responses.message().await?.is_some() {}
            Ok(())
        });
    }
    let first = timeout(TIMEOUT, streams.join_next()).await.expect("a stream gives way");
    let outcome: Result<(), Status> = first.expect("there are streams").expect("no call panics");
    // Clients resume a stream after this code.
    assert_refused(outcome, Code::Unavailable, "too many requests");
    unary::<_, ()>(&channel, "/etcdserverpb.Maintenance/Status", ()).await.expect("a probe never waits");
}

#[tokio::test]
#[ignore = "gate"]
async fn a_watch_over_its_bytes_is_slowed_and_loses_nothing() {
    let member = Member::in_memory("");
    let connection = Connection::to(&member).await;
    let first = connection.put("a", vec![0; 100_000]).await;
    limit(&member, "--bytes 40000");

    let start = Instant::now();
    for _ in 0..3 {
        let mut watch = connection.watch().await;
        watch.create(watch_from("a", first)).await;
        assert_eq!(watch.next().await.events.len(), 1);
    }
    // Two replays take five seconds of the rate, of which the full bucket has one.
    assert!(start.elapsed() >= Duration::from_secs(4));
    get(&connection, "b").await.expect("events have buckets of their own");
}
