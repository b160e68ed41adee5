//! Lets a follower that was briefly away catch up from its leader's purged entries, instead of copying the store.
//!
//! A member on disk keeps purged log segments in an *archive*. A follower that is sent a checkpoint rejects it, and
//! fetches the entries after its commit index. The host passes them to the replica as appends of that leader. Once the
//! follower has acknowledged the leader's purge point, the leader replicates to it as usual. If the leader lacks the
//! entries, the follower accepts the next announcement of the checkpoint and [copies](super::checkpoints) the store.
//!
//! The host appends only entries up to the checkpoint. They were committed when the leader announced it, so they are in
//! that leader's log, and the leader could have sent the same appends before it purged them.
//!
//! A *checkpoint* is the snapshot of a member on disk: a flush of its store that the log records, without a file.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::compaction::payload_bytes;
use super::{Effect, Fetched, Host, Output, Packet, ReplicaInput, Rules};
use crate::core::machine::Level;
use crate::core::raft::{Bytes, Entry, EntryId, Envelope, Index, Limits, Message, NodeId};
use crate::core::replica;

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

impl Running {
    /// Takes the entries of the next append. Those after the checkpoint are not known to be in the leader's log.
    fn take_append(&mut self, limits: &Limits) -> Vec<Entry<Bytes>> {
        let mut entries = Vec::new();
        let mut size_bytes = 0;
        while entries.len() < limits.append_entries_max as usize
            && size_bytes < limits.append_bytes_max
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.id.index <= self.checkpoint.index)
        {
            size_bytes += payload_bytes(&entry);
            entries.push(entry);
        }
        entries
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    fn has_archives(&self) -> bool {
        self.levels.current >= Level::QUEUES
    }

    /// The disk space that this member's archive may take, unless the feature level has no archives. It is at most the
    /// size of the store, because copying a small store is cheaper.
    #[must_use]
    pub fn archive_budget_bytes(&self) -> Option<u64> {
        let has_peers = self.node().configuration().members().any(|id| id != self.node().id());
        // An archive serves only peers, and a full disk needs its space for the log.
        let is_kept = self.config.is_on_disk && has_peers && !self.full_disk.is_full;
        let budget_bytes = self.config.archive_bytes.min(self.compaction.store_bytes());
        self.has_archives().then_some(if is_kept { budget_bytes } else { 0 })
    }

    /// A leader has announced a checkpoint. Returns whether this member fetches entries instead of copying the store.
    pub(super) fn catches_up_from_archive(&mut self, leader: NodeId, checkpoint: EntryId) -> bool {
        if self.config.archive_bytes == 0 || !self.has_archives() {
            return false;
        }
        // This leader has not delivered the very entries that come next, so only a copy can help.
        let next_fetch = (leader, self.node().commit_index());
        if self.catch_up.failures.is_some_and(|(fetch, count)| fetch == next_fetch && count >= FAILURES_MAX) {
            return false;
        }
        // A copy from this leader is under way, and the newer checkpoint only moves its goal.
        if self.copying.is_some_and(|(donor, _)| donor == leader) {
            return false;
        }

        match &mut self.catch_up.running {
            // The leader repeats its announcement, and may have taken a newer checkpoint. The fetched entries stay
            // valid.
            Some(running) if running.leader == leader => {
                running.checkpoint = running.checkpoint.max(checkpoint);
            }
            other => {
                *other = Some(Running {
                    leader,
                    checkpoint,
                    asked_after: None,
                    entries: VecDeque::new(),
                    awaited: Index::ZERO,
                });
            }
        }
        true
    }

    /// Takes the answer to a fetch. Any answer without entries ends the catch-up until the next announcement.
    pub(super) fn take_fetched(&mut self, leader: NodeId, after: Index, fetched: Fetched, out: &mut Output) {
        let is_awaited =
            |running: &mut Running| (running.leader, running.asked_after) == (leader, Some(after));
        // The answer may belong to a catch-up that has ended.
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
            // The leader lacks the next entry, so asking again would not help.
            Fetched::Entries(_) | Fetched::Missing => FAILURES_MAX,
            Fetched::Failed => earlier.map_or(0, |(_, count)| count) + 1,
        };
        self.catch_up.failures = Some(((leader, after), count));
    }

    /// Appends fetched entries as fast as the log and the store take them, and fetches more when none are left.
    pub(super) fn advance_catch_up(&mut self, out: &mut Output) {
        while let Some(running) = &mut self.catch_up.running {
            let node = self.replica.node();
            let leader = running.leader;
            let commit = node.commit_index();

            // The entries pass as appends of the current leader, and are needed only up to the checkpoint. A copy
            // replaces them.
            if node.leader() != Some(leader) || running.checkpoint.index <= commit || self.copying.is_some() {
                self.catch_up.running = None;
                return;
            }

            // The replica may have got some of the entries from the leader meanwhile.
            while running.entries.pop_front_if(|entry| entry.id.index <= commit).is_some() {}
            if running.entries.is_empty() {
                if running.asked_after.is_none() {
                    running.asked_after = Some(commit);
                    out.effects.push(Effect::FetchEntries { leader, after: commit });
                }
                return;
            }

            // No leader paces these appends. Without this wait, entries would pile up before the disk and the store.
            if node.durable_index() < commit || node.applied_index() < running.awaited {
                return;
            }
            let entries = running.take_append(node.limits());
            running.awaited = commit;
            self.append(leader, entries, out);
            // The replica did not take the append. The next announcement begins another catch-up.
            if self.node().commit_index() == commit {
                self.catch_up.running = None;
            }
        }
    }

    /// Passes the committed entries after the commit index to the replica, as an append of its leader.
    fn append(&mut self, leader: NodeId, entries: Vec<Entry<Bytes>>, out: &mut Output) {
        let node = self.node();
        // The append carries the current term, so it must come from that term's leader.
        if node.leader() != Some(leader) {
            return;
        }
        let Some(prev) = node.log().id_at(node.commit_index()) else { return };

        let leader_commit = prev.index.plus(entries.len() as u64);
        let message = Message::AppendEntries { prev, entries, leader_commit };
        let envelope = Envelope { from: leader, to: node.id(), term: node.term(), message };
        self.step_replica(ReplicaInput::Packet(Packet::Raft { envelope, chunk: None }), out);
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use core::time::Duration;

    use super::*;
    use crate::core::host::metadata::{Metadata, Roster};
    use crate::core::host::{Config, CopyWork, Input, Timeouts};
    use crate::core::raft::{Configuration, Durable, Limits, Payload, SnapshotMeta, Term};
    use crate::core::replica::{Replica, SnapshotPolicy};

    const LEADER: NodeId = NodeId(1);
    const FOLLOWER: NodeId = NodeId(2);

    #[derive(Debug, PartialEq)]
    enum Seen {
        FetchAfter(u64),
        AppendUpTo(u64),
        Acknowledge(u64),
        Copy,
    }

    fn at(index: u64) -> EntryId {
        EntryId::new(Term(1), Index(index))
    }

    /// A follower on disk that appends two entries at a time.
    fn follower(level: Level) -> Host {
        let genesis = Durable::genesis(LEADER, Configuration::of_voters([LEADER, FOLLOWER]));
        let limits = Limits { append_entries_max: 2, ..Limits::default() };
        let (replica, effects) = Replica::bootstrap(FOLLOWER, limits, SnapshotPolicy::default(), &genesis);
        let config = Config::new(Timeouts::default(), 1, 7, Metadata::default());
        let config = Config { is_on_disk: true, archive_bytes: 100, ..config };
        let mut host =
            Host::start(Duration::ZERO, config, replica, effects, Roster::default(), &mut Output::default());
        host.levels.current = level;
        host
    }

    fn step(host: &mut Host, input: Input) -> Vec<Seen> {
        let seen = |effect| match effect {
            Effect::FetchEntries { after, .. } => Some(Seen::FetchAfter(after.0)),
            Effect::Write(write) => write.entries.last().map(|last| Seen::AppendUpTo(last.id.index.0)),
            Effect::Send(Packet::Raft {
                envelope: Envelope { message: Message::AppendAccepted { matched }, .. },
                ..
            }) => Some(Seen::Acknowledge(matched.0)),
            Effect::Copy(CopyWork::Reach(..)) => Some(Seen::Copy),
            _ => None,
        };
        host.step(Duration::ZERO, input).into_iter().filter_map(seen).collect()
    }

    fn announce(host: &mut Host, index: u64) -> Vec<Seen> {
        let configuration = host.node().configuration().clone().into();
        let snapshot = SnapshotMeta { last: at(index), configuration, size_bytes: 0, checksum: 0 };
        let message = Message::InstallSnapshot { snapshot, offset: 0, length: 0 };
        let envelope = Envelope { from: LEADER, to: FOLLOWER, term: Term(1), message };
        step(host, Input::Packet(Packet::Raft { envelope, chunk: Some(Bytes::default()) }))
    }

    fn answer(host: &mut Host, fetched: Fetched) -> Vec<Seen> {
        step(host, Input::Fetched { leader: LEADER, after: Index::ZERO, fetched })
    }

    #[test]
    fn appends_wait_for_the_log_and_the_store_and_end_at_the_checkpoint() {
        let mut host = follower(Level::QUEUES);
        let persisted = || Input::Report(ReplicaInput::Persisted(1));
        assert_eq!(announce(&mut host, 5), [Seen::FetchAfter(0)]);
        assert_eq!(announce(&mut host, 5), []);
        let entries = (1..=9).map(|index| Entry { id: at(index), payload: Payload::Noop }).collect();
        assert_eq!(answer(&mut host, Fetched::Entries(entries)), [Seen::AppendUpTo(2)]);
        assert_eq!(step(&mut host, persisted()), [Seen::Acknowledge(2), Seen::AppendUpTo(4)]);
        assert_eq!(step(&mut host, persisted()), [Seen::Acknowledge(4)]);
        let applied = Input::Report(ReplicaInput::Applied { last: Index(2), responses: vec![] });
        assert_eq!(step(&mut host, applied), [Seen::AppendUpTo(5)]);
        assert_eq!(host.catch_up, CatchUp::default());
    }

    #[test]
    fn an_answer_without_entries_repeats_the_acknowledgement() {
        let mut host = follower(Level::QUEUES);
        announce(&mut host, 5);
        assert_eq!(answer(&mut host, Fetched::Entries(vec![])), [Seen::Acknowledge(0)]);
        assert_eq!(announce(&mut host, 5), [Seen::FetchAfter(0)]);
    }

    #[test]
    fn a_follower_copies_below_level_3_and_if_it_gets_no_entries() {
        assert_eq!(announce(&mut follower(Level::HISTORY), 5), [Seen::Copy]);
        for (fetched, attempts) in [(Fetched::Missing, 1), (Fetched::Failed, FAILURES_MAX)] {
            let mut host = follower(Level::QUEUES);
            for _ in 0..attempts {
                assert_eq!(announce(&mut host, 5), [Seen::FetchAfter(0)]);
                assert_eq!(answer(&mut host, fetched.clone()), []);
            }
            assert_eq!(announce(&mut host, 5), [Seen::Copy]);
        }
    }

    #[test]
    fn the_budget_follows_the_store_and_the_disk() {
        assert_eq!(follower(Level::HISTORY).archive_budget_bytes(), None);
        let mut host = follower(Level::QUEUES);
        for (input, budget_bytes) in
            [(Input::StoreSize(40), 40), (Input::StoreSize(400), 100), (Input::DiskFull(true), 0)]
        {
            step(&mut host, input);
            assert_eq!(host.archive_budget_bytes(), Some(budget_bytes));
        }
    }
}
