//! `dkv status`: prints the leader, term and progress that each member reports.
//!
//! In a sharded cluster these describe the meta group, and the data groups follow.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde::Serialize;
use tokio::task::JoinError;
use tonic::Code;

use super::request::{RequestOptions, leader_id, run};
use super::table::{size, table};
use super::{FAILED, cluster, geo, warn};
use crate::client::{ClientError, Endpoints, submit};
use crate::proto::dkv::{BackupStatus, ClusterReport, GeoStatus, LinkStatus, Problems, ReplicaState};
use crate::proto::{ResponseHeader, StatusRequest, StatusResponse, method};
use crate::tools::backups::BackupReport;
use crate::tools::escape;
use crate::tools::shards::list;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Ask all members, not only the endpoints, and add their names, roles, sizes and problems, and the backups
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
        error: String,
    },
}

/// An endpoint, and its status or the reason why it gave none.
type Answer<'a> = (&'a String, Result<StatusResponse, ClientError>);

/// The links to other clusters, by the endpoint that reported them.
type Linked<'a> = BTreeMap<&'a String, GeoStatus>;

/// What each endpoint reports beyond etcd's status.
type Details<'a> = BTreeMap<&'a String, Problems>;

/// How far back the history goes and, for a whole cluster, how its backups are doing.
fn recovery_lines(answers: &[Answer<'_>], details: &Details<'_>, is_whole_cluster: bool) -> String {
    let members =
        answers.iter().filter_map(|(address, answer)| Some((answer.as_ref().ok()?, details.get(address)?)));
    let members = Vec::from_iter(members);
    // A member that lags may not have applied the latest compaction.
    let oldest = members.iter().filter_map(|(_, problems)| problems.oldest_revision).max();
    let mut lines = String::from_iter(oldest.map(|oldest| format!("History: back to revision {oldest}.\n")));
    // A follower does not know of the leader's backups.
    if is_whole_cluster && let Some(report) = BackupReport::of(&members) {
        lines += &format!("{report}{}", report.problem_lines());
    }
    lines
}

fn replicas_of(report: &ClusterReport, member: u64) -> Vec<&ReplicaState> {
    let running = report.groups.iter().flat_map(|group| group.running());
    running.filter(|(replica, _)| replica.member_id == member).map(|(_, state)| state).collect()
}

/// One table for each cluster, from a member that has reached its leader if there is one.
fn link_tables(linked: &Linked<'_>) -> String {
    let mut answers = Vec::from_iter(linked);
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

/// The table of `--cluster`.
fn member_table(names: &[String], answers: &[Answer<'_>]) -> String {
    let rows = names.iter().zip(answers).map(|(name, (address, answer))| {
        let mut cells: [String; 11] = std::array::from_fn(|_| "-".to_owned());
        cells[0].clone_from(name);
        cells[1].clone_from(address);
        let status = match answer {
            Ok(status) => status,
            Err(error) => {
                cells[10] = error.to_string();
                return cells;
            }
        };
        let header = status.header.clone().unwrap_or_default();
        let bytes = |count: i64| size(count.unsigned_abs());
        let role = match (status.leader == header.member_id, status.is_learner) {
            (true, _) => "leader",
            (_, true) => "learner",
            _ => "follower",
        };
        cells[2..].clone_from_slice(&[
            format!("{:x}", header.member_id),
            role.to_owned(),
            status.raft_term.to_string(),
            status.raft_applied_index.to_string(),
            header.revision.to_string(),
            bytes(status.db_size),
            bytes(status.db_size_in_use),
            quota(status).map_or("-".to_owned(), bytes),
            Vec::from_iter(status.errors.iter().map(|it| it.rsplit(" alarm:").next().unwrap_or(it)))
                .join("; "),
        ]);
        cells
    });
    let header = [
        "name", "endpoint", "member", "role", "term", "applied", "revision", "size", "in use", "quota",
        "problems",
    ];
    table(header, rows)
}

/// The table without `--cluster`.
fn endpoint_table(answers: &[Answer<'_>]) -> String {
    // An id that came from etcd has up to 16 digits.
    let statuses = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
    let mut ids = statuses
        .flat_map(|status| status.header.iter().map(|header| header.member_id).chain([status.leader]));
    let width = if ids.any(|id| id > u64::from(u32::MAX)) { 16 } else { 8 };
    let mut lines = format!(
        "endpoint               {:<width$} {:<width$} term   applied  revision cluster\n",
        "member", "leader"
    );
    for (address, answer) in answers {
        let cells = match answer {
            Ok(status) => {
                let StatusResponse { leader, raft_term: term, raft_applied_index: applied, .. } = *status;
                let ResponseHeader { member_id, cluster_id, revision, .. } =
                    status.header.clone().unwrap_or_default();
                let leader = leader_id(leader).unwrap_or_else(|| "none".to_owned());
                format!(
                    "{member_id:<width$x} {leader:<width$} {term:<6} {applied:<8} {revision:<8} {cluster_id:016x}"
                )
            }
            Err(error) => escape::line(error),
        };
        lines.push_str(&format!("{address:<22} {cells}\n"));
    }
    lines
}

/// One endpoint's element of the `--json` output.
fn to_json<'a>(
    answer: &'a Answer<'_>,
    name: Option<&'a String>,
    linked: &'a Linked<'_>,
    details: &'a Details<'_>,
    report: Option<&'a ClusterReport>,
) -> StatusJson<'a> {
    let (endpoint, result) = answer;
    let status = match result {
        Ok(status) => status,
        Err(error) => return StatusJson::Failed { endpoint, name, error: error.to_string() },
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
        oldest_revision: details.get(endpoint).and_then(|it| it.oldest_revision),
        backups: details.get(endpoint).and_then(|it| it.backups.as_ref()),
        links: linked.get(endpoint).map(|geo| &geo.links),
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

/// Asks all endpoints concurrently for their status, links and details. The answers keep the order of the endpoints.
async fn query_all(members: &Endpoints) -> Result<(Vec<Answer<'_>>, Linked<'_>, Details<'_>), JoinError> {
    let tasks = members.endpoints.iter().map(|address| {
        let member = members.only(address);
        tokio::spawn(async move {
            let status = submit(&member, method::maintenance::STATUS, StatusRequest {}).await;
            if status.is_err() {
                return (status, Ok(None), Ok(None));
            }
            let geo = links_of(geo::fetch(&member, false).await);
            (status, geo, if_served(submit(&member, method::diagnostics::PROBLEMS, ()).await))
        })
    });
    // All tasks must be spawned before the first is awaited.
    let tasks: Vec<_> = tasks.collect();

    let mut answers = Vec::new();
    let mut linked = Linked::new();
    let mut details = Details::new();
    for (address, task) in members.endpoints.iter().zip(tasks) {
        let (status, geo, problems) = task.await?;
        answers.push((address, status));
        match geo {
            Ok(geo) => linked.extend(geo.map(|geo| (address, geo))),
            Err(error) => warn(&format_args!("cannot list the links of {address}: {error}")),
        }
        match problems {
            Ok(problems) => details.extend(problems.map(|problems: Problems| (address, problems))),
            Err(error) => warn(&format_args!("cannot ask {address} about its history and backups: {error}")),
        }
    }
    Ok((answers, linked, details))
}

/// Lists the data groups. Returns `None` if the cluster is not sharded, or if no member has answered.
async fn list_groups(
    members: &Endpoints,
    answers: &[Answer<'_>],
) -> Result<Option<ClusterReport>, ClientError> {
    // The member that has applied the most has the latest map.
    let answered = answers.iter().filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?)));
    match answered.max_by_key(|(_, status)| status.raft_applied_index) {
        Some((address, _)) => list(&members.only(address)).await,
        None => Ok(None),
    }
}

/// Adds the sizes of each member's replicas to its status, which describes only the meta group.
fn add_replica_sizes(answers: &mut [Answer<'_>], report: &ClusterReport) {
    for status in answers.iter_mut().filter_map(|(_, answer)| answer.as_mut().ok()) {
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
        let (endpoints, names) = if *asks_all {
            let members = cluster::members(&options.endpoints).await?;
            members.into_iter().map(|member| (member.address, member.name)).unzip()
        } else {
            (options.endpoints.endpoints.clone(), Vec::new())
        };
        let members = &Endpoints { endpoints, ..options.endpoints.only("") };
        let (mut answers, linked, details) = query_all(members).await?;
        has_failed = answers.iter().any(|(_, answer)| answer.is_err());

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

        let mut lines = if *asks_all { member_table(&names, &answers) } else { endpoint_table(&answers) };
        lines.push_str(&link_tables(&linked));
        if let Some(report) = &report {
            lines = format!("Meta group:\n{lines}\nData groups:\n{report}");
        }
        lines.push_str(&recovery_lines(&answers, &details, *asks_all));
        let objects: Vec<_> = answers
            .iter()
            .enumerate()
            .map(|(position, answer)| {
                to_json(answer, names.get(position), &linked, &details, report.as_ref())
            })
            .collect();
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
}
