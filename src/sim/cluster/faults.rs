//! Fault injection for a cluster: links, crashes, disks and clocks.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::disk::{Disk, DiskRules};
use super::trace::Event;
use super::{Cluster, Given, Member, Policies};
use crate::core::raft::{Durable, NodeId};
use crate::core::replica::{Input, StateMachine};

impl<M: StateMachine, P: Policies> Cluster<M, P> {
    /// Partitions `ids` from all other members, in both directions. They stay connected to each other.
    /// Messages on the cut links are lost.
    pub fn partition(&mut self, ids: impl IntoIterator<Item = NodeId>) {
        let inside: BTreeSet<NodeId> = ids.into_iter().collect();
        let all: Vec<NodeId> = self.members.keys().copied().collect();
        for from in &all {
            for to in all.iter().filter(|to| inside.contains(from) != inside.contains(to)) {
                self.links.cut((*from, *to));
            }
        }
    }

    /// Cuts the link from `from` to `to`, and drops its messages. The opposite direction is unaffected.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.links.cut((from, to));
    }

    /// Restores the link from `from` to `to`. The opposite direction is unaffected.
    pub fn restore_link(&mut self, from: NodeId, to: NodeId) {
        self.links.restore((from, to));
    }

    /// Restores all links and calls [`stabilize`](Cluster::stabilize). Time does not advance.
    pub fn heal(&mut self) {
        self.links.restore_all();
        self.stabilize();
    }

    /// Crashes a member. All its unsynced writes are lost.
    pub fn crash(&mut self, id: NodeId) {
        self.crash_keeping(id, 0);
    }

    /// Crashes a member. Its `keep` oldest unsynced writes survive.
    ///
    /// Messages from and to the member stay on their links. A message that is delivered while the member is
    /// down is lost.
    pub fn crash_keeping(&mut self, id: NodeId, keep: usize) {
        let Some(member) = self.members.get_mut(&id) else { return };
        if member.replica.is_none() {
            return;
        }
        let promised = member.disk.synced().hard_state;
        member.crash(keep);
        self.note_given(id, || Given::Crash(keep));
        self.note(id, &Event::Crash(keep));
        if self.options.checks {
            let members = &self.members;
            let verdict = self
                .ledger
                .observe_crash(id, promised, |id| members.get(&id).map(|member| member.disk.synced()));
            self.judge(verdict);
        }
    }

    /// Restarts a crashed member from its disk, as a follower. If the start fails, the member stays down and
    /// [`Member::fault`] gives the reason.
    pub fn restart(&mut self, id: NodeId) {
        let Some(member) = self.members.get_mut(&id) else { return };
        if member.replica.is_some() {
            return;
        }
        if let Some(found) = member.found.take() {
            if !P::Disk::admits(member.disk.generation(), found.generation()) {
                // Nothing changes however often it is tried.
                member.found = Some(found);
                member.fault = Some(String::from("its directory is not the one it had"));
                return;
            }
            member.disk = *found;
        }
        member.disk.begin_generation();
        match member.try_restart(id, self.options.limits, self.options.snapshots) {
            Ok(effects) => {
                let restored = member.replica.as_ref().expect("just started").node().hard_state();
                self.note_given(id, || Given::Start);
                if self.options.checks {
                    let verdict = self.ledger.observe_restart(id, restored);
                    self.judge(verdict);
                }
                self.started(id, effects);
            }
            Err(fault) => member.fault = Some(fault.to_string()),
        }
    }

    /// Holds or releases a member's disk. While it is held, only [`sync`](Cluster::sync) syncs its writes.
    pub fn hold_disk(&mut self, id: NodeId, hold: bool) {
        if let Some(member) = self.members.get_mut(&id) {
            member.disk_is_held = hold;
        }
    }

    /// Syncs up to `count` of a member's oldest unsynced writes.
    pub fn sync(&mut self, id: NodeId, count: usize) {
        let Some(member) = self.members.get_mut(&id) else { return };
        let count = member.sync(count);
        if count > 0 && member.replica.is_some() {
            let count = u32::try_from(count).expect("the queue of writes is short");
            self.step(id, Input::Persisted(count));
        }
    }

    /// Drops the oldest message on a link. Returns whether there was one.
    pub fn drop_message(&mut self, from: NodeId, to: NodeId) -> bool {
        self.drop_message_at(from, to, 0)
    }

    /// Drops the message at `position` on a link, where 0 is the oldest. Returns whether there was one.
    pub fn drop_message_at(&mut self, from: NodeId, to: NodeId, position: usize) -> bool {
        self.links.take((from, to), position).is_some()
    }

    /// Appends a copy of a link's oldest message to that link. Returns whether there was one.
    pub fn duplicate_message(&mut self, from: NodeId, to: NodeId) -> bool {
        self.duplicate_message_at(from, to, 0)
    }

    /// Appends a copy of the message at `position` to its link. Returns whether there was one.
    pub fn duplicate_message_at(&mut self, from: NodeId, to: NodeId, position: usize) -> bool {
        self.links.duplicate((from, to), position)
    }

    /// Moves the oldest message on a link behind the others. Returns whether there was one.
    pub fn delay_message(&mut self, from: NodeId, to: NodeId) -> bool {
        self.links.delay((from, to))
    }

    // --- disks that are not what they were ---------------------------------------------------------

    /// Copies the synced state of a member's disk for [`roll_back_disk`](Cluster::roll_back_disk).
    pub fn back_up(&mut self, id: NodeId) {
        if let Some(member) = self.members.get_mut(&id) {
            member.backup = Some(Box::new(member.disk.backed_up()));
        }
    }

    /// Crashes a member and replaces its data directory by an empty one. Returns whether the member exists.
    ///
    /// [`DiskRules::admits`] refuses the restart, so the member counts as permanently down. The invariant
    /// checks keep reading its old disk.
    pub fn lose_disk(&mut self, id: NodeId) -> bool {
        self.swap_disk(id, |_| Some(Disk::new(Durable::empty())))
    }

    /// Crashes a member and replaces its data directory by the latest [`back_up`](Cluster::back_up).
    ///
    /// Returns `false` and does nothing unless that copy predates the member's latest start. A later copy
    /// cannot be distinguished from the original.
    pub fn roll_back_disk(&mut self, id: NodeId) -> bool {
        self.swap_disk(id, |member| {
            let backup = member.backup.as_deref()?;
            (backup.generation() < member.disk.generation()).then(|| backup.clone())
        })
    }

    fn swap_disk(
        &mut self,
        id: NodeId,
        found: impl FnOnce(&Member<M, P>) -> Option<Disk<M::Command>>,
    ) -> bool {
        let Some(found) = self.members.get(&id).and_then(found) else { return false };
        self.crash_keeping(id, 0);
        if let Some(member) = self.members.get_mut(&id) {
            member.found = Some(Box::new(found));
        }
        true
    }

    /// Deletes a member that is down, with all messages from and to it. Its id must not be reused. Returns
    /// `false` if the member is running or unknown.
    pub fn retire(&mut self, id: NodeId) -> bool {
        let is_down = self.members.get(&id).is_some_and(|member| member.replica.is_none());
        if is_down {
            self.members.remove(&id);
            self.links.forget(id);
        }
        is_down
    }

    // --- clocks ----------------------------------------------------------------------------------------

    /// Advances virtual time to `time_ms` without firing timers, for callers that fire them one by one. Time
    /// never goes back.
    pub fn advance_to(&mut self, time_ms: u64) {
        self.time_ms = self.time_ms.max(time_ms);
    }

    /// Sets the rate of a member's clock in thousandths of real time, at least 1. Running timers keep their
    /// deadlines.
    pub fn set_clock_rate(&mut self, id: NodeId, permille: u64) {
        if let Some(member) = self.members.get_mut(&id) {
            member.clock_permille = permille.max(1);
        }
    }
}
