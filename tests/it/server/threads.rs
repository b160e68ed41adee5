//! Clients on different worker threads see one store, and `--threads` refuses what cannot work.

use std::fs;
use std::process::Stdio;

use dkv::api::messages::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::client::GrpcService;

use crate::kit::grpc::call_kv;
use crate::kit::programs::program;
use crate::kit::{Member, Scratch, dkv, free_address, serve_command};

const WORKERS: usize = 5;

/// How often each thread whose name begins with `prefix` has gone to sleep.
fn sleeps(member: &Member, prefix: &str) -> Vec<u64> {
    let threads = fs::read_dir(format!("/proc/{}/task", member.process.id())).expect("the member runs");
    let statuses = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok());
    let count = |status: String| {
        status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok())
    };
    statuses.filter(|status| status.starts_with(&format!("Name:\t{prefix}"))).filter_map(count).collect()
}

#[tokio::test]
async fn a_write_on_one_worker_is_visible_on_every_other() {
    let mut command = dkv(&["serve", &format!("--threads={WORKERS}")]);
    command.stderr(Stdio::null());
    let member = Member::launch_in_memory(&mut command, "").ready();
    let mut channels = Vec::new();
    let mut clients = JoinSet::new();
    for _ in 0..2 * WORKERS {
        channels.push(member.connect().await);
    }
    for client in 0..channels.len() {
        let channels = channels.clone();
        let key = vec![client as u8];
        clients.spawn(async move {
            for round in 0..100 {
                let put = PutRequest { key: key.clone(), value: vec![round], ..PutRequest::default() };
                let _: PutResponse =
                    call_kv(channels[client].clone(), "Put", put).await.expect("the put succeeds");
                let get =
                    RangeRequest { key: key.clone(), serializable: round >= 50, ..RangeRequest::default() };
                let other = channels[usize::from(round) % channels.len()].clone();
                let found: RangeResponse = call_kv(other, "Range", get).await.expect("the read succeeds");
                assert_eq!(found.kvs[0].value, [round]);
            }
        });
    }
    clients.join_all().await;
    let workers = sleeps(&member, "worker-");
    assert!(
        workers.len() == WORKERS && workers.iter().all(|count| *count > 20),
        "a worker was idle: {workers:?}"
    );
}

/// `dkv doctor` silently skips its comparison of clocks without this header.
#[tokio::test]
async fn a_grpc_response_has_a_date() {
    let member = Member::in_memory("");
    let mut channel = member.connect().await;
    std::future::poll_fn(|context| channel.poll_ready(context)).await.expect("the member listens");
    let request =
        http::Request::post("/etcdserverpb.Maintenance/Status").header("content-type", "application/grpc");
    let request = request.body(Body::new("\0".repeat(5))).expect("the request is valid");
    assert!(channel.call(request).await.expect("the member answers").headers().contains_key("date"));
}

#[test]
fn impossible_thread_counts_are_refused_before_anything_is_written() {
    let scratch = Scratch::new("thread-counts");
    for (threads, code, reason) in [("0", 2, "1..=256"), ("257", 2, "1..=256"), ("17", 1, "limit allows 16")]
    {
        let member = serve_command(scratch.path(), &free_address(), &free_address());
        let mut shell = program("sh");
        shell
            .args(["-c", "ulimit -n 256 && exec \"$@\"", "sh"])
            .arg(member.get_program())
            .args(member.get_args());
        let output =
            shell.args(["--threads", threads]).current_dir(scratch.path()).output().expect("dkv runs");
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && log.contains(reason), "{}: {log}", output.status);
    }
    assert_eq!(fs::read_dir(scratch.path()).expect("the directory exists").count(), 0);
}
