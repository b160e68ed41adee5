//! The nemesis: injects partitions, crashes, disk swaps, clock skew and badly timed membership changes.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::action::{Action, ClientNumber};
use super::availability::{committed_configuration, lost_members, tolerates};
use super::client::Client;
use super::coverage::{CoveragePoint, Fault};
use super::events::Event;
use super::plan::{ELECTION_TIMEOUT_MS, MEMBERS_MAX, NemesisFault};
use super::schedule::{Phase, Schedule};
use super::system::{StoreOf, System};
use crate::core::kv;
use crate::core::raft::progress::Flow;
use crate::core::raft::{Configuration, MemberChange, Node, NodeId};
use crate::sim::cluster::links::Link;
use crate::sim::cluster::{Member, Policies};

/// The rates of skewed clocks, where 1000 is the correct rate.
const CLOCK_RATES: [u64; 6] = [300, 700, 900, 1100, 1500, 3000];

impl Schedule {
    /// Injects one random fault, and schedules the next.
    pub(super) fn inject_fault<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) {
        let delay_ms = self.random.between(1, 2 * self.nemesis.interval_ms);
        self.after(delay_ms, Event::Nemesis);

        let Some(fault) = self.nemesis.pick(&mut self.random) else { return };
        let ids: Vec<NodeId> = system.cluster().members().keys().copied().collect();
        let target = *self.random.pick(&ids);
        match fault {
            NemesisFault::Partition => self.partition(system, Fault::Partition, &ids),
            NemesisFault::OneWayCut => self.cut_one_way(system, target, &ids),
            NemesisFault::IsolatedLeader => self.isolate_leader(system, &ids),
            NemesisFault::Bridge => {
                // The target is on neither side, so it keeps its links to both.
                let others: Vec<NodeId> = ids.into_iter().filter(|id| *id != target).collect();
                self.partition(system, Fault::Bridge, &others);
            }
            NemesisFault::Crash => self.crash(system, target),
            NemesisFault::LeaderCrash => self.crash_leader(system),
            NemesisFault::PowerLoss => self.crash_all(system, &ids),
            NemesisFault::Pause => self.pause(system, target),
            NemesisFault::ClockRate => self.skew_clock(system, target),
            NemesisFault::DiskSwap => self.swap_disk(system, target),
            NemesisFault::Transfer => self.transfer_leadership(system, target),
            NemesisFault::Compact => self.compact(system, target),
            NemesisFault::AddLearner
            | NemesisFault::Promote
            | NemesisFault::Demote
            | NemesisFault::Remove
            | NemesisFault::RemoveLeader
            | NemesisFault::ChangeSeveral => self.change_members(system, fault, target),
        }
    }

    /// Cuts the leader off from other members, usually all or all but one, and sometimes crashes it. Its latest entries
    /// then stay on few members.
    pub(super) fn fail_leader<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) {
        let Some(leader) = system.cluster().leader() else { return };

        // Healing the earlier cuts lets the other members elect a successor.
        if self.random.chance(500) {
            let cuts: Vec<Link> = system.cluster().links().cuts().collect();
            if !cuts.is_empty() {
                system.coverage.fault(Fault::Heal);
                self.cut_until_ms.clear();
                self.act(system, Action::Restore(cuts));
            }
        }

        let others: Vec<NodeId> =
            system.cluster().members().keys().copied().filter(|id| *id != leader).collect();
        let reached = self.random.between(0, 1) as usize;
        let unreached = others.iter().filter(|_| self.random.chance(900)).skip(reached);
        let links = unreached.flat_map(|id| [(*id, leader), (leader, *id)]).collect();

        if self.random.chance(400) {
            self.crash_leader(system);
        }
        // The cut also drops the messages that the leader has already sent on these links.
        self.cut(system, Fault::IsolatedLeader, links);
    }

    // --- network faults ------------------------------------------------------------------------

    /// Splits `ids` into two random groups, and cuts all links between the groups.
    fn partition<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        fault: Fault,
        ids: &[NodeId],
    ) {
        let side: BTreeSet<NodeId> = ids.iter().copied().filter(|_| self.random.chance(500)).collect();
        let mut links = Vec::new();
        for from in ids {
            for to in ids.iter().filter(|to| side.contains(from) != side.contains(to)) {
                links.push((*from, *to));
            }
        }
        self.cut(system, fault, links);
    }

    fn cut_one_way<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        from: NodeId,
        ids: &[NodeId],
    ) {
        let to = *self.random.pick(ids);
        if to != from {
            self.cut(system, Fault::OneWayCut, Vec::from([(from, to)]));
        }
    }

    fn isolate_leader<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, ids: &[NodeId]) {
        let Some(leader) = system.cluster().leader() else { return };
        let others = ids.iter().filter(|id| **id != leader);
        let links = others.flat_map(|id| [(*id, leader), (leader, *id)]).collect();
        self.cut(system, Fault::IsolatedLeader, links);
    }

    /// Cuts links for a random time.
    fn cut<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, fault: Fault, links: Vec<Link>) {
        if links.is_empty() {
            return;
        }
        system.coverage.fault(fault);

        let length_ms_max = *self.random.pick(&[100, ELECTION_TIMEOUT_MS, 4 * ELECTION_TIMEOUT_MS]);
        let length_ms = self.random.between(1, length_ms_max);
        for link in &links {
            let until_ms = self.cut_until_ms.entry(*link).or_default();
            *until_ms = (*until_ms).max(self.now_ms + length_ms);
        }

        self.after(length_ms, Event::Restore(links.clone()));
        self.act(system, Action::Cut(links));
    }

    // --- member faults -------------------------------------------------------------------------

    /// Crashes a running member and schedules its restart. A random prefix of its unsynced writes survives.
    pub(super) fn crash<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        let Some(member) = system.cluster().members().get(&id) else { return };
        if member.replica().is_none() {
            return;
        }

        let pending = member.disk().pending() as u64;
        let keep = self.random.between(0, pending);
        system.coverage.fault(Fault::Crash);
        if keep > 0 && keep < pending {
            system.coverage.fault(Fault::TornCrash);
        }
        self.act(system, Action::Crash { id, keep: keep as u32 });

        let down_ms = self.sample(self.profile.down_ms);
        self.after(down_ms, Event::Restart(id));
    }

    fn crash_leader<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) {
        if let Some(leader) = system.cluster().leader() {
            system.coverage.fault(Fault::LeaderCrash);
            self.crash(system, leader);
        }
    }

    fn crash_all<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, ids: &[NodeId]) {
        system.coverage.fault(Fault::PowerLoss);
        for id in ids {
            self.crash(system, *id);
        }
    }

    /// Pauses a running member for a random time. Its timers, messages, syncs and tasks wait until it resumes.
    fn pause<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        if system.cluster().replica(id).is_none() {
            return;
        }
        system.coverage.fault(Fault::Pause);
        let pause_ms = self.random.between(1, 5 * ELECTION_TIMEOUT_MS);
        self.paused_until_ms.insert(id, self.now_ms + pause_ms);
    }

    fn skew_clock<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        if system.cluster().replica(id).is_none() {
            return;
        }
        system.coverage.fault(Fault::ClockRate);
        let permille = *self.random.pick(&CLOCK_RATES);
        self.act(system, Action::SetClockRate { id, permille });
    }

    /// Replaces a member's data directory with an empty or stale one, if the cluster can tolerate losing the member.
    fn swap_disk<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        let is_lost = system.cluster().members().get(&id).is_some_and(Member::has_lost_disk);
        if is_lost || !tolerates(system, &BTreeSet::from([id])) {
            return;
        }

        if self.random.chance(500) && self.act(system, Action::RollBackDisk(id)) {
            system.coverage.fault(Fault::OlderDisk);
        } else if self.act(system, Action::LoseDisk(id)) {
            system.coverage.fault(Fault::EmptyDisk);
        } else {
            return;
        }

        // The restart should be refused. The operator removes the member later.
        let has_tried = self.act(system, Action::Restart(id));
        if has_tried && system.cluster().replica(id).is_none() {
            system.coverage.point(CoveragePoint::DirectoryRefused);
        }
        let delay_ms = self.random.between(1, 3 * ELECTION_TIMEOUT_MS);
        self.after(delay_ms, Event::Repair);
    }

    /// Picks the members that stay down during a recovery phase: none, or a set whose absence the cluster can tolerate.
    pub(super) fn choose_absent<P: Policies, K: kv::Rules>(
        &mut self,
        system: &System<P, K>,
    ) -> BTreeSet<NodeId> {
        let mut absent = BTreeSet::new();
        if self.random.chance(500) {
            return absent;
        }
        for id in system.cluster().members().keys() {
            let extended = absent.iter().copied().chain([*id]).collect();
            if self.random.chance(500) && tolerates(system, &extended) {
                absent = extended;
            }
        }
        absent
    }

    // --- operator requests ---------------------------------------------------------------------

    /// Asks the leader to hand over to `target`, or preferably to a member that is receiving a snapshot. A paused
    /// leader is not asked.
    fn transfer_leadership<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, target: NodeId) {
        let Some(at) = system.cluster().leader() else { return };
        if self.pause_end_ms(at).is_some() {
            return;
        }
        system.coverage.fault(Fault::Transfer);

        // A voter that is receiving a snapshot is an interesting target: it campaigns as soon as it has caught up.
        let prefers_lagging = self.random.chance(900);
        let lagging = receiver_of_snapshot(system).filter(|_| prefers_lagging);
        let to = lagging.unwrap_or(target);

        // A paused target may time out and campaign before it receives the instruction to do so.
        if to != at && self.random.chance(250) {
            self.pause(system, to);
        }
        self.act(system, Action::Transfer { at, to });
    }

    fn compact<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>, id: NodeId) {
        if self.pause_end_ms(id).is_none() {
            system.coverage.fault(Fault::Compaction);
            self.act(system, Action::Compact(id));
        }
    }

    /// Requests a membership change at the leader, or at `target` if there is no leader.
    fn change_members<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        fault: NemesisFault,
        target: NodeId,
    ) {
        let leader = system.cluster().leader();
        let at = leader.unwrap_or(target);
        if self.pause_end_ms(at).is_some() {
            return;
        }
        let Some(replica) = system.cluster().replica(at) else { return };
        let configuration = replica.node().configuration().clone();

        let changes = match fault {
            NemesisFault::AddLearner => Vec::from_iter(self.new_member(system, &configuration)),
            NemesisFault::Promote => {
                Vec::from_iter(configuration.learners.first().copied().map(MemberChange::Promote))
            }
            NemesisFault::Demote => Vec::from([MemberChange::AddLearner(target)]),
            NemesisFault::Remove => Vec::from([MemberChange::Remove(target)]),
            NemesisFault::RemoveLeader => Vec::from_iter(leader.map(MemberChange::Remove)),
            _ => self.several_changes(system, &configuration),
        };
        // No protocol can make progress once most voters have lost their disks, so the operator avoids that.
        if changes.is_empty() || !keeps_intact_majority(system, &configuration, &changes) {
            return;
        }

        system.coverage.fault(match fault {
            NemesisFault::AddLearner => Fault::LearnerAdded,
            NemesisFault::Promote => Fault::Promotion,
            NemesisFault::Demote => Fault::Demotion,
            NemesisFault::Remove => Fault::Removal,
            NemesisFault::RemoveLeader => Fault::LeaderRemoval,
            _ => Fault::JointChange,
        });
        self.act(system, Action::ChangeMembers { at, changes });
    }

    /// Returns changes that add a learner, remove a random member and promote the remaining old learners.
    fn several_changes<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        configuration: &Configuration,
    ) -> Vec<MemberChange> {
        let mut changes = Vec::from_iter(self.new_member(system, configuration));
        changes.extend(configuration.learners.iter().copied().map(MemberChange::Promote));

        let members: Vec<NodeId> = configuration.members().collect();
        if members.is_empty() {
            // The request would go to a new member that has not received a configuration yet.
            return Vec::new();
        }
        let removed = *self.random.pick(&members);
        changes.retain(|change| *change != MemberChange::Promote(removed));
        changes.push(MemberChange::Remove(removed));
        changes
    }

    /// Starts a member with an empty disk, and returns the change that adds it as a learner. Returns `None` if the
    /// simulation already has too many members.
    fn new_member<P: Policies, K: kv::Rules>(
        &mut self,
        system: &mut System<P, K>,
        configuration: &Configuration,
    ) -> Option<MemberChange> {
        // Reuse a member that was started earlier but never added.
        let members = system.cluster().members();
        let waiting = members.iter().find(|(id, member)| {
            member.replica().is_some() && !configuration.contains(**id) && has_applied_nothing(member)
        });
        if let Some((id, _)) = waiting {
            return Some(MemberChange::AddLearner(*id));
        }
        if members.len() as u64 > MEMBERS_MAX {
            return None;
        }

        let id = NodeId(self.next_member);
        self.next_member += 1;
        self.act(system, Action::Join(id));
        Some(MemberChange::AddLearner(id))
    }

    /// Asks the leader to remove the members that lost their disk. It repeats while there are any, and throughout a
    /// recovery phase, where it also unblocks the clients of removed members.
    pub(super) fn repair<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) {
        if let Some(leader) = system.cluster().leader().and_then(|id| system.cluster().replica(id)) {
            let at = leader.node().id();
            let configuration = leader.node().configuration();
            let lost = lost_members(system).filter(|id| configuration.contains(*id));
            let changes: Vec<MemberChange> = lost.map(MemberChange::Remove).collect();
            if !changes.is_empty() {
                self.act(system, Action::ChangeMembers { at, changes });
            }
        }

        let is_recovering = self.phase != Phase::Faults;
        if is_recovering {
            self.cancel_requests_at_orphans(system);
        }
        if is_recovering || lost_members(system).next().is_some() {
            self.after(ELECTION_TIMEOUT_MS, Event::Repair);
        }
    }

    /// Finds the orphans: running members that have been removed, but do not know that their removal has committed.
    pub(super) fn find_orphans<P: Policies, K: kv::Rules>(system: &System<P, K>) -> BTreeSet<NodeId> {
        let committed = committed_configuration(system);
        let removed = system.cluster().nodes().filter(|node| !committed.contains(node.id()));
        let unaware = removed.filter(|node| {
            let (since, own) = node.log().configuration();
            own.contains(node.id()) || since > node.commit_index()
        });
        unaware.map(Node::id).collect()
    }

    /// Times out the clients whose requests wait at an orphan, whether they were sent or forwarded there.
    ///
    /// This is the only client timeout during recovery. No leader contacts an orphan, so it never learns the outcome of
    /// its requests. A member must be an orphan at two checks in a row, an election timeout apart, because news of its
    /// removal may still be in flight at the first.
    fn cancel_requests_at_orphans<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) {
        let previous = core::mem::replace(&mut self.orphans, Schedule::find_orphans(system));
        let orphans: BTreeSet<NodeId> = self.orphans.intersection(&previous).copied().collect();

        let waits_at_orphan = |client: &Client| {
            let current = client.current.iter().flat_map(|current| &current.attempts);
            current.chain(&client.stale_attempts).any(|(request, origin)| {
                orphans.contains(origin)
                    || orphans.iter().any(|id| system.cluster().is_waiting(*id, *origin, *request))
            })
        };
        let clients: Vec<usize> = (0..system.clients().len())
            .filter(|number| waits_at_orphan(&system.clients()[*number]))
            .collect();
        for number in clients {
            self.act(system, Action::GiveUp { client: number as ClientNumber });
        }
    }

    /// Stops and deletes the removed members at the end of a round. A member whose removal has not committed stays,
    /// because a majority of the committed configuration may depend on it.
    pub(super) fn retire_removed_members<P: Policies, K: kv::Rules>(&mut self, system: &mut System<P, K>) {
        let Some(leader) = system.cluster().leader().and_then(|id| system.cluster().replica(id)) else {
            return;
        };
        let active = [committed_configuration(system), leader.node().configuration()];
        let ids = system.cluster().members().keys().copied();
        let removed: Vec<NodeId> =
            ids.filter(|id| !active.iter().any(|configuration| configuration.contains(*id))).collect();

        for id in removed {
            if system.cluster().replica(id).is_some() {
                self.act(system, Action::Crash { id, keep: 0 });
            }
            self.act(system, Action::Retire(id));
            self.absent.remove(&id);
        }
    }
}

/// A voter to which the leader is sending a snapshot.
fn receiver_of_snapshot<P: Policies, K: kv::Rules>(system: &System<P, K>) -> Option<NodeId> {
    let node = system.cluster().replica(system.cluster().leader()?)?.node();
    let receiver = node.progress()?.iter().find(|(id, progress)| {
        matches!(progress.flow, Flow::Snapshot { .. }) && node.configuration().voters.contains(id)
    });
    receiver.map(|(id, _)| *id)
}

fn has_applied_nothing<P: Policies, K: kv::Rules>(member: &Member<StoreOf<K>, P>) -> bool {
    member.machine().applied().index.0 == 0
}

/// Whether a majority of the voters after `changes` still have their disks. Changes that leave no voter pass too.
fn keeps_intact_majority<P: Policies, K: kv::Rules>(
    system: &System<P, K>,
    configuration: &Configuration,
    changes: &[MemberChange],
) -> bool {
    let mut voters = configuration.voters.clone();
    for change in changes {
        match change {
            MemberChange::Promote(id) => voters.insert(*id),
            MemberChange::AddLearner(id) | MemberChange::Remove(id) => voters.remove(id),
        };
    }
    let lost = lost_members(system).filter(|id| voters.contains(id)).count();
    voters.is_empty() || voters.len() - lost > voters.len() / 2
}
