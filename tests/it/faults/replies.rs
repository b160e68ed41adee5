//! Tests the limits of `docs/reference/limits.md`. Large replies use bounded memory and block no other request. A
//! request over a limit is refused. A cancelled call is counted and does not affect other calls.

use std::fs;
use std::future::poll_fn;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dkv::api::messages::{
    DeleteRangeRequest, MemberAddRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, Request,
    RequestOp, SortOrder, SortTarget, TxnRequest, TxnResponse,
};
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost::bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::etcd::call;
use crate::etcd::servers::{new_directory, wait_for};
use crate::programs::kill;
use crate::server::{free_port, succeed};

const MIB: usize = 1 << 20;

/// One member, which runs until it is dropped.
pub(super) struct Member {
    pub(super) process: Child,
    directory: PathBuf,
    pub(super) address: String,
}

impl Member {
    /// `others` lists further members of its cluster, which never start.
    pub(super) fn start(others: &str) -> Member {
        let mut dkv = Command::new(env!("CARGO_BIN_EXE_dkv"));
        dkv.arg("serve").stderr(Stdio::null());
        Member::spawn(dkv, others)
    }

    /// Like [`Member::start`], with a command that runs `dkv serve`.
    pub(super) fn spawn(mut dkv: Command, others: &str) -> Member {
        let directory = new_directory("replies");
        let address = format!("127.0.0.1:{}", free_port());
        let cluster = format!("a=127.0.0.1:{}{others}", free_port());
        dkv.args(["--name=a", "--initial-cluster", &cluster, "--listen-client-urls", &address]);
        let mut process =
            dkv.arg("--data-dir").arg(&directory).stdout(Stdio::piped()).spawn().expect("dkv starts");
        wait_for("serves clients on", process.stdout.take().expect("it is piped"));
        Member { process, directory, address }
    }

    /// A new connection. A reply that nobody reads stalls after 64 KiB.
    pub(super) async fn connect(&self) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.address)).expect("the URL is valid");
        let endpoint = endpoint.initial_stream_window_size(64 << 10).initial_connection_window_size(1 << 30);
        endpoint.connect().await.expect("the member listens")
    }

    fn peak_mib(&self) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id())).expect("it runs");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
        peak.and_then(|kib| kib.parse::<usize>().ok()).expect("Linux reports the peak") >> 10
    }

    /// Checks that `work` raises the member's peak memory by at most `mib`.
    pub(super) async fn within_mib(&self, mib: usize, work: impl Future<Output = ()>) {
        // This resets the peak to the current size, where the kernel allows it.
        drop(fs::write(format!("/proc/{}/clear_refs", self.process.id()), "5"));
        let before = self.peak_mib();
        work.await;
        let after = self.peak_mib();
        assert!(after <= before + mib, "the peak rose from {before} to {after} MiB");
    }

    fn signal(&self, name: &str) {
        succeed(kill().args([name, &self.process.id().to_string()]));
    }

    /// The sum of the samples whose line contains all of `parts`, if there are any.
    pub(super) fn metric(&self, parts: &[&str]) -> Option<u64> {
        let mut stream = TcpStream::connect(&self.address).expect("it listens");
        let mut page = String::new();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("it reads");
        stream.read_to_string(&mut page).expect("it answers");
        let lines = page.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).reduce(|a, b| a + b)
    }

    pub(super) async fn wait_for_metric(&self, parts: &[&str], is_reached: impl Fn(u64) -> bool) {
        let reached = async {
            while !self.metric(parts).is_some_and(&is_reached) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let waited = timeout(Duration::from_secs(60), reached).await;
        assert!(waited.is_ok(), "{parts:?} stays at {:?}", self.metric(parts));
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
        drop(fs::remove_dir_all(&self.directory));
    }
}

pub(super) fn http_request(method: &str, message: &impl Message) -> http::Request<Body> {
    let length = u32::try_from(message.encoded_len()).expect("the request is short").to_be_bytes();
    let body = Full::new(Bytes::from([&[0][..], &length, &message.encode_to_vec()].concat()));
    let request = http::Request::post(format!("/etcdserverpb.{method}"));
    request.header("content-type", "application/grpc").body(Body::new(body)).expect("the request is valid")
}

/// Sends a request and waits for the beginning of its response.
pub(super) async fn begin(mut channel: Channel, request: http::Request<Body>) -> http::Response<Body> {
    poll_fn(|context| channel.poll_ready(context)).await.expect("the connection is open");
    channel.call(request).await.expect("the connection stays open")
}

/// Reads a response without keeping it, and returns its length.
pub(super) async fn drain(response: http::Response<Body>) -> Result<usize, Status> {
    let mut status = Status::from_header_map(response.headers());
    let mut length = 0;
    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        let frame = frame?;
        length += frame.data_ref().map_or(0, Bytes::len);
        status = status.or(frame.trailers_ref().and_then(Status::from_header_map));
    }
    let status = status.expect("every response has a status");
    if status.code() == Code::Ok { Ok(length) } else { Err(status) }
}

pub(super) async fn ask(channel: &Channel, method: &str, message: &impl Message) -> Result<usize, Status> {
    drain(begin(channel.clone(), http_request(method, message)).await).await
}

#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, Status>, code: Code, text: &str) {
    let status = outcome.expect_err("the request is refused");
    assert!(status.code() == code && status.message().contains(text), "{status}");
}

pub(crate) fn put(key: &str, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes], ..PutRequest::default() }
}

pub(crate) fn prefix(name: &str) -> RangeRequest {
    RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        ..RangeRequest::default()
    }
}

pub(crate) fn txn(steps: impl IntoIterator<Item = Request>) -> TxnRequest {
    let success = steps.into_iter().map(|step| RequestOp { request: Some(step) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

pub(super) async fn fill(channel: &Channel, name: &str, count: usize, value_bytes: usize) {
    let puts: Vec<_> =
        (0..count).map(|at| Request::Put(put(&format!("{name}/{at:05}"), value_bytes))).collect();
    for puts in puts.chunks((MIB / value_bytes).min(128)) {
        ask(channel, "KV/Txn", &txn(puts.to_vec())).await.expect("the keys are written");
    }
}

#[tokio::test]
async fn concurrent_lists_take_little_memory() {
    let member = Member::start("");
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
    let member = Member::start("");
    let channel = member.connect().await;
    fill(&channel, "k", 3000, 40).await;
    let read =
        async |request| call::<_, RangeResponse>(channel.clone(), "Range", request).await.expect("it reads");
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
#[ignore = "slow"]
async fn clients_that_stop_reading_block_nobody() {
    let member = Member::start("");
    let channel = member.connect().await;
    fill(&channel, "big", 4, MIB).await;
    fill(&channel, "small", 2000, 8).await;
    let stall = async {
        // Together they ask for 4 GiB, and hold all of the member's memory for pieces.
        let mut stalled = Vec::new();
        for _ in 0..10 {
            let frozen = member.connect().await;
            for _ in 0..100 {
                stalled.push(begin(frozen.clone(), http_request("KV/Range", &prefix("big"))).await);
            }
        }
        ask(&channel, "KV/Range", &RangeRequest { limit: 1, ..prefix("small") }).await.expect("it reads");
        assert!(ask(&channel, "KV/Range", &prefix("big")).await.expect("it reads") > 4 * MIB);
        let ended = member.metric(&["grpc_server_handled_total", "\"Range\""]);
        assert_eq!(ended, Some(2), "no stalled reply had to end first");
    };
    member.within_mib(160, stall).await;
}

#[tokio::test]
async fn stalled_replies_give_up_their_reservations() {
    let member = Member::start("");
    let channel = member.connect().await;
    fill(&channel, "k", 1, MIB).await;
    let large = txn(vec![Request::Range(prefix("k")); 60].into_iter().chain([Request::Put(put("x", 1))]));
    let mut stalled = Vec::new();
    for _ in 0..4 {
        stalled.push(begin(member.connect().await, http_request("KV/Txn", &large)).await);
    }
    assert!(ask(&channel, "KV/Txn", &large).await.expect("it gets their memory") > 60 * MIB);
    member.wait_for_metric(&["grpc_server_handled_total", "\"Txn\"", "Unavailable"], |count| count > 0).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn requests_past_a_limit_are_refused_and_change_nothing() {
    let member = Member::start("");
    let channel = member.connect().await;
    fill(&channel, "k", 65, MIB).await;
    fill(&channel, "tiny", 1000, 1).await;
    let applied_index = || member.metric(&["etcd_server_proposals_applied_total"]);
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
    let within = call::<_, TxnResponse>(channel, "Txn", txn([page, Request::Put(put("x", 1))])).await;
    assert_eq!(within.expect("a limit keeps the reply small").responses.len(), 2);
}

#[tokio::test]
async fn cancelled_calls_leave_the_connection_open() {
    let member = Member::start("");
    let channel = member.connect().await;
    ask(&channel, "KV/Put", &put("k", 1)).await.expect("it writes");
    member.signal("-STOP");
    let mut reads = JoinSet::new();
    for _ in 0..200 {
        let read = call::<_, RangeResponse>(channel.clone(), "Range", prefix("k"));
        reads.spawn(timeout(Duration::from_millis(300), read));
    }
    assert!(reads.join_all().await.iter().all(Result::is_err));
    let write = tokio::spawn(call::<_, PutResponse>(channel, "Put", put("k", 2)));
    sleep(Duration::from_millis(100)).await;
    member.signal("-CONT");
    write.await.expect("it does not panic").expect("the put is answered");
}

#[tokio::test]
async fn calls_that_time_out_or_are_cancelled_are_counted() {
    let member = Member::start(&format!(",b=127.0.0.1:{}", free_port()));
    let channel = member.connect().await;
    let handled = |code| ["grpc_server_handled_total", "\"Put\"", code];
    assert_eq!(member.metric(&handled("DeadlineExceeded")), Some(0));
    assert_eq!(member.metric(&["grpc_server_started_total", "Snapshot", "server_stream"]), Some(0));

    // tonic would enforce the deadline itself, so this request goes over HTTP/1.
    let mut stream = TcpStream::connect(&member.address).expect("it listens");
    let head = "POST /etcdserverpb.KV/Put HTTP/1.0\r\ncontent-type: application/grpc\r\ngrpc-timeout: 500m";
    write!(stream, "{head}\r\ncontent-length: 8\r\n\r\n\0\0\0\0\x03\x0a\x01k").expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it answers");
    assert!(response.contains("grpc-status: 4\r\n"), "{response}");
    assert_eq!(member.metric(&handled("DeadlineExceeded")), Some(1));

    let write = tokio::spawn(call::<_, PutResponse>(channel.clone(), "Put", put("k", 1)));
    member.wait_for_metric(&["etcd_server_proposals_pending"], |count| count == 1).await;
    write.abort();
    member.wait_for_metric(&handled("Canceled"), |count| count == 1).await;
    assert_eq!(member.metric(&["etcd_server_proposals_failed_total"]), Some(2));
    member.wait_for_metric(&["etcd_network_peer_sent_failures_total"], |count| count > 0).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_cluster_has_at_most_126_members() {
    let member = Member::start("");
    let channel = member.connect().await;
    ask(&channel, "KV/Put", &put("k", 1)).await.expect("it writes");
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
