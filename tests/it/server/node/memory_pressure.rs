//! A member follows the limits of its cgroup, and sheds work near them.
//!
//! The cgroup here is a directory that the test writes, so nothing enforces its limits. `tests/memory` uses a real one.

use std::fs;
use std::io::Write;
use std::net::TcpStream;

use dkv::api::messages::{DeleteRangeRequest, RangeRequest, Request};
use dkv::api::proto::LeaseGrantRequest;
use prost::Message;
use tonic::Code;

use crate::kit::grpc::{ask, assert_refused, begin, drain, http_request};
use crate::kit::http2::{await_frame, connect_http2, frame};
use crate::kit::programs::{has_all, program, skip};
use crate::kit::requests::{fill, prefix, put, txn};
use crate::kit::{Member, Scratch, dkv, eventually, free_address};

const MIB: u64 = 1 << 20;
const QUOTA: &str = "etcd_server_quota_backend_bytes";

/// The files of a cgroup, and the directory of the member that reads them.
struct Cgroup {
    scratch: Scratch,
    peers: String,
}

impl Cgroup {
    /// Skips the test if it may not have mounts of its own.
    fn new(name: &str) -> Option<Cgroup> {
        if !has_all(&["unshare", "mount"]) {
            return None;
        }
        if !program("unshare").args(["--mount", "true"]).output().expect("unshare runs").status.success() {
            skip("needs root, to replace the files of a cgroup");
            return None;
        }
        let scratch = Scratch::new(name);
        fs::create_dir(scratch.join("cgroup")).expect("the disk works");
        fs::write(scratch.join("membership"), "0::/\n").expect("the disk works");
        Some(Cgroup { scratch, peers: free_address() })
    }

    fn set(&self, file: &str, mib: u64) {
        let new = self.scratch.join("new");
        fs::write(&new, (mib * MIB).to_string()).expect("the disk works");
        fs::rename(new, self.scratch.join("cgroup").join(file)).expect("the disk works");
    }

    fn start(&self, flags: &[&str]) -> Member {
        let script =
            r#"mount --bind cgroup /sys/fs/cgroup && mount --bind membership /proc/$$/cgroup && exec "$@""#;
        let address = free_address();
        let mut serve = program("unshare");
        serve.args(["--mount", "sh", "-c", script, "sh"]).arg(dkv(&[]).get_program());
        serve.args(["serve", "--listen-client-urls", &address, "--initial-advertise-peer-urls", &self.peers]);
        Member::launch(serve.args(flags).current_dir(self.scratch.path()), address).ready()
    }
}

/// Writes 30 MB of history, of which the oldest revision is 2.
async fn write_history(member: &Member) {
    let channel = member.connect().await;
    for _ in 0..31 {
        ask(&channel, "KV/Put", &put("k", 1_000_000)).await.expect("the store has space");
    }
}

async fn assert_history_is_whole(member: &Member) {
    let oldest = RangeRequest { key: "k".into(), revision: 2, ..RangeRequest::default() };
    ask(&member.connect().await, "KV/Range", &oldest).await.expect("the revision is not compacted");
}

/// Puts until that is refused, and returns how many were taken.
async fn put_until_full(member: &Member) -> usize {
    let channel = member.connect().await;
    for taken in 0..50 {
        if let Err(refusal) = ask(&channel, "KV/Put", &put("k", 1_000_000)).await {
            assert!(refusal.message().contains("database space exceeded"), "{refusal}");
            return taken;
        }
    }
    panic!("the history has given way");
}

#[test]
fn the_lowest_limit_applies_and_is_followed() {
    let Some(cgroup) = Cgroup::new("lowest-limit") else { return };
    cgroup.set("memory.max", 900);
    cgroup.set("memory.high", 600);
    let mut member = cgroup.start(&["--memory-limit=2GiB"]);
    assert_eq!((member.metric("dkv_memory_limit_bytes"), member.metric(QUOTA)), (600 * MIB, 200 * MIB));

    for (file, mib, limit_mib) in
        [("memory.max", 300, 300), ("memory.max", 3000, 600), ("memory.high", 3000, 2048)]
    {
        cgroup.set(file, mib);
        member.await_log(&format!("New plan: limit {limit_mib} MiB"));
        eventually("the new quota", || member.metric(QUOTA) == limit_mib * MIB / 3);
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn a_limit_that_falls_refuses_puts_and_keeps_the_history() {
    let Some(cgroup) = Cgroup::new("falling-limit") else { return };
    cgroup.set("memory.max", 2000);
    let flags = ["--quota-backend-bytes=0"];
    let member = cgroup.start(&flags);
    write_history(&member).await;

    // The quota falls to 64 MiB, of which history would usually get a quarter.
    cgroup.set("memory.max", 192);
    member.await_metric(QUOTA, |bytes| bytes == 64 * MIB).await;
    assert!(put_until_full(&member).await > 30);
    assert_history_is_whole(&member).await;
    assert!(member.doctor().contains("The memory limit of a member has fallen"), "{}", member.doctor());

    member.stop();
    let member = cgroup.start(&flags);
    assert_eq!(put_until_full(&member).await, 0);
    assert_history_is_whole(&member).await;

    let compaction = txn([Request::Put(put("compact_rev_key", 2))]);
    ask(&member.connect().await, "KV/Txn", &compaction).await.expect("Kubernetes can compact");

    // Once the operator has compacted, the history gives way again, so the store never fills.
    member.request(&["compact", "65"]);
    eventually("space", || member.succeeds(&["put", "k", "v"]));
    eventually("the lower limits on history", || !member.doctor().contains("quota is"));
}

#[tokio::test]
#[ignore = "gate"]
async fn a_member_that_is_short_of_memory_refuses_only_new_work() {
    let Some(cgroup) = Cgroup::new("short-of-memory") else { return };
    cgroup.set("memory.max", 256);
    let mut member = cgroup.start(&[]);
    let channel = member.connect().await;

    // A neighbour has filled the cgroup, and the member could free nothing.
    cgroup.set("memory.current", 250);
    for _ in 0..20 {
        ask(&channel, "KV/Put", &put("small", 1)).await.expect("a small member serves");
    }
    cgroup.set("memory.current", 0);
    fill(&channel, "k", 5000, 10_000).await;
    let lease = member.request(&["lease", "grant", "600", "--json"]);
    let lease: serde_json::Value = serde_json::from_str(&lease).expect("the output is JSON");
    member.await_metric("dkv_memory_used_bytes", |bytes| bytes > 64 * MIB).await;

    cgroup.set("memory.current", 250);
    member.await_log("the member is short of memory");
    let too_many = |outcome| assert_refused(outcome, Code::ResourceExhausted, "too many requests");
    too_many(ask(&channel, "KV/Put", &put("new", 1)).await);
    too_many(ask(&channel, "KV/Txn", &txn([Request::Put(put("new", 1))])).await);
    let grant = ask(&channel, "Lease/LeaseGrant", &LeaseGrantRequest { ttl: 60, id: 0 }).await;
    assert_refused(grant, Code::Unavailable, "too many requests");
    assert_eq!(
        (member.metric("dkv_memory_pressure"), member.metric("dkv_memory_refused_calls_total")),
        (2, 3)
    );
    assert!(member.doctor().contains("low memory"), "{}", member.doctor());

    let delete = DeleteRangeRequest { key: "small".into(), ..DeleteRangeRequest::default() };
    ask(&channel, "KV/Txn", &txn([Request::DeleteRange(delete)])).await.expect("a delete goes on");
    let compaction = txn([Request::Put(put("compact_rev_key", 2))]);
    ask(&channel, "KV/Txn", &compaction).await.expect("Kubernetes can compact");
    member.request(&["compact", "10"]);
    member.request(&["lease", "keep-alive", "--once", lease["id"].as_str().expect("an id is a string")]);
    member.request(&["member", "list"]);
    assert_eq!(member.request(&["get", "k/", "--prefix", "--count-only"]), "5000\n");

    cgroup.set("memory.current", 0);
    eventually("puts", || member.succeeds(&["put", "new", "v"]));
}

#[tokio::test]
#[ignore = "gate"]
async fn slow_lists_do_not_keep_a_store_each() {
    let scratch = Scratch::new("slow-lists");
    let member = Member::alone(scratch.path(), &["--memory-limit=256MiB"]);
    let writer = member.connect().await;
    let mut lists = Vec::new();
    for _ in 0..10 {
        for key in 0..75 {
            ask(&writer, "KV/Put", &put(&format!("k/{key}"), 400_000)).await.expect("writes go on");
        }
        lists.push(begin(member.connect().await, http_request("KV/Range", &prefix("k"))).await);
        assert!(member.metric("dkv_memory_used_bytes") < 256 * MIB);
    }
    assert!(member.metric("dkv_memory_ended_reads_total") > 0);
    assert!(drain(lists.remove(0)).await.is_err(), "the oldest list has ended");
    assert!(
        drain(lists.pop().expect("there are ten")).await.expect("the latest list keeps nothing") > 30_000_000
    );
}

/// Asks for a range with open windows, and reads nothing after the headers of the response.
fn stalled_reader(address: &str) -> TcpStream {
    const HEADERS: u8 = 1;
    let mut connection = connect_http2(address).expect("the member takes the connection");
    let mut headers = Vec::new();
    let fields = [(":method", "POST"), (":scheme", "http"), (":path", "/etcdserverpb.KV/Range")];
    for (name, value) in fields.into_iter().chain([("content-type", "application/grpc")]) {
        headers.extend(
            [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat(),
        );
    }
    let request = prefix("k").encode_to_vec();
    let frames = [
        frame(4, 0, 0, &[0, 4, 0x40, 0, 0, 0]),
        frame(8, 0, 0, &[0x40, 0, 0, 0]),
        frame(HEADERS, 4, 1, &headers),
        frame(0, 1, 1, &[&[0, 0, 0, 0, request.len() as u8], &request[..]].concat()),
    ];
    connection.write_all(&frames.concat()).expect("the connection is open");
    await_frame(&mut connection, HEADERS).expect("the response begins");
    connection
}

/// The unsent bytes of all sockets at a port, including those that are closed.
fn unsent_bytes(port: u16) -> u64 {
    let sockets = fs::read_to_string("/proc/net/tcp").expect("Linux lists its sockets");
    let rows = sockets.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    let own = rows.filter(|row| row[1].ends_with(&format!(":{port:04X}")));
    own.map(|row| u64::from_str_radix(&row[4][..8], 16).expect("the queue is a number")).sum()
}

#[tokio::test]
#[ignore = "gate"]
async fn clients_that_do_not_read_leave_little_in_the_kernel() {
    const CLOSED: &str = "dkv_client_connections_closed_total{reason=\"memory\"}";
    let scratch = Scratch::new("stalled-readers");
    let member = Member::alone(scratch.path(), &["--memory-limit=192MiB"]);
    let polite = member.connect().await;
    fill(&polite, "k", 1000, 10_000).await;

    // The buffers of all connections may take 32 MiB.
    let _stalled = Vec::from_iter((0..250).map(|_| stalled_reader(&member.address)));
    member.await_metric(CLOSED, |closed| closed >= 80).await;
    let unsent_bytes = unsent_bytes(member.port());
    assert!(unsent_bytes < 32 * MIB, "the sockets hold {unsent_bytes} bytes");
    ask(&polite, "KV/Put", &put("polite", 1)).await.expect("other clients are served");
}

#[tokio::test]
#[ignore = "gate"]
async fn a_store_on_disk_gets_a_smaller_cache_when_the_limit_falls() {
    let Some(cgroup) = Cgroup::new("falling-cache") else { return };
    cgroup.set("memory.max", 2000);
    let mut member = cgroup.start(&["--engine=disk"]);
    write_history(&member).await;
    cgroup.set("memory.max", 256);
    member.await_log("rewriting the store with a cache of 16 MiB");
    ask(&member.connect().await, "KV/Put", &put("k", 1)).await.expect("a store on disk has no quota");
    assert_history_is_whole(&member).await;
}
