//! The server's decision logic around a [`Replica`], as a pure state machine without I/O.
//!
//! A replica knows no clock and no client connection. [`Host`] adds the decisions that need them. The server
//! (`node::group`), the [simulation](crate::sim::servers) and the stateright model (`models/src/host`) all run
//! this code: they pass the time and an [`Input`] to [`Host::step`] and carry out the [`Effect`]s in order.
//!
//! | decision | file |
//! |---|---|
//! | when a Raft timer fires | this one |
//! | which id a request gets | `ids` |
//! | when a request is batched, tried again or given up | `requests` |
//! | how many writes a follower forwards at a time | `forwards` |
//! | which reads share a ReadIndex, and when it is repeated | `reads` |
//! | when a leader tells a follower of a commit | `announcements` |
//! | when a leader reads without a quorum, and how long its successor waits | `read_lease` |
//! | in which region the leader and a new voter should be | `placement` |
//! | what a member refuses while disks are full | `full_disk` |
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
//! | when a lease expires | `leases` |
//! | when history is compacted and swept | `retention` |
//! | how a leader proposes entries for those three | `chores` |
//! | what those timers carry over a restart | `saved` |
//! | whether a peer's data directory is stale, or of another cluster | [`admission`] |
//! | which reads of a turn share a ticket, and which acknowledgements are omitted | `turn` |
//! | which keep-alives share an entry, and when it is repeated | `renewals` |
//! | whether a member's keys are corrupt | `integrity` |
//! | with which members a cluster starts, given only their addresses | [`seeds`] |
//!
//! [`admission`] and [`seeds`] are values of their own, because they decide before the replica starts. [`Rules`] holds the decisions
//! that a checker replaces to inject a bug.
//!
//! # Guarantees
//!
//! * Every request gets exactly one [`Effect::Reply`], unless it is cancelled or the process stops.
//! * A write, read or transfer is answered within [`Timeouts::patience`].
//! * A write that fails with anything but [`Failure::Unknown`](crate::replica::Failure::Unknown) has no effect and
//!   never will. A membership change that fails in that way leaves the configuration as it was, but may leave metadata.
//! * The replica gets only inputs that are legal without a host, so the proofs and models of the replica apply.

pub(crate) mod address;
pub mod admission;
mod announcements;
mod backoff;
mod catch_up;
mod changes;
mod checkpoints;
mod chores;
mod compaction;
mod effects;
mod forwards;
mod full_disk;
mod ids;
pub(crate) mod integrity;
mod leases;
mod levels;
pub mod metadata;
mod placement;
mod procedures;
mod read_batches;
mod read_lease;
mod reads;
mod recorded;
pub(crate) mod renewals;
mod requests;
mod retention;
mod rules;
mod saved;
pub mod seeds;
mod snapshots;
mod steward;
mod thresholds;
mod transfers;
pub(crate) mod turn;
mod watchdog;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::time::Duration;

use self::announcements::{Announcements, may_commit};
use self::catch_up::CatchUp;
use self::chores::Chores;
use self::compaction::Compaction;
pub use self::effects::{
    ApplyWork, CopyWork, Effect, Fetched, Input, MembershipError, Outcome, Output, Repair, Reply, Request,
    SnapshotFault, SnapshotWork, Thread, Ticket,
};
pub(crate) use self::forwards::FORWARDS_MAX;
use self::full_disk::FullDisk;
pub use self::ids::IDS_PER_GENERATION;
use self::ids::RequestIds;
use self::leases::LeaseTimers;
use self::levels::Levels;
use self::metadata::{Metadata, Roster};
use self::placement::Placement;
pub use self::placement::critical_regions;
use self::procedures::Procedures;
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
use self::transfers::Transfers;
use self::watchdog::Watchdog;
use crate::checkpoint::is_checkpoint;
use crate::machine::{Level, Region, Report};
use crate::raft::{Bytes, EntryId, Index, Message, Node, NodeId, Raft, Term, Timer};
use crate::random::Random;
use crate::replica::{self, Forward, Replica};
use crate::state_machine::Response;

/// What members send each other.
pub type Packet = replica::Packet<Bytes, Response>;
/// An input of the replica inside a host.
pub type ReplicaInput = replica::Input<Bytes, Response>;
/// The effects of one step of that replica.
pub type ReplicaEffects = replica::Effects<Bytes, Response>;

/// A member's timeouts. All members of a cluster should use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timeouts {
    /// The time between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// The shortest election timeout. The longest is twice this.
    pub election: Duration,
    /// The request timeout: how long a request waits for a leader and for its outcome.
    pub patience: Duration,
}

impl Timeouts {
    /// Timeouts with etcd's request timeout: five seconds plus two election timeouts.
    #[must_use]
    pub fn new(heartbeat: Duration, election: Duration) -> Timeouts {
        Timeouts { heartbeat, election, patience: Duration::from_secs(5) + 2 * election }
    }

    /// By how much a read lease of this duration can delay a failover.
    #[must_use]
    pub fn failover_delay(self, read_lease: Duration) -> Duration {
        Shipped::read_lease_wait(read_lease).saturating_sub(self.election)
    }
}

impl Default for Timeouts {
    /// etcd's defaults.
    fn default() -> Timeouts {
        Timeouts::new(Duration::from_millis(100), Duration::from_millis(1000))
    }
}

/// What stays fixed while a host runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Config {
    /// The timeouts.
    pub timeouts: Timeouts,
    /// The generation of this [incarnation](admission::Incarnation). It must be durable already.
    pub generation: u64,
    /// A random number, drawn anew at each start.
    pub seed: u64,
    /// The name and URLs that this member publishes.
    pub metadata: Metadata,
    /// The initial members, if this member bootstrapped the cluster with them.
    pub initial_members: BTreeMap<NodeId, Metadata>,
    /// How many request ids one generation covers. Checkers lower it.
    pub ids_per_generation: u64,
    /// How many writes a follower has in flight to its leader, at least 1. Checkers lower it.
    pub forwards_max: usize,
    /// The highest feature level that this member agrees to. [`Config::new`] sets level 1.
    pub max_level: Level,
    /// How much history this member keeps when it leads.
    pub retention: Retention,
    /// Whether the engine is on disk. From feature level 2 on, its snapshots are then checkpoints.
    pub is_on_disk: bool,
    /// The limit on this member's [archive](Host::archive_budget_bytes). With 0, which [`Config::new`] sets, it fetches
    /// no purged entries either.
    pub archive_bytes: u64,
    /// Whether this member offers to take the place of a dead voter, for as long as it is a learner.
    pub is_spare: bool,
    /// Whether the cluster is sharded. A dead member is then removed only after [`Input::Released`] has named it.
    pub is_sharded: bool,
    /// The region that this member publishes.
    pub region: Option<Region>,
    /// What the previous run on this log has saved. With it, the host's time must start at zero.
    pub(crate) timers: SavedTimers,
    /// How long a leader may wait for an append that tells a follower of a commit. [`Config::new`] sets zero.
    pub(crate) commit_delay: Duration,
    pub(crate) thresholds: Thresholds,
}

impl Config {
    /// The configuration of a member that joined a running cluster.
    #[must_use]
    pub fn new(timeouts: Timeouts, generation: u64, seed: u64, metadata: Metadata) -> Config {
        let initial_members = BTreeMap::new();
        let ids_per_generation = IDS_PER_GENERATION;
        let max_level = Level::FIRST;
        let retention = Retention::default();
        Config {
            timeouts,
            generation,
            seed,
            metadata,
            initial_members,
            ids_per_generation,
            forwards_max: FORWARDS_MAX,
            max_level,
            retention,
            is_on_disk: false,
            archive_bytes: 0,
            is_spare: false,
            is_sharded: false,
            region: None,
            timers: SavedTimers::default(),
            commit_delay: Duration::ZERO,
            thresholds: Thresholds::default(),
        }
    }
}

/// A term and its leader, as far as this member knows them.
type Leadership = (Term, Option<NodeId>);

/// One member of one Raft group: a replica and the decisions around it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Host<R = Raft, H = Shipped> {
    replica: Replica<Bytes, Response, R>,
    config: Arc<Config>,
    /// The time of the latest step.
    now: Duration,
    /// When each Raft timer fires, in the order of [`Timer::ALL`].
    timers: [Option<Duration>; Timer::ALL.len()],
    /// The members as of the last applied entry.
    roster: Roster,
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
        let mut host = Host {
            snapshots: SnapshotFiles::new(replica.node().log().snapshot().last),
            compaction: Compaction::new(replica.node().log().snapshot().size_bytes),
            transfers: Transfers::default(),
            copying: None,
            catch_up: CatchUp::default(),
            levels: Levels::new(
                config.max_level > Level::FIRST && replica.node().applied_index() == Index::ZERO,
            ),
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
            timers: [None; Timer::ALL.len()],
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
            rules: PhantomData,
        };
        let node = host.replica.node();
        let unapplied = node.log().entries().filter(|entry| entry.id.index > node.applied_index());
        host.read_lease.receive::<H>(now, unapplied);
        host.pass_on(effects, false, out);
        // A sole voter has no leader to wait for.
        let configuration = host.node().configuration();
        if !host.node().is_leader()
            && !configuration.is_joint()
            && configuration.voters.iter().eq([&host.node().id()])
        {
            host.timers[Timer::Election as usize] = Some(now);
        }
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
        let own = [
            self.requests.deadline(),
            self.read_deadline(),
            self.procedures.deadline(),
            self.announcement_deadline(),
        ];
        self.timers
            .into_iter()
            .chain(own)
            .chain([self.compaction.deadline(self.now), self.history.deadline(), self.read_lease_deadline()])
            .flatten()
            .min()
    }

    /// Whether no request or procedure is under way.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.requests.is_empty()
            && self.reads.is_idle()
            && self.procedures.is_empty()
            && self.compaction.is_idle()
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
        let elapsed = now.saturating_sub(self.now);
        self.now += elapsed;
        self.read_lease.expire::<H>(self.now, self.now - elapsed);
        self.run_lease_timers(elapsed);
        self.note_pause(elapsed);
        match input {
            Input::Packet(packet) => {
                self.heard.insert(packet.from(), self.now);
                self.steward.hear::<H>(packet.from());
                if !self.is_early_chunk(&packet) && self.screen_packet(&packet, out) {
                    self.step_replica(ReplicaInput::Packet(packet), out);
                }
            }
            Input::Requests(requests) => {
                requests.into_iter().for_each(|(ticket, request)| self.accept(ticket, request, out));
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
            Input::StoreSize(size_bytes) => self.take_store_size(size_bytes),
            Input::Roster(roster) => self.roster = roster,
            Input::Machine(report) => self.take_machine_report(&report),
            Input::Swept { is_complete } => self.history.take_swept(is_complete, self.now),
            Input::PeerLevel(peer, level) => _ = self.levels.of_peers.insert(peer, level),
            Input::Reconnected(peer) => self.repeat_forwards(peer, out),
            Input::Hints(dead) => self.steward.hinted = dead,
            Input::Retention(retention) => Arc::make_mut(&mut self.config).retention = retention,
            Input::Released(members) => self.steward.released = members,
            Input::DiskFull(is_full) => self.full_disk.is_full = is_full,
            Input::Stuck(threads) => self.watch_threads(threads, out),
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

    fn take_machine_report(&mut self, report: &Report) {
        if core::mem::replace(&mut self.levels.current, report.meta.level) != report.meta.level {
            self.requests.unpark();
        }
        self.steward.settings.clone_from(&report.settings);
        if report.lists_all_leases {
            self.read_lease.receive_store::<H>(self.now, report.settings.longest_read_lease);
        }
        self.lease_timers.follow(report);
        self.history.follow(report);
    }

    /// Handles everything that is due.
    fn tick(&mut self, out: &mut Output) {
        for timer in Timer::ALL {
            if self.timers[timer as usize].take_if(|at| *at <= self.now).is_some() {
                self.step_replica(ReplicaInput::Timeout(timer), out);
            }
        }
        self.expire_requests(out);
        self.check_read(out);
        self.release_announcements(out);
    }

    /// Does everything that the last input made possible. An outcome can queue further requests, so this loops.
    fn settle(&mut self, out: &mut Output) {
        loop {
            self.follow_read_lease(out);
            self.follow_leadership();
            self.repeat_read_under_new_leader(out);
            self.follow_suspects(out);
            self.follow_leader_region(out);
            self.advance_procedures(out);
            self.follow_transfers(out);
            self.advance_compaction(out);
            self.follow_checkpoints(out);
            self.advance_catch_up(out);
            self.advance_sweep(out);
            self.advance_chores();
            let has_stepped = self.dispatch(out) | self.begin_read(out);
            if !has_stepped {
                break;
            }
        }
        out.effects.extend(self.ids.reservation().map(Effect::ReserveGeneration));
    }

    fn step_replica(&mut self, input: ReplicaInput, out: &mut Output) {
        if self.holds_back(&input) {
            return;
        }
        self.snapshots.observe(&input);
        let may_commit = may_commit(&input);
        let effects = out.record(input, |input| self.replica.step(input));
        self.pass_on(effects, may_commit, out);
        if let Some(last) = self.snapshots.take_removal::<H>(self.node().applied_index()) {
            out.effects.push(Effect::Snapshot(SnapshotWork::RemoveBefore(last)));
        }
    }

    /// Translates the effects of one replica step, keeping their order.
    fn pass_on(&mut self, effects: ReplicaEffects, may_commit: bool, out: &mut Output) {
        if !self.node().is_leader() {
            self.read_lease.forget_own();
            self.read_lease.receive::<H>(self.now, effects.write.iter().flat_map(|write| &write.entries));
        }
        if let Some(write) = effects.write {
            self.snapshots.written::<H>(write.snapshot.as_ref().map(|snapshot| snapshot.last));
            out.effects.push(Effect::Write(write));
        }
        for envelope in effects.messages {
            match envelope.message {
                Message::InstallSnapshot { .. } => self.send_chunk(envelope, out),
                _ => self.send_or_hold(Packet::Raft { envelope, chunk: None }, may_commit, out),
            }
        }
        for (to, forward) in effects.forwards {
            if let Forward::Propose { request, term, .. } = &forward {
                self.requests.forwarded(*request, *term);
            }
            self.send_or_hold(Packet::Forward { from: self.node().id(), to, forward }, false, out);
        }
        let stage = effects.stage.map(|(stage, chunk)| SnapshotWork::Stage(stage, chunk));
        let install = effects.install.filter(|snapshot| !is_checkpoint(snapshot)).map(SnapshotWork::Install);
        out.effects.extend(stage.into_iter().chain(install).map(Effect::Snapshot));
        out.effects.extend(effects.load.map(|snapshot| Effect::Apply(ApplyWork::Load(snapshot))));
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
        effects.cancelled.iter().for_each(|timer| self.timers[timer as usize] = None);
        for timer in effects.set.iter() {
            self.timers[timer as usize] = Some(self.now + self.duration(timer));
        }
    }

    fn duration(&self, timer: Timer) -> Duration {
        let Timeouts { heartbeat, election, .. } = self.config.timeouts;
        match timer {
            Timer::Heartbeat => heartbeat,
            Timer::LeaderFresh | Timer::CheckQuorum | Timer::Transfer => election,
            Timer::Election => {
                // The jitter depends on the time and not on a generator's state, so that models can merge paths.
                let mut random = Random::new(self.config.seed ^ self.now.as_micros() as u64);
                let micros = u64::try_from(election.as_micros()).unwrap_or(u64::MAX);
                election + Duration::from_micros(random.below(micros.max(1)))
            }
        }
    }
}
