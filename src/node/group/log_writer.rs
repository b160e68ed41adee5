//! The thread that writes the log: all waiting writes become one batch with one sync.

use std::cell::RefCell;
use std::io;
use std::thread;
use std::time::Instant;

use crate::handoff::{Receiver, Sender, commit_in_groups};
use crate::host::{Input, ReplicaInput};
use crate::node::metrics::Metrics;
use crate::node::storage::disk::Disk;
use crate::node::storage::preallocator::FULL_DISK_PAUSE;
use crate::node::storage::pulse::Pulse;
use crate::node::storage::wal::{AppendError, Wal};
use crate::raft::{Bytes, Write};

/// Runs until the server stops. Asks for a new preallocated segment whenever it has used one. Writes that wait for
/// disk space at shutdown are dropped: none of them was reported as durable.
///
/// # Errors
/// The disk failed. Nothing more may be promised.
pub(super) fn run<D: Disk>(
    wal: Wal<D>,
    mut writes: Receiver<Write<Bytes>>,
    reports: &Sender<Input>,
    spares: &Sender<()>,
    metrics: &Metrics,
    pulse: &Pulse,
) -> io::Result<()> {
    let wal = RefCell::new(wal);
    let sync = |batch: &mut Vec<Write<Bytes>>| {
        let mut wal = wal.borrow_mut();
        let segment = wal.segment();
        let time = loop {
            let begun = Instant::now();
            match pulse.during(|| wal.append(batch)) {
                Ok(()) => break begun.elapsed(),
                Err(AppendError::Full) if reports.is_abandoned() => return Err(None),
                // The writes are kept, and reads go on meanwhile.
                Err(AppendError::Full) => thread::sleep(FULL_DISK_PAUSE),
                Err(AppendError::Failed(error)) => return Err(Some(error)),
            }
        };
        metrics.log_syncs.add(wal.last_sync());
        metrics.activity.log_writes.add(time.saturating_sub(wal.last_sync()));
        metrics.activity.log_bytes.add(wal.last_batch_bytes() as u64);
        if batch.iter().any(|write| write.purge.is_some()) {
            pulse.during(|| wal.reclaim()).map_err(Some)?;
        }
        if wal.segment() != segment {
            // The queue is full if a request is already waiting.
            spares.push(()).ok();
        }
        Ok(())
    };
    // The push fails only when the server is stopping.
    let announce = |count| {
        let count = u32::try_from(count).expect("a batch has fewer than 2^32 writes");
        drop(reports.push(Input::Report(ReplicaInput::Persisted(count))));
        // No request waits for this. If it fails, the next append reports the error.
        drop(pulse.during(|| wal.borrow_mut().mark_end()));
    };
    // `None` means that the server stopped.
    commit_in_groups(&mut writes, sync, announce).or_else(|error| error.map_or(Ok(()), Err))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handoff::queue;
    use crate::node::storage::disk::simulated::{Fault, SimulatedDisk};
    use crate::raft::{Configuration, Durable, Entry, EntryId, Index, NodeId, Payload, Term};

    #[test]
    fn a_full_disk_does_not_outlive_its_server() {
        let disk = SimulatedDisk::new();
        let genesis = Durable::genesis(NodeId(0), Configuration::of_voters([NodeId(0)]));
        let wal = Wal::create(disk.clone(), 1, &genesis, 2048).expect("the disk works");
        disk.fail_at(disk.operations() + 1, Fault::Full);
        let ((to_log, writes), (reports, to_server)) = (queue(1), queue(1));
        let (spares, _wanted) = queue(1);
        let id = EntryId::new(Term(1), Index(1));
        let entry = Entry { id, payload: Payload::Command(Bytes::from(vec![7; 4096])) };
        to_log.push(Write { entries: vec![entry], ..Write::default() }).expect("it is taken");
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
