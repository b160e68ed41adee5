//! What clients get from a member that has the alarm `CORRUPT`, or that waits for its initial check.

use tonic::Status;

use super::Member;
use crate::api::errors;

/// The prefixes of the methods that an operator needs to find and replace a corrupt member. None returns a key.
const FOR_REPAIR: &[&str] = &[
    "/etcdserverpb.Auth/Authenticate",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Maintenance/Status",
    "/grpc.health.v1.Health/Check",
    "/dkv.Diagnostics/Problems",
    "/dkv.Shards/List",
];

impl Member {
    /// Waits for the initial check, and returns the error if this member must not serve `method`.
    pub(crate) async fn corruption_error(&self, method: &str) -> Option<Status> {
        if FOR_REPAIR.iter().any(|prefix| method.starts_with(prefix)) {
            return None;
        }
        self.client.integrity().checked().await;
        self.client.integrity().alarm().map(errors::corrupt)
    }
}
