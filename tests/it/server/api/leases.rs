//! Leases on real members: expiry, renewal, failover, restarts, backups and metrics.

use std::time::Instant;

use dkv::api::proto::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use serde_json::{Value, json};
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use crate::kit::{Cluster, eventually, free_port, initial_cluster};

impl Cluster {
    fn remaining(&self, at: usize, id: &str) -> i64 {
        self.json(at, &format!("lease timetolive {id}"))["ttl"].as_i64().expect("the value is a number")
    }

    async fn channel(&self, at: usize) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.member(at).address));
        endpoint.expect("the address is valid").connect().await.expect("the member listens")
    }
}

async fn client(channel: &Channel) -> Grpc<Channel> {
    let mut client = Grpc::new(channel.clone());
    client.ready().await.expect("the connection is open");
    client
}

async fn grant(channel: &Channel, id: i64, ttl: i64) -> Result<(i64, i64), Code> {
    let path = "/etcdserverpb.Lease/LeaseGrant".parse().expect("the path is valid");
    let request = Request::new(LeaseGrantRequest { ttl, id });
    let granted = client(channel).await.unary(request, path, ProstCodec::default()).await;
    let granted: LeaseGrantResponse = granted.map_err(|status| status.code())?.into_inner();
    Ok((granted.id, granted.ttl))
}

#[test]
fn an_expiry_deletes_all_keys_in_one_revision_and_never_early() {
    let cluster = Cluster::start("lease-expiry", 3, "");
    // On a busy machine the lease may expire before its keys are put.
    let (renewed, revision) = eventually("a lease with three keys", || {
        let id = cluster.grant(4);
        let has_lease = |line: String| match cluster.dkv.try_request(cluster.member(0), &line) {
            Ok(_) => true,
            Err(error) if error.contains("lease not found") || error.contains("has expired") => false,
            Err(error) => panic!("{line}: {error}"),
        };
        let has_keys = (0..3).all(|key| has_lease(format!("put k{key} v --lease {id}")));
        let revision = cluster.json(1, "get k0")["kvs"][0]["mod_revision"].as_u64()? + 2;
        let sent = Instant::now();
        let is_renewed = has_lease(format!("lease keep-alive {id} --once"));
        (has_keys && is_renewed).then_some((sent, revision))
    });
    let found = eventually("the expiry", || {
        let found = cluster.json(2, "get k --prefix");
        (found["kvs"].as_array()?.len() < 3).then_some(found)
    });
    assert!(renewed.elapsed().as_secs() >= 4, "the lease expired after {:?}", renewed.elapsed());
    assert_eq!(found, json!({ "kvs": [], "revision": revision + 1 }));
    assert_eq!(cluster.json(2, "lease list"), json!({ "leases": [] }));
    let [granted, revoked, expired] = ["lease_granted", "lease_revoked", "server_lease_expired"]
        .map(|name| cluster.metric(2, &format!("etcd_debugging_{name}_total")));
    assert!(granted >= 1 && [revoked, expired] == [granted; 2], "{granted}, {revoked}, {expired}");
}

#[tokio::test]
async fn a_grant_chooses_an_id_and_bounds_the_time_to_live() {
    let cluster = Cluster::start("lease-grant", 1, "--election-timeout 1400");
    let channel = cluster.channel(0).await;
    assert!(matches!(grant(&channel, 0, 600).await, Ok((1.., 600))));
    assert_eq!(grant(&channel, -7, 9_000_000_000).await, Ok((-7, 9_000_000_000)));
    assert_eq!(grant(&channel, -7, 600).await, Err(Code::FailedPrecondition));
    for (id, ttl) in [(1, i64::MIN), (2, 0), (3, 2)] {
        assert_eq!(grant(&channel, id, ttl).await, Ok((id, 3)), "1.5 election timeouts, rounded up");
    }
    for ttl in [9_000_000_001, i64::MAX] {
        assert_eq!(grant(&channel, 4, ttl).await, Err(Code::OutOfRange));
    }
    assert_eq!(cluster.json(0, "lease timetolive fffffffffffffff9")["granted_ttl"], 9_000_000_000_u64);
}

#[tokio::test]
async fn a_follower_answers_keep_alives_in_order_and_batches_them() {
    const REQUESTS: i64 = 10_000;
    let cluster = Cluster::steady("lease-batches", 3, "");
    let channel = cluster.channel(1).await;
    for id in 1..=4 {
        assert_eq!(grant(&channel, id, 600 + id).await, Ok((id, 600 + id)));
    }
    let entries = || cluster.metric(1, "etcd_server_proposals_committed_total");
    let before = entries();
    let renew = async |offset| {
        let ids = (offset..offset + REQUESTS).map(|count| count % 5);
        let requests = tokio_stream::iter(ids.clone().map(|id| LeaseKeepAliveRequest { id }));
        let path = "/etcdserverpb.Lease/LeaseKeepAlive".parse().expect("the path is valid");
        let responses =
            client(&channel).await.streaming(Request::new(requests), path, ProstCodec::default()).await;
        let mut responses = responses.expect("the stream opens").into_inner();
        for id in ids {
            let response: Option<LeaseKeepAliveResponse> =
                responses.message().await.expect("the stream works");
            assert_eq!(response.map(|one| (one.id, one.ttl)), Some((id, if id == 0 { 0 } else { 600 + id })));
        }
        assert_eq!(responses.message().await.expect("the stream ends well"), None);
    };
    tokio::join!(renew(0), renew(2));
    assert_eq!(cluster.json(1, "lease list")["leases"].as_array().map(Vec::len), Some(4));
    assert!(entries() - before < REQUESTS as u64 / 10, "{} entries", entries() - before);
    assert!(cluster.metric(1, "etcd_debugging_lease_renewed_total") >= 2 * REQUESTS as u64 * 4 / 5);
    assert_eq!(cluster.metric(1, "dkv_leases"), 4);
}

#[test]
fn keep_alive_waits_for_the_first_leader_after_a_restart() {
    let mut cluster = Cluster::start("lease-election", 1, "");
    let id = cluster.grant(600);
    cluster.members[0] = None;
    cluster.members[0] = Some(cluster.serve(0));
    let output = cluster.dkv.run(&format!("lease keep-alive --once {id} {}", cluster.endpoints()));
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "gate"]
fn the_remaining_time_survives_a_new_leader_and_a_restart_of_all_members() {
    let mut cluster = Cluster::start("lease-remaining", 3, "");
    let sent = Instant::now();
    let id = cluster.grant(1000);
    let assert_at_most = |cluster: &Cluster, seconds_max| {
        let remaining = cluster.remaining(1, &id);
        let seconds_min = 999 - sent.elapsed().as_secs().cast_signed();
        assert!((seconds_min..=seconds_max).contains(&remaining), "{remaining} s after {:?}", sent.elapsed());
    };
    // After two ticks of the lease clock, the log proves an age of five seconds.
    eventually("the second tick", || {
        String::from_utf8_lossy(&cluster.dkv.run("wal dump b").stdout).contains("lease clock from 1")
    });
    eventually("an age of ten seconds", || cluster.remaining(1, &id) <= 990);
    cluster.members[0] = None;
    cluster.member(1).await_ready();
    cluster.json(1, "put key value");
    // Up to two election timeouts without a leader are given back.
    assert_at_most(&cluster, 992);

    cluster.members.clear();
    cluster.members = (0..3).map(|at| Some(cluster.serve(at))).collect();
    assert_at_most(&cluster, 995);
}

#[test]
fn a_backup_holds_leases_and_history() {
    let mut cluster = Cluster::start("lease-backup", 1, "");
    let id = cluster.grant(600);
    for line in ["put key old".to_owned(), format!("put key new --lease {id}"), "compact 2".to_owned()] {
        cluster.json(0, &line);
    }
    cluster.text(0, "snapshot save backup");
    let summary: Value = serde_json::from_slice(&cluster.dkv.succeed("snapshot verify backup --json"))
        .expect("the text is JSON");
    assert_eq!([&summary["level"], &summary["oldest_revision"], &summary["leases"]], [4, 2, 1]);

    let flags = format!("{} --initial-cluster-token restored", initial_cluster(&[("r", free_port())]));
    cluster.dkv.succeed(&format!("snapshot restore backup --name r --data-dir r {flags}"));
    cluster.members[0] = Some(cluster.dkv.serve("r", &flags, &[]));
    let lease = cluster.json(0, &format!("lease timetolive {id} --keys"));
    assert_eq!([&lease["granted_ttl"], &lease["keys"]], [&json!(600), &json!(["key"])]);
    assert_eq!(cluster.text(0, "get key --rev 2"), "key\nold\n");
    cluster.json(0, &format!("lease revoke {id}"));
    assert_eq!(cluster.text(0, "get key"), "");
}

#[test]
fn a_long_list_of_keys_arrives_whole() {
    let cluster = Cluster::start("lease-keys", 1, "");
    let id = cluster.grant(600);
    let keys = ["a", "b", "c", "d"].map(|letter| letter.repeat(100_000));
    for key in &keys {
        cluster.json(0, &format!("put {key} value --lease {id}"));
    }
    assert!(cluster.json(0, &format!("lease timetolive {id} --keys"))["keys"] == json!(keys));
}
