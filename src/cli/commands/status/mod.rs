//! `dkv status`: prints the leader, term and progress that each member reports, and then the verdict.
//!
//! In a sharded cluster these describe the meta group, and the data groups follow.

mod verdict;

use std::future::pending;
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinError;
use tokio::time::sleep;
use tonic::Code;

use self::verdict::ClusterVerdict;
use super::geo;
use crate::cli::backups::BackupReport;
use crate::cli::cluster::{self, Target};
use crate::cli::findings::{self, Finding};
use crate::cli::output::member_table::{self, Column, Row};
use crate::cli::output::table::size;
use crate::cli::output::{FAILED, warn};
use crate::cli::request::{RequestOptions, leader_id, run};
use crate::cli::shards::list;
use crate::server::client::{ClientError, Endpoints, submit};
use crate::server::proto::dkv::{
    self, BackupStatus, ClusterReport, GeoStatus, LinkStatus, Problems, ReplicaState,
};
use crate::server::proto::sentences::read_refusal;
use crate::server::proto::{
    HealthCheckRequest, HealthCheckResponse, Member, StatusRequest, StatusResponse, method,
};

/// An endpoint that has given no status in this time is asked whether it is starting.
const HEALTH_CHECK_DELAY: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Ask all members, not only the endpoints, and add their sizes and problems, and the backups
    #[arg(long)]
    cluster: bool,
    #[command(flatten)]
    options: RequestOptions,
}

#[derive(Debug, thiserror::Error)]
enum StatusError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// One element of the `--json` output.
#[derive(Serialize)]
#[serde(untagged)]
enum StatusJson<'a> {
    Answered {
        endpoint: &'a str,
        member: String,
        leader: Option<String>,
        term: u64,
        applied: u64,
        revision: i64,
        cluster: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<&'a String>,
        learner: bool,
        size_bytes: i64,
        size_in_use_bytes: i64,
        quota_bytes: Option<i64>,
        problems: &'a [String],
        /// `None` if the server is etcd, or does not tell this user.
        verdict: Option<&'static str>,
        findings: Vec<&'a dkv::Finding>,
        oldest_revision: Option<u64>,
        backups: Option<&'a BackupStatus>,
        /// The member's replicas, in a sharded cluster.
        #[serde(skip_serializing_if = "Option::is_none")]
        groups: Option<Vec<&'a ReplicaState>>,
        /// The cluster's links to other clusters.
        #[serde(skip_serializing_if = "Option::is_none")]
        links: Option<&'a Vec<LinkStatus>>,
    },
    Failed {
        endpoint: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<&'a String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        member: Option<String>,
        error: String,
    },
}

/// All that one endpoint reports.
struct Answer {
    address: String,
    /// Who is there, if that is known.
    member: Option<Member>,
    /// The status, or why there is none.
    status: Result<StatusResponse, String>,
    /// Whether the member runs, and has refused the login.
    is_denied: bool,
    leader_name: Option<String>,
    geo: Option<GeoStatus>,
    /// What dkv reports beyond etcd's status.
    details: Option<Problems>,
    /// What follows from the details. If there are none, why not.
    findings: Result<Vec<Finding>, String>,
    /// How many members it knows, if it was asked for them.
    member_count: usize,
}

impl Answer {
    /// A learner that was added and has not started yet is no fault of the cluster.
    fn is_failure(&self) -> bool {
        let is_awaited =
            self.address.is_empty() && self.member.as_ref().is_some_and(|member| member.is_learner);
        self.status.is_err() && !is_awaited
    }
}

fn known_members(answers: &[Answer]) -> Vec<Member> {
    answers.iter().filter_map(|answer| answer.member.clone()).collect()
}

/// What the table shows for an error in a status response. The response has ids, because older releases parse it.
fn problem(error: &str, members: &[Member]) -> String {
    match read_refusal(error) {
        Some((id, reason)) => {
            format!("member {} may not take part: {reason}", member_table::label(members, id))
        }
        None => error.rsplit(" alarm:").next().unwrap_or(error).to_owned(),
    }
}

/// What the members that have answered know of the backups.
fn backup_report(answers: &[Answer]) -> Option<BackupReport> {
    let members =
        Vec::from_iter(answers.iter().filter_map(|it| it.status.as_ref().ok().zip(it.details.as_ref())));
    BackupReport::of(&members, &known_members(answers))
}

/// How far back the history goes, and how the backups are doing.
fn recovery_lines(answers: &[Answer], is_whole_cluster: bool) -> String {
    // A member that lags may not have applied the latest compaction.
    let oldest = answers.iter().filter_map(|answer| answer.details.as_ref()?.oldest_revision).max();
    let mut lines = String::from_iter(oldest.map(|oldest| format!("History: back to revision {oldest}.\n")));
    // A follower does not know of its leader's backups. A member without a leader looks them up.
    let lacks_leader =
        answers.iter().all(|answer| answer.status.as_ref().is_ok_and(|status| status.leader == 0));
    if let Some(report) =
        backup_report(answers).filter(|it| is_whole_cluster || (lacks_leader && it.has_age()))
    {
        lines += &report.to_string();
    }
    lines
}

fn replicas_of(report: &ClusterReport, member: u64) -> Vec<&ReplicaState> {
    let running = report.groups.iter().flat_map(|group| group.running());
    running.filter(|(replica, _)| replica.member_id == member).map(|(_, state)| state).collect()
}

/// One table for each cluster, from a member that has reached its leader if there is one.
fn link_tables(answers: &[Answer]) -> String {
    let mut answers = Vec::from_iter(answers.iter().filter_map(|it| Some((&it.address, it.geo.as_ref()?))));
    answers.sort_by_key(|(_, geo)| (&geo.id, geo.links.iter().any(|link| link.state == "unknown")));
    answers.dedup_by_key(|(_, geo)| &geo.id);
    answers
        .iter()
        .map(|(address, geo)| format!("\nLinks of {address}:\n{}", geo::link_table(&geo.links)))
        .collect()
}

/// The quota, if the member has one and reports it.
fn quota(status: &StatusResponse) -> Option<i64> {
    Some(status.db_size_quota).filter(|bytes| (1..i64::MAX).contains(bytes))
}

/// A member's row. Single endpoints may be of several clusters, so each names its cluster and its leader.
fn row(answer: &Answer, all: &[Answer], is_whole_cluster: bool) -> Row {
    let leader = answer.status.as_ref().map_or(0, |status| status.leader);
    let mut row = answer.member.as_ref().map_or_else(Row::new, |member| {
        // The others know whether a silent member is a spare.
        let state =
            [answer].into_iter().chain(all).find_map(|it| it.details.as_ref()?.members.get(&member.id));
        member_table::row(member, leader, state)
    });
    row.insert(Column::Clients, answer.address.clone());
    let status = match &answer.status {
        Ok(status) => status,
        Err(error) => {
            row.insert(Column::Problems, error.clone());
            return row;
        }
    };
    let header = status.header.clone().unwrap_or_default();
    row.insert(Column::Id, format!("{:x}", header.member_id));
    row.insert(Column::Term, status.raft_term.to_string());
    row.insert(Column::Applied, status.raft_applied_index.to_string());
    row.insert(Column::Revision, header.revision.to_string());
    if is_whole_cluster {
        let bytes = |count: i64| size(count.unsigned_abs());
        let members = known_members(all);
        let problems = status.errors.iter().map(|error| problem(error, &members));
        row.insert(Column::Size, bytes(status.db_size));
        row.insert(Column::Used, bytes(status.db_size_in_use));
        row.insert(Column::Quota, quota(status).map(bytes).unwrap_or_default());
        row.insert(Column::Problems, Vec::from_iter(problems).join("; "));
    } else {
        let leader = answer.leader_name.clone().or(leader_id(leader));
        row.insert(Column::Leader, leader.unwrap_or_else(|| "none".to_owned()));
        row.insert(Column::Cluster, format!("{:016x}", header.cluster_id));
    }
    row
}

/// One endpoint's element of the `--json` output.
fn to_json<'a>(answer: &'a Answer, report: Option<&'a ClusterReport>) -> StatusJson<'a> {
    let Answer { address: endpoint, member, geo, details, .. } = answer;
    let name = member.as_ref().map(|member| &member.name);
    let status = match &answer.status {
        Ok(status) => status,
        Err(error) => {
            let member = member.as_ref().map(|member| format!("{:x}", member.id));
            return StatusJson::Failed { endpoint, name, member, error: error.clone() };
        }
    };
    let header = status.header.clone().unwrap_or_default();
    StatusJson::Answered {
        endpoint,
        member: format!("{:x}", header.member_id),
        leader: leader_id(status.leader),
        term: status.raft_term,
        applied: status.raft_applied_index,
        revision: header.revision,
        cluster: format!("{:016x}", header.cluster_id),
        name,
        learner: status.is_learner,
        size_bytes: status.db_size,
        size_in_use_bytes: status.db_size_in_use,
        quota_bytes: quota(status),
        problems: &status.errors,
        verdict: answer.findings.as_ref().ok().map(|found| findings::severity(found).verdict()),
        findings: answer.findings.iter().flatten().map(|finding| &finding.body).collect(),
        oldest_revision: details.as_ref().and_then(|it| it.oldest_revision),
        backups: details.as_ref().and_then(|it| it.backups.as_ref()),
        links: geo.as_ref().map(|geo| &geo.links),
        groups: report.map(|report| replicas_of(report, header.member_id)),
    }
}

/// The links in a member's answer. An error means that the member may have links, and could not list them.
fn links_of(answer: Result<GeoStatus, ClientError>) -> Result<Option<GeoStatus>, ClientError> {
    Ok(if_served(answer)?.filter(|geo| !geo.links.is_empty()))
}

/// The answer to one of dkv's own methods, unless the member does not serve it to this user.
fn if_served<T>(answer: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match answer {
        // etcd and release 0.1.0 lack the method.
        Err(ClientError::Rejected(status)) if status.code() == Code::Unimplemented => Ok(None),
        // A user who may not call it still gets the status.
        Err(error) if error.is_denied() => Ok(None),
        answer => answer.map(Some),
    }
}

/// The status of an endpoint, or why there is none.
async fn fetch_status(endpoint: &Endpoints) -> Result<StatusResponse, ClientError> {
    // A member that is still starting leaves the status unanswered, and tells the health check what it waits for.
    let starting = async {
        sleep(HEALTH_CHECK_DELAY).await;
        match submit::<_, HealthCheckResponse>(endpoint, method::health::CHECK, HealthCheckRequest::default())
            .await
        {
            Err(ClientError::Rejected(status)) if status.code() == Code::Unavailable => status,
            _ => pending().await,
        }
    };
    tokio::select! {
        status = submit(endpoint, method::maintenance::STATUS, StatusRequest {}) => status,
        reason = starting => Err(ClientError::Rejected(reason)),
    }
}

/// Asks one endpoint for its status, name, links and details.
async fn query(endpoint: Endpoints, Target { member, address, obstacle }: Target) -> Answer {
    let mut is_denied = false;
    let status = match obstacle {
        Some(reason) => Err(reason),
        None => fetch_status(&endpoint)
            .await
            .inspect_err(|error| is_denied = error.is_denied())
            .map_err(|error| error.to_string()),
    };
    let findings = Err(String::new());
    let mut answer = Answer {
        address,
        member,
        status,
        is_denied,
        leader_name: None,
        geo: None,
        details: None,
        findings,
        member_count: 0,
    };
    let Ok(status) = &answer.status else { return answer };
    let address = &answer.address;
    // A learner of etcd refuses this call. Its row then has ids in the place of names.
    let members = cluster::known_members(&endpoint).await;
    if answer.member.is_none() {
        let find = |id| members.iter().find(|member| member.id == id);
        answer.member = status.header.as_ref().and_then(|header| find(header.member_id)).cloned();
        answer.leader_name = find(status.leader).map(member_table::name);
    }
    answer.member_count = members.len();
    match links_of(geo::fetch(&endpoint, false).await) {
        Ok(geo) => answer.geo = geo,
        Err(error) => warn(&format_args!("cannot list the links of {address}: {error}")),
    }
    answer.findings = match submit(&endpoint, method::diagnostics::PROBLEMS, ()).await {
        Ok(details) => Ok(findings::of_member(address, status, answer.details.insert(details), &members)),
        Err(error) if error.is_denied() => {
            Err("tells its findings only to a user with the role root".to_owned())
        }
        Err(ClientError::Rejected(status)) if status.code() == Code::Unimplemented => {
            Err("is etcd or release 0.1.0, which have no findings".to_owned())
        }
        Err(error) => {
            warn(&format_args!("cannot ask {address} about its findings, history and backups: {error}"));
            Err("has not told its findings".to_owned())
        }
    };
    answer
}

/// Asks all targets concurrently. The answers keep their order.
async fn query_all(given: &Endpoints, targets: Vec<Target>) -> Result<Vec<Answer>, JoinError> {
    let tasks = targets.into_iter().map(|target| tokio::spawn(query(given.only(&target.address), target)));
    let mut answers = Vec::new();
    // All tasks must be spawned before the first is awaited.
    for task in Vec::from_iter(tasks) {
        answers.push(task.await?);
    }
    Ok(answers)
}

/// Lists the data groups. Returns `None` if the cluster is not sharded, or if no member has answered.
async fn list_groups(members: &Endpoints, answers: &[Answer]) -> Result<Option<ClusterReport>, ClientError> {
    // The member that has applied the most has the latest map.
    let answered = answers.iter().filter_map(|it| Some((&it.address, it.status.as_ref().ok()?)));
    match answered.max_by_key(|(_, status)| status.raft_applied_index) {
        Some((address, _)) => list(&members.only(address)).await,
        None => Ok(None),
    }
}

/// Adds the sizes of each member's replicas to its status, which describes only the meta group.
fn add_replica_sizes(answers: &mut [Answer], report: &ClusterReport) {
    for status in answers.iter_mut().filter_map(|answer| answer.status.as_mut().ok()) {
        let member = status.header.as_ref().map_or(0, |header| header.member_id);
        for replica in replicas_of(report, member) {
            status.db_size += replica.size_bytes.cast_signed();
            status.db_size_in_use += replica.size_bytes.cast_signed();
        }
    }
}

/// Queries all endpoints concurrently. The command fails if any of them does not answer.
pub(super) fn status(Arguments { cluster: asks_all, options }: &Arguments) -> ExitCode {
    let mut has_failed = false;
    let printed = run(async {
        let members = &options.endpoints;
        let mut answers = query_all(members, cluster::targets(members, *asks_all).await?).await?;
        has_failed = answers.iter().any(Answer::is_failure);

        let report = match list_groups(members, &answers).await {
            Ok(report) => report,
            // A user who may not list the groups still gets the status.
            Err(error) if error.is_denied() => None,
            Err(error) => {
                has_failed = true;
                warn(&format_args!("cannot list the data groups: {error}"));
                None
            }
        };
        if let Some(report) = &report {
            add_replica_sizes(&mut answers, report);
        }

        let mut lines = member_table::render(answers.iter().map(|it| row(it, &answers, *asks_all)).collect());
        lines.push_str(&link_tables(&answers));
        if let Some(report) = &report {
            lines = format!("Meta group:\n{lines}\nData groups:\n{report}");
        }
        lines.push_str(&recovery_lines(&answers, *asks_all));
        lines.push_str(&ClusterVerdict::of(&answers).to_string());
        let objects = Vec::from_iter(answers.iter().map(|answer| to_json(answer, report.as_ref())));
        Ok::<_, StatusError>(options.output(&objects, lines))
    });
    if has_failed { ExitCode::from(FAILED) } else { printed }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn a_member_that_cannot_list_its_links_is_not_taken_for_one_without_links() {
        let refused = |status: Status| links_of(Err(ClientError::Rejected(status)));
        assert!(refused(Status::unavailable("no leader")).is_err());
        assert!(matches!(refused(Status::unimplemented("")), Ok(None)));
        assert!(matches!(refused(Status::permission_denied("")), Ok(None)));
    }

    #[test]
    fn a_problem_has_the_name_of_its_member() {
        let members = [Member { id: 26, name: "b".to_owned(), ..Member::default() }];
        assert_eq!(
            problem("member 1a may not take part: why", &members),
            "member b (1a) may not take part: why"
        );
        assert_eq!(problem("memberID:26 alarm:NOSPACE", &members), "NOSPACE");
    }
}
