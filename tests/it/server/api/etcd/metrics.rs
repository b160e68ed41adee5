//! dkv exports each metric of etcd that has a meaning in it, with the same type.

use std::collections::BTreeSet;

use super::json::{post, start_dkv};
use super::servers::Server;
use crate::kit::etcd::{REFERENCE, comparable_etcd};
use crate::kit::{get, wait_while};

/// The prefixes of the metrics that dkv lacks.
const MISSING: &[&str] = &[
    // Go and its Prometheus library.
    "go_",
    "etcd_server_go_version",
    "promhttp_",
    "process_network_",
    // bbolt, the v2 store and the proxy.
    "etcd_debugging_disk_backend_commit_",
    "etcd_mvcc_db_open_read_transactions",
    "etcd_debugging_store_",
    "etcd_grpc_proxy_",
    // dkv counts unsent events in bytes.
    "etcd_debugging_mvcc_pending_events_total",
    // One sweep serves all compactions, and has no separate index.
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_debugging_mvcc_db_compaction_total_",
    "etcd_debugging_mvcc_index_compaction_",
    // A snapshot is encoded, written and received in chunks.
    "etcd_debugging_snap_save_marshalling_",
    "etcd_snap_fsync_",
    "etcd_snap_db_save_total_",
];

fn scrape(server: &Server) -> BTreeSet<String> {
    get(server.port, "/metrics").lines().collect()
}

#[tokio::test]
async fn the_metrics_of_etcd_exist_and_count_alike() {
    let Some(version) = comparable_etcd() else { return };
    let servers = [Server::etcd(&["--metrics=extensive"]), start_dkv(&["--etcd-version=3.5.30"]).await];
    for server in &servers {
        for (path, body) in [
            ("kv/put", r#"{"key":"YQ==","value":"YWJj"}"#),
            ("kv/txn", r#"{"success":[{"request_put":{"key":"Yg=="}},{"request_put":{"key":"Yw=="}}]}"#),
            ("kv/deleterange", r#"{"key":"YQ=="}"#),
            ("lease/grant", r#"{"ID":1,"TTL":600}"#),
            ("lease/keepalive", r#"{"ID":1}"#),
        ] {
            post(server, path, &[], body).await.json().await;
        }
        get(server.port, "/livez");
        for (start, method, end) in [
            ("etcd_mvcc_put_total", "", " 3"),
            ("etcd_mvcc_delete_total", "", " 1"),
            ("etcd_debugging_mvcc_total_put_size_in_bytes", "", " 6"),
            ("etcd_debugging_lease_ttl_total_count", "", " 1"),
            ("etcd_cluster_version{cluster_version=\"3.5\"}", "", " 1"),
            ("grpc_server_handling_seconds_count", "\"Txn\"", " 1"),
            ("grpc_server_msg_received_total", "LeaseKeepAlive", " 1"),
            ("grpc_server_msg_sent_total", "LeaseKeepAlive", " 1"),
        ] {
            println!("waiting for {start}");
            let is_expected =
                |line: &String| line.starts_with(start) && line.contains(method) && line.ends_with(end);
            wait_while(|| !scrape(server).iter().any(is_expected));
        }
    }
    let [etcd, dkv] = servers.each_ref().map(scrape);
    let missing = etcd.difference(&dkv).filter_map(|line| line.strip_prefix("# TYPE "));
    let unexpected =
        Vec::from_iter(missing.filter(|name| !MISSING.iter().any(|known| name.starts_with(known))));
    // A later release may add metrics.
    assert!(unexpected.is_empty() || version > REFERENCE, "dkv lacks {unexpected:?}");
}
