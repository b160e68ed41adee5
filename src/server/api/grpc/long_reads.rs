//! The reads that keep a view of the store while they wait, and the choice of those that must end.
//!
//! A view shares its keys and values with the store, until the store replaces them. From then on only the view keeps
//! them. No library tells how much that is, so it is estimated from the bytes that have been written since.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tonic::Status;

use crate::server::api::errors;
use crate::server::node::SharedEngine;

/// What a read keeps of the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kept {
    /// The member's [turnover](crate::server::node::quota::Memory::add_turnover) at the read's view.
    pub(crate) turnover_bytes: u64,
    /// The most that the read can keep.
    pub(crate) size_bytes: u64,
    /// Whether it is a backup or another read of an operator. Those are ended last.
    pub(crate) is_urgent: bool,
}

impl Kept {
    pub(crate) fn of(view: &SharedEngine) -> Kept {
        Kept { turnover_bytes: view.turnover_bytes, size_bytes: view.memory_bytes(), is_urgent: false }
    }
}

/// The turnover at a read's view, and the number of the read. The oldest view sorts first.
type Id = (u64, u64);

struct Entry {
    kept: Kept,
    /// Dropping it ends the read.
    _end: oneshot::Sender<()>,
}

#[derive(Default)]
struct Entries {
    running: BTreeMap<Id, Entry>,
    begun: u64,
}

/// Adds up what views of one store keep, from the newest to the oldest.
#[derive(Clone, Copy)]
struct Chain {
    /// The turnover at the oldest view so far.
    turnover_bytes: u64,
    /// The turnover between that view and the next one. What was replaced later is counted with the next one.
    gap_bytes: u64,
    /// What that view keeps. All its reads share it.
    view_bytes: u64,
}

impl Chain {
    /// Adds a read that is no newer than the earlier ones, and returns what it keeps beyond them.
    fn add(&mut self, read: Kept) -> u64 {
        if read.turnover_bytes < self.turnover_bytes {
            let gap_bytes = self.turnover_bytes - read.turnover_bytes;
            *self = Chain { turnover_bytes: read.turnover_bytes, gap_bytes, view_bytes: 0 };
        }
        let added_bytes = read.size_bytes.min(self.gap_bytes).saturating_sub(self.view_bytes);
        self.view_bytes += added_bytes;
        added_bytes
    }
}

/// The long reads of a member. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct LongReads(Arc<Mutex<Entries>>);

/// A read that counts until this is dropped.
pub(crate) struct LongRead {
    all: LongReads,
    id: Id,
    end: oneshot::Receiver<()>,
}

impl LongReads {
    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, kept: Kept) -> LongRead {
        let (_end, end) = oneshot::channel();
        let mut entries = self.lock();
        entries.begun += 1;
        let id = (kept.turnover_bytes, entries.begun);
        entries.running.insert(id, Entry { kept, _end });
        LongRead { all: self.clone(), id, end }
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().running.len()
    }

    /// Ends the oldest reads, until the others keep at most `bytes_max` at the member's current turnover. Returns what
    /// those keep, and how many reads have ended. The oldest urgent read counts only with `ends_urgent`.
    pub(crate) fn limit(&self, turnover_bytes: u64, bytes_max: u64, ends_urgent: bool) -> (u64, usize) {
        let running = &mut self.lock().running;
        // A small read cannot stand for what a large one keeps. So only reads of about the same size form a chain.
        let mut chains = [Chain { turnover_bytes, gap_bytes: 0, view_bytes: 0 }; 65];
        let mut kept_bytes = 0;
        let mut ended = Vec::new();
        let oldest_urgent = running.iter().find(|(_, entry)| entry.kept.is_urgent).map(|(id, _)| id);
        for (id, Entry { kept, .. }) in running.iter().rev() {
            if oldest_urgent == Some(id) && !ends_urgent {
                continue;
            }
            let chain = &mut chains[kept.size_bytes.leading_zeros() as usize];
            let mut longer = *chain;
            let added_bytes = longer.add(*kept);
            if kept_bytes + added_bytes > bytes_max {
                ended.push(*id);
            } else {
                *chain = longer;
                kept_bytes += added_bytes;
            }
        }
        for id in &ended {
            running.remove(id);
        }
        (kept_bytes, ended.len())
    }
}

impl LongRead {
    /// Fails once the member has ended the read.
    pub(crate) fn check(&mut self) -> Result<(), Status> {
        match self.end.try_recv() {
            Err(TryRecvError::Empty) => Ok(()),
            _ => Err(errors::read_ended()),
        }
    }

    /// Runs a part of the read, unless the member ends the read first.
    pub(crate) async fn run<T>(
        &mut self,
        part: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        self.check()?;
        tokio::select! {
            biased;
            _ = &mut self.end => Err(errors::read_ended()),
            outcome = part => outcome,
        }
    }
}

impl Drop for LongRead {
    fn drop(&mut self) {
        self.all.lock().running.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Begins a read for each turnover and size, and limits them at a turnover of 1,000. Returns what the others keep,
    /// and which reads go on.
    async fn limited(reads: &[(u64, u64)], bytes_max: u64) -> (u64, Vec<bool>) {
        let all = LongReads::default();
        let begin = |&(turnover_bytes, size_bytes): &(u64, u64)| {
            all.begin(Kept { turnover_bytes, size_bytes, is_urgent: false })
        };
        let reads: Vec<_> = reads.iter().map(begin).collect();
        let (kept_bytes, ended) = all.limit(1000, bytes_max, false);
        let mut go_on = Vec::new();
        for mut read in reads {
            go_on.push(read.run(async { Ok(()) }).await.is_ok());
        }
        assert_eq!((ended, all.count()), (go_on.iter().filter(|goes_on| !**goes_on).count(), 0));
        (kept_bytes, go_on)
    }

    #[tokio::test]
    async fn a_read_keeps_no_more_than_its_view_or_than_was_written_since() {
        assert_eq!(limited(&[(0, 40)], 40).await, (40, vec![true]));
        assert_eq!(limited(&[(990, 40)], 40).await, (10, vec![true]));
        assert_eq!(limited(&[(1000, 40), (1001, 40)], 0).await, (0, vec![true, true]));
    }

    #[tokio::test]
    async fn reads_of_one_view_count_once() {
        assert_eq!(limited(&[(0, 40), (0, 40), (0, 35), (995, 40)], 45).await, (45, vec![true; 4]));
    }

    #[tokio::test]
    async fn a_small_read_does_not_hide_an_older_large_one() {
        assert_eq!(limited(&[(0, 40), (1, 1)], 5).await, (1, vec![false, true]));
    }

    #[test]
    fn an_urgent_read_ends_only_if_it_must() {
        let all = LongReads::default();
        let mut backup = all.begin(Kept { turnover_bytes: 0, size_bytes: 40, is_urgent: true });
        assert_eq!((all.limit(1000, 5, false), backup.check().is_ok()), ((0, 0), true));
        assert_eq!((all.limit(1000, 5, true), backup.check().is_ok()), ((0, 1), false));
    }

    #[tokio::test]
    async fn the_oldest_reads_end() {
        let reads = [(100, 40), (200, 40), (200, 33), (300, 40), (400, 40)];
        assert_eq!(limited(&reads, 100).await, (80, vec![false, false, false, true, true]));
    }
}
