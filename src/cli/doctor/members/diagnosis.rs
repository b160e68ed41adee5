//! Compares the answers of a cluster's members, and finds what no single member can know.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Answer, Answers, DIVERGENCE_REMEDY, answer_at};
use crate::cli::doctor::certificate::REISSUE;
use crate::cli::doctor::{Finding, Problem};
use crate::cli::output::member_table::label;
use crate::core::health::{CHOOSE_CLUSTER, RENEW};
use crate::core::host::address::Address;
use crate::server::client::{NO_LEADER, Unreachable};
use crate::server::proto::Member;
use crate::server::proto::dkv::{RefusalKind, RefusedPeer};

/// A known member that did not answer.
#[derive(Default)]
struct SilentMember<'a> {
    /// Its client URLs, and why each gave no answer. Empty if no URL is known.
    attempts: Vec<(&'a str, Option<&'a Unreachable>)>,
}

impl SilentMember<'_> {
    fn failed_with(&self, is_cause: fn(&Unreachable) -> bool) -> bool {
        self.attempts.iter().any(|(_, cause)| cause.is_some_and(is_cause))
    }
}

impl fmt::Display for SilentMember<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.attempts.is_empty() {
            return f.write_str("no reachable member knows its client address");
        }
        let attempts: Vec<_> = self.attempts.iter().map(|(url, cause)| describe(url, *cause)).collect();
        write!(f, "no answer at {}", attempts.join(", "))
    }
}

fn is_timeout(cause: &Unreachable) -> bool {
    matches!(cause, Unreachable::Timeout)
}

fn is_expired(cause: &Unreachable) -> bool {
    matches!(cause, Unreachable::Handshake(error) if error.is_expired())
}

/// Whether the chain of the member's certificate breaks a rule.
pub(super) fn is_refused(cause: &Unreachable) -> bool {
    matches!(cause, Unreachable::Handshake(error) if error.refusal().is_some())
}

/// Returns the findings, and whether any of them may be transient. `reached` is the highest applied index of
/// each cluster in the first round of queries.
pub(super) fn diagnose(answers: &Answers, reached: &BTreeMap<u64, u64>) -> (Vec<Finding>, bool) {
    let answered: Vec<(&String, &Answer)> =
        answers.iter().filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?))).collect();
    let mut findings = Vec::new();
    // A member that timed out may only be busy.
    let mut is_transient = answers.values().any(|answer| answer.as_ref().is_err_and(is_timeout));

    for (address, answer) in &answered {
        findings.extend(clock_skew(address, answer));
        if let Some(finding) = lag(address, answer, &answered, reached) {
            // The member may be catching up.
            is_transient = true;
            findings.push(finding);
        }
    }

    let members = Vec::from_iter(answered.iter().flat_map(|(_, answer)| answer.members.clone()));
    let refusals = answered.iter().flat_map(|(_, answer)| &answer.problems.refused_peers);
    let refused: BTreeMap<u64, &RefusedPeer> = refusals.map(|peer| (peer.member_id, peer)).collect();
    findings.extend(versions(&answered));
    findings.extend(differences(&answered));

    let silent = silent(answers, &answered);
    let (answering, voters) = voters(&answered, &silent);
    let several = clusters(&answered);
    let elsewhere = refused.values().filter(|peer| peer.kind() == RefusalKind::OtherCluster).count();
    let is_quorum_divided = elsewhere > 0 && answering + elsewhere > voters / 2;
    // The missing members run in another cluster, so this is not a lost quorum.
    let is_elsewhere = several.is_some() || is_quorum_divided;
    findings.extend(several);

    let has_leader = answered.iter().any(|(_, answer)| answer.status.leader != 0);
    // A leader that has lost its quorum takes a while to step down.
    let is_stable = has_leader && answering > voters / 2;
    is_transient |= !answered.is_empty() && !is_stable;

    if has_leader {
        findings.extend(unknown_addresses(answers, &answered));
        // A refused member already has its finding.
        let unexplained = silent.iter().filter(|(member, _)| !refused.contains_key(member));
        findings.extend(unexplained.map(|(member, reason)| silence(*member, &members, reason)));
    } else if answered.is_empty() {
        // Without a leader, the cause must be fixed first, so it is listed first.
        findings.insert(0, no_answers(answers));
    } else if !is_elsewhere {
        let is_sharded = answered[0].1.problems.is_sharded;
        findings.insert(0, without_leader(answering, voters, &silent, &members, is_sharded));
    }
    (findings, is_transient)
}

/// The finding for a member whose clock differs from this machine's.
fn clock_skew(address: &str, answer: &Answer) -> Option<Finding> {
    let (gap, is_ahead) = answer.clock?;
    let seconds = gap.as_secs();
    let way = if is_ahead { "ahead of" } else { "behind" };
    let reason = format!("the member's clock is at least {seconds} seconds {way} this machine's clock");
    let remedy = "Synchronize both clocks with a time server. Data is not at risk, because dkv \
                          does not order writes by time, but certificate checks need a correct clock";
    Some(Finding::new(address, Problem::ClockStep, reason, remedy))
}

/// The finding for a member that is behind its cluster, or that does not know the cluster's leader.
fn lag(
    address: &str,
    answer: &Answer,
    answered: &[(&String, &Answer)],
    reached: &BTreeMap<u64, u64>,
) -> Option<Finding> {
    // Only a leader of its own cluster can replicate to it.
    let has_leader =
        answered.iter().any(|(_, other)| other.status.leader != 0 && other.cluster() == answer.cluster());
    if !has_leader {
        return None;
    }
    let reached = reached.get(&answer.cluster()).copied().unwrap_or_default();
    let applied = answer.status.raft_applied_index;
    let lacks_leader = answer.status.leader == 0;
    if applied >= reached && !lacks_leader {
        return None;
    }

    let sees = if lacks_leader { "; this member has no leader" } else { "" };
    let reason = format!("the applied index is {applied}, and the cluster has reached {reached}{sees}");
    let remedy = "Check that this member and its peers can reach each other's peer addresses (see \
                          `dkv member list`). If they can, wait for it to catch up";
    let finding = Finding::of_member(answer.member(), &answer.members, Problem::StaleMember, reason, remedy);
    Some(Finding { place: address.to_owned(), ..finding })
}

/// The finding for a member that does not answer while the cluster has a leader.
fn silence(member: u64, members: &[Member], reason: &SilentMember<'_>) -> Finding {
    let (problem, remedy) = if reason.failed_with(is_expired) {
        (Problem::ExpiredCertificate, RENEW)
    } else if reason.failed_with(is_refused) {
        (Problem::RefusedCertificate, REISSUE)
    } else if reason.failed_with(|cause| matches!(cause, Unreachable::Handshake(_))) {
        (Problem::SilentMember, "The member runs, but TLS fails. Correct its certificate file, or --cacert")
    } else if reason.failed_with(is_timeout) {
        (
            Problem::SilentMember,
            "The request timed out. Check whether the member is paused, overloaded or behind a \
                     firewall, or restart it",
        )
    } else {
        (
            Problem::SilentMember,
            "Start the member, or check that this machine can reach it. If its data is lost, start it with \
             --replace and an empty data directory",
        )
    };
    Finding::of_member(member, members, problem, reason.to_string(), remedy)
}

/// The members that others list and that did not answer.
fn silent<'a>(answers: &'a Answers, answered: &[(&String, &'a Answer)]) -> BTreeMap<u64, SilentMember<'a>> {
    let heard: BTreeSet<u64> = answered.iter().map(|(_, answer)| answer.member()).collect();
    let members = answered.iter().flat_map(|(_, answer)| &answer.members);
    let mut silent: BTreeMap<u64, SilentMember<'_>> = BTreeMap::new();
    for Member { id, client_urls, .. } in members.filter(|member| !heard.contains(&member.id)) {
        let attempt =
            |url: &'a String| Some((url.as_str(), answer_at(&Address::of(url), answers)?.as_ref().err()));
        let attempts: Vec<_> = client_urls.iter().filter_map(attempt).collect();
        let member = silent.entry(*id).or_default();
        if !attempts.is_empty() {
            member.attempts = attempts;
        }
    }
    silent
}

/// An address, with the reason why it gave no answer.
fn describe(address: &str, cause: Option<&Unreachable>) -> String {
    cause.map_or_else(|| address.to_owned(), |cause| cause.describe(address))
}

/// The findings for addresses that do not answer and that no member advertises.
fn unknown_addresses<'a>(
    answers: &'a Answers,
    answered: &[(&String, &Answer)],
) -> impl Iterator<Item = Finding> + 'a {
    let members = answered.iter().flat_map(|(_, answer)| &answer.members);
    let known: Vec<Address> =
        members.flat_map(|member| &member.client_urls).map(|url| Address::of(url)).collect();
    let silent = answers
        .iter()
        .filter(move |(address, answer)| answer.is_err() && !known.contains(&Address::of(address)));
    silent.map(|(address, answer)| {
        let reason = format!(
            "no member answers at {}, and no member advertises this address",
            describe(address, answer.as_ref().err())
        );
        Finding::new(address, Problem::SilentMember, reason, "Check the address")
    })
}

/// The number of voters that answer, and the number of all voters.
fn voters(answered: &[(&String, &Answer)], silent: &BTreeMap<u64, SilentMember<'_>>) -> (usize, usize) {
    let members = answered.first().map_or(&[][..], |(_, first)| &first.members);
    let voters = members.iter().filter(|member| !member.is_learner);
    (voters.clone().filter(|voter| !silent.contains_key(&voter.id)).count(), voters.count())
}

/// The finding when no member answers. Whether there is a leader is then unknown.
fn no_answers(answers: &Answers) -> Finding {
    let places: Vec<_> =
        answers.iter().map(|(address, answer)| describe(address, answer.as_ref().err())).collect();
    let mut causes = answers.values().filter_map(|answer| answer.as_ref().err());
    let (problem, remedy) = if causes.clone().any(is_expired) {
        (Problem::ExpiredCertificate, RENEW)
    } else if causes.clone().any(is_refused) {
        (Problem::RefusedCertificate, REISSUE)
    } else if causes
        .clone()
        .any(|cause| matches!(cause, Unreachable::Denied(status) if status.message().ends_with(NO_LEADER)))
    {
        (
            Problem::LostQuorum,
            "The login needs a leader. Start the missing members, or examine the data directories",
        )
    } else if causes.clone().any(|cause| matches!(cause, Unreachable::Denied(_))) {
        (Problem::NoAccess, "Authentication is on. Pass --user and the password of a user with the role root")
    } else if causes.all(|cause| matches!(cause, Unreachable::Connect(_) | Unreachable::Timeout)) {
        let remedy = "Check these addresses, or pass the address of another member. If no member is \
                      running, start them";
        (Problem::SilentMember, remedy)
    } else {
        let remedy = "Pass the --cacert, --cert and --key that the cluster's clients use, or omit them if it does \
             not use TLS";
        (Problem::NoAccess, remedy)
    };
    Finding::new("the cluster", problem, format!("no member answers at {}", places.join(", ")), remedy)
}

/// The finding when members answer and none knows a leader.
fn without_leader(
    answering: usize,
    voters: usize,
    silent: &BTreeMap<u64, SilentMember<'_>>,
    members: &[Member],
    is_sharded: bool,
) -> Finding {
    let others: Vec<_> =
        silent.iter().map(|(id, reason)| format!("; member {}: {reason}", label(members, *id))).collect();
    let others = others.concat();
    let (reason, remedy) = if answering <= voters / 2 {
        let remedy = if is_sharded {
            "Start the missing members. If they are permanently lost, restore a backup"
        } else {
            "Start the missing members. If they are permanently lost, stop a surviving member and run \
             `dkv recover --force-new-cluster DIRECTORY`, which explains the possible data loss before it changes \
             anything"
        };
        let must = voters / 2 + 1;
        (format!("no leader: {answering} of {voters} voters reachable, quorum is {must}{others}"), remedy)
    } else {
        let remedy = "Check that the members can reach each other's peer addresses (see `dkv member list`)";
        (format!("no leader, although {answering} of {voters} voters are reachable{others}"), remedy)
    };
    Finding::new(
        if is_sharded { "the meta group" } else { "the cluster" },
        Problem::LostQuorum,
        reason,
        remedy,
    )
}

/// Whether members know each other that are not of one cluster.
fn clusters(answered: &[(&String, &Answer)]) -> Option<Finding> {
    let mut clusters: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    answered.iter().for_each(|(address, answer)| clusters.entry(answer.cluster()).or_default().push(address));
    let list: Vec<_> =
        clusters.iter().map(|(cluster, places)| format!("{cluster:016x} at {}", places.join(", "))).collect();
    let reason = format!("the members belong to different clusters: {}", list.join("; "));
    (list.len() > 1).then(|| Finding::new("the cluster", Problem::SeveralClusters, reason, CHOOSE_CLUSTER))
}

/// Whether two members of a cluster hold something else at the same entry, or at the same revision.
fn differences(answered: &[(&String, &Answer)]) -> Option<Finding> {
    answered.iter().enumerate().find_map(|(at, (one, first))| {
        let others = answered[at + 1..].iter().filter(|(_, second)| first.cluster() == second.cluster());
        others.clone().find_map(|(other, second)| {
            let revision = |answer: &Answer| answer.status.header.as_ref().map(|header| header.revision);
            let applied = first.status.raft_applied_index;
            let revisions = [revision(first), revision(second)];
            let same_entry = applied == second.status.raft_applied_index && revisions[0] != revisions[1];
            let same_revision =
                first.hash.zip(second.hash).is_some_and(|((a, at), (b, then))| at == then && a != b);
            let reason =
                format!("{one} and {other} have different data at the same applied index or revision");
            (same_entry || same_revision)
                .then(|| Finding::new("the cluster", Problem::ReplicasDiffer, reason, DIVERGENCE_REMEDY))
        })
    })
}

/// Whether members are of different versions.
fn versions(answered: &[(&String, &Answer)]) -> Option<Finding> {
    // A setting chooses the version of etcd, so that tells only those releases apart which do not name themselves.
    let release = |answer: &Answer| match &answer.problems.release {
        Some(release) => release.clone(),
        None => format!("one that serves etcd's API {}", answer.status.version),
    };
    let releases = BTreeSet::from_iter(answered.iter().map(|(_, answer)| release(answer)));
    let list = Vec::from_iter(releases);
    let reason = format!("the members run different releases: {}", list.join(" and "));
    let remedy = "Finish the upgrade: bring all members to the same version, one at a time";
    (list.len() > 1).then(|| Finding::new("the cluster", Problem::MixedReleases, reason, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::proto::dkv::Problems;
    use crate::server::proto::{ResponseHeader, StatusResponse};

    fn answer(cluster_id: u64, applied: u64, revision: i64, hash: u32) -> Answer {
        let header = ResponseHeader { cluster_id, revision, ..ResponseHeader::default() };
        let status =
            StatusResponse { header: Some(header), raft_applied_index: applied, ..StatusResponse::default() };
        Answer {
            status,
            problems: Problems::default(),
            members: Vec::new(),
            is_etcd: false,
            clock: None,
            hash: Some((hash, revision)),
        }
    }

    #[test]
    fn members_that_hold_something_else_at_the_same_point_differ() {
        let places = ["a", "b"].map(str::to_owned);
        let found = |one: &Answer, other: &Answer| {
            let answered = [(&places[0], one), (&places[1], other)];
            let kinds = [Problem::ReplicasDiffer, Problem::SeveralClusters];
            [differences(&answered), clusters(&answered)]
                .map(|finding| kinds.into_iter().find(|kind| finding.as_ref().is_some_and(|it| it.is(*kind))))
        };
        let one = answer(1, 10, 4, 7);
        assert_eq!(found(&one, &answer(1, 10, 4, 7)), [None, None]);
        assert_eq!(found(&one, &answer(1, 9, 3, 6)), [None, None], "it is behind");
        assert_eq!(found(&one, &answer(1, 10, 1, 0)), [Some(Problem::ReplicasDiffer), None]);
        assert_eq!(found(&one, &answer(1, 11, 4, 8)), [Some(Problem::ReplicasDiffer), None]);
        assert_eq!(found(&one, &answer(2, 10, 1, 0)), [None, Some(Problem::SeveralClusters)]);
    }

    #[test]
    fn the_reported_version_of_etcd_does_not_decide_the_release() {
        let place = String::new();
        let member = |release: Option<&str>, version: &str| {
            let mut answer = answer(1, 10, 4, 7);
            answer.problems.release = release.map(str::to_owned);
            answer.status.version = version.to_owned();
            answer
        };
        let one = member(Some("0.1.3"), "3.5.30");
        let differs = |other| versions(&[(&place, &one), (&place, &other)]).is_some();
        assert!(!differs(member(Some("0.1.3"), "3.7.1")));
        assert!(differs(member(Some("0.1.4"), "3.5.30")));
        assert!(differs(member(None, "3.5.30")));
    }

    #[test]
    fn different_releases_do_not_fail_the_check_between_the_steps_of_an_upgrade() {
        let place = String::new();
        let mut old = answer(1, 10, 4, 7);
        old.status.version = "3.5.13".to_owned();
        let finding = versions(&[(&place, &old), (&place, &answer(1, 10, 4, 7))]).expect("it is reported");
        assert!(finding.is_harmless());
    }

    #[test]
    fn a_silent_member_is_named_and_keeps_its_id_as_the_place() {
        let finding = |leader, names: &[&str]| {
            let mut own = answer(1, 10, 4, 7);
            let members =
                (0..).zip(names).map(|(id, &name)| Member { id, name: name.to_owned(), ..Member::default() });
            own.members = members.collect();
            own.status.leader = leader;
            let (mut findings, _) = diagnose(&Answers::from([(String::new(), Ok(own))]), &BTreeMap::new());
            findings.remove(0)
        };
        let silent = finding(1, &["a", "b"]);
        assert_eq!(silent.body.subject, "member b (1)");
        assert_eq!(silent.place, "member 1");
        let reason = finding(0, &["a", "b", ""]).body.reason;
        assert!(reason.contains("; member b (1): ") && reason.contains("; member 2: "), "{reason}");
    }
}
