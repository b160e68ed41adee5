//! An outage that outlasts the bounds of the verdict, with two polite clients. Random faults seldom last that long.
//!
//! [`Verdicts`](crate::sim::servers::run::verdicts::Verdicts) checks each verdict meanwhile.

use alloc::vec::Vec;

use super::{Drill, REQUEST_TIMEOUT, Result, SECOND};
use crate::core::apply::Flushable;
use crate::core::health::{NOTICE_UNITS, Problem, RECOVERY_UNITS};
use crate::core::host::{Rules, Ticket};
use crate::core::machine::{Command, Level, LimitChange, Mode, Quota, QuotaState};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::accounts::root;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::plan::RECOVERY_HEARTBEATS_MAX;
use crate::sim::servers::{Action, Call, Worker};

/// The unit of the verdict under the timeouts of a run, in heartbeat intervals.
const UNIT: u64 = SECOND;

/// The first failure may take a request timeout, and the verdict after the bound may be half a unit away.
const OUTAGE: u64 = REQUEST_TIMEOUT + NOTICE_UNITS as u64 * UNIT + UNIT;

#[derive(Clone, Copy)]
enum Fault {
    Isolation,
    OthersDown,
    FullDisks,
    Stall(Worker),
    AllLogsStall,
}

/// Repeats one call. Times are in heartbeat intervals.
struct PoliteClient {
    at: NodeId,
    call: Call,
    patience: u64,
    pause: u64,
    /// The call in progress.
    ticket: Option<Ticket>,
    /// When that call began, or when the previous one ended.
    since: u64,
    has_succeeded: bool,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// Lets the calls at one member fail for long. All verdicts must be healthy again afterwards.
    pub(super) fn outlast_verdict(&mut self) -> Result {
        self.revoke_leases()?;
        let at = self.any_voter();
        if self.cluster.level_at(at) >= Some(Level::EPOCHS) && self.random.chance(200) {
            self.refuse_by_quota(at)?;
        } else {
            self.fail_calls(at)?;
        }
        self.settle()?;
        self.verdicts.check_recovery(&self.cluster).map_err(|violation| violation.detail)
    }

    fn fail_calls(&mut self, at: NodeId) -> Result {
        use Fault::*;
        let mut clients = [Call::Write, Call::Read].map(|call| self.polite_client(at, call));
        let faults =
            [Isolation, OthersDown, FullDisks, Stall(Worker::Log), Stall(Worker::Apply), AllLogsStall];
        let fault = *self.random.pick(&faults);
        let members: Vec<NodeId> = self.cluster.configured().collect();
        for id in members.iter().copied() {
            match fault {
                Isolation if id == at => self.isolate(id, true),
                OthersDown if id != at => self.perform(Action::Crash(id, usize::MAX)),
                FullDisks => self.perform(Action::DiskFull(id, true)),
                Stall(worker) if id == at => self.stalled.push((id, worker)),
                AllLogsStall => self.stalled.push((id, Worker::Log)),
                _ => {}
            }
        }
        (0..OUTAGE).for_each(|_| self.serve(&mut clients));

        self.stalled.clear();
        self.isolate(at, false);
        for id in members {
            self.start(id);
            self.perform(Action::DiskFull(id, false));
        }
        clients.iter_mut().for_each(|client| client.has_succeeded = false);
        let deadline = self.now + RECOVERY_HEARTBEATS_MAX;
        while !clients.iter().all(|client| client.has_succeeded) {
            require!(self.now < deadline, "the clients of {at} still fail after the outage");
            self.serve(&mut clients);
        }
        self.wait(u64::from(RECOVERY_UNITS) * UNIT);
        Ok(())
    }

    /// The extremes of politeness give the fewest failures, and so are drawn most often.
    fn polite_client(&mut self, at: NodeId, call: Call) -> PoliteClient {
        let patience = *self.random.pick(&[UNIT / 2, UNIT - 1, UNIT + 2, u64::MAX]);
        let pause = *self.random.pick(&[2, UNIT / 2, UNIT, UNIT]);
        PoliteClient { at, call, patience, pause, ticket: None, since: self.now, has_succeeded: false }
    }

    /// Lets the clients act, and one heartbeat interval pass.
    fn serve(&mut self, clients: &mut [PoliteClient]) {
        for client in clients {
            if client.ticket.is_none() && self.now - client.since >= client.pause {
                client.ticket = Some(self.send(client.at, client.call));
                client.since = self.now;
                self.drain();
            }
            let Some(ticket) = client.ticket else { continue };
            match self.outcomes.get(&ticket) {
                Some(outcome) => client.has_succeeded = outcome.is_ok(),
                None if self.now - client.since < client.patience => continue,
                None => self.perform(Action::Abandon(client.at, ticket)),
            }
            client.ticket = None;
            client.since = self.now;
        }
        self.wait(1);
    }

    /// A write that a rule of the operator refuses is no outage, but deserves a warning.
    fn refuse_by_quota(&mut self, at: NodeId) -> Result {
        self.call(at, Call::Clear)?;
        self.change_limits(LimitChange::SetQuota(Quota::new("".into(), Some(0), None, Mode::Enforce)))?;
        let is_counted = |drill: &Self| {
            let quotas = QuotaState::all(drill.cluster.reference()).expect(IN_MEMORY);
            quotas.iter().all(|state| state.uncounted.is_none())
        };
        require!(self.holds_within(RECOVERY_HEARTBEATS_MAX, is_counted), "the count of a quota does not end");
        self.settle()?;

        self.call(at, Call::Write)?;
        let is_shown = |drill: &Self| drill.verdicts.shows(at, Problem::RefusingQuota);
        require!(self.holds_within(UNIT, is_shown), "{at} does not warn that a quota has refused a write");
        self.change_limits(LimitChange::RemoveQuota("".into()))
    }

    fn change_limits(&mut self, change: LimitChange) -> Result {
        let leader = self.leader()?;
        self.last_ticket += 1;
        self.journal.trace(format_args!("request {} at {leader}: {change:?}", self.last_ticket));
        self.cluster.submit(leader, self.last_ticket, &Command::Limit(change), &root(), 0);
        self.collect_replies();
        self.expect_success(REQUEST_TIMEOUT, self.last_ticket).map(drop)
    }
}
