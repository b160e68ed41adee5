//! The settings of a member's API.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::auth::Jwt;
use super::backend::EtcdSnapshots;
use super::limits::RequestLimits;
use super::observe::Observers;
use crate::server::client::LinkAccess;
use crate::server::node::backups::Backups;
use crate::server::node::integrity::Checks;
use crate::server::node::links::Links;
use crate::server::node::shards::Shards;
use crate::server::node::tcp::Dialers;
use crate::server::proto::EtcdVersion;
use crate::server::tls::Credentials;

#[derive(Clone, Default)]
pub(crate) struct Options {
    /// The data groups, if the cluster is sharded.
    pub(crate) shards: Option<Arc<Shards>>,
    /// What carries the peer connections, for its metrics.
    pub(crate) links: Option<Links>,
    /// Connects to the peer ports of other members, to ask for their status.
    pub(crate) dialers: Option<Dialers>,
    /// The credentials for the client ports of other members.
    pub(crate) credentials: Option<Arc<Credentials>>,
    /// The TLS files and the user for links to other clusters.
    pub(crate) link_access: LinkAccess,
    /// The same for the etcd of a takeover.
    pub(crate) takeover_access: LinkAccess,
    /// The data directory, for temporary files.
    pub(crate) directory: PathBuf,
    pub(crate) etcd_version: EtcdVersion,
    /// The heading of the status page.
    pub(crate) cluster_name: Option<String>,
    /// The corruption checks, for the metrics.
    pub(crate) checks: Checks,
    pub(crate) limits: RequestLimits,
    pub(crate) observers: Arc<Observers>,
    pub(crate) backups: Option<Arc<Backups>>,
    /// Is set if `Snapshot` answers in etcd's format.
    pub(crate) etcd_snapshots: Option<Arc<EtcdSnapshots>>,
    /// The file descriptors that the worker threads use.
    pub(crate) worker_descriptors: u64,
    /// The lifetime of tokens that are not JWTs. The default is five minutes.
    pub(crate) token_ttl: Option<Duration>,
    pub(crate) jwt: Option<Arc<Jwt>>,
    /// How often an idle watcher with `progress_notify` is told the revision.
    pub(crate) progress_interval: Option<Duration>,
    pub(crate) is_gateway_disabled: bool,
    /// The origins whose web pages may use the API. `*` allows all.
    pub(crate) cors: Vec<String>,
    /// The host names that HTTP requests without TLS may use. An empty list or `*` allows all.
    pub(crate) host_whitelist: Vec<String>,
}
