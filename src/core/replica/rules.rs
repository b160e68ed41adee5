//! The safety decisions that a replica adds to Raft's: when and how a client request may be answered.

use alloc::collections::BTreeSet;

use crate::core::raft::rules::{self, Raft};
use crate::core::raft::{EntryId, Index, RequestId, Term};

/// Extends Raft's rules with the rules for answering clients.
pub trait Rules: rules::Rules {
    /// A pending proposal gets the response of the entry applied at its index only if the entry ids match.
    /// Another leader's entry may have replaced it.
    fn is_answered_by(proposed: EntryId, applied: EntryId) -> bool {
        proposed == applied
    }

    /// Removes and returns the pending read whose id matches a response. There may be none, because the read
    /// may have been cancelled or may predate a restart (dissertation §6.4).
    fn take_asking(asking: &mut BTreeSet<RequestId>, answered: RequestId) -> Option<RequestId> {
        asking.take(&answered)
    }

    /// A linearizable read is served when everything up to its read index is applied
    /// (dissertation §6.4, step 4).
    fn may_serve(read_index: Index, applied: Index) -> bool {
        read_index <= applied
    }

    /// A leader handles each forwarded proposal only once. Otherwise a duplicated packet could take effect
    /// after the client was told that the request was refused. `taken` holds the requests handled in this
    /// term.
    fn is_new_forward(taken: &BTreeSet<RequestId>, request: RequestId) -> bool {
        !taken.contains(&request)
    }

    /// Only the leader of the term in which a proposal was forwarded may accept or refuse it. Any other node
    /// may have accepted a duplicate before it stepped down or restarted, so it must report the outcome as
    /// unknown.
    fn may_judge_forward(sent_in: Term, leads: Option<Term>) -> bool {
        leads == Some(sent_in)
    }
}

impl Rules for Raft {}
