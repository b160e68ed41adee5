//! Queries the running members of a cluster. [`diagnosis`] checks their answers against each other.

mod diagnosis;
mod etcd;
mod reported;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use self::diagnosis::diagnose;
use super::engines::MemberEngine;
use super::groups::{self, Host};
use super::legacy::{is_first_release, parse_legacy_status};
use super::levels::LevelReport;
use super::{Finding, upgrade};
use crate::cli::backups::BackupReport;
use crate::core::host::address::Address;
use crate::server::client::{self, Endpoints, NO_LEADER, Unreachable, call, call_with_metadata, is_denied};
use crate::server::node::monitor::digest::is_too_large_to_hash;
use crate::server::proto::dkv::{ClusterReport, Problems};
use crate::server::proto::{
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

pub(super) const DIVERGENCE_REMEDY: &str = "Stop all writes. Back up each member with `dkv snapshot save`, decide \
    which backup is correct, and restore a new cluster from it. This should be impossible: please report it as a bug";

/// The answers of one member. In a sharded cluster they describe its replica of the meta group.
#[derive(Clone, Debug)]
struct Answer {
    status: StatusResponse,
    problems: Problems,
    is_etcd: bool,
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
        MemberEngine::of(&self.status, &self.problems, &self.members)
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
    pub(super) backups: Option<BackupReport>,
}

/// The answer from each address.
type Answers = BTreeMap<String, Result<Answer, Unreachable>>;

/// Adds the findings for the members at these addresses, and for all members that they list. Returns the
/// cluster as seen by the member with the highest applied index.
pub(super) async fn examine(members: &Endpoints, findings: &mut Vec<Finding>) -> Option<RunningCluster> {
    let end = Instant::now() + SETTLE_TIMEOUT;
    let mut reached = BTreeMap::new();
    loop {
        let mut answers = query_all(members).await;
        let of_etcd = etcd::extract(&mut answers);
        if answers.is_empty() {
            findings.extend(of_etcd);
            return None;
        }
        if reached.is_empty() {
            for answer in answers.values().flatten() {
                let furthest = reached.entry(answer.cluster()).or_default();
                *furthest = answer.status.raft_applied_index.max(*furthest);
            }
        }
        let (mut found, mut is_transient) = diagnose(&answers, &reached);
        let of_members = reported::collect(&answers);
        is_transient |= of_members.iter().any(|finding| reported::may_be_past(finding, &answers));
        // Retry while a finding may be transient.
        if !is_transient || Instant::now() >= end {
            found.extend(of_etcd);
            found.extend(upgrade::examine(before_upgrade(&answers), &members.credentials).await);
            let cluster = describe_cluster(members, &answers, &mut found).await;
            findings.extend(reported::join(found, of_members));
            return cluster;
        }
        sleep(PAUSE).await;
    }
}

/// The cluster as seen by the member with the highest applied index. Adds the findings of its backups and data groups.
async fn describe_cluster(
    members: &Endpoints,
    answers: &Answers,
    findings: &mut Vec<Finding>,
) -> Option<RunningCluster> {
    let furthest = answers.values().flatten().max_by_key(|answer| answer.status.raft_applied_index)?;
    let own = answers.values().flatten().filter(|answer| answer.cluster() == furthest.cluster());
    let own: BTreeMap<_, _> = own.map(|answer| (answer.member(), answer)).collect();
    let levels: Vec<_> =
        own.values().map(|answer| (answer.member(), answer.problems.levels.as_ref())).collect();
    let reports = Vec::from_iter(own.values().map(|it| (&it.status, &it.problems)));
    let backups = BackupReport::of(&reports, &furthest.members);
    findings.extend(backups.as_ref().and_then(BackupReport::missing_target));
    Some(RunningCluster {
        backups,
        shards: examine_groups(members, answers, furthest, findings).await,
        cluster: furthest.cluster(),
        members: furthest.members.iter().map(|member| member.id).collect(),
        levels: LevelReport::of(&furthest.members, &levels),
        engines: own.values().map(|answer| answer.engine()).collect(),
    })
}

/// The addresses of the members that have, or may have, the earlier rules for certificates.
fn before_upgrade(answers: &Answers) -> Vec<Address> {
    let mut addresses = Vec::new();
    for (address, answer) in answers {
        let may_be_earlier = match answer {
            Ok(answer) => upgrade::has_earlier_rules(answer.problems.release.as_deref()),
            Err(cause) => diagnosis::is_refused(cause),
        };
        if may_be_earlier {
            addresses.push(Address::of(address));
        }
    }
    addresses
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
    let wait = client::command_timeout().unwrap_or(TIMEOUT);
    let endpoint = members.endpoint(address)?.connect_timeout(wait);
    let silent = |_: Elapsed| Unreachable::Timeout;
    let channel = timeout(wait, endpoint.connect()).await.map_err(silent)??;
    let channel = members.login.over(address, channel);
    // A server listens, but it uses another protocol or rejects this client.
    let refused = |status: Status| {
        if is_denied(&status)
            || status.message().contains("too many")
            || status.message().ends_with(NO_LEADER)
        {
            return Unreachable::Denied(status);
        }
        Unreachable::Closed { tls_hint: members.credentials.closing_hint() }
    };
    timeout(client::request_timeout(), channel.log_in()).await.map_err(silent)?.map_err(refused)?;
    let before = SystemTime::now();
    let method = method::maintenance::STATUS;
    let status = call_with_metadata::<_, StatusResponse>(channel.clone(), method, StatusRequest {});
    let status = timeout(wait, status).await.map_err(silent)?.map_err(refused)?;
    let date =
        status.metadata().get("date").and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    let clock = date.and_then(|date| clocks_apart(before, date, SystemTime::now()));
    let status = status.into_inner();
    let problems = call(channel.clone(), method::diagnostics::PROBLEMS, ());
    let (problems, is_etcd) = match timeout(wait, problems).await.map_err(silent)? {
        Err(error) if error.code() == Code::Unimplemented => {
            (parse_legacy_status(&status), !is_first_release(&status))
        }
        problems => (problems.map_err(refused)?, false),
    };
    let request = MemberListRequest { linearizable: false };
    let list = call(channel.clone(), method::cluster::MEMBER_LIST, request);
    let list: MemberListResponse = timeout(wait, list).await.map_err(silent)?.map_err(refused)?;
    let mut answer = Answer { status, problems, is_etcd, members: list.members, clock, hash: None };
    // The member would go on reading its store after the timeout. The meta group has no keys.
    if !is_etcd
        && !answer.problems.is_sharded
        && !is_too_large_to_hash(answer.engine().is_on_disk(), answer.status.db_size_in_use.unsigned_abs())
    {
        let hash = call(channel, method::maintenance::HASH_KV, HashKvRequest::default());
        let hash = timeout(wait, hash).await.ok().and_then(Result::ok);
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

#[cfg(test)]
mod tests {
    use super::*;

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
