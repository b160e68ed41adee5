//! Drills in which packets pass between members, and yet some bytes do not. Writes must commit whenever a majority can
//! exchange entries.

use alloc::vec::Vec;

use super::paced::{ELECTION, LARGE_BYTES, Paced, REQUEST_TIMEOUT, SECOND};
use super::{Drill, Result};
use crate::core::apply::Flushable;
use crate::core::codec::limits::ENTRY_BYTES_MAX;
use crate::core::host::Rules;
use crate::core::host::lanes::Lane;
use crate::core::host::oversized::OVERSIZED;
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::cluster::links::Link;
use crate::sim::servers::{Action, Call, Situation};

/// How long it may take until a write commits. One attempt may time out while connections and the leader are replaced.
const RECOVERY: u64 = REQUEST_TIMEOUT + 5 * ELECTION;

/// A response with a value of this size takes the bulk lane.
const BULK_BYTES: u64 = (1 << 20) + 1;

/// How many terms the replacement of one leader may take.
const SPLIT_VOTES_MAX: u64 = 3;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Paced<'_, E, H, M> {
    /// Sometimes takes this voter out with a second fault: its disk hangs, or it tries to start from an old copy of its
    /// directory. Returns whether it did.
    pub(super) fn add_second_fault(&mut self, id: NodeId) -> Result<bool> {
        match self.drill.random.below(3) {
            0 => _ = self.slow_disks.insert(id, 1000 * SECOND),
            1 => {
                self.drill.perform(Action::Copy(id));
                self.retry(id, Call::Write, ELECTION)?;
                self.drill.perform(Action::Crash(id, usize::MAX));
                // The cluster checks that a peer refuses it.
                self.drill.perform(Action::StartFromCopy(id));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// The links from a member to all others.
    fn links_from(&self, id: NodeId) -> Vec<Link> {
        self.drill.cluster.members().filter(|peer| *peer != id).map(|peer| (id, peer)).collect()
    }

    /// Requires a large write to commit soon at each voter but one, and at once from then on.
    fn expect_commits(&mut self, except: Option<NodeId>) -> Result {
        let voters = Vec::from_iter(self.drill.voters.iter().copied().filter(|id| Some(*id) != except));
        for at in &voters {
            self.retry(*at, Call::Fill(LARGE_BYTES), RECOVERY)?;
        }
        let at = *self.drill.random.pick(&voters);
        self.retry(at, Call::Fill(LARGE_BYTES), ELECTION + 2)
    }

    /// Requires a follower to get a response over each lane, and every member to refuse what no packet can hold.
    fn expect_any_size(&mut self) -> Result {
        let (leader, follower) = self.drill.leader_and_follower()?;
        for value_bytes in [1, LARGE_BYTES, BULK_BYTES] {
            self.retry(leader, Call::Resize(value_bytes), ELECTION)?;
            self.retry(follower, Call::Swap, ELECTION)?;
        }
        let at = self.drill.any_voter();
        self.drill.expect(at, Call::Resize(ENTRY_BYTES_MAX as u64), 0, Err(OVERSIZED))?;
        self.retry(at, Call::Write, ELECTION)
    }

    /// Makes the dials of a member fail in both directions. The others must commit without it, and it must take part
    /// again once dials succeed.
    fn expect_return_from_outage(&mut self, id: NodeId) -> Result {
        for (from, to) in self.links_from(id) {
            self.block_dials((from, to));
            self.block_dials((to, from));
        }
        self.expect_commits(Some(id))?;
        // By now every lane of the member counts as blocked.
        self.holds_within(3 * ELECTION, |_| false);

        let term = self.term();
        self.network.undialable.clear();
        self.expect_commits(None)?;
        self.expect_elections(term, 0)
    }

    /// Repairs the paths of a member, and fills all other disks. It must take over, although it would decline a transfer.
    fn expect_last_resort(&mut self, id: NodeId) -> Result {
        self.network.narrow = None;
        self.holds_within(RECOVERY, |_| false);
        let leader = self.drill.leader()?;
        let mut others = Vec::from_iter(self.drill.voters.iter().copied().filter(|other| *other != id));
        // The leader must know of the other full disks when it chooses a successor.
        others.sort_by_key(|other| *other == leader);
        for other in others {
            self.drill.perform(Action::DiskFull(other, true));
            self.holds_within(ELECTION / 2, |_| false);
        }
        require!(self.drill.leader()? == id, "{id} has the only disk with space, and does not lead");
        Ok(())
    }
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// The connections of a member take bytes and pass none on, as behind a proxy whose other side has vanished.
    pub(super) fn swallow_bytes(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let [victim, other] = [(); 2].map(|()| paced.drill.any_voter());
        let is_out = paced.add_second_fault(other)?;
        let term = paced.term();

        let only_entries = paced.drill.random.chance(500);
        for (from, to) in paced.links_from(victim) {
            for link in [(from, to), (to, from)] {
                paced.swallow(link, |lane| lane == Lane::Entries || !only_entries);
            }
        }
        paced.expect_commits(is_out.then_some(other))?;
        // New connections are enough, so the leader has no reason to step down.
        if only_entries && !is_out { paced.expect_elections(term, 0) } else { Ok(()) }
    }

    /// A member can dial no peer, or no peer can dial it, as after a change of address that some have missed.
    pub(super) fn fail_dials(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let [victim, other] = [(); 2].map(|()| paced.drill.any_voter());
        let is_out = paced.add_second_fault(other)?;
        let term = paced.term();

        let is_outgoing = paced.drill.random.chance(500);
        for (from, to) in paced.links_from(victim) {
            paced.block_dials(if is_outgoing { (from, to) } else { (to, from) });
        }
        paced.expect_commits(is_out.then_some(other))?;
        if is_out {
            return Ok(());
        }
        paced.expect_any_size()?;
        paced.expect_elections(term, 0)?;
        paced.expect_return_from_outage(victim)
    }

    /// The paths of a member lose large packets. If it leads, it must make way for the others.
    pub(super) fn lose_large_packets(&mut self) -> Result {
        let mut paced = Paced::begin(self)?;
        let (leader, follower) = paced.drill.leader_and_follower()?;
        let victim = *paced.drill.random.pick(&[leader, leader, follower]);
        // The majority that remains must be able to exchange entries.
        let other = if paced.drill.voters.len() >= 5 { paced.drill.any_voter() } else { victim };
        let is_out = paced.add_second_fault(other)?;
        if is_out {
            paced.drill.voters.retain(|id| *id != other);
        }
        let term = paced.term();

        paced.network.narrow = Some(victim);
        // A large write at the leader stays in its log. Otherwise only the followers notice the fault.
        if paced.drill.random.chance(500) {
            paced.drill.send(leader, Call::Fill(LARGE_BYTES));
        }
        paced.expect_commits(Some(victim))?;
        // Random faults seldom last long enough for this, so the drill counts it for the run.
        if paced.drill.cluster.take_situations().contains(&Situation::SteppedDown) {
            paced.drill.journal.count(Situation::SteppedDown, 1);
        }
        if is_out {
            return Ok(());
        }
        paced.expect_elections(term, if victim == leader { SPLIT_VOTES_MAX } else { 0 })?;

        // A preferred region would hand the leadership back like this.
        if victim == leader {
            let transfer = paced.drill.send(paced.drill.leader()?, Call::Transfer(victim));
            require!(paced.outcome(transfer)?.is_err(), "{victim} takes the leadership back at once");
        }

        // The writes of the faulty member fail. They move the leadership at most once, and never back to it.
        let term = paced.term();
        for _ in 0..4 {
            paced.drill.send(victim, Call::Fill(LARGE_BYTES));
            paced.holds_within(4 * ELECTION, |_| false);
        }
        require!(paced.drill.leader()? != victim, "{victim} leads although it loses large packets");
        paced.expect_elections(term, 1)?;
        paced.expect_last_resort(victim)
    }
}
