//! Decides whether a member is healthy. Every surface shows what [`diagnose`] returns, and keeps no list of its own.
//!
//! A finding comes from a *cause* or from a *symptom*. A cause is a condition that dkv knows by name, such as a full disk.
//! A symptom is what clients experience: calls that fail or wait, or a log that stands still. Symptoms need no known
//! cause, so they keep the verdict true for a fault that no rule describes.
//!
//! | file | job |
//! |---|---|
//! | this one | the verdict, and the start of each finding |
//! | `finding` | the names and severities of findings |
//! | `observations` | what a member knows at one moment |
//! | `trends` | what only a series of observations shows |
//! | `members`, `resources`, `features` | the causes |
//! | `symptoms` | the symptoms |
//!
//! # Property
//!
//! Times are in *units* of one election timeout, and of at least one second. A *polite* client makes valid calls, waits
//! for at least half a unit, and repeats a failed call within one unit. If its calls to a member have failed for
//! [`NOTICE_UNITS`], the verdict of that member is at least [`Severity::Degraded`]. If a rule of the operator refuses
//! them, it is at least a warning. [`RECOVERY_UNITS`] after the last failure, no symptom is left.

mod features;
mod finding;
mod members;
mod observations;
mod resources;
mod symptoms;
mod trends;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

pub use self::features::{RENEW, check_certificate};
pub use self::finding::{Finding, Problem, Severity, Subject, rank};
pub use self::members::{
    CHOOSE_CLUSTER, CONNECT_MEMBERS, OTHER_CLUSTER_CAUSES, REPLACE_CORRUPT, START_OR_RECOVER,
    START_OR_RESTORE,
};
pub use self::observations::*;
pub use self::trends::Trends;

/// Calls must fail or wait for this long to be a symptom. A failover is shorter.
const LASTING_UNITS: u32 = 3;

/// The bound of the property. A polite client's next call begins within a unit, and shows after at most another. The first
/// failure and the last may each be observed half a unit late.
pub const NOTICE_UNITS: u32 = LASTING_UNITS + 3;

/// A symptom ends when no call has failed or waited for this long. A polite client's next failure shows sooner.
const QUIET_UNITS: u32 = 3;

/// The bound of the property, with a unit for two pauses between observations.
pub const RECOVERY_UNITS: u32 = QUIET_UNITS + 1;

/// A verdict lists only this many findings, the most severe ones. That bounds the status and the metrics.
pub const FINDINGS_MAX: usize = 32;

/// The unit of all times here. A short election timeout must not turn a busy machine's pauses into findings.
#[must_use]
pub fn unit(election: Duration) -> Duration {
    election.max(Duration::from_secs(1))
}

/// The findings of a member, the most severe first.
#[must_use]
pub fn diagnose(observations: &Observations, trends: &Trends) -> Vec<Finding> {
    let mut findings = Vec::new();
    members::check(observations, trends, &mut findings);
    resources::check(observations, trends, &mut findings);
    features::check(observations, trends, &mut findings);
    symptoms::check(observations, trends, &mut findings);
    findings.sort_by_key(|finding| Reverse(finding.severity));
    findings
}

/// The findings of a member at one moment, in the order of their [`rank`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Each has its [`age`](Finding::age).
    pub findings: Vec<Finding>,
}

impl Verdict {
    /// The highest severity. A healthy member has at most notices.
    #[must_use]
    pub fn severity(&self) -> Severity {
        self.findings.iter().map(|finding| finding.severity).max().unwrap_or(Severity::Notice)
    }
}

/// Turns the observations of one member into verdicts.
#[derive(Clone, Debug)]
pub struct Monitor {
    trends: Trends,
    /// When each current finding began.
    starts: BTreeMap<(Problem, Subject), Duration>,
}

impl Monitor {
    /// The monitor of a member with this election timeout.
    #[must_use]
    pub fn new(election: Duration) -> Monitor {
        Monitor { trends: Trends::new(unit(election)), starts: BTreeMap::new() }
    }

    /// Takes the observations at `now`. Call it at least twice in each [`unit()`], with times that never decrease.
    pub fn observe(&mut self, now: Duration, observations: &Observations) -> Verdict {
        self.trends.add(now, observations);
        let mut findings = diagnose(observations, &self.trends);

        let mut starts = BTreeMap::new();
        for finding in &mut findings {
            let key = (finding.problem, finding.subject.clone());
            // A finding that had to last before it counted knows its own age.
            let start = self.starts.get(&key).copied().unwrap_or(now.saturating_sub(finding.age));
            finding.age = now - start;
            starts.insert(key, start);
        }
        self.starts = starts;

        findings.truncate(FINDINGS_MAX);
        findings.sort_by_key(|finding| rank(finding.severity, Problem::SYMPTOMS.contains(&finding.problem)));
        Verdict { findings }
    }
}
