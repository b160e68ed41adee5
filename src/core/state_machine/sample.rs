//! Compares the keys of two replicas, for the [corruption checks](crate::core::host::integrity).
//!
//! The caller provides the hash functions. Members of different releases compare their hashes,
//! so the hashed bytes must never change.
//!
//! Left out: the history, leases and users are not hashed.

use alloc::vec::Vec;
use core::hash::Hasher;

use crate::core::codec::{Wire, to_bytes};
use crate::core::kv::{EngineError, KeyRange, Revision};
use crate::core::machine::{Meta, Tables, Visit, visits_at};
use crate::core::raft::Index;
use crate::core::shard::{Slots, served_slots, slot_of};

/// The state of a store at which a member wants to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Point {
    pub(crate) applied: Index,
    pub(crate) revision: Revision,
    /// A digest of what decides the hashed keys besides the revision: the feature level, and a data group's slots.
    pub(crate) scope: u64,
}

/// What a peer knows about another member's [`Point`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Evidence {
    /// The peer's hash at the point's revision.
    Hash(u64),
    /// The same entries have led to another revision.
    OtherRevision,
}

/// How a peer answers for another member's [`Point`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Answer {
    /// With [`Evidence::Hash`] of its keys at this revision.
    HashAt(Revision),
    /// With this, which needs no hash.
    Ready(Option<Evidence>),
}

/// What a comparison needs to know of one view.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Sample {
    pub(crate) point: Point,
    /// The oldest revision that it can hash.
    oldest: Revision,
    /// The slots of a data group. A move copies and deletes the keys of other slots without a new revision.
    slots: Option<Slots>,
}

impl Sample {
    /// Describes a view. `digest` hashes bytes with a seed.
    pub(crate) fn of(
        view: &impl Tables,
        is_sharded: bool,
        digest: impl FnOnce(&[u8], u64) -> u64,
    ) -> Result<Sample, EngineError> {
        let meta = Meta::of(view)?;
        let position = view.position();
        let slots = served_slots(view)?;
        // A slot may have left and returned since the compacted revision, but not since the first event.
        let oldest = meta.compacted.max(is_sharded.then_some(meta.first_event)).unwrap_or(Revision(0));
        let scope = digest(&slots.as_ref().map(to_bytes).unwrap_or_default(), meta.level.number().into());
        let point = Point { applied: position.applied.index, revision: position.revision, scope };
        Ok(Sample { point, oldest, slots })
    }

    /// How this replica answers a member that is at the point `asked`.
    pub(crate) fn answer(&self, asked: Point) -> Answer {
        let own = self.point;
        // A member that has applied nothing has not yet received the state from which a restored cluster began.
        if asked.applied == Index::ZERO {
            return Answer::Ready(None);
        }
        // This replica lags, or it would hash other keys at the same revision.
        if own.applied < asked.applied || own.scope != asked.scope {
            return Answer::Ready(None);
        }
        if own.revision == asked.revision {
            return Answer::HashAt(asked.revision);
        }
        // Equal entries must give equal revisions, and further entries never lower the revision.
        if own.revision < asked.revision || own.applied == asked.applied {
            return Answer::Ready(Some(Evidence::OtherRevision));
        }
        // This replica is ahead, and can answer only from its history.
        if self.oldest <= asked.revision { Answer::HashAt(asked.revision) } else { Answer::Ready(None) }
    }

    /// Hashes the keys of the sampled view as they were at `revision`. Returns `None` if the engine fails, or as soon
    /// as `is_cancelled` holds.
    pub(crate) fn hash(
        &self,
        view: &impl Tables,
        revision: Revision,
        mut hasher: impl Hasher,
        is_cancelled: impl Fn() -> bool,
    ) -> Option<u64> {
        assert_eq!(view.position().applied.index, self.point.applied, "the view is not the sampled one");
        let mut bytes = Vec::new();
        for visit in visits_at(view, &KeyRange::all(), revision) {
            let visit = visit.ok()?;
            if is_cancelled() {
                return None;
            }
            // A move copies and deletes the keys of other slots without a new revision, so those are left out.
            if let Visit::Found(key, row) = visit
                && self.slots.as_ref().is_none_or(|slots| slots.contains(slot_of(&key)))
            {
                bytes.clear();
                row.key_value(key, view, true).ok()?.encode(&mut bytes);
                hasher.write(&bytes);
            }
        }
        Some(hasher.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_compaction_and_moves_give_no_evidence() {
        let at =
            |applied, revision| Point { applied: Index(applied), revision: Revision(revision), scope: 0 };
        let sample = |point, oldest| Sample { point, oldest: Revision(oldest), slots: None };
        let answer = |own, oldest| sample(own, oldest).answer(at(10, 5));
        assert_eq!(answer(at(9, 4), 0), Answer::Ready(None));
        assert_eq!(answer(at(20, 9), 6), Answer::Ready(None));
        assert_eq!(answer(Point { scope: 1, ..at(11, 5) }, 0), Answer::Ready(None));
        assert_eq!(sample(at(9, 4), 0).answer(at(0, 1)), Answer::Ready(None));
        assert_eq!(answer(at(20, 9), 5), Answer::HashAt(Revision(5)));
        assert_eq!(answer(at(20, 5), 6), Answer::HashAt(Revision(5)));
        assert_eq!(answer(at(10, 6), 0), Answer::Ready(Some(Evidence::OtherRevision)));
        assert_eq!(answer(at(11, 4), 0), Answer::Ready(Some(Evidence::OtherRevision)));
    }
}
