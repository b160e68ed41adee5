//! The state that a sharded cluster must reach after the last fault: no move, lock or record is left, and the replicas
//! of each group are equal.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{RECOVERY_TIMEOUT, call_at};
use crate::cli::output::json;
use crate::lab::torture::checker::Finding;
use crate::server::proto::dkv::{ClusterReport, GroupReport, ReplicaState};
use crate::server::proto::{HashKvRequest, HashKvResponse, method};

/// Why the cluster is not quiescent yet.
#[derive(Debug, thiserror::Error)]
enum Pending {
    #[error("{address} answers: {}", source.message())]
    Request { address: String, source: Box<Status> },
    #[error("a move of slots is not complete: {}", json::line(.0))]
    Slots(Box<ClusterReport>),
    #[error("group {} {what}: {}", report.group, json::line(report))]
    Group { what: &'static str, report: Box<GroupReport> },
}

pub(super) async fn check(members: &BTreeMap<u64, String>) -> Option<Finding> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while let Err(pending) = compare(members).await {
        if Instant::now() > deadline {
            let detail = format!("{RECOVERY_TIMEOUT:?} after all faults were healed, {pending}");
            return Some(Finding::new("the groups do not become quiescent", detail));
        }
        sleep(Duration::from_millis(200)).await;
    }
    None
}

fn failed(address: &str) -> impl FnOnce(Status) -> Pending {
    move |source| Pending::Request { address: address.to_owned(), source: source.into() }
}

async fn compare(members: &BTreeMap<u64, String>) -> Result<(), Pending> {
    let first = members.values().next().expect("the cluster has a member");
    let report: ClusterReport =
        call_at(first, method::shards::LIST, None, ()).await.map_err(failed(first))?;
    if !report.moves.is_empty() {
        return Err(Pending::Slots(report.into()));
    }
    for group in &report.groups {
        let ensure = |holds, what| {
            if holds { Ok(()) } else { Err(Pending::Group { what, report: group.clone().into() }) }
        };
        ensure(!group.is_retiring, "is still being removed")?;
        ensure(!group.is_moving_replicas, "still moves a replica")?;
        let states: Vec<&ReplicaState> =
            group.replicas.iter().filter_map(|replica| replica.state.as_ref()).collect();
        ensure(states.len() == group.replicas.len(), "has a replica that does not run")?;
        ensure(states.iter().all(|state| state.is_voter), "has a replica that does not vote")?;
        ensure(states.iter().all(|state| state.locks == 0), "still has a lock")?;
        ensure(states.iter().all(|state| state.records == 0), "still has a record")?;
        ensure(states.iter().all(|state| !state.has_copy), "still has the copy of a move")?;
        ensure(group.vacancies == 0, "lacks a replica")?;
        let is_on_members = group.replicas.iter().all(|replica| members.contains_key(&replica.member_id));
        ensure(is_on_members, "has a replica on a removed member")?;
        let mut contents = Vec::new();
        for (replica, state) in group.replicas.iter().zip(states) {
            let address = &members[&replica.member_id];
            let answer = call_at(
                address,
                method::maintenance::HASH_KV,
                Some(group.group),
                HashKvRequest { revision: 0 },
            )
            .await;
            let HashKvResponse { hash, compact_revision, .. } = answer.map_err(failed(address))?;
            contents.push((state.applied, state.revision, state.keys, hash, compact_revision));
        }
        ensure(
            contents.iter().all(|content| *content == contents[0]),
            "has replicas that differ in position or hash",
        )?;
    }
    Ok(())
}
