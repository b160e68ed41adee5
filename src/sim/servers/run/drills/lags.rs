//! Drills in which one voter is much slower than the others. Its lag must have a bound, and it must not stop the writes.

use alloc::vec::Vec;

use super::floods::Polite;
use super::paced::{ELECTION, LARGE_BYTES, Paced, SECOND};
use super::{Drill, Result};
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::host::lanes::Lane;
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::Call;

/// The two shares of a link, in bytes per tick. A large write takes three and a half seconds on the small one.
const LARGE_SHARE: u64 = 300;
const SMALL_SHARE: u64 = 16;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Paced<'_, E, H, M> {
    /// The voters beside the leader.
    fn followers(&self, leader: NodeId) -> Vec<NodeId> {
        self.drill.voters.iter().copied().filter(|id| *id != leader).collect()
    }
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// Just enough followers for a quorum have the large share of the leader's link. Then one of them swaps with a slow
    /// one, which the quorum needs from then on.
    pub(super) fn share_link_unevenly(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let leader = paced.drill.leader()?;
        let mut followers = paced.followers(leader);
        let needed = paced.drill.voters.len() / 2;
        if followers.len() > needed + 1 && paced.add_second_fault(followers[followers.len() - 1])? {
            followers.pop();
        }
        let lease = paced.drill.grant(60)?;
        let term = paced.term();
        for (rank, id) in followers.iter().enumerate() {
            paced.network.rates.insert((leader, *id), if rank < needed { LARGE_SHARE } else { SMALL_SHARE });
        }
        let fast = followers[0];
        let slow = followers[needed];

        let other = *paced.drill.random.pick(&[leader, fast]);
        let mut flood = paced.begin_bulk_writes(&[leader, leader, other]);
        let mut renewals = Polite::new(leader, Call::Renew(lease), SECOND);
        let mut reads = Polite::new(slow, Call::Read, 5 * SECOND);
        let committed_before = paced.drill.node(leader)?.commit_index();
        let swap_at = paced.drill.random.between(10 * SECOND, 14 * SECOND);
        for tick in 0..swap_at + 5 * SECOND {
            if tick == swap_at {
                paced.network.rates.insert((leader, fast), SMALL_SHARE);
                paced.network.rates.insert((leader, slow), LARGE_SHARE);
            }
            // A client that renewed without a pause would fill the small share by itself.
            if tick % (SECOND / 2) == 0 {
                paced.continue_client(&mut renewals)?;
            }
            paced.continue_client(&mut reads)?;
            paced.continue_flood(&mut flood);
            paced.tick();
        }
        let written_bytes = paced.drill.log_bytes(leader, committed_before)?;
        require!(written_bytes >= 3 * LARGE_BYTES, "{slow} lets only {written_bytes} bytes be written");
        paced.expect_elections(term, 0)
    }

    /// A voter's disk hangs or takes seconds, or its link carries almost nothing. That costs large writes one pause.
    pub(super) fn write_past_slow_voter(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let (leader, slow) = paced.drill.leader_and_follower()?;
        let pause = if paced.drill.random.chance(600) {
            let sync = *paced.drill.random.pick(&[2 * SECOND, 1000 * SECOND]);
            paced.slow_disks.insert(slow, sync);
            ELECTION
        } else {
            paced.network.rates.insert((leader, slow), 4);
            5 * ELECTION
        };

        let writers = Vec::from_iter(paced.drill.voters.iter().copied().filter(|id| *id != slow));
        let began = paced.now;
        let count = 5 * SECOND;
        for _ in 0..count {
            let at = *paced.drill.random.pick(&writers);
            paced.retry(at, Call::Fill(LARGE_BYTES), pause + 3)?;
            paced.tick();
        }
        let waited = paced.now - began - count;
        require!(waited <= pause + 3, "{slow} holds up the writes for {waited} ticks");
        Ok(())
    }

    /// A follower returns far behind, and its connection takes almost all of the leader's link. A write waits only for
    /// the part of the catch-up that is already on its way.
    pub(super) fn commit_beside_catch_up(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let (leader, late) = paced.drill.leader_and_follower()?;
        paced.drill.isolate(late, true);
        for _ in 0..60 {
            paced.retry(leader, Call::Fill(LARGE_BYTES), ELECTION + 3)?;
        }
        paced.holds_within(2 * ELECTION + 1, |_| false);
        paced.drill.isolate(late, false);
        paced.network.rates.insert((leader, late), 400);
        paced.holds_within(ELECTION / 2, |_| false);

        let write = paced.drill.send(leader, Call::Fill(LARGE_BYTES));
        for _ in 0..3 * SECOND {
            let mut catch_up = paced.drill.cluster.queued((leader, late));
            let is_hogged =
                catch_up.any(|(lane, size_bytes)| lane == Lane::Entries && size_bytes >= LARGE_BYTES);
            drop(catch_up);
            for id in paced.followers(leader).into_iter().filter(|id| *id != late) {
                paced.network.rates.insert((leader, id), if is_hogged { 10 } else { 400 });
            }
            paced.tick();
        }
        let outcome = paced.drill.outcomes.get(&write);
        require!(
            outcome.is_some_and(|it| it.is_ok()),
            "a write ends with {outcome:?} while {late} catches up"
        );
        paced.retry(late, Call::Read, 15 * SECOND)
    }
}
