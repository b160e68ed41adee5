//! The findings that need no known cause: calls that fail or wait, and a log that stands still.

use alloc::format;
use alloc::vec::Vec;

use super::finding::counted;
use super::trends::{CallTrend, Trouble};
use super::{Calls, Finding, LASTING_UNITS, Log, Observations, Problem, Severity, Subject, Trends};

const CALLS_REMEDY: &str = "Act on the other findings first. If there are none, read this member's log, and look for an \
    overload with `dkv top`. If the other members serve, send the clients to them and restart this one";

const COMMIT_REMEDY: &str = "Act on the other findings first. An entry commits when a majority of the voters have synced it, \
    so check their disks, and the bandwidth and the MTU between them. `dkv move-leader` may help meanwhile";

const APPLY_REMEDY: &str = "Act on the other findings first. A large delete or the expiry of a large lease ends by itself. \
    Otherwise check this member's disk and its processor";

pub(super) fn check(observations: &Observations, trends: &Trends, findings: &mut Vec<Finding>) {
    let own = Subject::Member(observations.own);
    let kinds = [
        (Problem::FailingWrites, "write", &trends.writes, &observations.writes),
        (Problem::FailingReads, "read", &trends.reads, &observations.reads),
    ];
    for (problem, noun, trend, calls) in kinds {
        findings.extend(check_calls(problem, &own, noun, trends, trend, calls));
    }
    findings.extend(check_log(own, None, observations.log, trends));
    for (group, replica) in observations.shards.iter().flat_map(|shards| &shards.replicas) {
        findings.extend(check_log(Subject::Replica(*group), Some(*group), replica.log, trends));
    }
}

fn check_calls(
    problem: Problem,
    own: &Subject,
    noun: &str,
    trends: &Trends,
    trend: &CallTrend,
    calls: &Calls,
) -> Option<Finding> {
    let Trouble { age, succeeded, failed, longest_wait, units_without_success } = trends.trouble(trend)?;
    let is_stopped = units_without_success >= LASTING_UNITS;
    let finding = if failed > 0 {
        let reason =
            format!("{} failed in the last seconds, and {succeeded} succeeded", counted(failed, noun));
        let severity =
            if is_stopped || failed > succeeded { Severity::Unavailable } else { Severity::Degraded };
        let finding = Finding::new(problem, own.clone(), reason, CALLS_REMEDY).with_severity(severity);
        match &calls.latest_error {
            Some(error) => finding.with_detail(format!("the latest error is \"{error}\"")),
            None => finding,
        }
    } else if trends.is_long_wait(longest_wait) {
        // One expensive call may take long while all others are served.
        let (others, severity) = if is_stopped {
            ("no other has succeeded", Severity::Degraded)
        } else {
            ("others succeed", Severity::Warning)
        };
        let reason = format!("a {noun} has waited for {} seconds, and {others}", longest_wait.as_secs());
        Finding::new(problem, own.clone(), reason, CALLS_REMEDY).with_severity(severity)
    } else {
        return None;
    };
    Some(finding.with_age(age))
}

fn check_log(subject: Subject, group: Option<u32>, log: Log, trends: &Trends) -> Option<Finding> {
    let Log { last, commit, applied, .. } = log;
    if let Some(age) = trends.without_commit(group) {
        let reason = format!("the commit index stays at {commit}, although the log goes on to {last}");
        return Some(Finding::new(Problem::StuckLog, subject, reason, COMMIT_REMEDY).with_age(age));
    }
    if let Some(age) = trends.without_apply(group) {
        let reason = format!("the applied index stays at {applied}, although the commit index is {commit}");
        return Some(Finding::new(Problem::StuckLog, subject, reason, APPLY_REMEDY).with_age(age));
    }
    let age = trends.far_behind(group)?;
    let reason = format!("the applied index is {} entries behind the commit index", commit.0 - applied.0);
    let finding = Finding::new(Problem::StuckLog, subject, reason, APPLY_REMEDY);
    Some(finding.with_severity(Severity::Warning).with_age(age))
}
