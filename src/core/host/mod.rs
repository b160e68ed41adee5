//! The server's decision logic around a [`Replica`], as a pure state machine without I/O.
//!
//! A replica knows no clock and no client connection. [`Host`] adds the decisions that need them. The server
//! (`node::group`), the [simulation](crate::sim::servers) and the stateright model (`models/src/host`) all run
//! this code: they pass the time and an [`Input`] to [`Host::step`] and carry out the [`Effect`]s in order.
//!
//! | decision | file |
//! |---|---|
//! | when a Raft timer fires | `timers` |
//! | how slow the disks and the members are | `delays` |
//! | how soon a crashed leader is replaced | `failover` |
//! | whether a connection carries anything | `proof` |
//! | when a leader whose entries do not get through steps down | `deliveries` |
//! | how far a voter may fall behind, and when a catch-up yields | `lag` |
//! | which id a request gets | `ids` |
//! | when a request is batched, tried again or given up | `requests` |
//! | how many bytes of writes are in flight, and when the rest is refused | `windows` |
//! | how many writes a follower forwards at a time | `forwards` |
//! | which packets pass others, and when a large probe is repeated | `lanes` |
//! | which commands are too large for an entry | `oversized` |
//! | how much memory the log may take | `backlog` |
//! | which member's limits the cluster goes by | `capacity` |
//! | when the quota of a new member begins to bind | `joining` |
//! | which reads share a ReadIndex, and when it is repeated | `reads` |
//! | when a leader tells a follower of a commit | `announcements` |
//! | when a leader reads without a quorum, and how long its successor waits | `read_lease` |
//! | in which region the leader and a new voter should be | `placement` |
//! | what a member refuses while disks or the backlog are full | `full_disk` |
//! | when a thread counts as stalled, and what follows | `watchdog` |
//! | whether a leader begins a configuration change | `changes` |
//! | the steps that add, promote, update or remove a member | `procedures` |
//! | when a dead member is replaced or evicted | `steward` |
//! | when a snapshot file may be removed | `snapshots` |
//! | when a snapshot is taken to free space or to replace a damaged one | `compaction` |
//! | when a failed transfer is repeated, and how long the log waits for a follower | `transfers` |
//! | when a follower catches up from purged entries, and how many a member keeps | `catch_up` |
//! | when a follower copies the leader's store, and installs the copy | `checkpoints` |
//! | when the feature level rises | `levels` |
//! | whether a member that starts late may get the log | `newcomers` |
//! | when a lease expires | `leases` |
//! | when history is compacted and swept | `retention`, `deletes` |
//! | how a leader proposes entries for the level, leases and history | `chores` |
//! | what those timers carry over a restart | `saved` |
//! | whether a peer's data directory is stale, or of another cluster | [`admission`] |
//! | which reads of a turn share a ticket, which appends are joined, and which acknowledgements are omitted | [`turn`] |
//! | which keep-alives share an entry, and when it is repeated | `renewals` |
//! | whether a member's keys are corrupt | `integrity` |
//! | with which members a cluster starts, given only their addresses | [`seeds`] |
//!
//! [`admission`] and [`seeds`] are values of their own, because they decide before the replica starts. [`Rules`] holds
//! the decisions that a checker replaces to inject a bug. The type parameter `H` stands for them, and `R` for the
//! replica's.
//!
//! # Guarantees
//!
//! * Every request gets exactly one [`Effect::Reply`], unless it is cancelled or the process stops.
//! * A write, read or transfer is answered within [`Timeouts::patience`].
//! * A write that fails with anything but [`Failure::Unknown`](crate::core::replica::Failure::Unknown) has no effect and
//!   never will. A membership change that fails in that way leaves the configuration as it was, but may leave metadata.
//! * The replica gets only inputs that are legal without a host, so the proofs and models of the replica apply.

pub(crate) mod address;
pub mod admission;
mod announcements;
mod backlog;
mod backoff;
mod capacity;
mod catch_up;
mod changes;
mod checkpoints;
mod chores;
mod compaction;
mod config;
mod delays;
mod deletes;
mod deliveries;
mod effects;
mod failover;
mod forwards;
mod full_disk;
mod ids;
pub(crate) mod integrity;
pub(crate) mod joining;
mod lag;
pub(crate) mod lanes;
mod leases;
mod levels;
pub mod metadata;
mod newcomers;
pub(crate) mod oversized;
mod packets;
mod placement;
mod procedures;
pub(crate) mod proof;
mod read_batches;
mod read_lease;
mod reads;
mod recorded;
pub(crate) mod renewals;
mod requests;
mod retention;
mod room;
mod rules;
mod saved;
pub mod seeds;
mod snapshots;
mod steward;
mod thresholds;
mod timers;
mod transfers;
pub mod turn;
mod watchdog;
mod windows;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::time::Duration;

use self::announcements::{Announcements, may_advance_commit};
use self::backlog::Backlog;
#[cfg(feature = "server")]
pub(crate) use self::capacity::HISTORY_SHARE;
pub(crate) use self::capacity::MemoryBounds;
use self::catch_up::CatchUp;
use self::chores::Chores;
use self::compaction::Compaction;
pub(crate) use self::compaction::payload_bytes;
pub(crate) use self::config::FORWARDS_MAX;
pub use self::config::{Config, Timeouts};
use self::delays::Delays;
use self::deliveries::Deliveries;
pub use self::effects::{
    ApplyWork, CopyWork, Effect, Fetched, Input, MembershipError, Outcome, Output, Repair, Reply, Request,
    SnapshotFault, SnapshotWork, Thread, Ticket,
};
use self::failover::Failover;
use self::full_disk::FullDisk;
pub use self::ids::IDS_PER_GENERATION;
use self::ids::RequestIds;
#[cfg(feature = "server")]
pub(crate) use self::lag::Lag;
use self::lag::Lags;
use self::lanes::Probes;
use self::leases::LeaseTimers;
use self::levels::Levels;
pub use self::levels::PeerLevels;
use self::metadata::{Capacity, Roster};
use self::placement::Placement;
pub use self::placement::critical_regions;
use self::procedures::Procedures;
pub use self::proof::Delivery;
pub(crate) use self::read_batches::ReadBatches;
use self::read_lease::ReadLease;
use self::reads::Reads;
pub use self::recorded::{RecordedStep, recorded_effects};
use self::requests::Requests;
use self::retention::History;
pub use self::retention::{Keep, Retention};
pub use self::rules::{CLOCK_DRIFT_PERCENT, Rules, Shipped};
pub(crate) use self::saved::SavedTimers;
use self::snapshots::SnapshotFiles;
use self::steward::Steward;
pub(crate) use self::thresholds::Thresholds;
use self::timers::Timers;
use self::transfers::Transfers;
use self::watchdog::Watchdog;
use crate::core::checkpoint::is_checkpoint;
use crate::core::machine::{Level, Report};
use crate::core::raft::{Bytes, EntryId, Index, Message, Node, NodeId, Raft, Term, Timer};
use crate::core::replica::{self, Forward, Replica};
use crate::core::state_machine::Response;

/// What members send each other.
pub type Packet = replica::Packet<Bytes, Response>;
/// An input of the replica inside a host.
pub type ReplicaInput = replica::Input<Bytes, Response>;
/// The effects of one step of that replica.
pub type ReplicaEffects = replica::Effects<Bytes, Response>;

/// A term and its leader, as far as this member knows them.
type Leadership = (Term, Option<NodeId>);

/// One member of one Raft group: a replica and the decisions around it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Host<R = Raft, H = Shipped> {
    replica: Replica<Bytes, Response, R>,
    config: Arc<Config>,
    /// The time of the latest step.
    now: Duration,
    timers: Timers,
    /// The members as of the last applied entry.
    roster: Roster,
    /// The least limits that those members advertise.
    smallest_capacity: Option<Capacity>,
    /// When a packet last arrived from each peer.
    heard: BTreeMap<NodeId, Duration>,
    /// Until when this member removes itself without transferring leadership first.
    resigned_until: Duration,
    /// The commit index that voters must reach before a configuration change begins, and until when they may.
    awaited: Option<(Index, Duration)>,
    ids: RequestIds,
    requests: Requests,
    reads: Reads,
    announcements: Announcements,
    procedures: Procedures,
    full_disk: FullDisk,
    watchdog: Watchdog,
    delays: Delays,
    failover: Failover,
    deliveries: Deliveries,
    lags: Lags,
    backlog: Backlog,
    probes: Probes,
    snapshots: SnapshotFiles,
    compaction: Compaction,
    transfers: Transfers,
    /// The donor and the checkpoint of the copy that is under way.
    copying: Option<(NodeId, EntryId)>,
    catch_up: CatchUp,
    levels: Levels,
    lease_timers: LeaseTimers,
    history: History,
    chores: Chores,
    steward: Steward,
    placement: Placement,
    read_lease: ReadLease,
    rules: PhantomData<H>,
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Starts a host around a replica that has just been restored, together with the effects of its start.
    /// `roster` describes the restored store. Time counts from any fixed moment and never goes back.
    pub fn start(
        now: Duration,
        config: Config,
        replica: Replica<Bytes, Response, R>,
        effects: ReplicaEffects,
        roster: Roster,
        out: &mut Output,
    ) -> Self {
        let snapshot = replica.node().log().snapshot();
        let is_new = config.max_level > Level::FIRST && replica.node().applied_index() == Index::ZERO;
        let mut host = Host {
            snapshots: SnapshotFiles::new(snapshot.last),
            compaction: Compaction::new(snapshot.size_bytes),
            transfers: Transfers::default(),
            copying: None,
            catch_up: CatchUp::default(),
            levels: Levels::new(is_new),
            lease_timers: LeaseTimers::resume(config.timers.ticks, config.timers.since_tick),
            history: History::resume(&config),
            chores: Chores::default(),
            steward: Steward::default(),
            placement: Placement::default(),
            read_lease: ReadLease::default(),
            replica,
            ids: RequestIds::new::<H>(&config),
            config: Arc::new(config),
            now,
            timers: Timers::default(),
            smallest_capacity: Capacity::smallest(&roster),
            roster,
            heard: BTreeMap::new(),
            resigned_until: Duration::ZERO,
            awaited: None,
            requests: Requests::default(),
            reads: Reads::default(),
            announcements: Announcements::default(),
            procedures: Procedures::default(),
            full_disk: FullDisk::default(),
            watchdog: Watchdog::default(),
            delays: Delays::default(),
            failover: Failover::default(),
            deliveries: Deliveries::default(),
            lags: Lags::default(),
            backlog: Backlog::default(),
            probes: Probes::default(),
            rules: PhantomData,
        };

        // The log does not say when its entries arrived, so a read lease among them counts as received now. The first
        // report of the store covers the applied entries.
        let node = host.replica.node();
        let unapplied = node.log().entries().filter(|entry| entry.id.index > node.applied_index());
        host.read_lease.receive::<H>(now, unapplied);
        host.levels.raises.receive(host.levels.current, node.log().entries());
        host.pass_on(effects, false, out);

        // A sole voter has no leader to wait for.
        let configuration = host.node().configuration();
        let is_sole_voter = !configuration.is_joint() && configuration.voters.iter().eq([&host.node().id()]);
        if is_sole_voter && !host.node().is_leader() {
            host.timers.begin_election_at(now);
        }

        host.check_own_metadata();
        host.announce();
        host.settle(out);
        host
    }

    /// The replica.
    #[must_use]
    pub fn replica(&self) -> &Replica<Bytes, Response, R> {
        &self.replica
    }

    /// When the host needs an [`Input::Tick`] next.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        let deadlines = [
            self.timers.deadline(),
            self.requests.deadline(),
            self.read_deadline(),
            self.procedures.deadline(),
            self.announcement_deadline(),
            self.compaction.deadline(self.now),
            self.history.deadline(),
            self.read_lease_deadline(),
        ];
        timers::earliest(&deadlines)
    }

    /// Whether no request or procedure is under way.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.requests.is_empty()
            && self.reads.is_idle()
            && self.procedures.is_empty()
            && self.compaction.is_idle()
    }

    /// Whether a limit still counts a request, although all have ended. Such a count would grow until it refuses all.
    pub(crate) fn has_leaked(&self) -> bool {
        self.requests.has_leaked()
    }

    /// Takes one input at time `now` and returns what to do, in order. Read the clock after the input has arrived.
    #[must_use = "dropping effects loses writes, packets and replies"]
    pub fn step(&mut self, now: Duration, input: Input) -> Vec<Effect> {
        let mut out = Output::default();
        self.step_into(now, input, &mut out);
        out.effects
    }

    /// As [`step`](Host::step), but appends to a buffer that the caller reuses.
    pub fn step_into(&mut self, now: Duration, input: Input, out: &mut Output) {
        // Time passes first. The input must not be handled under a read lease that ended while this member was paused.
        let elapsed = now.saturating_sub(self.now);
        self.now += elapsed;
        self.read_lease.expire::<H>(self.now, self.now - elapsed);
        self.run_lease_timers(elapsed);
        self.note_pause(elapsed);

        match input {
            Input::Packet(packet) => self.receive_packet(packet, out),
            Input::Requests(requests) => {
                for (ticket, request) in requests {
                    self.accept(ticket, request, out);
                }
            }
            Input::Cancel(tickets) => {
                self.procedures.cancel(&tickets);
                self.requests.cancel_parked(tickets);
            }
            Input::Tick => self.tick(out),
            Input::Report(report) => self.take_report(report, out),
            Input::SnapshotFailed(fault, last, reason) => self.take_fault(fault, last, reason, out),
            Input::SnapshotsRemoved(last) => self.compaction.removed_before(last),
            Input::Copied(last) => self.take_copy(last, out),
            Input::Fetched { leader, after, fetched } => self.take_fetched(leader, after, fetched, out),
            Input::CheckpointWanted(least) => self.take_checkpoint_request(least, out),
            Input::StoreSize(size_bytes) => {
                self.take_store_size(size_bytes);
                self.review_join();
            }
            Input::Roster(roster) => {
                self.smallest_capacity = Capacity::smallest(&roster);
                self.roster = roster;
                self.check_own_metadata();
            }
            Input::Machine(report) => self.take_machine_report(&report),
            Input::Swept { is_complete } => self.history.take_swept(is_complete, self.now),
            Input::PeerLevel(peer, level) => {
                self.levels.of_peers.insert(peer, PeerLevels { agreed: level, readable: level });
            }
            Input::PeerLevels(peer, levels) => _ = self.levels.of_peers.insert(peer, levels),
            Input::Reconnected(peer) => {
                self.probes.forget(peer);
                self.repeat_forwards(peer, out);
            }
            Input::Gone(peer) => self.take_gone(peer, out),
            Input::Delivery(peer, delivery) => self.deliveries.set(peer, delivery),
            Input::Hints(dead) => self.steward.hinted = dead,
            Input::Retention(retention) => Arc::make_mut(&mut self.config).retention = retention,
            Input::MemoryBounds(bounds) => self.take_bounds(*bounds),
            Input::Released(members) => self.steward.released = members,
            Input::DiskFull(is_full) => self.full_disk.is_full = is_full,
            Input::Stuck(threads) => {
                let gap = self.watch_threads(threads, out);
                self.sample_members(gap);
                self.sample_deliveries(gap, out);
                self.sample_lags(gap);
                self.shed_load(gap, out);
            }
            Input::GenerationReserved => self.ids.reserved(),
            Input::ChangeAnswered(request, outcome) => self.take_outcome(request, outcome, out),
        }

        self.settle(out);
    }

    fn node(&self) -> &Node<Bytes, R> {
        self.replica.node()
    }

    fn leadership(&self) -> Leadership {
        (self.node().term(), self.node().leader())
    }

    /// Passes the applied state on to the decisions that depend on it.
    fn take_machine_report(&mut self, report: &Report) {
        // A new cluster parks its clients' writes until the level rises.
        if self.levels.current != report.meta.level {
            self.levels.current = report.meta.level;
            self.levels.raises.forget_up_to(report.meta.level);
            self.requests.unpark();
        }
        // The store was opened or replaced, and may cover a read lease whose entry this host has never seen.
        if report.lists_all_leases {
            self.read_lease.receive_store::<H>(self.now, report.settings.longest_read_lease);
        }

        self.steward.settings.clone_from(&report.settings);
        self.chores.is_counting = report.is_counting;
        self.lease_timers.follow(report);
        self.history.follow(report, self.config.retention);
        self.review_join();
    }

    /// Handles everything that is due.
    fn tick(&mut self, out: &mut Output) {
        for timer in Timer::ALL {
            if self.timers.take_due(timer, self.now) {
                self.step_replica(ReplicaInput::Timeout(timer), out);
            }
        }
        self.answer_renewals(out);
        self.expire_requests(out);
        self.check_read(out);
        self.release_announcements(out);
    }

    /// Does everything that the last input made possible. An outcome can queue further requests, so this loops.
    fn settle(&mut self, out: &mut Output) {
        loop {
            self.follow_read_lease(out);
            self.follow_leadership(out);
            self.follow_lags(out);
            let purged = self.node().log().purged();
            self.repeat_read_under_new_leader(out);
            self.follow_suspects(out);
            self.follow_leader_region(out);
            self.advance_procedures(out);
            self.follow_transfers(out);
            self.advance_compaction(out);
            self.bound_log(out);
            self.follow_checkpoints(out);
            self.advance_catch_up(out);
            self.advance_sweep(out);
            self.advance_chores(out);

            // The steps above only queue their requests. Reads come last, so that the batch has all that are queued.
            let has_dispatched = self.dispatch(out);
            let has_begun_read = self.begin_read(out);
            // Purged entries no longer count as a voter's lag, so a write that waits may have room now.
            let may_have_room = self.node().log().purged() != purged && self.holds_writes_for_lag();
            if !has_dispatched && !has_begun_read && !may_have_room {
                break;
            }
        }
        debug_assert!(
            !self.requests.has_queued() || !self.ids.is_available::<H>(),
            "a request stays queued only for lack of ids"
        );

        if let Some(generation) = self.ids.reservation() {
            out.effects.push(Effect::ReserveGeneration(generation));
        }
    }

    /// Passes an input to the replica. Every input takes this way, so that the host sees all effects.
    fn step_replica(&mut self, input: ReplicaInput, out: &mut Output) {
        // A new leader must not commit while its predecessor may still read under a lease. The input is passed on
        // later.
        if self.holds_back(&input) {
            return;
        }

        self.snapshots.observe(&input);
        // An acknowledgement or a finished write can advance a leader's commit index.
        let may_announce = may_advance_commit(&input);
        let has_synced = matches!(input, ReplicaInput::Persisted(_));
        let effects = out.record(input, |input| self.replica.step(input));
        self.time_syncs(has_synced);
        self.pass_on(effects, may_announce, out);

        if let Some(last) = self.snapshots.take_removal::<H>(self.node().applied_index()) {
            out.effects.push(Effect::Snapshot(SnapshotWork::RemoveBefore(last)));
        }
    }

    /// Translates the effects of one replica step, keeping their order.
    ///
    /// `may_announce` says that the step may have advanced a leader's commit index, so that its heartbeats may only
    /// announce the commit. `send_or_hold` may delay those briefly, because the next append would carry the same news.
    fn pass_on(&mut self, effects: ReplicaEffects, may_announce: bool, out: &mut Output) {
        self.follow_timers(&effects);
        self.follow_backlog();

        // Only a leader holds a read lease. Any other member may be elected next, and must then wait for the leases
        // that it has logged.
        if !self.node().is_leader() {
            self.probes = Probes::default();
            self.read_lease.forget_own();
            self.read_lease.receive::<H>(self.now, effects.write.iter().flat_map(|write| &write.entries));
        }
        if let Some(write) = effects.write {
            if self.node().is_leader() {
                self.count_appended(&write.entries);
            }
            self.levels.raises.receive(self.levels.current, write.entries.iter());
            self.snapshots.written::<H>(write.snapshot.as_ref().map(|snapshot| snapshot.last));
            out.effects.push(Effect::Write(write));
        }

        for envelope in effects.messages {
            if self.is_unreadable(&envelope) {
                continue;
            }
            if let Message::InstallSnapshot { .. } = envelope.message {
                self.send_chunk(envelope, out);
                continue;
            }
            self.note_pre_vote_response(envelope.to, &envelope.message);
            self.complain_if_unfit(&envelope, out);
            let packet = Packet::Raft { envelope, chunk: None };
            if !self.must_yield(&packet) && !self.is_early_probe(&packet) {
                self.send_or_hold(packet, may_announce, out);
            }
        }
        for (to, forward) in effects.forwards {
            if let Forward::Propose { request, term, .. } = &forward {
                self.requests.forwarded(*request, *term);
            }
            // Only heartbeats are ever held, so a forwarded proposal or its answer leaves at once.
            self.send_or_hold(Packet::Forward { from: self.node().id(), to, forward }, false, out);
        }

        // A snapshot from the leader takes three steps. `stage` writes one chunk to the staging area. `install`
        // verifies the complete file and makes it durable. `load` replaces the state machine's content with it.
        if let Some((stage, chunk)) = effects.stage {
            out.effects.push(Effect::Snapshot(SnapshotWork::Stage(stage, chunk)));
        }
        // A checkpoint has no file to install. `follow_checkpoints` has the leader's store copied instead.
        if let Some(snapshot) = effects.install
            && !is_checkpoint(&snapshot)
        {
            out.effects.push(Effect::Snapshot(SnapshotWork::Install(snapshot)));
        }
        if let Some(snapshot) = effects.load {
            out.effects.push(Effect::Apply(ApplyWork::Load(snapshot)));
        }

        let log = self.node().log();
        // The snapshot is taken once everything that was handed out is applied.
        let snapshot =
            effects.take_snapshot.then(|| log.configuration_at(self.node().handed_index()).clone());
        if !effects.apply.is_empty() || snapshot.is_some() {
            // An empty range need not lie within the log.
            let range = (!effects.apply.is_empty()).then(|| log.range(effects.apply.after, effects.apply.to));
            let entries = range.into_iter().flatten().cloned().collect();
            let wants_responses = effects.wants_responses;
            out.effects.push(Effect::Apply(ApplyWork::Entries { entries, wants_responses, snapshot }));
        }

        for replica::Answer { request, outcome } in effects.answers {
            self.take_outcome(request, outcome.map(Reply::from), out);
        }
    }
}
