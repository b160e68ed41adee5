//! The event loop of a group: it feeds a [`Host`] and carries out its effects.
//!
//! The loop never waits for a disk or a peer. The [log writer](super::log_writer), the [apply thread](super::apply) and
//! the [snapshot worker](super::snapshot_worker) run on their own threads and report back through one queue. Each turn
//! takes everything that waits: reads first, then reports, packets, due timers, and the other requests as one batch.
//! It then publishes its status, carries out the [effects] of the whole turn, and wakes the threads that got work.
//!
//! While a ReadIndex is under way, a new read has to wait for the next one. So it does not wake the loop. The turn that
//! ends the ReadIndex takes it, and does so first, so that it joins the next batch before that begins.
//!
//! Terms:
//!
//! * A *ticket* names a request between its caller and the host.
//! * The *roster* is the configuration and the members' metadata as of the last applied entry.
//! * A *pulse* shows the event loop whether a worker thread makes progress.

mod effects;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, Sleep, sleep_until};

use super::Running;
use super::clock::Clock;
use super::log_writer::{CHECK_INTERVAL, Job as LogJob};
use super::snapshot_worker::Job as SnapshotJob;
use super::timers::TimerFile;
use crate::core::host::admission::LogPosition;
use crate::core::host::metadata::Roster;
use crate::core::host::turn::Waiters;
use crate::core::host::{ApplyWork, CopyWork, Host, Input, Output, Packet, PeerLevels, Thread, Ticket};
use crate::core::raft::{Index, Message, NodeId, Term};
use crate::core::replica::Rules;
use crate::core::requests::freshness::{Tracker, Turn};
use crate::server::handoff::{Closed, Publisher, Receiver, Sender, Watch};
use crate::server::node::client::calls::{Call, Waiter};
use crate::server::node::client::freshness::Freshness;
use crate::server::node::client::{RaftStatus, since_boot};
use crate::server::node::membership::admission;
use crate::server::node::membership::liveness::SharedVerdicts;
use crate::server::node::metrics::Metrics;
use crate::server::node::metrics::slowness::Part;
use crate::server::node::process::Process;
use crate::server::node::quota::Quota;
use crate::server::node::recorder::Recorder;
use crate::server::node::status::{Stall, Status};
use crate::server::node::storage::pulse::Pulse;
use crate::server::node::transport::peers::{Lane, Peers};
use crate::server::node::transport::{FetchCall, ForwardedChange};

/// How often the loop looks for waiting requests whose clients have gone.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// The pause after that search is at least this multiple of its time, so that many clients cannot fill the loop.
const SWEEP_PAUSE_FACTOR: u32 = 20;

/// How often the loop samples the worker threads for the host's watchdog.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The loop's ends of its channels.
pub(super) struct Channels {
    pub(super) calls_from_clients: Receiver<Call>,
    pub(super) reads_from_clients: Receiver<Call>,
    pub(super) from_workers: Receiver<Input>,
    pub(super) packets_from_peers: Receiver<Packet>,
    /// The feature levels that each peer names when it connects.
    pub(super) levels_from_peers: Receiver<(NodeId, PeerLevels)>,
    pub(super) has_space: Watch<u64, bool>,
    pub(super) pulses: [Arc<Pulse>; Thread::ALL.len()],
    /// The admission thread's writes. It has a pulse of its own, so that its progress hides no stall of the log.
    pub(super) admission_pulse: Arc<Pulse>,
    pub(super) publish_stalls: Publisher<u64, Vec<Stall>>,
    pub(super) to_log: Sender<LogJob>,
    pub(super) to_applier: Sender<ApplyWork>,
    pub(super) to_snapshots: Sender<SnapshotJob>,
    pub(super) to_copier: Sender<CopyWork>,
    pub(super) fetches_to_transport: Sender<FetchCall>,
    pub(super) running: Running,
    pub(super) to_admission: Sender<admission::Command>,
    pub(super) peers: Peers,
    pub(super) changes_to_transport: Sender<ForwardedChange>,
    pub(super) publish_status: Publisher<u64, Arc<RaftStatus>>,
    /// This member's durable position while it leads, for the transport to send to the peers.
    pub(super) publish_position: Publisher<LogPosition, ()>,
    pub(super) freshness: Arc<Freshness>,
    pub(super) tracker: Tracker,
    pub(super) timers: TimerFile,
    /// How long a sample may wait for a heartbeat to wake the loop.
    pub(super) sample_slack: Duration,
    pub(super) heartbeat: Duration,
    pub(super) verdicts: SharedVerdicts,
    pub(super) roster: Watch<Index, Roster>,
    pub(super) quota: Arc<Quota>,
    pub(super) process: Process,
}

/// The inputs of one turn. The lists are reused, so that taking inputs allocates nothing.
#[derive(Default)]
struct Inputs {
    reads: Vec<Call>,
    reports: Vec<Input>,
    levels: Vec<(NodeId, PeerLevels)>,
    packets: Vec<Packet>,
    calls: Vec<Call>,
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
    sweep_at: Instant,
    sample_at: Instant,
    log_checked_at: Instant,
    /// The budget that the log has been given for its archive.
    archive_budget_bytes: Option<u64>,
    /// The previous sample of each pulse.
    samples: [Option<u64>; Thread::ALL.len()],
    admission_sample: Option<u64>,
    store_sample: Option<u64>,
    stalls: Vec<Stall>,
    stalls_version: u64,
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
            sweep_at: epoch,
            sample_at: epoch,
            log_checked_at: epoch,
            archive_budget_bytes: None,
            samples: [None; Thread::ALL.len()],
            admission_sample: None,
            store_sample: None,
            stalls: Vec::new(),
            stalls_version: 0,
            is_disk_full: false,
        };
        driver.recorder.record(&mut driver.output);
        driver.execute();
        driver.connect_to_members();
        driver
    }

    /// Runs until the worker threads are gone.
    pub(in crate::server::node) async fn run(mut self) {
        let mut inputs = Inputs::default();
        let mut timer = pin!(sleep_until(self.sample_at));
        loop {
            self.set_timer(timer.as_mut());
            let is_reading = self.host.is_reading();
            let mut has_waited = false;
            let woken = poll_fn(|context| {
                let polled = self.poll_inputs(context, &mut inputs, timer.as_mut(), is_reading);
                has_waited |= polled.is_pending();
                polled
            });
            if woken.await.is_err() {
                return;
            }

            if !has_waited {
                // A busy loop never waits, but the transport shares its thread.
                yield_now().await;
            }
            if is_reading {
                // These reads did not wake the loop. The no-op waker keeps the next ones from doing so.
                let mut context = Context::from_waker(Waker::noop());
                _ = self.channels.reads_from_clients.poll_take(&mut context, &mut inputs.reads);
            }
            self.turn(&mut inputs);
        }
    }

    /// Makes the timer fire by the host's next deadline, and in time for the next sample.
    fn set_timer(&self, timer: Pin<&mut Sleep>) {
        let sample_by = self.sample_at + self.channels.sample_slack;
        let wake_at = self.host.deadline().map_or(sample_by, |at| sample_by.min(self.clock.instant(at)));
        // Most turns postpone a deadline. Waking too early is cheaper than moving the timer each time.
        if wake_at < timer.deadline() || timer.is_elapsed() {
            timer.reset(wake_at);
        }
    }

    /// Takes all waiting inputs, and is ready if there are any or the timer has fired. Fails once all workers are gone.
    fn poll_inputs(
        &mut self,
        context: &mut Context<'_>,
        inputs: &mut Inputs,
        timer: Pin<&mut Sleep>,
        is_reading: bool,
    ) -> Poll<Result<(), Closed>> {
        const TAKEN: Poll<Result<(), Closed>> = Poll::Ready(Ok(()));
        let Inputs { reads, reports, levels, packets, calls } = inputs;
        let channels = &mut self.channels;
        if let Poll::Ready(Err(closed)) = channels.from_workers.poll_take(context, reports) {
            return Poll::Ready(Err(closed));
        }
        while let Poll::Ready(Some(answered)) = self.outstanding.poll_join_next(context) {
            if let Ok(Some(report)) = answered {
                reports.push(report);
            }
        }

        // All sources are polled even if one is ready, so that a turn takes everything that waits. A closed one is
        // ignored: the loop goes on without clients or peers.
        let are_ready = [
            !reports.is_empty(),
            channels.packets_from_peers.poll_take(context, packets) == TAKEN,
            channels.levels_from_peers.poll_take(context, levels) == TAKEN,
            channels.calls_from_clients.poll_take(context, calls) == TAKEN,
            // A new read cannot join the ReadIndex that is under way, so it is not worth a turn.
            !is_reading && channels.reads_from_clients.poll_take(context, reads) == TAKEN,
            timer.poll(context).is_ready(),
        ];
        if are_ready.contains(&true) { TAKEN } else { Poll::Pending }
    }

    /// Passes all inputs to the host, and then carries out the effects of all those steps together.
    fn turn(&mut self, inputs: &mut Inputs) {
        self.follow_disk();
        let has_sampled = self.sample_threads();
        self.cancel_abandoned();

        // Reads come first. A later input may end the current ReadIndex, and they must be there to join the next one.
        self.submit(&mut inputs.reads);
        for report in inputs.reports.drain(..) {
            self.step(report);
        }
        // A peer names its level before it sends packets, and the host must see them in that order.
        for (peer, levels) in inputs.levels.drain(..) {
            self.step(Input::PeerLevels(peer, levels));
        }
        let hears_leader = inputs.packets.iter().any(|packet| self.is_from_leader(packet));
        for packet in inputs.packets.drain(..) {
            self.receive(packet);
        }
        // Timers follow the packets, so that a heartbeat which has arrived can still postpone an election.
        if self.host.deadline().is_some_and(|at| at <= self.clock.now()) {
            self.step(Input::Tick);
        }
        self.submit(&mut inputs.calls);

        // The status precedes the replies, so that a client never finds a status that is older than its reply.
        self.publish();
        // This precedes the effects, so that no entry of a replay is applied while the member counts as caught up.
        self.track_contact(hears_leader);
        self.execute();
        self.recorder.flush();

        // These need not run in every turn, so they share the interval of the samples.
        if has_sampled {
            self.tend_log();
            self.publish_quota();
            self.publish_peer_progress();
            self.forget_removed_peers();
            self.channels.timers.save(self.host.saved_timers(), &self.channels.process);
        }
    }

    /// Passes one input to the host. Its effects collect in `output` until the end of the turn.
    fn step(&mut self, input: Input) {
        self.host.step_into(self.clock.now(), input, &mut self.output);
        self.recorder.record(&mut self.output);
    }

    /// Tells the host when the disk becomes full for the log or the store, and when it has space again.
    fn follow_disk(&mut self) {
        let is_full = !self.channels.has_space.latest().value || self.channels.running.monitor.is_full();
        if self.is_disk_full == is_full {
            return;
        }
        self.is_disk_full = is_full;
        self.step(Input::DiskFull(is_full));
        if is_full {
            // The log can give up its purged segments and its archive at once.
            drop(self.channels.to_log.push(LogJob::Release));
        }
    }

    /// Tells the log how much it may archive, and lets it free its space if it is idle.
    fn tend_log(&mut self) {
        if let Some(budget_bytes) = self.host.archive_budget_bytes()
            && self.archive_budget_bytes != Some(budget_bytes)
        {
            self.archive_budget_bytes = Some(budget_bytes);
            drop(self.channels.to_log.push(LogJob::ArchiveBudget(budget_bytes)));
        }
        if self.log_checked_at.elapsed() >= CHECK_INTERVAL {
            self.log_checked_at = Instant::now();
            drop(self.channels.to_log.push(LogJob::Check));
        }
    }

    /// Tells the host's watchdog which workers are stuck, if a sample is due. Returns whether it was.
    fn sample_threads(&mut self) -> bool {
        let now = Instant::now();
        if now < self.sample_at {
            return false;
        }
        self.sample_at = now + SAMPLE_INTERVAL;
        // The machine may have been suspended, which only the host's clock counts.
        self.clock.align();

        // The log's thread may hang before it takes a write, as on a page that the disk does not bring back. The other
        // threads may leave their work waiting for good reasons.
        let has_writes = self.host.replica().node().outstanding_writes() > 0;
        let mut are_stuck: [bool; Thread::ALL.len()] = std::array::from_fn(|at| {
            let has_work = has_writes && at == Thread::Log as usize;
            self.channels.pulses[at].is_stuck_with(has_work, &mut self.samples[at])
        });
        // An idle member writes only to admit a peer. If that write hangs, so would the log's.
        are_stuck[Thread::Log as usize] |= self.channels.admission_pulse.is_stuck(&mut self.admission_sample);
        // The host has no name for the threads that write a store, so they count as the snapshot worker.
        are_stuck[Thread::Snapshots as usize] |=
            self.channels.running.monitor.pulse.is_stuck(&mut self.store_sample);
        self.step(Input::Stuck(are_stuck));
        true
    }

    /// Keeps the host from retrying for clients that have gone.
    fn cancel_abandoned(&mut self) {
        // The search visits every request that can be cancelled, so it does not run in every turn.
        if self.host.cancellable().next().is_none() || Instant::now() < self.sweep_at {
            return;
        }
        let begun = Instant::now();
        let tickets: Vec<Ticket> = self
            .host
            .cancellable()
            .filter(|ticket| self.waiters.forget_if_abandoned(*ticket, Waiter::has_gone))
            .collect();
        if !tickets.is_empty() {
            self.step(Input::Cancel(tickets));
        }
        self.sweep_at = begun + SWEEP_INTERVAL.max(begun.elapsed() * SWEEP_PAUSE_FACTOR);
    }

    /// Passes a peer's packet to the host.
    fn receive(&mut self, packet: Packet) {
        if let Packet::Raft { envelope, .. } = &packet
            && let Message::HeartbeatResponse { .. } = envelope.message
            && let Some(sent) = self.heartbeats.remove(&envelope.from)
        {
            let took = sent.elapsed();
            self.metrics.traffic_with(envelope.from).round_trips.add(took);
            self.metrics.slowness.add(Part::Link(envelope.from), took);
        }
        self.step(Input::Packet(packet));
    }

    /// Passes the clients' calls to the host. All requests among them form one batch, and so one step.
    fn submit(&mut self, calls: &mut Vec<Call>) {
        for call in calls.drain(..) {
            match call {
                Call::Input(input) => self.step(input),
                Call::Request(request, waiter) => self.waiters.add(request, waiter),
                Call::Status(responder) => responder.answer(Status::of(self.host.replica().node())),
            }
        }
        if let Some(batch) = self.waiters.take_batch() {
            self.step(batch);
        }
    }

    /// Publishes the Raft status if it has changed, and a leader's durable position.
    fn publish(&mut self) {
        let node = self.host.replica().node();
        match LogPosition::of_leader(node) {
            Some(position) => self.channels.publish_position.advance(position),
            // A heartbeat that stayed unanswered must not count as a round trip when this member leads again.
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
        self.channels.publish_status.publish(self.status_version, self.status.clone());
    }

    /// Tells the clients the smallest quota of all members.
    fn publish_quota(&self) {
        self.channels.quota.set_smallest(self.host.capacity());
    }

    fn forget_removed_peers(&mut self) {
        self.heartbeats.retain(|peer, _| self.status.configuration.contains(*peer));
        self.channels.peers.forget_removed();
    }

    fn is_from_leader(&self, packet: &Packet) -> bool {
        matches!(packet, Packet::Raft { envelope, .. } if Some(envelope.from) == self.status.leader)
    }

    /// Tells the clients when this member loses its leader, and when it must catch up.
    fn track_contact(&mut self, hears_leader: bool) {
        let freshness = &self.channels.freshness;
        // The time is read once, so that a pause in the middle of this turn shows in the next one.
        let turned_at = since_boot();
        let turn = Turn {
            now: self.clock.now(),
            leader: self.status.leader,
            hears_leader: hears_leader || self.status.leader == Some(self.status.id),
            is_disk_full: self.is_disk_full,
            is_caught_up: freshness.is_caught_up(),
            was_paused: freshness.is_paused(turned_at),
        };
        if let Some(contact) = self.channels.tracker.observe(turn) {
            freshness.report(contact);
        }
        freshness.turned(turned_at);
    }

    /// Opens the queues to all members. The transport then connects at once, so that each peer records this
    /// incarnation even if there is nothing to send.
    fn connect_to_members(&mut self) {
        let node = self.host.replica().node();
        for member in node.configuration().members().filter(|member| *member != node.id()) {
            self.channels.peers.queue(member, Lane::Control);
            self.channels.peers.queue(member, Lane::Entries);
        }
    }
}

impl<R> Drop for Driver<R> {
    /// Records the input of a step that panicked.
    fn drop(&mut self) {
        self.recorder.record(&mut self.output);
    }
}
