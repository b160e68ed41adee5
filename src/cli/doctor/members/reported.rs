//! Joins the findings that the members report with those that the doctor makes by comparing the members.

use super::Answers;
use crate::cli::doctor::Problem;
use crate::cli::findings::{self, Finding};

/// The findings of all members that have answered.
pub(super) fn collect(answers: &Answers) -> Vec<Finding> {
    let mut of_members = Vec::new();
    for (address, answer) in answers {
        let Ok(answer) = answer else { continue };
        of_members.push(findings::of_member(address, &answer.status, &answer.problems, &answer.members));
    }
    findings::merge(of_members)
}

/// Whether a finding may outlast its cause by a few seconds.
pub(super) fn may_be_past(finding: &Finding, answers: &Answers) -> bool {
    let has_answered = |id| answers.values().flatten().any(|answer| answer.member() == id);
    let is_back = finding.is(Problem::SilentMember) && finding.body.member_id.is_some_and(has_answered);
    let lingers = finding.is_symptom() || finding.is(Problem::ClosedConnections);
    let is_of_group = finding.is(Problem::LostQuorum) && finding.body.member_id.is_none();
    is_back || is_of_group || (lingers && !finding.is_harmless())
}

/// Whether a finding of the doctor says better what a member has reported. The doctor has asked the other members too.
fn replaces(own: &Finding, reported: &Finding) -> bool {
    let is_same_member = own.body.member_id.is_some() && own.body.member_id == reported.body.member_id;
    let is_of_cluster = own.is(Problem::LostQuorum) && !own.place.starts_with("group ");
    if reported.is(Problem::SilentMember) {
        is_of_cluster || (is_same_member && !own.is(Problem::ClockStep))
    } else if reported.is(Problem::LostQuorum) && reported.body.member_id.is_some() {
        is_of_cluster || own.is(Problem::SeveralClusters) || (is_same_member && own.is(Problem::StaleMember))
    } else {
        reported.is(Problem::LostQuorum) && own.is_same(reported)
    }
}

/// Adds the `reported` findings to the doctor's `own`, so that each fault appears once, with its start.
pub(super) fn join(mut own: Vec<Finding>, reported: Vec<Finding>) -> Vec<Finding> {
    // A member whose peers run as another cluster has no leader, but no member is lost.
    let is_divided = reported.iter().any(|finding| finding.is(Problem::SeveralClusters));
    let mut kept = Vec::<Finding>::new();
    for finding in reported {
        if let Some(better) = own.iter_mut().find(|own| replaces(own, &finding)) {
            better.date_from(&finding);
        } else if !(is_divided && finding.is(Problem::LostQuorum)) {
            kept.push(finding);
        }
    }
    own.retain(|own| !kept.iter().any(|finding| finding.is_same(own)));
    own.extend(kept);
    own
}
