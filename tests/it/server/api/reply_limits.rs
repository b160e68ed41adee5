//! Tests the limits of `docs/reference/limits.md`. Large replies use bounded memory and block no other request. A
//! request over a limit is refused. A cancelled call is counted and does not affect other calls.

use std::time::Duration;

use dkv::api::messages::{
    DeleteRangeRequest, MemberAddRequest, PutResponse, RangeRequest, RangeResponse, Request, SortOrder,
    SortTarget, TxnRequest, TxnResponse,
};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Code;

use crate::kit::grpc::{ask, assert_refused, begin, call_kv, http_request};
use crate::kit::requests::{fill, prefix, put, txn};
use crate::kit::{Member, eventually_async, free_port, http};

const MIB: usize = 1 << 20;

#[tokio::test]
async fn concurrent_lists_take_little_memory() {
    let member = Member::in_memory("");
    fill(&member.connect().await, "k", 24, MIB).await;
    let lists = async {
        let mut lists = JoinSet::new();
        for order in [SortOrder::None, SortOrder::Descend].repeat(4) {
            let channel = member.connect().await;
            let list = RangeRequest { sort_order: order.into(), ..prefix("k") };
            lists.spawn(async move { ask(&channel, "KV/Range", &list).await.expect("the keys are listed") });
        }
        assert!(lists.join_all().await.iter().all(|length| *length > 24 * MIB));
    };
    member.within_mib(48, lists).await;
}

#[tokio::test]
async fn long_ranges_are_filtered_sorted_and_limited_correctly() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    fill(&channel, "k", 3000, 40).await;
    let read = async |request| {
        call_kv::<_, RangeResponse>(channel.clone(), "Range", request).await.expect("the read succeeds")
    };
    let all = read(prefix("k")).await.kvs;
    assert!(all.iter().map(|kv| kv.key.clone()).eq((0..3000).map(|at| format!("k/{at:05}").into_bytes())));
    assert!(all.iter().all(|kv| kv.value == [b'v'; 40]));

    let late = read(RangeRequest { min_mod_revision: all[2560].mod_revision, limit: 9, ..prefix("k") }).await;
    assert_eq!((&late.kvs[..], late.more, late.count), (&all[2560..2569], true, 3000));

    let sort_order = SortOrder::Descend.into();
    let sort_target = SortTarget::Mod.into();
    let newest = read(RangeRequest { sort_order, sort_target, limit: 700, ..prefix("k") }).await;
    let mut expected = all;
    expected.sort_by_key(|kv| -kv.mod_revision);
    assert_eq!((&newest.kvs[..], newest.more), (&expected[..700], true));
}

#[tokio::test]
#[ignore = "gate"]
async fn clients_that_stop_reading_block_nobody() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    fill(&channel, "big", 4, MIB).await;
    fill(&channel, "small", 2000, 8).await;
    let stall = async {
        // Together they request 4 GiB, and hold all of the member's memory for reply chunks.
        let mut stalled = Vec::new();
        for _ in 0..10 {
            let frozen = member.connect().await;
            for _ in 0..100 {
                stalled.push(begin(frozen.clone(), http_request("KV/Range", &prefix("big"))).await);
            }
        }
        ask(&channel, "KV/Range", &RangeRequest { limit: 1, ..prefix("small") })
            .await
            .expect("the read succeeds");
        assert!(ask(&channel, "KV/Range", &prefix("big")).await.expect("the read succeeds") > 4 * MIB);
        let ended = member.metric_sum(&["grpc_server_handled_total", "\"Range\""]);
        assert_eq!(ended, Some(2), "no stalled reply had to end first");
    };
    member.within_mib(160, stall).await;
}

#[tokio::test]
async fn stalled_replies_give_up_their_reservations() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    fill(&channel, "k", 1, MIB).await;
    let large = txn(vec![Request::Range(prefix("k")); 60].into_iter().chain([Request::Put(put("x", 1))]));
    let mut stalled = Vec::new();
    for _ in 0..4 {
        stalled.push(begin(member.connect().await, http_request("KV/Txn", &large)).await);
    }
    assert!(
        ask(&channel, "KV/Txn", &large).await.expect("the request gets the memory of the stalled replies")
            > 60 * MIB
    );
    member
        .await_metric_sum(&["grpc_server_handled_total", "\"Txn\"", "Unavailable"], |count| count > 0)
        .await;
}

#[tokio::test]
#[ignore = "gate"]
async fn requests_past_a_limit_are_refused_and_change_nothing() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    fill(&channel, "k", 65, MIB).await;
    fill(&channel, "tiny", 1000, 1).await;
    let applied_index = || member.metric_sum(&["etcd_server_proposals_applied_total"]);
    let before = applied_index();
    let ranges = |name, count| vec![Request::Range(prefix(name)); count];
    let refusals = async {
        let send = async |request: TxnRequest| ask(&channel, "KV/Txn", &request).await;
        let invalid = Code::InvalidArgument;
        let exhausted = Code::ResourceExhausted;
        assert_refused(
            ask(&channel, "KV/Put", &put("x", 3 * MIB / 2)).await,
            invalid,
            "request is too large",
        );
        assert_refused(send(txn(ranges("k", 129))).await, invalid, "too many operations");

        assert_refused(send(txn(ranges("k", 128))).await, exhausted, "the limit is 2147483647");
        let many_keys = txn(vec![Request::Txn(txn(ranges("tiny", 64))); 64]);
        assert_refused(send(many_keys).await, exhausted, "at most 1677721 keys");

        let RangeRequest { key, range_end, .. } = prefix("k");
        let delete = DeleteRangeRequest { key, range_end, prev_kv: true };
        assert_refused(ask(&channel, "KV/DeleteRange", &delete).await, exhausted, "nothing was written");
        let stored = txn(ranges("k", 127).into_iter().chain([Request::Put(put("x", 1))]));
        assert_refused(send(stored).await, exhausted, "nothing was written");
        let own = txn([Request::Put(put("new/a", MIB))].into_iter().chain(ranges("new", 127)));
        assert_refused(send(own).await, exhausted, "nothing was written");
    };
    member.within_mib(64, refusals).await;
    assert_eq!(applied_index(), before);

    let page = Request::Range(RangeRequest { limit: 2, ..prefix("k") });
    let within = call_kv::<_, TxnResponse>(channel, "Txn", txn([page, Request::Put(put("x", 1))])).await;
    assert_eq!(within.expect("a limit keeps the reply small").responses.len(), 2);
}

#[tokio::test]
async fn cancelled_calls_leave_the_connection_open() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    ask(&channel, "KV/Put", &put("k", 1)).await.expect("the write succeeds");
    member.signal("-STOP");
    let mut reads = JoinSet::new();
    for _ in 0..200 {
        let read = call_kv::<_, RangeResponse>(channel.clone(), "Range", prefix("k"));
        reads.spawn(timeout(Duration::from_millis(300), read));
    }
    assert!(reads.join_all().await.iter().all(Result::is_err));
    // The put is larger than all the cancellations, so the length of the socket's queue shows its arrival.
    const VALUE_BYTES: usize = 8000;
    let unread_bytes = || member.unread_bytes().iter().sum::<usize>();
    let before = unread_bytes();
    let write = tokio::spawn(call_kv::<_, PutResponse>(channel, "Put", put("k", VALUE_BYTES)));
    eventually_async("the put in the member's socket", async || unread_bytes() >= before + VALUE_BYTES).await;
    member.signal("-CONT");
    write.await.expect("the task does not panic").expect("the put is answered");
}

#[tokio::test]
async fn calls_that_time_out_or_are_cancelled_are_counted() {
    let member = Member::in_memory(&format!(",b=127.0.0.1:{}", free_port()));
    let channel = member.connect().await;
    let handled = |code| ["grpc_server_handled_total", "\"Put\"", code];
    assert_eq!(member.metric_sum(&handled("DeadlineExceeded")), Some(0));
    assert_eq!(member.metric_sum(&["grpc_server_started_total", "Snapshot", "server_stream"]), Some(0));

    // tonic would enforce the deadline itself, so this request goes over HTTP/1.
    let headers = "content-type: application/grpc\r\ngrpc-timeout: 500m\r\n";
    let response = http(member.port(), "POST /etcdserverpb.KV/Put", headers, "\0\0\0\0\x03\x0a\x01k");
    assert!(response.head.contains("grpc-status: 4\r\n"), "{}", response.head);
    // The call has ended when its body has.
    response.text();
    assert_eq!(member.metric_sum(&handled("DeadlineExceeded")), Some(1));

    let write = tokio::spawn(call_kv::<_, PutResponse>(channel.clone(), "Put", put("k", 1)));
    member.await_metric_sum(&["etcd_server_proposals_pending"], |count| count == 1).await;
    write.abort();
    member.await_metric_sum(&handled("Canceled"), |count| count == 1).await;
    assert_eq!(member.metric_sum(&["etcd_server_proposals_failed_total"]), Some(2));
    member.await_metric_sum(&["etcd_network_peer_sent_failures_total"], |count| count > 0).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn a_cluster_has_at_most_126_members() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    ask(&channel, "KV/Put", &put("k", 1)).await.expect("the write succeeds");
    // The learners never start. Their addresses are on loopback, at a port that this test owns.
    let port = free_port();
    let add = async |host: u8| {
        let learner =
            MemberAddRequest { peer_urls: vec![format!("http://127.0.0.{host}:{port}")], is_learner: true };
        ask(&channel, "Cluster/MemberAdd", &learner).await
    };
    for host in 1..=125 {
        add(host).await.expect("there is room");
    }
    assert_refused(add(126).await, Code::ResourceExhausted, "at most 126 members");
}
