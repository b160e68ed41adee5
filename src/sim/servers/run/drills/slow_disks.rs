//! Drills with slow disks. The cluster must be slow and serve, and must not take slow for dead.

use super::paced::{ELECTION, Paced, SECOND};
use super::{Drill, Result};
use crate::core::apply::Flushable;
use crate::core::host::{Rules, Thread};
use crate::core::state_machine;
use crate::sim::servers::obligations::Alert;
use crate::sim::servers::{Action, Call};

/// The usual times of a sync: below the election timeout, above it, and above the limit of a stall.
const SYNCS: [u64; 4] = [SECOND / 2, 6 * SECOND / 5, 23 * SECOND / 10, 3 * SECOND];

/// How long a write may take while syncs take about `sync`. It may meet a running sync on the leader and on its member.
fn write_bound(sync: u64) -> u64 {
    4 * sync + 4
}

/// The same across two rounds of an election.
fn failover_bound(sync: u64) -> u64 {
    8 * ELECTION + 10 * sync
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// While all disks are slow, the leader stays and every write succeeds. A stall is reported only until the members
    /// know their disks.
    pub(super) fn slow_down_all_disks(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let sync = *paced.drill.random.pick(&SYNCS);
        paced.slow_disks = paced.drill.voters.iter().map(|id| (*id, sync)).collect();
        let term = paced.term();
        for _ in 0..3 {
            let at = paced.drill.any_voter();
            paced.retry(at, Call::Write, write_bound(sync))?;
        }

        let leader = paced.drill.leader()?;
        paced.drill.send(leader, Call::Write);
        let is_stalled = |drill: &Self| drill.cluster.has_alert(leader, Alert::Stall(Thread::Log));
        require!(!paced.holds_within(2 * sync, is_stalled), "{leader} reports its usual sync as a stall");
        paced.expect_elections(term, 0)
    }

    /// The leader dies while the disks are slow. An election takes one round if the members know that of each other.
    pub(super) fn elect_on_slow_disks(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let sync = *paced.drill.random.pick(&SYNCS);
        let (leader, at) = paced.drill.leader_and_follower()?;
        paced.slow_disks = paced.drill.voters.iter().map(|id| (*id, sync)).collect();

        let rounds = match paced.drill.random.below(3) {
            // Each member has timed a sync.
            0 => {
                paced.retry(at, Call::Write, write_bound(sync))?;
                paced.holds_within(2 * sync, |_| false);
                Some(1)
            }
            // One member is fast, and learns only from late votes that the others are not. A slow winner also resigns
            // to it, which is a second failover. Only the time has a bound.
            1 => {
                paced.slow_disks.remove(&at);
                None
            }
            // The disks became slow while the cluster was idle. Of more than two members, several become candidates.
            _ if paced.drill.voters.len() == 3 => Some(1),
            _ => Some(2),
        };
        let term = paced.term();
        paced.drill.perform(Action::Crash(leader, usize::MAX));
        let failovers = if rounds.is_some() { 1 } else { 2 };
        paced.retry(at, Call::Write, failovers * failover_bound(sync))?;
        rounds.map_or(Ok(()), |rounds| paced.expect_elections(term, rounds))
    }

    /// If only the leader's disk hangs, another voter leads as soon as that counts as a stall.
    pub(super) fn hang_disk_of_leader(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let (leader, at) = paced.drill.leader_and_follower()?;
        let term = paced.term();
        paced.slow_disks.insert(leader, 100 * SECOND);
        paced.drill.send(at, Call::Write);
        let has_successor = |drill: &Self| drill.leader().is_ok_and(|id| id != leader);
        require!(paced.holds_within(2 * ELECTION + 2, has_successor), "{leader} leads with a hung disk");
        paced.retry(at, Call::Write, 0)?;
        paced.expect_elections(term, 1)
    }

    /// A client renews a short lease at a follower whose disk is slower than that. No renewal waits for that disk, and the
    /// lease ends only when the client stops.
    pub(super) fn renew_at_slow_follower(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let (leader, at) = paced.drill.leader_and_follower()?;
        paced.slow_disks.insert(at, 3 * SECOND);
        let lease = paced.drill.send(leader, Call::Grant(2));
        let has_ended = |drill: &Self| drill.cluster.leases().count() == 0;
        require!(paced.outcome(lease)?.is_ok(), "{leader} grants no lease");

        for _ in 0..5 {
            let renewal = paced.drill.renew(at, lease);
            let is_renewed =
                |drill: &Self| drill.outcomes.get(&renewal).is_some_and(|outcome| outcome.is_ok());
            require!(
                paced.holds_within(ELECTION / 4 + 1, is_renewed),
                "a renewal waits for the disk of {at}"
            );
            // etcd's clients wait for a third of the time to live.
            require!(
                !paced.holds_within(2 * SECOND / 3, has_ended),
                "a lease ends while its client renews it"
            );
        }
        require!(paced.holds_within(2 * SECOND, has_ended), "a lease outlasts its client");
        Ok(())
    }
}
