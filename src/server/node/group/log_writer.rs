//! The thread that writes the log: all waiting writes become one batch with one sync.
//!
//! A *pulse* shows the event loop whether a worker thread makes progress. The *spare* is the file that is prepared to
//! become the log's next segment.

use std::cell::RefCell;
use std::io;
use std::mem::take;
use std::thread;
use std::time::{Duration, Instant};

use crate::core::host::{Input, ReplicaInput};
use crate::core::raft::{Bytes, Write};
use crate::server::handoff::{Receiver, Sender, commit_in_groups};
use crate::server::node::metrics::Metrics;
use crate::server::node::metrics::slowness::Part;
use crate::server::node::storage::disk::{Disk, FULL_DISK_PAUSE};
use crate::server::node::storage::pulse::Pulse;
use crate::server::node::storage::wal::{AppendError, Wal};

/// How often the event loop sends [`Job::Check`].
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A log is idle if it would take more than this many checks to fill a segment.
const IDLE_CHECKS: usize = 256;

/// Work for the log's thread.
#[derive(Debug)]
pub(super) enum Job {
    Write(Write<Bytes>),
    /// A write with a purge whose disk space must be free when the write is reported.
    Compact(Write<Bytes>),
    /// Sets the disk space that the archive may take.
    ArchiveBudget(u64),
    /// Frees the purged segments if the log has been idle since the previous check.
    Check,
    /// Frees the purged segments and the archive, because the disk is short of space.
    Release,
}

struct Writer<'a, D: Disk> {
    wal: Wal<D>,
    /// The writes of the current batch.
    batch: Vec<Write<Bytes>>,
    /// The size of the batches since the previous check.
    written_bytes: usize,
    to_driver: &'a Sender<Input>,
    to_preallocator: &'a Sender<()>,
    metrics: &'a Metrics,
    pulse: &'a Pulse,
}

/// Runs until the server stops. Asks for a new preallocated segment whenever it has used one. Writes that wait for
/// disk space at shutdown are dropped: none of them was reported as durable.
///
/// # Errors
/// The disk failed. Nothing more may be promised.
pub(super) fn run<D: Disk>(
    wal: Wal<D>,
    mut jobs: Receiver<Job>,
    to_driver: &Sender<Input>,
    to_preallocator: &Sender<()>,
    metrics: &Metrics,
    pulse: &Pulse,
) -> io::Result<()> {
    let writer = RefCell::new(Writer {
        wal,
        batch: Vec::new(),
        written_bytes: 0,
        to_driver,
        to_preallocator,
        metrics,
        pulse,
    });
    let ended = commit_in_groups(
        &mut jobs,
        |jobs| writer.borrow_mut().sync(jobs),
        |_| writer.borrow_mut().announce(),
    );
    // `None` means that the server stopped.
    ended.or_else(|error| error.map_or(Ok(()), Err))
}

impl<D: Disk> Writer<'_, D> {
    /// Makes all writes among the jobs durable as one batch, and frees disk space if a job calls for that. The error is
    /// `None` if the server has stopped.
    fn sync(&mut self, jobs: &mut Vec<Job>) -> Result<(), Option<io::Error>> {
        debug_assert!(self.batch.is_empty(), "a batch is announced before the next one begins");
        let segment = self.wal.segment();
        let mut reclaims = false;
        let mut is_checked = false;
        for job in jobs.drain(..) {
            match job {
                Job::Write(write) => self.batch.push(write),
                Job::Compact(write) => {
                    self.batch.push(write);
                    reclaims = true;
                }
                Job::ArchiveBudget(bytes) => _ = self.pulse.during(|| self.wal.set_archive_budget(bytes))?,
                Job::Check => is_checked = true,
                Job::Release => self.release()?,
            }
        }
        // Recovery would take a batch without writes for the end marker.
        if !self.batch.is_empty() {
            self.append()?;
        }

        // A busy log soon reuses its purged segments. An idle one would only keep their disk space.
        if is_checked {
            let written_bytes = take(&mut self.written_bytes);
            reclaims |= written_bytes < self.wal.segment_bytes() / IDLE_CHECKS;
        }
        let has_reclaimed = reclaims && self.pulse.during(|| self.wal.reclaim())?;
        // Both a new segment and a reclaim may leave the log without a preallocated segment.
        if has_reclaimed || self.wal.segment() != segment {
            self.request_segment();
        }
        Ok(())
    }

    /// Appends the batch. While the disk is full, it retries until there is space or the server stops.
    fn append(&mut self) -> Result<(), Option<io::Error>> {
        let time = loop {
            let begun = Instant::now();
            match self.pulse.during(|| self.wal.append(&self.batch)) {
                Ok(()) => break begun.elapsed(),
                // The server has stopped. No write of the batch was reported as durable, so it may be dropped.
                Err(AppendError::Full) if self.to_driver.is_abandoned() => return Err(None),
                // The writes are kept, and reads go on meanwhile.
                Err(AppendError::Full) => {
                    self.release()?;
                    thread::sleep(FULL_DISK_PAUSE);
                }
                Err(AppendError::Failed(error)) => return Err(Some(error)),
            }
        };

        let Writer { wal, metrics, .. } = self;
        metrics.log_syncs.add(wal.last_sync());
        metrics.slowness.add(Part::Disk, wal.last_sync());
        metrics.activity.log_writes.add(time.saturating_sub(wal.last_sync()));
        metrics.activity.log_bytes.add(wal.last_batch_bytes() as u64);
        self.written_bytes += wal.last_batch_bytes();
        Ok(())
    }

    /// Frees the purged segments and the whole archive. The archive keeps its budget, so it may grow again.
    fn release(&mut self) -> io::Result<()> {
        self.pulse.during(|| {
            let budget_bytes = self.wal.set_archive_budget(0)?;
            if self.wal.reclaim()? {
                self.request_segment();
            }
            self.wal.set_archive_budget(budget_bytes).map(drop)
        })
    }

    fn request_segment(&self) {
        // The queue is full if a request is already waiting.
        self.to_preallocator.push(()).ok();
    }

    /// Reports the writes of the batch as durable, and then marks the end of the log.
    fn announce(&mut self) {
        let count = u32::try_from(self.batch.len()).expect("a batch has fewer than 2^32 writes");
        if count > 0 {
            // The push fails only when the server is stopping.
            drop(self.to_driver.push(Input::Report(ReplicaInput::Persisted(count))));
            // No request waits for this. If it fails, the next append reports the error.
            drop(self.pulse.during(|| self.wal.mark_end()));
            self.batch.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::{Configuration, Durable, Entry, EntryId, Index, NodeId, Payload, Term};
    use crate::server::handoff::queue;
    use crate::server::node::storage::disk::simulated::{Fault, SimulatedDisk};

    #[test]
    fn a_full_disk_does_not_outlive_its_server() {
        let disk = SimulatedDisk::new();
        let genesis = Durable::genesis(NodeId(0), Configuration::of_voters([NodeId(0)]));
        let wal = Wal::create(disk.clone(), 1, &genesis, 2048).expect("the disk works");
        disk.fail_at(disk.operations() + 1, Fault::Full);
        let (to_log, writes) = queue(1);
        let (reports, to_server) = queue(1);
        let (spares, _wanted) = queue(1);
        let id = EntryId::new(Term(1), Index(1));
        let entry = Entry { id, payload: Payload::Command(Bytes::from(vec![7; 4096])) };
        to_log.push(Job::Write(Write { entries: vec![entry], ..Write::default() })).expect("it is taken");
        thread::scope(|scope| {
            let log =
                scope.spawn(|| run(wal, writes, &reports, &spares, &Metrics::default(), &Pulse::default()));
            // The server goes, whether the log has met the full disk by now or not.
            drop((to_log, to_server));
            assert!(log.join().expect("it does not panic").is_ok(), "nothing failed");
        });
        let (_, found) = Wal::open(disk, 2048).expect("the log is as it was");
        assert_eq!(found, genesis, "what had no room is not there");
    }
}
