//! Runs the shipped [`Monitor`] of each member, and checks the [property](crate::core::health#property) of its verdicts.
//!
//! In half of the seeds the members do not see some or all causes, as if no rule described the fault. The symptoms must
//! then keep the verdict true.
//!
//! The monitors only watch. They are no part of the [`Cluster`], so they add no states to a model of it.

mod calls;
#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use self::calls::CallLog;
use super::plan::QUOTA_BYTES;
use super::report::Journal;
use crate::core::apply::Flushable;
use crate::core::health::{
    self, Finding, Monitor, NOTICE_UNITS, Observations, Peer, Problem, RECOVERY_UNITS, Severity, Store,
    Subject, Trends, Verdict,
};
use crate::core::host::{Outcome, Request, Rules, Ticket};
use crate::core::raft::NodeId;
use crate::core::random::Random;
use crate::core::state_machine;
use crate::sim::servers::call::Need;
use crate::sim::servers::properties::Checked;
use crate::sim::servers::{Action, Call, Cluster, Property, Situation, Violation};

/// Changes the observations before a monitor gets them.
type Filter = fn(&mut Observations);

/// Each hides one kind of cause. The quotas of prefixes are not among them, because a refusal by a rule is no symptom.
const HIDDEN_CAUSES: [Filter; 5] = [
    |observations| observations.log.lacks_leader = false,
    |observations| observations.members.values_mut().for_each(|peer| *peer = Peer::default()),
    |observations| observations.is_disk_full = false,
    // A member without a quota would find every quota of a peer small.
    |observations| observations.store = Store { quota_bytes: Some(QUOTA_BYTES), ..Store::default() },
    |observations| {
        observations.stalls.clear();
        observations.snapshot_faults.clear();
    },
];

/// The monitor of one process, and the calls that it has had.
#[derive(Clone)]
struct Watched {
    run: u64,
    unit: Duration,
    monitor: Monitor,
    writes: CallLog,
    reads: CallLog,
    observed_at: Duration,
    verdict: Verdict,
    /// Whether a polite client has failed for the whole bound, and the verdict has not recovered since.
    has_outage: bool,
}

/// The verdicts of the members of one group.
#[derive(Clone)]
pub(super) struct Verdicts {
    members: BTreeMap<NodeId, Watched>,
    filters: Vec<Filter>,
    journal: Journal,
}

impl Verdicts {
    /// `seed` decides which causes are hidden.
    pub(super) fn new(seed: u64, journal: Journal) -> Verdicts {
        let mut random = Random::new(seed);
        let permille = *random.pick(&[0, 0, 500, 1000]);
        let filters = HIDDEN_CAUSES.into_iter().filter(|_| random.chance(permille)).collect();
        Verdicts { members: BTreeMap::new(), filters, journal }
    }

    /// The state of a running member. A restart begins it anew.
    fn watched<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        cluster: &Cluster<E, H, M>,
        id: NodeId,
    ) -> Option<&mut Watched> {
        let run = cluster.run_of(id)?;
        if self.members.get(&id).is_none_or(|watched| watched.run != run) {
            self.members.insert(id, Watched::new(run, cluster.settings().timeouts.election));
        }
        self.members.get_mut(&id)
    }

    /// Whether the latest verdict of a member has a finding of this kind.
    pub(super) fn shows(&self, id: NodeId, problem: Problem) -> bool {
        let mut findings = self.members.get(&id).into_iter().flat_map(|watched| &watched.verdict.findings);
        findings.any(|finding| finding.problem == problem)
    }

    /// The cluster is about to carry out an action.
    pub(super) fn prepare<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        cluster: &Cluster<E, H, M>,
        action: Action,
    ) {
        match action {
            Action::Call(at, ticket, call) => self.begin_call(cluster, at, ticket, call),
            Action::Turn(at, first, calls) => {
                (first..).zip(calls).for_each(|(ticket, call)| self.begin_call(cluster, at, ticket, call));
            }
            // The client has left, even if its request can no longer be cancelled.
            Action::Abandon(at, ticket) => {
                if let Some(watched) = self.watched(cluster, at) {
                    watched.end(cluster.clock(at), ticket, None);
                }
            }
            _ => {}
        }
    }

    fn begin_call<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        cluster: &Cluster<E, H, M>,
        at: NodeId,
        ticket: Ticket,
        call: Call,
    ) {
        match call.need(ticket) {
            Need::Command(_) => self.begin_write(cluster, at, ticket),
            Need::Request(Request::Read) => {
                if let Some(watched) = self.watched(cluster, at) {
                    watched.reads.begin(cluster.clock(at), ticket);
                }
            }
            // The tasks of operators are no symptoms.
            Need::Request(_) => {}
        }
    }

    /// A member is about to get a proposal.
    pub(super) fn begin_write<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        cluster: &Cluster<E, H, M>,
        at: NodeId,
        ticket: Ticket,
    ) {
        if let Some(watched) = self.watched(cluster, at) {
            watched.writes.begin(cluster.clock(at), ticket);
        }
    }

    /// A request has its reply.
    pub(super) fn reply<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        cluster: &Cluster<E, H, M>,
        ticket: Ticket,
        outcome: &Outcome,
    ) {
        // A member may stop in the step in which it replies.
        let running =
            self.members.iter_mut().filter(|(id, watched)| cluster.run_of(**id) == Some(watched.run));
        running.for_each(|(id, watched)| watched.end(cluster.clock(*id), ticket, Some(outcome)));
    }

    /// The cluster has carried out an action, and the replies are in.
    pub(super) fn follow<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        cluster: &Cluster<E, H, M>,
        action: Action,
    ) -> Checked {
        match action {
            // The API may have refused a call before it became a request, and several clients may have left at once.
            Action::Call(at, ..) | Action::Turn(at, ..) | Action::Abandon(at, _) => {
                let Some(watched) = self.watched(cluster, at) else { return Ok(()) };
                let tickets = watched.writes.tickets().chain(watched.reads.tickets());
                let gone = Vec::from_iter(tickets.filter(|ticket| !cluster.is_open(*ticket)));
                gone.into_iter().for_each(|ticket| watched.end(cluster.clock(at), ticket, None));
                Ok(())
            }
            Action::Elapse(id, _) => self.observe(cluster, id),
            _ => Ok(()),
        }
    }

    /// Takes and checks a member's verdict, if one is due.
    fn observe<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        cluster: &Cluster<E, H, M>,
        id: NodeId,
    ) -> Checked {
        let now = cluster.clock(id);
        let Some(watched) = self.watched(cluster, id) else { return Ok(()) };
        // A clock advances by at most an eighth of a unit, unless its process is paused.
        let interval = now - watched.observed_at;
        if interval < watched.unit * 3 / 8 {
            return Ok(());
        } else if interval > watched.unit / 2 {
            watched.writes.start_over(now);
            watched.reads.start_over(now);
        }

        let watched = self.members.get_mut(&id).expect("it is watched");
        let before = watched.verdict.severity();
        watched.observe(now, cluster.observations(id).expect("it runs"), &self.filters);
        let severity = watched.verdict.severity();
        if severity != before {
            self.journal.trace(format_args!("  the verdict of {id} is {}", severity.verdict()));
        }
        watched.check_end_of_symptoms(id, now)?;

        let has_outage = watched.check_notice(id, now)?;
        if has_outage && !watched.has_outage {
            watched.has_outage = true;
            self.journal.count(Situation::OutageNoticed, 1);
            let is_hidden = has_only_symptoms(&watched.verdict) && has_cause(cluster, id);
            self.journal.count(Situation::HiddenCauseNoticed, is_hidden.into());
        } else if watched.has_outage && severity < Severity::Degraded {
            watched.has_outage = false;
            self.journal.count(Situation::VerdictRecovered, 1);
        }
        Ok(())
    }

    /// Requires the members of a quiescent cluster to become healthy within the bound.
    ///
    /// The run does not wait for that, because the wait would cost more than all other checks of the verdict. A
    /// quiescent member's observations do not change, so a copy of its monitor gets the same ones again.
    pub(super) fn check_recovery<E: Flushable, H: Rules, M: state_machine::Rules>(
        &mut self,
        cluster: &Cluster<E, H, M>,
    ) -> Checked {
        for id in cluster.configured() {
            let mut watched = self.watched(cluster, id).expect("it runs").clone();
            let observations = cluster.observations(id).expect("it runs");
            let mut now = cluster.clock(id);
            let deadline = now + RECOVERY_UNITS * watched.unit;
            loop {
                watched.observe(now, observations.clone(), &self.filters);
                let mut findings = watched.verdict.findings.iter();
                let Some(finding) = findings.find(|finding| !is_justified(cluster, &observations, finding))
                else {
                    break;
                };
                Property::VerdictRecovers.require(now < deadline, || {
                    format!("the cluster has recovered, but {id} keeps the finding {}", describe(finding))
                })?;
                now += watched.unit / 2;
            }
        }
        Ok(())
    }
}

impl Watched {
    fn new(run: u64, election: Duration) -> Watched {
        let unit = health::unit(election);
        Watched {
            run,
            unit,
            monitor: Monitor::new(election),
            writes: CallLog::new(unit),
            reads: CallLog::new(unit),
            observed_at: Duration::ZERO,
            verdict: Verdict::default(),
            has_outage: false,
        }
    }

    fn end(&mut self, now: Duration, ticket: Ticket, outcome: Option<&Outcome>) {
        self.writes.end(now, ticket, outcome);
        self.reads.end(now, ticket, outcome);
    }

    fn observe(&mut self, now: Duration, mut observations: Observations, filters: &[Filter]) {
        observations.writes = self.writes.counts(now);
        observations.reads = self.reads.counts(now);
        filters.iter().for_each(|filter| filter(&mut observations));
        self.verdict = self.monitor.observe(now, &observations);
        self.observed_at = now;
    }

    /// Returns whether a polite client has failed for so long that the verdict must show it.
    fn check_notice(&self, id: NodeId, now: Duration) -> Result<bool, Violation> {
        let failing_for = self.writes.failing_for(now).max(self.reads.failing_for(now));
        let has_outage = failing_for >= NOTICE_UNITS * self.unit;
        let severity = self.verdict.severity();
        Property::OutageShows.require(!has_outage || severity >= Severity::Degraded, || {
            let verdict = severity.verdict();
            format!(
                "the verdict of {id} is {verdict}, although a polite client has failed for {failing_for:?}"
            )
        })?;
        Ok(has_outage)
    }

    /// A symptom needs a call that has failed or waited lately.
    fn check_end_of_symptoms(&self, id: NodeId, now: Duration) -> Checked {
        self.verdict.findings.iter().try_for_each(|finding| {
            let quiet_for = match finding.problem {
                Problem::FailingWrites => self.writes.quiet_for(now),
                Problem::FailingReads => self.reads.quiet_for(now),
                _ => return Ok(()),
            };
            Property::VerdictRecovers.require(quiet_for < RECOVERY_UNITS * self.unit, || {
                format!("no call has failed or waited lately, but {id} has the finding {}", describe(finding))
            })
        })
    }
}

fn describe(finding: &Finding) -> String {
    format!("{}: {}", finding.problem.name(), finding.reason)
}

/// Whether the verdict would be at most a warning without its symptoms.
fn has_only_symptoms(verdict: &Verdict) -> bool {
    let mut severe = verdict.findings.iter().filter(|finding| finding.severity >= Severity::Degraded);
    severe.all(|finding| {
        matches!(finding.problem, Problem::FailingWrites | Problem::FailingReads | Problem::StuckLog)
    })
}

/// Whether a member that sees everything would know a cause of an outage.
fn has_cause<E: Flushable, H: Rules, M: state_machine::Rules>(
    cluster: &Cluster<E, H, M>,
    id: NodeId,
) -> bool {
    let observations = cluster.observations(id).expect("it runs");
    let causes = health::diagnose(&observations, &Trends::default());
    observations.log.lacks_leader || causes.iter().any(|finding| finding.severity >= Severity::Degraded)
}

/// Whether the state of a recovered cluster is a reason for a finding.
fn is_justified<E: Flushable, H: Rules, M: state_machine::Rules>(
    cluster: &Cluster<E, H, M>,
    observations: &Observations,
    finding: &Finding,
) -> bool {
    let Observations { own, members, auto_replace, .. } = observations;
    match (finding.problem, &finding.subject) {
        // It was destroyed, or it was added and never started.
        (Problem::SilentMember, Subject::Member(peer)) => cluster.is_reported_dead(*own, *peer),
        // A member that is gone, or that runs an old release, cannot take back the small quota that it has advertised.
        (Problem::SmallQuota | Problem::NearlyFullStore, _) => {
            members.values().any(|peer| peer.quota_bytes.is_some_and(|bytes| bytes < QUOTA_BYTES))
        }
        (Problem::NoSpare, _) => *auto_replace,
        (Problem::CriticalRegion, _) => cluster.settings().regions > 0,
        _ => false,
    }
}
