//! Decides when a start has succeeded, without I/O.
//!
//! A rolling restart stops the next member as soon as this one reports success. So a member that could serve must do so
//! first. A member that cannot, because too few of the others run, must not wait: the operator starts those next.

use std::collections::BTreeMap;

use crate::core::raft::quorum::is_quorum;
use crate::core::raft::{Configuration, NodeId, Raft};
use crate::server::node::transport::presence::Presence;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// The start has succeeded, and the member serves.
    Serves,
    /// The start has succeeded, and the member can serve once more members run.
    AwaitsOthers,
    /// The start has not succeeded so far.
    Pending,
}

/// A Raft group of which the member has a replica.
#[derive(Clone, Debug)]
pub(super) struct Group {
    /// Whether a linearizable read has just succeeded.
    pub(super) serves: bool,
    pub(super) has_leader: bool,
    pub(super) configuration: Configuration,
}

/// One start of a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    /// Whether the member has served since the operator last stopped it, or since the machine started.
    pub(super) is_restart: bool,
}

impl Start {
    /// The readiness of a member that waits for these seeds.
    pub(super) fn among_seeds(self, seeds: &[Presence]) -> Readiness {
        let is_missing = |seed: &Presence| *seed != Presence::Seed;
        // If a seed runs a cluster, this member should join it. If all seeds wait, they should agree.
        if seeds.iter().any(is_missing) && !seeds.iter().any(|seed| self.may_vote(seed)) {
            Readiness::AwaitsOthers
        } else {
            Readiness::Pending
        }
    }

    /// The readiness of the member `own` once it has loaded its store.
    pub(super) fn in_cluster(
        self,
        own: NodeId,
        groups: &[Group],
        peers: &BTreeMap<NodeId, Presence>,
    ) -> Readiness {
        // The member's own vote counts, so one of two members waits while the other runs.
        let runs = |member| member == own || peers.get(&member).is_none_or(|peer| self.may_vote(peer));
        let could_serve = |group: &Group| {
            // A new member has no configuration yet, and a running cluster has just added it.
            let is_new = group.configuration.voters.is_empty();
            group.has_leader || is_new || is_quorum::<Raft>(&group.configuration, runs)
        };
        if groups.iter().all(|group| group.serves) {
            Readiness::Serves
        } else if groups.iter().any(|group| !group.serves && could_serve(group)) {
            Readiness::Pending
        } else {
            Readiness::AwaitsOthers
        }
    }

    /// Whether the process at a peer address may be a running member.
    fn may_vote(self, peer: &Presence) -> bool {
        match peer {
            // If the clusters differ, this member may be the one with the wrong directory.
            Presence::Member(_) | Presence::Blocked(_) => true,
            Presence::Seed | Presence::Stopped => false,
            // A firewall looks like a machine that is off. At a restart, the cluster was running before.
            Presence::Silent(_) => self.is_restart,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Readiness::{AwaitsOthers, Pending, Serves};
    use super::*;

    const FIRST: Start = Start { is_restart: false };
    const RESTART: Start = Start { is_restart: true };
    const RUNS: Presence = Presence::Member(1);
    const STOPPED: Presence = Presence::Stopped;
    const BLOCKED: Presence = Presence::Blocked(String::new());
    const SILENT: Presence = Presence::Silent(String::new());

    fn waiting(voters: impl IntoIterator<Item = u64>) -> Group {
        let configuration = Configuration::of_voters(voters.into_iter().map(NodeId));
        Group { serves: false, has_leader: false, configuration }
    }

    /// The readiness of member 1, whose peers have the next ids.
    fn decide(start: Start, groups: &[Group], peers: &[Presence]) -> Readiness {
        start.in_cluster(NodeId(1), groups, &(2..).map(NodeId).zip(peers.iter().cloned()).collect())
    }

    #[test]
    fn a_member_must_serve_if_it_makes_a_quorum_with_those_that_run() {
        for size in 1..=7 {
            for running in 0..size {
                for presence in [RUNS, BLOCKED] {
                    let mut peers = vec![presence; running];
                    peers.resize(size - 1, STOPPED);
                    let expected = if 2 * (running + 1) > size { Pending } else { AwaitsOthers };
                    for start in [FIRST, RESTART] {
                        assert_eq!(decide(start, &[waiting(1..=size as u64)], &peers), expected, "{peers:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn silence_excuses_a_first_start_but_no_restart() {
        assert_eq!(decide(FIRST, &[waiting(1..=3)], &[SILENT, SILENT]), AwaitsOthers);
        assert_eq!(decide(RESTART, &[waiting(1..=3)], &[SILENT, SILENT]), Pending);
        let follower = Group { has_leader: true, ..waiting(1..=3) };
        assert_eq!(decide(FIRST, &[follower], &[SILENT, SILENT]), Pending);
    }

    #[test]
    fn a_learner_has_no_vote_and_a_new_member_no_excuse() {
        assert_eq!(decide(FIRST, &[waiting(2..=4)], &[RUNS, STOPPED, STOPPED]), AwaitsOthers);
        assert_eq!(decide(FIRST, &[waiting(2..=4)], &[RUNS, RUNS, STOPPED]), Pending);
        assert_eq!(decide(FIRST, &[waiting([])], &[]), Pending);
    }

    #[test]
    fn only_the_groups_that_can_have_a_quorum_must_serve() {
        let peers = [RUNS, RUNS, STOPPED, STOPPED];
        let meta = Group { serves: true, has_leader: true, ..waiting(1..=5) };
        assert_eq!(decide(FIRST, std::slice::from_ref(&meta), &peers), Serves);
        assert_eq!(decide(FIRST, &[meta.clone(), waiting([1, 4, 5])], &peers), AwaitsOthers);
        assert_eq!(decide(FIRST, &[meta, waiting([1, 4, 5]), waiting([1, 2, 5])], &peers), Pending);
    }

    #[test]
    fn a_seed_is_excused_only_while_others_are_missing() {
        assert_eq!(FIRST.among_seeds(&[Presence::Seed, STOPPED, SILENT]), AwaitsOthers);
        assert_eq!(RESTART.among_seeds(&[Presence::Seed, STOPPED, SILENT]), Pending);
        for other in [RUNS, BLOCKED] {
            assert_eq!(FIRST.among_seeds(&[Presence::Seed, STOPPED, other]), Pending);
        }
        assert_eq!(FIRST.among_seeds(&[Presence::Seed, Presence::Seed]), Pending);
    }
}
