//! The thread that reads and writes snapshots, so that nothing else waits for them.

use std::io;
use std::sync::Arc;
use std::thread;

use crate::codec::kv::write_snapshot;
use crate::handoff::{Receiver, Sender, block_on};
use crate::host::{Input, Packet, ReplicaInput};
use crate::kv::{Shipped, View};
use crate::node::storage::disk::{Disk, is_full};
use crate::node::storage::engine::SharedEngine;
use crate::node::storage::preallocator::FULL_DISK_PAUSE;
use crate::node::storage::snapshots::{CHUNK_BYTES, Put, Snapshots};
use crate::raft::ready::Stage;
use crate::raft::{Bytes, Configuration, EntryId, Envelope, Message, SnapshotMeta};

/// Work on snapshot files, done in order.
pub(super) enum Job {
    /// Write a snapshot of this view.
    Write(SharedEngine, Configuration),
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
/// The disk failed.
pub(super) fn run<D: Disk>(
    mut snapshots: Snapshots<Arc<D>>,
    mut work: Receiver<Job>,
    reports: &Sender<Input>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while block_on(work.take(&mut batch)).is_ok() {
        for work in batch.drain(..) {
            let report = match work {
                Job::Write(view, configuration) => {
                    let last = view.position().applied;
                    let (size_bytes, checksum) = loop {
                        let state = |put: Put<'_>| write_snapshot::<Shipped, _>(&view, CHUNK_BYTES, put);
                        match snapshots.write(last, &configuration, state) {
                            // The log is not purged meanwhile, and others who ask for a snapshot wait.
                            Err(error) if is_full(&error) => thread::sleep(FULL_DISK_PAUSE),
                            written => break written?,
                        }
                    };
                    Some(ReplicaInput::SnapshotWritten { last, size_bytes, checksum })
                }
                Job::Send(envelope, queue) => {
                    send(&snapshots, envelope, &queue)?;
                    None
                }
                Job::Stage(stage, bytes) => {
                    // Whatever is missing at the end is asked for again.
                    drop(snapshots.stage(&stage, &bytes));
                    None
                }
                Job::Install(snapshot) => Some(if snapshots.install(&snapshot)? {
                    ReplicaInput::SnapshotInstalled(snapshot.last)
                } else {
                    ReplicaInput::SnapshotRejected(snapshot.last)
                }),
                Job::RemoveBefore(last) => {
                    snapshots.remove_before(last)?;
                    None
                }
            };
            if report.is_some_and(|report| reports.push(Input::Report(report)).is_err()) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Attaches the bytes to a message that names them.
fn send<D: Disk>(
    snapshots: &Snapshots<Arc<D>>,
    envelope: Envelope<Bytes>,
    queue: &Sender<Packet>,
) -> io::Result<()> {
    let Message::InstallSnapshot { snapshot, offset, length } = &envelope.message else { return Ok(()) };
    // A file that is gone was replaced by a later one, which the leader will send.
    if let Some(chunk) = snapshots.piece(snapshot.last, *offset, *length)? {
        drop(queue.push(Packet::Raft { envelope, chunk: Some(Bytes::from(chunk)) }));
    }
    Ok(())
}
