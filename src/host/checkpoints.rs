//! Connects [checkpoints](crate::checkpoint) with the replica, which takes them for snapshots of zero bytes.
//!
//! A replica that is sent one has received all of it at once, and waits for the verdict on its content. The host then
//! has the leader's store [copied](crate::checkpoint::copy), unless it can [fetch](super::catch_up) the entries that it
//! lacks. A newer checkpoint only moves the goal of that copy.

use super::{CopyWork, Effect, Host, Output, ReplicaInput, Rules};
use crate::checkpoint::is_checkpoint;
use crate::machine::Level;
use crate::raft::{EntryId, Index};
use crate::replica;

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The checkpoint that the replica waits to install.
    pub(super) fn incoming_checkpoint(&self) -> Option<EntryId> {
        let (snapshot, _) = self.node().incoming_snapshot()?;
        is_checkpoint(snapshot).then_some(snapshot.last)
    }

    /// A copy is durable and stands at entry `last`.
    pub(super) fn take_copy(&mut self, last: EntryId, out: &mut Output) {
        let before = self.node().log().snapshot().last;
        if self.incoming_checkpoint() == Some(last) {
            self.step_replica(ReplicaInput::SnapshotInstalled(last), out);
        }
        let is_accepted = self.node().log().snapshot().last != before;
        out.effects.push(Effect::Copy(if is_accepted { CopyWork::Accepted } else { CopyWork::Declined }));
    }

    /// A recipient needs a snapshot at or after entry `least`. It asks until it has one.
    pub(super) fn take_checkpoint_request(&mut self, least: Index, out: &mut Output) {
        let node = self.node();
        if node.is_leader() && node.log().snapshot().last.index < least && least <= node.applied_index() {
            self.order_snapshot_if_idle(out);
        }
    }

    /// Starts, redirects or cancels the copy, and replaces a snapshot of the kind that the engine does not write.
    pub(super) fn follow_checkpoints(&mut self, out: &mut Output) {
        let node = self.node();
        let donor = node.leader().or(self.copying.map(|(donor, _)| donor));
        let mut goal = donor.zip(self.incoming_checkpoint());
        if let Some((donor, last)) = goal {
            let is_of_former_leader = self.copying.is_some_and(|(old, sent)| old != donor && sent == last);
            let is_useless = is_of_former_leader || donor == node.id() || last.index <= node.commit_index();
            if is_useless || self.catches_up_from_archive(donor, last) {
                goal = None;
                self.step_replica(ReplicaInput::SnapshotRejected(last), out);
            }
        }
        if core::mem::replace(&mut self.copying, goal) != goal {
            let work = goal.map_or(CopyWork::Cancel, |(donor, last)| CopyWork::Reach(donor, last));
            out.effects.push(Effect::Copy(work));
        }

        // A member on disk no longer needs a snapshot file, and a member in memory cannot serve a checkpoint.
        let snapshot = self.node().log().snapshot();
        let applied = self.node().applied_index();
        if is_checkpoint(snapshot) != self.config.is_on_disk
            && self.levels.current >= Level::HISTORY
            && (Index(1)..applied).contains(&snapshot.last.index)
        {
            self.order_snapshot_if_idle(out);
        }
    }
}
