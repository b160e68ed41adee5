//! Finds out when a member answers without delay. It opens its client port before the cluster has a leader.

use std::time::Duration;

use tokio::time::sleep;

use crate::server::client::{ClientError, Endpoints, requiring_leader, submit};
use crate::server::proto::{RangeRequest, RangeResponse, StatusRequest, StatusResponse, method};

/// The pause between two attempts.
const POLL: Duration = Duration::from_millis(50);

/// Completes when the member has a leader that has committed an entry, in every group.
pub(super) async fn wait_for(member: &Endpoints, is_sharded: bool) {
    // A member refuses a caller only when it has caught up.
    while probe(member, is_sharded)
        .await
        .is_err_and(|error| !error.is_denied() && !error.says("too many requests"))
    {
        sleep(POLL).await;
    }
}

async fn probe(member: &Endpoints, is_sharded: bool) -> Result<(), ClientError> {
    // The status comes first, because the member logs a read that waits for an election or is denied.
    let request = requiring_leader(StatusRequest {});
    match submit::<StatusRequest, StatusResponse>(member, method::maintenance::STATUS, request).await {
        Err(error) if !(is_sharded && error.is_denied()) => return Err(error),
        _ => {}
    }
    // A range without a tag goes to every group.
    let range =
        RangeRequest { key: vec![0], range_end: vec![0, 0], count_only: true, ..RangeRequest::default() };
    let read = submit::<_, RangeResponse>(member, method::kv::RANGE, range).await;
    // Without shards, any answer ends the wait: a member may refuse all reads, as in a takeover.
    if is_sharded { read.map(drop) } else { Ok(()) }
}
