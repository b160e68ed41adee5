//! The thread that reads and writes snapshots, so that nothing else waits for them.
//!
//! It reports every failure to the host, which decides when to try again.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use crate::core::host::{Input, Packet, ReplicaInput, SnapshotFault};
use crate::core::kv::View;
use crate::core::machine::{Shipped, write_snapshot};
use crate::core::raft::ready::Stage;
use crate::core::raft::{Bytes, Configuration, EntryId, Envelope, Message, SnapshotMeta};
use crate::server::handoff::{Receiver, Sender, block_on};
use crate::server::node::metrics::activity::Activity;
use crate::server::node::storage::corruption::Corruption;
use crate::server::node::storage::disk::Disk;
use crate::server::node::storage::engine::SharedEngine;
use crate::server::node::storage::layout::snapshot_name;
use crate::server::node::storage::snapshots::{CHUNK_BYTES, Put, Snapshots};

/// A chunk is dropped if this many packets wait for its peer. A peer asks for the next chunk only when one has arrived.
const WAITING_CHUNKS_MAX: usize = 4;

/// Work on snapshot files, done in order.
pub(super) enum Job {
    /// Write a snapshot of this view.
    Write(Box<SharedEngine>, Configuration),
    /// Attach a chunk to this message and push it to this queue.
    Send(Envelope<Bytes>, Sender<Packet>),
    /// Store a received chunk.
    Stage(Stage, Bytes),
    /// Verify and install the received snapshot.
    Install(SnapshotMeta),
    /// Remove the snapshots that end before this entry.
    RemoveBefore(EntryId),
}

/// Runs until the server stops.
///
/// # Errors
/// The directory could not be synced, or an old snapshot could not be removed.
pub(super) fn run<D: Disk>(
    files: Snapshots<Arc<D>>,
    is_on_disk: bool,
    mut jobs: Receiver<Job>,
    to_driver: &Sender<Input>,
    activity: &Activity,
) -> io::Result<()> {
    let mut worker = Worker { files, is_on_disk, verified: None };
    let mut batch = Vec::new();
    while block_on(jobs.take(&mut batch)).is_ok() {
        for job in batch.drain(..) {
            let begun = Instant::now();
            let report = worker.work(job)?;
            match report {
                Some(Input::Report(ReplicaInput::SnapshotWritten { .. })) => {
                    activity.snapshot_writes.add(begun.elapsed())
                }
                Some(Input::Report(ReplicaInput::SnapshotInstalled(_))) => {
                    activity.snapshot_installs.add(begun.elapsed())
                }
                _ => {}
            }

            if let Some(report) = report
                && to_driver.push(report).is_err()
            {
                // The server has stopped, so the remaining jobs are of no use.
                return Ok(());
            }
        }
    }
    Ok(())
}

struct Worker<D: Disk> {
    files: Snapshots<D>,
    /// Whether a received snapshot also needs space for the store that is built from it.
    is_on_disk: bool,
    /// The snapshot whose file was found intact since a transfer last began.
    verified: Option<EntryId>,
}

impl<D: Disk> Worker<D> {
    /// Does one job, and returns its report if it has one.
    fn work(&mut self, job: Job) -> io::Result<Option<Input>> {
        Ok(match job {
            Job::Write(view, configuration) => Some(self.write(&view, &configuration)?),
            Job::Send(envelope, to_peer) => self.send(envelope, &to_peer),
            Job::Stage(stage, chunk) => self.stage(&stage, &chunk),
            Job::Install(snapshot) => Some(self.install(&snapshot)?),
            Job::RemoveBefore(last) => {
                self.files.remove_before(last)?;
                self.files.discard_received(last);
                Some(Input::SnapshotsRemoved(last))
            }
        })
    }

    /// Writes a snapshot of the view.
    fn write(&mut self, view: &SharedEngine, configuration: &Configuration) -> io::Result<Input> {
        let last = view.position().applied;
        let state = |put: Put<'_>| write_snapshot::<Shipped, _>(view, CHUNK_BYTES, put);
        match self.files.write_file(last, configuration, state) {
            Ok((size_bytes, checksum)) => {
                // The report lets the log name this file, so the name must be durable first.
                self.files.sync_names()?;
                Ok(Input::Report(ReplicaInput::SnapshotWritten { last, size_bytes, checksum }))
            }
            // Nothing depends on the unfinished file, so the member goes on.
            Err(error) => Ok(failure(SnapshotFault::Write, last, error)),
        }
    }

    /// Sends a message with the chunk that it names. Only a failure to read the chunk has a report.
    fn send(&mut self, envelope: Envelope<Bytes>, to_peer: &Sender<Packet>) -> Option<Input> {
        // The peer has not taken the earlier chunks, so this one would only take memory.
        if to_peer.waiting() >= WAITING_CHUNKS_MAX {
            return None;
        }
        let Message::InstallSnapshot { snapshot, offset, length } = &envelope.message else { return None };
        match self.read_chunk(snapshot, *offset, *length) {
            Ok(chunk) => {
                drop(to_peer.push(Packet::Raft { envelope, chunk: Some(Bytes::from(chunk)) }));
                None
            }
            Err(error) => Some(failure(SnapshotFault::Read, snapshot.last, error)),
        }
    }

    /// Stores a received chunk. Only a failure has a report.
    fn stage(&mut self, stage: &Stage, chunk: &Bytes) -> Option<Input> {
        let last = stage.snapshot.last;
        // This chunk was queued before the host learned that its transfer had failed.
        if stage.offset > 0 && !self.files.is_receiving(&stage.snapshot) {
            return Some(Input::Report(ReplicaInput::SnapshotRejected(last)));
        }
        // An engine on disk needs the space twice: for the file, and for the store that is built from it.
        let copies = 1 + u64::from(self.is_on_disk);
        let fits = self.files.check_space(&stage.snapshot, copies);
        let staged = fits.and_then(|()| self.files.stage(stage, chunk));
        staged.err().map(|error| self.discard(last, error))
    }

    /// Installs the received snapshot, if its size and its checksum are those that the leader has named.
    fn install(&mut self, snapshot: &SnapshotMeta) -> io::Result<Input> {
        // This job was queued before the host learned that its transfer had failed.
        if !self.files.is_receiving(snapshot) {
            return Ok(Input::Report(ReplicaInput::SnapshotRejected(snapshot.last)));
        }
        Ok(match self.files.install_file(snapshot) {
            Ok(true) => {
                // The report lets the log name this file, so the name must be durable first.
                self.files.sync_names()?;
                Input::Report(ReplicaInput::SnapshotInstalled(snapshot.last))
            }
            Ok(false) => self.discard(snapshot.last, io::Error::other("size or checksum mismatch")),
            Err(error) => self.discard(snapshot.last, error),
        })
    }

    /// Reads a chunk to send. Before the last chunk of a transfer it verifies the whole file.
    fn read_chunk(&mut self, snapshot: &SnapshotMeta, offset: u64, length: u32) -> io::Result<Vec<u8>> {
        // A transfer begins, and the file may have been damaged since the previous one.
        if offset == 0 {
            self.verified = None;
        }
        // The peer would reject a damaged file at every attempt. Only this member can replace it, so it must notice.
        let is_last_chunk = offset + u64::from(length) == snapshot.size_bytes;
        if is_last_chunk && self.verified != Some(snapshot.last) {
            self.files.verify(snapshot)?;
            self.verified = Some(snapshot.last);
        }
        match self.files.piece(snapshot.last, offset, length) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(io::Error::other("the file is truncated"))
            }
            chunk => chunk?.ok_or_else(|| io::Error::other("the file is missing")),
        }
    }

    /// Gives up the snapshot that is arriving. The log may need its space.
    fn discard(&mut self, last: EntryId, error: io::Error) -> Input {
        self.files.discard_received(last);
        failure(SnapshotFault::Receive, last, error)
    }
}

/// The report of a failed job on the snapshot that ends at `last`.
fn failure(fault: SnapshotFault, last: EntryId, error: io::Error) -> Input {
    // A `Corruption` gives only its reason, because its remedy is for a member that cannot start.
    let reason =
        error.downcast::<Corruption>().map_or_else(|error| error.to_string(), |corruption| corruption.reason);
    Input::SnapshotFailed(fault, last, format!("{}: {reason}", snapshot_name(last)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::{Index, Term};
    use crate::server::node::storage::disk::simulated::SimulatedDisk;

    #[test]
    fn a_received_snapshot_with_a_wrong_checksum_is_reported_and_removed() {
        let disk = SimulatedDisk::new();
        let mut worker = Worker { files: Snapshots::new(disk.clone()), is_on_disk: false, verified: None };
        let last = EntryId::new(Term(1), Index(1));
        let snapshot = SnapshotMeta { last, size_bytes: 3, checksum: 7, ..SnapshotMeta::default() };
        let stage = Stage { snapshot: snapshot.clone(), offset: 0, length: 3 };
        assert!(
            worker.work(Job::Stage(stage, Bytes::from(vec![1, 2, 3]))).expect("the disk works").is_none()
        );
        let report = worker.work(Job::Install(snapshot)).expect("the disk works");
        assert!(
            matches!(&report, Some(Input::SnapshotFailed(SnapshotFault::Receive, _, reason)) if reason.contains("checksum")),
            "{report:?}"
        );
        assert!(disk.names().expect("the disk works").is_empty());
    }
}
