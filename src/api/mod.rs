//! The etcd v3 API, for unmodified etcd clients. gRPC and HTTP share a port.
//!
//! It serves `KV`, `Watch`, `Lease`, `Cluster`, `Maintenance`, `Auth`, `Lock`, `Election` and gRPC's health service. Other
//! methods return `Unimplemented`. A follower forwards what needs the leader. At feature level 1 the store keeps only
//! the latest revision, like an etcd that is compacted after every write. `docs/reference/limits.md` lists the limits.
//!
//! | modules | job |
//! |---|---|
//! | `sockets`, `connections`, `authority` | accept connections; repair the headers of old clients |
//! | `workers`, `cork` | the threads that serve connections; one write for many replies |
//! | `floor` | the same stack without a store, for benchmarks |
//! | `grpc`, `call`, [`messages`], [`proto`], `errors` | decode requests, enforce deadlines, map errors |
//! | `retries`, `leadership` | keep clients trying through a start, an election or overload |
//! | `stream` | run long-lived calls |
//! | `watch`, `locks` | deliver events to watchers; serve locks and elections |
//! | `kv`, `reads`, `range_stream`, `writes` | key-value requests, read consistency and compaction |
//! | `txn`, `txn_level_1` | transactions, and their form at feature level 1 |
//! | `request_limits`, `repeated`, `visits`, `deletes` | refuse requests that cost too much to decode or to apply |
//! | `sharded` | the same calls on a sharded cluster, and dkv's service for its groups |
//! | `gateway` | the same calls as JSON over HTTP |
//! | `auth` | callers, tokens, and the `Auth` service |
//! | `geo` | links to other clusters |
//! | `walk` | move long reads off a worker thread, and stop them |
//! | `cluster`, `maintenance`, `health` | membership, operator calls and health checks |
//! | `reply`, `sender`, `budget`, `estimate` | encode and send replies within a memory budget |
//! | `http`, `metrics`, `log`, [`page`] | probes, Prometheus, the request log and the status page |
//! | `diagnostics`, `settings` | dkv's own services, for `dkv doctor` and `dkv config` |

mod admin;
mod auth;
mod backend;
mod cluster;
mod errors;
pub(crate) mod geo;
mod grpc;
mod health;
mod kv;
mod lease;
mod limits;
mod listen;
mod locks;
mod login {
    pub(super) use crate::client::needs_login;
}
mod compat;
mod maintenance;
mod member;
mod txn;
mod watch;
mod web;
mod writes;

use std::pin::{Pin, pin};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};

use ::http::{Request, Response, Version, header};
use hyper::body::Incoming;
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;

pub use self::admin::diagnostics::read_refusal;
pub(crate) use self::admin::{diagnostics, settings};
pub(crate) use self::auth::Jwt;
pub use self::compat::{messages, proto};
use self::grpc::retries::Retries;
use self::grpc::{Intake, RequestBody};
pub use self::kv::range::LEAST_REVISION;
pub(crate) use self::limits::RequestLimits;
use self::listen::connections::Limits;
pub use self::listen::connections::{Port, serve};
pub(crate) use self::listen::connections::{Service, serve_on};
pub(crate) use self::listen::floor;
use self::listen::log;
pub(crate) use self::listen::sockets::Listener;
pub(crate) use self::listen::workers::Workers;
use self::member::leadership;
use self::messages::{ResponseHeader, StatusRequest, StatusResponse};
use self::web::gateway;
pub use self::web::page;
use self::web::page::Reporter;
use self::web::page::events::Viewers;
use crate::kv::{Revision, View};
use crate::node::client::Client;
use crate::node::links::Links;
use crate::node::shards::Shards;
use crate::tls::Credentials;

pub(crate) mod sharded {
    pub(crate) use super::admin::shards as admin;
    pub(crate) use super::backend::sharded::PINNED_GROUP;
}

/// The version of etcd that dkv follows and reports. Kubernetes relies on progress requests from 3.5.13 on, and kubeadm
/// accepts no version before 3.5.24.
pub(crate) const ETCD_VERSION: &str = "3.5.30";

/// The etcd API of one member.
pub struct Api {
    client: Client,
    cluster: u64,
    intake: Intake,
    http_access: gateway::Access,
    connections: Limits,
    /// Whether nobody is served any more who connects.
    closing: tokio::sync::watch::Sender<bool>,
    /// Whether the member has known a leader since its start.
    had_leader: tokio::sync::watch::Sender<bool>,
    /// Whether the member has applied all that was committed before its first start.
    has_caught_up: AtomicBool,
    hub: watch::Hub,
    /// Has a receiver for each key of a lock or an election that a call may still have to give up.
    unsettled: tokio::sync::watch::Sender<()>,
    reporter: Reporter,
    viewers: Viewers,
    renewals: lease::Renewals,
    passwords: auth::Passwords,
    tokens: Arc<auth::Tokens>,
    /// To ask other members as their client.
    credentials: Option<Arc<Credentials>>,
    /// Connects to the peer ports of other members.
    links: Option<Links>,
    /// The data groups, if the cluster is sharded.
    shards: Option<Arc<Shards>>,
    /// Has a permit for each watcher that a sharded cluster can still take.
    sharded_watchers: Arc<Semaphore>,
    /// For links to other clusters.
    link_access: geo::LinkAccess,
    links_started: Once,
    /// Has a permit for each stream that other clusters can still open.
    pulls: Semaphore,
}

impl Api {
    /// The API of the server that `client` leads to, in the cluster with this id.
    #[must_use]
    pub fn new(client: Client, cluster: u64) -> Api {
        let reporter = Reporter::new(client.clone());
        let (intake, viewers) = (Intake::default(), Viewers::default());
        let closing = tokio::sync::watch::Sender::new(false);
        Api {
            hub: watch::Hub::new(client.clone(), cluster),
            client,
            cluster,
            intake,
            http_access: gateway::Access::default(),
            connections: Limits::of_process(None),
            closing,
            has_caught_up: AtomicBool::new(false),
            had_leader: tokio::sync::watch::Sender::new(false),
            unsettled: tokio::sync::watch::Sender::new(()),
            reporter,
            viewers,
            renewals: lease::Renewals::default(),
            passwords: auth::Passwords::default(),
            tokens: Arc::default(),
            credentials: None,
            links: None,
            shards: None,
            link_access: geo::LinkAccess::default(),
            links_started: Once::new(),
            pulls: Semaphore::new(geo::PULLS_MAX),
            sharded_watchers: Arc::new(Semaphore::new(watch::WATCHERS_MAX)),
        }
    }

    /// Stops accepting connections and waits for the requests in progress. Clients then use other members.
    pub async fn close(&self) {
        self.closing.send_replace(true);
        self.connections.all_closed().await;
        self.unsettled.closed().await;
    }

    /// Sets the credentials for querying other members whose client ports use TLS.
    #[must_use]
    pub fn with_credentials(self, credentials: Option<Arc<Credentials>>) -> Api {
        Api { credentials, ..self }
    }

    /// Lets it ask other members for their status at their peer ports.
    pub(crate) fn with_links(self, links: Links) -> Api {
        Api { links: Some(links), ..self }
    }

    /// Leaves file descriptors for these workers.
    pub(crate) fn for_workers(self, workers: &Workers) -> Api {
        Api { connections: Limits::of_process(Some(workers)), ..self }
    }

    async fn answer(self: &Arc<Api>, request: Request<Incoming>) -> Response<Body> {
        // The future of a call is large, and is moved several times on its way into a task.
        log::told(request.map(RequestBody::Left), |request| -> Pin<Box<dyn Future<Output = _> + Send>> {
            if request.version() == Version::HTTP_2 && is_grpc(&request) {
                Box::pin(self.call(request))
            } else {
                Box::pin(self.answer_http(request))
            }
        })
        .await
    }

    async fn call(self: &Arc<Api>, request: Request<RequestBody>) -> Response<Body> {
        let context = self.context(request.uri().path(), request.headers(), request.extensions()).await;
        context.scope(pin!(self.route(request))).await
    }

    async fn route(self: &Arc<Api>, request: Request<RequestBody>) -> Response<Body> {
        let (uri, intake) = (request.uri().clone(), &self.intake);
        match uri.path() {
            // Pages of others can have a browser send anything else here.
            _ if !is_grpc(&request) => Box::pin(self.page(&request)).await,
            method
                if !self.client.integrity().is_serving()
                    && let Some(error) = Box::pin(self.corruption_error(method)).await =>
            {
                Box::pin(refuse(request, Retries::of(method).reword(error))).await
            }
            _ if leadership::requires_leader(request.headers())
                && self.client.raft_status().leader.is_none()
                && let Some(error) = Box::pin(self.leader_error()).await =>
            {
                Box::pin(refuse(request, error)).await
            }
            _ if let Some(shards) = &self.shards => Box::pin(self.call_sharded(shards, request)).await,
            "/etcdserverpb.KV/Range" => {
                let least = kv::range::least_revision(request.headers());
                intake.reply(request, |request, share| self.range(request, least, share)).await
            }
            "/etcdserverpb.KV/Put" => intake.reply(request, |request, share| self.put(request, share)).await,
            "/etcdserverpb.KV/DeleteRange" => {
                intake.reply(request, |request, share| Box::pin(self.delete_range(request, share))).await
            }
            "/etcdserverpb.KV/Txn" => {
                let least = kv::range::least_revision(request.headers());
                intake.reply(request, |request, share| Box::pin(self.txn(request, least, share))).await
            }
            _ => Box::pin(self.call_other(request)).await,
        }
    }

    /// Serves the less frequent methods. They are apart so that they do not enlarge the future of every call.
    async fn call_other(self: &Arc<Api>, request: Request<RequestBody>) -> Response<Body> {
        let (uri, intake) = (request.uri().clone(), &self.intake);
        match uri.path() {
            "/etcdserverpb.Lease/LeaseGrant" => {
                intake.unary(request, |request| self.lease_grant(request)).await
            }
            "/etcdserverpb.Lease/LeaseRevoke" => {
                intake.reply(request, |request, share| self.lease_revoke(request, share)).await
            }
            "/etcdserverpb.Lease/LeaseKeepAlive" => self.bidi_stream(request, Api::lease_keep_alive).await,
            "/etcdserverpb.Lease/LeaseTimeToLive" => {
                intake.reply(request, |request, share| self.lease_time_to_live(request, share)).await
            }
            "/etcdserverpb.Lease/LeaseLeases" => {
                intake.reply(request, |(), share| self.lease_leases(share)).await
            }
            "/etcdserverpb.Watch/Watch" => self.bidi_stream(request, Api::watch).await,
            "/etcdserverpb.KV/Compact" => intake.unary(request, |request| self.compact(request)).await,
            "/etcdserverpb.KV/RangeStream" => {
                let least = kv::range::least_revision(request.headers());
                let serve = |api: Arc<Api>, request, writer| async move {
                    api.range_stream(request, least, writer).await
                };
                self.server_stream(request, serve).await
            }
            "/v3lockpb.Lock/Lock" => self.waiting_stream(request, Api::lock).await,
            "/v3lockpb.Lock/Unlock" => intake.unary(request, |request| self.unlock(request)).await,
            "/v3electionpb.Election/Campaign" => self.waiting_stream(request, Api::campaign).await,
            "/v3electionpb.Election/Proclaim" => {
                intake.unary(request, |request| self.proclaim(request)).await
            }
            "/v3electionpb.Election/Resign" => intake.unary(request, |request| self.resign(request)).await,
            "/v3electionpb.Election/Leader" => {
                intake.reply(request, |request, share| self.leader(request, share)).await
            }
            "/v3electionpb.Election/Observe" => self.waiting_stream(request, Api::observe).await,
            "/etcdserverpb.Cluster/MemberList" => {
                intake.unary(request, |request| self.member_list(request)).await
            }
            "/etcdserverpb.Cluster/MemberAdd" => {
                intake.unary(request, |request| self.member_add(request)).await
            }
            "/etcdserverpb.Cluster/MemberRemove" => {
                intake.unary(request, |request| self.member_remove(request)).await
            }
            "/etcdserverpb.Cluster/MemberUpdate" => {
                intake.unary(request, |request| self.member_update(request)).await
            }
            "/etcdserverpb.Cluster/MemberPromote" => {
                intake.unary(request, |request| self.member_promote(request)).await
            }
            "/etcdserverpb.Maintenance/MoveLeader" => {
                intake.unary(request, |request| self.move_leader(request)).await
            }
            "/etcdserverpb.Maintenance/Status" => intake.unary(request, |request| self.status(request)).await,
            "/etcdserverpb.Maintenance/Hash" => intake.reply(request, |(), share| self.hash(share)).await,
            "/etcdserverpb.Maintenance/HashKV" => {
                intake.reply(request, |request, share| self.hash_kv(request, share)).await
            }
            "/etcdserverpb.Maintenance/Alarm" => intake.unary(request, |request| self.alarm(request)).await,
            "/etcdserverpb.Maintenance/Defragment" => {
                intake.unary(request, |request| self.defragment(request)).await
            }
            "/etcdserverpb.Maintenance/Snapshot" => {
                intake.stream(request, |request| self.snapshot(request)).await
            }
            "/grpc.health.v1.Health/Check" => intake.unary(request, health::check).await,
            "/grpc.health.v1.Health/Watch" => {
                self.waiting_stream(request, |_, request, _, writer| health::watch(request, writer)).await
            }
            path if let Some(method) = path.strip_prefix(auth::SERVICE) => {
                Box::pin(self.call_auth(method, request)).await
            }
            sharded::admin::LIST => intake.unary(request, |()| self.list_shards()).await,
            sharded::admin::CHANGE => intake.unary(request, |request| self.change_shards(request)).await,
            settings::LIST => intake.unary(request, |()| self.list_settings()).await,
            settings::SET => intake.unary(request, |request| self.set_setting(request)).await,
            diagnostics::METHOD => intake.unary(request, |()| async { Ok(self.problems()) }).await,
            path if path.starts_with(geo::SERVICE) => Box::pin(self.call_geo(request)).await,
            path => Status::unimplemented(format!("dkv does not implement {path}")).into_http(),
        }
    }

    fn header(&self, revision: Revision) -> ResponseHeader {
        let standing = self.client.raft_status();
        ResponseHeader {
            cluster_id: self.cluster,
            member_id: standing.id.0,
            revision: revision.0.cast_signed(),
            raft_term: standing.term.0,
        }
    }

    async fn status(&self, _request: StatusRequest) -> Result<StatusResponse, Status> {
        let (standing, view) = (self.client.standing(), self.client.view());
        let bytes = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let [db_size, db_size_in_use] = crate::node::quota::db_sizes(&self.client, &view).map(bytes);
        let position = view.position();
        Ok(StatusResponse {
            header: Some(self.header(position.revision)),
            version: ETCD_VERSION.to_owned(),
            leader: standing.leader.map_or(0, |leader| leader.0),
            // The view may be newer than the status.
            raft_index: standing.commit.max(position.applied.index).0,
            raft_term: standing.term.0,
            raft_applied_index: position.applied.index.0,
            errors: self.status_errors(),
            is_learner: !standing.configuration.is_voter(standing.id),
            db_size,
            db_size_in_use,
            db_size_quota: bytes(self.client.quota_bytes()),
        })
    }
}

async fn refuse(request: Request<RequestBody>, error: Status) -> Response<Body> {
    grpc::drain(request.into_body()).await;
    error.into_http()
}

fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    content_type.is_some_and(|found| found.as_bytes().starts_with(b"application/grpc"))
}
