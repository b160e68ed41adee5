//! Drills in which the leader changes. Requests must go on as soon as they can, and not only within their timeout.

use super::{Drill, ELECTION, RECOVERY_HEARTBEATS_MAX, REQUEST_TIMEOUT, Result};
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::replica::Failure;
use crate::core::state_machine;
use crate::sim::servers::run::plan::TIMEOUTS;
use crate::sim::servers::{Action, Call, Situation};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// A follower repeats a read that was lost, and gives up a write that an earlier leader may have taken.
    pub(super) fn lose_leader(&mut self) -> Result {
        let (old, at) = self.leader_and_follower()?;
        let read = self.send(at, Call::Read);
        self.perform(Action::Drop((at, old)));
        self.expect_success(ELECTION, read)?;

        // Cut the leader off while a read and a write are on their way to it.
        self.isolate(old, true);
        let term = self.node(at)?.term();
        let deadline = self.now + REQUEST_TIMEOUT;
        let read = self.send(at, Call::Read);
        let write = self.send(at, Call::Write);
        let has_failed_over = |drill: &Self| {
            drill.node(at).is_ok_and(|node| node.log().term_at(node.applied_index()) > Some(term))
        };
        require!(self.holds_within(RECOVERY_HEARTBEATS_MAX, has_failed_over), "{old} gets no successor");

        // The read is repeated at the new leader at once. The write waits one election timeout for the old leader's
        // answer, unless its own deadline comes first.
        if self.now + ELECTION < deadline {
            self.expect_success(0, read)?;
            let early = self.outcome_within(ELECTION - 1, write).ok();
            require!(early.is_none(), "a write ends with {early:?} while {old} may still answer it");
        }
        let outcome = self.outcome_within(if self.now < deadline { ELECTION } else { 0 }, write)?;
        require!(outcome == Err(Failure::Unknown), "a write that went to {old} ends with {outcome:?}");

        // The old leader has stepped down by now, and keeps its clients' requests for the next one.
        self.wait(2 * ELECTION);
        let read = self.send(old, Call::Read);
        self.wait(2);
        self.isolate(old, false);
        self.expect_success(REQUEST_TIMEOUT, read).map(drop)
    }

    /// A transfer and a resignation need no timeout, and neither does a write that meets them.
    pub(super) fn move_leader(&mut self) -> Result {
        let (old, target) = self.leader_and_follower()?;
        let transfer = self.send(old, Call::Transfer(target));
        let write = self.send(old, Call::Write);
        self.expect_success(0, transfer)?;
        self.expect_success(0, write)?;
        require!(self.leader()? == target, "{target} does not lead after its transfer");

        // A leader that resigns tries a silent voter last.
        self.isolate(old, true);
        self.wait(2 * ELECTION + 1);
        self.call(target, Call::Resign)?;
        require!(self.leader()? != target, "{target} leads after its resignation");
        Ok(())
    }

    /// A leader renews its lease while clients read, stops when they stop, and releases the lease before a transfer.
    pub(super) fn read_under_lease(&mut self) -> Result {
        self.revoke_leases()?;
        // Nothing but the read lease may append entries, because the drill counts them.
        self.restart(|settings| {
            settings.retention = Default::default();
            settings.thresholds = Default::default();
        })?;
        let (leader, successor) = self.leader_and_follower()?;
        let beats = *self.random.pick(&[4, 6]);
        // A member that has started waits for the longest lease that its store has ever had.
        self.wait(REQUEST_TIMEOUT);
        self.call(leader, Call::ReadLease((TIMEOUTS.heartbeat * beats as u32).as_millis() as u32))?;
        self.call(leader, Call::Read)?;
        self.cluster.take_situations();
        for _ in 0..2 * beats {
            self.wait(1);
            let read = self.send(leader, Call::Read);
            require!(self.outcomes.get(&read).is_some_and(|it| it.is_ok()), "a lease read needs a message");
        }
        self.expect_count(Situation::LeaseRead, 2 * beats..=2 * beats)?;

        // A leader releases its lease before a transfer, so its successor can write at once.
        if self.random.chance(350) {
            self.call(leader, Call::Transfer(successor))?;
            return self.call(successor, Call::Write).map(drop);
        } else if self.random.chance(500) {
            // An operator who distrusts the clocks need not wait for the running lease to end.
            self.call(leader, Call::ReadLease(0))?;
            self.call(leader, Call::Read)?;
            return self.expect_count(Situation::LeaseRead, 0..=0);
        }
        // The leader renews twice in each duration, for ten durations after the last read.
        let before = self.node(leader)?.commit_index();
        self.wait(12 * beats);
        let renewals = self.node(leader)?.commit_index().0 - before.0;
        require!((19..=20).contains(&renewals), "an idle leader renews its read lease {renewals} times");
        Ok(())
    }
}
