//! What members say who run, and who does not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::certificate::RENEW;
use super::{Finding, Problem};
use crate::api::messages::{
    HashKvRequest, HashKvResponse, Member, MemberListRequest, MemberListResponse, StatusRequest,
    StatusResponse,
};
use crate::api::read_refusal;
use crate::client::{Endpoints, SILENT, call, respond};
use crate::node::OTHER_CLUSTER;
use crate::node::damage::REPLACE;
use crate::tls::{self, EXPIRED};

/// How long a member may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// How long members may take to elect somebody, and to catch up.
const PATIENCE: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(200);

/// Two clocks that follow a time server differ by less.
const CLOCKS_APART_MAX: Duration = Duration::from_secs(1);

/// How exactly a member tells the time: in whole seconds, and it may keep the text of one for another.
const DATE_RANGE: Duration = Duration::from_secs(2);

/// What there is to do about members of several clusters.
const CHOOSE: &str = "See with which cluster clients are to work, and stop the members of the others: what is written there is \
                      not here";

/// What a member says.
#[derive(Clone, Debug)]
struct Answer {
    status: StatusResponse,
    /// All members, as it knows them.
    members: Vec<Member>,
    /// How far its clock is from ours, if it is, and whether ahead.
    clock: Option<(Duration, bool)>,
    /// The hash of its keys and their revision, if it has them in time.
    hash: Option<(u32, i64)>,
}

impl Answer {
    fn cluster(&self) -> u64 {
        self.status.header.as_ref().map_or(0, |header| header.cluster_id)
    }

    fn member(&self) -> u64 {
        self.status.header.as_ref().map_or(0, |header| header.member_id)
    }
}

/// A cluster that runs.
pub(super) struct Running {
    pub(super) cluster: u64,
    /// Who takes part.
    pub(super) members: BTreeSet<u64>,
}

/// By address. Who says nothing may at least show why: it speaks TLS, or believes other certificates.
type Answers = BTreeMap<String, Result<Answer, Option<String>>>;

/// Adds what is wrong with the members at these addresses, and with all others that they know. Returns their cluster as whoever
/// answers knows it that has applied the most.
pub(super) async fn examine(members: &Endpoints, findings: &mut Vec<Finding>) -> Option<Running> {
    let (end, mut reached) = (Instant::now() + PATIENCE, BTreeMap::new());
    loop {
        let answers = ask_all(members).await;
        if reached.is_empty() {
            for answer in answers.values().flatten() {
                let furthest = reached.entry(answer.cluster()).or_default();
                *furthest = answer.status.raft_applied_index.max(*furthest);
            }
        }
        let (found, may_pass) = judge(&answers, &reached);
        // Others may be late, too, with what they say of each other.
        if !may_pass || Instant::now() >= end {
            findings.extend(found);
            let furthest =
                answers.into_values().flatten().max_by_key(|answer| answer.status.raft_applied_index);
            return furthest.map(|answer| Running {
                cluster: answer.cluster(),
                members: answer.members.iter().map(|member| member.id).collect(),
            });
        }
        sleep(PAUSE).await;
    }
}

/// An address without what it may have before it: whether members speak TLS, the credentials say.
fn bare(url: &str) -> String {
    url.split_once("://").map_or(url, |(_, address)| address).trim_end_matches('/').to_owned()
}

/// Asks these, and whomever they name.
async fn ask_all(members: &Endpoints) -> Answers {
    let mut answers = Answers::new();
    let mut next: BTreeSet<String> = members.endpoints.iter().map(|address| bare(address)).collect();
    while !next.is_empty() {
        let ask_one = |address: String| {
            let members = members.only(&address);
            async move {
                let answer = ask(&address, &members).await;
                (address, answer)
            }
        };
        let mut asked: JoinSet<_> = next.into_iter().map(ask_one).collect();
        while let Some(Ok((address, answer))) = asked.join_next().await {
            answers.insert(address, answer);
        }
        let answered: BTreeSet<u64> = answers.values().flatten().map(Answer::member).collect();
        let members = answers.values().flatten().flat_map(|answer| &answer.members);
        let others = members.filter(|member| !answered.contains(&member.id));
        let urls = others.flat_map(|member| &member.client_urls).map(|url| bare(url));
        next = urls.filter(|address| !answers.contains_key(address)).collect();
    }
    answers
}

async fn ask(address: &str, members: &Endpoints) -> Result<Answer, Option<String>> {
    let endpoint = members.endpoint(address).map_err(Some)?.connect_timeout(TIMEOUT);
    let silent = |_: Elapsed| Some(SILENT.to_owned());
    let channel = timeout(TIMEOUT, endpoint.connect()).await.map_err(silent)?;
    let channel = channel.map_err(|error| tls::explain(&error))?;
    let before = SystemTime::now();
    let method = "/etcdserverpb.Maintenance/Status";
    // Somebody is there, and does not understand what is asked, or does not want to.
    let refused =
        |_: Status| Some(format!("whoever is there ends the connection{}", members.credentials.hint()));
    let status = respond::<_, StatusResponse>(channel.clone(), method, StatusRequest {});
    let status = timeout(TIMEOUT, status).await.map_err(silent)?.map_err(refused)?;
    let date =
        status.metadata().get("date").and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    let clock = date.and_then(|date| clocks_apart(before, date, SystemTime::now()));
    let request = MemberListRequest { linearizable: false };
    let list = call(channel.clone(), "/etcdserverpb.Cluster/MemberList", request);
    let list: MemberListResponse = timeout(TIMEOUT, list).await.map_err(silent)?.map_err(refused)?;
    let hash = call(channel, "/etcdserverpb.Maintenance/HashKV", HashKvRequest::default());
    let hash = timeout(TIMEOUT, hash).await.ok().and_then(Result::ok);
    let hash = hash.map(|found: HashKvResponse| (found.hash, found.hash_revision));
    Ok(Answer { status: status.into_inner(), members: list.members, clock, hash })
}

/// How far a clock is from ours at least that showed `date` at some time between two of ours, and whether it is ahead. Nothing
/// if they may agree.
fn clocks_apart(before: SystemTime, date: SystemTime, after: SystemTime) -> Option<(Duration, bool)> {
    let ahead = date.duration_since(after).ok().map(|gap| (gap, true));
    let behind = before.duration_since(date + DATE_RANGE).ok().map(|gap| (gap, false));
    ahead.or(behind).filter(|(gap, _)| *gap > CLOCKS_APART_MAX)
}

/// What is wrong when somebody of each cluster had applied the entry `reached` before this was answered, and whether some of it may
/// pass.
fn judge(answers: &Answers, reached: &BTreeMap<u64, u64>) -> (Vec<Finding>, bool) {
    // Whoever says nothing may only have much to do.
    let is_silent = |answer: &Result<Answer, Option<String>>| {
        answer.as_ref().is_err_and(|reason| reason.as_deref() == Some(SILENT))
    };
    let (mut findings, mut may_pass) = (Vec::new(), answers.values().any(is_silent));
    let answered: Vec<(&String, &Answer)> =
        answers.iter().filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?))).collect();
    let is_led = answered.iter().any(|(_, answer)| answer.status.leader != 0);
    let mut refused = BTreeMap::new();
    for (address, answer) in &answered {
        let Answer { status, clock, .. } = answer;
        let reached = reached.get(&answer.cluster()).copied().unwrap_or_default();
        for error in &status.errors {
            if let Some((member, reason)) = read_refusal(error) {
                refused.insert(member, reason.to_owned());
            }
            let (size, quota) = (status.db_size_in_use, status.db_size_quota);
            if error.contains("alarm:NOSPACE") && quota > 0 && size >= quota {
                let remedy = "Delete keys; or, if the members have the memory, start all of them with a larger \
                              --quota-backend-bytes, one after the other";
                let reason = format!(
                    "it refuses puts, since keys and values take {size} bytes, and {quota} are what they may"
                );
                findings.push(Finding::new(address, Problem::FullStore, reason, remedy));
            } else if error.contains("alarm:NOSPACE") {
                let remedy = "Make room on the disk of this member. It goes on by itself";
                let reason = "its disk is full: it does not lead, or refuses writes, and serves reads";
                findings.push(Finding::new(address, Problem::FullDisk, reason, remedy));
            }
        }
        if let Some((gap, is_ahead)) = clock {
            let (seconds, way) = (gap.as_secs(), if *is_ahead { "ahead of" } else { "behind" });
            let reason = format!("its clock is at least {seconds} seconds {way} this machine's");
            let remedy = "See which of the two is wrong, and have both follow a time server. No data is in danger: members \
                          order nothing by clocks; but certificates depend on them";
            findings.push(Finding::new(address, Problem::ClockStep, reason, remedy));
        }
        let (applied, lacks_leader) = (status.raft_applied_index, status.leader == 0);
        // Nobody of another cluster can tell it anything.
        let is_led =
            answered.iter().any(|(_, other)| other.status.leader != 0 && other.cluster() == answer.cluster());
        if is_led && (applied < reached || lacks_leader) {
            may_pass = true;
            let sees = if lacks_leader { ", and sees no leader" } else { "" };
            let reason = format!("it has applied entry {applied}, and another member {reached}{sees}");
            let remedy = "See whether the others reach it, at its address in their --initial-cluster, and it them; else give \
                          it time";
            findings.push(Finding::new(address, Problem::StaleMember, reason, remedy));
        }
    }
    for (member, reason) in &refused {
        let (problem, remedy) = if reason == OTHER_CLUSTER {
            (Problem::SeveralClusters, CHOOSE)
        } else {
            (Problem::StaleMember, REPLACE)
        };
        findings.push(Finding::new(format_args!("member {member:x}"), problem, reason, remedy));
    }
    findings.extend(versions(&answered));
    let several = clusters(&answered);
    findings.extend(differences(&answered));
    let silent = silent(answers, &answered);
    let (answering, voters) = voters(&answered, &silent);
    let is_majority = answering > voters / 2;
    let elsewhere = refused.values().filter(|reason| *reason == OTHER_CLUSTER).count();
    // Then nobody has to be started, nor is gone for good.
    let is_elsewhere = several.is_some() || elsewhere > 0 && answering + elsewhere > voters / 2;
    findings.extend(several);
    // Whoever led before the others went does not notice at once.
    let is_stable = is_led && is_majority;
    may_pass |= !answered.is_empty() && !is_stable;
    if is_led {
        findings.extend(nobodys(answers, &answered));
        for (member, reason) in silent.iter().filter(|(member, _)| !refused.contains_key(member)) {
            let (problem, remedy) = if EXPIRED.iter().any(|expired| reason.contains(expired)) {
                (Problem::ExpiredCertificate, RENEW)
            } else if reason.contains(SILENT) {
                (
                    Problem::SilentMember,
                    "It runs, or seems to. See what it waits for, or stop it and start it again",
                )
            } else {
                (Problem::SilentMember, "Start it, or see whether this machine reaches it")
            };
            findings.push(Finding::new(format_args!("member {member:x}"), problem, reason, remedy));
        }
    } else if answered.is_empty() || !is_elsewhere {
        // Nothing else can be mended before.
        let finding =
            if answered.is_empty() { unheard(answers) } else { without_leader(answering, voters, &silent) };
        findings.insert(0, finding);
    }
    (findings, may_pass)
}

/// Members that do not answer, and what is known of them.
fn silent(answers: &Answers, answered: &[(&String, &Answer)]) -> BTreeMap<u64, String> {
    let heard: BTreeSet<u64> = answered.iter().map(|(_, answer)| answer.member()).collect();
    let members = answered.iter().flat_map(|(_, answer)| &answer.members);
    let mut silent = BTreeMap::new();
    for Member { id, client_urls, .. } in members.filter(|member| !heard.contains(&member.id)) {
        let asked = client_urls.iter().filter_map(|url| Some(silence(url, answers.get(&bare(url))?)));
        let asked: Vec<_> = asked.collect();
        if !asked.is_empty() {
            silent.insert(*id, format!("it does not answer at {}", asked.join(", ")));
        }
        silent
            .entry(*id)
            .or_insert_with(|| "no member that answers has heard of it since it started".to_owned());
    }
    silent
}

/// An address that does not answer, and what shows why.
fn silence(address: &str, answer: &Result<Answer, Option<String>>) -> String {
    match answer {
        Err(Some(reason)) => format!("{address} ({reason})"),
        _ => address.to_owned(),
    }
}

/// Addresses that somebody gave and at which nobody answers, nor says that a member should.
fn nobodys<'a>(answers: &'a Answers, answered: &[(&String, &Answer)]) -> impl Iterator<Item = Finding> + 'a {
    let members = answered.iter().flat_map(|(_, answer)| &answer.members);
    let known: BTreeSet<String> =
        members.flat_map(|member| &member.client_urls).map(|url| bare(url)).collect();
    let silent = answers.iter().filter(move |(address, answer)| answer.is_err() && !known.contains(*address));
    silent.map(|(address, answer)| {
        let reason =
            format!("nobody answers at {}, and no member says that it is there", silence(address, answer));
        Finding::new(address, Problem::SilentMember, reason, "See whether the address is right")
    })
}

/// How many of those who vote answer, and how many there are, as those who answer know them.
fn voters(answered: &[(&String, &Answer)], silent: &BTreeMap<u64, String>) -> (usize, usize) {
    let members = answered.first().map_or(&[][..], |(_, first)| &first.members);
    let voters = members.iter().filter(|member| !member.is_learner);
    (voters.clone().filter(|voter| !silent.contains_key(&voter.id)).count(), voters.count())
}

/// What it means that nobody answers at all. Whether anybody leads is not known then.
fn unheard(answers: &Answers) -> Finding {
    let places: Vec<_> = answers.iter().map(|(address, answer)| silence(address, answer)).collect();
    let said = answers.values().filter_map(|answer| answer.as_ref().err()?.as_deref());
    let said: Vec<_> = said.filter(|reason| *reason != SILENT).collect();
    let (problem, remedy) = if said.iter().any(|reason| EXPIRED.contains(reason)) {
        (Problem::ExpiredCertificate, RENEW)
    } else if said.is_empty() {
        let remedy = "See whether these addresses are right, and name other members if there are any. If none runs, start them";
        (Problem::SilentMember, remedy)
    } else {
        let remedy =
            "Give the --cacert, --cert and --key that clients need there, or none if no TLS is spoken";
        (Problem::NoAccess, remedy)
    };
    Finding::new("the cluster", problem, format!("nobody answers at {}", places.join(", ")), remedy)
}

/// Why nobody leads, although somebody answers.
fn without_leader(answering: usize, voters: usize, silent: &BTreeMap<u64, String>) -> Finding {
    let others: Vec<_> =
        silent.iter().map(|(member, reason)| format!("; member {member:x}: {reason}")).collect();
    let others = others.concat();
    let (reason, remedy) = if answering <= voters / 2 {
        let remedy = "Start the others. If they are gone for good, stop this one and begin a new cluster with it: `dkv recover \
                      --force-new-cluster DIRECTORY` says what that costs";
        let must = voters / 2 + 1;
        (format!("nobody leads: of {voters} members {answering} answer, and {must} must{others}"), remedy)
    } else {
        let remedy = "See whether they reach each other, at the addresses in their --initial-cluster";
        (format!("nobody leads, although {answering} of {voters} members answer{others}"), remedy)
    };
    Finding::new("the cluster", Problem::LostQuorum, reason, remedy)
}

/// Whether members know each other that are not of one cluster.
fn clusters(answered: &[(&String, &Answer)]) -> Option<Finding> {
    let mut clusters: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    answered.iter().for_each(|(address, answer)| clusters.entry(answer.cluster()).or_default().push(address));
    let list: Vec<_> =
        clusters.iter().map(|(cluster, places)| format!("{cluster:016x} at {}", places.join(", "))).collect();
    let reason = format!("these are members of different clusters: {}", list.join("; "));
    (list.len() > 1).then(|| Finding::new("the cluster", Problem::SeveralClusters, reason, CHOOSE))
}

/// Whether two members of a cluster hold something else at the same entry, or at the same revision.
fn differences(answered: &[(&String, &Answer)]) -> Option<Finding> {
    let remedy = "Stop writing. Save what each of them has with `dkv snapshot save`, see which is right, and begin a new cluster \
                  with that. This must never happen: please tell the developers";
    answered.iter().enumerate().find_map(|(at, (one, first))| {
        let others = answered[at + 1..].iter().filter(|(_, second)| first.cluster() == second.cluster());
        others.clone().find_map(|(other, second)| {
            let revision = |answer: &Answer| answer.status.header.as_ref().map(|header| header.revision);
            let (applied, revisions) = (first.status.raft_applied_index, [revision(first), revision(second)]);
            let same_entry = applied == second.status.raft_applied_index && revisions[0] != revisions[1];
            let same_revision =
                first.hash.zip(second.hash).is_some_and(|((a, at), (b, then))| at == then && a != b);
            let reason = format!("{one} and {other} hold different keys, and neither is behind the other");
            (same_entry || same_revision)
                .then(|| Finding::new("the cluster", Problem::ReplicasDiffer, reason, remedy))
        })
    })
}

/// Whether members are of different versions.
fn versions(answered: &[(&String, &Answer)]) -> Option<Finding> {
    let versions: BTreeSet<&str> =
        answered.iter().map(|(_, answer)| answer.status.version.as_str()).collect();
    let list: Vec<_> = versions.into_iter().collect();
    let reason = format!("members speak the API of versions {}", list.join(" and "));
    let remedy = "End the upgrade: one member after the other, all to the same version";
    (list.len() > 1).then(|| Finding::new("the cluster", Problem::VersionMismatch, reason, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::messages::ResponseHeader;

    fn answer(cluster_id: u64, applied: u64, revision: i64, hash: u32) -> Answer {
        let header = ResponseHeader { cluster_id, revision, ..ResponseHeader::default() };
        let status =
            StatusResponse { header: Some(header), raft_applied_index: applied, ..StatusResponse::default() };
        Answer { status, members: Vec::new(), clock: None, hash: Some((hash, revision)) }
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
