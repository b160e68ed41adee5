//! Connects [checkpoints](crate::core::checkpoint) with the replica, which takes them for snapshots of zero bytes.
//!
//! A replica that is sent one has received all of it at once, and waits for the verdict on its content. The host then
//! has the leader's store [copied](crate::core::checkpoint::copy), unless it can [fetch](super::catch_up) the entries that it
//! lacks. A newer checkpoint only moves the goal of that copy.
//!
//! A *checkpoint* is the snapshot of a member on disk: a flush of its store that the log records, without a file. The
//! *donor* is the member whose store is copied.

use super::{CopyWork, Effect, Host, Output, ReplicaInput, Rules};
use crate::core::checkpoint::is_checkpoint;
use crate::core::machine::Level;
use crate::core::raft::{EntryId, Index, NodeId};
use crate::core::replica;

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The checkpoint that the replica waits to install.
    pub(super) fn incoming_checkpoint(&self) -> Option<EntryId> {
        let (snapshot, _) = self.node().incoming_snapshot()?;
        is_checkpoint(snapshot).then_some(snapshot.last)
    }

    /// A copy is durable and stands at entry `last`.
    pub(super) fn take_copy(&mut self, last: EntryId, out: &mut Output) {
        let before = self.node().log().snapshot().last;
        // A newer checkpoint may have moved the goal since the copy was reported.
        if self.incoming_checkpoint() == Some(last) {
            self.step_replica(ReplicaInput::SnapshotInstalled(last), out);
        }

        // The replica may have caught up meanwhile, so only its log tells whether it took the copy.
        let is_accepted = self.node().log().snapshot().last != before;
        out.effects.push(Effect::Copy(if is_accepted { CopyWork::Accepted } else { CopyWork::Declined }));
    }

    /// A recipient needs a snapshot at or after entry `least`. It asks until it has one.
    pub(super) fn take_checkpoint_request(&mut self, least: Index, out: &mut Output) {
        let node = self.node();
        let is_too_old = node.log().snapshot().last.index < least;
        let would_reach = least <= node.applied_index();
        // Only a leader announces its snapshot. A request that is dropped here comes again.
        if node.is_leader() && is_too_old && would_reach {
            self.order_snapshot_if_idle(out);
        }
    }

    /// Starts, redirects or cancels the copy, and replaces a snapshot of the kind that the engine does not write.
    pub(super) fn follow_checkpoints(&mut self, out: &mut Output) {
        let goal = self.choose_copy(out);
        if self.copying != goal {
            self.copying = goal;
            let work = goal.map_or(CopyWork::Cancel, |(donor, last)| CopyWork::Reach(donor, last));
            out.effects.push(Effect::Copy(work));
        }

        // A member on disk no longer needs a snapshot file, and a member in memory serves a checkpoint only until its
        // next entry.
        let snapshot = self.node().log().snapshot();
        let is_of_other_kind = is_checkpoint(snapshot) != self.config.is_on_disk;
        let has_checkpoints = self.levels.current >= Level::HISTORY;
        // A new snapshot replaces the present one only if it ends at a later entry.
        let is_replaceable = (Index(1)..self.node().applied_index()).contains(&snapshot.last.index);
        if is_of_other_kind && has_checkpoints && is_replaceable {
            self.order_snapshot_if_idle(out);
        }
    }

    /// The donor and the checkpoint that this member should copy. Rejects a checkpoint that it will not copy.
    fn choose_copy(&mut self, out: &mut Output) -> Option<(NodeId, EntryId)> {
        let node = self.node();
        // A copy goes on while no leader is known, because its donor may be heard again.
        let donor = node.leader().or(self.copying.map(|(donor, _)| donor))?;
        let last = self.incoming_checkpoint()?;

        // A checkpoint is a flush of the leader that announced it. Another member need not have a flush at that entry.
        let is_of_former_leader = self.copying.is_some_and(|(old, sent)| old != donor && sent == last);
        let has_caught_up = last.index <= node.commit_index();
        let is_useless = is_of_former_leader || donor == node.id() || has_caught_up;
        if is_useless || self.catches_up_from_archive(donor, last) {
            self.step_replica(ReplicaInput::SnapshotRejected(last), out);
            return None;
        }
        Some((donor, last))
    }
}
