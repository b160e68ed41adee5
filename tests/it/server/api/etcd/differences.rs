//! Asserts both sides of each deliberate difference in the answer to a request.
//!
//! A line of a script has a path of the JSON gateway and a body. Such a call must succeed at both servers, unless the line
//! goes on with a JSON pointer into the list of replies, etcd's value and dkv's. A login holds for the following lines.

use dkv::api::messages::{HashKvRequest, HashKvResponse};
use dkv::api::proto::watch_request::RequestUnion;
use dkv::api::proto::{WatchCreateRequest, WatchRequest, WatchResponse};
use serde_json::Value;
use tonic::Code;

use super::json::{post, start_dkv};
use super::servers::Server;
use crate::kit::etcd::{REFERENCE, Version, comparable_etcd};
use crate::kit::grpc::{next, open, unary};

const STORE: &str = r#"kv/put {"key":"YQ=="}
# A negative revision means the current one, even in a transaction.
kv/txn {"success":[{"request_range":{"key":"YQ==","revision":-5}}]} | /0/code | 11 | null
# dkv rejects unknown values of enums. An unknown sort target would end etcd.
kv/txn {"compare":[{"key":"YQ==","target":9}]} | /0/code | null | 3
kv/txn {"compare":[{"key":"YQ==","result":9}]} | /0/code | null | 3
kv/range {"key":"YQ==","sort_order":9} | /0/code | null | 3
# A holder's repeated call writes its key again, so that the cleanup of an earlier, cancelled call cannot delete it.
lease/grant {"ID":7,"TTL":600}
lock/lock {"name":"bA==","lease":7}
lock/lock {"name":"bA==","lease":7}
kv/range {"key":"bC83"} | /0/kvs/0/version | "1" | "2"
election/campaign {"name":"ZQ==","lease":7}
election/campaign {"name":"ZQ==","lease":7}
kv/range {"key":"ZS83"} | /0/kvs/0/version | "1" | "2""#;

const USERS: &str = r#"auth/user/add {"name":"root","password":"secret"}
auth/user/grant {"user":"root","role":"root"}
auth/user/add {"name":"other","options":{"no_password":true}}
auth/user/add {"name":"ann","password":"secret"}
auth/role/add {"name":"r"}
auth/user/grant {"user":"ann","role":"r"}
lease/grant {"ID":7,"TTL":600}
# dkv hashes passwords itself.
auth/user/add {"name":"hashed","hashedPassword":"YQ=="} | /0/code | null | 3
# A grant replaces the permission for its range, even if another range starts at the same key.
auth/role/grant {"name":"r","perm":{"key":"YQ=="}}
auth/role/grant {"name":"r","perm":{"key":"YQ==","range_end":"Yg==","permType":"WRITE"}}
auth/role/grant {"name":"r","perm":{"key":"YQ==","range_end":"Yg=="}}
auth/role/get {"role":"r"} | /0/perm/2/key | "YQ==" | null
auth/role/grant {"name":"r","perm":{"key":"Yw=="}}
auth/role/revoke {"role":"r","key":"YQ==","range_end":"Yg=="}
auth/enable {}
# dkv asks for a user before it looks at the request.
kv/txn {} | /0/message | null | "etcdserver: user name is empty"
kv/put {} | /0/message | "etcdserver: key is not provided" | "etcdserver: user name is empty"
auth/user/get {} | /0/message | "etcdserver: user name not found" | "etcdserver: user name is empty"
# As in etcd 3.7, anyone may ask whether authentication is on.
auth/status {} | /0/enabled | null | true
# A login does not reveal that a user has no password.
auth/authenticate {"name":"other","password":"secret"} | /0/code | 2 | 3
auth/authenticate {"name":"ann","password":"secret"}
# An empty or inverted range counts as its first key.
kv/range {"key":"Yw==","range_end":"QQ=="} | /0/code | 7 | null
# An open-ended watch needs the whole range.
watch {"create_request":{"key":"YQ==","range_end":"AA=="}} | /0/result/canceled | null | true
# Every denial has the code PermissionDenied.
lock/lock {"name":"bA==","lease":7} | /0/code | 2 | 7
election/campaign {"name":"ZQ==","lease":7} | /0/code | 2 | 7
maintenance/hash {} | /0/code | 2 | 7
maintenance/defragment {} | /0/code | 2 | 7
# Any user may ask for the status.
maintenance/status {} | /0/code | 7 | null"#;

const COMPACTIONS: &str = r#"kv/put {"key":"YQ=="}
kv/txn {"success":[{"request_put":{"key":"Yg=="}},{"request_delete_range":{"key":"Yg==","range_end":"AA=="}}]}
kv/compaction {"revision":2,"physical":true}
kv/compaction {"revision":3,"physical":true}
# A compaction keeps all events of its own revision, where etcd keeps the last one of each key.
watch {"create_request":{"key":"Yg==","start_revision":3}} | /1/result/events/0/type | "DELETE" | null"#;

/// Compares the values of etcd and dkv with the expected ones. A later etcd may answer as dkv does.
fn assert_difference(case: &str, etcd: Version, actual: &[String], expected: [&str; 2]) {
    if etcd == REFERENCE || actual != [expected[1]; 2] {
        assert_eq!(actual, expected, "etcd and dkv in: {case}");
    }
}

async fn run(script: &str) -> Option<(Version, [Server; 2])> {
    let version = comparable_etcd()?;
    let servers = [Server::etcd(&[]), start_dkv(&[]).await];
    let mut tokens = [None::<String>, None];
    for line in script.lines().filter(|line| !line.starts_with('#')) {
        let (call, pointer, expected) = match Vec::from_iter(line.split(" | "))[..] {
            [call, pointer, etcd, dkv] => (call, pointer, [etcd, dkv]),
            _ => (line, "/0/message", ["null"; 2]),
        };
        let (path, body) = call.split_once(' ').expect("a call has a body");
        let mut actual = Vec::new();
        for (server, token) in servers.iter().zip(&mut tokens) {
            let header = token.as_deref().map(|token| ("authorization", token));
            let mut answer = post(server, path, header.as_slice(), body).await;
            let mut replies = Vec::new();
            for _ in 0..=pointer[1..2].parse().expect("the pointer starts with a digit") {
                replies.push(answer.json().await);
            }
            if let Some(issued) = replies[0]["token"].as_str() {
                *token = Some(issued.to_owned());
            }
            actual.push(Value::from(replies).pointer(pointer).unwrap_or(&Value::Null).to_string());
        }
        assert_difference(call, version, &actual, expected);
    }
    Some((version, servers))
}

#[tokio::test]
async fn unusual_requests_differ_as_documented() {
    let Some((_, [etcd, dkv])) = run(STORE).await else { return };
    // dkv answers a progress request on a stream without watchers. etcd drops it, and answers the next request.
    let progress = r#"{"progress_request":{}}"#;
    assert_eq!(post(&dkv, "watch", &[], progress).await.json().await["result"]["watch_id"], "-1");
    let both = progress.to_owned() + r#"{"create_request":{"key":"YQ=="}}"#;
    assert_eq!(post(&etcd, "watch", &[], &both).await.json().await["result"]["created"], true);
}

#[tokio::test]
async fn authorization_differs_as_documented() {
    run(USERS).await;
}

#[tokio::test]
async fn compacted_revisions_differ_as_documented() {
    let Some((version, servers)) = run(COMPACTIONS).await else { return };
    let mut hashes = Vec::new();
    let mut reasons = Vec::new();
    for Server { channel, .. } in &servers {
        let hash = unary(channel, "/etcdserverpb.Maintenance/HashKV", HashKvRequest { revision: 2 }).await;
        hashes.push(format!("{:?}", hash.map_or_else(|status| status.code(), |_: HashKvResponse| Code::Ok)));

        let watch = |start_revision| {
            let create =
                WatchCreateRequest { key: b"a".to_vec(), watch_id: 5, start_revision, ..Default::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let (requests, mut responses) =
            open(channel, "/etcdserverpb.Watch/Watch", watch(1)).await.expect("the stream opens");
        while !next::<WatchResponse>(&mut responses).await.expect("the stream goes on").canceled {}
        requests.send(watch(0)).expect("the stream goes on");
        reasons.push(next(&mut responses).await.expect("the stream goes on").cancel_reason);
    }
    assert_difference("the hash at an earlier compaction", version, &hashes, ["Ok", "OutOfRange"]);
    let duplicate = "mvcc: duplicate watch ID provided on the WatchStream";
    assert_difference("the id of a compacted watcher", version, &reasons, [duplicate, ""]);
}
