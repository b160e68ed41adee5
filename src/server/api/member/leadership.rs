//! The `hasleader` metadata, with which a client avoids a member that has no leader.
//!
//! Go clients end their watches for good on `etcdserver: no leader`. etcd accepts no connection before its first leader,
//! so they never get that error from a member that starts. dkv serves probes and serializable reads from the start. It
//! makes only these calls wait, and then sends them to another member with an error that clients retry.

use http::HeaderMap;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::Member;
use crate::server::api::errors;
use crate::server::api::headers::REQUIRE_LEADER;

/// How many election timeouts a stream survives without a leader, as in etcd. A call waits as long for the first leader.
const LEADERLESS_TIMEOUTS_MAX: u32 = 3;

/// Whether the client wants an error from a member without a leader.
pub(crate) fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get(&REQUIRE_LEADER).is_some_and(|value| value == "true")
}

impl Member {
    /// Starts the task that notes the member's first leader.
    pub(crate) fn await_first_leader(&self) {
        let client = self.client.clone();
        let had_leader = self.had_leader.clone();
        tokio::spawn(async move {
            if client.await_leader().await.is_some() {
                had_leader.send_replace(true);
            }
        });
    }

    /// The error for a call that requires a leader, if the member has none.
    pub(crate) async fn leader_error(&self) -> Option<Status> {
        let mut had_leader = self.had_leader.subscribe();
        let mut closing = self.closing.subscribe();
        if *had_leader.borrow() && !*closing.borrow() {
            return self.client.raft_status().leader.is_none().then(errors::no_leader);
        }
        let limit = LEADERLESS_TIMEOUTS_MAX * self.client.timeouts().election;
        tokio::select! {
            biased;
            _ = closing.wait_for(|closes| *closes) => Some(Status::unavailable("the member is stopping")),
            waited = timeout(limit, had_leader.wait_for(|had| *had)) => waited.is_err().then(errors::starting),
        }
    }

    /// Returns when the member has had no leader for [`LEADERLESS_TIMEOUTS_MAX`] election timeouts.
    pub(crate) async fn leader_lost(&self) {
        const SAMPLES_PER_TIMEOUT: u32 = 2;
        let mut leaderless = 0;
        while leaderless <= LEADERLESS_TIMEOUTS_MAX * SAMPLES_PER_TIMEOUT {
            sleep(self.client.timeouts().election / SAMPLES_PER_TIMEOUT).await;
            leaderless = if self.client.raft_status().leader.is_some() { 0 } else { leaderless + 1 };
        }
    }
}
