//! A node's persistent state and the writes that change it.
//!
//! The term, the vote, entries and snapshot metadata all go through one sequence of [`Write`]s, so they reach
//! the disk in the order in which they happened. Each write is atomic: a crash preserves some prefix of the
//! writes issued since the last sync. [`Durable::apply`] defines the effect of a write for the real WAL, the
//! simulated disk and the models alike.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::message::Envelope;
use super::rules::Rules;
use super::types::{Configuration, Entry, EntryId, HardState, Index, NodeId, Payload, SnapshotMeta, Term};

/// A record to persist atomically. Its fields take effect in the order of declaration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[must_use = "a write must be persisted and then confirmed with `Input::Persisted`"]
pub struct Write<C> {
    /// The new term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// The metadata of a snapshot that becomes the base of the log. Its bytes are already durable.
    pub snapshot: Option<SnapshotMeta>,
    /// Entries to remove from the start of the log.
    pub purge: Option<Purge>,
    /// Consecutive entries to append. They replace all existing entries at or after the first one's index.
    pub entries: Vec<Entry<C>>,
}

impl<C> Default for Write<C> {
    fn default() -> Write<C> {
        Write { hard_state: None, snapshot: None, purge: None, entries: Vec::new() }
    }
}

impl<C> Write<C> {
    /// Whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hard_state.is_none()
            && self.snapshot.is_none()
            && self.purge.is_none()
            && self.entries.is_empty()
    }
}

/// A node's persistent state, from which [`Node::restore`](super::Node::restore) starts it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Durable<C> {
    /// Term and vote.
    pub hard_state: HardState,
    /// The latest snapshot. If the log was never compacted, this is the *genesis*: index 0 and the initial
    /// configuration.
    pub snapshot: SnapshotMeta,
    /// The compaction point: the entry before the first of `entries`. It is at or before the snapshot's last
    /// entry.
    pub purged: EntryId,
    /// The log.
    pub entries: VecDeque<Entry<C>>,
}

impl<C: Clone> Durable<C> {
    /// The initial state of a member that bootstraps a cluster: term 1, a vote for `leader` and an empty log.
    /// The configuration is at index 0 and is not an entry. Panics if `leader` is not a voter or the
    /// configuration is joint.
    #[must_use]
    pub fn genesis(leader: NodeId, configuration: Configuration) -> Durable<C> {
        assert!(configuration.is_voter(leader), "the bootstrap leader must be a voter");
        assert!(!configuration.is_joint(), "cannot bootstrap with a joint configuration");
        Durable {
            hard_state: HardState { term: Term(1), voted_for: Some(leader) },
            snapshot: SnapshotMeta { configuration: Arc::new(configuration), ..SnapshotMeta::default() },
            purged: EntryId::ZERO,
            entries: VecDeque::new(),
        }
    }

    /// The initial state of a member that joins a running cluster. The member learns the configuration from
    /// the log that the leader sends.
    #[must_use]
    pub fn empty() -> Durable<C> {
        Durable {
            hard_state: HardState::default(),
            snapshot: SnapshotMeta::default(),
            purged: EntryId::ZERO,
            entries: VecDeque::new(),
        }
    }

    /// The id of the last entry, or the compaction point if the log is empty.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.purged, |entry| entry.id)
    }

    /// The entry at `index`, if the log still holds it.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry<C>> {
        let offset = index.0.checked_sub(self.purged.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Whether the log contains this entry, or the snapshot ends at or after its index.
    #[must_use]
    pub fn covers(&self, id: EntryId) -> bool {
        id.index <= self.snapshot.last.index || self.entry(id.index).is_some_and(|entry| entry.id == id)
    }

    /// The entries after the snapshot, up to `committed`, which must be known to be committed. After a
    /// restart, the state machine may apply them without waiting for a leader. Empty if the log does not
    /// contain `committed`.
    pub fn committed_up_to(&self, committed: EntryId) -> impl Iterator<Item = &Entry<C>> {
        let is_held = self.covers(committed);
        let after_snapshot =
            self.entries.iter().skip_while(|entry| entry.id.index <= self.snapshot.last.index);
        after_snapshot.take_while(move |entry| is_held && entry.id.index <= committed.index)
    }

    /// The configuration in effect after the entries of [`Durable::committed_up_to`].
    #[must_use]
    pub fn configuration_after(&self, committed: EntryId) -> &Configuration {
        let changes = self.committed_up_to(committed).filter_map(|entry| match &entry.payload {
            Payload::Configuration(configuration) => Some(&**configuration),
            Payload::Noop | Payload::Command(_) => None,
        });
        changes.last().unwrap_or(&self.snapshot.configuration)
    }

    /// Applies one write. On a real disk, a crash leaves either all of this effect or none of it.
    pub fn apply(&mut self, write: Write<C>) {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(snapshot) = write.snapshot {
            self.snapshot = snapshot;
        }
        if let Some(purge) = write.purge {
            purge.apply(&mut self.entries);
            self.purged = purge.to;
        }
        if let Some(first) = write.entries.first() {
            let keep = first.id.index.0.checked_sub(self.purged.index.0 + 1);
            let keep = keep.expect("a write must start after the compaction point");
            self.entries.truncate(usize::try_from(keep).expect("log length must fit in usize"));
            assert_eq!(self.last().index.next(), first.id.index, "write would leave a gap in the log");
            self.entries.extend(write.entries);
        }
    }
}

/// Removes the entries up to `to` from the log. Also removes the later entries if they conflict with the
/// snapshot being installed (Figure 13, steps 6 and 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Purge {
    /// The new compaction point.
    pub to: EntryId,
    /// Whether the entries after `to` are kept.
    pub keep_suffix: bool,
}

impl Purge {
    /// Carries it out on a log's entries.
    pub(super) fn apply<C>(self, entries: &mut VecDeque<Entry<C>>) {
        if self.keep_suffix {
            let count = entries.partition_point(|entry| entry.id.index <= self.to.index);
            entries.drain(..count);
        } else {
            entries.clear();
        }
    }
}

/// A write that was handed to the environment and has no receipt yet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Outstanding<C> {
    /// The term and vote that are durable once this is.
    pub(super) hard_state: HardState,
    /// The log is durable up to here once this is; lowered when the suffix is truncated meanwhile.
    pub(super) written: Index,
    /// The snapshot that the store must load once its mark is durable.
    pub(super) load: Option<SnapshotMeta>,
    /// Leave with the receipt.
    pub(super) messages: Vec<Envelope<C>>,
}

/// The queue of outstanding writes and what is known to be durable.
///
/// A receipt retires the oldest writes by count and never names an index: after a truncation the same
/// index may be in two outstanding writes with different entries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Durability<C> {
    pub(super) hard_state: HardState,
    /// The log in memory is on disk up to here.
    pub(super) log: Index,
    pub(super) outstanding: VecDeque<Outstanding<C>>,
}

impl<C> Durability<C> {
    /// The log after `keep` was cut off: nothing beyond it is durable or being written any more.
    pub(super) fn truncate<R: Rules>(&mut self, keep: Index) {
        self.log = R::truncate_durable(self.log, keep);
        for outstanding in &mut self.outstanding {
            outstanding.written = R::truncate_durable(outstanding.written, keep);
        }
    }

    /// Retires the oldest write.
    pub(super) fn retire<R: Rules>(&mut self) -> Option<Outstanding<C>> {
        let oldest = self.outstanding.pop_front()?;
        self.hard_state = oldest.hard_state;
        self.log = R::advance_durable(self.log, oldest.written);
        Some(oldest)
    }
}

/// The latest configuration entry at or before `index`, searched from the end.
pub(super) fn configuration_before<C>(
    entries: &VecDeque<Entry<C>>,
    index: Index,
) -> Option<(Index, &Configuration)> {
    entries.iter().rev().skip_while(|entry| entry.id.index > index).find_map(|entry| match &entry.payload {
        Payload::Configuration(configuration) => Some((entry.id.index, &**configuration)),
        Payload::Noop | Payload::Command(_) => None,
    })
}
