//! What etcd's clients and probes rely on, above all at a member that has lost its quorum.

use std::time::Duration;

use dkv::api::messages::{
    HashKvRequest, HashKvResponse, HealthCheckRequest, HealthCheckResponse, MemberAddRequest, PutRequest,
    RangeRequest, Request, RequestOp, Response, SnapshotRequest, SnapshotResponse, StatusRequest,
    StatusResponse, TxnRequest, TxnResponse,
};
use http::uri::PathAndQuery;
use prost::Message;
use tokio::time::{sleep, timeout};
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic::{Code, IntoRequest, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::browser::request;
use crate::doctor::Cluster;
use crate::member::Serve;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";

pub(crate) async fn stream<I: Message + 'static, O: Message + Default + 'static>(
    member: &Serve,
    method: &'static str,
    request: impl IntoRequest<I>,
) -> Result<Streaming<O>, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{}", member.clients)).expect("it is an address");
    let mut client = Grpc::new(endpoint.connect().await.expect("the member listens"));
    client.ready().await.expect("it is connected");
    let method = PathAndQuery::from_static(method);
    let codec = ProstCodec::<I, O>::default();
    Ok(client.server_streaming(request.into_request(), method, codec).await?.into_inner())
}

pub(crate) async fn call<I: Message + 'static, O: Message + Default + 'static>(
    member: &Serve,
    method: &'static str,
    request: impl IntoRequest<I>,
) -> Result<O, Status> {
    Ok(stream(member, method, request).await?.message().await?.expect("a call has a response"))
}

async fn status(member: &Serve) -> StatusResponse {
    call(member, "/etcdserverpb.Maintenance/Status", StatusRequest {}).await.expect("it answers")
}

fn get(member: &Serve, path: &str) -> (u16, String) {
    let port = member.clients.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("it has one");
    request(port, "1.1", "GET", path, "").expect("it answers")
}

pub(super) fn put(member: &Serve, key: &str, value: &str) {
    assert!((0..50).any(|_| member.asked(&["put", key, value]).0));
}

fn range(serializable: bool) -> RangeRequest {
    RangeRequest { key: b"key".to_vec(), serializable, ..RangeRequest::default() }
}

fn reading(serializable: bool) -> TxnRequest {
    let success = vec![RequestOp { request: Some(Request::Range(range(serializable))) }];
    TxnRequest { success, ..TxnRequest::default() }
}

fn value(response: &TxnResponse) -> &[u8] {
    let Some(Response::Range(found)) = &response.responses[0].response else { panic!("{response:?}") };
    &found.kvs[0].value
}

fn requiring_leader<I>(message: I) -> tonic::Request<I> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("it is text"));
    request
}

#[tokio::test]
#[ignore = "slow"]
async fn a_member_without_a_quorum_answers_as_etcd_does() {
    let cluster = Cluster::new("etcd-no-quorum");
    let [a, b] = [0, 1].map(|member| cluster.starts(member, &[0, 1]));
    put(&a, "key", "value");
    assert!((0..50).any(|_| a.asked(&["move-leader", "a"]).0));
    put(&a, "key", "value");
    call::<RangeRequest, ()>(&a, RANGE, requiring_leader(range(true))).await.expect("there is a leader");
    drop(b);
    let write = PutRequest { key: b"key".to_vec(), ..PutRequest::default() };
    drop(timeout(Duration::from_millis(200), call::<_, ()>(&a, PUT, write)).await);
    assert_eq!(get(&a, "/health").0, 503, "the read fails even before the leader steps down");
    while status(&a).await.leader != 0 {
        sleep(Duration::from_millis(50)).await;
    }
    let status = status(&a).await;
    assert_eq!(status.raft_index, status.raft_applied_index, "the last put is not committed");

    let refused = call::<RangeRequest, ()>(&a, RANGE, requiring_leader(range(true))).await;
    let refused = refused.expect_err("there is no leader");
    assert_eq!((refused.code(), refused.message()), (Code::Unavailable, "etcdserver: no leader"));
    assert_eq!(value(&call(&a, TXN, reading(true)).await.expect("it is a local read")), b"value");
    let linearizable = timeout(Duration::from_millis(200), call::<_, ()>(&a, TXN, reading(false))).await;
    assert!(!matches!(linearizable, Ok(Ok(()))), "it needs a quorum");

    assert_eq!(get(&a, "/health"), (503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#.to_owned()));
    assert_eq!(get(&a, "/health?exclude=NOSPACE&serializable=true").0, 200);
    assert_eq!(get(&a, "/readyz/data_corruption").0, 200);
    let service = |name: &str| HealthCheckRequest { service: name.to_owned() };
    let checked: HealthCheckResponse =
        call(&a, "/grpc.health.v1.Health/Check", service("")).await.expect("it answers");
    assert_eq!(checked.status, 1);
    let mut watches = Vec::new();
    for (name, status) in [("", 1), ("unknown", 3)] {
        let mut watch = stream(&a, "/grpc.health.v1.Health/Watch", service(name)).await.expect("it answers");
        assert_eq!(watch.message().await.expect("it is open"), Some(HealthCheckResponse { status }));
        assert!(timeout(Duration::from_millis(100), watch.message()).await.is_err(), "it stays open");
        watches.push(watch);
    }
    a.signal("-TERM");
    for mut watch in watches {
        assert_eq!(watch.message().await.expect_err("it ends").message(), "etcdserver: server stopped");
    }
}

#[tokio::test]
async fn reads_and_maintenance_calls_answer_as_etcd_does() {
    let cluster = Cluster::new("etcd-calls");
    let (clients, peers) = cluster.ports[0];
    let alone = ["--initial-cluster", &format!("default=127.0.0.1:{peers}")];
    let a = Serve::start(&cluster.directory(0), clients, &alone).expect("it starts");
    let large = "v".repeat(100_000);
    (0..12).for_each(|key| put(&a, &key.to_string(), &large));
    put(&a, "key", "value");
    let before = status(&a).await.raft_index;
    assert_eq!(value(&call(&a, TXN, reading(false)).await.expect("it is a read")), b"value");
    assert_eq!(status(&a).await.raft_index, before, "a read adds nothing to the log");

    let refused = call::<(), ()>(&a, "/etcdserverpb.Auth/Authenticate", ()).await.expect_err("no users");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(refused.message(), "etcdserver: authentication is not enabled");

    let add = MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1/".to_owned()], is_learner: true };
    let refused = call::<_, ()>(&a, "/etcdserverpb.Cluster/MemberAdd", add).await.expect_err("it has a path");
    assert_eq!(refused.message(), "etcdserver: given member URLs are invalid");

    // Both responses begin with the same two fields.
    let whole: HashKvResponse = call(&a, "/etcdserverpb.Maintenance/Hash", ()).await.expect("it answers");
    let keys: HashKvResponse =
        call(&a, "/etcdserverpb.Maintenance/HashKV", HashKvRequest::default()).await.expect("it answers");
    assert_eq!((whole.header, whole.hash), (keys.header, keys.hash));

    let backup = stream(&a, "/etcdserverpb.Maintenance/Snapshot", SnapshotRequest {}).await;
    let mut backup = backup.expect("it answers");
    let mut pieces = Vec::<SnapshotResponse>::new();
    while let Some(piece) = backup.message().await.expect("it is whole") {
        pieces.push(piece);
    }
    assert_eq!(pieces.pop().map(|checksum| (checksum.blob.len(), checksum.remaining_bytes)), Some((32, 0)));
    let mut remaining_bytes = 0;
    for piece in pieces.iter().rev() {
        assert_eq!(piece.remaining_bytes, remaining_bytes);
        remaining_bytes += piece.blob.len() as u64;
    }
    assert!(remaining_bytes > 1_200_000);
}
