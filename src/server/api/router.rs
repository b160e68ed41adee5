//! Passes a gRPC call through the guards to its handler. The JSON gateway comes this way too.
//!
//! Every call takes these steps, in this order:
//!
//! 1. The caller is identified from its token or certificate.
//! 2. The call is refused if the member is corrupt, lacks a leader that the client requires, or does not serve the method.
//! 3. [`Intake`] or [`Streams`] reads the request within the limits, and checks that the caller may use the method
//!    and is within its [rate limit](grpc::throttle).
//! 4. The handler runs until the client's deadline, or until its [caller](super::member::caller) loses its rights.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Request, Response};
use tonic::Status;
use tonic::body::Body;

use super::admin::limits::LimitsService;
use super::admin::settings::SettingsService;
use super::admin::shards::ShardsService;
use super::admin::{breakdown, diagnostics};
use super::auth::{AuthService, Tokens};
use super::backend::{Backend, Routing};
use super::cluster::ClusterService;
use super::geo::GeoService;
use super::grpc::retries::Retries;
use super::grpc::stream::Streams;
use super::grpc::{self, Intake, RequestBody};
use super::health;
use super::kv::KvService;
use super::lease::LeaseService;
use super::locks::LockService;
use super::maintenance::{MaintenanceService, downgrade};
use super::member::caller::Context;
use super::member::{Member, leadership};
use super::observe::{Access, Outcomes, count_wait};
use super::options::Options;
use super::source::Source;
use super::takeover::TakeoverService;
use super::watch::WatchService;
use crate::server::node::backups::Backups;
use crate::server::node::client::Client;
use crate::server::proto::Request::{DeleteRange, Put, Txn};
use crate::server::proto::{metadata, method};

const DEFAULT_TOKEN_TTL: Duration = Duration::from_secs(300);

/// The services of one member.
pub(crate) struct Router {
    pub(crate) member: Arc<Member>,
    pub(crate) backend: Backend,
    pub(crate) intake: Arc<Intake>,
    streams: Streams,
    kv: Arc<KvService>,
    pub(crate) watch: Arc<WatchService>,
    lease: Arc<LeaseService>,
    pub(crate) locks: Arc<LockService>,
    cluster: ClusterService,
    pub(crate) maintenance: MaintenanceService,
    pub(crate) backups: Option<Arc<Backups>>,
    auth: AuthService,
    shards: ShardsService,
    settings: SettingsService,
    pub(crate) limits: LimitsService,
    pub(crate) geo: Arc<GeoService>,
    pub(crate) takeover: Arc<TakeoverService>,
}

impl Router {
    pub(crate) fn new(client: Client, cluster: u64, options: Options) -> Router {
        if let Some(backups) = &options.backups {
            client.metrics().backups.get_or_init(|| Arc::clone(&backups.health));
        }
        let source = Source::new(options.takeover_access);
        let member = Arc::new(Member::new(
            client,
            cluster,
            options.links,
            options.dialers,
            options.credentials,
            source,
        ));
        let backend = Backend::new(member.clone(), options.shards);
        let memory = Arc::clone(member.client.memory_gauge());
        let intake = Arc::new(Intake::new(options.limits, memory, options.observers));
        let tokens = Tokens::new(options.token_ttl.unwrap_or(DEFAULT_TOKEN_TTL), options.jwt, cluster);
        let watch = Arc::new(WatchService::new(member.clone(), backend.clone(), options.progress_interval));
        let lease = Arc::new(LeaseService::new(member.clone(), backend.clone()));
        Router {
            streams: Streams { intake: intake.clone(), member: member.clone() },
            kv: Arc::new(KvService {
                member: member.clone(),
                backend: backend.clone(),
                txn_ops: options.limits.txn_ops,
            }),
            locks: Arc::new(LockService {
                member: member.clone(),
                leases: lease.clone(),
                watches: watch.clone(),
                unsettled: Default::default(),
            }),
            cluster: ClusterService { member: member.clone(), backend: backend.clone() },
            maintenance: MaintenanceService {
                member: member.clone(),
                backend: backend.clone(),
                etcd_version: options.etcd_version,
                omissions: Default::default(),
                etcd_snapshots: options.etcd_snapshots,
            },
            auth: AuthService::new(member.clone(), backend.clone(), tokens),
            shards: ShardsService { member: member.clone(), backend: backend.clone() },
            settings: SettingsService { member: member.clone(), backend: backend.clone() },
            limits: LimitsService::new(member.clone()),
            geo: Arc::new(GeoService::new(member.clone(), backend.clone(), options.link_access)),
            takeover: Arc::new(TakeoverService::new(member.clone(), &backend, options.directory)),
            backups: options.backups,
            watch,
            lease,
            intake,
            backend,
            member,
        }
    }

    pub(crate) async fn call(&self, request: Request<RequestBody>) -> Response<Body> {
        let remote = &request.body().share.remote;
        let path = request.uri().path();
        let caller =
            count_wait(|| self.outcomes(path), pin!(self.auth.identify(path, request.headers(), remote)))
                .await;
        let context = Context::new(Arc::clone(&self.member), caller, path);
        context.scope(pin!(self.route(request))).await
    }

    /// Where a call counts for the verdict, before its request is read.
    fn outcomes(&self, method: &str) -> Option<&Outcomes> {
        Some(self.intake.calls.outcomes(Access::of(method)?, None))
    }

    async fn guard(&self, method: &str, headers: &HeaderMap) -> Result<(), Status> {
        let member = &self.member;
        if !member.client.integrity().is_serving()
            && let Some(error) = Box::pin(member.corruption_error(method)).await
        {
            return Err(Retries::of(method).reword(error));
        }
        if leadership::requires_leader(headers)
            && member.client.raft_status().leader.is_none()
            && let Some(error) = Box::pin(member.leader_error()).await
        {
            return Err(error);
        }
        if member.phase.borrow().is_mirror()
            && let Some(error) = Box::pin(member.takeover_error(method)).await
        {
            return Err(error);
        }
        self.backend.unsupported(method).map_or(Ok(()), Err)
    }

    async fn route(&self, request: Request<RequestBody>) -> Response<Body> {
        let uri = request.uri().clone();
        let guarded =
            count_wait(|| self.outcomes(uri.path()), pin!(self.guard(uri.path(), request.headers()))).await;
        if let Err(error) = guarded {
            return Box::pin(self.intake.refuse(request, error)).await;
        }
        let Router { intake, kv, .. } = self;
        let routing = Routing::of(request.headers());
        match uri.path() {
            method::kv::RANGE => {
                intake.reply(request, |message, share| kv.range(message, routing, share)).await
            }
            method::kv::PUT => {
                intake.reply(request, |message, share| kv.execute(Put(message), routing, share)).await
            }
            method::kv::DELETE_RANGE => {
                intake.reply(request, |message, share| kv.execute(DeleteRange(message), routing, share)).await
            }
            method::kv::TXN => {
                intake.reply(request, |message, share| kv.execute(Txn(message), routing, share)).await
            }
            method => Box::pin(self.route_other(method, routing, request)).await,
        }
    }

    /// Serves the less frequent methods. They are apart so that they do not enlarge the future of every call.
    async fn route_other(
        &self,
        method: &str,
        routing: Routing,
        request: Request<RequestBody>,
    ) -> Response<Body> {
        // The path of a method is the prefix of its service, which ends with a slash, and then its name.
        let service = method.trim_end_matches(|character| character != '/');
        match service {
            method::kv::PREFIX => self.route_kv(method, routing, request).await,
            method::watch::PREFIX => self.route_watch(method, routing, request).await,
            method::lease::PREFIX => self.route_lease(method, request).await,
            method::lock::PREFIX | method::election::PREFIX => self.route_locks(method, request).await,
            method::cluster::PREFIX => self.route_cluster(method, request).await,
            method::maintenance::PREFIX => self.route_maintenance(method, routing, request).await,
            method::health::PREFIX => self.route_health(method, request).await,
            method::shards::PREFIX | method::settings::PREFIX | method::diagnostics::PREFIX => {
                self.route_admin(method, request).await
            }
            method::limits::PREFIX => Box::pin(self.route_limits(method, request)).await,
            method::geo::PREFIX => self.route_geo(method, request).await,
            method::takeover::PREFIX => Box::pin(self.route_takeover(method, request)).await,
            _ if AuthService::serves(method) => {
                let share = grpc::share(&request);
                self.intake.unary(request, |message| self.auth.call(method, message, &share.remote)).await
            }
            _ => unknown_method(method),
        }
    }

    /// Serves the KV service, except the methods that [`route`](Router::route) serves itself.
    async fn route_kv(
        &self,
        method: &str,
        routing: Routing,
        request: Request<RequestBody>,
    ) -> Response<Body> {
        let Router { intake, streams, .. } = self;
        match method {
            method::kv::COMPACT => intake.unary(request, |message| self.kv.compact(message, routing)).await,
            method::kv::RANGE_STREAM => {
                let serve = |kv: Arc<KvService>, message, memory, writer| {
                    kv.range_stream(message, routing, memory, writer)
                };
                streams.server(request, &self.kv, serve).await
            }
            _ => unknown_method(method),
        }
    }

    /// Serves the Watch service.
    async fn route_watch(
        &self,
        method: &str,
        routing: Routing,
        request: Request<RequestBody>,
    ) -> Response<Body> {
        let Router { streams, .. } = self;
        match method {
            method::watch::WATCH => {
                streams
                    .bidi(request, &self.watch, |watch, reader, writer| watch.serve(routing, reader, writer))
                    .await
            }
            _ => unknown_method(method),
        }
    }

    /// Serves the Lease service.
    async fn route_lease(&self, method: &str, request: Request<RequestBody>) -> Response<Body> {
        let Router { intake, streams, lease, .. } = self;
        match method {
            method::lease::LEASE_GRANT => intake.unary(request, |message| lease.grant(message)).await,
            method::lease::LEASE_REVOKE => {
                intake.reply(request, |message, share| lease.revoke(message, share)).await
            }
            method::lease::LEASE_KEEP_ALIVE => streams.bidi(request, lease, LeaseService::keep_alive).await,
            method::lease::LEASE_TIME_TO_LIVE => {
                intake.reply(request, |message, share| lease.time_to_live(message, share)).await
            }
            method::lease::LEASE_LEASES => intake.reply(request, |(), share| lease.leases(share)).await,
            _ => unknown_method(method),
        }
    }

    /// Serves the Lock and Election services.
    async fn route_locks(&self, method: &str, request: Request<RequestBody>) -> Response<Body> {
        let Router { intake, streams, locks, .. } = self;
        match method {
            method::lock::LOCK => streams.server(request, locks, LockService::lock).await,
            method::lock::UNLOCK => intake.unary(request, |message| locks.unlock(message)).await,
            method::election::CAMPAIGN => streams.server(request, locks, LockService::campaign).await,
            method::election::PROCLAIM => intake.unary(request, |message| locks.proclaim(message)).await,
            method::election::RESIGN => intake.unary(request, |message| locks.resign(message)).await,
            method::election::LEADER => {
                intake.reply(request, |message, share| locks.leader(message, share)).await
            }
            method::election::OBSERVE => streams.server(request, locks, LockService::observe).await,
            _ => unknown_method(method),
        }
    }

    /// Serves the Cluster service.
    async fn route_cluster(&self, method: &str, request: Request<RequestBody>) -> Response<Body> {
        let Router { intake, cluster, .. } = self;
        match method {
            method::cluster::MEMBER_LIST => {
                intake.unary(request, |message| cluster.member_list(message)).await
            }
            method::cluster::MEMBER_ADD => intake.unary(request, |message| cluster.member_add(message)).await,
            method::cluster::MEMBER_REMOVE => {
                intake.unary(request, |message| cluster.member_remove(message)).await
            }
            method::cluster::MEMBER_UPDATE => {
                intake.unary(request, |message| cluster.member_update(message)).await
            }
            method::cluster::MEMBER_PROMOTE => {
                intake.unary(request, |message| cluster.member_promote(message)).await
            }
            _ => unknown_method(method),
        }
    }

    /// Serves the Maintenance service.
    async fn route_maintenance(
        &self,
        method: &str,
        routing: Routing,
        request: Request<RequestBody>,
    ) -> Response<Body> {
        let Router { intake, maintenance, .. } = self;
        match method {
            method::maintenance::MOVE_LEADER => {
                intake.unary(request, |message| maintenance.move_leader(message)).await
            }
            method::maintenance::STATUS => intake.unary(request, |message| maintenance.status(message)).await,
            method::maintenance::ALARM => intake.unary(request, |message| maintenance.alarm(message)).await,
            method::maintenance::DEFRAGMENT => {
                intake.unary(request, |message| maintenance.defragment(message)).await
            }
            method::maintenance::DOWNGRADE => intake.unary(request, downgrade).await,
            method::maintenance::HASH => intake.reply(request, |(), share| maintenance.hash(share)).await,
            method::maintenance::HASH_KV => {
                intake.reply(request, |message, share| maintenance.hash_kv(message, routing, share)).await
            }
            method::maintenance::SNAPSHOT => {
                let format = request.headers().get(metadata::SNAPSHOT_FORMAT);
                let asks_for_backup = format.is_some_and(|format| format == "dkv");
                intake.stream(request, |message| maintenance.snapshot(message, asks_for_backup)).await
            }
            _ => unknown_method(method),
        }
    }

    /// Serves gRPC's Health service.
    async fn route_health(&self, method: &str, request: Request<RequestBody>) -> Response<Body> {
        let Router { intake, streams, .. } = self;
        match method {
            method::health::CHECK => intake.unary(request, health::check).await,
            method::health::WATCH => {
                streams
                    .server(request, &self.member, |_, message, _, writer| health::watch(message, writer))
                    .await
            }
            _ => unknown_method(method),
        }
    }

    /// Serves dkv's own Shards, Settings and Diagnostics services.
    async fn route_admin(&self, method: &str, request: Request<RequestBody>) -> Response<Body> {
        let Router { intake, streams, .. } = self;
        match method {
            method::shards::LIST => intake.unary(request, |()| self.shards.list()).await,
            method::shards::CHANGE => intake.unary(request, |message| self.shards.change(message)).await,
            method::settings::LIST => intake.unary(request, |()| self.settings.list()).await,
            method::settings::SET => intake.unary(request, |message| self.settings.set(message)).await,
            method::diagnostics::PROBLEMS => {
                intake
                    .unary(request, |()| async { Ok(diagnostics::report(&self.member, &self.backend)) })
                    .await
            }
            method::diagnostics::TOP => {
                let serve = |observers, message, _, writer| breakdown::top(observers, message, writer);
                streams.server(request, &intake.calls.observers, serve).await
            }
            method::diagnostics::SPACE => {
                intake.stream(request, |message| breakdown::space(&self.member, &self.backend, message)).await
            }
            _ => unknown_method(method),
        }
    }

    /// Serves dkv's own Limits service.
    async fn route_limits(&self, method: &str, request: Request<RequestBody>) -> Response<Body> {
        let Router { intake, limits, .. } = self;
        match method {
            method::limits::LIST_QUOTAS => intake.unary(request, |()| limits.list_quotas()).await,
            method::limits::SET_QUOTA => intake.unary(request, |message| limits.set_quota(message)).await,
            method::limits::REMOVE_QUOTA => {
                intake.unary(request, |message| limits.remove_quota(message)).await
            }
            method::limits::LIST_RATES => intake.unary(request, |()| limits.list_rates()).await,
            method::limits::SET_RATE => intake.unary(request, |message| limits.set_rate(message)).await,
            method::limits::REMOVE_RATE => intake.unary(request, |message| limits.remove_rate(message)).await,
            _ => unknown_method(method),
        }
    }

    /// Serves dkv's own Takeover service.
    async fn route_takeover(&self, method: &str, request: Request<RequestBody>) -> Response<Body> {
        let Router { intake, takeover, .. } = self;
        match method {
            method::takeover::CHECK => intake.unary(request, |message| takeover.check(message)).await,
            method::takeover::START => intake.unary(request, |message| takeover.start(message)).await,
            method::takeover::STATUS => intake.unary(request, |()| takeover.status()).await,
            method::takeover::COMPARE => intake.unary(request, |message| takeover.compare(message)).await,
            method::takeover::FINISH => intake.unary(request, |message| takeover.finish(message)).await,
            method::takeover::ABORT => intake.unary(request, |()| takeover.abort()).await,
            _ => unknown_method(method),
        }
    }

    /// Serves dkv's own Geo service.
    async fn route_geo(&self, method: &str, request: Request<RequestBody>) -> Response<Body> {
        let Router { intake, streams, geo, .. } = self;
        match method {
            method::geo::LINK => intake.unary(request, |message| geo.link(message)).await,
            method::geo::UNLINK => intake.unary(request, |message| geo.unlink(message)).await,
            method::geo::FORGET => intake.unary(request, |message| geo.forget(message)).await,
            method::geo::HELLO => intake.unary(request, |()| geo.hello()).await,
            method::geo::STATUS => intake.reply(request, |message, share| geo.status(message, share)).await,
            method::geo::STAMPS => intake.reply(request, |message, share| geo.stamps(message, share)).await,
            method::geo::PULL => streams.server(request, geo, GeoService::pull).await,
            _ => unknown_method(method),
        }
    }
}

/// The response to a method that no service has.
fn unknown_method(method: &str) -> Response<Body> {
    Status::unimplemented(format!("dkv does not implement {method}")).into_http()
}
