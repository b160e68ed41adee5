//! `dkv status`: prints the leader, term and progress that each member reports.

use std::process::ExitCode;

use serde::Serialize;
use tokio::task::JoinError;

use super::FAILED;
use super::request::{RequestOptions, leader_id, run};
use crate::api::messages::{StatusRequest, StatusResponse};
use crate::client::submit;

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
    },
    Failed {
        endpoint: &'a str,
        error: String,
    },
}

/// Queries all endpoints concurrently. The command fails if any of them does not answer.
pub(super) fn status(options: &RequestOptions) -> ExitCode {
    let members = &options.endpoints;
    let mut has_failed = false;
    let printed = run(async {
        let mut lines =
            String::from("endpoint               member   leader   term   applied  revision cluster\n");
        let mut objects = Vec::new();
        let tasks = members.endpoints.iter().map(|address| {
            let member = members.only(address);
            tokio::spawn(async move {
                submit(&member, "/etcdserverpb.Maintenance/Status", StatusRequest {}).await
            })
        });
        for (address, task) in members.endpoints.iter().zip(tasks.collect::<Vec<_>>()) {
            match task.await? {
                Ok(StatusResponse {
                    header, leader, raft_term: term, raft_applied_index: applied, ..
                }) => {
                    let header = header.unwrap_or_default();
                    let (member, leader) = (format!("{:x}", header.member_id), leader_id(leader));
                    let (revision, leads) = (header.revision, leader.as_deref().unwrap_or("none"));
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
                    });
                }
                Err(error) => {
                    has_failed = true;
                    lines.push_str(&format!("{address:<22} {error}\n"));
                    objects.push(StatusJson::Failed { endpoint: address, error: error.to_string() });
                }
            }
        }
        Ok::<_, JoinError>(options.output(&objects, lines))
    });
    if has_failed { ExitCode::from(FAILED) } else { printed }
}
