//! How a request to a sharded cluster ends.

use alloc::vec::Vec;

use super::map::GroupId;
use crate::core::kv::Revision;
use crate::core::machine::{Refusal, TxnOutcome};
use crate::core::replica::Failure;

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Answer {
    /// The outcome of the transaction.
    pub outcome: TxnOutcome,
    /// The groups that took part, each with its revision after the request if that is known. For a read these
    /// revisions form a consistent cut of its keys.
    pub revisions: Vec<(GroupId, Option<Revision>)>,
}

/// Why a request has no answer. It had no effect, unless the error is `Unknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum TxnError {
    /// The store refuses it.
    Refused(Refusal),
    /// It covers more than [`REQUEST_BYTES_MAX`](super::REQUEST_BYTES_MAX).
    TooLarge,
    /// It kept meeting the locks of other transactions.
    Contended,
    /// Its slots were moving, or their group was starting, all the time.
    Moving,
    /// A group did not take it.
    Unavailable(Failure),
    /// It names a lease.
    HasLease,
    /// It reads at a revision without being pinned to a group.
    NeedsGroup,
    /// It is pinned to a group, and has a key of this other one.
    OtherGroup(GroupId),
    /// It may or may not take effect.
    Unknown,
}
