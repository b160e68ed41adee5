//! Decides which calls a member takes when it has many, or is short of memory.
//!
//! Some calls keep a cluster alive, free memory, or let an operator act. Those are *urgent*, and go on. A member may be
//! short of memory for as long as its data does not fit, so a few reads always go on too.

use super::budget::Share;
use crate::server::api::observe::Request;
use crate::server::node::client::COMPACTION_KEY;
use crate::server::proto::method::{election, kv, lease, lock, watch};

/// A member that is short of memory takes a range only while it has fewer long reads than this.
const SHORT_LONG_READS: usize = 4;

/// Whether the method at this path is urgent. Applications make all other calls, in any number.
pub(crate) fn is_urgent(path: &str) -> bool {
    let is_ordinary = matches!(
        path,
        kv::RANGE
            | kv::RANGE_STREAM
            | kv::PUT
            | kv::TXN
            | watch::WATCH
            | lease::LEASE_GRANT
            | lease::LEASE_TIME_TO_LIVE
            | lock::LOCK
            | election::CAMPAIGN
            | election::PROCLAIM
            | election::LEADER
            | election::OBSERVE
    );
    !is_ordinary
}

/// Refuses a request that would take more memory, if the member is short of it.
pub(super) fn check_memory(request: &Request<'_>, share: &Share) -> Result<(), tonic::Status> {
    let budget = share.budget();
    if !budget.memory.is_short() {
        return Ok(());
    }
    let subject = request.subject;
    let is_refused = match request.path {
        kv::PUT | lease::LEASE_GRANT | lock::LOCK | election::CAMPAIGN | election::PROCLAIM => true,
        kv::TXN if subject.puts => subject.only_listed_key() != Some(COMPACTION_KEY),
        kv::TXN if subject.writes => false,
        kv::TXN | kv::RANGE | kv::RANGE_STREAM => {
            subject.only_key().is_none() && budget.long_reads.count() >= SHORT_LONG_READS
        }
        _ => false,
    };
    if is_refused { Err(budget.refuse_for_memory()) } else { Ok(()) }
}
