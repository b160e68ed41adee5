//! The snapshot worker of a simulated server, its faults, and the checks of how the host handles them.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::applier::SnapshotJob;
use super::commands::level_2_command;
use super::properties::{Checked, Property, Violation};
use super::server::{Process, Worked};
use crate::core::checkpoint::is_checkpoint;
use crate::core::codec::crc32c;
use crate::core::host::{Effect, Input, Packet, ReplicaInput, Rules, SnapshotFault, SnapshotWork};
use crate::core::machine::Command;
use crate::core::raft::progress::Flow;
use crate::core::raft::{Bytes, EntryId, Message, NodeId};
use crate::core::state_machine;
use crate::sim::cluster::disk::Disk;

/// More failed writes than this at one instant cannot all have been queued before the first failure.
const FAILURES_AT_ONCE_MAX: u32 = 8;

/// The faults of one process. A crash ends them, because a member cannot start from a damaged snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct SnapshotFaults {
    pub(super) writes_fail: bool,
    damaged: Option<EntryId>,
    /// Whether the host has reported any failure of a snapshot. It may then pause its transfers.
    has_reported: bool,
    /// When a write last failed, and how many failed at that instant.
    failed_at: Duration,
    failures_at_once: u32,
    /// The furthest chunk that the worker has sent, other than a first one, and when it sent that.
    advanced: Option<(Duration, (EntryId, u64))>,
}

/// A snapshot that a leader is sending to a follower.
#[derive(Clone, Copy)]
pub(super) struct Transfer {
    to: NodeId,
    last: EntryId,
    /// The offset of the next chunk.
    offset: u64,
}

fn appends_raise(effect: &Effect) -> bool {
    let Effect::Write(write) = effect else { return false };
    write.entries.iter().any(|entry| matches!(level_2_command(entry), Some(Command::Raise { .. })))
}

impl<E, H: Rules, M: state_machine::Rules> Process<E, H, M> {
    fn snapshot(&self) -> EntryId {
        self.host.replica().node().log().snapshot().last
    }

    /// A checkpoint has no file that could be damaged.
    pub(super) fn damage_snapshot(&mut self) {
        if !is_checkpoint(self.host.replica().node().log().snapshot()) {
            self.snapshot_faults.damaged = Some(self.snapshot());
        }
    }

    /// Carries out one job, or fails it if a fault is active.
    pub(super) fn work_on_snapshots(
        &mut self,
        disk: &mut Disk<Bytes>,
        job: SnapshotJob,
    ) -> Result<Worked, Violation> {
        let now = self.clock;
        let faults = &mut self.snapshot_faults;
        let mut worked = Worked::default();
        let failure = |fault, last| Some(Input::SnapshotFailed(fault, last, "a simulated fault".into()));
        let input = match job {
            SnapshotJob::Write(last, _) if faults.writes_fail => {
                let count = if faults.failed_at == now { faults.failures_at_once + 1 } else { 1 };
                faults.failed_at = now;
                faults.failures_at_once = count;
                Property::RetriesBackOff.require(count <= FAILURES_AT_ONCE_MAX, || {
                    format!("{count} snapshot writes failed without a delay between them")
                })?;
                failure(SnapshotFault::Write, last)
            }
            SnapshotJob::Write(last, file) => {
                let size_bytes = file.len() as u64;
                let checksum = crc32c(&file);
                disk.keep_snapshot((last, file));

                // Writing the same snapshot again repairs its file.
                faults.damaged.take_if(|damaged| *damaged == last);
                Some(Input::Report(ReplicaInput::SnapshotWritten { last, size_bytes, checksum }))
            }
            SnapshotJob::Host(SnapshotWork::Stage(stage, _)) if faults.writes_fail => {
                failure(SnapshotFault::Receive, stage.snapshot.last)
            }
            SnapshotJob::Host(SnapshotWork::Stage(stage, chunk)) => {
                disk.stage(&stage, &chunk);
                None
            }
            SnapshotJob::Host(SnapshotWork::Install(snapshot)) => match disk.verify(&snapshot) {
                Some(file) => {
                    disk.keep_snapshot(file);
                    Some(Input::Report(ReplicaInput::SnapshotInstalled(snapshot.last)))
                }
                None => failure(SnapshotFault::Receive, snapshot.last),
            },
            SnapshotJob::Host(SnapshotWork::Send(envelope)) => {
                let Message::InstallSnapshot { snapshot, offset, length } = &envelope.message else {
                    unreachable!("only chunks go to the snapshot worker")
                };
                match disk.snapshot(snapshot.last).filter(|_| faults.damaged != Some(snapshot.last)) {
                    Some(file) => {
                        let position = (snapshot.last, *offset);
                        if *offset > 0 && faults.advanced.is_none_or(|(_, furthest)| furthest < position) {
                            faults.advanced = Some((now, position));
                        }
                        let chunk = Some(file.slice(*offset as usize..*offset as usize + *length as usize));
                        worked.packet = Some(Packet::Raft { envelope, chunk });
                        None
                    }
                    None => failure(SnapshotFault::Read, snapshot.last),
                }
            }
            SnapshotJob::Host(SnapshotWork::RemoveBefore(last)) => {
                disk.remove_snapshots_before(last);
                Some(Input::SnapshotsRemoved(last))
            }
        };
        worked.inputs.extend(input);
        Ok(worked)
    }

    /// The snapshot that this input must not replace: it is intact, and a follower has just asked for more of it.
    pub(super) fn protected_snapshot(&self, input: &Input) -> Option<EntryId> {
        let Input::Report(ReplicaInput::SnapshotWritten { .. }) = input else { return None };
        let (at, (last, offset)) = self.snapshot_faults.advanced?;
        let is_receiving = self.host.replica().node().progress()?.iter().any(|(id, follower)| {
            follower.flow == Flow::Snapshot { last, offset }
                && self.seen.get(id).is_some_and(|(heard, _)| *heard == at)
        });
        let is_intact = last == self.snapshot() && self.snapshot_faults.damaged != Some(last);
        (at == self.clock && is_receiving && is_intact).then_some(last)
    }

    /// The snapshots that this leader is sending.
    pub(super) fn transfers(&self) -> Vec<Transfer> {
        let followers = self.host.replica().node().progress().into_iter().flatten();
        let transfers = followers.filter_map(|(id, follower)| match follower.flow {
            Flow::Snapshot { last, offset } => Some(Transfer { to: *id, last, offset }),
            _ => None,
        });
        transfers.collect()
    }

    /// A transfer that has advanced since `before` must go on at once.
    pub(super) fn check_next_chunks(&mut self, before: &[Transfer], effects: &[Effect]) -> Checked {
        self.snapshot_faults.has_reported |=
            effects.iter().any(|effect| matches!(effect, Effect::SnapshotFailed(..)));
        if before.is_empty() || self.snapshot_faults.has_reported {
            return Ok(());
        }
        let size_bytes = self.host.replica().node().log().snapshot().size_bytes;
        for Transfer { to, last, offset } in self.transfers() {
            let is_earlier = |old: &Transfer| old.to == to && old.last == last && old.offset < offset;
            let needs_chunk = offset < size_bytes && before.iter().any(is_earlier);
            let is_chunk = |effect: &Effect| match effect {
                Effect::Snapshot(SnapshotWork::Send(envelope)) => envelope.to == to,
                _ => false,
            };
            // A newcomer may be rolled back during its transfer, or the level may rise. The transfer must then stop.
            if self.host.keeps_out(to) {
                // One step can send a chunk that the newcomer can read, and only then raise the level.
                let mut after_raise = effects.iter().rev().take_while(|effect| !appends_raise(effect));
                Property::OldMemberSpared.require(!after_raise.any(is_chunk), || {
                    format!("{to} is kept out, and gets a chunk of {last}")
                })?;
                continue;
            }
            Property::TransferCompletes.require(!needs_chunk || effects.iter().any(is_chunk), || {
                format!("the transfer of snapshot {last} to {to} pauses at byte {offset} without a fault")
            })?;
        }
        Ok(())
    }

    /// The [protected](Process::protected_snapshot) snapshot must outlast the step. If each new snapshot restarted the
    /// transfer, a slow follower would never catch up.
    pub(super) fn check_transfer(&self, protected: Option<EntryId>) -> Checked {
        Property::TransferCompletes.require(protected.is_none_or(|last| last == self.snapshot()), || {
            format!("snapshot {} replaces {protected:?} during its transfer", self.snapshot())
        })
    }
}
