//! The event loop of a group: it feeds a [`Host`] and carries out its effects.
//!
//! The loop never waits for a disk or a peer. The [log writer](super::log_writer), the [apply thread](super::apply) and
//! the [snapshot worker](super::snapshot_worker) run on their own threads and report back through one queue. Each turn
//! takes everything that waits: reads first, then reports, packets, due timers, and the other requests as one batch.
//! It then publishes its status, carries out the effects of the whole turn, and wakes the threads that got work.
//!
//! While a ReadIndex is under way, a new read has to wait for the next one. So it does not wake the loop. The turn that
//! ends the ReadIndex takes it, and does so first, so that it joins the next batch before that begins.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::task::{JoinSet, spawn_blocking, yield_now};
use tokio::time::{Instant, sleep_until};

use super::Running;
use super::backlog::Backlog;
use super::clock::Clock;
use super::log_writer::{CHECK_INTERVAL, Job as LogJob};
use super::snapshot_worker::Job;
use super::timers::TimerFile;
use crate::handoff::{Publisher, Receiver, Sender, Wakeups, Watch, answer};
use crate::host::admission::LogPosition;
use crate::host::metadata::Roster;
use crate::host::turn::{Waiters, drain_effects};
use crate::host::{
    ApplyWork, CopyWork, Effect, Fetched, Host, Input, Output, Packet, Repair, Request, SnapshotFault,
    SnapshotWork, Thread, Ticket,
};
use crate::machine::Level;
use crate::node::client::RaftStatus;
use crate::node::client::calls::{Call, Waiter};
use crate::node::membership::admission;
use crate::node::membership::liveness::SharedVerdicts;
use crate::node::metrics::Metrics;
use crate::node::process::{Event, Process};
use crate::node::recorder::Recorder;
use crate::node::status::{Stall, Status};
use crate::node::storage::fetch::{Fetch, decode_entries};
use crate::node::storage::pulse::Pulse;
use crate::node::transport::peers::{Lane, Peers};
use crate::node::transport::{FetchCall, ForwardedChange};
use crate::raft::{Index, MemberChange, Message, NodeId, Refusal, RequestId, Term};
use crate::replica::{Failure, Rules};

/// How often the loop looks for waiting requests whose clients have gone.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// How often the loop samples the worker threads for the host's watchdog.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The loop's ends of its channels.
pub(super) struct Channels {
    pub(super) calls: Receiver<Call>,
    pub(super) reads: Receiver<Call>,
    pub(super) reports: Receiver<Input>,
    pub(super) packets: Receiver<Packet>,
    /// The feature level that each peer names when it connects.
    pub(super) named_levels: Receiver<(NodeId, Level)>,
    pub(super) has_space: Watch<u64, bool>,
    pub(super) pulses: [Arc<Pulse>; Thread::ALL.len()],
    /// The admission thread's writes. It has a pulse of its own, so that its progress hides no stall of the log.
    pub(super) admission_pulse: Arc<Pulse>,
    pub(super) stalls: Publisher<u64, Vec<Stall>>,
    pub(super) log: Sender<LogJob>,
    pub(super) apply: Sender<ApplyWork>,
    pub(super) snapshots: Sender<Job>,
    pub(super) copy: Sender<CopyWork>,
    pub(super) fetches: Sender<FetchCall>,
    pub(super) running: Running,
    pub(super) admission: Sender<admission::Command>,
    pub(super) peers: Peers,
    pub(super) forwarded_changes: Sender<ForwardedChange>,
    pub(super) status: Publisher<u64, Arc<RaftStatus>>,
    /// This member's durable position while it leads, for the transport to send to the peers.
    pub(super) position: Publisher<LogPosition, ()>,
    pub(super) timers: TimerFile,
    /// How long a sample may wait for a heartbeat to wake the loop.
    pub(super) sample_slack: Duration,
    pub(super) heartbeat: Duration,
    pub(super) verdicts: SharedVerdicts,
    pub(super) roster: Watch<Index, Roster>,
    pub(super) process: Process,
}

/// A host with its channels.
pub(crate) struct Driver<R> {
    host: Host<R>,
    clock: Clock,
    output: Output,
    channels: Channels,
    recorder: Recorder,
    metrics: Arc<Metrics>,
    waiters: Waiters<Waiter>,
    /// Effects whose answers come from the transport or the admission thread.
    outstanding: JoinSet<Option<Input>>,
    /// When the oldest unanswered heartbeat went to each peer, for the round-trip metric.
    heartbeats: BTreeMap<NodeId, Instant>,
    /// The term and the time of the latest heartbeat.
    last_heartbeat: Option<(Term, Instant)>,
    swept_at: Instant,
    sample_at: Instant,
    log_checked_at: Instant,
    /// The budget that the log has been given for its archive.
    archive_budget_bytes: Option<u64>,
    samples: [Option<u64>; Thread::ALL.len()],
    admission_sample: Option<u64>,
    store_sample: Option<u64>,
    backlog: Backlog,
    stalls: (u64, Vec<Stall>),
    is_disk_full: bool,
    status: Arc<RaftStatus>,
    status_version: u64,
}

impl<R: Rules> Driver<R> {
    /// Wraps a host that has just started at time zero, and carries out the effects of its start.
    pub(super) fn new(
        host: Host<R>,
        output: Output,
        channels: Channels,
        recorder: Recorder,
        metrics: Arc<Metrics>,
    ) -> Driver<R> {
        let epoch = Instant::now();
        let mut driver = Driver {
            status: Arc::new(RaftStatus::of(host.replica().node())),
            status_version: 0,
            host,
            clock: Clock::start(),
            output,
            channels,
            recorder,
            metrics,
            waiters: Waiters::default(),
            outstanding: JoinSet::new(),
            heartbeats: BTreeMap::new(),
            last_heartbeat: None,
            swept_at: epoch,
            sample_at: epoch,
            log_checked_at: epoch,
            archive_budget_bytes: None,
            samples: [None; Thread::ALL.len()],
            admission_sample: None,
            store_sample: None,
            backlog: Backlog::default(),
            stalls: (0, Vec::new()),
            is_disk_full: false,
        };
        driver.recorder.record(&mut driver.output);
        driver.execute();
        driver.connect_to_members();
        driver
    }

    /// Runs until the worker threads are gone.
    pub(in crate::node) async fn run(mut self) {
        let mut calls = Vec::new();
        let mut reports = Vec::new();
        let mut packets = Vec::new();
        let mut levels = Vec::new();
        let mut reads = Vec::new();
        let mut timer = pin!(sleep_until(self.sample_at));
        loop {
            let sample_by = self.sample_at + self.channels.sample_slack;
            let wake_at = self.host.deadline().map_or(sample_by, |at| sample_by.min(self.clock.instant(at)));
            // Most turns postpone a deadline. Waking too early is cheaper than moving the timer each time.
            if wake_at < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(wake_at);
            }
            let is_reading = self.host.is_reading();
            let mut has_waited = false;
            let workers_are_gone = poll_fn(|context| {
                if let Poll::Ready(Err(_)) = self.channels.reports.poll_take(context, &mut reports) {
                    return Poll::Ready(true);
                }
                while let Poll::Ready(Some(answered)) = self.outstanding.poll_join_next(context) {
                    reports.extend(answered.ok().flatten());
                }
                // The loop goes on without clients or peers.
                let woken = [
                    !reports.is_empty(),
                    self.channels.packets.poll_take(context, &mut packets) == Poll::Ready(Ok(())),
                    self.channels.named_levels.poll_take(context, &mut levels) == Poll::Ready(Ok(())),
                    self.channels.calls.poll_take(context, &mut calls) == Poll::Ready(Ok(())),
                    !is_reading && self.channels.reads.poll_take(context, &mut reads) == Poll::Ready(Ok(())),
                    timer.as_mut().poll(context).is_ready(),
                ];
                if woken.contains(&true) {
                    return Poll::Ready(false);
                }
                has_waited = true;
                Poll::Pending
            });
            if workers_are_gone.await {
                return;
            }
            if !has_waited {
                // A busy loop never waits, but the transport shares its thread.
                yield_now().await;
            }
            if is_reading {
                _ = self.channels.reads.poll_take(&mut Context::from_waker(Waker::noop()), &mut reads);
            }
            self.follow_disk();
            let has_sampled = self.sample_threads();
            self.cancel_abandoned();
            self.submit(&mut reads);
            reports.drain(..).for_each(|report| self.step(report));
            self.backlog.applied(self.host.replica().node().applied_index());
            levels.drain(..).for_each(|(peer, level)| self.step(Input::PeerLevel(peer, level)));
            packets.drain(..).for_each(|packet| self.receive(packet));
            if self.host.deadline().is_some_and(|at| at <= self.clock.now()) {
                self.step(Input::Tick);
            }
            self.submit(&mut calls);
            self.publish();
            self.execute();
            self.recorder.flush();
            if has_sampled {
                self.tend_log();
                self.channels.timers.save(self.host.saved_timers(), &self.channels.process);
            }
        }
    }

    fn step(&mut self, input: Input) {
        self.host.step_into(self.clock.now(), input, &mut self.output);
        self.recorder.record(&mut self.output);
    }

    fn follow_disk(&mut self) {
        let is_full = !self.channels.has_space.latest().value || self.channels.running.0.is_full();
        if self.is_disk_full != is_full {
            self.is_disk_full = !self.is_disk_full;
            self.step(Input::DiskFull(self.is_disk_full));
            if is_full {
                drop(self.channels.log.push(LogJob::Release));
            }
        }
    }

    /// Tells the log how much it may archive, and lets it free its space if it is idle.
    fn tend_log(&mut self) {
        if let Some(budget_bytes) = self.host.archive_budget_bytes()
            && self.archive_budget_bytes.replace(budget_bytes) != Some(budget_bytes)
        {
            drop(self.channels.log.push(LogJob::ArchiveBudget(budget_bytes)));
        }
        if self.log_checked_at.elapsed() >= CHECK_INTERVAL {
            self.log_checked_at = Instant::now();
            drop(self.channels.log.push(LogJob::Check));
        }
    }

    /// Returns whether a sample was due.
    fn sample_threads(&mut self) -> bool {
        let now = Instant::now();
        let is_due = self.sample_at <= now;
        if is_due {
            self.sample_at = now + SAMPLE_INTERVAL;
            self.clock.align();
            let mut are_stuck: [bool; Thread::ALL.len()] =
                std::array::from_fn(|at| self.channels.pulses[at].is_stuck(&mut self.samples[at]));
            // An idle member writes only to admit a peer. If that write hangs, so would the log's.
            are_stuck[Thread::Log as usize] |=
                self.channels.admission_pulse.is_stuck(&mut self.admission_sample);
            are_stuck[Thread::Snapshots as usize] |=
                self.channels.running.0.pulse.is_stuck(&mut self.store_sample);
            self.step(Input::Stuck(are_stuck));
        }
        is_due
    }

    /// Keeps the host from retrying for clients that have gone.
    fn cancel_abandoned(&mut self) {
        if self.host.cancellable().next().is_none() || self.swept_at.elapsed() < SWEEP_INTERVAL {
            return;
        }
        self.swept_at = Instant::now();
        let tickets: Vec<Ticket> = self
            .host
            .cancellable()
            .filter(|ticket| self.waiters.forget_if_abandoned(*ticket, Waiter::has_gone))
            .collect();
        if !tickets.is_empty() {
            self.step(Input::Cancel(tickets));
        }
    }

    fn receive(&mut self, packet: Packet) {
        if let Packet::Raft { envelope, .. } = &packet
            && matches!(&envelope.message, Message::AppendEntries { entries, .. } if !entries.is_empty())
            && self.backlog.is_full()
        {
            return;
        }
        if let Packet::Raft { envelope, .. } = &packet
            && let Message::HeartbeatResponse { .. } = envelope.message
            && let Some(sent) = self.heartbeats.remove(&envelope.from)
        {
            self.metrics.traffic_with(envelope.from).round_trips.add(sent.elapsed());
        }
        self.step(Input::Packet(packet));
    }

    fn submit(&mut self, calls: &mut Vec<Call>) {
        for call in calls.drain(..) {
            match call {
                Call::Request(Request::Propose(_), waiter) if self.backlog.is_full() => {
                    drop(waiter.answer(Err(Failure::Refused(Refusal::Busy))));
                }
                Call::Input(input) => self.step(input),
                Call::Request(request, waiter) => self.waiters.add(request, waiter),
                Call::Status(responder) => responder.answer(Status::of(self.host.replica().node())),
            }
        }
        if let Some(batch) = self.waiters.take_batch() {
            self.step(batch);
        }
    }

    /// Carries out the effects in order. A push fails only if its worker is gone, and then the server is stopping.
    fn execute(&mut self) {
        let mut effects = take(&mut self.output.effects);
        let mut wakeups = Wakeups::default();
        // Whether the lease served the read whose reply comes next.
        let mut by_lease = None;
        for effect in drain_effects(&mut effects) {
            let Channels { log, apply, snapshots, copy, peers, heartbeat, .. } = &mut self.channels;
            match effect {
                Effect::Write(write) => {
                    let frees_space = write.purge.is_some_and(|purge| {
                        !purge.keep_suffix || self.is_disk_full || self.host.is_compacting()
                    });
                    let job = if frees_space { LogJob::Compact(write) } else { LogJob::Write(write) };
                    log.push_quietly(job).into_iter().for_each(|it| wakeups.add(it));
                }
                Effect::Apply(work) => {
                    self.backlog.add(&work);
                    apply.push_quietly(work).into_iter().for_each(|it| wakeups.add(it));
                }
                Effect::Copy(work) => drop(copy.push(work)),
                Effect::FetchEntries { leader, after } => self.fetch_entries(leader, after),
                Effect::Send(packet) => {
                    if let Packet::Raft { envelope, .. } = &packet
                        && let Message::Heartbeat { .. } = envelope.message
                    {
                        let term = self.status.term;
                        let now = Instant::now();
                        self.heartbeats.entry(envelope.to).or_insert(now);
                        if self
                            .last_heartbeat
                            .replace((term, now))
                            .is_some_and(|(then, at)| then == term && now - at > 2 * *heartbeat)
                        {
                            self.metrics.activity.late_heartbeats.add(1);
                        }
                    }
                    peers.send(packet);
                }
                Effect::Snapshot(work) => drop(snapshots.push(match work {
                    SnapshotWork::Send(envelope) => {
                        let queue = peers.queue(envelope.to, Lane::Bulk).clone();
                        Job::Send(envelope, queue)
                    }
                    SnapshotWork::Stage(stage, chunk) => Job::Stage(stage, chunk),
                    SnapshotWork::Install(snapshot) => Job::Install(snapshot),
                    SnapshotWork::RemoveBefore(last) => Job::RemoveBefore(last),
                })),
                Effect::SnapshotFailed(fault, reason) => {
                    // The usual cause is a lack of space.
                    if matches!(fault, SnapshotFault::Write | SnapshotFault::Receive) {
                        drop(log.push(LogJob::Release));
                    }
                    let line = self.metrics.snapshot_faults.failed(fault, &reason);
                    self.channels.process.report(Event::Warning(line));
                }
                Effect::SnapshotRecovered(fault) => {
                    let line = self.metrics.snapshot_faults.recovered(fault);
                    self.channels.process.report(Event::Warning(line.to_owned()));
                }
                Effect::Reply(ticket, outcome) => {
                    let count = self
                        .waiters
                        .answer(ticket, outcome, |waiter, outcome| wakeups.add(waiter.answer(outcome)));
                    match by_lease.take() {
                        Some(true) => self.metrics.lease_reads.add(count),
                        Some(false) => self.metrics.quorum_reads.add(count),
                        None => {}
                    }
                }
                Effect::ForwardChange { request, leader, changes } => {
                    self.forward_change(request, leader, changes)
                }
                Effect::Stalled(thread, is_stalled) => {
                    let (version, stalls) = &mut self.stalls;
                    stalls.retain(|stall| stall.0 != thread);
                    stalls.extend(is_stalled.then_some(Stall(thread)));
                    *version += 1;
                    self.channels.stalls.publish(*version, stalls.clone());
                }
                Effect::Successors(spares) => self.channels.verdicts.lock().successors = spares,
                Effect::Dead(dead) => {
                    for id in self.channels.verdicts.set_dead(dead) {
                        let line =
                            format!("member {} has been dead for longer than dead-after", self.name(id));
                        self.channels.process.report(Event::Warning(line));
                    }
                }
                Effect::Repaired(repair) => self.report_repair(repair),
                Effect::MovingLeader(to) => {
                    let line = format!(
                        "transferring leadership to {}, which is in the leader-region",
                        self.name(to)
                    );
                    self.channels.process.report(Event::Warning(line));
                }
                Effect::ReadServed { by_lease: served } => by_lease = Some(served),
                Effect::ReserveGeneration(generation) => {
                    let (responder, reserved) = answer();
                    drop(self.channels.admission.push(admission::Command::Reserve(generation, responder)));
                    self.outstanding.spawn(async { reserved.await.ok().map(|()| Input::GenerationReserved) });
                }
            }
        }
        self.output.effects = effects;
    }

    fn name(&self, id: NodeId) -> String {
        let name = self.channels.roster.latest().value.note(id).map(|note| note.name).unwrap_or_default();
        if name.is_empty() { format!("{id:x}") } else { format!("{} ({id:x})", name.escape_debug()) }
    }

    fn report_repair(&self, Repair { dead, spare }: Repair) {
        let dead = self.name(dead);
        let (counter, line) = match spare.map(|spare| self.name(spare)) {
            Some(spare) => {
                (&self.metrics.replacements, format!("replaced dead voter {dead} by spare {spare}"))
            }
            None => (&self.metrics.evictions, format!("evicted dead learner {dead}")),
        };
        counter.add(1);
        self.channels.process.report(Event::Warning(line));
    }

    fn forward_change(&mut self, request: RequestId, leader: NodeId, changes: Vec<MemberChange>) {
        let (responder, outcome) = answer();
        let is_sent =
            self.channels.forwarded_changes.push(ForwardedChange { leader, changes, responder }).is_ok();
        let failure = if is_sent {
            Failure::Unknown
        } else {
            Failure::Refused(Refusal::NotLeader { hint: Some(leader) })
        };
        self.outstanding.spawn(async move {
            Some(Input::ChangeAnswered(request, outcome.await.unwrap_or(Err(failure))))
        });
    }

    fn fetch_entries(&mut self, leader: NodeId, after: Index) {
        let (responder, call) = answer();
        let metrics = Arc::clone(&self.metrics);
        drop(self.channels.fetches.push(FetchCall {
            donor: leader,
            fetch: Fetch::Entries(after),
            responder,
        }));
        self.outstanding.spawn(async move {
            let fetched = match call.await {
                Ok(Ok(bytes)) => spawn_blocking(move || decode_entries(&bytes)).await.ok()?,
                _ => Fetched::Failed,
            };
            if let Fetched::Entries(entries) = &fetched {
                metrics.activity.fetched_entries.add(entries.len() as u64);
                if let Some(last) = entries.last() {
                    tracing::info!(
                        "catching up from the archive of member {leader:x}: fetched up to entry {}",
                        last.id.index
                    );
                }
            }
            Some(Input::Fetched { leader, after, fetched })
        });
    }

    /// Publishes the Raft status if it has changed, and a leader's durable position.
    fn publish(&mut self) {
        let node = self.host.replica().node();
        match LogPosition::of_leader(node) {
            Some(position) => self.channels.position.advance(position),
            None => self.heartbeats.clear(),
        }
        if self.status.describes(node) {
            return;
        }
        let before = std::mem::replace(&mut self.status, Arc::new(RaftStatus::of(node)));
        if self.status.leader.is_some() && self.status.leader != before.leader {
            self.metrics.leader_changes.add(1);
        }
        if self.status.configuration != before.configuration {
            self.connect_to_members();
        }
        self.status_version += 1;
        self.channels.status.publish(self.status_version, self.status.clone());
    }

    /// Opens the queues to all members. The transport then connects at once, so that each peer records this
    /// incarnation even if there is nothing to send.
    fn connect_to_members(&mut self) {
        let node = self.host.replica().node();
        for member in node.configuration().members().filter(|member| *member != node.id()) {
            self.channels.peers.queue(member, Lane::Packets);
        }
    }
}

impl<R> Drop for Driver<R> {
    /// Records the input of a step that panicked.
    fn drop(&mut self) {
        self.recorder.record(&mut self.output);
    }
}
