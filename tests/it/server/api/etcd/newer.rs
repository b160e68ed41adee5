//! What etcd 3.6 and 3.7 added to the API. The expected values follow their sources, because the comparisons run 3.5.

use std::fs;

use dkv::api::messages::{RangeRequest, RangeResponse, Request, SortOrder, StatusResponse};
use dkv::api::proto::{CompactionRequest, RangeStreamResponse};
use serde_json::json;
use tonic::{Code, Status};

use crate::kit::connection::Connection;
use crate::kit::gateway::{call, denies, enable};
use crate::kit::grpc::assert_refused;
use crate::kit::requests::{prefix, put, txn};
use crate::kit::{Member, Scratch, dkv, output, parse, printed, single_member, succeed};

#[tokio::test]
async fn one_version_is_reported_everywhere() {
    for (flags, version, minor) in
        [(&[][..], "3.7.1", "3.7"), (&["--etcd-version", "v3.5.24"], "3.5.24", "3.5")]
    {
        let (_cluster, member) = single_member("etcd-version", flags);
        member.put("a", "");
        let storage = format!("{minor}.0");
        let expected = json!({ "etcdserver": version, "etcdcluster": storage, "storage": storage });
        assert_eq!(parse(&member.get("/version").text()), expected);
        assert_eq!(member.metric(&format!("etcd_server_version{{server_version=\"{version}\"}}")), 1);
        assert_eq!(member.metric(&format!("etcd_cluster_version{{cluster_version=\"{minor}\"}}")), 1);

        let ask = |path| call(&member, "", path, &json!({})).expect("the call succeeds");
        let status = ask("maintenance/status");
        assert_eq!(status["storageVersion"], storage);
        assert_eq!(status["downgradeInfo"], json!({}));
        assert_eq!(ask("maintenance/snapshot")["result"]["version"], storage);
        let released: StatusResponse =
            member.call("/etcdserverpb.Maintenance/Status", ()).await.expect("the call succeeds");
        assert_eq!(released.version, version);
        let lines = succeed(dkv(&["serve", "--version"]).args(flags));
        assert!(lines.starts_with(&format!("etcd Version: {version}\n")), "{lines}");
    }
}

#[test]
fn the_version_is_a_setting_like_any_other() {
    let scratch = Scratch::new("etcd-version-setting");
    let file = scratch.join("dkv.toml");
    let version = |name, value: &str| succeed(dkv(&["serve", "--version"]).env(name, value));
    let of_file = || version("DKV_CONFIG_FILE", &file.display().to_string());
    assert!(version("DKV_ETCD_VERSION", "3.6.4").contains("3.6.4"));
    assert!(of_file().contains("3.7.1"), "a missing file does not fail the command");
    fs::write(&file, "etcd-version = \"3.6.5\"").expect("the directory is writable");
    assert!(of_file().contains("3.6.5"));
    for invalid in ["3.7", "2.3.8", "3.7.1.0", "3.7.x", "3.7.0-rc.1", "3.99999.0"] {
        let refusal = output(dkv(&["serve", "--etcd-version", invalid]).current_dir(scratch.path()));
        assert!(
            refusal.status.code() == Some(2) && printed(&refusal).contains("3.MINOR.PATCH"),
            "{refusal:?}"
        );
    }
}

#[test]
fn anyone_learns_of_authentication_and_root_learns_why_there_is_no_downgrade() {
    let (_cluster, member) = single_member("etcd-downgrade", &[]);
    let [root, app] = enable(&member);
    for token in ["", &app, &root] {
        let status = call(&member, token, "auth/status", &json!({})).expect("the call needs no role");
        assert_eq!(status["enabled"], true);
    }
    denies(&member, "stale.1", "auth/status", &json!({}), "invalid auth token");
    for (token, action, error) in [
        (&app, json!("VALIDATE"), "permission denied"),
        (&root, json!("VALIDATE"), "cannot be downgraded"),
        (&root, json!("ENABLE"), "cannot be downgraded"),
        (&root, json!("CANCEL"), "etcdserver: no inflight downgrade job"),
        (&root, json!(9), "unknown downgrade action 9"),
    ] {
        denies(
            &member,
            token,
            "maintenance/downgrade",
            &json!({ "action": action, "version": "3.6" }),
            error,
        );
    }
}

#[tokio::test]
async fn the_newer_metrics_count_by_their_labels() {
    let flags = ["--feature-gates=InitialCorruptCheck=true", "--quota-backend-bytes=100000"];
    let (_cluster, member) = single_member("etcd-newer-metrics", &flags);
    let connection = Connection::to(&member).await;
    connection.put("a", "").await;
    for (version, step) in [
        ("3.7", Request::Put(put("a", 1))),
        ("3.7.1", Request::Range(prefix("a"))),
        ("\"} 1", Request::Range(prefix("a"))),
    ] {
        let client = connection.with("client-api-version", version);
        client.call::<()>("/etcdserverpb.KV/Txn", txn([step])).await.expect("the transaction succeeds");
    }
    connection.call::<()>("/etcdserverpb.KV/Range", ()).await.expect_err("the key is missing");
    connection.call::<()>("/etcdserverpb.Auth/UserList", ()).await.expect("authentication is off");
    list(&member, prefix("a")).await.expect("the stream succeeds");
    connection.put("large", vec![7; 110_000]).await;
    for (series, expected) in [
        (r#"etcd_server_client_requests_total{client_api_version="3.7",type="unary"}"#, 1),
        (r#"etcd_server_client_requests_total{client_api_version="other",type="unary"}"#, 2),
        (r#"etcd_server_client_requests_total{client_api_version="unknown",type="stream"}"#, 1),
        (r#"etcd_server_request_duration_seconds_count{success="true",type="Put"}"#, 2),
        (r#"etcd_server_request_duration_seconds_count{success="true",type="Txn"}"#, 1),
        (r#"etcd_server_request_duration_seconds_count{success="true",type="ReadonlyTxn"}"#, 2),
        (r#"etcd_server_request_duration_seconds_count{success="true",type="AuthUserList"}"#, 1),
        (r#"etcd_server_request_duration_seconds_count{success="false",type="Range"}"#, 1),
        (r#"etcd_server_range_duration_seconds_count{success="false"}"#, 1),
        (r#"etcd_server_range_duration_seconds_count{success="true"}"#, 1),
        ("etcd_mvcc_range_total", 1),
        (r#"etcd_server_feature_enabled{name="InitialCorruptCheck",stage="ALPHA"}"#, 1),
        (r#"etcd_server_feature_enabled{name="CompactHashCheck",stage="ALPHA"}"#, 0),
        (r#"etcd_network_known_peers{Local="1",Remote="1"}"#, 1),
        (r#"etcd_debugging_server_alarms{alarm_type="NOSPACE",server_id="1"}"#, 1),
        (r#"etcd_debugging_server_alarms{alarm_type="CORRUPT",server_id="1"}"#, 0),
    ] {
        member.await_metric(series, |value| value == expected).await;
    }
}

/// Merges a range stream, and checks what the API server of Kubernetes 1.37 relies on.
async fn list(member: &Member, request: RangeRequest) -> Result<RangeResponse, Status> {
    let limit = request.limit;
    let mut chunks = member.stream("/etcdserverpb.KV/RangeStream", request).await?;
    let mut kvs = Vec::new();
    while let Some(RangeStreamResponse { range_response }) = chunks.message().await? {
        let mut chunk = range_response.expect("each message has a chunk");
        let is_last = chunk.header.is_some();
        assert!(
            !chunk.kvs.is_empty() || (is_last && !chunk.more),
            "an empty chunk before more keys fails the list"
        );
        kvs.append(&mut chunk.kvs);
        if is_last {
            assert!(chunks.message().await?.is_none());
            return Ok(RangeResponse { kvs, ..chunk });
        }
        assert_ne!(
            kvs.len() as i64,
            limit,
            "the API server stops at a full page, and would miss the revision"
        );
    }
    panic!("the stream has no revision");
}

#[tokio::test]
async fn range_streams_serve_the_paged_lists_of_an_api_server() {
    let (_cluster, member) = single_member("etcd-range-stream", &[]);
    let connection = Connection::to(&member).await;
    connection.put("other", "").await;
    let keys = Vec::from_iter((0..768).map(|at| format!("/pods/{at:03}")));
    for batch in keys.chunks(128) {
        let puts = txn(batch.iter().map(|key| Request::Put(put(key, 10))));
        connection.call::<()>("/etcdserverpb.KV/Txn", puts).await.expect("the transaction succeeds");
    }
    let pods = RangeRequest { key: "/pods/".into(), range_end: "/pods0".into(), ..RangeRequest::default() };
    // A chunk has 256 keys.
    for limit in [0, 255, 256, 257, 500, 512, 768] {
        let mut request = RangeRequest { limit, ..pods.clone() };
        let whole: RangeResponse =
            connection.call("/etcdserverpb.KV/Range", pods.clone()).await.expect("the range succeeds");
        let mut listed = Vec::new();
        loop {
            let page = list(&member, request.clone()).await.expect("the stream succeeds");
            assert_eq!(page.count as usize, keys.len() - listed.len());
            listed.extend(page.kvs);
            if !page.more {
                break;
            }
            if request.revision == 0 {
                request.revision = page.header.expect("the page has a header").revision;
            }
            request.key = [&listed.last().expect("the page has keys").key[..], &[0]].concat();
            connection.put("/pods/767", "newer than the list").await;
        }
        assert!(listed == whole.kvs, "limit {limit}");
    }

    let ascending = RangeRequest { sort_order: SortOrder::Ascend.into(), ..pods.clone() };
    assert_eq!(list(&member, ascending).await.expect("this order is the default").count, 768);
    assert_eq!(list(&member, prefix("none")).await.expect("an empty list has a revision").count, 0);
    let compact = CompactionRequest { revision: 5, physical: false };
    connection.call::<()>("/etcdserverpb.KV/Compact", compact).await.expect("the revision exists");
    for (revision, error) in [(4, "has been compacted"), (1000, "is a future revision")] {
        let outcome = list(&member, RangeRequest { revision, ..pods.clone() }).await;
        assert_refused(outcome, Code::OutOfRange, &format!("etcdserver: mvcc: required revision {error}"));
    }
}
