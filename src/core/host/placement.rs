//! Decides by the members' regions where the leader should be, and which spare may replace a voter.
//!
//! A leader outside the [preferred region](crate::core::machine::Settings::leader_region) checks that region's voters once
//! per election timeout. A voter passes if it has answered since the previous check, and has what was committed then.
//! After [`STABLE_CHECKS`] passes in a row it gets the leadership. A transfer delays writes, so a cool-down follows
//! each attempt.
//!
//! Terms:
//!
//! * The *roster* is the configuration and the members' metadata as of the last applied entry.
//! * A *spare* is a learner that stands by to replace a dead voter.
//! * A *chore* is work that a leader does by itself, without a client's request.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;

use super::metadata::Roster;
use super::requests::{Caller, Operation};
use super::{Effect, Host, Output, Rules};
use crate::core::machine::Region;
use crate::core::raft::{Index, NodeId, Term};
use crate::core::replica;

const STABLE_CHECKS: u32 = 3;

/// The regions whose loss leaves no quorum, given the region of each voter. A voter without one is never lost.
pub fn critical_regions<T: Ord>(voters: impl IntoIterator<Item = Option<T>>) -> BTreeSet<T> {
    let mut counts = BTreeMap::new();
    for region in voters {
        *counts.entry(region).or_insert(0) += 1;
    }
    let total: usize = counts.values().sum();
    // A quorum is more than half of the voters, so losing exactly half is already too much.
    counts.into_iter().filter(|(_, count)| 2 * count >= total).filter_map(|(region, _)| region).collect()
}

/// Whether the cluster survives every loss of a region that it survives now, once `spare` votes in place of `dead`.
pub(super) fn keeps_placement(roster: &Roster, dead: NodeId, spare: NodeId) -> bool {
    let others = || roster.configuration.voters.iter().filter(|id| **id != dead).map(|id| roster.region(*id));
    let critical_with = |region| critical_regions(others().chain([region]));
    let before = critical_with(roster.region(dead));
    match (roster.region(dead), roster.region(spare)) {
        // A spare that names no region may be in any.
        (Some(_), None) => others().all(|region| critical_with(region).is_subset(&before)),
        (_, region) => critical_with(region).is_subset(&before),
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Placement {
    /// The latest check, while this member leads from outside the preferred region.
    check: Option<Check>,
    cools_until: Duration,
    /// The term of the latest attempt, and the number of attempts in it.
    attempts: (Term, u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Check {
    at: Duration,
    committed: Index,
    /// How many checks in a row each voter has passed.
    passes: BTreeMap<NodeId, u32>,
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Transfers leadership to the preferred region when that is due.
    pub(super) fn follow_leader_region(&mut self, out: &mut Output) {
        let now = self.now;
        let election = self.config.timeouts.election;
        let node = self.replica.node();
        let is_elsewhere =
            |region: &&Region| self.config.region.as_ref() != Some(region) && self.may_do_chores();
        let Some(region) = self.steward.settings.leader_region.as_ref().filter(is_elsewhere) else {
            self.placement.check = None;
            return;
        };

        let passes = match &self.placement.check {
            Some(previous) if now < previous.at + election => return,
            Some(previous) => self.check_voters(region, previous),
            // The first check only sets the time and the commit index that the second compares with.
            None => BTreeMap::new(),
        };
        let target = self.replica.heir(|id| passes.get(&id) == Some(&STABLE_CHECKS));
        let placement = &mut self.placement;
        placement.check = Some(Check { at: now, committed: node.commit_index(), passes });

        let Some(target) = target else { return };
        // A transfer delays writes. It must not come often, nor disturb a change of voters or another transfer.
        let is_busy = node.configuration().is_joint() || node.transferee().is_some();
        if now < placement.cools_until || is_busy {
            return;
        }

        // A transfer that succeeds ends the term, so all earlier attempts in this term have failed.
        let (term, attempts) = placement.attempts;
        let failures = if term == node.term() { attempts } else { 0 };
        placement.attempts = (node.term(), failures.saturating_add(1));
        placement.cools_until = now + H::leader_move_cool_down(election, failures);
        out.effects.push(Effect::MovingLeader(target));
        self.submit(Caller::Nobody, Operation::Transfer(target));
    }

    /// The peers in `region` that pass this check, each with its passes in a row. One that fails is left out, and
    /// starts over.
    fn check_voters(&self, region: &Region, previous: &Check) -> BTreeMap<NodeId, u32> {
        let passing = self.node().progress().into_iter().flatten().filter(|&(&id, progress)| {
            self.roster.region(id).as_deref() == Some(region.as_str())
                && self.heard.get(&id).is_some_and(|at| *at >= previous.at)
// Writes would wait while a target that lags catches up, and one with a full disk would decline.
                && H::may_get_leadership(progress.match_index, previous.committed)
                && !self.has_full_disk(id)
        });
        let passes = |id| previous.passes.get(id).map_or(1, |passes| STABLE_CHECKS.min(passes + 1));
        passing.map(|(id, _)| (*id, passes(id))).collect()
    }
}
