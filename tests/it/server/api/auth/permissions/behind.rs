//! Members that start behind the permissions.
//!
//! The log has a secret, then some megabytes, and then the entry that turns authentication on. A [`Valve`] stops the
//! member's replay between the two. Every method is called before the replay and in its middle, and all must be denied.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use std::{fs, thread};

use dkv::api::messages::{RangeRequest, Request, RequestOp, TxnRequest};
use dkv::api::proto::watch_request::RequestUnion;
use dkv::api::proto::{AuthenticateRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use serde_json::{Value, json};
use tonic::Code;

use super::{connect, methods, short};
use crate::kit::connection::{Call, Connection};
use crate::kit::gateway::{PASSWORD, call, change, denies, enable, key, login};
use crate::kit::peers::SHORT_TIMEOUTS;
use crate::kit::{
    Cluster, Dkv, Member, Purpose, await_cluster, delay_async, eventually, eventually_async, free_port,
    initial_cluster, parse,
};

/// A key that the user `app` may not read.
const SECRET: &str = "secret";

/// The methods that show only the member's condition, and that it serves while it catches up.
const CONDITION: [&str; 7] = [
    "Health/Check",
    "Health/Watch",
    "Maintenance/Status",
    "Maintenance/Alarm",
    "Cluster/MemberList",
    "Diagnostics/Problems",
    "Shards/List",
];

/// The methods that can return a key without a quorum.
const LOCAL_READS: [&str; 4] = ["KV/Range", "KV/RangeStream", "KV/Txn", "Watch/Watch"];

/// What a connection may carry without credit. It is enough for heartbeats, and for the log of a meta group.
const FREE_BYTES: usize = 64 << 10;

/// The size of a read from a connection.
const STEP_BYTES: usize = 16 << 10;

/// How many more reads the connections to a member may pass on.
#[derive(Default)]
struct Credit {
    steps: Mutex<usize>,
    added: Condvar,
}

/// A proxy before a member's peer port, which passes on only as much as the test allows.
struct Valve {
    /// The port that the peers know.
    port: u16,
    /// The port on which the member listens.
    member_port: u16,
    credit: Arc<Credit>,
}

impl Valve {
    fn closed() -> Valve {
        let valve = Valve { port: free_port(), member_port: free_port(), credit: Arc::default() };
        let listener = TcpListener::bind(("127.0.0.1", valve.port)).expect("the port is free");
        let member_port = valve.member_port;
        let credit = Arc::clone(&valve.credit);
        thread::spawn(move || {
            for peer in listener.incoming().flatten() {
                drop(relay(peer, member_port, Arc::clone(&credit)));
            }
        });
        valve
    }

    fn allow(&self, steps: usize) {
        *self.credit.steps.lock().expect("no holder panics") = steps;
        self.credit.added.notify_all();
    }

    /// Passes on a little at a time, until the member has reached a goal.
    fn open_until(&self, goal: &str, is_reached: impl Fn() -> bool) {
        eventually(goal, || {
            let is_reached = is_reached();
            self.allow(if is_reached { 0 } else { 8 });
            is_reached
        });
    }

    /// The flags of the member. With this election timeout it keeps its leader, and none of its calls times out.
    fn flags(&self) -> String {
        format!("--listen-peer-urls 127.0.0.1:{} --election-timeout 600000", self.member_port)
    }
}

/// Connects a peer to the member.
fn relay(peer: TcpStream, member_port: u16, credit: Arc<Credit>) -> io::Result<()> {
    let member = TcpStream::connect(("127.0.0.1", member_port))?;
    let mut from_member = member.try_clone()?;
    let mut to_peer = peer.try_clone()?;
    thread::spawn(move || {
        drop(io::copy(&mut from_member, &mut to_peer));
        to_peer.shutdown(Shutdown::Both)
    });
    thread::spawn(move || {
        drop(pass_on(&peer, &member, &credit));
        member.shutdown(Shutdown::Both)
    });
    Ok(())
}

fn pass_on(mut peer: &TcpStream, mut member: &TcpStream, credit: &Credit) -> io::Result<()> {
    let mut buffer = vec![0; STEP_BYTES];
    let mut total_bytes = 0;
    while let count @ 1.. = peer.read(&mut buffer)? {
        total_bytes += count;
        if total_bytes > FREE_BYTES {
            let steps = credit.steps.lock().expect("no holder panics");
            *credit.added.wait_while(steps, |steps| *steps == 0).expect("no holder panics") -= 1;
        }
        member.write_all(&buffer[..count])?;
    }
    Ok(())
}

/// Writes the secret and the megabytes after it. Returns the secret's revision.
async fn write_secret(member: &Member) -> i64 {
    await_cluster([member]);
    let connection = Connection::to(member).await;
    // This keeps the secret out of the bytes that a connection carries without credit.
    connection.put("before", vec![0; 2 * FREE_BYTES]).await;
    let revision = connection.put(SECRET, "hidden").await;
    for _ in 0..6 {
        connection.put("after", vec![0; 1_000_000]).await;
    }
    revision
}

/// Calls a method with the request that comes closest to the secret. Only a watcher's reply is ever looked at.
async fn begin(connection: &Connection, path: &str) -> Call<WatchResponse> {
    let range = RangeRequest { key: SECRET.into(), serializable: true, ..RangeRequest::default() };
    match short(path) {
        "KV/Range" | "KV/RangeStream" => connection.begin(path, range).await,
        "KV/Txn" => {
            let success = vec![RequestOp { request: Some(Request::Range(range)) }];
            connection.begin(path, TxnRequest { success, ..TxnRequest::default() }).await
        }
        "Watch/Watch" => {
            let create = WatchCreateRequest { key: SECRET.into(), start_revision: 1, ..Default::default() };
            connection
                .begin(path, WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
                .await
        }
        "Auth/Authenticate" => {
            connection
                .begin(path, AuthenticateRequest { name: "old".into(), password: PASSWORD.into() })
                .await
        }
        _ => connection.begin(path, ()).await,
    }
}

/// Calls every method anonymously, and the local reads also as `app`.
async fn begin_all(member: &Member, app: &str) -> Vec<(&'static str, Call<WatchResponse>)> {
    let anonymous = connect(member, "").await;
    let app = connect(member, app).await;
    let mut calls = Vec::new();
    for path in methods().into_iter().filter(|path| !CONDITION.contains(&short(path))) {
        calls.push((path, begin(&anonymous, path).await));
        if LOCAL_READS.contains(&short(path)) {
            calls.push((path, begin(&app, path).await));
        }
    }
    await_arrival(&anonymous).await;
    await_arrival(&app).await;
    calls
}

/// Waits until the member has the earlier calls of a connection. This also shows that it answers probes.
async fn await_arrival(connection: &Connection) {
    connection.call::<()>("/grpc.health.v1.Health/Check", ()).await.expect("the member is alive");
}

fn status(member: &Member) -> Value {
    parse(&member.get("/status").text())
}

async fn assert_denied(path: &str, mut call: Call<WatchResponse>) {
    let reason = match call.try_next().await {
        Ok(reply) if short(path) == "Watch/Watch" && reply.canceled => reply.cancel_reason,
        // It needs no login, but must not answer from an old state. Its field `enabled` has the number of `watch_id`.
        Ok(reply) if short(path) == "Auth/AuthStatus" && reply.watch_id == 1 => return,
        Ok(reply) => panic!("{path} is answered: {reply:?}"),
        // A sharded cluster lacks some methods, and refuses them whoever calls.
        Err(status) if status.code() == Code::Unimplemented => return,
        Err(status) if status.message().contains("HashKV, which replaces Hash") => return,
        Err(status) => status.message().to_owned(),
    };
    let denials = ["user name is empty", "permission denied", "authentication failed"];
    assert!(denials.iter().any(|denial| reason.contains(denial)), "{path}: {reason}");
}

/// Checks a member that has started behind a closed valve.
async fn denies_every_method(member: &Member, valve: &Valve, app: &str, revision: i64) {
    let range = "/etcdserverpb.KV/Range";
    let waiting = Connection::to(member).await.with("dkv-min-revision", revision.to_string().leak());
    let mut calls = vec![(range, begin(&waiting, range).await)];
    await_arrival(&waiting).await;

    // A member that finds no leader may answer from the state that it has.
    valve.open_until("a leader", || !status(member)["leader"].is_null());
    calls.extend(begin_all(member, app).await);
    valve.open_until("the secret", || member.metric_sum(&["etcd_debugging_mvcc_keys_total"]) >= Some(2));
    calls.extend(begin_all(member, app).await);
    assert_eq!(status(member)["hash"], Value::Null);

    valve.allow(usize::MAX);
    for (path, call) in calls {
        assert_denied(path, call).await;
    }
    let mut read = key("a");
    read["serializable"] = true.into();
    eventually("a read", || call(member, app, "kv/range", &read));
}

#[tokio::test]
#[ignore = "gate"]
async fn a_late_member_of_a_sharded_cluster_denies_every_method() {
    let dkv = Dkv::new("behind-late");
    let valve = Valve::closed();
    let peers = initial_cluster(&[("a", free_port()), ("b", free_port()), ("c", valve.port)]);
    let early = ["a", "b"].map(|name| dkv.serve(name, &format!("{peers} --shards 1 {SHORT_TIMEOUTS}"), &[]));
    let revision = write_secret(&early[0]).await;
    let [_, app] = enable(&early[0]);
    let late = dkv.serve("c", &format!("{peers} --shards 1 {}", valve.flags()), &[]);
    denies_every_method(&late, &valve, &app, revision).await;
}

#[tokio::test]
#[ignore = "gate"]
async fn a_learner_denies_every_method_at_its_first_start_and_at_a_restart() {
    let dkv = Dkv::new("behind-learner");
    let valve = Valve::closed();
    let peers = [("a", free_port()), ("b", valve.port)];
    let first = dkv.serve("a", &initial_cluster(&peers[..1]), &[]);
    let revision = write_secret(&first).await;
    let [root, app] = enable(&first);
    let add = json!({ "peerURLs": [format!("http://127.0.0.1:{}", valve.port)], "isLearner": true });
    call(&first, &root, "cluster/member/add", &add).expect("root adds members");
    let flags = format!("{} --initial-cluster-state existing {}", initial_cluster(&peers), valve.flags());
    let learner = dkv.serve("b", &flags, &[]);
    denies_every_method(&learner, &valve, &app, revision).await;

    // The learner stops with authentication off, and with a user that is deleted afterwards.
    change(&first, &root, "user/add", json!({ "name": "old", "password": PASSWORD }));
    let delete_all = json!({ "key": "AA==", "range_end": "AA==" });
    call(&first, &root, "kv/deleterange", &delete_all).expect("root deletes keys");
    change(&first, &root, "disable", json!({}));
    eventually("the learner", || call(&learner, "", "kv/range", &key("a")));
    drop(learner);
    valve.allow(0);
    let revision = write_secret(&first).await;
    change(&first, "", "user/delete", json!({ "name": "old" }));
    change(&first, "", "enable", json!({}));
    let app = login(&first, "app");
    denies_every_method(&dkv.serve("b", &flags, &[]), &valve, &app, revision).await;
}

#[test]
#[ignore = "gate"]
fn a_member_without_a_quorum_serves_its_state_unless_its_log_has_a_later_revocation() {
    let mut cluster = Cluster::start("behind-alone", 2, SHORT_TIMEOUTS);
    cluster.text(0, &format!("put {SECRET} hidden"));
    let hint = cluster.directory(0).join("committed");
    let old_hint = fs::read(&hint).expect("the member has applied entries");
    let [root, _] = enable(cluster.member(0));
    let mut read = key(SECRET);
    read["serializable"] = true.into();

    cluster.members.clear();
    let alone = cluster.serve(0);
    assert_eq!(call(&alone, &root, "kv/range", &read).expect("root reads")["count"], "1");
    denies(&alone, "", "kv/range", &read, "user name is empty");
    drop(alone);

    // The hint of the applied index is not synced, so a power failure can set it back.
    fs::write(&hint, old_hint).expect("the file is writable");
    let alone = cluster.serve(0);
    assert_eq!(call(&alone, "", "kv/range", &read), Err("etcdserver: no leader".to_owned()));
    assert_eq!(alone.get("/livez").text(), "ok\n");
}

#[tokio::test]
#[ignore = "gate"]
async fn a_member_that_resumes_from_a_pause_denies_the_calls_that_have_waited() {
    let cluster = Cluster::start("behind-paused", 3, SHORT_TIMEOUTS);
    cluster.text(0, &format!("put {SECRET} hidden"));
    let at = (0..3).find(|at| cluster.metric(*at, "etcd_server_is_leader") == 0).expect("two members follow");
    let paused = cluster.member(at);
    let other = cluster.member((at + 1) % 3);
    let mut connections = Vec::new();
    for _ in 0..8 {
        let connection = connect(paused, "").await;
        await_arrival(&connection).await;
        connections.push(connection);
    }

    paused.signal("-STOP");
    // A shorter pause counts as a lag.
    delay_async(Purpose::Fault, Duration::from_secs(2)).await;
    other.await_ready();
    enable(other);
    // An acknowledgement may be waiting already. It is shorter than a request.
    let unread_before = paused.unread_bytes().into_iter().max().unwrap_or(0);
    let paths = ["/etcdserverpb.KV/Range", "/etcdserverpb.Maintenance/Snapshot"].into_iter().cycle();
    let mut calls = Vec::new();
    for (connection, path) in connections.iter().zip(paths) {
        calls.push((path, begin(connection, path).await));
    }
    // The requests must be in the member's sockets when it resumes.
    let have_arrived = async || {
        let unread = paused.unread_bytes();
        unread.iter().filter(|bytes| **bytes > unread_before).count() == connections.len()
    };
    eventually_async("the requests in the member's sockets", have_arrived).await;
    paused.signal("-CONT");
    for (path, call) in calls {
        assert_denied(path, call).await;
    }
}
