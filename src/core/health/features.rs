//! The causes in what an operator has set up: a takeover, quotas and rate limits, backups, links and certificates.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::finding::counted;
use super::trends::Event;
use super::{
    BrokenLink, Certificate, Finding, Observations, PrefixQuota, Problem, Severity, Subject, Trends,
};
use crate::core::takeover::Phase;

/// A certificate that expires within this many days gets a warning.
const EXPIRY_WARNING_DAYS: i64 = 30;

const DAY_SECONDS: i64 = 86_400;

/// The remedy for an expired certificate.
pub const RENEW: &str =
    "Replace the certificate file; members reload it at once. `dkv cert` can issue a new certificate";

pub(super) fn check(observations: &Observations, trends: &Trends, findings: &mut Vec<Finding>) {
    let own = Subject::Member(observations.own);
    check_takeover(observations, trends, &own, findings);
    for quota in observations.quotas.iter().flatten() {
        findings.extend(check_quota(quota, observations.takeover.phase, trends));
    }
    for client in observations.rate_limits.keys() {
        findings.extend(check_rate_limit(client, trends));
    }
    if let Some(failure) = &observations.backup_failure {
        let remedy = "Check the location in --backup-to, its free space and this member's credentials for it";
        // The cause names the target, and may name the account for it.
        findings.push(
            Finding::new(Problem::FailedBackup, own.clone(), "backups are failing", remedy)
                .with_detail(failure),
        );
    }
    for BrokenLink { name, prefix, problem } in &observations.broken_links {
        let remedy = format!(
            "Remove the cause, and the link resumes by itself. If the other cluster is gone for good, run \
             `dkv geo unlink {name}`, because tombstones are kept for it"
        );
        let finding =
            Finding::new(Problem::BrokenLink, Subject::Link(name.clone()), "no changes arrive", remedy);
        findings.push(finding.with_detail(format!("{problem} (prefix {prefix:?})")));
    }
    for certificate in &observations.certificates {
        findings.extend(check_certificate(certificate, own.clone()));
    }
}

fn check_takeover(observations: &Observations, trends: &Trends, own: &Subject, findings: &mut Vec<Finding>) {
    let takeover = &observations.takeover;
    // The problems have etcd's addresses, and may have one of its keys.
    let problems = takeover.problems.join("; ");
    let (severity, reason, remedy) = match takeover.phase {
        Phase::None | Phase::Finished => return,
        Phase::Aborted => {
            let reason =
                "the takeover from etcd was aborted, so this cluster is out of date and refuses its clients";
            let remedy = "Point the clients at etcd. To try again, run `dkv takeover start`";
            let finding = Finding::new(Problem::AbortedTakeover, Subject::Cluster, reason, remedy);
            findings.push(if problems.is_empty() { finding } else { finding.with_detail(problems) });
            return;
        }
        Phase::Copying => (
            Severity::Unavailable,
            "the cluster is copying etcd, and refuses its clients until it has the copy",
            "Keep the clients on etcd, and watch the progress with `dkv takeover status`",
        ),
        Phase::Following => (
            Severity::Notice,
            "the cluster follows etcd, which takes all writes and must keep running",
            "When this cluster is healthy and all clients use it, run `dkv takeover finish`",
        ),
        Phase::Switching => (
            Severity::Warning,
            "writes wait while the cluster takes over from etcd",
            "Wait: the switch finishes, or is cancelled at its timeout",
        ),
    };
    findings.push(Finding::new(Problem::Takeover, Subject::Cluster, reason, remedy).with_severity(severity));

    if let Some(cause) = &takeover.lost_contact {
        let reason =
            "during a takeover every write and every linearizable read needs etcd, which does not answer";
        let remedy = "Start etcd, or repair the network and this member's credentials for it. If etcd has new addresses, \
            run `dkv takeover start --from ADDRESSES` again";
        let finding = Finding::new(Problem::StuckTakeover, own.clone(), reason, remedy);
        findings.push(finding.with_severity(Severity::Unavailable).with_detail(cause));
    } else if trends.recent(&Event::RefusedByEtcd).is_some() {
        let reason = "etcd takes the writes during a takeover, and refuses them because its database is full";
        let remedy = "Compact and defragment etcd, or raise its quota. Then run `etcdctl alarm disarm` there";
        let finding = Finding::new(Problem::StuckTakeover, own.clone(), reason, remedy);
        findings.push(finding.with_severity(Severity::Unavailable));
    } else if !problems.is_empty() {
        let remedy = "Remove the cause, and the takeover goes on by itself. To stay with etcd, point the clients at it and \
            run `dkv takeover abort`";
        let finding =
            Finding::new(Problem::StuckTakeover, own.clone(), "the takeover from etcd is held up", remedy);
        findings.push(finding.with_detail(problems));
    }
}

fn check_quota(quota: &PrefixQuota, phase: Phase, trends: &Trends) -> Option<Finding> {
    let mut usage = Vec::<String>::new();
    let mut is_near = false;
    for (unit, limit) in [("keys", quota.keys), ("bytes", quota.bytes)] {
        let Some((used, allowed)) = limit else { continue };
        usage.push(format!("{used} of {allowed} {unit}"));
        // A limit of 0 forbids a prefix on purpose, so it is always reached.
        is_near |= allowed > 0 && used >= allowed - allowed / 5;
    }
    let usage = usage.join(" and ");
    let subject = Subject::Quota(quota.prefix.clone());
    let remedy = "Raise the limit with `dkv quota set`, or delete the keys that are no longer needed: `dkv du` shows where they are";

    // While etcd takes the writes, a quota only counts.
    let is_enforced = quota.is_enforced && !phase.is_mirror();
    if let Some(count) = trends.recent(&Event::OverQuota(quota.prefix.clone())).filter(|_| is_enforced) {
        let reason = format!("the quota has refused {}: the prefix has {usage}", counted(count, "write"));
        return Some(Finding::new(Problem::RefusingQuota, subject, reason, remedy));
    }
    is_near
        .then(|| Finding::new(Problem::NearlyFullPrefix, subject, format!("the prefix has {usage}"), remedy))
}

fn check_rate_limit(client: &str, trends: &Trends) -> Option<Finding> {
    let count = trends.recent(&Event::OverRate(client.into()))?;
    let reason = format!("the limit has refused or delayed {}", counted(count, "call"));
    let remedy = "Find the client with `dkv top`, and slow it down. Or raise the limit with `dkv limit set`";
    Some(Finding::new(Problem::RefusingRateLimit, Subject::RateLimit(client.into()), reason, remedy))
}

/// The finding for a certificate that is not valid now, or soon will not be.
#[must_use]
pub fn check_certificate(certificate: &Certificate, subject: Subject) -> Option<Finding> {
    let Certificate { name, is_revocation_list, has_alternative, future_start, end, seconds_left } =
        certificate;
    let days_left = seconds_left / DAY_SECONDS;
    let has_expired = *seconds_left < 0;
    let (problem, reason, remedy) = if *is_revocation_list {
        // Lists are often valid for a few days only.
        if !has_expired {
            return None;
        }
        (
            Problem::ExpiredCertificate,
            format!("{name} expired on {end}, and stays in use"),
            "Get a current revocation list",
        )
    } else if has_expired {
        (Problem::ExpiredCertificate, format!("{name} expired on {end}, {} days ago", -days_left), RENEW)
    } else if let Some(start) = future_start {
        let remedy = "Wait, or correct the clock of this machine if it is behind";
        (Problem::UnusableCertificate, format!("{name} is not valid before {start}"), remedy)
    } else if days_left < EXPIRY_WARNING_DAYS {
        let reason = format!("{name} expires on {end}, in {days_left} days");
        (Problem::ExpiringCertificate, reason, "Renew the certificate before it expires")
    } else {
        return None;
    };
    // An expired list causes no refused connection, and a bundle of CAs often has some that are no longer used.
    let severity =
        if *is_revocation_list || *has_alternative { Severity::Warning } else { problem.severity() };
    Some(Finding::new(problem, subject, reason, remedy).with_severity(severity))
}
