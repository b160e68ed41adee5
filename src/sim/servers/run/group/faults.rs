//! The events that every group has: plain requests, changes of members, and faults of the network, disks and processes.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Group, OPEN_REQUESTS_MAX};
use crate::core::apply::Flushable;
use crate::core::host::{Delivery, Rules};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::cluster::links::Link;
use crate::sim::servers::run::plan::Feature;
use crate::sim::servers::{Action, Call, Situation, Worker};

/// The most members that are added in one run.
const ADDED_MAX: u64 = 4;

/// A stall event adds no worker while this many are stalled, so that the group can still make progress.
const STALLED_MAX: usize = 3;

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
    /// The transport reports something of a peer, which need not be true.
    Reconnect,
    CrashAll,
    /// A follower is cut off until the log has left it behind.
    Lag,
    Convert,
    Txn,
    /// A member begins a corruption check.
    Compare,
    /// A member restarts with other flags.
    Reconfigure,
    RenewBase,
}

impl Event {
    /// Whether only a later event or the recovery ends the fault.
    pub(super) fn lasts(self) -> bool {
        matches!(self, Event::Partition | Event::DiskFull | Event::Stall | Event::UnwritableSnapshot)
    }
}

/// Each event with its highest rate, per thousand steps.
pub(super) const RATES: [(Event, u64); 29] = [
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
    (Event::Reconfigure, 4),
    (Event::RenewBase, 30),
];

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Takes a step without a fault: delivers a message, lets a worker work, or lets time pass.
    pub(super) fn progress(&mut self) {
        // Time sometimes passes although work is waiting, so that timers race with messages.
        if let Some(action) = self.pick_work()
            && !self.random.chance(15)
        {
            self.perform(action);
            return;
        }

        let millis = self.random.between(1, 100);
        let has_passed = self.pass_together(Duration::from_millis(millis));
        for id in self.cluster.members().collect::<Vec<_>>() {
            // Independent clocks drift by up to a quarter.
            let elapsed = Duration::from_micros(millis * self.random.between(750, 1250));
            self.perform(Action::Elapse(id, if has_passed { Duration::ZERO } else { elapsed }));

            // A member that is down restarts after a random time.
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

    /// Carries out one random event.
    pub(super) fn happen(&mut self, event: Event) {
        // Each event draws two members and a link, whether or not it needs them.
        let members: Vec<NodeId> = self.cluster.members().collect();
        let Some(id) = self.pick(&members) else { return };
        let Some(other) = self.pick(&members) else { return };
        let leader = self.cluster.leader().unwrap_or(id);
        let busy_links: Vec<_> = self.cluster.busy_links().collect();
        let busy_link = self.pick(&busy_links);
        if !self.allows(event) {
            return self.progress();
        }

        match event {
            Event::Write => self.call(id, self.write()),
            Event::Read => self.call(id, Call::Read),
            Event::Turn => self.call_three_times(id),
            Event::Txn => self.begin_transaction(id),
            Event::Abandon => self.abandon_recent_request(id),

            Event::Membership => self.change_members(id, other),
            Event::Transfer => self.call(leader, Call::Transfer(id)),
            Event::Resign => self.call(leader, Call::Resign),
            Event::Defragment => self.call(id, Call::Defragment),
            Event::Compare => self.begin_comparison(id),
            Event::Upgrade => self.run_old_release(id),
            Event::RenewBase => self.perform(Action::RenewBase(id)),
            Event::Reconfigure => self.reconfigure(id),
            Event::Convert => {
                let is_on_disk = self.random.chance(600);
                self.perform(Action::Convert(id, is_on_disk));
            }

            Event::Drop | Event::Duplicate | Event::Reorder => match busy_link {
                Some((link, queued)) => self.disturb_link(event, link, queued),
                None => self.progress(),
            },
            Event::Partition => self.partition(id, other, &members),
            Event::Reconnect => self.report_of_peer(id, other, leader),
            Event::CrossedAddresses => self.perform(Action::CrossAddresses(id)),
            Event::Lag if id == leader => {}
            // Two followers then need the leader's store at once.
            Event::Lag if other != leader && members.len() > 3 => {
                self.leave_behind(&[id, other], leader, &members)
            }
            Event::Lag => self.leave_behind(&[id], leader, &members),

            Event::Crash => self.crash_noticeably(id, &members),
            Event::CrashAll => self.crash_all(),
            Event::Stall => self.toggle_stall(id),
            Event::Pause => self.pause(id),

            Event::DiskFull => {
                // The leader is hit more often, because its full disk also forces a transfer.
                let id = *self.random.pick(&[id, leader]);
                let is_full = self.random.chance(400);
                self.perform(Action::DiskFull(id, is_full));
            }
            Event::StaleDirectory => self.use_stale_directory(id),
            // The damage shows only when the file is sent, and only a leader sends it.
            Event::DamagedSnapshot => self.perform(Action::DamageSnapshot(leader)),
            Event::UnwritableSnapshot => {
                let fail = self.random.chance(500);
                self.perform(Action::FailSnapshotWrites(id, fail));
            }
        }
    }

    /// Whether the run has the feature that an event needs. An event of a client also needs room for its request, so
    /// that requests do not pile up in a group without a quorum.
    fn allows(&self, event: Event) -> bool {
        let has_room = self.cluster.open_requests() < OPEN_REQUESTS_MAX;
        match event {
            Event::Write | Event::Read | Event::Transfer | Event::Turn => has_room,
            Event::Membership => has_room && self.has(Feature::Membership),
            Event::Convert | Event::RenewBase => self.has(Feature::Disk),
            _ => true,
        }
    }

    /// Sends three requests in one turn. Most are reads, because the reads of one turn share a reply.
    fn call_three_times(&mut self, at: NodeId) {
        let write = self.write();
        let calls = [(); 3].map(|()| *self.random.pick(&[write, Call::Read, Call::Read]));
        self.call_in_one_turn(at, calls);
    }

    /// Abandons one of the last four requests, which are the most likely to be open still.
    fn abandon_recent_request(&mut self, at: NodeId) {
        let ticket = self.next_ticket.saturating_sub(self.random.below(4));
        self.perform(Action::Abandon(at, ticket));
    }

    /// Drops, duplicates or reorders one of the `queued` messages of a link.
    fn disturb_link(&mut self, event: Event, link: Link, queued: usize) {
        let action = match event {
            Event::Drop => Action::Drop(link),
            Event::Duplicate => Action::Duplicate(link),
            _ => Action::Deliver(link, self.random.below(queued as u64) as usize),
        };
        self.perform(action);
    }

    /// Cuts or restores either all links of a member, or only its link to `other`.
    fn partition(&mut self, id: NodeId, other: NodeId, members: &[NodeId]) {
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

    /// Stalls one of a member's workers, or resumes it if it is stalled.
    fn toggle_stall(&mut self, id: NodeId) {
        let workers = Worker::ALL.into_iter().filter(|worker| match worker {
            Worker::Watch => self.has(Feature::Watches),
            Worker::Flush | Worker::Copy => self.has(Feature::Disk),
            _ => true,
        });
        let workers: Vec<Worker> = workers.collect();
        let worker = (id, *self.random.pick(&workers));

        let was_stalled = self.stalled.remove(&worker);
        if !was_stalled && self.stalled.len() < STALLED_MAX {
            self.stalled.insert(worker);
        } else if self.random.chance(300) {
            // The same worker is seldom drawn twice, so stalls need a second way to end.
            self.stalled.pop_first();
        }
    }

    /// Lets a member's clock jump, as after a pause of its process.
    fn pause(&mut self, id: NodeId) {
        let pause = Duration::from_millis(self.random.between(100, 2500));
        // Lease reads assume a bounded drift, so with them all clocks jump together.
        if !self.pass_together(pause) {
            self.perform(Action::Elapse(id, pause));
        }
    }

    /// Copies a member's directory, or kills the member and tries to start it from the copy or from an empty directory.
    fn use_stale_directory(&mut self, id: NodeId) {
        if self.random.chance(500) {
            return self.perform(Action::Copy(id));
        }

        self.crash(id);
        let action = if self.random.chance(800) { Action::StartFromCopy(id) } else { Action::StartEmpty(id) };
        self.perform(action);
    }

    /// Kills a member, and lets release 0.1.0 forward proposals in its name.
    fn run_old_release(&mut self, id: NodeId) {
        // The action forwards more proposals than the leader remembers, which is cheap only under a tiny limit.
        if self.cluster.settings().limits.remembered_forwards_max >= 100 {
            return;
        }

        self.crash(id);
        // Release 0.1.0 draws from the whole range. Decision 0017 says why the top 2^48 ids are left out.
        let first_id = self.random.below((1u64 << 49).wrapping_neg());
        self.perform(Action::RunOldRelease(id, first_id));
    }

    /// Tells a member of a new connection, of its leader's crash, or of the way that its entries get through.
    fn report_of_peer(&mut self, at: NodeId, peer: NodeId, leader: NodeId) {
        match self.random.below(4) {
            0 => self.perform(Action::Gone(at, leader)),
            1 => {
                let delivery = *self.random.pick(&[Delivery::Timely, Delivery::Slow, Delivery::Blocked]);
                // Only a leader acts on this, and only if it concerns several of its voters.
                for to in [at, peer] {
                    self.reported.insert((leader, to));
                    self.perform(Action::Delivery(leader, to, delivery));
                }
            }
            _ => self.perform(Action::Reconnect(at, peer)),
        }
    }

    /// Kills a member. Unless its machine has vanished, most of the others notice at once.
    fn crash_noticeably(&mut self, id: NodeId, members: &[NodeId]) {
        self.crash(id);
        if self.random.chance(500) {
            return;
        }
        for at in members {
            if self.random.chance(800) {
                self.perform(Action::Gone(*at, id));
            }
        }
    }

    /// Kills a member. None, one or all of its unsynced log writes survive.
    pub(super) fn crash(&mut self, id: NodeId) {
        let keep = *self.random.pick(&[0, 0, 1, usize::MAX]);
        self.perform(Action::Crash(id, keep));
    }

    pub(in crate::sim::servers::run) fn crash_all(&mut self) {
        self.count(Situation::GroupCrashed);
        for id in self.cluster.members().collect::<Vec<_>>() {
            self.crash(id);
        }
    }

    /// Cuts followers off while the leader writes and defragments. Each then needs a snapshot or a copy, and
    /// the rest of the fault phase disturbs that transfer.
    fn leave_behind(&mut self, lagging: &[NodeId], leader: NodeId, members: &[NodeId]) {
        self.cut_between(lagging, members, true);
        for call in [self.write(), self.write(), Call::Defragment] {
            self.call(leader, call);
            self.drain();
        }
        self.cut_between(lagging, members, false);
    }

    /// Cuts or restores both directions of each link between two sets of members.
    pub(super) fn cut_between(&mut self, inside: &[NodeId], outside: &[NodeId], is_cut: bool) {
        for link in inside.iter().flat_map(|a| outside.iter().flat_map(|b| [(*a, *b), (*b, *a)])) {
            self.perform(Action::Cut(link, is_cut));
        }
    }

    /// Adds a member, starts or promotes one that was added, or updates or removes `other`.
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
