//! The timers of [leases](crate::core::machine::Lease).
//!
//! Every member starts a lease's timer when it applies the renewal, which is after the client sent it. So a new leader
//! knows the remaining times. Only a leader acts on them: it proposes the expiry, and the ticks of the replicated lease
//! clock, which bound the remaining times after a restart. The time since the last tick is [saved](super::saved)
//! locally.
//!
//! The timers run only while clients can renew. They stop without a leader, while the leader refuses writes or has
//! stalled, and while the process is paused. A new leader also waits one election timeout before it expires a lease,
//! unless that lease is already overdue by so much. Otherwise no lease would end while leaders change faster.
//!
//! A *chore* is work that a leader does by itself, without a client's request.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::{Host, Rules};
use crate::core::kv::LeaseId;
use crate::core::machine::{Command, Lease, LeaseChange, Report, TICK};
use crate::core::raft::{NodeId, Term};
use crate::core::replica;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LeaseTimers {
    /// For how long the timers have run. It stands still while no lease exists.
    clock: Duration,
    /// The leader under which the clock last advanced.
    leader: Option<NodeId>,
    /// The voter to which this member was then transferring leadership.
    transferee: Option<NodeId>,
    /// Each lease, and its deadline on the clock.
    leases: BTreeMap<LeaseId, (Lease, Duration)>,
    by_deadline: BTreeSet<(Duration, LeaseId)>,
    /// The replicated lease clock, and when its latest tick was applied here.
    ticks: u64,
    ticked_at: Duration,
    /// The last term in which this member, as the leader, bounded the deadlines by the replicated clock.
    bounded_in: Term,
    /// Whether the leases are copies. etcd then gets their renewals and ends them, so they do not age here.
    is_mirror: bool,
}

impl LeaseTimers {
    pub(super) fn resume(ticks: u64, since_tick: Duration) -> LeaseTimers {
        LeaseTimers { ticks, clock: since_tick, ..LeaseTimers::default() }
    }

    /// The replicated clock, and for how long the timers have run since its last tick.
    pub(super) fn progress(&self) -> (u64, Duration) {
        (self.ticks, self.clock.saturating_sub(self.ticked_at))
    }

    /// Starts and stops timers for the leases that the applied entries have renewed or ended.
    pub(super) fn follow(&mut self, report: &Report) {
        // A complete list replaces all timers, and the clock starts over with the first lease.
        if report.lists_all_leases || self.leases.is_empty() {
            let (ticks, since_tick) = self.progress();
            // After a restart, the saved time since the last tick counts only if the store is still at that tick.
            let goes_on = report.lists_all_leases && ticks == report.meta.ticks;
            *self = LeaseTimers::resume(report.meta.ticks, if goes_on { since_tick } else { Duration::ZERO });
        }
        self.is_mirror = report.is_mirror;
        if self.ticks != report.meta.ticks {
            self.ticks = report.meta.ticks;
            self.ticked_at = self.clock;
        }

        for change in &report.leases {
            let (LeaseChange::Renewed(Lease { id, .. }) | LeaseChange::Ended(id)) = *change;
            if let Some((_, deadline)) = self.leases.remove(&id) {
                self.by_deadline.remove(&(deadline, id));
            }
            if let LeaseChange::Renewed(lease) = *change {
                // A lease from a restored store may be old. The replicated clock bounds what it has left.
                let deadline = self.clock + lease.remaining_at_most(self.ticks);
                self.leases.insert(id, (lease, deadline));
                self.by_deadline.insert((deadline, id));
            }
        }
        debug_assert_eq!(self.leases.len(), self.by_deadline.len(), "each lease has exactly one deadline");
    }

    /// The time that a lease has left, if it exists.
    pub(super) fn remaining(&self, id: LeaseId) -> Option<Duration> {
        let (lease, deadline) = self.leases.get(&id)?;
        let granted = Duration::from_secs(lease.ttl_seconds);
        // The local timer can be too generous: it starts late at a member that lags, and is set back after an outage.
        Some(deadline.saturating_sub(self.clock).min(lease.remaining_at_most(self.ticks)).min(granted))
    }

    /// All leases, the next to expire first.
    pub(super) fn list(&self) -> Vec<LeaseId> {
        self.by_deadline.iter().map(|(_, id)| *id).collect()
    }

    /// Shortens the deadlines that are too late, as they are after this member was cut off or has replayed its log.
    fn bound_deadlines(&mut self) {
        for (lease, deadline) in self.leases.values_mut() {
            *deadline = (*deadline).min(self.clock + lease.remaining_at_most(self.ticks));
        }
        self.by_deadline = self.leases.iter().map(|(id, (_, deadline))| (*deadline, *id)).collect();
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The time that a lease has left by this member's timer, if the lease exists in the applied state.
    #[must_use]
    pub fn lease_remaining(&self, id: LeaseId) -> Option<Duration> {
        self.lease_timers.remaining(id)
    }

    /// Advances the clock of the leases by the time since the previous step, if clients could renew in it. Sets the
    /// clock back when a leader is lost.
    pub(super) fn run_lease_timers(&mut self, elapsed: Duration) {
        if self.lease_timers.leases.is_empty() || self.lease_timers.is_mirror {
            return;
        }
        let leader = self.node().leader();
        let election = self.config.timeouts.election;
        let refuses_writes = self.node().is_leader()
            && (self.full_disk.is_full || self.quorum_is_full() || self.cannot_apply());
        let timers = &mut self.lease_timers;
        let previous_leader = core::mem::replace(&mut timers.leader, leader);
        let transferee = core::mem::replace(&mut timers.transferee, self.replica.node().transferee());

        // The clock ran on until the loss of the leader was noticed. Clients could not renew, so they get that time
        // back.
        if let Some(lost) = previous_leader
            && previous_leader != leader
        {
            // The outage began with the last packet from the lost leader. If this member was that leader, there are two
            // cases. If it was transferring leadership, the last packet from the transferee counts. Otherwise it was
            // cut off, which a leader notices after one election timeout.
            let outage = self.heard.get(&transferee.unwrap_or(lost)).map_or(election, |at| self.now - *at);
            // A running voter notices the loss within the longest election timeout, which is `2 * election`. A longer
            // silence may be a pause of this process, and giving that back would extend the leases for nothing.
            timers.clock = timers.clock.saturating_sub(outage.min(2 * election));
        }

        // A renewal is a write, so the timers run only while writes are possible.
        if leader.is_some() && !refuses_writes {
            // A running server takes a step many times per election timeout, so a longer gap was a pause.
            timers.clock += H::lease_time(elapsed, election);
        }
    }

    /// The entry that ends the leases whose time is up, if there are any.
    pub(super) fn due_expiry(&mut self) -> Option<Command> {
        debug_assert!(self.may_do_chores(), "only a leader that has applied its term expires leases");
        let term = self.replica.node().term();
        let timers = &mut self.lease_timers;
        if timers.leases.is_empty() {
            return None;
        }

        // This member's timers may have started late. It corrects them once per term.
        let is_established = self.requests.is_established(term);
        if is_established && core::mem::replace(&mut timers.bounded_in, term) != term {
            timers.bound_deadlines();
        }

        // A new leader gives clients one election timeout to renew. A lease that is overdue by so much gets none, or no
        // lease would end while leaders change faster.
        let due = timers.by_deadline.iter().take_while(|(deadline, _)| *deadline <= timers.clock);
        let grace_ticks =
            (self.config.timeouts.election.as_millis() as u64).div_ceil(TICK.as_millis() as u64);
        let is_overdue =
            |lease: &Lease| lease.remaining_at_most(timers.ticks.saturating_sub(grace_ticks)).is_zero();
        let due = due.take(self.config.thresholds.expired_per_entry).map(|(_, id)| timers.leases[id].0);
        let leases: Vec<_> = due
            .filter(|lease| is_established || is_overdue(lease))
            .map(|lease| (lease.id, lease.renewed))
            .collect();
        // The term and each latest renewal fence the entry: it has no effect under another leader, or after a newer
        // renewal.
        (!leases.is_empty()).then_some(Command::Expire { term, leases })
    }

    /// The next tick of the replicated lease clock. It names the current count, so two leaders cannot both add it.
    pub(super) fn due_tick(&self) -> Option<Command> {
        let LeaseTimers { clock, leases, ticks, ticked_at, .. } = &self.lease_timers;
        (!leases.is_empty() && *clock >= *ticked_at + TICK).then_some(Command::Tick(*ticks))
    }
}
