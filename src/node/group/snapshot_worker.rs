//! The thread that reads and writes snapshots, so that nothing else waits for them.

use std::io;
use std::sync::Arc;
use std::thread;

use crate::codec::kv::write_snapshot;
use crate::handoff::{Receiver, Sender, block_on};
use crate::kv::{Shipped, View};
use crate::node::group::driver::Report;
use crate::node::storage::disk::{Disk, is_full};
use crate::node::storage::engine::SharedEngine;
use crate::node::storage::preallocator::FULL_DISK_PAUSE;
use crate::node::storage::snapshots::{PIECE_BYTES, Put, Snapshots};
use crate::node::transport::peers::Packet;
use crate::raft::ready::Stage;
use crate::raft::{Bytes, Configuration, EntryId, Envelope, Message, SnapshotMeta};

/// What is to be done with snapshots, in this order.
pub(crate) enum FileWork {
    /// Write one of this view.
    Write(SharedEngine, Configuration),
    /// Send a piece of one, this way.
    Send(Envelope<Bytes>, Sender<Packet>),
    /// Keep a piece that arrived.
    Stage(Stage, Bytes),
    /// All pieces arrived.
    Install(SnapshotMeta),
    /// The log has marked this one and the store has it: earlier ones are of no use any more.
    RemoveBefore(EntryId),
}

/// Runs until the server stops.
///
/// # Errors
/// The disk failed.
pub(crate) fn run<D: Disk>(
    mut snapshots: Snapshots<Arc<D>>,
    mut work: Receiver<FileWork>,
    reports: &Sender<Report>,
) -> io::Result<()> {
    let mut batch = Vec::new();
    while block_on(work.take(&mut batch)).is_ok() {
        for work in batch.drain(..) {
            let report = match work {
                FileWork::Write(view, configuration) => {
                    let last = view.position().applied;
                    let (size_bytes, checksum) = loop {
                        let state = |put: Put<'_>| write_snapshot::<Shipped, _>(&view, PIECE_BYTES, put);
                        match snapshots.write(last, &configuration, state) {
                            // The log is not purged meanwhile, and others who ask for a snapshot wait.
                            Err(error) if is_full(&error) => thread::sleep(FULL_DISK_PAUSE),
                            written => break written?,
                        }
                    };
                    Some(Report::SnapshotWritten { last, size_bytes, checksum })
                }
                FileWork::Send(envelope, way) => {
                    send(&snapshots, envelope, &way)?;
                    None
                }
                FileWork::Stage(stage, bytes) => {
                    // Whatever is missing at the end is asked for again.
                    drop(snapshots.stage(&stage, &bytes));
                    None
                }
                FileWork::Install(snapshot) => Some(if snapshots.install(&snapshot)? {
                    Report::SnapshotInstalled(snapshot.last)
                } else {
                    Report::SnapshotRejected(snapshot.last)
                }),
                FileWork::RemoveBefore(last) => {
                    snapshots.remove_before(last)?;
                    None
                }
            };
            if report.is_some_and(|report| reports.push(report).is_err()) {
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
    way: &Sender<Packet>,
) -> io::Result<()> {
    let Message::InstallSnapshot { snapshot, offset, length } = &envelope.message else { return Ok(()) };
    // A file that is gone was replaced by a later one, which the leader will send.
    if let Some(piece) = snapshots.piece(snapshot.last, *offset, *length)? {
        drop(way.push(Packet::Raft { envelope, chunk: Some(Bytes::from(piece)) }));
    }
    Ok(())
}
