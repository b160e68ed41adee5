//! The purged entries that a simulated server keeps, and a follower's fetch of them. This is the counterpart of
//! `node::storage::wal::archive`.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::copier::{CopyMessage, FETCH_TIMEOUT, Output};
use crate::cluster::disk::Disk;
use crate::codec::to_bytes;
use crate::host::{Fetched, Input};
use crate::raft::{Bytes, Entry, Index, NodeId};

/// Consecutive purged entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Archive(VecDeque<Entry<Bytes>>);

impl Archive {
    /// Keeps the entries that the unsynced writes purge. Those that a crash purges are lost, as files may be.
    pub(super) fn follow(&mut self, disk: &Disk<Bytes>, budget_bytes: u64) {
        if budget_bytes > 0 && disk.unsynced().any(|write| write.purge.is_some()) {
            let mut log = disk.synced().clone();
            for write in disk.unsynced() {
                // The archive must have no gap before the log. A purge that drops the whole log leaves one.
                if !self.ends_at(log.purged.index) || write.purge.is_some_and(|purge| !purge.keep_suffix) {
                    self.0.clear();
                }
                let to = write.purge.filter(|purge| purge.keep_suffix).map(|purge| purge.to.index);
                self.0.extend(log.entries.iter().take_while(|entry| Some(entry.id.index) <= to).cloned());
                log.apply(write.clone());
            }
        }

        // Keep the newest entries that fit into the budget.
        let mut size_bytes = 0;
        let kept = self.0.iter().rev().take_while(|entry| {
            size_bytes += to_bytes(*entry).len() as u64;
            size_bytes <= budget_bytes
        });
        let excess = self.0.len() - kept.count();
        self.0.drain(..excess);
    }

    fn ends_at(&self, purged: Index) -> bool {
        self.0.back().is_some_and(|last| last.id.index == purged)
    }

    /// The answer to a follower that has the entries up to `after`.
    pub(super) fn answer(&self, after: Index, purged: Index, count_max: usize) -> Fetched {
        let has_next = self.0.front().is_some_and(|first| first.id.index <= after.next());
        if !self.ends_at(purged) || !has_next {
            return Fetched::Missing;
        }
        Fetched::Entries(
            self.0.iter().filter(|entry| entry.id.index > after).take(count_max).cloned().collect(),
        )
    }
}

/// A follower's call for the entries after an index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Call {
    pub(super) leader: NodeId,
    pub(super) after: Index,
    /// When it fails, once it is sent.
    pub(super) fails_at: Option<Duration>,
}

impl Call {
    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.fails_at.is_none_or(|at| at <= now)
    }

    /// Sends the call, or gives it up. Returns the call if it is still open.
    pub(super) fn work(self, now: Duration) -> (Option<Call>, Output) {
        let Call { leader, after, fails_at } = self;
        if fails_at.is_some() {
            return (None, Output::Report(Input::Fetched { leader, after, fetched: Fetched::Failed }));
        }
        let sent = Call { fails_at: Some(now + FETCH_TIMEOUT), ..self };
        (Some(sent), Output::Fetch(leader, CopyMessage::FetchEntries(after)))
    }
}
