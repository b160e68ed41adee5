//! `dkv status`: prints the leader, term and progress that each member reports.
//!
//! In a sharded cluster these describe the meta group, and the data groups follow.

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde::Serialize;
use tokio::task::JoinError;

use super::request::{RequestOptions, leader_id, run};
use super::table::{size, table};
use super::{FAILED, cluster, geo, warn};
use crate::client::{ClientError, Endpoints, submit};
use crate::proto::dkv::{ClusterReport, GeoStatus, LinkStatus, ReplicaState};
use crate::proto::{StatusRequest, StatusResponse, method};
use crate::tools::escape;
use crate::tools::shards::list;

#[derive(clap::Args, Debug)]
pub(super) struct Arguments {
    /// Ask all members, not only the endpoints, and add their names, roles, sizes and problems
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

fn replicas_of(report: &ClusterReport, member: u64) -> Vec<&ReplicaState> {
    let running = report.groups.iter().flat_map(|group| group.running());
    running.filter(|(replica, _)| replica.member_id == member).map(|(_, state)| state).collect()
}

/// One table for each cluster, from a member that has reached its leader if there is one.
fn link_tables(linked: &BTreeMap<&String, GeoStatus>) -> String {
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
fn member_table(names: &[String], answers: &[(&String, Result<StatusResponse, ClientError>)]) -> String {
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

/// Queries all endpoints concurrently. The command fails if any of them does not answer.
pub(super) fn status(Arguments { cluster: asks_all, options }: &Arguments) -> ExitCode {
    let mut has_failed = false;
    let printed = run(async {
        let mut endpoints = options.endpoints.endpoints.clone();
        let mut names = Vec::new();
        if *asks_all {
            let members = cluster::members(&options.endpoints).await?;
            (endpoints, names) = members.into_iter().map(|member| (member.address, member.name)).unzip();
        }
        let members = &Endpoints { endpoints, ..options.endpoints.only("") };
        let mut lines =
            String::from("endpoint               member   leader   term   applied  revision cluster\n");
        let tasks = members.endpoints.iter().map(|address| {
            let member = members.only(address);
            tokio::spawn(async move {
                let status = submit(&member, method::maintenance::STATUS, StatusRequest {}).await;
                // etcd and release 0.1.0 lack the method.
                let geo = if status.is_ok() { geo::fetch(&member, false).await.ok() } else { None };
                (status, geo.filter(|geo| !geo.links.is_empty()))
            })
        });
        let mut answers = Vec::new();
        let mut linked = BTreeMap::new();
        for (address, task) in members.endpoints.iter().zip(tasks.collect::<Vec<_>>()) {
            let (status, geo) = task.await?;
            answers.push((address, status));
            linked.extend(geo.map(|geo| (address, geo)));
        }
        // The member that has applied the most has the latest map.
        let answered = answers.iter().filter_map(|(address, answer)| Some((address, answer.as_ref().ok()?)));
        let latest = answered.max_by_key(|(_, status): &(_, &StatusResponse)| status.raft_applied_index);
        let listed = match latest {
            Some((address, _)) => list(&members.only(address)).await,
            None => Ok(None),
        };
        let report = listed.as_ref().ok().and_then(Option::as_ref);
        let mut objects = Vec::new();
        for status in answers.iter_mut().filter_map(|(_, answer)| answer.as_mut().ok()) {
            let member = status.header.as_ref().map_or(0, |header| header.member_id);
            for replica in report.into_iter().flat_map(|report| replicas_of(report, member)) {
                status.db_size += replica.size_bytes.cast_signed();
                status.db_size_in_use += replica.size_bytes.cast_signed();
            }
        }
        for (position, (address, answer)) in answers.iter().enumerate() {
            let name = names.get(position);
            match answer {
                Ok(status) => {
                    let StatusResponse { leader, raft_term: term, raft_applied_index: applied, .. } = *status;
                    let header = status.header.clone().unwrap_or_default();
                    let member = format!("{:x}", header.member_id);
                    let leader = leader_id(leader);
                    let revision = header.revision;
                    let leads = leader.as_deref().unwrap_or("none");
                    let cluster = format!("{:016x}", header.cluster_id);
                    lines.push_str(&format!(
                        "{address:<22} {member:<8} {leads:<8} {term:<6} {applied:<8} {revision:<8} {cluster}\n"
                    ));
                    objects.push(StatusJson::Answered {
                        endpoint: address,
                        member,
                        leader,
                        term,
                        applied,
                        revision,
                        cluster,
                        name,
                        learner: status.is_learner,
                        size_bytes: status.db_size,
                        size_in_use_bytes: status.db_size_in_use,
                        quota_bytes: quota(status),
                        problems: &status.errors,
                        links: linked.get(address).map(|geo| &geo.links),
                        groups: report.map(|report| replicas_of(report, header.member_id)),
                    });
                }
                Err(error) => {
                    has_failed = true;
                    lines.push_str(&format!("{address:<22} {}\n", escape::line(error)));
                    objects.push(StatusJson::Failed { endpoint: address, name, error: error.to_string() });
                }
            }
        }
        if *asks_all {
            lines = member_table(&names, &answers);
        }
        lines.push_str(&link_tables(&linked));
        if let Some(report) = report {
            lines = format!("Meta group:\n{lines}\nData groups:\n{report}");
        } else if let Err(error) = &listed
            && !error.is_denied()
        {
            has_failed = true;
            warn(&format_args!("cannot list the data groups: {error}"));
        }
        Ok::<_, StatusError>(options.output(&objects, lines))
    });
    if has_failed { ExitCode::from(FAILED) } else { printed }
}
