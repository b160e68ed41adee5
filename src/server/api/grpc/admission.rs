//! Decides which calls a member takes when it has many, or is short of memory.
//!
//! Some calls keep a cluster alive, free memory, or let an operator act. Those are *urgent*, and go on. A member may be
//! short of memory for as long as its data does not fit, so a few reads always go on too.

use crate::server::api::observe::Request;
use crate::server::node::client::COMPACTION_KEY;
use crate::server::node::quota::MemoryPlan;
use crate::server::proto::method::{election, kv, lease, lock, watch};

/// The calls of a connection that need nothing of the member's budget.
const OWN_CALLS: usize = 4;

/// The calls of a member that is short of memory, apart from urgent ones.
const SHORT_CALLS: usize = 64;

/// So many calls crowd a member with any amount of memory.
const CROWDING_CALLS_MAX: usize = 16_384;

/// The tasks and the queues of an idle stream. A waiting lock takes about as much.
pub(crate) const STREAM_BYTES: u64 = 16 << 10;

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

/// The calls that are in progress when another one arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Calls {
    pub(super) of_connection: usize,
    pub(super) of_member: usize,
}

/// Why a call is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lack {
    Places,
    Memory,
}

impl Calls {
    /// Whether another call is taken, whatever the member's state is.
    pub(super) fn are_few(self) -> bool {
        self.of_connection < OWN_CALLS || self.of_member < SHORT_CALLS
    }

    /// Decides on a call beyond those few. `is_urgent` is asked only if the answer matters.
    pub(super) fn lack(
        self,
        plan: MemoryPlan,
        is_short: bool,
        is_urgent: impl FnOnce() -> bool,
    ) -> Option<Lack> {
        let calls_max = plan.calls();
        if self.of_member >= calls_max {
            return Some(Lack::Places);
        }
        // The last eighth is for urgent calls.
        let is_scarce = is_short || self.of_member >= calls_max - calls_max / 8;
        if !is_scarce || is_urgent() {
            return None;
        }
        Some(if is_short { Lack::Memory } else { Lack::Places })
    }
}

/// Whether so many calls crowd a member. A renewal waits for those that have come before it.
pub(super) fn is_crowd(calls: usize, plan: MemoryPlan) -> bool {
    calls >= (plan.calls() / 8).min(CROWDING_CALLS_MAX)
}

/// Whether a member that is short of memory has all the streams that it may. The backstop would close connections for more.
pub(super) fn are_too_many_streams(open: usize, plan: MemoryPlan) -> bool {
    open as u64 * STREAM_BYTES >= plan.pressed_bytes() / 2
}

/// Whether a member that is short of memory, and has so many long reads, refuses this request.
pub(super) fn is_new_work(request: &Request<'_>, long_reads: usize) -> bool {
    let subject = request.subject;
    match request.path {
        kv::PUT | lease::LEASE_GRANT | lock::LOCK | election::CAMPAIGN | election::PROCLAIM => true,
        kv::TXN if subject.puts => subject.only_listed_key() != Some(COMPACTION_KEY),
        kv::TXN if subject.writes => false,
        kv::TXN | kv::RANGE | kv::RANGE_STREAM => {
            subject.only_key().is_none() && long_reads >= SHORT_LONG_READS
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: MemoryPlan = MemoryPlan::new(256 << 20);

    #[test]
    fn a_member_that_is_short_of_memory_takes_a_few_calls_and_urgent_ones() {
        let calls = |of_connection, of_member| Calls { of_connection, of_member };
        assert!(calls(3, 9000).are_few() && calls(63, 63).are_few() && !calls(4, 64).are_few());
        assert_eq!(calls(4, 64).lack(PLAN, true, || false), Some(Lack::Memory));
        assert_eq!(calls(4, 8191).lack(PLAN, true, || true), None);
        assert_eq!(calls(4, 8192).lack(PLAN, true, || true), Some(Lack::Places));
    }

    #[test]
    fn it_keeps_half_of_its_budget_for_streams() {
        assert_eq!([255, 256].map(|open| are_too_many_streams(open, PLAN)), [false, true]);
    }
}
