//! The events that every group has: plain requests, changes of members, and faults of the network, disks and processes.

use alloc::vec::Vec;
use core::time::Duration;

use super::Group;
use super::OPEN_REQUESTS_MAX;
use crate::apply::Flushable;
use crate::host::Rules;
use crate::raft::NodeId;
use crate::sim::servers::run::plan::Feature;
use crate::sim::servers::{Action, Call, Situation, Worker};
use crate::state_machine;

/// The most members that are added in one run.
const ADDED_MAX: u64 = 4;

/// A kind of random event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Write,
    Read,
    Membership,
    Transfer,
    Abandon,
    Drop,
    Duplicate,
    Reorder,
    Partition,
    Crash,
    DiskFull,
    Stall,
    Pause,
    StaleDirectory,
    CrossedAddresses,
    Upgrade,
    Defragment,
    DamagedSnapshot,
    UnwritableSnapshot,
    /// Three requests reach a member in one turn of its event loop.
    Turn,
    Resign,
    Reconnect,
    CrashAll,
    /// A follower is cut off until the log has left it behind.
    Lag,
    Convert,
    Txn,
    /// A member begins a corruption check.
    Compare,
}

impl Event {
    /// Whether only a later event or the recovery ends the fault.
    pub(super) fn lasts(self) -> bool {
        matches!(self, Event::Partition | Event::DiskFull | Event::Stall | Event::UnwritableSnapshot)
    }
}

/// Each event with its highest rate, per thousand steps.
pub(super) const RATES: [(Event, u64); 27] = [
    (Event::Write, 150),
    (Event::Read, 100),
    (Event::Membership, 12),
    (Event::Transfer, 6),
    (Event::Abandon, 30),
    (Event::Drop, 80),
    (Event::Duplicate, 120),
    (Event::Reorder, 80),
    (Event::Partition, 10),
    (Event::Crash, 16),
    (Event::DiskFull, 40),
    (Event::Stall, 20),
    (Event::Pause, 6),
    (Event::StaleDirectory, 12),
    (Event::CrossedAddresses, 6),
    (Event::Upgrade, 3),
    (Event::Defragment, 8),
    (Event::DamagedSnapshot, 20),
    (Event::UnwritableSnapshot, 12),
    (Event::Turn, 30),
    (Event::Resign, 2),
    (Event::Reconnect, 10),
    (Event::CrashAll, 2),
    (Event::Lag, 8),
    (Event::Convert, 6),
    (Event::Txn, 30),
    (Event::Compare, 10),
];

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Does something that is no fault: delivers a message, lets a worker work, or lets time pass.
    pub(super) fn progress(&mut self) {
        if let Some(action) = self.pick_work().filter(|_| !self.random.chance(15)) {
            self.perform(action);
            return;
        }
        let millis = self.random.between(1, 100);
        let has_passed = self.pass_together(Duration::from_millis(millis));
        for id in self.cluster.members().collect::<Vec<_>>() {
            // Independent clocks drift by up to a quarter.
            let elapsed = Duration::from_micros(millis * self.random.between(750, 1250));
            self.perform(Action::Elapse(id, if has_passed { Duration::ZERO } else { elapsed }));
            if self.cluster.host(id).is_none() && self.random.chance(250) {
                self.start(id);
            }
        }
    }

    /// Any delivery, or any work of a worker that is not stalled.
    pub(super) fn pick_work(&mut self) -> Option<Action> {
        let work = self.cluster.busy_workers().filter(|busy| !self.stalled.contains(busy));
        let deliveries = self.cluster.busy_links().map(|(link, _)| Action::Deliver(link, 0));
        let actions: Vec<Action> =
            work.map(|(id, worker)| Action::Work(id, worker)).chain(deliveries).collect();
        self.pick(&actions)
    }

    pub(super) fn happen(&mut self, event: Event) {
        let members: Vec<NodeId> = self.cluster.members().collect();
        let (Some(id), Some(other)) = (self.pick(&members), self.pick(&members)) else { return };
        let leader = self.cluster.leader().unwrap_or(id);
        let busy: Vec<_> = self.cluster.busy_links().collect();
        let is_client =
            matches!(event, Event::Write | Event::Read | Event::Membership | Event::Transfer | Event::Turn);
        match (event, self.pick(&busy)) {
            _ if is_client && self.cluster.open_requests() >= OPEN_REQUESTS_MAX => self.progress(),
            (Event::Membership, _) if !self.has(Feature::Membership) => self.progress(),
            (Event::Convert, _) if !self.has(Feature::Disk) => self.progress(),
            (Event::Write, _) => self.call(id, self.write()),
            (Event::Turn, _) => {
                let write = self.write();
                let calls = [(); 3].map(|()| *self.random.pick(&[write, Call::Read, Call::Read]));
                self.call_in_one_turn(id, calls);
            }
            (Event::Txn, _) => self.begin_transaction(id),
            (Event::Compare, _) => self.begin_comparison(id),
            (Event::Resign, _) => self.call(leader, Call::Resign),
            (Event::Reconnect, _) => self.perform(Action::Reconnect(id, other)),
            (Event::CrashAll, _) => {
                self.count(Situation::GroupCrashed);
                members.into_iter().for_each(|id| self.crash(id));
            }
            (Event::Lag, _) if id != leader => self.leave_behind(id, leader, &members),
            (Event::Lag, _) => {}
            (Event::Convert, _) => {
                let is_on_disk = self.random.chance(600);
                self.perform(Action::Convert(id, is_on_disk));
            }
            (Event::Read, _) => self.call(id, Call::Read),
            (Event::Transfer, _) => self.call(leader, Call::Transfer(id)),
            (Event::Abandon, _) => {
                let ticket = self.next_ticket.saturating_sub(self.random.below(4));
                self.perform(Action::Abandon(id, ticket));
            }
            (Event::Membership, _) => self.change_members(id, other),
            (Event::Drop, Some((link, _))) => self.perform(Action::Drop(link)),
            (Event::Duplicate, Some((link, _))) => self.perform(Action::Duplicate(link)),
            (Event::Reorder, Some((link, count))) => {
                let position = self.random.below(count as u64) as usize;
                self.perform(Action::Deliver(link, position));
            }
            (Event::Drop | Event::Duplicate | Event::Reorder, None) => self.progress(),
            (Event::Partition, _) => {
                let is_cut = self.random.chance(400);
                let is_total = self.random.chance(700);
                if is_cut {
                    self.count(if is_total { Situation::Partition } else { Situation::OneWayPartition });
                }
                let links = members.iter().flat_map(|peer| [(id, *peer), (*peer, id)]);
                for link in links.filter(|link| is_total || *link == (id, other)) {
                    self.perform(Action::Cut(link, is_cut));
                }
            }
            (Event::Crash, _) => self.crash(id),
            (Event::DiskFull, _) => {
                let id = *self.random.pick(&[id, leader]);
                let is_full = self.random.chance(400);
                self.perform(Action::DiskFull(id, is_full));
            }
            (Event::Stall, _) => {
                let workers = Worker::ALL.into_iter().filter(|worker| match worker {
                    Worker::Watch => self.has(Feature::Watches),
                    Worker::Flush | Worker::Copy => self.has(Feature::Disk),
                    _ => true,
                });
                let workers: Vec<Worker> = workers.collect();
                let worker = (id, *self.random.pick(&workers));
                if !self.stalled.remove(&worker) && self.stalled.len() < 3 {
                    self.stalled.insert(worker);
                } else if self.random.chance(300) {
                    self.stalled.pop_first();
                }
            }
            (Event::Pause, _) => {
                let pause = Duration::from_millis(self.random.between(100, 2500));
                if !self.pass_together(pause) {
                    self.perform(Action::Elapse(id, pause));
                }
            }
            (Event::StaleDirectory, _) if self.random.chance(500) => self.perform(Action::Copy(id)),
            (Event::StaleDirectory, _) => {
                self.crash(id);
                let action =
                    if self.random.chance(800) { Action::StartFromCopy(id) } else { Action::StartEmpty(id) };
                self.perform(action);
            }
            (Event::CrossedAddresses, _) => self.perform(Action::CrossAddresses(id)),
            (Event::Upgrade, _) if self.cluster.settings().limits.remembered_forwards_max < 100 => {
                self.crash(id);
                // Release 0.1.0 draws from the whole range. Decision 0017 says why the top 2^48 ids are left out.
                let first_id = self.random.below((1u64 << 49).wrapping_neg());
                self.perform(Action::RunOldRelease(id, first_id));
            }
            (Event::Upgrade, _) => {}
            (Event::Defragment, _) => self.call(id, Call::Defragment),
            (Event::DamagedSnapshot, _) => self.perform(Action::DamageSnapshot(leader)),
            (Event::UnwritableSnapshot, _) => {
                let fail = self.random.chance(500);
                self.perform(Action::FailSnapshotWrites(id, fail));
            }
        }
    }

    pub(super) fn crash(&mut self, id: NodeId) {
        let keep = *self.random.pick(&[0, 0, 1, usize::MAX]);
        self.perform(Action::Crash(id, keep));
    }

    /// The member then needs a snapshot or a copy, which the rest of the fault phase disturbs.
    fn leave_behind(&mut self, id: NodeId, leader: NodeId, members: &[NodeId]) {
        self.cut_between(&[id], members, true);
        for call in [self.write(), self.write(), Call::Defragment] {
            self.call(leader, call);
            self.drain();
        }
        self.cut_between(&[id], members, false);
    }

    pub(super) fn cut_between(&mut self, inside: &[NodeId], outside: &[NodeId], is_cut: bool) {
        for link in inside.iter().flat_map(|a| outside.iter().flat_map(|b| [(*a, *b), (*b, *a)])) {
            self.perform(Action::Cut(link, is_cut));
        }
    }

    fn change_members(&mut self, at: NodeId, other: NodeId) {
        let added = self.added.clone();
        match (self.random.below(6), self.pick(&added)) {
            (0, _) if (added.len() as u64) < ADDED_MAX => {
                let call =
                    *self.random.pick(&[Call::AddVoter, Call::AddVoter, Call::AddLearner, Call::AddTwin]);
                self.call(at, call);
            }
            (1 | 2, Some(id)) => self.start(id),
            (3, Some(id)) => self.call(at, Call::Promote(id)),
            (4, _) => self.call(at, Call::Update(other)),
            _ => self.call(at, Call::Remove(other)),
        }
    }
}
