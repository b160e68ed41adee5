//! Runs a drill in which syncs and packets take time.
//!
//! Time advances in ticks. A slow disk takes several for a sync, and a thin link carries a number of bytes in each.
//! Every lane of a link has that rate, as separate connections would have a fair share of it. The
//! [connections](super::connections) can also fail.
//!
//! The members have a server's timeouts. Their sizes are about a thousandth of a server's.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::connections::Network;
use super::{Drill, Result};
use crate::core::apply::Flushable;
use crate::core::host::{Outcome, Rules, Thresholds, Ticket, Timeouts};
use crate::core::raft::{Limits, NodeId, Term};
use crate::core::state_machine;
use crate::sim::servers::run::plan::DRAIN_STEPS_MAX;
use crate::sim::servers::{Action, Call, Interval, Settings, Worker};

const TICK: Duration = Duration::from_millis(50);

/// Durations in ticks.
pub(super) const SECOND: u64 = 20;
pub(super) const ELECTION: u64 = SECOND;
pub(super) const REQUEST_TIMEOUT: u64 = 7 * SECOND;

/// The values of a small write that is worth counting, and of a large one.
pub(super) const SMALL_BYTES: u64 = 120;
pub(super) const LARGE_BYTES: u64 = 1000;

pub(super) struct Paced<'a, E, H, M: state_machine::Rules> {
    pub(super) drill: &'a mut Drill<E, H, M>,
    pub(super) now: u64,
    /// The usual ticks of a sync on each slow disk. One sync may take a quarter more or less.
    pub(super) slow_disks: BTreeMap<NodeId, u64>,
    /// When each running sync ends.
    syncs: BTreeMap<NodeId, u64>,
    pub(super) network: Network,
}

/// Gives the members a server's timeouts, and no limit that a drill does not ask for.
fn set_sizes(settings: &mut Settings) {
    let defaults = Settings::new(settings.members);
    settings.timeouts = Timeouts::default();
    settings.limits = Limits { append_bytes_max: 1000, inflight_bytes_max: 8000, ..Limits::default() };
    settings.thresholds = Thresholds { small_write_bytes: 200, window_bytes_min: 500, ..defaults.thresholds };
    settings.snapshots = defaults.snapshots;
    settings.retention = defaults.retention;
    settings.forwards_max = defaults.forwards_max;
    settings.flush_bytes = defaults.flush_bytes;
}

impl<'a, E: Flushable, H: Rules, M: state_machine::Rules> Paced<'a, E, H, M> {
    /// Restarts the cluster, so that only the drill appends entries and moves the leader.
    pub(super) fn begin(drill: &'a mut Drill<E, H, M>) -> Result<Self> {
        drill.revoke_leases()?;
        drill.call(drill.leader()?, Call::LeaderRegion(None))?;
        drill.call(drill.leader()?, Call::ReadLease(0))?;
        drill.restart(set_sizes)?;
        // A member that has started waits for the longest read lease that its store has ever had.
        drill.wait(super::REQUEST_TIMEOUT);
        Ok(Paced {
            drill,
            now: 0,
            slow_disks: BTreeMap::new(),
            syncs: BTreeMap::new(),
            network: Network::new(),
        })
    }

    /// Lets one tick pass.
    pub(super) fn tick(&mut self) {
        self.drain();
        self.now += 1;
        self.check_connections(TICK);
        self.pass(TICK);
    }

    /// Advances the clocks, but neither the disks nor the thin links.
    pub(super) fn pass(&mut self, time: Duration) {
        self.drill.perform(Action::Pass(Interval::new(time, 0, 0)));
        for id in self.drill.cluster.members().collect::<Vec<_>>() {
            self.drill.perform(Action::Elapse(id, Duration::ZERO));
            self.drain();
        }
    }

    /// Does all that the disks and the links can still do in this tick.
    pub(super) fn drain(&mut self) {
        for _ in 0..DRAIN_STEPS_MAX {
            let next = self.next_work().or_else(|| self.next_delivery());
            let Some(action) = next.filter(|_| self.drill.cluster.violation().is_none()) else { return };
            self.drill.perform(action);
        }
        self.drill.cluster.fail_progress("livelock: message delivery does not terminate".into());
    }

    fn next_work(&mut self) -> Option<Action> {
        let Drill { cluster, random, .. } = &mut *self.drill;
        for (id, worker) in cluster.busy_workers() {
            if worker == Worker::Log
                && let Some(&ticks) = self.slow_disks.get(&id)
            {
                let draw_end = || self.now + random.between(ticks - ticks / 4, ticks + ticks / 4);
                if self.now < *self.syncs.entry(id).or_insert_with(draw_end) {
                    continue;
                }
                self.syncs.remove(&id);
            }
            return Some(Action::Work(id, worker));
        }
        None
    }

    /// Waits for a condition, and returns whether it held within this many ticks.
    pub(super) fn holds_within(&mut self, ticks: u64, holds: impl Fn(&Drill<E, H, M>) -> bool) -> bool {
        let end = self.now + ticks;
        self.drain();
        while !holds(self.drill) && self.now < end {
            self.tick();
        }
        holds(self.drill)
    }

    /// Waits for the outcome of a write or a read, which comes within the request timeout.
    pub(super) fn outcome(&mut self, ticket: Ticket) -> Result<Outcome> {
        self.holds_within(REQUEST_TIMEOUT + 1, |drill| drill.outcomes.contains_key(&ticket));
        self.drill.outcomes.get(&ticket).cloned().ok_or_else(|| format!("request {ticket} has no outcome"))
    }

    /// Sends a request again whenever it fails. One attempt must succeed within this many ticks.
    pub(super) fn retry(&mut self, at: NodeId, call: Call, ticks: u64) -> Result {
        let end = self.now + ticks;
        loop {
            let ticket = self.drill.send(at, call);
            let outcome = self.outcome(ticket)?;
            require!(self.now <= end, "{call:?} at {at} has no success within {ticks} ticks: {outcome:?}");
            if outcome.is_ok() {
                return Ok(());
            }
            self.tick();
        }
    }

    /// The highest term of a running voter.
    pub(super) fn term(&self) -> Term {
        let terms = self.drill.voters.iter().filter_map(|id| Some(self.drill.node(*id).ok()?.term()));
        terms.max().unwrap_or_default()
    }

    /// Requires that at most `count` terms have begun since `before`.
    pub(super) fn expect_elections(&self, before: Term, count: u64) -> Result {
        let elections = self.term().0 - before.0;
        require!(elections <= count, "there were {elections} elections, and {count} would have done");
        Ok(())
    }
}
