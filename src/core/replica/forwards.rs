//! A leader's record of forwarded requests, which keeps it from proposing a duplicate a second time.

use alloc::collections::{BTreeMap, BTreeSet};

use super::Rules;
use crate::core::raft::{NodeId, RequestId, Term};

/// The forwarded requests that a leader has taken in one term, so that a doubled packet is known for one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(super) struct TakenForwards {
    pub(super) term: Term,
    /// By origin: the latest requests, and the largest that was forgotten.
    pub(super) by_origin: BTreeMap<NodeId, (BTreeSet<RequestId>, Option<RequestId>)>,
}

/// What is known of a forwarded request.
pub(super) enum Taken {
    New,
    Before,
    Forgotten,
}

impl TakenForwards {
    /// Takes one, and remembers `most` of each origin.
    pub(super) fn take<R: Rules>(
        &mut self,
        term: Term,
        origin: NodeId,
        request: RequestId,
        most: u32,
    ) -> Taken {
        if self.term != term {
            *self = TakenForwards { term, by_origin: BTreeMap::new() };
        }
        let (taken, forgotten) = self.by_origin.entry(origin).or_default();
        if forgotten.is_some_and(|forgotten| request <= forgotten) {
            return Taken::Forgotten;
        }
        if !R::is_new_forward(taken, request) {
            return Taken::Before;
        }
        taken.insert(request);
        if taken.len() > most as usize {
            *forgotten = taken.pop_first();
        }
        Taken::New
    }
}
