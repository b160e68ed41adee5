//! The handle through which any task sends requests to a server.
//!
//! A [`Client`] has no state of its own. It sends a call to the event loop through a bounded queue, and fails at once if
//! that queue is full. It reads the store, the members and the Raft status from what the server's threads have published,
//! so it never blocks them. A view that it takes after the reply to a proposal contains that proposal.

pub(super) mod calls;
pub(super) mod donations;
pub(super) mod freshness;
mod membership;
mod proposals;
pub(super) mod published;
pub(crate) mod removal;
mod resizing;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use nix::time::ClockId;

use self::calls::{Call, Waiter};
pub(crate) use self::proposals::COMPACTION_KEY;
pub use self::proposals::Proposed;
use self::published::Published;
use super::metrics::Metrics;
use super::metrics::activity::SLOW_READ;
use super::metrics::integrity::Integrity;
use super::metrics::slowness::Part;
use super::quota::{Memory, MemoryPlan, Quota, QuotaUsage, UNLIMITED_BYTES};
use super::runtime::wake_soon;
#[doc(no_inline)]
pub use super::status::RaftStatus;
/// The name in release 0.1.0.
#[doc(hidden)]
pub use super::status::RaftStatus as Standing;
use super::status::Status;
use super::storage::engine::copy::Source;
use super::storage::engine::{Monitor, Options, SharedEngine, Stores};
use super::storage::wal::Archive;
use crate::core::auth;
use crate::core::geo;
use crate::core::host::joining::Demand;
use crate::core::host::metadata::{Metadata, Roster, advertised_capacity};
pub(crate) use crate::core::host::oversized::OVERSIZED;
pub(crate) use crate::core::host::renewals;
use crate::core::host::{Input, Outcome, Reply, Request, Timeouts};
use crate::core::kv::LeaseId;
use crate::core::machine::{EntryLimits, Level, Meta, Tables};
use crate::core::raft::{NodeId, Refusal};
use crate::core::replica::Failure;
use crate::core::takeover::{self, AccountsMark, Phase};
use crate::server::handoff::{Refused, Responder, Sender, answer};

/// How much less often the groups of a sharded member poll. It may have 64, and each poll wakes a thread.
const SHARDED_POLL_FACTOR: u32 = 5;

/// A handle for sending requests to a running [`Server`](super::server::Server). Clones refer to the same
/// server.
#[derive(Clone)]
pub struct Client {
    pub(super) calls: Sender<Call>,
    /// Linearizable reads, which do not always wake the event loop.
    pub(super) reads: Sender<Call>,
    pub(super) published: Arc<Published>,
    pub(super) store: Arc<StoreHandle>,
    pub(super) config: Arc<Config>,
    pub(super) metrics: Arc<Metrics>,
}

/// The settings of a group that its clients need. Only the quota and the memory change while it runs.
pub(super) struct Config {
    /// The metadata of the initial members, used until they have announced themselves.
    pub(super) initial_members: BTreeMap<NodeId, Metadata>,
    pub(super) timeouts: Timeouts,
    pub(super) max_level: Level,
    pub(super) is_sharded: bool,
    pub(super) engine: Options,
    pub(super) quota: Arc<Quota>,
    pub(super) memory: Arc<Memory>,
    pub(super) has_default_cache: bool,
    /// See [`Client::delete_turn`].
    pub(super) range_deletes: tokio::sync::Mutex<()>,
}

/// Reaches the store on disk without the event loop.
pub(super) struct StoreHandle {
    pub(super) monitor: Arc<Monitor>,
    /// Serves the members that copy the store.
    pub(super) source: Arc<Source>,
    /// Asks for a rewrite of the store.
    pub(super) defragment: Sender<Responder<bool>>,
    /// Serves the members that fetch purged entries.
    pub(super) archive: Arc<Archive>,
    /// Leads to the directory for as long as the server runs.
    pub(super) stores: Weak<Stores>,
}

impl Client {
    /// The summary of the users and roles, as far as this member has applied them.
    pub(crate) fn accounts(&self) -> auth::Summary {
        auth::Summary::of(&*self.latest()).expect("the Meta table is in memory")
    }

    /// The replicated prefixes and their links, as far as this member has applied them.
    pub(crate) fn geo(&self) -> geo::State {
        geo::State::of(&*self.latest()).expect("the Meta table is in memory")
    }

    /// The progress of a takeover from etcd, as far as this member has applied it.
    pub(crate) fn takeover(&self) -> takeover::State {
        takeover::State::of(&*self.latest()).expect("the Meta table is in memory")
    }

    /// The phase of that takeover.
    pub(crate) fn phase(&self) -> Phase {
        Phase::of(&*self.latest()).expect("the Meta table is in memory")
    }

    /// Waits for a phase that meets a condition. It never completes once the server has stopped.
    pub(crate) async fn phase_where(&self, holds: impl Fn(Phase) -> bool) {
        if self.view_where(|view| Phase::of(view).is_ok_and(&holds)).await.is_none() {
            std::future::pending().await
        }
    }

    /// The state of etcd's users and roles that this member has copied.
    pub(crate) fn accounts_mark(&self) -> AccountsMark {
        AccountsMark::of(&*self.latest()).expect("the Meta table is in memory")
    }

    /// The highest feature level that this member agrees to.
    pub(crate) fn max_level(&self) -> Level {
        self.config.max_level
    }

    /// The time that a lease has left by this member's timer, if this member knows the lease.
    pub(crate) async fn lease_remaining(&self, id: LeaseId) -> Result<Option<Duration>, Failure> {
        let Reply::Remaining(remaining) = self.request(Request::TimeToLive(id)).await? else {
            unreachable!("the reply matches the request")
        };
        Ok(remaining)
    }

    /// The leases that this member knows, the next to expire first.
    pub(crate) async fn leases(&self) -> Result<Vec<LeaseId>, Failure> {
        let Reply::Leases(leases) = self.request(Request::ListLeases).await? else {
            unreachable!("the reply matches the request")
        };
        Ok(leases)
    }

    /// Waits until this member has freed the history whose compaction it has applied.
    pub(crate) async fn await_sweep(&self) -> Result<(), Failure> {
        self.request(Request::Sweep).await.map(drop)
    }

    /// This member's timeouts.
    pub(crate) fn timeouts(&self) -> Timeouts {
        self.config.timeouts
    }

    /// Performs a linearizable read. Returns a view that contains every write committed before the call.
    ///
    /// # Errors
    /// No leader confirmed the read within the request timeout, or the server is overloaded or stopping.
    pub async fn read(&self) -> Result<SharedEngine, Failure> {
        self.catch_up().await.map(|()| self.view())
    }

    /// Waits until this member has applied every write committed before the call.
    pub(crate) async fn catch_up(&self) -> Result<(), Failure> {
        let begun = Instant::now();
        let outcome = self.request(Request::Read).await;
        if outcome.is_err() {
            self.metrics.activity.failed_reads.add(1);
        } else if begun.elapsed() > SLOW_READ {
            self.metrics.activity.slow_reads.add(1);
        }
        outcome.map(drop)
    }

    /// Frees compacted history, takes a snapshot, purges the log, rewrites a store on disk, and waits until the old
    /// files are gone.
    pub(crate) async fn defragment(&self) -> Result<(), Failure> {
        let begun = Instant::now();
        self.await_sweep().await?;
        self.request(Request::Defragment).await?;
        if self.config.engine.is_on_disk() {
            self.rewrite().await?;
        }
        self.metrics.defragments.add(begun.elapsed());
        Ok(())
    }

    async fn rewrite(&self) -> Result<(), Failure> {
        let (responder, had_space) = answer();
        drop(self.store.defragment.push(responder));
        had_space.await.map_err(|_| Failure::Unknown)?.then_some(()).ok_or(Failure::Refused(Refusal::NoRoom))
    }

    /// The size of the cache of a store on disk.
    pub(super) fn cache_bytes(&self) -> u64 {
        self.store.monitor.cache_bytes.load(Ordering::Relaxed)
    }

    /// Neither engine can resize the cache of an open store, so this rewrites the store while it serves.
    pub(super) async fn resize_cache(&self, cache_bytes: u64) -> Result<(), Failure> {
        let setting = &self.store.monitor.cache_bytes;
        match setting.swap(cache_bytes, Ordering::Relaxed) {
            before if before == cache_bytes => Ok(()),
            before => self.rewrite().await.inspect_err(|_| setting.store(before, Ordering::Relaxed)),
        }
    }

    /// The settings with which this member's engine has started.
    pub(crate) fn engine(&self) -> Options {
        self.config.engine
    }

    /// The figures of this member's engine.
    pub(crate) fn engine_monitor(&self) -> &Monitor {
        &self.store.monitor
    }

    /// Hands the host an input that needs no answer. Returns false if the server is stopping or overloaded.
    pub(super) fn notify(&self, input: Input) -> bool {
        self.calls.push(Call::Input(input)).is_ok()
    }

    /// Hands a request to the host and waits for its outcome.
    pub(crate) async fn request(&self, request: Request) -> Outcome {
        self.enqueue(request).await
    }

    fn enqueue(&self, request: Request) -> impl Future<Output = Outcome> + use<> {
        let (responder, outcome) = answer();
        let calls = if request == Request::Read { &self.reads } else { &self.calls };
        let queued = calls
            .push_quietly(Call::Request(request, Waiter::new(responder)))
            .map(wake_soon)
            .map_err(|refused| match refused {
                Refused::Full(_) => Failure::Refused(Refusal::Busy),
                Refused::Closed(_) => Failure::Refused(Refusal::NotLeader { hint: None }),
            });
        async move {
            queued?;
            outcome.await.unwrap_or(Err(Failure::Unknown))
        }
    }

    /// How much of its quota this member uses. History that is compacted automatically gives way, so it does not count.
    #[must_use]
    pub fn quota_usage(&self) -> QuotaUsage {
        self.config.quota.usage(&self.latest())
    }

    /// The bytes of a view that count for [`quota_usage`](Client::quota_usage).
    pub(crate) fn used_bytes(&self, view: &SharedEngine) -> u64 {
        self.config.quota.used_bytes(view)
    }

    /// The quota for this member's keys and values, in bytes.
    #[must_use]
    pub fn quota_bytes(&self) -> u64 {
        self.config.quota.current().own_bytes
    }

    /// The quota of the whole member, which its replicas of data groups share.
    pub(crate) fn member_quota_bytes(&self) -> u64 {
        let sizing = self.config.quota.sizing();
        sizing.quota.bytes(sizing.plan)
    }

    /// The size at which this member refuses puts: its own quota, or that of a smaller member.
    pub(crate) fn cluster_quota_bytes(&self) -> u64 {
        self.config.quota.current().limit_bytes()
    }

    /// The member whose quota binds the cluster, and that quota. Of equal quotas, the lowest id has it. Returns `None` if
    /// no member that has joined advertises a quota.
    pub(crate) fn smallest_quota(&self) -> Option<(NodeId, u64)> {
        let smallest = self.binding_quotas().into_iter().min_by_key(|(id, bytes)| (*bytes, *id));
        smallest.filter(|(_, bytes)| *bytes < UNLIMITED_BYTES)
    }

    /// The quota that each member advertises. That of a member which has not joined is unlimited.
    pub(crate) fn binding_quotas(&self) -> BTreeMap<NodeId, u64> {
        let Roster { configuration, members } = self.published.roster.latest().value;
        let quota = |id| Some((id, advertised_capacity(members.get(id)?)?.put_bytes()));
        configuration.members().filter_map(quota).collect()
    }

    /// The new members whose quota cannot hold the store, each with that quota. It binds no other member yet, and such a
    /// member is not promoted.
    pub(crate) fn too_small_members(&self) -> BTreeMap<NodeId, u64> {
        let roster = self.published.roster.latest().value;
        let binding_bytes = self.smallest_quota().map_or(u64::MAX, |(_, bytes)| bytes);
        let demand = Demand::of(self.latest().usage(), binding_bytes, self.config.is_sharded);
        let pending =
            roster.configuration.members().filter_map(|id| Some((id, roster.pending_quota_bytes(id)?)));
        pending.filter(|(_, bytes)| !demand.is_met_by(*bytes)).collect()
    }

    /// How this member divides its memory.
    pub(crate) fn memory(&self) -> MemoryPlan {
        self.config.memory.plan()
    }

    /// The limit of this member's memory, and its usage.
    pub(crate) fn memory_gauge(&self) -> &Arc<Memory> {
        &self.config.memory
    }

    /// The limit on leases, if the cluster has reached it.
    pub(crate) fn reached_leases_max(&self) -> Option<u64> {
        let view = self.latest();
        let logged = EntryLimits::of(&*view).expect("the Meta table is in memory");
        // Below feature level 4, the log has no limits.
        let leases_max = MemoryPlan::leases(logged.least(self.memory().entry_limits()));
        (view.lease_count() as u64 >= leases_max).then_some(leases_max)
    }

    /// Whether history counts against the quota, because a member's memory limit has fallen.
    pub(crate) fn holds_history(&self) -> bool {
        self.config.quota.holds_history()
    }

    /// The disk and the links of this member that are slow now, each with the time of a slow operation.
    pub(crate) fn slow_parts(&self) -> BTreeMap<Part, Duration> {
        let election = self.config.timeouts.election;
        let mut slow = self.metrics.slowness.at(Instant::now(), election);
        // No operation ends on a blocked link. Its entries had waited for three election timeouts when that was noticed.
        for (peer, since) in &self.metrics.peer_progress.lock().blocked {
            slow.insert(Part::Link(*peer), 3 * election + since.elapsed());
        }
        slow
    }

    /// Returns the detailed Raft status. Returns `None` if the server is stopping or overloaded.
    pub async fn status(&self) -> Option<Status> {
        let (responder, status) = answer();
        self.calls.push(Call::Status(responder)).ok()?;
        status.await.ok()
    }

    pub(crate) fn integrity(&self) -> &Integrity {
        &self.metrics.integrity
    }

    /// The server's metrics.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The time between two polls of a monitor that would otherwise wait for `interval`.
    pub(crate) fn poll_interval(&self, interval: Duration) -> Duration {
        if self.config.is_sharded { interval * SHARDED_POLL_FACTOR } else { interval }
    }
}

/// The time since this machine started, suspensions included.
pub(super) fn since_boot() -> Duration {
    ClockId::CLOCK_BOOTTIME.now().expect("Linux has this clock").into()
}

/// This member's time in microseconds since 1970.
pub(crate) fn clock_micros() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64)
}

fn meta(view: &SharedEngine) -> Meta {
    Meta::of(view).expect("the Meta table is in memory")
}
