//! A transient condition gets an error that etcd's Go client retries.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use dkv::api::messages::RangeRequest;
use dkv::api::proto::watch_request::RequestUnion::CreateRequest;
use dkv::api::proto::{WatchCreateRequest, WatchResponse};
use serde_json::json;
use tonic::{Code, Status};

use crate::kit::connection::{Connection, assert_reset};
use crate::kit::gateway::{PASSWORD, change, denies, enable, key, login, request, stream};
use crate::kit::grpc::{begin, drain, http_request};
use crate::kit::{Cluster, Guard, Purpose, await_cluster, delay_async, single_member};

const LOGIN: &str = "/etcdserverpb.Auth/Authenticate";

#[track_caller]
fn assert_retried<T>(outcome: Result<T, Status>) {
    let status = outcome.err().expect("the call fails");
    assert!(status.code() == Code::Unavailable && !status.message().starts_with("etcdserver"), "{status}");
}

async fn watch(connection: &Connection) -> Result<WatchResponse, Status> {
    let mut stream = connection.watch().await;
    stream.request(CreateRequest(WatchCreateRequest { key: b"a".to_vec(), ..Default::default() })).await;
    stream.try_next().await
}

#[tokio::test]
#[ignore = "gate"]
async fn a_watch_outlasts_the_start_of_a_cluster() {
    let cluster = Cluster::new("passing-start");
    let a = cluster.start_member(0, &[0, 1, 2]);
    let lenient = Connection::to(&a).await;
    let strict = lenient.with("hasleader", "true");
    let local = RangeRequest { key: b"a".to_vec(), serializable: true, ..RangeRequest::default() };
    lenient.call::<()>("/etcdserverpb.KV/Range", local).await.expect("the read needs no leader");
    let (first, second, login) = tokio::join!(watch(&strict), watch(&lenient), strict.call::<()>(LOGIN, ()));
    assert_retried(first);
    assert_retried(second);
    assert_retried(login);

    let _b = cluster.start_member(1, &[0, 1, 2]);
    await_cluster([&a]);
    assert!(watch(&lenient).await.expect("the cluster has a quorum").created);
}

#[tokio::test]
async fn a_stream_over_the_limit_is_retried() {
    let (_cluster, member) = single_member("passing-streams", &[]);
    let connection = Connection::to(&member).await;
    let mut streams = Vec::new();
    connection.put("a", "").await;
    for _ in 0..2048 {
        streams.push(connection.watch().await);
    }
    member.await_metric("etcd_debugging_mvcc_watch_stream_total", |count| count == 2048).await;
    assert_retried(watch(&connection).await);
}

#[tokio::test]
#[ignore = "gate"]
async fn a_deadline_inside_a_message_resets_the_stream() {
    let (_cluster, member) = single_member("passing-deadline", &[]);
    let connection = Connection::to(&member).await;
    for key in 0..8 {
        connection.put(&format!("a{key}"), vec![7; 1 << 20]).await;
    }
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", member.address));
    let endpoint = endpoint.expect("the URL is valid").initial_stream_window_size(64 << 10);
    let channel = endpoint.connect().await.expect("the member listens");
    let mut responses = Vec::new();
    for method in ["KV/Range", "KV/RangeStream"] {
        let mut request = http_request(
            method,
            &RangeRequest { key: b"a".to_vec(), range_end: b"b".to_vec(), ..RangeRequest::default() },
        );
        request.headers_mut().insert("grpc-timeout", "4S".parse().expect("the header value is valid"));
        responses.push(begin(channel.clone(), request).await);
    }
    member.await_metric_sum(&["grpc_server_handled_total", "DeadlineExceeded"], |count| count == 2).await;
    // A stream that has failed keeps its queued replies for 2 s. The client reads nothing for longer than that.
    delay_async(Purpose::Subject, Duration::from_secs(6)).await;
    for response in responses {
        assert_reset(drain(response).await, h2::Reason::CANCEL);
    }
}

#[test]
fn only_new_guesses_count_against_a_user() {
    let cluster = Cluster::start("passing-guesses", 1, "");
    let member = cluster.member(0);
    let [root, _] = enable(member);
    let attempt = |password: &str| {
        let reply =
            stream(member, "", "auth/authenticate", &json!({ "name": "app", "password": password })).next();
        Code::from_i32(reply.expect("there is a reply")["code"].as_i64().unwrap_or(0) as i32)
    };
    assert_eq!([(); 30].map(|()| attempt("other")), [Code::InvalidArgument; 30]);
    assert_eq!(attempt(PASSWORD), Code::Ok);
    change(member, &root, "user/changepw", json!({ "name": "app", "password": "other" }));
    assert_eq!(attempt("other"), Code::Ok, "the wrong password has become right");
    let codes = std::thread::scope(|scope| {
        let guesses = Vec::from_iter((0..30).map(|guess| scope.spawn(move || attempt(&guess.to_string()))));
        Vec::from_iter(guesses.into_iter().map(|guess| guess.join().expect("the thread does not panic")))
    });
    assert!(codes.contains(&Code::Unavailable), "{codes:?}");
}

fn a_revoked_token_ends_only_the_stream(name: &str, flags: &str) {
    let cluster = Cluster::start(name, 1, flags);
    let member = cluster.member(0);
    let create = json!({ "create_request": key("a") });
    let open = |token: &str| {
        let mut watch = stream(member, token, "watch", &create);
        let created = watch.next().expect("there is an answer");
        (created["result"]["created"] == true && created["result"]["canceled"].is_null()).then_some(watch)
    };
    let mut anonymous = open("").expect("authentication is off");
    let command = format!("watch a --rev 1 --user app:{PASSWORD} {}", cluster.endpoints());
    let follower = cluster.dkv.command(&command).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut follower = Guard(follower.expect("dkv starts"));
    let lines = BufReader::new(follower.0.stdout.take().expect("the output is piped")).lines();
    let mut puts = lines.map_while(Result::ok).filter(|line| line == "PUT");
    let mut put = |token: &str| {
        request(member, token, "kv/put", &key("a"));
        assert!(puts.next().is_some(), "dkv watch has ended");
    };
    put("");
    assert!(anonymous.next().is_some_and(|line| line["result"]["events"].is_array()));

    let [root, app] = enable(member);
    put(&root);
    let mut outdated = open(&app).expect("the user may watch");
    change(member, &root, "user/changepw", json!({ "name": "app", "password": PASSWORD }));
    put(&root);
    for watch in [&mut anonymous, &mut outdated] {
        let progress = watch.next().expect("the watch reports its progress")["result"].take();
        assert!(progress["header"]["revision"].is_string() && progress["events"].is_null(), "{progress}");
        assert_eq!(
            watch.next().expect("the stream ends with an error")["error"]["code"],
            Code::Unavailable as i32
        );
    }
    assert!(open("").is_none() && open(&app).is_none() && open(&login(member, "app")).is_some());
    denies(member, &app, "kv/range", &key("a"), "invalid auth token");
}

#[test]
fn a_watch_resumes_after_a_change_of_users() {
    a_revoked_token_ends_only_the_stream("passing-users", "");
}

#[test]
fn a_sharded_watch_resumes_after_a_change_of_users() {
    a_revoked_token_ends_only_the_stream("passing-users-sharded", "--shards 2");
}
