//! Queries the running members of a cluster, and checks their answers against each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, SystemTime};

use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::certificate::RENEW;
use super::engines::MemberEngine;
use super::groups::{self, Host};
use super::legacy::parse_legacy_status;
use super::levels::LevelReport;
use super::{Finding, Problem, regions, repair};
use crate::client::{self, Endpoints, NO_LEADER, Unreachable, call, call_with_metadata, is_denied};
use crate::host::address::Address;
use crate::node::monitor::digest::is_too_large_to_hash;
use crate::node::storage::corruption::REPLACE;
use crate::proto::dkv::{ClusterReport, Problems, RefusalKind};
use crate::proto::{
    HashKvRequest, HashKvResponse, Member, MemberListRequest, MemberListResponse, StatusRequest,
    StatusResponse, method,
};

/// How long a member may take to answer.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// How long to wait for an election to finish and for members to catch up.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(6);
pub(super) const PAUSE: Duration = Duration::from_millis(200);

/// Two clocks that follow a time server differ by less.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(1);

/// The precision of the `date` header: it has whole seconds, and is cached for one second.
const DATE_RANGE: Duration = Duration::from_secs(2);

/// The remedy for members of different clusters.
const CHOOSE: &str = "Decide which cluster clients should use, and stop the members of the other clusters. \
                      Writes to one cluster do not reach the others";

pub(super) const DIVERGENCE_REMEDY: &str = "Stop all writes. Back up each member with `dkv snapshot save`, decide \
    which backup is correct, and restore a new cluster from it. This should be impossible: please report it as a bug";

/// The answers of one member. In a sharded cluster they describe its replica of the meta group.
#[derive(Clone, Debug)]
struct Answer {
    status: StatusResponse,
    problems: Problems,
    /// All members, as it knows them.
    members: Vec<Member>,
    /// Its clock skew if that is significant, and whether its clock is ahead.
    clock: Option<(Duration, bool)>,
    /// The hash of its keys and the revision of that hash, if it arrived in time.
    hash: Option<(u32, i64)>,
}

impl Answer {
    fn cluster(&self) -> u64 {
        self.status.header.as_ref().map_or(0, |header| header.cluster_id)
    }

    fn member(&self) -> u64 {
        self.status.header.as_ref().map_or(0, |header| header.member_id)
    }

    fn engine(&self) -> MemberEngine {
        MemberEngine::of(&self.status, &self.problems)
    }
}

/// A cluster that runs.
pub(super) struct RunningCluster {
    pub(super) cluster: u64,
    /// The ids of its members.
    pub(super) members: BTreeSet<u64>,
    pub(super) levels: LevelReport,
    pub(super) engines: Vec<MemberEngine>,
    pub(super) shards: Option<ClusterReport>,
}

/// The answer from each address.
type Answers = BTreeMap<String, Result<Answer, Unreachable>>;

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

/// Adds the findings for the members at these addresses, and for all members that they list. Returns the
/// cluster as seen by the member with the highest applied index.
pub(super) async fn examine(members: &Endpoints, findings: &mut Vec<Finding>) -> Option<RunningCluster> {
    let end = Instant::now() + SETTLE_TIMEOUT;
    let mut reached = BTreeMap::new();
    loop {
        let answers = query_all(members).await;
        if reached.is_empty() {
            for answer in answers.values().flatten() {
                let furthest = reached.entry(answer.cluster()).or_default();
                *furthest = answer.status.raft_applied_index.max(*furthest);
            }
        }
        let (found, is_transient) = diagnose(&answers, &reached);
        // Retry while a finding may be transient.
        if !is_transient || Instant::now() >= end {
            findings.extend(found);
            let furthest =
                answers.values().flatten().max_by_key(|answer| answer.status.raft_applied_index)?;
            let own = answers.values().flatten().filter(|answer| answer.cluster() == furthest.cluster());
            let own: BTreeMap<_, _> = own.map(|answer| (answer.member(), answer)).collect();
            let levels: Vec<_> =
                own.values().map(|answer| (answer.member(), answer.problems.levels.as_ref())).collect();
            findings
                .extend(repair::examine(&furthest.problems, &furthest.members, |id| own.contains_key(&id)));
            findings.extend(regions::placement(&furthest.problems, &furthest.members));
            findings.extend(own.values().flat_map(|answer| regions::links(&answer.problems)));
            return Some(RunningCluster {
                shards: examine_groups(members, &answers, furthest, findings).await,
                cluster: furthest.cluster(),
                members: furthest.members.iter().map(|member| member.id).collect(),
                levels: LevelReport::of(&furthest.members, &levels),
                engines: own.values().map(|answer| answer.engine()).collect(),
            });
        }
        sleep(PAUSE).await;
    }
}

/// Examines the data groups of the cluster of `furthest`, if it is sharded.
async fn examine_groups(
    members: &Endpoints,
    answers: &Answers,
    furthest: &Answer,
    findings: &mut Vec<Finding>,
) -> Option<ClusterReport> {
    let answered = answers.iter().filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?)));
    let own =
        answered.filter(|(_, answer)| answer.problems.is_sharded && answer.cluster() == furthest.cluster());
    let host = |address, answer: &Answer| Host {
        endpoint: members.only(address),
        is_on_disk: answer.engine().is_on_disk(),
    };
    let hosts: BTreeMap<_, _> =
        own.map(|(address, answer)| (answer.member(), host(address, answer))).collect();
    groups::examine(&hosts.get(&furthest.member())?.endpoint, &hosts, findings).await
}

/// The addresses of these URLs that have no answer yet, each in one spelling. The TLS flags decide whether TLS is used.
fn unasked<'a>(urls: impl Iterator<Item = &'a String>, answers: &Answers) -> Vec<Address> {
    let mut addresses = Vec::new();
    for address in urls.map(|url| Address::of(url)) {
        if answer_at(&address, answers).is_none() && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

fn answer_at<'a>(address: &Address, answers: &'a Answers) -> Option<&'a Result<Answer, Unreachable>> {
    answers.iter().find(|(asked, _)| Address::of(asked) == *address).map(|(_, answer)| answer)
}

/// Queries these endpoints, and then the members that they list.
async fn query_all(members: &Endpoints) -> Answers {
    let mut answers = Answers::new();
    let mut next = unasked(members.endpoints.iter(), &answers);
    while !next.is_empty() {
        let query_one = |address: Address| {
            let address = address.to_string();
            let members = members.only(&address);
            async move {
                let answer = query(&address, &members).await;
                (address, answer)
            }
        };
        let mut queries: JoinSet<_> = next.into_iter().map(query_one).collect();
        while let Some(Ok((address, answer))) = queries.join_next().await {
            answers.insert(address, answer);
        }
        let answered: BTreeSet<u64> = answers.values().flatten().map(Answer::member).collect();
        let members = answers.values().flatten().flat_map(|answer| &answer.members);
        let others = members.filter(|member| !answered.contains(&member.id));
        next = unasked(others.flat_map(|member| &member.client_urls), &answers);
    }
    answers
}

async fn query(address: &str, members: &Endpoints) -> Result<Answer, Unreachable> {
    let endpoint = members.endpoint(address)?.connect_timeout(TIMEOUT);
    let silent = |_: Elapsed| Unreachable::Timeout;
    let channel = timeout(TIMEOUT, endpoint.connect()).await.map_err(silent)??;
    let channel = members.login.over(address, channel);
    // A server listens, but it uses another protocol or rejects this client.
    let refused = |status: Status| {
        if is_denied(&status)
            || status.message().contains("too many")
            || status.message().ends_with(NO_LEADER)
        {
            return Unreachable::Denied(status);
        }
        Unreachable::Closed { may_need_certificate: members.credentials.may_need_certificate() }
    };
    timeout(client::TIMEOUT, channel.log_in()).await.map_err(silent)?.map_err(refused)?;
    let before = SystemTime::now();
    let method = method::maintenance::STATUS;
    let status = call_with_metadata::<_, StatusResponse>(channel.clone(), method, StatusRequest {});
    let status = timeout(TIMEOUT, status).await.map_err(silent)?.map_err(refused)?;
    let date =
        status.metadata().get("date").and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    let clock = date.and_then(|date| clocks_apart(before, date, SystemTime::now()));
    let status = status.into_inner();
    let problems = call(channel.clone(), method::diagnostics::PROBLEMS, ());
    let problems = match timeout(TIMEOUT, problems).await.map_err(silent)? {
        Err(error) if error.code() == Code::Unimplemented => parse_legacy_status(&status),
        problems => problems.map_err(refused)?,
    };
    let request = MemberListRequest { linearizable: false };
    let list = call(channel.clone(), method::cluster::MEMBER_LIST, request);
    let list: MemberListResponse = timeout(TIMEOUT, list).await.map_err(silent)?.map_err(refused)?;
    let mut answer = Answer { status, problems, members: list.members, clock, hash: None };
    // The member would go on reading its store after the timeout. The meta group has no keys.
    if !answer.problems.is_sharded
        && !is_too_large_to_hash(answer.engine().is_on_disk(), answer.status.db_size_in_use.unsigned_abs())
    {
        let hash = call(channel, method::maintenance::HASH_KV, HashKvRequest::default());
        let hash = timeout(TIMEOUT, hash).await.ok().and_then(Result::ok);
        answer.hash = hash.map(|found: HashKvResponse| (found.hash, found.hash_revision));
    }
    Ok(answer)
}

/// The least skew of a clock that showed `date` between our times `before` and `after`, and whether that clock
/// is ahead. `None` if the clocks may agree.
fn clocks_apart(before: SystemTime, date: SystemTime, after: SystemTime) -> Option<(Duration, bool)> {
    let ahead = date.duration_since(after).ok().map(|gap| (gap, true));
    let behind = before.duration_since(date + DATE_RANGE).ok().map(|gap| (gap, false));
    ahead.or(behind).filter(|(gap, _)| *gap > CLOCKS_APART_MAX)
}

/// Returns the findings, and whether any of them may be transient. `reached` is the highest applied index of
/// each cluster in the first round of queries.
fn diagnose(answers: &Answers, reached: &BTreeMap<u64, u64>) -> (Vec<Finding>, bool) {
    // A member that timed out may only be busy.
    let has_timeout = answers.values().any(|answer| answer.as_ref().is_err_and(is_timeout));
    let mut findings = Vec::new();
    let mut is_transient = has_timeout;
    let answered: Vec<(&String, &Answer)> =
        answers.iter().filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?))).collect();
    let has_leader = answered.iter().any(|(_, answer)| answer.status.leader != 0);
    let is_any_on_disk = answered.iter().any(|(_, answer)| answer.engine().is_on_disk());
    let mut refused = BTreeMap::new();
    for (address, answer) in &answered {
        let Answer { status, problems, clock, .. } = answer;
        let reached = reached.get(&answer.cluster()).copied().unwrap_or_default();
        refused.extend(problems.refused_peers.iter().map(|peer| (peer.member_id, peer)));
        findings.extend(answer.engine().check_quota(address, is_any_on_disk));
        findings.extend(problems.conversion_needs_bytes.map(|bytes| {
            let reason = "the store keeps the layout of an older release, so large deletes are refused";
            let remedy = format!("Make {} MiB of disk space free", bytes.div_ceil(1 << 20));
            Finding::new(address, Problem::PausedConversion, reason, remedy)
        }));
        if problems.is_disk_full {
            let reason =
                "the disk is full: the member serves reads, but gives up leadership or rejects writes";
            let remedy = "Free space on this member's disk. The member resumes by itself";
            findings.push(Finding::new(address, Problem::FullDisk, reason, remedy));
        }
        if problems.has_open_peer_port {
            let reason = "authentication is on without peer TLS that verifies certificates, so any process that reaches \
                          the peer port can read and change all keys";
            let remedy =
                "Start every member with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file";
            findings.push(Finding::new(address, Problem::OpenPeerPort, reason, remedy));
        }
        if let Some(cause) = &problems.corruption {
            let remedy = crate::node::metrics::integrity::REMEDY;
            let reason = format!("alarm CORRUPT: {cause}");
            findings.push(Finding::new(address, Problem::ReplicasDiffer, reason, remedy));
        }
        for stall in &problems.stalls {
            let remedy = "Check this member's disk and the kernel log. The member resumes by itself when the disk does. \
                          Otherwise replace the member";
            findings.push(Finding::new(address, Problem::StalledThread, stall.clone(), remedy));
        }
        for fault in &problems.snapshot_faults {
            let remedy = "Check this member's disk, its free space and the permissions of its data directory. The \
                          member retries by itself. Do not restart it while its snapshot file is damaged";
            findings.push(Finding::new(address, Problem::FailedSnapshot, fault, remedy));
        }
        if let Some(failure) = &problems.backup_failure {
            let remedy =
                "Check the location in --backup-to, its free space and this member's credentials for it";
            findings.push(Finding::new(address, Problem::FailedBackup, failure, remedy));
        }
        if let Some((gap, is_ahead)) = clock {
            let seconds = gap.as_secs();
            let way = if *is_ahead { "ahead of" } else { "behind" };
            let reason =
                format!("the member's clock is at least {seconds} seconds {way} this machine's clock");
            let remedy = "Synchronize both clocks with a time server. Data is not at risk, because dkv \
                          does not order writes by time, but certificate checks need a correct clock";
            findings.push(Finding::new(address, Problem::ClockStep, reason, remedy));
        }
        let applied = status.raft_applied_index;
        let lacks_leader = status.leader == 0;
        // Only a leader of its own cluster can replicate to it.
        let has_leader =
            answered.iter().any(|(_, other)| other.status.leader != 0 && other.cluster() == answer.cluster());
        if has_leader && (applied < reached || lacks_leader) {
            is_transient = true;
            let sees = if lacks_leader { "; this member has no leader" } else { "" };
            let reason =
                format!("the applied index is {applied}, and the cluster has reached {reached}{sees}");
            let remedy = "Check that this member and its peers can reach each other's peer addresses (see \
                          `dkv member list`). If they can, wait for it to catch up";
            findings.push(Finding::new(address, Problem::StaleMember, reason, remedy));
        }
    }
    for (member, peer) in &refused {
        let (problem, remedy) = match peer.kind() {
            RefusalKind::OtherCluster => (Problem::SeveralClusters, CHOOSE),
            RefusalKind::NotAdmitted => (Problem::StaleMember, REPLACE),
        };
        findings.push(Finding::new(format_args!("member {member:x}"), problem, &peer.message, remedy));
    }
    findings.extend(versions(&answered));
    let several = clusters(&answered);
    findings.extend(differences(&answered));
    let silent = silent(answers, &answered);
    let (answering, voters) = voters(&answered, &silent);
    let is_majority = answering > voters / 2;
    let elsewhere = refused.values().filter(|peer| peer.kind() == RefusalKind::OtherCluster).count();
    // The missing members run in another cluster, so this is not a lost quorum.
    let is_elsewhere = several.is_some() || (elsewhere > 0 && answering + elsewhere > voters / 2);
    findings.extend(several);
    // A leader that has lost its quorum takes a while to step down.
    let is_stable = has_leader && is_majority;
    is_transient |= !answered.is_empty() && !is_stable;
    if has_leader {
        findings.extend(unknown_addresses(answers, &answered));
        for (member, reason) in silent.iter().filter(|(member, _)| !refused.contains_key(member)) {
            let (problem, remedy) = if reason.failed_with(is_expired) {
                (Problem::ExpiredCertificate, RENEW)
            } else if reason.failed_with(is_timeout) {
                (
                    Problem::SilentMember,
                    "The request timed out. Check whether the member is paused, overloaded or behind a \
                     firewall, or restart it",
                )
            } else {
                (Problem::SilentMember, "Start the member, or check that this machine can reach it")
            };
            findings.push(Finding::new(
                format_args!("member {member:x}"),
                problem,
                reason.to_string(),
                remedy,
            ));
        }
    } else if answered.is_empty() || !is_elsewhere {
        // This must be fixed first, so it is listed first.
        let finding = if answered.is_empty() {
            no_answers(answers)
        } else {
            without_leader(answering, voters, &silent, answered[0].1.problems.is_sharded)
        };
        findings.insert(0, finding);
    }
    (findings, is_transient)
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
    is_sharded: bool,
) -> Finding {
    let others: Vec<_> =
        silent.iter().map(|(member, reason)| format!("; member {member:x}: {reason}")).collect();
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
    (list.len() > 1).then(|| Finding::new("the cluster", Problem::SeveralClusters, reason, CHOOSE))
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
    let versions: BTreeSet<&str> =
        answered.iter().map(|(_, answer)| answer.status.version.as_str()).collect();
    let list: Vec<_> = versions.into_iter().collect();
    let reason = format!("the members run different releases, which serve etcd's API {}", list.join(" and "));
    let remedy = "Finish the upgrade: bring all members to the same version, one at a time";
    (list.len() > 1).then(|| Finding::new("the cluster", Problem::MixedReleases, reason, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::ResponseHeader;

    fn answer(cluster_id: u64, applied: u64, revision: i64, hash: u32) -> Answer {
        let header = ResponseHeader { cluster_id, revision, ..ResponseHeader::default() };
        let status =
            StatusResponse { header: Some(header), raft_applied_index: applied, ..StatusResponse::default() };
        Answer {
            status,
            problems: Problems::default(),
            members: Vec::new(),
            clock: None,
            hash: Some((hash, revision)),
        }
    }

    #[test]
    fn members_that_hold_something_else_at_the_same_point_differ() {
        let places = ["a", "b"].map(str::to_owned);
        let found = |one: &Answer, other: &Answer| {
            let answered = [(&places[0], one), (&places[1], other)];
            [differences(&answered), clusters(&answered)]
                .map(|finding| finding.map(|finding| finding.problem))
        };
        let one = answer(1, 10, 4, 7);
        assert_eq!(found(&one, &answer(1, 10, 4, 7)), [None, None]);
        assert_eq!(found(&one, &answer(1, 9, 3, 6)), [None, None], "it is behind");
        assert_eq!(found(&one, &answer(1, 10, 1, 0)), [Some(Problem::ReplicasDiffer), None]);
        assert_eq!(found(&one, &answer(1, 11, 4, 8)), [Some(Problem::ReplicasDiffer), None]);
        assert_eq!(found(&one, &answer(2, 10, 1, 0)), [None, Some(Problem::SeveralClusters)]);
    }

    #[test]
    fn different_releases_do_not_fail_the_check_between_the_steps_of_an_upgrade() {
        let place = String::new();
        let mut old = answer(1, 10, 4, 7);
        old.status.version = "3.5.13".to_owned();
        let finding = versions(&[(&place, &old), (&place, &answer(1, 10, 4, 7))]).expect("it is reported");
        assert!(finding.problem.is_harmless());
    }

    #[test]
    fn clocks_are_apart_only_if_no_delay_explains_it() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let seconds = Duration::from_secs;
        assert_eq!(clocks_apart(at(100), at(99), at(101)), None);
        assert_eq!(clocks_apart(at(100), at(97), at(101)), None);
        assert_eq!(clocks_apart(at(100), at(90), at(101)), Some((seconds(8), false)));
        assert_eq!(clocks_apart(at(100), at(130), at(110)), Some((seconds(20), true)));
        assert_eq!(clocks_apart(at(100), at(110), at(130)), None, "the answer took long");
    }
}
