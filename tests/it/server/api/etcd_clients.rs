//! The behaviour that etcd's clients and probes rely on, especially at a member that has lost its quorum.

use std::time::Duration;

use dkv::api::messages::{
    HashKvRequest, HashKvResponse, HealthCheckRequest, HealthCheckResponse, MemberAddRequest, PutRequest,
    RangeRequest, Request, RequestOp, Response, SnapshotRequest, SnapshotResponse, StatusRequest,
    StatusResponse, TxnRequest, TxnResponse,
};
use tokio::time::timeout;
use tonic::Code;

use crate::kit::{Cluster, Member, eventually_async, move_leader};

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";

async fn status(member: &Member) -> StatusResponse {
    member.call("/etcdserverpb.Maintenance/Status", StatusRequest {}).await.expect("the member responds")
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
    request.metadata_mut().insert("hasleader", "true".parse().expect("the header value is valid"));
    request
}

#[tokio::test]
#[ignore = "gate"]
async fn a_member_without_a_quorum_answers_as_etcd_does() {
    let cluster = Cluster::new("etcd-no-quorum");
    let [a, b] = [0, 1].map(|member| cluster.start_member(member, &[0, 1]));
    a.put("key", "value");
    move_leader("a", &[a.port(), b.port()]);
    a.put("key", "value");
    a.call::<RangeRequest, ()>(RANGE, requiring_leader(range(true))).await.expect("there is a leader");
    drop(b);
    let write = PutRequest { key: b"key".to_vec(), ..PutRequest::default() };
    drop(timeout(Duration::from_millis(200), a.call::<_, ()>(PUT, write)).await);
    assert_eq!(a.get("/health").status, 503, "the read fails even before the leader steps down");
    eventually_async("the leader to step down", async || status(&a).await.leader == 0).await;
    let status = status(&a).await;
    assert_eq!(status.raft_index, status.raft_applied_index, "the last put is not committed");

    let refused = a.call::<RangeRequest, ()>(RANGE, requiring_leader(range(true))).await;
    let refused = refused.expect_err("there is no leader");
    assert_eq!((refused.code(), refused.message()), (Code::Unavailable, "etcdserver: no leader"));
    assert_eq!(value(&a.call(TXN, reading(true)).await.expect("a local read needs no leader")), b"value");
    let linearizable = timeout(Duration::from_millis(200), a.call::<_, ()>(TXN, reading(false))).await;
    assert!(!matches!(linearizable, Ok(Ok(()))), "the request needs a quorum");

    let health = a.get("/health");
    assert_eq!(
        (health.status, health.text()),
        (503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#.to_owned())
    );
    assert_eq!(a.get("/health?exclude=NOSPACE&serializable=true").status, 200);
    assert_eq!(a.get("/readyz/data_corruption").status, 200);
    let service = |name: &str| HealthCheckRequest { service: name.to_owned() };
    let checked: HealthCheckResponse =
        a.call("/grpc.health.v1.Health/Check", service("")).await.expect("the member responds");
    assert_eq!(checked.status, 1);
    let mut watches = Vec::new();
    for (name, status) in [("", 1), ("unknown", 3)] {
        let mut watch =
            a.stream("/grpc.health.v1.Health/Watch", service(name)).await.expect("the member responds");
        assert_eq!(watch.message().await.expect("the stream is open"), Some(HealthCheckResponse { status }));
        assert!(timeout(Duration::from_millis(100), watch.message()).await.is_err(), "the watch stays open");
        watches.push(watch);
    }
    a.signal("-TERM");
    for mut watch in watches {
        assert_eq!(
            watch.message().await.expect_err("the stream ends with an error").message(),
            "etcdserver: server stopped"
        );
    }
}

#[tokio::test]
async fn reads_and_maintenance_calls_answer_as_etcd_does() {
    let cluster = Cluster::new("etcd-calls");
    let ports = cluster.ports[0];
    let alone = ["--initial-cluster", &format!("default=127.0.0.1:{}", ports.peer)];
    let a = Member::start(&cluster.directory(0), ports.client, &alone);
    let large = "v".repeat(100_000);
    (0..12).for_each(|key| a.put(&key.to_string(), &large));
    a.put("key", "value");
    let before = status(&a).await.raft_index;
    assert_eq!(value(&a.call(TXN, reading(false)).await.expect("the transaction only reads")), b"value");
    assert_eq!(status(&a).await.raft_index, before, "a read adds nothing to the log");

    let refused = a.call::<(), ()>("/etcdserverpb.Auth/Authenticate", ()).await.expect_err("no users");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(refused.message(), "etcdserver: authentication is not enabled");

    let add = MemberAddRequest { peer_urls: vec!["http://127.0.0.1:1/".to_owned()], is_learner: true };
    let refused =
        a.call::<_, ()>("/etcdserverpb.Cluster/MemberAdd", add).await.expect_err("the URL has a path");
    assert_eq!(refused.message(), "etcdserver: given member URLs are invalid");

    // Both responses begin with the same two fields.
    let whole: HashKvResponse =
        a.call("/etcdserverpb.Maintenance/Hash", ()).await.expect("the member responds");
    let keys: HashKvResponse = a
        .call("/etcdserverpb.Maintenance/HashKV", HashKvRequest::default())
        .await
        .expect("the member responds");
    assert_eq!((whole.header, whole.hash), (keys.header, keys.hash));

    let backup = a.stream("/etcdserverpb.Maintenance/Snapshot", SnapshotRequest {}).await;
    let mut backup = backup.expect("the member responds");
    let mut chunks = Vec::<SnapshotResponse>::new();
    while let Some(chunk) = backup.message().await.expect("the backup is complete") {
        chunks.push(chunk);
    }
    assert_eq!(chunks.pop().map(|checksum| (checksum.blob.len(), checksum.remaining_bytes)), Some((32, 0)));
    let mut remaining_bytes = 0;
    for chunk in chunks.iter().rev() {
        assert_eq!(chunk.remaining_bytes, remaining_bytes);
        remaining_bytes += chunk.blob.len() as u64;
    }
    assert!(remaining_bytes > 1_200_000);
}
