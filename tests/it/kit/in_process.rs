//! Settings, commands and HTTP requests for members that run in the test's own process.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use dkv::kv::{Command, Op, Put};
use dkv::node::Timeouts;
use dkv::node::member::Identity;
use dkv::node::notes::Metadata;
use dkv::node::server::Settings;
use dkv::raft::NodeId;
use dkv::replica::SnapshotPolicy;

/// The size of a cluster.
pub(crate) const MEMBERS: u64 = 3;

const HEARTBEAT: Duration = Duration::from_millis(20);

/// A short timeout for requests, after which a test sends the next one.
pub(crate) const SHORT_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// The settings of the initial member `id`, whose requests time out after `request_timeout`.
pub(crate) fn settings(
    id: u64,
    request_timeout: Duration,
    directory: PathBuf,
    addresses: &[String],
) -> Settings {
    let metadata = |address: &String| Metadata {
        told: address.clone(),
        peer_urls: vec![address.clone()],
        ..Metadata::default()
    };
    Settings {
        identity: Identity { cluster: 7, member: NodeId(id) },
        members: (0..).map(NodeId).zip(addresses.iter().map(metadata)).collect(),
        is_founder: true,
        note: metadata(&addresses[id as usize]),
        addresses: BTreeMap::new(),
        directory,
        pace: Timeouts { patience: request_timeout, ..Timeouts::new(HEARTBEAT, 10 * HEARTBEAT) },
        // The log is short, so a member that was cut off needs a snapshot.
        snapshots: SnapshotPolicy { every_entries: 50, keep_entries: 5, ..SnapshotPolicy::default() },
        // Segments are small, so a log has several.
        segment_bytes: 16 << 10,
        quota_bytes: u64::MAX,
        recording: None,
    }
}

/// A put of this key.
pub(crate) fn put(key: &str) -> Command {
    Command::new(Op::Put(Put::new(key, "here")))
}

/// The status and the body of a `GET` request. The member may run on this thread, so another one waits for the response.
pub(crate) async fn get(port: u16, path: &'static str) -> (u16, String) {
    let exchange = move || {
        let response = super::get(port, path);
        (response.status, response.text())
    };
    tokio::task::spawn_blocking(exchange).await.expect("the member responds")
}
