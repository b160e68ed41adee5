//! The reads that keep a view of the store while they wait, and the choice of those that must end.
//!
//! A view shares its keys and values with the store, until the store replaces them. From then on only the view keeps
//! them. No library tells how much that is, so it is estimated from the bytes that have been written since.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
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
}

impl Kept {
    pub(crate) fn of(view: &SharedEngine) -> Kept {
        Kept { turnover_bytes: view.turnover_bytes, size_bytes: view.memory_bytes() }
    }
}

/// The turnover at a read's view, and the number of the read. The oldest view sorts first.
type Id = (u64, u64);

struct Entry {
    size_bytes: u64,
    /// Dropping it ends the read.
    _end: oneshot::Sender<()>,
}

#[derive(Default)]
struct Entries {
    running: BTreeMap<Id, Entry>,
    begun: u64,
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
        entries.running.insert(id, Entry { size_bytes: kept.size_bytes, _end });
        LongRead { all: self.clone(), id, end }
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().running.len()
    }

    /// Ends the oldest reads, until the others keep at most `bytes_max` at the member's current turnover. Returns what
    /// those keep, and how many reads have ended.
    pub(crate) fn limit(&self, turnover_bytes: u64, bytes_max: u64) -> (u64, usize) {
        let running = &mut self.lock().running;
        let mut kept_bytes = 0;
        // The reads of one view share what they keep.
        let mut view = Kept { turnover_bytes, size_bytes: 0 };
        let mut view_bytes = 0;
        let mut gap_bytes = 0;
        let mut newest_ended = None;
        for (&(taken_at, _), entry) in running.iter().rev() {
            if taken_at < view.turnover_bytes {
                // What was replaced after the next view is counted there.
                gap_bytes = view.turnover_bytes - taken_at;
                view = Kept { turnover_bytes: taken_at, size_bytes: 0 };
                kept_bytes += view_bytes;
            }
            view.size_bytes = view.size_bytes.max(entry.size_bytes);
            view_bytes = view.size_bytes.min(gap_bytes);
            if kept_bytes + view_bytes > bytes_max {
                newest_ended = Some(taken_at);
                break;
            }
        }
        let Some(newest_ended) = newest_ended else { return (kept_bytes + view_bytes, 0) };
        let before = running.len();
        running.retain(|(taken_at, _), _| *taken_at > newest_ended);
        (kept_bytes, before - running.len())
    }
}

impl LongRead {
    /// Runs a part of the read, unless the member ends the read first.
    pub(crate) async fn run<T>(
        &mut self,
        part: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        if self.end.is_terminated() {
            return Err(errors::read_ended());
        }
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
        let begin =
            |&(turnover_bytes, size_bytes): &(u64, u64)| all.begin(Kept { turnover_bytes, size_bytes });
        let reads: Vec<_> = reads.iter().map(begin).collect();
        let (kept_bytes, ended) = all.limit(1000, bytes_max);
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
        assert_eq!(limited(&[(0, 40), (0, 40), (0, 10), (995, 40)], 45).await, (45, vec![true; 4]));
    }

    #[tokio::test]
    async fn the_oldest_reads_end() {
        let reads = [(100, 40), (200, 40), (200, 1), (300, 40), (400, 40)];
        assert_eq!(limited(&reads, 100).await, (80, vec![false, false, false, true, true]));
    }
}
