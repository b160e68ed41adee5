//! The bounds within which stateright exhausts the actor model.
//!
//! *Budgets* say how often an action may happen on one path, and make the state space finite. *Restrictions* say where
//! and when it may happen, and make the space small. *Witnesses* are situations that some path must reach, which shows
//! that the bounds have not excluded what a configuration is for.

use dkv::raft::{Limits, Timer};
use dkv::replica::Rules;

use super::witnesses::Witness;
use super::{Actors, Budgets, Process, SystemState, Value};

/// Limits on where and when partitions and timeouts happen, and the budget for crashes. They keep the state space small
/// enough to exhaust. Proposals, deliveries, heals and restarts are never restricted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Restrictions {
    /// The member that each partition cuts off, in order. A partition beyond this list may cut off any member.
    pub(crate) partitioned: &'static [usize],
    /// Whether partitions begin only while no packet is in flight.
    pub(crate) idle_partitions: bool,
    /// Whether elections start only while a member is cut off or after a crash, and not at the cut-off member.
    pub(crate) elections_after_faults: bool,
    /// The timers that fire only while no packet is in flight.
    pub(crate) idle_timers: &'static [Timer],
    /// How many crashes may happen on one path.
    pub(crate) crashes: u8,
}

impl Restrictions {
    pub(crate) const NONE: Restrictions = Restrictions {
        partitioned: &[],
        idle_partitions: false,
        elections_after_faults: false,
        idle_timers: &[],
        crashes: 0,
    };

    /// Whether a partition may cut off the actor `id` now.
    pub(super) fn allow_partition<P: Process>(&self, state: &SystemState<P>, id: usize) -> bool {
        if self.idle_partitions && !state.links().is_empty() {
            return false;
        }

        let scripted = self.partitioned.get(usize::from(state.history.spent.partitions));
        scripted.is_none_or(|next| *next == id)
    }

    /// Whether `timer` may fire at the actor `id` now.
    pub(super) fn allow_timeout<P: Process>(&self, state: &SystemState<P>, id: usize, timer: Timer) -> bool {
        // A timer that races with every packet in flight multiplies the interleavings.
        if self.idle_timers.contains(&timer) && !state.links().is_empty() {
            return false;
        }
        if !self.elections_after_faults || timer == Timer::Heartbeat {
            return true;
        }

        // Save the election for a cluster with a fault, and for a member that can reach voters.
        let has_fault = state.crashes > 0 || state.cut_off().next().is_some();
        has_fault && !state.is_cut_off(id)
    }
}

/// One configuration of the actor model: its size, budgets, restrictions and required witnesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) members: usize,
    pub(crate) proposals: u8,
    pub(crate) partitions: u8,
    pub(crate) elections: u8,
    pub(crate) heartbeats: u8,
    pub(crate) restrictions: Restrictions,
    pub(crate) witnesses: &'static [Witness],
}

impl Bounds {
    /// Builds the model. As in [`Actors::new`], it keeps the injected bug that is active in this thread.
    pub(crate) fn model<R: Rules + Value>(&self) -> Actors<R> {
        let budgets = Budgets::of(self.proposals, self.partitions, self.elections, self.heartbeats);
        let model = Actors::new(self.members, Limits::default(), budgets);
        let witnesses = self.witnesses.iter().map(|witness| witness.condition()).collect();
        Actors { restrictions: self.restrictions, witnesses, ..model }
    }
}

impl Budgets {
    /// Budgets for the given numbers of events. Each election gets two timeouts: the candidate's `Election` timer, and
    /// the `LeaderFresh` timer of one voter, which ignores candidates until that timer fires.
    pub(crate) fn of(proposals: u8, partitions: u8, elections: u8, heartbeats: u8) -> Budgets {
        let mut timers = [0; Timer::ALL.len()];
        timers[Timer::Election as usize] = elections;
        timers[Timer::LeaderFresh as usize] = elections;
        timers[Timer::Heartbeat as usize] = heartbeats;
        Budgets { proposals, partitions, timers }
    }
}

/// The witnesses of a model without restrictions. The last two need an election.
pub(super) const UNRESTRICTED: [Witness; 4] = [
    Witness::CommitsWhileOneIsCutOff,
    Witness::HealedWithEqualLogs,
    Witness::TwoTermsLeadAtOnce,
    Witness::OldTailIsReplaced,
];

/// Three replicas and two proposals. The leader is cut off, and the others elect a new one.
pub(crate) const CONFLICT: Bounds = Bounds {
    members: 3,
    proposals: 2,
    partitions: 1,
    elections: 1,
    heartbeats: 1,
    restrictions: Restrictions {
        partitioned: &[0],
        elections_after_faults: true,
        idle_timers: &Timer::ALL,
        ..Restrictions::NONE
    },
    witnesses: &[
        Witness::TwoTermsLeadAtOnce,
        Witness::CutOffLeaderConflictsWithCommit,
        Witness::OverwrittenAndNewCommitSurvives,
        Witness::OverwrittenAndOldCommitSurvives,
    ],
};

/// [`CONFLICT`] with two partitions of any members, and with elections that race with the packets in flight.
pub(crate) const CONFLICT_WIDE: Bounds = Bounds {
    partitions: 2,
    restrictions: Restrictions {
        partitioned: &[],
        idle_timers: &[Timer::Heartbeat],
        ..CONFLICT.restrictions
    },
    ..CONFLICT
};

/// Five replicas under one leader. Up to three followers are cut off, one after another: the third partition takes the
/// leader's quorum. The followers are interchangeable, so one fixed order is enough.
pub(crate) const FIVE_WIDE: Bounds = Bounds {
    members: 5,
    proposals: 1,
    partitions: 3,
    elections: 0,
    heartbeats: 1,
    restrictions: Restrictions { partitioned: &[4, 3, 2], idle_timers: &Timer::ALL, ..Restrictions::NONE },
    witnesses: &[
        Witness::ThreeOfFiveCommit,
        Witness::TwoOfFiveDoNotCommit,
        Witness::CutOffFollowersStayAtZero,
        Witness::FollowersBehindAtHeal,
        Witness::AllConvergeAfterHeal,
    ],
};

/// [`FIVE_WIDE`], but a partition begins only while no packet is in flight.
pub(crate) const FIVE: Bounds =
    Bounds { restrictions: Restrictions { idle_partitions: true, ..FIVE_WIDE.restrictions }, ..FIVE_WIDE };

/// Three proposals, one partition of any member, and a leader change.
pub(crate) const THREE_PROPOSALS: Bounds = Bounds { proposals: 3, partitions: 1, ..CONFLICT_WIDE };

/// Three proposals, of which some are committed before the leader is cut off.
pub(crate) const THREE_QUICK: Bounds = Bounds {
    proposals: 3,
    restrictions: Restrictions { idle_partitions: true, ..CONFLICT.restrictions },
    ..CONFLICT
};

/// [`CONFLICT`], and any one member crashes and restarts.
pub(crate) const CRASH: Bounds = Bounds {
    restrictions: Restrictions { crashes: 1, ..CONFLICT.restrictions },
    witnesses: &[Witness::CommitSurvivesLeaderCrash, Witness::RestartedMemberCatchesUp],
    ..CONFLICT
};

/// One proposal and one crash, without a partition.
pub(crate) const CRASH_QUICK: Bounds = Bounds { proposals: 1, partitions: 0, ..CRASH };

/// Three replicas with one proposal and one election, and no restrictions.
pub(crate) const fn unrestricted(partitions: u8, heartbeats: u8) -> Bounds {
    Bounds {
        proposals: 1,
        partitions,
        heartbeats,
        restrictions: Restrictions::NONE,
        witnesses: &UNRESTRICTED,
        ..CONFLICT
    }
}
