//! Tests the limits of `docs/reference/limits.md` on the work that a request causes, and on connections.

use std::fs::{self, File};
use std::io::{Read, Write};

use dkv::api::messages::{
    Compare, CompareResult, DeleteRangeRequest, MemberAddRequest, MemberUpdateRequest, RangeRequest, Request,
    RequestOp, TxnRequest,
};
use http_body_util::Full;
use prost::Message;
use prost::bytes::Bytes;
use tonic::Code;
use tonic::body::Body;

use crate::kit::grpc::{ask, assert_refused, begin, drain, http_request};
use crate::kit::http2::{await_frame, connect_http2, frame};
use crate::kit::programs::program;
use crate::kit::requests::{fill, prefix, put, txn};
use crate::kit::{
    Member, Scratch, connect, dkv_path, eventually, free_address, free_port, port_of, try_http,
};

fn count(name: &str) -> Request {
    Request::Range(RangeRequest { count_only: true, ..prefix(name) })
}

/// 63 transactions of 64 operations each.
fn nested(step: Request) -> Vec<Request> {
    vec![Request::Txn(txn(vec![step; 64])); 63]
}

fn with_put(steps: Vec<Request>) -> TxnRequest {
    txn(steps.into_iter().chain([Request::Put(put("x", 1))]))
}

#[tokio::test]
#[ignore = "gate"]
async fn a_write_that_visits_keys_too_often_is_not_proposed() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    fill(&channel, "k", 10_000, 1).await;
    let send = async |request: TxnRequest| ask(&channel, "KV/Txn", &request).await;
    let applied_index = || member.metric_sum(&["etcd_server_proposals_applied_total"]);
    let before = applied_index();

    let RangeRequest { key, range_end, .. } = prefix("k");
    let compare = Compare { key: key.clone(), range_end: range_end.clone(), ..Compare::default() };
    let compares = TxnRequest { compare: vec![compare.clone(); 64], ..TxnRequest::default() };
    let delete = Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false });
    let puts = |group| txn((0..64).map(|at| Request::Put(put(&format!("new/{group}/{at}"), 1))));
    let own_puts =
        (0..32).map(|group| Request::Txn(puts(group))).chain(nested(count("new")).into_iter().take(32));
    for request in [
        with_put(nested(count("k"))),
        with_put(nested(Request::Range(RangeRequest { limit: 1, ..prefix("k") }))),
        with_put(vec![Request::Txn(compares); 2]),
        TxnRequest { compare: vec![compare; 128], ..with_put(vec![]) },
        TxnRequest { failure: txn(vec![delete; 128]).success, ..TxnRequest::default() },
        txn(own_puts),
        with_put(vec![count("k"); 104]),
    ] {
        assert_refused(send(request).await, Code::ResourceExhausted, "ranges of this transaction overlap");
    }
    assert_eq!(applied_index(), before);

    send(with_put(vec![count("k"); 103]))
        .await
        .expect("the transaction makes exactly 1,000,000 extra visits");
    send(with_put(nested(count("empty")))).await.expect("the ranges hold no keys");
}

#[tokio::test]
#[ignore = "gate"]
async fn a_long_read_only_transaction_blocks_no_other_request() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    fill(&channel, "k", 30_000, 1).await;
    let calls =
        |metric| member.metric_sum(&[metric, "\"Txn\""]).expect("the keys were written in transactions");
    let before = calls("grpc_server_handled_total");
    // The compare holds for every key, so it walks the whole range.
    let RangeRequest { key, range_end, .. } = prefix("k");
    let exists = Compare { key, range_end, result: CompareResult::Greater.into(), ..Compare::default() };
    let compares = Request::Txn(TxnRequest { compare: vec![exists; 64], ..TxnRequest::default() });
    let _long = tokio::spawn(begin(channel.clone(), http_request("KV/Txn", &txn(vec![compares; 63]))));
    member.await_metric_sum(&["grpc_server_started_total", "\"Txn\""], |started| started > before).await;
    for _ in 0..5 {
        ask(&channel, "KV/Put", &put("x", 1)).await.expect("the write succeeds");
        ask(&channel, "KV/Range", &prefix("x")).await.expect("the read succeeds");
    }
    assert_eq!(calls("grpc_server_handled_total"), before, "the transaction still runs");
}

/// Encodes a length-delimited field.
fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let mut encoded = vec![number << 3 | 2];
    prost::encode_length_delimiter(content.len(), &mut encoded).expect("a vector grows");
    [&encoded, content].concat()
}

#[tokio::test]
async fn long_lists_are_refused_before_they_are_decoded() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    ask(&channel, "KV/Put", &put("k", 1)).await.expect("the write succeeds");
    let send = async |encoded: Vec<u8>| {
        let length = u32::try_from(encoded.len()).expect("the request is short").to_be_bytes();
        let body = Body::new(Full::new(Bytes::from([&[0][..], &length, &encoded].concat())));
        drain(begin(channel.clone(), http_request("KV/Txn", &()).map(|_| body)).await).await
    };
    let empty = |number, count| field(number, &[]).repeat(count);
    let nest = |txn: Vec<u8>| field(2, &field(4, &txn));
    let refusals = async {
        for encoded in [
            empty(1, 780_000),
            empty(2, 780_000),
            empty(3, 780_000),
            nest(empty(2, 780_000)),
            nest(nest(empty(1, 780_000))),
            nest(nest(empty(2, 100)).repeat(80)).repeat(80),
            // Protobuf merges the repetitions of a field that is not a list.
            field(2, &field(4, &empty(2, 50)).repeat(15_000)),
        ] {
            assert_refused(send(encoded).await, Code::InvalidArgument, "too many operations");
        }
        // The operation ends after the length of its transaction.
        let overrun = [&[2 << 3 | 2, 4][..], &field(4, &empty(2, 780_000))].concat();
        assert_refused(send(overrun).await, Code::Internal, "malformed");
        let deep = (0..5000).fold(Vec::new(), |txn, _| nest(txn));
        assert_refused(send(deep).await, Code::InvalidArgument, "too many operations");
    };
    member.within_mib(32, refusals).await;

    let peer_urls = vec![format!("http://127.0.0.1:{}", free_port()); 129];
    let add = MemberAddRequest { peer_urls: peer_urls.clone(), is_learner: true };
    assert_refused(ask(&channel, "Cluster/MemberAdd", &add).await, Code::InvalidArgument, "URLs are invalid");
    let update = ask(&channel, "Cluster/MemberUpdate", &MemberUpdateRequest { id: 1, peer_urls }).await;
    assert_refused(update, Code::InvalidArgument, "URLs are invalid");

    let full = |step| {
        let steps = vec![RequestOp { request: Some(step) }; 64];
        let compare = vec![Compare { key: "k".into(), ..Compare::default() }; 64];
        TxnRequest { compare, success: steps.clone(), failure: steps }
    };
    let read = Request::Range(RangeRequest { key: "k".into(), ..RangeRequest::default() });
    send(full(Request::Txn(full(read))).encode_to_vec()).await.expect("the largest transaction is valid");
}

/// Sends `request`, and returns what arrives until the connection ends.
fn exchange(address: &str, request: &[u8]) -> String {
    let mut stream = connect(port_of(address));
    let mut response = String::new();
    drop(stream.write_all(request).and_then(|()| stream.read_to_string(&mut response)));
    response
}

#[test]
fn metrics_ports_have_their_own_connection_limit_and_refusals_are_logged() {
    let logs = Scratch::in_memory("limits");
    let metrics = free_address();
    let mut dkv = program("sh");
    dkv.args(["-c", "ulimit -n 400 && exec \"$@\"", "sh", dkv_path(), "serve"]);
    dkv.arg(format!("--listen-metrics-urls=http://{metrics}"));
    dkv.stderr(File::create(logs.join("stderr")).expect("the file is created"));
    let member = Member::launch_in_memory(&mut dkv, "");
    let open_all = |address| (0..220).filter_map(|_| connect_http2(address)).collect::<Vec<_>>();

    let clients = open_all(&member.address);
    assert_eq!(clients.len(), 200);
    let probes = open_all(&metrics);
    assert_eq!(probes.len(), 50);
    drop(probes);
    let is_served = || try_http(port_of(&metrics), "GET /livez", "", "").is_some_and(|it| it.status == 200);
    let logged =
        |text| fs::read_to_string(logs.join("stderr")).expect("the log is readable").matches(text).count();
    let texts = ["limit of 200 client connections", "limit of 50 metrics connections"];
    eventually("a served probe", is_served);
    eventually("a log line for each limit", || texts.iter().all(|text| logged(text) > 0));
    assert!(texts.iter().all(|text| logged(text) < 20), "not every refusal is logged");
    let page = eventually("the metrics", || try_http(port_of(&metrics), "GET /metrics", "", "")).text();
    let prefix = "dkv_client_connections_closed_total{reason=\"connection_limit\"} ";
    let counted = page.lines().find_map(|line| line.strip_prefix(prefix)?.parse::<u64>().ok());
    assert!(counted >= Some(20 + 170), "every refusal is counted: {counted:?}");
}

#[test]
fn a_connection_has_at_most_2304_streams() {
    const HEADERS: u8 = 1;
    const END_HEADERS: u8 = 4;
    const RST_STREAM: u8 = 3;
    const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
    let member = Member::in_memory("");
    let mut connection = connect_http2(&member.address).expect("the member accepts the connection");
    // HPACK for the method POST, the scheme http, the path and the content type. No call sends its message.
    let headers = b"\x83\x86\x04\x14/etcdserverpb.KV/Put\x0f\x10\x10application/grpc";
    let calls: Vec<_> =
        (0..2305).flat_map(|call| frame(HEADERS, END_HEADERS, 2 * call + 1, headers)).collect();
    connection.write_all(&calls).expect("the member reads the request");
    let reset = await_frame(&mut connection, RST_STREAM).expect("the connection stays open");
    assert_eq!(reset, (2 * 2304 + 1, REFUSED_STREAM.to_vec()));
}

#[tokio::test]
async fn headers_have_at_most_16_kib() {
    let member = Member::in_memory("");
    let channel = member.connect().await;
    for (kib, status) in [(15, 200), (17, 431)] {
        let mut request = http_request("KV/Put", &put("k", 1));
        request
            .headers_mut()
            .insert("padding", "x".repeat(kib << 10).parse().expect("the header value is valid"));
        assert_eq!(begin(channel.clone(), request).await.status(), status);
    }

    let mut head = b"GET /version HTTP/1.0\r\npadding: ".to_vec();
    head.resize(15 << 10, b'x');
    assert!(exchange(&member.address, &[&head[..], b"\r\n\r\n"].concat()).contains(" 200 "));
    head.resize(16 << 10, b'x');
    assert!(exchange(&member.address, &head).contains(" 431 "));
}
