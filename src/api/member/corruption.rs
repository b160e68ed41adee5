//! What clients get from a member that has the alarm `CORRUPT`, or that waits for its initial check.

use tonic::Status;

use crate::api::Api;
use crate::api::admin::diagnostics;
use crate::node::monitor::integrity::{Corrupt, REMEDY};

/// The prefixes of the methods that an operator needs to find and replace a corrupt member. None returns a key.
const FOR_REPAIR: &[&str] = &[
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Maintenance/Status",
    "/grpc.health.v1.Health/Check",
    diagnostics::METHOD,
    crate::api::admin::shards::LIST,
];

/// etcd's error, followed by the cause and the remedy.
pub(crate) fn error(alarm: Corrupt) -> Status {
    Status::data_loss(format!("etcdserver: corrupt cluster: {alarm}. {REMEDY}"))
}

impl Api {
    /// Waits for the initial check, and returns the error if this member must not serve `method`.
    pub(crate) async fn corruption_error(&self, method: &str) -> Option<Status> {
        if FOR_REPAIR.iter().any(|prefix| method.starts_with(prefix)) {
            return None;
        }
        self.client.integrity().checked().await;
        self.client.integrity().alarm().map(error)
    }
}
