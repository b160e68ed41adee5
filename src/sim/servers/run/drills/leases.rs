//! The drill of lease timers, which must run exactly while clients can renew.

use alloc::format;
use alloc::vec;

use super::{Drill, ELECTION, RECOVERY_HEARTBEATS_MAX, Result, SECOND, beats_in};
use crate::core::apply::Flushable;
use crate::core::auth::Caller;
use crate::core::host::{Reply, Rules, Ticket};
use crate::core::machine::{Command, TICK};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::call::lease_of;
use crate::sim::servers::{Action, Call};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// How many heartbeat intervals a lease has left.
    fn remaining(&mut self, at: NodeId, lease: Ticket) -> Result<u64> {
        match self.call(at, Call::TimeToLive(lease))? {
            Reply::Remaining(Some(remaining)) => Ok(beats_in(remaining)),
            reply => Err(format!("{at} answers {reply:?} for lease {lease}, which has time left")),
        }
    }

    pub(super) fn grant(&mut self, ttl_seconds: u64) -> Result<Ticket> {
        self.call(self.leader()?, Call::Grant(ttl_seconds)).map(|_| self.last_ticket)
    }

    /// Sends a renewal without a caller, as the API does, and delivers nothing yet.
    pub(super) fn renew(&mut self, at: NodeId, lease: Ticket) -> Ticket {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        self.journal.trace(format_args!("request {ticket} at {at}: a renewal of lease {lease}"));
        // The second lease does not exist, and makes the command unique.
        let command = Command::Renew(vec![lease_of(lease), lease_of(ticket)]);
        self.verdicts.begin_write(&self.cluster, at, ticket);
        self.cluster.submit(at, ticket, &command, &Caller::Anonymous, 0);
        self.collect_replies();
        ticket
    }

    /// Disturbs the cluster while a lease runs. The lease must keep the time that it had left, and then end on time.
    pub(super) fn time_leases(&mut self) -> Result {
        self.revoke_leases()?;
        let long = self.grant(4)?;
        let short = self.grant(3)?;
        let at = self.any_voter();
        // The API catches up before it asks the host about leases.
        self.call(at, Call::Read)?;
        self.expect(at, Call::ListLeases, 0, Ok(Reply::Leases(vec![lease_of(short), lease_of(long)])))?;
        self.wait(SECOND);
        let remaining = self.remaining(at, short)?;
        require!(
            remaining == 2 * SECOND,
            "after 1 s of 3 s, {at} gives a lease {remaining} heartbeat intervals"
        );

        let voters = self.voters.clone();
        let leader = self.leader()?;

        // A leader may take this long to notice that clients cannot renew, and its timers run until then.
        let mut slack = 0;
        match self.random.below(5) {
            0 => return self.restart_until_expiry(),
            // The cluster is without a quorum for longer than the lease has left. That time must not count.
            1 if voters.len() > 1 => {
                voters.iter().for_each(|id| self.isolate(*id, true));
                self.wait(3 * SECOND);
                voters.iter().for_each(|id| self.isolate(*id, false));
                slack = 2 * ELECTION;
            }
            2 if at != leader => {
                // Clients get one election timeout to find a new leader.
                self.wait(remaining - 1);
                self.call(leader, Call::Transfer(at))?;
                return self.expect_expiry(ELECTION);
            }
            3 => {
                // Either the leader is full, or it has no quorum with space.
                let spared = (voters.len() > 1 && self.random.chance(500)).then_some(leader);
                let full = || voters.iter().filter(|id| Some(**id) != spared);
                full().for_each(|id| self.perform(Action::DiskFull(*id, true)));
                self.wait(3 * SECOND);
                full().for_each(|id| self.perform(Action::DiskFull(*id, false)));
                self.wait(ELECTION + 1);
                slack = 2 * ELECTION;
            }
            _ => _ = self.call(leader, Call::Transfer(at))?,
        }
        self.holds_within(RECOVERY_HEARTBEATS_MAX, |drill| drill.leader().is_ok());
        self.wait(1);
        let left = self.remaining(self.leader()?, short)?;
        require!(
            left.abs_diff(remaining) <= slack + 1,
            "a lease had {remaining} heartbeat intervals, and has {left}"
        );
        self.expect_expiry(left)
    }

    /// The shorter of the two leases must end after this many heartbeat intervals.
    fn expect_expiry(&mut self, left: u64) -> Result {
        let has_ended = |drill: &Self| drill.cluster.leases().count() == 1;
        require!(
            !self.holds_within(left - 1, has_ended),
            "a lease with {left} heartbeat intervals left ends early"
        );
        require!(self.holds_within(2, has_ended), "a lease with {left} heartbeat intervals left ends late");
        Ok(())
    }

    /// Leases end although each run of the members is shorter than a lease and than a tick of the lease clock.
    fn restart_until_expiry(&mut self) -> Result {
        // The first tick does not count, and a new leader may wait for one more.
        for _ in 0..3 * TICK.as_secs() {
            self.restart(|_| {})?;
            if self.holds_within(2 * SECOND, |drill| drill.cluster.leases().count() == 0) {
                return Ok(());
            }
        }
        Err("a lease never ends while the members keep restarting".into())
    }
}
