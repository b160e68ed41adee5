//! What clients get from a member that has the alarm `CORRUPT`, or that waits for its initial check.

use tonic::Status;

use super::Member;
use crate::server::api::errors;
use crate::server::proto::method;

/// The prefixes of the methods that an operator needs to find and replace a corrupt member. None returns a key.
const FOR_REPAIR: &[&str] = &[
    method::auth::AUTHENTICATE,
    method::cluster::PREFIX,
    method::maintenance::ALARM,
    method::maintenance::HASH,
    method::maintenance::HASH_KV,
    method::maintenance::MOVE_LEADER,
    method::maintenance::STATUS,
    method::health::CHECK,
    method::diagnostics::PROBLEMS,
    method::shards::LIST,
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
