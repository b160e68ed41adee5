//! The HTTP endpoints for probes and monitoring. The [status page](crate::api::web::page) serves all other paths.
//!
//! | path | response |
//! |---|---|
//! | `/livez` | 200 if the member works, with or without a leader; otherwise restart it |
//! | `/readyz` | 200 if the member is a voter and a linearizable read succeeds within a second |
//! | `/health` | JSON; 200 if there is no alarm or stall and a linearizable read succeeds within a second |
//! | `/metrics` | Prometheus [metrics](crate::api::web::metrics) |
//! | `/version` | the etcd API version |
//!
//! As in etcd 3.6, `/livez` and `/readyz` run named checks and list those that fail. `?verbose` lists all
//! checks, `?exclude=NAME` skips one, and `/readyz/NAME` runs only one. `/health?exclude=NOSPACE` ignores a
//! full disk or quota. `/health?serializable=true` reads locally and needs no leader.
//!
//! In a sharded cluster a check covers the meta group and the replicas on this member. A group that is down elsewhere
//! does not fail it, because clients could then reach no group at all.

use std::time::Duration;

use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::body::Body;

use crate::api::{Api, ETCD_VERSION, errors};
use crate::kv::{EngineError, KeyRange, View};
use crate::node::client::Client;
use crate::node::monitor::integrity::{Corrupt, REMEDY};
use crate::node::monitor::stalls::Stall;
use crate::replica::Failure;
use crate::shard::GroupId;

/// A member that cannot read so fast is not ready. Programs that ask give up about then.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const JSON: &str = "application/json";

/// What can be asked of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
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
    #[error("this member is a learner")]
    Learner,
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

/// The body of `/version`.
#[derive(Serialize)]
struct Version {
    etcdserver: &'static str,
    etcdcluster: &'static str,
}

fn json(status: StatusCode, body: &impl Serialize) -> Response<Body> {
    text(status, JSON, serde_json::to_string(body).expect("the body has only string keys"))
}

/// An answer of text, of this type.
pub(crate) fn text(
    status: StatusCode,
    content_type: &'static str,
    text: impl Into<String>,
) -> Response<Body> {
    let mut response = Response::new(Body::new(text.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

impl Api {
    /// Answers what is no call of gRPC.
    pub(crate) async fn page<B>(&self, request: &Request<B>) -> Response<Body> {
        if request.method() != Method::GET && request.method() != Method::HEAD {
            let mut refused =
                text(StatusCode::METHOD_NOT_ALLOWED, TEXT, "method not allowed: use GET or HEAD\n");
            refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            return refused;
        }
        let query = request.uri().query().unwrap_or_default();
        match request.uri().path() {
            "/health" => self.health(query).await,
            "/metrics" => text(StatusCode::OK, crate::api::web::metrics::CONTENT_TYPE, self.metrics().await),
            "/version" => json(StatusCode::OK, &Version { etcdserver: ETCD_VERSION, etcdcluster: "3.5.0" }),
            path => match checks(path) {
                Some(checks) => {
                    self.examine(if path.starts_with("/livez") { "livez" } else { "readyz" }, &checks, query)
                        .await
                }
                None => self.browse(path).await,
            },
        }
    }

    async fn health(&self, query: &str) -> Response<Body> {
        let is_serializable = query.split('&').any(|part| part == "serializable=true");
        let read = if is_serializable { Check::SerializableRead } else { Check::LinearizableRead };
        let reason = if self.client.integrity().alarm().is_some() && !excludes(query, "CORRUPT") {
            "ALARM CORRUPT".to_owned()
        } else if self.lacks_space() && !excludes(query, "NOSPACE") {
            "ALARM NOSPACE".to_owned()
        } else if self.check_one(Check::Progress).await.is_err() {
            "THREAD STALLED".to_owned()
        } else if !is_serializable && self.has_snapshot_alarm(query) {
            "ALARM SNAPSHOT".to_owned()
        } else {
            match self.check_one(read).await {
                Ok(()) => {
                    self.client.metrics().activity.healthy.add(1);
                    return json(StatusCode::OK, &Health { health: "true", reason: String::new() });
                }
                Err(CheckError::NoLeader) => "RAFT NO LEADER".to_owned(),
                Err(CheckError::Group(_, error)) if matches!(*error, CheckError::NoLeader) => {
                    "RAFT NO LEADER".to_owned()
                }
                Err(error) => format!("RANGE ERROR:{error}"),
            }
        };
        self.client.metrics().activity.unhealthy.add(1);
        json(StatusCode::SERVICE_UNAVAILABLE, &Health { health: "false", reason })
    }

    /// A liveness probe never sees this alarm, because a member cannot restart from a damaged snapshot. A full disk has
    /// an alarm of its own.
    fn has_snapshot_alarm(&self, query: &str) -> bool {
        let is_failing =
            |client: &Client| client.has_room() && !client.metrics().snapshot_faults.current().is_empty();
        !excludes(query, "SNAPSHOT") && self.local_groups().iter().any(|(_, client)| is_failing(client))
    }

    /// Makes the checks that the query does not exclude.
    async fn examine(&self, probe: &'static str, checks: &[Check], query: &str) -> Response<Body> {
        let is_verbose = query.split('&').any(|part| part == "verbose" || part.starts_with("verbose="));
        let (mut told, mut is_well) = (String::new(), true);
        for check in checks {
            let name = check.name();
            if excludes(query, name) {
                continue;
            }
            let result = self.check_one(*check).await;
            self.intake.calls.probes.count(probe, name, result.is_ok());
            match result {
                Ok(()) => told.push_str(&format!("[+]{name} ok\n")),
                Err(reason) => {
                    is_well = false;
                    told.push_str(&format!("[-]{name} failed: {reason}\n"));
                }
            }
        }
        if !is_well {
            return text(StatusCode::SERVICE_UNAVAILABLE, TEXT, told);
        }
        text(StatusCode::OK, TEXT, if is_verbose { told + "ok\n" } else { "ok\n".to_owned() })
    }

    async fn check_one(&self, check: Check) -> Result<(), CheckError> {
        let Some(shards) = &self.shards else { return check.run(&self.client).await };
        // A learner of the meta group serves like any other member.
        if check == Check::NonLearner {
            return Ok(());
        }
        check.run(&self.client).await?;
        let mut replicas = shards.replicas();
        if check == Check::LinearizableRead {
            let (map, own) = (shards.map().ok_or(CheckError::NoMap)?, self.client.standing().id);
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
        let standing = client.standing();
        match self {
            Check::DataCorruption => client.integrity().alarm().map(CheckError::Corrupt).map_or(Ok(()), Err),
            Check::SerializableRead => {
                let first = client.view().range(&KeyRange::all()).next();
                first.transpose().map(drop).map_err(CheckError::Engine)
            }
            Check::LinearizableRead if standing.leader.is_none() => Err(CheckError::NoLeader),
            Check::LinearizableRead => match timeout(READ_TIMEOUT, client.read()).await {
                Ok(read) => read.map(drop).map_err(CheckError::Read),
                Err(_) => Err(CheckError::Timeout),
            },
            Check::NonLearner if standing.configuration.is_voter(standing.id) => Ok(()),
            Check::NonLearner => Err(CheckError::Learner),
            Check::Progress => client.stalls().pop().map_or(Ok(()), |stall| Err(CheckError::Stalled(stall))),
            Check::SnapshotTransfer => {
                client.metrics().snapshot_faults.of_transfer().map(CheckError::Snapshot).map_or(Ok(()), Err)
            }
        }
    }
}

/// Whether whoever asks does not want to know this.
fn excludes(query: &str, name: &str) -> bool {
    query.split('&').any(|part| part.strip_prefix("exclude=") == Some(name))
}

/// The checks that a path stands for: all of them, or the one that it names.
fn checks(path: &str) -> Option<Vec<Check>> {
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
