//! The health checks behind `/livez`, `/readyz` and `/health`.
//!
//! As in etcd 3.6, `/livez` and `/readyz` run named checks and list those that fail. `?verbose` lists all
//! checks, `?exclude=NAME` skips one, and `/readyz/NAME` runs only one. `/health?exclude=NOSPACE` ignores a
//! full disk or quota. `/health?serializable=true` reads locally and needs no leader.
//!
//! In a sharded cluster a check covers the meta group and the replicas on this member. A group that is down elsewhere
//! does not fail it, because clients could then reach no group at all.

use std::time::Duration;

use http::{Response, StatusCode};
use serde::Serialize;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tonic::body::Body;

use super::Web;
use super::response::{TEXT, json, text};
use crate::core::kv::{EngineError, KeyRange, View};
use crate::core::replica::Failure;
use crate::core::shard::GroupId;
use crate::server::api::errors;
use crate::server::node::client::Client;
use crate::server::node::metrics::integrity::{Corrupt, REMEDY};
use crate::server::node::quota::QuotaUsage;
use crate::server::node::status::Stall;

/// A member that cannot read in this time is not ready. It is the usual timeout of a probe.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A named check of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    Progress,
    SnapshotTransfer,
}

const LIVE: &[Check] = &[Check::SerializableRead, Check::Progress];
const READY: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
    Check::Progress,
    Check::SnapshotTransfer,
];

impl Check {
    /// Its name. etcd's checks have etcd's names.
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
            Check::Progress => "thread_progress",
            Check::SnapshotTransfer => "snapshot_transfer",
        }
    }
}

/// Why a check failed.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(transparent)]
    Engine(EngineError),
    #[error("etcdserver: no leader")]
    NoLeader,
    #[error("{}", errors::failed(*.0).message())]
    Read(Failure),
    #[error("no quorum confirmed the read within {READ_TIMEOUT:?}")]
    Timeout,
    #[error("this member has not reached etcd's revision within {READ_TIMEOUT:?}: see `dkv takeover status`")]
    EtcdTimeout,
    #[error("{}", .0.message())]
    Takeover(tonic::Status),
    #[error("this member's writes do not get through to the leader: check the MTU")]
    Blocked,
    #[error("this member is a learner")]
    Learner,
    #[error("this member is new, and does not vote in all its groups yet: see `dkv shard list`")]
    Joining,
    #[error(transparent)]
    Stalled(Stall),
    #[error("alarm CORRUPT: {0}. {REMEDY}")]
    Corrupt(Corrupt),
    #[error("{0}")]
    Snapshot(String),
    #[error("the cluster has no shard map yet")]
    NoMap,
    #[error("the replica does not run")]
    Stopped,
    #[error("group {0}: {1}")]
    Group(GroupId, Box<CheckError>),
}

/// The body of `/health`. As in etcd, `health` is a string.
#[derive(Serialize)]
struct Health {
    health: &'static str,
    reason: String,
}

impl Web {
    pub(super) async fn health(&self, query: &str) -> Response<Body> {
        let is_serializable = query.split('&').any(|part| part == "serializable=true");
        let read = if is_serializable { Check::SerializableRead } else { Check::LinearizableRead };
        let lacks_space =
            |(_, client): &(_, Client)| !client.has_space() || client.quota_usage() == QuotaUsage::Full;
        let reason = if self.router.member.client.integrity().alarm().is_some() && !excludes(query, "CORRUPT")
        {
            "ALARM CORRUPT".to_owned()
        } else if self.router.backend.local_groups().iter().any(lacks_space) && !excludes(query, "NOSPACE") {
            "ALARM NOSPACE".to_owned()
        } else if self.check_one(Check::Progress).await.is_err() {
            "THREAD STALLED".to_owned()
        } else if !is_serializable && self.has_snapshot_alarm(query) {
            "ALARM SNAPSHOT".to_owned()
        } else {
            match self.check_one(read).await {
                Ok(()) => {
                    self.router.member.client.metrics().activity.healthy.add(1);
                    return json(StatusCode::OK, &Health { health: "true", reason: String::new() });
                }
                Err(CheckError::NoLeader) => "RAFT NO LEADER".to_owned(),
                Err(CheckError::Group(_, error)) if matches!(*error, CheckError::NoLeader) => {
                    "RAFT NO LEADER".to_owned()
                }
                Err(error) => format!("RANGE ERROR:{error}"),
            }
        };
        self.router.member.client.metrics().activity.unhealthy.add(1);
        json(StatusCode::SERVICE_UNAVAILABLE, &Health { health: "false", reason })
    }

    /// A liveness probe never sees this alarm, because a member cannot restart from a damaged snapshot.
    fn has_snapshot_alarm(&self, query: &str) -> bool {
        !excludes(query, "SNAPSHOT")
            && self.router.backend.local_groups().iter().any(|(_, client)| client.has_failing_snapshot())
    }

    /// Makes the checks that the query does not exclude.
    pub(super) async fn probe(&self, probe: &'static str, checks: &[Check], query: &str) -> Response<Body> {
        let is_verbose = query.split('&').any(|part| part == "verbose" || part.starts_with("verbose="));
        let mut report = String::new();
        let mut passes = true;
        for check in checks {
            let name = check.name();
            if excludes(query, name) {
                continue;
            }
            let result = self.check_one(*check).await;
            self.probes.count(probe, name, result.is_ok());
            match result {
                Ok(()) => report.push_str(&format!("[+]{name} ok\n")),
                Err(reason) => {
                    passes = false;
                    report.push_str(&format!("[-]{name} failed: {reason}\n"));
                }
            }
        }
        if !passes {
            return text(StatusCode::SERVICE_UNAVAILABLE, TEXT, report);
        }
        text(StatusCode::OK, TEXT, if is_verbose { report + "ok\n" } else { "ok\n".to_owned() })
    }

    async fn check_one(&self, check: Check) -> Result<(), CheckError> {
        let Some(shards) = self.router.backend.shards() else {
            let member = &self.router.member;
            check.run(&member.client).await?;
            if check == Check::LinearizableRead && member.client.phase().is_mirror() {
                let read = timeout(READ_TIMEOUT, member.with_writes_of_etcd()).await;
                read.map_err(|_| CheckError::EtcdTimeout)?.map_err(CheckError::Takeover)?;
            }
            return Ok(());
        };
        if check == Check::NonLearner {
            return if shards.has_joined() { Ok(()) } else { Err(CheckError::Joining) };
        }
        check.run(&self.router.member.client).await?;
        let mut replicas = shards.replicas();
        if check == Check::LinearizableRead {
            let map = shards.map().ok_or(CheckError::NoMap)?;
            let own = self.router.member.client.raft_status().id;
            // A group that is new, or whose replicas are moving, must not make a working member unready.
            let is_needed = |group: &GroupId| {
                map.groups
                    .get(group)
                    .is_some_and(|found| found.unsettled.is_none() && !found.slots.is_empty())
            };
            if let Some(group) =
                map.groups_at(own).find(|group| is_needed(group) && !replicas.contains_key(group))
            {
                return Err(CheckError::Group(group, Box::new(CheckError::Stopped)));
            }
            replicas.retain(|group, _| is_needed(group) && map.groups[group].replicas.contains(&own));
        }
        let checks = replicas
            .into_iter()
            .map(|(group, client)| async move { Some((group, check.run(&client).await.err()?)) });
        let failures = checks.collect::<JoinSet<_>>().join_all().await.into_iter().flatten();
        failures
            .min_by_key(|(group, _)| *group)
            .map_or(Ok(()), |(group, error)| Err(CheckError::Group(group, error.into())))
    }
}

impl Check {
    /// Checks one Raft group.
    async fn run(self, client: &Client) -> Result<(), CheckError> {
        let status = client.raft_status();
        let is_blocked = |peer| client.metrics().peer_progress.lock().blocked.contains_key(&peer);
        match self {
            Check::DataCorruption => client.integrity().alarm().map(CheckError::Corrupt).map_or(Ok(()), Err),
            Check::SerializableRead => {
                let view = client.view();
                let is_on_disk = view.is_on_disk();
                let read = move || view.range(&KeyRange::all()).next().transpose().map(drop);
                let stopped = |_| Err(EngineError { reason: "the member is stopping".into() });
                let outcome =
                    if is_on_disk { spawn_blocking(read).await.unwrap_or_else(stopped) } else { read() };
                outcome.map_err(CheckError::Engine)
            }
            Check::LinearizableRead if status.leader.is_none() => Err(CheckError::NoLeader),
            // The read's packets are small, and would pass. A load balancer must not send writes here.
            Check::LinearizableRead if status.leader.is_some_and(is_blocked) => Err(CheckError::Blocked),
            Check::LinearizableRead => match timeout(READ_TIMEOUT, client.read()).await {
                Ok(read) => read.map(drop).map_err(CheckError::Read),
                Err(_) => Err(CheckError::Timeout),
            },
            Check::NonLearner if status.is_full_voter() => Ok(()),
            Check::NonLearner => Err(CheckError::Learner),
            Check::Progress => client.stalls().pop().map_or(Ok(()), |stall| Err(CheckError::Stalled(stall))),
            Check::SnapshotTransfer => {
                client.metrics().snapshot_faults.of_transfer().map(CheckError::Snapshot).map_or(Ok(()), Err)
            }
        }
    }
}

/// Whether the query excludes this check or alarm.
fn excludes(query: &str, name: &str) -> bool {
    query.split('&').any(|part| part.strip_prefix("exclude=") == Some(name))
}

/// The checks that a path stands for: all of them, or the one that it names.
pub(super) fn checks(path: &str) -> Option<Vec<Check>> {
    let (all, name) = match path.strip_prefix("/livez") {
        Some(name) => (LIVE, name),
        None => (READY, path.strip_prefix("/readyz")?),
    };
    if name.is_empty() {
        return Some(all.to_vec());
    }
    let named = all.iter().find(|check| name.strip_prefix('/') == Some(check.name()))?;
    Some(vec![*named])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_all_checks_or_one() {
        assert_eq!(checks("/livez").as_deref(), Some(LIVE));
        assert_eq!(checks("/readyz").as_deref(), Some(READY));
        assert_eq!(checks("/readyz/linearizable_read"), Some(vec![Check::LinearizableRead]));
        assert_eq!(checks("/livez/linearizable_read"), None, "a member is alive without a leader");
        assert_eq!(checks("/readyznon_learner"), None);
        assert_eq!(checks("/"), None);
    }
}
