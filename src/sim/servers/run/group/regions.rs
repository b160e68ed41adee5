//! The part of a run that has regions and lease reads. All clocks advance together here, each at a limit of the drift
//! that lease reads allow.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::Group;
use crate::core::apply::Flushable;
use crate::core::host::{CLOCK_DRIFT_PERCENT, Rules};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::run::plan::{Feature, REGIONS_MAX, TIMEOUTS};
use crate::sim::servers::{Action, Call, Interval, Situation};

/// The values of `read-lease`, in milliseconds. The last two outlast an election.
const READ_LEASES: [u32; 4] = [0, 300, 1000, 1500];

/// After this many heartbeat intervals the longest lease has ended on every clock.
const LEASE_HEARTBEATS: u64 = 20;

/// For how many heartbeat intervals the leader may stay outside its region. This exceeds the longest cool-down.
const MOVE_HEARTBEATS_MAX: u64 = 1500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A region is cut off from the others, or connected again.
    CutRegion,
    /// Each member that believes it leads gets a read.
    ReadAtLeaders,
    /// The leader stops while the others go on. Its first input afterwards is a read.
    PauseLeader,
    SetLease,
    SetRegion,
}

/// Each event with its highest rate, per thousand turns.
pub(super) const RATES: [(Event, u64); 5] = [
    (Event::CutRegion, 10),
    (Event::ReadAtLeaders, 100),
    (Event::PauseLeader, 10),
    (Event::SetLease, 12),
    (Event::SetRegion, 3),
];

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Lets real time pass if the clocks advance together. Returns whether they do.
    pub(super) fn pass_together(&mut self, real: Duration) -> bool {
        if self.has(Feature::LeaseReads) {
            self.perform(Action::Pass(Interval::new(real, CLOCK_DRIFT_PERCENT, self.fast_clocks)));
        }
        self.has(Feature::LeaseReads)
    }

    /// Draws a round's settings. A cluster at level 1 refuses them.
    pub(super) fn enable_regions(&mut self) {
        let lease = *self.random.pick(&READ_LEASES[1..]);
        let region = self.random.chance(500).then(|| self.random.below(REGIONS_MAX));
        self.configure_regions(lease, region);
    }

    fn configure_regions(&mut self, lease: u32, region: Option<u64>) {
        self.await_quiescence(0);
        self.preferred_region = region.filter(|_| self.has_history());
        for call in [Call::ReadLease(lease), Call::LeaderRegion(region)] {
            if let Some(leader) = self.cluster.leader() {
                self.call(leader, call);
            }
            self.drain();
        }
    }

    /// Injects an event that concerns regions or read leases.
    pub(super) fn disturb_regions(&mut self, event: Event) {
        let members: Vec<NodeId> = self.cluster.members().collect();
        let Some(id) = self.pick(&members) else { return };
        match event {
            Event::CutRegion => {
                let is_cut = self.random.chance(500);
                let (inside, outside): (Vec<_>, Vec<_>) =
                    members.iter().partition(|other| self.cluster.region(**other) == self.cluster.region(id));
                self.cut_between(&inside, &outside, is_cut);
                if is_cut {
                    self.count(Situation::RegionCut);
                }
            }
            Event::ReadAtLeaders => {
                for id in members {
                    if self.cluster.host(id).is_some_and(|host| host.replica().node().is_leader()) {
                        self.call(id, Call::Read);
                    }
                }
            }
            Event::PauseLeader => self.pause_leader(members),
            Event::SetLease => {
                let lease = *self.random.pick(&READ_LEASES);
                // A leader has a lease only while clients read.
                self.call(id, Call::Read);
                self.call(id, Call::ReadLease(lease));
                self.strike();
            }
            Event::SetRegion => {
                let region = self.random.chance(700).then(|| self.random.below(REGIONS_MAX));
                // The request may fail, so the recovery cannot expect either region.
                self.preferred_region = None;
                self.call(id, Call::LeaderRegion(region));
                self.strike();
            }
        }
    }

    /// Pauses the leader for up to the longest lease, and then sends it a read. It must not serve that read from a
    /// lease that has ended.
    pub(super) fn pause_leader(&mut self, mut others: Vec<NodeId>) {
        let Some(leader) = self.cluster.leader() else { return };
        others.retain(|id| *id != leader);

        // A leader keeps a lease only while clients read.
        self.call(leader, Call::Read);
        self.drain();
        self.cut_between(&[leader], &others, true);
        for _ in 0..self.random.between(1, LEASE_HEARTBEATS) {
            self.pass_together(TIMEOUTS.heartbeat);
            for id in &others {
                self.start(*id);
                self.perform(Action::Elapse(*id, Duration::ZERO));
                self.drain();
            }
        }
        if self.cluster.leader() != Some(leader) {
            self.count(Situation::ReadAtDeposedLeader);
        }
        self.call(leader, Call::Read);
        self.cut_between(&[leader], &others, false);
    }

    /// Requires the leader of a healthy cluster to reach the preferred region. Then turns both settings off, because
    /// the other checks of liveness allow no time for a transfer or a lease.
    pub(super) fn probe_regions(&mut self) {
        let mut waited = 0;
        while let Some(region) =
            self.preferred_region.filter(|region| self.should_move_to(*region) && !self.journal.has_failed())
        {
            if waited == MOVE_HEARTBEATS_MAX {
                return self.fail_progress(format!("the leader does not move to region {region}"));
            }
            self.pass(TIMEOUTS.heartbeat);
            waited += 1;
        }
        self.configure_regions(0, None);
        self.await_quiescence(LEASE_HEARTBEATS);
    }

    /// Whether the leader is outside a region that has a running voter.
    fn should_move_to(&self, region: u64) -> bool {
        let is_there = |id: NodeId| self.cluster.region(id) == Some(region);
        let voters = self.configuration().unwrap_or_default().voters;
        !self.cluster.leader().is_some_and(is_there)
            && self.cluster.configured().any(|id| voters.contains(&id) && is_there(id))
    }
}
