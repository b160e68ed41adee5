//! The JSON gateway: a comparison with etcd, then its limits and its guards against web pages.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt;
use http_body_util::channel::Channel;
use hyper::body::Bytes;
use serde_json::{Value, json};
use tonic::body::Body;

use super::json::{post, send, start_dkv};
use super::servers::Server;
use crate::kit::etcd::comparable_etcd;
use crate::kit::eventually_async;

const KEY: &str = r#"{"key":"YQ=="}"#;

/// Replaces the values that differ between clusters by whether they are strings.
fn mask(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(mask),
        Value::Object(fields) => {
            for (name, field) in fields {
                match name.as_str() {
                    "cluster_id" | "member_id" | "raft_term" | "hash" | "token" | "TTL" => {
                        *field = json!(field.is_string())
                    }
                    _ => mask(field),
                }
            }
        }
        _ => {}
    }
}

/// Each line has a path, the number of replies to compare, and the body. With 0 only the status is compared: the reply
/// depends on the server.
const SCRIPT: &str = r#"kv/put 1 {"key":"YQ==","value":"+/8=","unknown":[{"a":"}\"\\"}]}
kv/put 1 {"key":"YQ==","prevKv":true,"lease":null} ignored
lease/grant 1 {"ID":"9007199254740993","TTL":600}
lease/grant 1 {"ID":7,"TTL":"600"}
lease/grant 1 {"ID":7,"TTL":600}
kv/put 1 {"key":"Yg==","value":"Yg==","lease":9007199254740993}
kv/range 1 {"key":"AA==","range_end":"AA==","sort_order":"DESCEND","sort_target":3}
kv/range 1 {"key":"AA==","range_end":"AA==","limit":1,"keys_only":true}
kv/range 1 {"key":"YQ==","revision":99}
kv/put 1
kv/put 1 {"key":
kv/put 0 {"key":"!"}
kv/put 0 [1]
kv/nothing 0
kv/txn 1 {"compare":[{"key":"Yw==","target":"CREATE","create_revision":0}],"success":[{"request_put":{"key":"Yw=="}},{"requestRange":{"key":"Yw=="}}]}
kv/txn 1 {"compare":[{"key":"Yg==","target":"VALUE","result":"NOT_EQUAL","value":"Yg=="}],"failure":[{"request_txn":{"success":[{"request_delete_range":{"key":"Yw=="}}]}}]}
kv/deleterange 1 {"key":"YQ==","prev_kv":true}
watch 2 {"create_request":{"key":"YQ==","start_revision":1,"prev_kv":true}}
watch 2 {"create_request":{"key":"YQ==","start_revision":1,"filters":["NOPUT"],"watch_id":5}}
lease/keepalive 2 {"ID":7} {"ID":8}
lease/timetolive 1 {"ID":"9007199254740993","keys":true}
kv/lease/timetolive 1 {"ID":8}
kv/lease/revoke 1 {"ID":"9007199254740993"}
lease/revoke 1 {"ID":8}
kv/lease/leases 1
lock/lock 1 {"name":"bA==","lease":7}
lock/unlock 1 {"key":"bC83"}
election/leader 1 {"name":"ZQ=="}
election/campaign 1 {"name":"ZQ==","lease":7,"value":"YQ=="}
election/proclaim 1 {"leader":{"name":"ZQ==","key":"ZS83","rev":11,"lease":7},"value":"Yg=="}
election/observe 1 {"name":"ZQ=="}
election/resign 1 {"leader":{"name":"ZQ==","key":"ZS83","rev":11,"lease":7}}
kv/compaction 1 {"revision":4}
watch 2 {"create_request":{"key":"YQ==","start_revision":2}}
maintenance/alarm 1 {"action":"GET"}
maintenance/defragment 1
maintenance/hash 1
maintenance/snapshot 0
maintenance/transfer-leadership 1 {"targetID":99}
cluster/member/add 1 {"peerURLs":[]}
cluster/member/remove 1 {"ID":99}
cluster/member/promote 1 {"ID":99}
cluster/member/update 1 {"ID":99,"peerURLs":["http://127.0.0.1:1"]}"#;

const AUTH_SCRIPT: &str = r#"auth/authenticate 1 {"name":"root","password":"secret"}
auth/user/add 1 {"name":"root","password":"old"}
auth/user/changepw 1 {"name":"root","password":"secret"}
auth/user/add 1 {"name":"\"ü\"","options":{"no_password":true}}
auth/role/add 1 {"name":"r"}
auth/role/grant 1 {"name":"r","perm":{"permType":"READWRITE","key":"YQ==","range_end":"Yg=="}}
auth/role/get 1 {"role":"r"}
auth/role/list 1
auth/user/list 1
auth/user/grant 1 {"user":"root","role":"root"}
auth/user/grant 1 {"user":"root","role":"r"}
auth/user/get 1 {"name":"root"}
auth/user/revoke 1 {"name":"root","role":"r"}
auth/role/revoke 1 {"role":"r","key":"YQ==","range_end":"Yg=="}
auth/role/delete 1 {"role":"r"}
auth/user/delete 1 {"name":"\"ü\""}
auth/enable 1
auth/authenticate 1 {"name":"root","password":"old"}
auth/authenticate 1 {"name":"root","password":"secret"}
kv/put 1 {"key":"YQ=="}"#;

async fn outcome(server: &Server, line: &str) -> Value {
    let words: Vec<_> = line.splitn(3, ' ').collect();
    let mut answer = post(server, words[0], &[], words.get(2).unwrap_or(&"")).await;
    // Some builds of etcd have an old grpc-gateway, which maps FailedPrecondition to 412.
    let mut outcome = vec![json!(if answer.status == 412 { 400 } else { answer.status })];
    for _ in 0..words[1].parse().expect("the value is a number") {
        let mut reply = answer.json().await;
        mask(&mut reply);
        outcome.push(if answer.status == 200 { reply } else { json!([reply["code"], reply["message"]]) });
    }
    outcome.into()
}

async fn compare(script: &str) -> Option<[Server; 2]> {
    comparable_etcd()?;
    let etcd = Server::etcd(&[]);
    let dkv = start_dkv(&[]).await;
    let mut differences = String::new();
    for line in script.lines() {
        let expected = outcome(&etcd, line).await;
        let actual = outcome(&dkv, line).await;
        if expected != actual {
            differences += &format!("{line}\n  etcd: {expected}\n  dkv:  {actual}\n");
        }
    }
    assert!(differences.is_empty(), "{differences}");
    Some([etcd, dkv])
}

#[tokio::test]
async fn replies_are_as_in_etcd() {
    for server in compare(SCRIPT).await.iter().flatten() {
        let list = send(server, "POST", "/v3beta/cluster/member/list", &[], Body::empty()).await.json().await;
        let member = &list["members"][0];
        let status = post(server, "maintenance/status", &[], "{}").await.json().await;
        assert_eq!(member["clientURLs"], json!([format!("http://127.0.0.1:{}", server.port)]));
        assert_eq!(member["ID"], status["leader"]);
        for field in
            ["leader", "version", "dbSize", "dbSizeInUse", "raftIndex", "raftTerm", "raftAppliedIndex"]
        {
            assert!(status[field].is_string(), "{field} in {status}");
        }
    }
}

#[tokio::test]
#[ignore = "gate"]
async fn authentication_is_as_in_etcd() {
    for server in compare(AUTH_SCRIPT).await.iter().flatten() {
        let login = post(server, "auth/authenticate", &[], r#"{"name":"root","password":"secret"}"#)
            .await
            .json()
            .await;
        let token = login["token"].as_str().expect("the password is right");
        for header in ["authorization", "grpc-metadata-token"] {
            assert_eq!(post(server, "kv/put", &[(header, token)], KEY).await.status, 200);
            assert_eq!(post(server, "kv/put", &[(header, "wrong.1")], KEY).await.status, 401);
        }
        assert_eq!(post(server, "auth/disable", &[("authorization", token)], "").await.status, 200);
        assert_eq!(post(server, "kv/put", &[], KEY).await.status, 200);
    }
}

async fn has_metric(server: &Server, parts: &[&str]) -> bool {
    let body = send(server, "GET", "/metrics", &[], Body::empty()).await.body.collect().await;
    let body = body.expect("the body is intact").to_bytes();
    String::from_utf8_lossy(&body).lines().any(|line| parts.iter().all(|part| line.contains(part)))
}

#[tokio::test]
async fn a_watch_takes_requests_while_it_runs_and_ends_with_its_client() {
    let server = start_dkv(&[]).await;
    let (mut requests, body) = Channel::<Bytes>::new(4);
    let mut write = |text: &'static str| {
        requests.try_send(hyper::body::Frame::data(text.into())).expect("the channel has space")
    };
    write(r#"{"create_request":{"key":"YQ=="}} {"cancel_re"#);
    let mut watch = send(&server, "POST", "/v3/watch", &[], Body::new(body)).await;
    assert_eq!(watch.json().await["result"]["created"], true);
    write(r#"quest":{}}"#);
    assert_eq!(watch.json().await["result"]["canceled"], true);
    write("{nonsense}");
    let error = &watch.json().await["error"];
    assert_eq!([&error["code"], &error["grpc_code"], &error["http_code"]], [3, 3, 400]);
    assert_eq!(watch.line().await, "");

    let mut watch = post(&server, "watch", &[], r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert_eq!(watch.json().await["result"]["created"], true);
    post(&server, "kv/put", &[], KEY).await;
    assert_eq!(watch.json().await["result"]["events"][0]["kv"]["mod_revision"], "2");
    assert!(has_metric(&server, &["grpc_server_handled_total", "\"Put\"", "\"OK\"", "} 1"]).await);
    drop(watch);
    let has_ended = async || has_metric(&server, &["etcd_debugging_mvcc_watcher_total 0"]).await;
    eventually_async("the end of the watcher", has_ended).await;
}

#[tokio::test]
async fn large_values_pass_and_the_limits_hold() {
    let server = start_dkv(&[]).await;
    let put = |bytes: usize| json!({ "key": "YQ==", "value": STANDARD.encode((0..=250).cycle().take(bytes).collect::<Vec<u8>>()) });
    let largest = put((3 << 19) - 100);
    assert_eq!(post(&server, "kv/put", &[], &largest.to_string()).await.status, 200);
    assert!(post(&server, "kv/range", &[], KEY).await.json().await["kvs"][0]["value"] == largest["value"]);
    for (path, body, reason) in [
        ("kv/put", put(3 << 19).to_string(), "request is too large"),
        ("kv/put", format!("{{{}", " ".repeat(3 << 20)), "request is too large"),
        ("kv/txn", json!({ "compare": vec![json!({}); 16_384] }).to_string(), "32768 JSON values"),
        (
            "kv/txn",
            json!({ "compare": vec![json!({ "key": "YQ==" }); 129] }).to_string(),
            "too many operations",
        ),
        (
            "kv/txn",
            r#"{"success":[{"request_txn":"#.repeat(500) + "{}" + &"}]}".repeat(500),
            "recursion limit",
        ),
    ] {
        let mut answer = post(&server, path, &[], &body).await;
        let error = answer.line().await;
        assert!(answer.status == 400 && error.contains(reason), "{reason}: {error}");
    }
    let timeout = [("grpc-timeout", "50m")];
    assert_eq!(post(&server, "election/observe", &timeout, r#"{"name":"ZQ=="}"#).await.status, 504);
}

#[tokio::test]
async fn a_web_page_cannot_write_by_default() {
    let server = start_dkv(&[]).await;
    // After DNS rebinding, the origin agrees with the host, and the page may send any content type.
    for origin in ["https://other.example", "null", "http://127.0.0.1"] {
        assert_eq!(post(&server, "kv/put", &[("origin", origin)], KEY).await.status, 403);
        let headers = [("origin", origin), ("content-type", "application/grpc")];
        let put = "\0\0\0\0\x03\n\x01a".to_owned();
        assert_eq!(send(&server, "POST", "/etcdserverpb.KV/Put", &headers, Body::new(put)).await.status, 403);
        let version = send(&server, "GET", "/version", &headers[..1], Body::empty()).await;
        assert!(version.status == 200 && !version.headers.contains_key("access-control-allow-origin"));
    }
    assert_eq!(send(&server, "GET", "/v3/kv/put?key=YQ==", &[], Body::empty()).await.status, 501);
    assert_eq!(post(&server, "kv/range", &[], KEY).await.json().await["header"]["revision"], "1");
}

#[tokio::test]
async fn flags_choose_the_origins_and_hosts_or_turn_the_gateway_off() {
    let server =
        start_dkv(&["--cors=https://app.example", "--host-whitelist=127.0.0.1,::1,db.example"]).await;
    for (header, status) in [
        (("origin", "https://app.example"), 200),
        (("origin", "https://app.example.other.example"), 403),
        (("origin", "http://app.example"), 403),
        (("host", "DB.example:2379"), 200),
        (("host", "[::1]:2379"), 200),
        (("host", "other.example"), 421),
    ] {
        assert_eq!(post(&server, "kv/put", &[header], KEY).await.status, status, "{header:?}");
    }
    let headers = [("origin", "https://app.example"), ("access-control-request-headers", "authorization")];
    let preflight = send(&server, "OPTIONS", "/v3/kv/put", &headers, Body::empty()).await;
    assert_eq!(preflight.status, 200);
    assert_eq!(preflight.headers["access-control-allow-origin"], "https://app.example");
    assert_eq!(preflight.headers["access-control-allow-headers"], "authorization");

    let server = Server::dkv(&["--enable-grpc-gateway=false"]);
    assert_eq!(post(&server, "kv/put", &[], KEY).await.status, 404);
}
