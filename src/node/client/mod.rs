//! The handle through which any task sends requests to a server.

pub(super) mod calls;
pub(super) mod donations;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tokio::time::{sleep, timeout};

use self::calls::Waiter;
use self::donations::Donations;
use super::group::driver::Call;
use super::membership::admission::Refusals;
use super::membership::liveness::SharedVerdicts;
use super::metrics::Metrics;
use super::metrics::activity::SLOW_READ;
use super::monitor::stalls::Stall;
use super::quota::Filling;
use super::runtime::wake_soon;
use super::status::Status;
use super::storage::engine::{Monitor, Options, SharedEngine};
use crate::auth::{self, Caller};
use crate::codec::to_bytes;
use crate::geo::{self, Stamp};
use crate::handoff::{Refused, Responder, Sender, Watch, answer};
use crate::host::admission::PEERS_MAX;
use crate::host::metadata::{Metadata, Roster, advertised_level};
use crate::host::{Outcome, Reply, Request, Retention, Timeouts};
use crate::kv::{Command, LeaseId, Op, Response, Revision, View};
use crate::machine::{self, Level, Meta, Tables};
use crate::raft::{Bytes, Configuration, EntryId, Index, Node, NodeId, Refusal, Rules, Term};
use crate::replica::Failure;

/// How many members a cluster can have, learners included.
pub(crate) const MEMBERS_MAX: usize = PEERS_MAX + 1;

/// How often a put that waits for a compaction looks at the store.
const QUOTA_POLL: Duration = Duration::from_millis(10);

/// How much less often the groups of a sharded member poll. It may have 64, and each poll wakes a thread.
const SHARDED_POLL_FACTOR: u32 = 5;

/// The outcome of a proposal: the id of its log entry and the store's response, or the failure.
pub type Proposed = Result<(EntryId, Response), Failure>;

/// A summary of a member's Raft state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The member's id.
    pub id: NodeId,
    /// The current term.
    pub term: Term,
    /// The known leader, which may be this member.
    pub leader: Option<NodeId>,
    /// The index of the last log entry.
    pub last: Index,
    /// The commit index.
    pub commit: Index,
    /// The latest configuration in the log, which may be uncommitted.
    pub configuration: Configuration,
}

pub use self::RaftStatus as Standing;

/// What a member is in its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Role {
    pub(crate) is_leader: bool,
    pub(crate) is_voter: bool,
    pub(crate) knows_leader: bool,
}

/// A handle for sending requests to a running [`Server`](super::server::Server). Clones refer to the same
/// server.
#[derive(Clone)]
pub struct Client {
    pub(super) roster: Watch<Index, Roster>,
    /// The metadata of the initial members, used until they have announced themselves.
    pub(super) initial_members: Arc<BTreeMap<NodeId, Metadata>>,
    pub(super) timeouts: Timeouts,
    pub(super) max_level: Level,
    pub(super) retention: Retention,
    pub(super) is_sharded: bool,
    pub(super) engine: Options,
    pub(super) monitor: Arc<Monitor>,
    pub(super) donations: Donations,
    /// Asks for a rewrite of the store on disk.
    pub(super) defragment: Sender<Responder<bool>>,
    pub(super) calls: Sender<Call>,
    pub(super) view: Watch<Index, Arc<SharedEngine>>,
    pub(super) status: Watch<u64, Arc<RaftStatus>>,
    pub(super) has_space: Watch<u64, bool>,
    pub(super) stalls: Watch<u64, Vec<Stall>>,
    pub(super) quota_bytes: u64,
    pub(super) refusals: Watch<u64, Refusals>,
    pub(super) verdicts: SharedVerdicts,
    pub(super) metrics: Arc<Metrics>,
}

impl Client {
    /// Proposes a command and waits for its result. A follower forwards the command to the leader.
    ///
    /// # Errors
    /// After [`Failure::Unknown`] the command may still take effect. That includes a server that stops
    /// meanwhile. After any other failure it has no effect.
    pub async fn propose(&self, command: &Command) -> Proposed {
        let applied = self
            .propose_bytes(self.with_clock(to_bytes(command), writes_keys(command)), command.op.may_put())
            .await;
        applied.map(|(id, response)| (id, geo::unwrap(response).0.into_level_1()))
    }

    /// As [`propose`](Client::propose), for a command of any level. The cluster must have [reached](Client::level) that
    /// level, because an older member stops at an entry that it cannot read.
    pub(crate) async fn submit(&self, command: &machine::Command) -> Result<machine::Response, Failure> {
        self.submit_stamped(command, &Caller::Anonymous).await.map(|(response, _)| response)
    }

    /// As [`submit`](Client::submit), on behalf of a caller. Also returns the stamp if the command has changed a replicated key.
    pub(crate) async fn submit_stamped(
        &self,
        command: &machine::Command,
        caller: &Caller,
    ) -> Result<(machine::Response, Option<Stamp>), Failure> {
        debug_assert!(matches!(command, machine::Command::Store(_)) || self.level() >= Level::HISTORY);
        let is_write = match command {
            machine::Command::Store(command) => writes_keys(command),
            command => matches!(command, machine::Command::Put(_) | machine::Command::Txn(_)),
        };
        let mut entry = self.with_clock(to_bytes(command), is_write);
        // A compaction without a caller would count as the leader's own.
        if matches!(command, machine::Command::Compact(_))
            || *caller != Caller::Anonymous && self.accounts().version > 0
        {
            entry = caller.wrap(&entry);
        }
        self.propose_bytes(entry, command.may_grow()).await.map(|(_, response)| geo::unwrap(response))
    }

    /// Proposes a command for the users and roles, whatever the quota.
    pub(crate) async fn submit_auth(&self, command: &auth::Command) -> Result<machine::Response, Failure> {
        self.propose_bytes(command.to_entry(), false).await.map(|(_, response)| response)
    }

    /// The summary of the users and roles, as far as this member has applied them.
    pub(crate) fn accounts(&self) -> auth::Summary {
        auth::Summary::of(&*self.latest()).expect("the Meta table is in memory")
    }

    /// Adds this member's time to a write, if the cluster has replicated prefixes.
    fn with_clock(&self, command: Vec<u8>, is_write: bool) -> Vec<u8> {
        if is_write && geo::State::is_replicating(&*self.latest()).expect("the Meta table is in memory") {
            geo::Command::Write { clock: clock_micros(), command: command.into() }.to_entry()
        } else {
            command
        }
    }

    /// Proposes a command for the links, whatever the quota. It is queued before this returns, so calls keep their order.
    pub(crate) fn submit_geo(
        &self,
        command: &geo::Command,
    ) -> impl Future<Output = Result<geo::Reply, Failure>> + use<> {
        let outcome = self.enqueue(Request::Propose(command.to_entry().into()));
        async move {
            let Reply::Applied(_, response) = outcome.await? else {
                unreachable!("a proposal that succeeds is applied")
            };
            geo::Reply::of(&response).ok_or(Failure::Unknown)
        }
    }

    /// The replicated prefixes and their links, as far as this member has applied them.
    pub(crate) fn geo(&self) -> geo::State {
        geo::State::of(&*self.latest()).expect("the Meta table is in memory")
    }

    /// Proposes an encoded command. The quota applies if it `may_grow` the store.
    pub(super) async fn propose_bytes(
        &self,
        command: Vec<u8>,
        may_grow: bool,
    ) -> Result<(EntryId, machine::Response), Failure> {
        let mut proposal = self.metrics.begin_proposal();
        if may_grow && !self.await_quota().await {
            return Err(Failure::Refused(Refusal::NoRoom));
        }
        let Reply::Applied(id, response) = self.request(Request::Propose(Bytes::from(command))).await? else {
            unreachable!("a proposal that succeeds is applied")
        };
        proposal.has_succeeded = true;
        Ok((id, response))
    }

    /// Whether the quota admits a put. If history fills the quota and the leader is about to compact it, this waits.
    async fn await_quota(&self) -> bool {
        let usage = self.latest().usage();
        if usage.total_bytes() < self.quota_bytes || self.filling() == Filling::Full {
            return usage.total_bytes() < self.quota_bytes;
        }
        let has_room = |view: SharedEngine| {
            view.size_bytes() < self.quota_bytes || meta(&view).compacted == Some(view.position().revision)
        };
        // A sweep frees memory without applying an entry, so it would not wake `view_where`.
        let freed = async {
            while !has_room(self.view()) {
                sleep(QUOTA_POLL).await;
            }
        };
        Box::pin(timeout(self.timeouts.patience, freed)).await.is_ok()
    }

    /// Waits for a view that meets a condition, which is checked again when entries are applied. Returns `None` if the server stops.
    pub(crate) async fn view_where(&self, holds: impl Fn(&SharedEngine) -> bool) -> Option<SharedEngine> {
        let mut seen = self.view.latest();
        while !holds(&seen.value) {
            let next = seen.version.next();
            // An old view would keep replaced values alive.
            drop(seen);
            seen = self.view.reached(next).await.ok()?;
        }
        Some(Arc::unwrap_or_clone(seen.value))
    }

    /// The cluster's feature level, as far as this member has applied it.
    pub(crate) fn level(&self) -> Level {
        meta(&self.latest()).level
    }

    /// The replicated settings, as far as this member has applied them.
    pub(crate) fn settings(&self) -> machine::Settings {
        machine::Settings::of(&*self.latest()).expect("the Meta table is in memory")
    }

    /// The highest feature level that this member agrees to.
    pub(crate) fn max_level(&self) -> Level {
        self.max_level
    }

    /// The highest feature level that each current member has advertised.
    pub(crate) fn advertised_levels(&self) -> BTreeMap<NodeId, Level> {
        let Roster { configuration, members } = self.roster.latest().value;
        let level = |id| members.get(id).map_or(Level::FIRST, |note| advertised_level(note));
        configuration.members().map(|id| (id, level(id))).collect()
    }

    /// Waits until this member has applied at least `level`, and returns its level. Returns `None` if the server stops.
    pub(crate) async fn reached_level(&self, level: Level) -> Option<Level> {
        self.view_where(|view| meta(view).level >= level).await.map(|view| meta(&view).level)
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

    /// The region that a member has announced.
    pub(crate) fn region(&self, id: NodeId) -> Option<String> {
        self.roster.latest().value.region(id)
    }

    /// This member's timeouts.
    pub(crate) fn timeouts(&self) -> Timeouts {
        self.timeouts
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
        if self.engine.is_on_disk() {
            let (responder, had_space) = answer();
            drop(self.defragment.push(responder));
            had_space
                .await
                .map_err(|_| Failure::Unknown)?
                .then_some(())
                .ok_or(Failure::Refused(Refusal::NoRoom))?;
        }
        self.metrics.defragments.add(begun.elapsed());
        Ok(())
    }

    /// The settings of this member's engine.
    pub(crate) fn engine(&self) -> Options {
        self.engine
    }

    /// The figures of this member's engine.
    pub(crate) fn engine_monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Hands a request to the host and waits for its outcome.
    pub(crate) async fn request(&self, request: Request) -> Outcome {
        self.enqueue(request).await
    }

    fn enqueue(&self, request: Request) -> impl Future<Output = Outcome> + use<> {
        let (responder, outcome) = answer();
        let queued =
            self.calls.push_quietly(Call::Request(request, Waiter::new(responder))).map(wake_soon).map_err(
                |refused| match refused {
                    Refused::Full(_) => Failure::Refused(Refusal::Busy),
                    Refused::Closed(_) => Failure::Refused(Refusal::NotLeader { hint: None }),
                },
            );
        async move {
            queued?;
            outcome.await.unwrap_or(Err(Failure::Unknown))
        }
    }

    /// Returns a view of this member's store without contacting the leader. The view may be stale.
    #[must_use]
    pub fn view(&self) -> SharedEngine {
        Arc::unwrap_or_clone(self.latest())
    }

    /// As [`view`](Client::view), with one reference count to update instead of eight.
    pub(crate) fn latest(&self) -> Arc<SharedEngine> {
        self.view.latest().value
    }

    /// Waits until this member's store has reached revision `least`, and returns a view of it. Returns `None`
    /// after the request timeout, or if the server stops.
    pub async fn view_after(&self, least: Revision) -> Option<SharedEngine> {
        timeout(self.timeouts.patience, self.view_where(|view| view.position().revision >= least))
            .await
            .ok()?
    }

    /// Whether this member's disk has free space for writes and snapshots.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.has_space_for_writes() && !self.metrics.snapshot_faults.lacks_space()
    }

    /// Whether the log and the store can be written. If not, a leader transfers leadership.
    pub(crate) fn has_space_for_writes(&self) -> bool {
        self.has_space.latest().value && !self.monitor.is_full()
    }

    /// How much of its quota this member uses. History that is compacted automatically gives way, so it does not count.
    #[must_use]
    pub fn filling(&self) -> Filling {
        Filling::of(self.used_bytes(&self.latest()), self.quota_bytes)
    }

    /// The bytes of a view that count for [`filling`](Client::filling).
    pub(crate) fn used_bytes(&self, view: &SharedEngine) -> u64 {
        if self.retention.bytes.is_some() { view.usage().live_bytes } else { view.usage().total_bytes() }
    }

    /// The quota for this member's keys and values, in bytes.
    #[must_use]
    pub fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// Returns the detailed Raft status. Returns `None` if the server is stopping or overloaded.
    pub async fn status(&self) -> Option<Status> {
        let (responder, status) = answer();
        self.calls.push(Call::Status(responder)).ok()?;
        status.await.ok()
    }

    /// The peers that this member refused at their last attempt, or at whose address it found another cluster.
    pub(crate) fn refusals(&self) -> Refusals {
        let (mut refusals, roster) = (self.refusals.latest().value, self.roster.latest().value);
        refusals.retain(|member, _| !roster.has_lost(*member));
        refusals
    }

    /// The peers that this member does not accept, each with the reason. Either the peer's latest handshake
    /// was refused, or a member of another cluster runs at its address.
    #[must_use]
    pub fn refused(&self) -> BTreeMap<NodeId, String> {
        self.refusals().into_iter().map(|(member, refusal)| (member, refusal.to_string())).collect()
    }

    /// The server's metrics.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The time between two polls of a monitor that would otherwise wait for `interval`.
    pub(crate) fn poll_interval(&self, interval: Duration) -> Duration {
        if self.is_sharded { interval * SHARDED_POLL_FACTOR } else { interval }
    }

    /// Completes when the server has stopped.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let status = self.status.clone();
        async move { drop(status.reached(u64::MAX).await) }
    }

    /// Waits until this member knows a leader. Returns `None` if the server stops.
    pub(crate) async fn await_leader(&self) -> Option<NodeId> {
        let mut seen = self.status.latest();
        while seen.value.leader.is_none() {
            seen = self.status.reached(seen.version + 1).await.ok()?;
        }
        seen.value.leader
    }

    /// What this member is in its group.
    pub(crate) fn role(&self) -> Role {
        let RaftStatus { id, leader, configuration, .. } = self.standing();
        Role {
            is_leader: leader == Some(id),
            is_voter: configuration.is_voter(id),
            knows_leader: leader.is_some(),
        }
    }

    /// A summary of this member's Raft state.
    #[must_use]
    pub fn standing(&self) -> RaftStatus {
        Arc::unwrap_or_clone(self.raft_status())
    }

    /// As [`standing`](Client::standing), without a copy.
    pub(crate) fn raft_status(&self) -> Arc<RaftStatus> {
        self.status.latest().value
    }
}

/// This member's time in microseconds since 1970.
pub(crate) fn clock_micros() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64)
}

fn writes_keys(command: &Command) -> bool {
    matches!(command.op, Op::Put(_) | Op::Del(_) | Op::Txn(_))
}

fn meta(view: &SharedEngine) -> Meta {
    Meta::of(view).expect("the Meta table is in memory")
}

impl RaftStatus {
    pub(super) fn of<R: Rules>(node: &Node<Bytes, R>) -> RaftStatus {
        RaftStatus {
            id: node.id(),
            term: node.term(),
            leader: node.leader(),
            last: node.log().last().index,
            commit: node.commit_index(),
            configuration: node.configuration().clone(),
        }
    }

    /// Whether this is still the node's status. Allocates nothing.
    pub(super) fn describes<R: Rules>(&self, node: &Node<Bytes, R>) -> bool {
        let RaftStatus { id: _, term, leader, last, commit, configuration } = self;
        (*term, *leader, *last, *commit, configuration)
            == (
                node.term(),
                node.leader(),
                node.log().last().index,
                node.commit_index(),
                node.configuration(),
            )
    }
}
