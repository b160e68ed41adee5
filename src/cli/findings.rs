//! The findings that `dkv status` and `dkv doctor` print: those that the members report, and those of the command itself.
//!
//! A member of release 0.1.3 or earlier reports only its problems. The command runs the same
//! [function](crate::core::health::diagnose) on those.

use std::fmt;
use std::time::{Duration, SystemTime};

use super::output::{escape, member_table};
use crate::core::health::{self, BrokenLink, Monitor, Observations, Peer, Problem, Refusal, Severity};
use crate::core::raft::NodeId;
use crate::server::node::monitor::verdict::to_message;
use crate::server::node::{EngineKind, Liveness};
use crate::server::proto::dkv::{self, Problems, RefusalKind};
use crate::server::proto::{Member, StatusResponse};

/// One finding, and where it is.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    /// The affected file, address or member. A member is given by its id, which scripts read from the JSON output.
    pub(crate) place: String,
    /// Its start is empty unless a member has reported it.
    pub(crate) body: dkv::Finding,
}

impl Finding {
    pub(crate) fn new(
        place: impl fmt::Display,
        problem: Problem,
        reason: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        let body = dkv::Finding {
            name: problem.name().to_owned(),
            severity: problem.severity().name().to_owned(),
            subject: place.to_string(),
            reason: reason.into(),
            remedy: remedy.into(),
            ..dkv::Finding::default()
        };
        Finding { place: place.to_string(), body }
    }

    pub(crate) fn of_member(
        id: u64,
        members: &[Member],
        problem: Problem,
        reason: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Finding {
        let mut finding = Finding::new(format_args!("member {id:x}"), problem, reason, remedy);
        finding.body.subject = format!("member {}", member_table::label(members, id));
        finding.body.member_id = Some(id);
        finding
    }

    pub(crate) fn is(&self, problem: Problem) -> bool {
        self.body.name == problem.name()
    }

    pub(crate) fn severity(&self) -> Severity {
        Severity::named(&self.body.severity)
    }

    /// Whether the cluster works as it is set up.
    pub(crate) fn is_harmless(&self) -> bool {
        self.severity() <= Severity::Warning
    }

    pub(crate) fn is_symptom(&self) -> bool {
        Problem::SYMPTOMS.into_iter().any(|problem| self.is(problem))
    }

    pub(crate) fn is_same(&self, other: &Finding) -> bool {
        self.body.name == other.body.name && self.body.subject == other.body.subject
    }

    /// Takes the start of another finding about the same thing, if that is earlier.
    pub(crate) fn date_from(&mut self, other: &Finding) {
        let is_earlier = self.body.since.is_empty() || other.body.age_seconds > self.body.age_seconds;
        if is_earlier && !other.body.since.is_empty() {
            self.body.since.clone_from(&other.body.since);
            self.body.age_seconds = other.body.age_seconds;
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dkv::Finding { reason, remedy, since, age_seconds, .. } = &self.body;
        write!(f, "{}", escape::line(self.body.heading()))?;
        if !since.is_empty() {
            write!(f, " ({} ago)", humantime::format_duration(Duration::from_secs(*age_seconds)))?;
        }
        writeln!(f, "\n  {}\n  What to do: {}", escape::line(reason), escape::line(remedy))
    }
}

/// The findings of the member at `address`, which knows `members`.
pub(crate) fn of_member(
    address: &str,
    status: &StatusResponse,
    problems: &Problems,
    members: &[Member],
) -> Vec<Finding> {
    let own = status.header.as_ref().map_or(0, |header| header.member_id);
    let bodies = match &problems.verdict {
        Some(verdict) => verdict.findings.clone(),
        None => diagnose(&observe_older(own, status, problems, members)),
    };
    let locate = |body: dkv::Finding| {
        let place = match body.member_id {
            Some(id) if id == own => address.to_owned(),
            Some(id) => format!("member {id:x}"),
            None => body.subject.clone(),
        };
        Finding { place, body }
    };
    bodies.into_iter().map(locate).collect()
}

/// The findings for one report. Their starts are unknown.
pub(crate) fn diagnose(observations: &Observations) -> Vec<dkv::Finding> {
    // A report has no history, so whatever it shows counts as lasting.
    let mut monitor = Monitor::new(Duration::ZERO);
    monitor.observe(Duration::ZERO, observations);
    let verdict = monitor.observe(health::NOTICE_UNITS * health::unit(Duration::ZERO), observations);
    let word = |finding| {
        let message = to_message(finding, observations, SystemTime::now(), true);
        dkv::Finding { since: String::new(), age_seconds: 0, ..message }
    };
    verdict.findings.iter().map(word).collect()
}

/// What a member of an older release tells of itself.
fn observe_older(own: u64, status: &StatusResponse, problems: &Problems, members: &[Member]) -> Observations {
    let mut observations = Observations {
        own: NodeId(own),
        stalls: problems.stalls.clone(),
        snapshot_faults: problems.snapshot_faults.clone(),
        corruption: problems.corruption.clone(),
        is_disk_full: problems.is_disk_full,
        slow_sync: problems.slow_disk_millis.map(Duration::from_millis),
        conversion_needs_bytes: problems.conversion_needs_bytes,
        auto_replace: problems.auto_replace,
        open_join: problems.open_join,
        has_open_peer_port: problems.has_open_peer_port,
        backup_failure: problems.backup_failure.clone(),
        shards: problems.is_sharded.then(health::Shards::default),
        ..Observations::default()
    };
    observations.log.lacks_leader = status.leader == 0;
    observations.store = health::Store {
        used_bytes: problems.used_bytes.unwrap_or(status.db_size_in_use.unsigned_abs()),
        quota_bytes: (1..i64::MAX)
            .contains(&status.db_size_quota)
            .then_some(status.db_size_quota.unsigned_abs()),
        is_full: problems.is_store_full,
        smallest_quota_bytes: problems.smallest_quota_bytes,
        is_on_disk: problems.engine.as_ref().is_some_and(|engine| *engine != EngineKind::Memory.to_string()),
        holds_history: false,
    };
    for member in members {
        let state = problems.members.get(&member.id).cloned().unwrap_or_default();
        let peer = Peer {
            name: member.name.clone(),
            is_voter: !member.is_learner,
            is_spare: state.is_spare,
            region: state.region,
            urls: member.peer_urls.clone(),
            is_silent: state.liveness == Liveness::Dead.to_string(),
            slow_link: problems.slow_link_millis.get(&member.id).copied().map(Duration::from_millis),
            ..Peer::default()
        };
        observations.members.insert(NodeId(member.id), peer);
    }
    for refused in &problems.refused_peers {
        let refusal = match refused.kind() {
            RefusalKind::OtherCluster => Refusal::OtherCluster,
            RefusalKind::NotAdmitted => Refusal::NotAdmitted(refused.message.clone()),
        };
        observations.members.entry(NodeId(refused.member_id)).or_default().refusal = Some(refusal);
    }
    for link in &problems.links {
        let Some(problem) = link.problem.clone() else { continue };
        observations.broken_links.push(BrokenLink {
            name: link.name.clone(),
            prefix: link.prefix.clone(),
            problem,
        });
    }
    observations
}

/// Joins the findings of several members, and sorts them. What several of them have found appears once.
pub(crate) fn merge(of_members: impl IntoIterator<Item = Vec<Finding>>) -> Vec<Finding> {
    let mut merged = Vec::<Finding>::new();
    for findings in of_members {
        // Two findings of one member are never the same, even if they share their name and their subject.
        let of_others = merged.len();
        for mut finding in findings {
            match merged[..of_others].iter_mut().find(|known| known.is_same(&finding)) {
                Some(known) if finding.severity() > known.severity() => {
                    finding.date_from(known);
                    *known = finding;
                }
                Some(known) => known.date_from(&finding),
                None => merged.push(finding),
            }
        }
    }
    merged.sort_by_key(|finding| health::rank(finding.severity(), finding.is_symptom()));
    merged
}

/// Joins the findings that differ only in their subject, for a person to read. All members often have the same trouble.
pub(crate) fn condense(findings: &[Finding]) -> Vec<Finding> {
    let wording = |it: &Finding| {
        [&it.body.name, &it.body.severity, &it.body.reason, &it.body.remedy].map(String::clone)
    };
    let mut condensed = Vec::<Finding>::new();
    for finding in findings {
        match condensed.iter_mut().find(|known| wording(known) == wording(finding)) {
            Some(known) => {
                known.body.subject += &format!(", {}", finding.body.subject);
                known.date_from(finding);
            }
            None => condensed.push(finding.clone()),
        }
    }
    condensed
}

/// The highest severity of these findings.
pub(crate) fn severity(findings: &[Finding]) -> Severity {
    findings.iter().map(Finding::severity).max().unwrap_or(Severity::Notice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_of_an_older_member_is_found_before_and_at_its_quota() {
        let check = |db_size_in_use, db_size_quota| {
            let status =
                StatusResponse { leader: 1, db_size_in_use, db_size_quota, ..StatusResponse::default() };
            let problems = Problems { is_store_full: db_size_in_use >= db_size_quota, ..Problems::default() };
            Vec::from_iter(
                of_member("a", &status, &problems, &[]).into_iter().map(|it| it.place + " " + &it.body.name),
            )
        };
        assert_eq!(check(89, 100), [""; 0]);
        assert_eq!(check(90, 100), ["a nearly-full-store"]);
        assert_eq!(check(100, 100), ["a full-store"]);
        assert_eq!(check(100, i64::MAX), [""; 0]);
    }

    #[test]
    fn an_older_member_without_a_leader_is_not_healthy() {
        let findings = of_member("a", &StatusResponse::default(), &Problems::default(), &[]);
        assert_eq!(severity(&findings), Severity::Unavailable);
    }

    #[test]
    fn what_several_members_find_appears_once_with_its_earliest_start() {
        let found = |subject: &str, severity: Severity, age_seconds| {
            let mut finding = Finding::new(subject, Problem::SilentMember, "", "");
            finding.body.severity = severity.name().to_owned();
            finding.body.since = format!("{age_seconds}");
            finding.body.age_seconds = age_seconds;
            finding
        };
        let first = vec![
            found("b", Severity::Warning, 1),
            found("b", Severity::Warning, 2),
            found("c", Severity::Warning, 9),
        ];
        let merged = merge([first, vec![found("c", Severity::Degraded, 3)]]);
        let merged =
            Vec::from_iter(merged.iter().map(|it| (&it.place[..], it.severity(), it.body.age_seconds)));
        assert_eq!(
            merged,
            [("c", Severity::Degraded, 9), ("b", Severity::Warning, 1), ("b", Severity::Warning, 2)]
        );
    }
}
