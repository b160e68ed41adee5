//! Streams and waiting calls, across each change that takes their rights away.

use std::fs;
use std::path::Path;

use dkv::api::messages::{PutRequest, RangeRequest, RangeResponse};
use dkv::api::proto::{
    CampaignRequest, LeaderRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest,
    LockRequest, WatchCreateRequest, WatchResponse,
};
use serde_json::json;
use tonic::Code;

use super::{connect, methods, short};
use crate::kit::connection::{Call, Connection};
use crate::kit::gateway::{PASSWORD, change, enable, login};
use crate::kit::{Member, eventually_async};

const WATCHED: &str = "a-watched";

/// dkv's `TopRequest` and `Grouping`, which the library does not export.
#[derive(Clone, prost::Message)]
struct TopRequest {
    #[prost(uint32, tag = "1")]
    millis: u32,
    #[prost(message, optional, tag = "2")]
    grouping: Option<Grouping>,
}

#[derive(Clone, prost::Message)]
struct Grouping {
    #[prost(uint32, tag = "2")]
    separator: u32,
    #[prost(uint32, tag = "3")]
    depth: u32,
}

/// The methods with a stream of replies, and those that wait for their turn.
fn lasting_methods() -> Vec<&'static str> {
    let files = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/proto"))
        .expect("the folder exists");
    let paths = files.flatten().map(|file| file.path());
    let protos = paths.filter(|path| path.extension().is_some_and(|extension| extension == "proto"));
    let text: String = protos.map(|path| fs::read_to_string(path).expect("the file is text")).collect();
    let lasts = |path: &&str| {
        let name = path.rsplit('/').next().expect("a split has a part");
        let is_stream =
            |line: &str| line.contains(&format!("rpc {name}(")) && line.contains("returns (stream");
        matches!(name, "Lock" | "Campaign") || text.lines().any(is_stream)
    };
    methods().into_iter().filter(lasts).collect()
}

/// The tokens of root, of a user with the keys that begin with `a`, and of another user with the role `root`.
#[derive(Default)]
struct Tokens {
    root: String,
    app: String,
    ops: String,
}

/// A call under way.
enum Lasting {
    Watch(Call<WatchResponse>),
    KeepAlive(Call<()>, LeaseKeepAliveRequest),
    /// It has more replies than the client has read.
    Unread(Call<()>),
    /// It has no reply to send yet.
    Waiting(Call<()>),
}

async fn grant(root: &Connection) -> i64 {
    let request = LeaseGrantRequest { ttl: 3600, id: 0 };
    let path = "/etcdserverpb.Lease/LeaseGrant";
    root.call::<LeaseGrantResponse>(path, request).await.expect("the lease is granted").id
}

/// Makes root the holder of a new lock or election, and returns its name.
async fn occupy(root: &Connection) -> Vec<u8> {
    let lease = grant(root).await;
    let name = format!("a-{lease}").into_bytes();
    let request = LockRequest { name: name.clone(), lease };
    root.call::<()>("/v3lockpb.Lock/Lock", request).await.expect("the lock is free");
    name
}

async fn await_second_candidate(root: &Connection, name: &[u8]) {
    let candidates =
        RangeRequest { key: [name, b"/"].concat(), range_end: [name, b"0"].concat(), ..Default::default() };
    let count = async || root.call::<RangeResponse>("/etcdserverpb.KV/Range", candidates.clone()).await;
    eventually_async("the candidate", async || count().await.is_ok_and(|found| found.count == 2)).await;
}

/// Reads the first reply of a call, which shows that it was admitted.
async fn admitted(mut call: Call<()>) -> Call<()> {
    call.next().await;
    call
}

/// Begins a call of this method that lasts until the test ends it.
async fn begin(member: &Member, tokens: &Tokens, path: &str) -> Option<Lasting> {
    let root = connect(member, &tokens.root).await;
    let app = connect(member, &tokens.app).await;
    let ops = connect(member, &tokens.ops).await;
    Some(match short(path) {
        "Watch/Watch" => {
            let mut call = app.watch().await;
            assert!(
                !call.create(WatchCreateRequest { key: WATCHED.into(), ..Default::default() }).await.canceled
            );
            Lasting::Watch(call)
        }
        "Lease/LeaseKeepAlive" => {
            let id = grant(&root).await;
            let put = PutRequest { key: "a-leased".into(), lease: id, ..PutRequest::default() };
            root.call::<()>("/etcdserverpb.KV/Put", put).await.expect("root writes");
            let mut call = app.open(path).await;
            call.send(&LeaseKeepAliveRequest { id }).await;
            Lasting::KeepAlive(admitted(call).await, LeaseKeepAliveRequest { id })
        }
        "KV/RangeStream" => {
            let all = RangeRequest { key: "a".into(), range_end: "b".into(), ..RangeRequest::default() };
            Lasting::Unread(admitted(app.begin(path, all).await).await)
        }
        "Maintenance/Snapshot" => Lasting::Unread(admitted(ops.begin(path, ()).await).await),
        "Lock/Lock" | "Election/Campaign" => {
            // A `LockRequest` has the same first fields.
            let name = occupy(&root).await;
            let request =
                CampaignRequest { name: name.clone(), lease: grant(&root).await, value: Vec::new() };
            let call = app.begin(path, request).await;
            await_second_candidate(&root, &name).await;
            Lasting::Waiting(call)
        }
        "Election/Observe" => {
            let request = LeaderRequest { name: occupy(&root).await };
            Lasting::Waiting(admitted(app.begin(path, request).await).await)
        }
        "Diagnostics/Top" => {
            let grouping = Some(Grouping { separator: b'/'.into(), depth: 1 });
            let call = ops.begin(path, TopRequest { millis: 60_000, grouping }).await;
            ops.call::<()>("/etcdserverpb.Maintenance/Status", ()).await.expect("a later call is answered");
            Lasting::Waiting(call)
        }
        // This one needs no rights.
        "Health/Watch" => return None,
        // These cannot be held open here: one ends with its walk of the store, and the other needs a second cluster. They
        // have the same row in the table of methods as `Snapshot` and `Top`.
        "Diagnostics/Space" | "Geo/Pull" => return None,
        _ => panic!("add {path} to this test"),
    })
}

impl Lasting {
    /// Reads the call to its end, which must be an error, and returns the reason.
    async fn reason(self, path: &str) -> Option<String> {
        let outcome = match self {
            Lasting::Watch(mut call) => loop {
                match call.try_next().await {
                    Ok(reply) if reply.canceled => return Some(reply.cancel_reason),
                    Ok(reply) => assert_eq!(reply.events, []),
                    Err(status) => break Err(status),
                }
            },
            Lasting::KeepAlive(mut call, request) => {
                call.send(&request).await;
                call.try_next().await
            }
            Lasting::Unread(mut call) => loop {
                match call.try_next().await {
                    Ok(()) => {}
                    // The member resets a stream whose client is slow to read the rest of a message.
                    Err(status) if status.code() == Code::Internal => return None,
                    Err(status) => break Err(status),
                }
            },
            Lasting::Waiting(mut call) => call.try_next().await,
        };
        Some(outcome.expect_err(path).message().to_owned())
    }
}

/// Checks that `revoke` ends all lasting calls with this error. It returns root's token.
async fn ends_all(member: &Member, tokens: &Tokens, error: &str, revoke: impl FnOnce() -> String) {
    let mut calls = Vec::new();
    for path in lasting_methods() {
        calls.extend(begin(member, tokens, path).await.map(|call| (path, call)));
    }
    assert!(calls.len() >= 8, "the definitions of the methods were not understood");
    connect(member, &revoke()).await.put(WATCHED, "after the change").await;
    for (path, call) in calls {
        let is_resumable = matches!(short(path), "Watch/Watch" | "Election/Observe");
        let expected = if is_resumable && error != "permission denied" { "log in again" } else { error };
        let reason = call.reason(path).await;
        assert!(reason.as_ref().is_none_or(|reason| reason.contains(expected)), "{path}: {reason:?}");
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn every_lasting_call_ends_with_its_rights() {
    let member = &Member::in_memory("");
    let anonymous = Connection::to(member).await;
    grant(&anonymous).await;
    // This is more than the buffers of a stream hold.
    for number in 0..40 {
        anonymous.put(&format!("a-large-{number}"), vec![0; 100_000]).await;
    }
    ends_all(member, &Tokens::default(), "user name is empty", || enable(member)[0].clone()).await;

    let root = &login(member, "root");
    let apply = |changes: &[(&str, serde_json::Value)]| {
        changes.iter().for_each(|(path, body)| change(member, root, path, body.clone()));
        root.clone()
    };
    let log_in = || Tokens { root: root.clone(), app: login(member, "app"), ops: login(member, "ops") };
    let promote = ("user/grant", json!({ "user": "ops", "role": "root" }));
    let demote = ("user/revoke", json!({ "name": "ops", "role": "root" }));
    apply(&[("user/add", json!({ "name": "ops", "password": PASSWORD })), promote.clone()]);
    let tokens = log_in();

    let revoke = ("role/revoke", json!({ "role": "app", "key": "YQ==", "range_end": "Yg==" }));
    ends_all(member, &tokens, "permission denied", || apply(&[revoke, demote.clone()])).await;
    let perm = json!({ "permType": "READWRITE", "key": "YQ==", "range_end": "Yg==" });
    apply(&[("role/grant", json!({ "name": "app", "perm": perm })), promote.clone()]);

    let revoke = ("user/revoke", json!({ "name": "app", "role": "app" }));
    ends_all(member, &tokens, "permission denied", || apply(&[revoke, demote])).await;
    apply(&[("user/grant", json!({ "user": "app", "role": "app" })), promote]);

    let passwords =
        ["app", "ops"].map(|name| ("user/changepw", json!({ "name": name, "password": PASSWORD })));
    ends_all(member, &tokens, "invalid auth token", || apply(&passwords)).await;

    let deletes = ["app", "ops"].map(|name| ("user/delete", json!({ "name": name })));
    ends_all(member, &log_in(), "invalid auth token", || apply(&deletes)).await;
}
