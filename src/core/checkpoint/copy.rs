//! Copies a leader's store to a follower while writes go on.
//!
//! The *recipient* asks, and the *donor* answers with one of two things: the next rows of its latest base, or the
//! changes of the next flush. Changes come first. So after each answer the copy equals the donor's store at one flush,
//! as far as the rows have got. When they have reached the end, the copy is the whole state at that flush.
//!
//! The recipient then follows the flushes up to the checkpoint that Raft has sent it. If it is already past that one,
//! it asks for a newer one. Every checkpoint is a flush, so the copy arrives exactly at its entry.
//!
//! The donor pins no view and keeps no log for a copy. It keeps the flushes that a recipient still needs, up to a
//! limit. A lost answer is asked for again. The copy starts over if the limit is exceeded, or if the donor restarts or
//! changes.

use alloc::collections::{BTreeMap, VecDeque};
use core::marker::PhantomData;

use super::{FlushId, Rules, Shipped};
use crate::core::raft::{Index, NodeId};

/// How far a copy is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cursor<K> {
    /// The donor's flush that the copy equals.
    pub flush: FlushId,
    /// The last entry in that flush.
    pub applied: Index,
    /// The first key that is not copied yet, unless all are.
    pub rest: Option<K>,
}

/// What a recipient asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fetch<K> {
    /// What comes after this cursor, or the beginning.
    After(Option<Cursor<K>>),
    /// A checkpoint at or after this entry. Raft announces it.
    Checkpoint(Index),
}

/// What a donor answers to [`Fetch::After`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer<K, F> {
    /// The first rows of the latest base, which is at this flush. The copy starts over.
    Start(FlushId),
    /// The rows of the latest base from this key on.
    Rows(FlushId, K),
    /// The changes of this flush to the keys before `K`, or to all keys.
    Changes(FlushId, F, Option<K>),
    /// The copy is complete and has the latest flush.
    UpToDate,
}

/// The flushes `F` that a member keeps for its recipients.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Donor<F, R = Shipped> {
    latest: FlushId,
    /// The flushes up to `latest`, each with its size.
    kept: VecDeque<(F, u64)>,
    kept_bytes_max: u64,
    /// The number of the flush that each recipient has.
    recipients: BTreeMap<NodeId, u64>,
    rules: PhantomData<R>,
}

impl<F: Clone, R: Rules> Donor<F, R> {
    /// The donor of a store that is at flush `latest`.
    #[must_use]
    pub fn new(latest: FlushId, kept_bytes_max: u64) -> Self {
        Donor {
            latest,
            kept: VecDeque::new(),
            kept_bytes_max,
            recipients: BTreeMap::new(),
            rules: PhantomData,
        }
    }

    /// The store's latest flush.
    #[must_use]
    pub fn latest(&self) -> FlushId {
        self.latest
    }

    /// The next flush is durable. Recipients that would need more than the limit are forgotten.
    pub fn flushed(&mut self, flush: F, size_bytes: u64) {
        self.latest.number += 1;
        self.kept.push_back((flush, size_bytes));
        while self.kept.iter().map(|(_, size_bytes)| size_bytes).sum::<u64>() > self.kept_bytes_max {
            self.kept.pop_front();
        }
        self.trim();
    }

    /// Decides what to send to a recipient.
    pub fn answer<K>(&mut self, to: NodeId, cursor: Option<Cursor<K>>) -> Answer<K, F> {
        let latest = self.latest;
        let cursor = cursor.filter(|cursor| self.can_continue(cursor.flush));

        // From here on, the flushes after the recipient's are kept for it. A new copy begins at the latest one.
        let has = cursor.as_ref().map_or(latest.number, |cursor| cursor.flush.number.max(self.oldest()));
        self.recipients.insert(to, has);
        self.trim();
        assert!(
            (self.oldest()..=latest.number).contains(&has),
            "the flushes that a recipient needs are kept"
        );

        let Some(Cursor { rest, .. }) = cursor else { return Answer::Start(latest) };
        let next = self.kept.get((has - self.oldest()) as usize);
        // Further rows come from the latest base, so the rows that are copied already must reach that flush first.
        match (next.filter(|_| rest.is_none() || R::sends_changes_before_rows()), rest) {
            (Some((flush, _)), rest) => {
                Answer::Changes(FlushId { number: has + 1, ..latest }, flush.clone(), rest)
            }
            (None, Some(from)) => Answer::Rows(latest, from),
            (None, None) => Answer::UpToDate,
        }
    }

    /// Whether a copy that is at this flush can go on. Otherwise it starts over.
    fn can_continue(&self, flush: FlushId) -> bool {
        // The flush is not one of this store: the donor has restarted, or the copy began at another member.
        if flush.lineage != self.latest.lineage || flush.number > self.latest.number {
            return false;
        }
        // If the next flush was dropped, the rows that are copied already would miss its changes.
        flush.number >= self.oldest() || !R::restarts_after_gap()
    }

    /// The number of the flush before the first that is kept.
    fn oldest(&self) -> u64 {
        self.latest.number - self.kept.len() as u64
    }

    /// Forgets the recipients whose next flush was dropped, and drops the flushes that no recipient needs.
    fn trim(&mut self) {
        let oldest = self.oldest();
        self.recipients.retain(|_, has| *has >= oldest);
        let needed_after = self.recipients.values().min().copied().unwrap_or(self.latest.number);
        self.kept.drain(..(needed_after - oldest) as usize);
    }
}

/// The state `S` at which a member in memory has started, or which it has copied.
///
/// Its log may name a checkpoint there, which a snapshot file replaces only after the next entry. As a leader, it cannot
/// commit that entry while a quorum needs the checkpoint. So it serves this state as a store without flushes until then.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Image<S> {
    pub(crate) state: S,
    applied: Index,
    flush: FlushId,
}

impl<S> Image<S> {
    /// No other store may have had this lineage.
    pub(crate) fn new(state: S, applied: Index, lineage: u64) -> Image<S> {
        Image { state, applied, flush: FlushId { lineage, number: 0 } }
    }

    /// Whether a member that has applied this entry can take a snapshot instead.
    pub(crate) fn is_obsolete(&self, applied: Index) -> bool {
        applied > self.applied
    }

    pub(crate) fn answer<K, F: Clone>(&self, to: NodeId, cursor: Option<Cursor<K>>) -> Answer<K, F> {
        Donor::<F>::new(self.flush, 0).answer(to, cursor)
    }
}

/// The progress of a copy at its recipient.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Recipient<K, R = Shipped> {
    cursor: Option<Cursor<K>>,
    rules: PhantomData<R>,
}

impl<K, R> Default for Recipient<K, R> {
    fn default() -> Self {
        Recipient { cursor: None, rules: PhantomData }
    }
}

impl<K: Clone, R: Rules> Recipient<K, R> {
    /// What to ask for next, to reach the checkpoint at this entry. `None` means that the copy is there.
    #[must_use]
    pub fn next(&self, checkpoint: Index) -> Option<Fetch<K>> {
        match self.cursor {
            // Raft continues the log after the checkpoint, so the copy must be complete and at exactly that entry.
            Some(Cursor { applied, rest: None, .. }) if R::may_install(applied, checkpoint) => None,
            // A copy cannot go back, so it needs a newer checkpoint.
            Some(Cursor { applied, rest: None, .. }) if applied > checkpoint => {
                Some(Fetch::Checkpoint(applied))
            }
            _ => Some(Fetch::After(self.cursor.clone())),
        }
    }

    /// Takes the cursor after an answer. Returns whether the answer must go into an empty store.
    pub fn advance(&mut self, cursor: Cursor<K>, is_start: bool) -> bool {
        let is_first = self.cursor.replace(cursor).is_none();
        // The rows of an abandoned copy may have been deleted at the donor since.
        let starts_over = is_start && R::restart_empties_copy();
        is_first || starts_over
    }
}
