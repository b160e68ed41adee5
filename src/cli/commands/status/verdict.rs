//! The last lines of `dkv status`: one verdict for the members that were asked, and their findings.

use std::collections::BTreeSet;
use std::fmt;

use super::{Answer, backup_report, known_members};
use crate::cli::findings::{self, Finding};
use crate::cli::output::escape;
use crate::core::health::{CONNECT_MEMBERS, Problem, START_OR_RECOVER, START_OR_RESTORE, Severity};
use crate::server::client::NO_LEADER;

const SILENCE_REMEDY: &str = "Start the member, or check that this machine can reach it. If it runs, correct what the \
    error names: `dkv doctor` examines TLS and logins";

const LOGIN_REMEDY: &str =
    "Start the missing members. The member's status page needs no login, and names them";

pub(super) struct ClusterVerdict {
    /// `None` if nothing is known to be wrong, and a member has not told its findings.
    severity: Option<Severity>,
    findings: Vec<Finding>,
    /// What the verdict does not cover.
    caveats: Vec<String>,
}

impl ClusterVerdict {
    pub(super) fn of(answers: &[Answer]) -> ClusterVerdict {
        let mut of_members = Vec::from_iter(answers.iter().filter_map(|answer| answer.findings.clone().ok()));
        of_members.push(answers.iter().filter_map(|answer| silence(answer, answers)).collect());
        of_members.push(Vec::from_iter(backup_report(answers).and_then(|report| report.missing_target())));
        let mut findings = findings::merge(of_members);
        // A member that is cut off cannot know that the others run.
        if has_running_majority(answers) {
            for Finding { body, .. } in &mut findings {
                if [START_OR_RECOVER, START_OR_RESTORE].contains(&body.remedy.as_str()) {
                    CONNECT_MEMBERS.clone_into(&mut body.remedy);
                }
            }
        }

        let answered =
            Vec::from_iter(answers.iter().filter(|answer| answer.status.is_ok() || answer.is_denied));
        let mut severity = findings::severity(&findings);
        if answered.is_empty() {
            severity = Severity::Unavailable;
        } else if answered.iter().any(|answer| is_serving_voter(answer)) {
            // A member that is cut off fails its own clients, but the cluster goes on.
            severity = severity.min(Severity::Degraded);
        }
        let is_known = severity > Severity::Warning || answered.iter().all(|answer| answer.findings.is_ok());
        ClusterVerdict { severity: is_known.then_some(severity), findings, caveats: caveats(answers) }
    }
}

/// Whether all members were asked, and a majority of the voters have answered.
fn has_running_majority(answers: &[Answer]) -> bool {
    let voters = Vec::from_iter(
        answers.iter().filter(|it| it.member.as_ref().is_none_or(|member| !member.is_learner)),
    );
    let mut running = BTreeSet::new();
    for status in voters.iter().filter_map(|voter| voter.status.as_ref().ok()) {
        running.extend(status.header.as_ref().map(|header| header.member_id));
    }
    let has_asked_all = answers.iter().all(|answer| answer.member_count <= answers.len());
    has_asked_all && running.len() > voters.len() / 2
}

fn is_serving_voter(answer: &Answer) -> bool {
    let is_voter = answer.status.as_ref().is_ok_and(|status| !status.is_learner);
    is_voter && answer.findings.as_ref().is_ok_and(|found| findings::severity(found) < Severity::Unavailable)
}

/// The finding for a member that has not answered this command.
fn silence(answer: &Answer, all: &[Answer]) -> Option<Finding> {
    let error = answer.status.as_ref().err().filter(|_| answer.is_failure() && !answer.is_denied)?;
    let (problem, remedy) = if error.ends_with(NO_LEADER) {
        (Problem::LostQuorum, LOGIN_REMEDY)
    } else {
        (Problem::SilentMember, SILENCE_REMEDY)
    };
    let mut finding = match &answer.member {
        Some(member) => Finding::of_member(member.id, &known_members(all), problem, error, remedy),
        None => Finding::new(&answer.address, problem, error, remedy),
    };
    // No quorum counts a learner.
    if problem == Problem::SilentMember && answer.member.as_ref().is_some_and(|member| member.is_learner) {
        Severity::Warning.name().clone_into(&mut finding.body.severity);
    }
    Some(finding)
}

fn caveats(answers: &[Answer]) -> Vec<String> {
    let mut caveats = Vec::new();
    for answer in answers.iter().filter(|answer| answer.status.is_ok()) {
        let address = &answer.address;
        if let Err(reason) = &answer.findings {
            caveats.push(format!("{address} {reason}."));
        } else if answer.details.as_ref().is_some_and(|details| details.verdict.is_none()) {
            caveats.push(format!(
                "{address} runs an older release, which does not report failing calls or a takeover."
            ));
        }
    }
    if answers.iter().any(|answer| answer.is_denied) {
        caveats.push(
            "Authentication is on: pass --user and the password of a user with the role root.".to_owned(),
        );
    }
    let members = answers.iter().map(|answer| answer.member_count).max().unwrap_or(0);
    if answers.len() < members {
        caveats.push(format!(
            "This asked {} of {members} members. `dkv status --cluster` asks all.",
            answers.len()
        ));
    }
    caveats
}

impl fmt::Display for ClusterVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Verdict: {}.", self.severity.map_or("unknown", Severity::verdict))?;
        for caveat in &self.caveats {
            write!(f, " {}", escape::line(caveat))?;
        }
        writeln!(f)?;
        findings::condense(&self.findings).iter().try_for_each(|finding| write!(f, "\n{finding}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::proto::{Member, ResponseHeader, StatusResponse};

    /// The answer of one of three voters. If it runs, it is cut off from the others.
    fn answer(id: u64, runs: bool) -> Answer {
        let header = Some(ResponseHeader { member_id: id, ..ResponseHeader::default() });
        let status = if runs {
            Ok(StatusResponse { header, ..StatusResponse::default() })
        } else {
            Err(String::new())
        };
        let lost_quorum = Finding::of_member(id, &[], Problem::LostQuorum, "", START_OR_RECOVER);
        Answer {
            address: id.to_string(),
            member: Some(Member { id, ..Member::default() }),
            findings: status.clone().map(|_| vec![lost_quorum]),
            status,
            is_denied: false,
            leader_name: None,
            geo: None,
            details: None,
            member_count: 3,
        }
    }

    #[test]
    fn a_recovery_is_not_advised_while_a_majority_runs() {
        let advises =
            |answers: &[Answer]| ClusterVerdict::of(answers).to_string().contains("--force-new-cluster");
        assert!(advises(&[answer(1, true)]));
        assert!(advises(&[answer(1, true), answer(2, false), answer(3, false)]));
        assert!(!advises(&[answer(1, true), answer(2, true), answer(3, false)]));
    }
}
