//! Lets a follower that was briefly away catch up from its leader's purged entries, instead of copying the store.
//!
//! A member on disk keeps purged log segments in an *archive*. A follower that is sent a checkpoint rejects it, and
//! fetches the entries after its commit index. The host passes them to the replica as appends of that leader. Once the
//! follower has acknowledged the leader's purge point, the leader replicates to it as usual. If the leader lacks the
//! entries, the follower accepts the next announcement of the checkpoint and [copies](super::checkpoints) the store.
//!
//! The host appends only entries up to the checkpoint. They were committed when the leader announced it, so they are in
//! that leader's log, and the leader could have sent the same appends before it purged them.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::compaction::payload_bytes;
use super::{Effect, Fetched, Host, Output, Packet, ReplicaInput, Rules};
use crate::machine::Level;
use crate::raft::{Bytes, Entry, EntryId, Envelope, Index, Message, NodeId};
use crate::replica;

/// After this many failed fetches in a row, the follower copies the store.
const FAILURES_MAX: u32 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CatchUp {
    running: Option<Running>,
    /// The leader that has not delivered the entries after this index, and how often.
    failures: Option<((NodeId, Index), u32)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Running {
    leader: NodeId,
    checkpoint: EntryId,
    /// The index of the fetch that is under way.
    asked_after: Option<Index>,
    /// The fetched entries that the replica has yet to get.
    entries: VecDeque<Entry<Bytes>>,
    /// The entry before the latest append. The next append waits until it is applied.
    awaited: Index,
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    fn has_archives(&self) -> bool {
        self.levels.current.max(self.config.meta_level) >= Level::QUEUES
    }

    /// The disk space that this member's archive may take, unless the feature level has no archives. It is at most the
    /// size of the store, because copying a small store is cheaper.
    #[must_use]
    pub fn archive_budget_bytes(&self) -> Option<u64> {
        let has_peers = self.node().configuration().members().any(|id| id != self.node().id());
        let is_kept = self.config.is_on_disk && has_peers && !self.full_disk.is_full;
        let budget_bytes = self.config.archive_bytes.min(self.compaction.store_bytes());
        self.has_archives().then_some(if is_kept { budget_bytes } else { 0 })
    }

    /// A leader has announced a checkpoint. Returns whether this member fetches entries instead of copying the store.
    pub(super) fn catches_up_from_archive(&mut self, leader: NodeId, checkpoint: EntryId) -> bool {
        let has_failed = self.catch_up.failures.is_some_and(|(fetch, count)| {
            fetch == (leader, self.node().commit_index()) && count >= FAILURES_MAX
        });
        let is_copying = self.copying.is_some_and(|(donor, _)| donor == leader);
        if has_failed || is_copying || self.config.archive_bytes == 0 || !self.has_archives() {
            return false;
        }
        match &mut self.catch_up.running {
            Some(running) if running.leader == leader => {
                running.checkpoint = running.checkpoint.max(checkpoint);
            }
            other => {
                let (entries, awaited) = (VecDeque::new(), Index::ZERO);
                *other = Some(Running { leader, checkpoint, asked_after: None, entries, awaited });
            }
        }
        true
    }

    /// Takes the answer to a fetch. Any answer without entries ends the catch-up until the next announcement.
    pub(super) fn take_fetched(&mut self, leader: NodeId, after: Index, fetched: Fetched, out: &mut Output) {
        let is_awaited =
            |running: &mut Running| (running.leader, running.asked_after) == (leader, Some(after));
        let Some(running) = self.catch_up.running.take_if(is_awaited) else { return };
        let earlier = self.catch_up.failures.take().filter(|(fetch, _)| *fetch == (leader, after));
        let count = match fetched {
            // The leader has purged no further entry, so it has missed an acknowledgement.
            Fetched::Entries(entries) if entries.is_empty() => return self.append(leader, entries, out),
            Fetched::Entries(entries) if entries[0].id.index == after.next() => {
                self.catch_up.running =
                    Some(Running { asked_after: None, entries: entries.into(), ..running });
                return;
            }
            Fetched::Entries(_) | Fetched::Missing => FAILURES_MAX,
            Fetched::Failed => earlier.map_or(0, |(_, count)| count) + 1,
        };
        self.catch_up.failures = Some(((leader, after), count));
    }

    /// Appends fetched entries as fast as the log and the store take them, and fetches more when none are left.
    pub(super) fn advance_catch_up(&mut self, out: &mut Output) {
        while let Some(running) = &mut self.catch_up.running {
            let (node, leader) = (self.replica.node(), running.leader);
            let (commit, limits) = (node.commit_index(), node.limits());
            if node.leader() != Some(leader) || running.checkpoint.index <= commit || self.copying.is_some() {
                self.catch_up.running = None;
                return;
            }
            while running.entries.pop_front_if(|entry| entry.id.index <= commit).is_some() {}
            if running.entries.is_empty() {
                if running.asked_after.is_none() {
                    running.asked_after = Some(commit);
                    out.effects.push(Effect::FetchEntries { leader, after: commit });
                }
                return;
            }
            if node.durable_index() < commit || node.applied_index() < running.awaited {
                return;
            }
            let (mut entries, mut size_bytes) = (Vec::new(), 0);
            while entries.len() < limits.append_entries_max as usize
                && size_bytes < limits.append_bytes_max
                && let Some(entry) =
                    running.entries.pop_front_if(|it| it.id.index <= running.checkpoint.index)
            {
                size_bytes += payload_bytes(&entry);
                entries.push(entry);
            }
            running.awaited = commit;
            self.append(leader, entries, out);
            if self.node().commit_index() == commit {
                self.catch_up.running = None;
            }
        }
    }

    /// Passes the committed entries after the commit index to the replica, as an append of its leader.
    fn append(&mut self, leader: NodeId, entries: Vec<Entry<Bytes>>, out: &mut Output) {
        let node = self.node();
        let Some(prev) = node.log().id_at(node.commit_index()).filter(|_| node.leader() == Some(leader))
        else {
            return;
        };
        let leader_commit = prev.index.plus(entries.len() as u64);
        let message = Message::AppendEntries { prev, entries, leader_commit };
        let envelope = Envelope { from: leader, to: node.id(), term: node.term(), message };
        self.step_replica(ReplicaInput::Packet(Packet::Raft { envelope, chunk: None }), out);
    }
}
