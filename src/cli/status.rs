//! `dkv status`: prints the leader, term and progress that each member reports.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::FAILED;
use super::request::{Asking, leader_id, run};
use crate::api::messages::{StatusRequest, StatusResponse};
use crate::client::ask;

/// Asks all members at once how they are. One that does not say so makes the command fail.
pub(super) fn status(Asking { endpoints: members, json }: &Asking) -> ExitCode {
    let mut are_silent = false;
    let printed = run(async {
        let mut lines =
            String::from("endpoint               member   leader   term   applied  revision cluster\n");
        let mut objects = Vec::new();
        let asking = members.endpoints.iter().map(|address| {
            let member = members.only(address);
            tokio::spawn(
                async move { ask(&member, "/etcdserverpb.Maintenance/Status", StatusRequest {}).await },
            )
        });
        for (address, asking) in members.endpoints.iter().zip(asking.collect::<Vec<_>>()) {
            match asking.await.unwrap_or_else(|error| Err(error.to_string())) {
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
                    objects.push(json!({
                        "endpoint": address, "member": member, "leader": leader, "term": term,
                        "applied": applied, "revision": revision, "cluster": cluster,
                    }));
                }
                Err(error) => {
                    are_silent = true;
                    lines.push_str(&format!("{address:<22} {error}\n"));
                    objects.push(json!({ "endpoint": address, "error": error }));
                }
            }
        }
        Ok(if *json { format!("{}\n", Value::from(objects)) } else { lines }.into_bytes())
    });
    if are_silent { ExitCode::from(FAILED) } else { printed }
}
