//! Carries out the host's effects. None of them blocks: work goes to a queue, and an answer returns as a later input.
//!
//! A push to a worker fails only if the worker is gone. The server is then stopping, so the failure is ignored.
//!
//! A *ticket* names a request between its caller and the host.

use std::mem::take;
use std::sync::Arc;

use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{Driver, LogJob, SnapshotJob};
use crate::core::host::turn::drain_effects;
use crate::core::host::{
    ApplyWork, Effect, Fetched, Input, Packet, Repair, SnapshotFault, SnapshotWork, Thread,
};
use crate::core::raft::{Bytes, Index, MemberChange, Message, NodeId, Refusal, RequestId, Write};
use crate::core::replica::{Failure, Rules};
use crate::server::handoff::{Wakeups, answer};
use crate::server::node::membership::admission;
use crate::server::node::process::Event;
use crate::server::node::status::Stall;
use crate::server::node::storage::fetch::{Fetch, decode_entries};
use crate::server::node::transport::peers::Lane;
use crate::server::node::transport::{FetchCall, ForwardedChange};

impl<R: Rules> Driver<R> {
    /// Carries out the effects of a turn in order.
    pub(super) fn execute(&mut self) {
        let mut effects = take(&mut self.output.effects);
        // The log writer, the apply thread and the clients wake when this is dropped, and then find their whole batch.
        let mut wakeups = Wakeups::default();
        // Whether the lease served the read whose reply comes next.
        let mut by_lease = None;
        for effect in drain_effects(&mut effects, self.host.replica().node().limits()) {
            match effect {
                Effect::Write(write) => self.write(write, &mut wakeups),
                Effect::Apply(work) => self.apply(work, &mut wakeups),
                Effect::Send(packet) => self.send(packet),
                Effect::ReadServed { by_lease: served } => by_lease = Some(served),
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

                Effect::Copy(work) => drop(self.channels.to_copier.push(work)),
                Effect::FetchEntries { leader, after } => self.fetch_entries(leader, after),
                Effect::Snapshot(work) => self.queue_snapshot_work(work),
                Effect::SnapshotFailed(fault, reason) => self.report_snapshot_failure(fault, &reason),
                Effect::SnapshotRecovered(fault) => {
                    self.warn(self.metrics.snapshot_faults.recovered(fault).to_owned());
                }

                Effect::ForwardChange { request, leader, changes } => {
                    self.forward_change(request, leader, changes);
                }
                Effect::ReserveGeneration(generation) => self.reserve_generation(generation),
                Effect::Stalled(thread, is_stalled) => self.publish_stall(thread, is_stalled),
                Effect::Successors(spares) => self.channels.verdicts.lock().successors = spares,
                Effect::Dead(dead) => {
                    for id in self.channels.verdicts.set_dead(dead) {
                        self.warn(format!(
                            "member {} has been dead for longer than dead-after",
                            self.name(id)
                        ));
                    }
                }
                Effect::Repaired(repair) => self.report_repair(repair),
                Effect::CompactingEarly(revision) => {
                    self.metrics.early_compactions.add(1);
                    self.warn(format!(
                        "compacting the history early for lack of space: changes up to revision {} can no longer be \
                         undone. A larger --quota-backend-bytes, or more memory or disk space, keeps more history",
                        revision.0
                    ));
                }
                Effect::SteppedDown => self.warn(
                    "stepping down as the leader: this member's heartbeats reach a quorum, but its entries do not"
                        .to_owned(),
                ),
                Effect::Complained(voter) => self.warn(format!(
                    "transferring leadership: the writes that member {} forwards do not reach this member",
                    self.name(voter)
                )),
                Effect::MovingLeader(to) => {
                    let to = self.name(to);
                    self.warn(format!("transferring leadership to {to}, which is in the leader-region"));
                }
            }
        }
        // The next turn reuses the allocation.
        self.output.effects = effects;
    }

    /// Queues a write for the log, and decides whether its purge frees disk space at once.
    fn write(&self, write: Write<Bytes>, wakeups: &mut Wakeups) {
        // The log normally keeps purged segments to reuse them. It frees them if a snapshot replaces the whole log, if
        // the disk is full, or if the host has asked for the space with a compaction.
        let frees_space = write
            .purge
            .is_some_and(|purge| !purge.keep_suffix || self.is_disk_full || self.host.is_compacting());
        let job = if frees_space { LogJob::Compact(write) } else { LogJob::Write(write) };
        if let Ok(wakeup) = self.channels.to_log.push_quietly(job) {
            wakeups.add(wakeup);
        }
    }

    /// Queues work for the apply thread.
    fn apply(&self, work: ApplyWork, wakeups: &mut Wakeups) {
        if let Ok(wakeup) = self.channels.to_applier.push_quietly(work) {
            wakeups.add(wakeup);
        }
    }

    /// Queues a packet for its peer.
    fn send(&mut self, packet: Packet) {
        if let Packet::Raft { envelope, .. } = &packet
            && let Message::Heartbeat { .. } = envelope.message
        {
            self.measure_heartbeat(envelope.to);
        }
        self.channels.peers.send(packet);
    }

    /// Starts timing the round trip of a heartbeat, and counts the heartbeat if it leaves late.
    fn measure_heartbeat(&mut self, to: NodeId) {
        let term = self.status.term;
        let now = Instant::now();
        self.heartbeats.entry(to).or_insert(now);

        // As in etcd, a heartbeat is late after two intervals. A gap between two terms is no delay, because this member
        // did not lead throughout.
        let previous = self.last_heartbeat.replace((term, now));
        if let Some((previous_term, sent_at)) = previous
            && previous_term == term
            && now - sent_at > 2 * self.channels.heartbeat
        {
            self.metrics.activity.late_heartbeats.add(1);
        }
    }

    /// Passes work on snapshot files to the snapshot worker.
    fn queue_snapshot_work(&mut self, work: SnapshotWork) {
        let job = match work {
            SnapshotWork::Send(envelope) => {
                // The worker pushes the chunk to the peer's queue itself. The bulk lane keeps it from delaying
                // heartbeats.
                let to_peer = self.channels.peers.queue(envelope.to, Lane::Bulk).clone();
                SnapshotJob::Send(envelope, to_peer)
            }
            SnapshotWork::Stage(stage, chunk) => SnapshotJob::Stage(stage, chunk),
            SnapshotWork::Install(snapshot) => SnapshotJob::Install(snapshot),
            SnapshotWork::RemoveBefore(last) => SnapshotJob::RemoveBefore(last),
        };
        drop(self.channels.to_snapshots.push(job));
    }

    /// Warns of a failed snapshot, and makes space for the next attempt.
    fn report_snapshot_failure(&self, fault: SnapshotFault, reason: &str) {
        // A snapshot that cannot be stored usually lacks disk space, and the log may have some to give up.
        if matches!(fault, SnapshotFault::Write | SnapshotFault::Receive) {
            drop(self.channels.to_log.push(LogJob::Release));
        }
        self.warn(self.metrics.snapshot_faults.failed(fault, reason));
    }

    /// Fetches the entries after `after` from the leader's archive. The host gets them as [`Input::Fetched`].
    fn fetch_entries(&mut self, leader: NodeId, after: Index) {
        let (responder, response) = answer();
        let call = FetchCall { donor: leader, fetch: Fetch::Entries(after), responder };
        drop(self.channels.fetches_to_transport.push(call));

        let metrics = Arc::clone(&self.metrics);
        self.outstanding.spawn(async move {
            let fetched = match response.await {
                // A response may hold a whole segment, and decoding that would stall the event loop.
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

    /// Sends a membership change to the leader. The host gets the outcome as [`Input::ChangeAnswered`].
    fn forward_change(&mut self, request: RequestId, leader: NodeId, changes: Vec<MemberChange>) {
        let (responder, outcome) = answer();
        let change = ForwardedChange { leader, changes, responder };
        let is_sent = self.channels.changes_to_transport.push(change).is_ok();
        // Without an answer, a change that was sent may have taken effect. One that never left this member has not.
        let failure = if is_sent {
            Failure::Unknown
        } else {
            Failure::Refused(Refusal::NotLeader { hint: Some(leader) })
        };
        self.outstanding.spawn(async move {
            Some(Input::ChangeAnswered(request, outcome.await.unwrap_or(Err(failure))))
        });
    }

    /// Asks the admission thread to reserve a generation. The host hears of it only if that succeeds.
    fn reserve_generation(&mut self, generation: u64) {
        let (responder, reserved) = answer();
        drop(self.channels.to_admission.push(admission::Command::Reserve(generation, responder)));
        self.outstanding.spawn(async { reserved.await.ok().map(|()| Input::GenerationReserved) });
    }

    /// Publishes that a worker thread has stalled, or has recovered.
    fn publish_stall(&mut self, thread: Thread, is_stalled: bool) {
        self.stalls.retain(|Stall(stalled)| *stalled != thread);
        if is_stalled {
            self.stalls.push(Stall(thread));
        }
        self.stalls_version += 1;
        self.channels.publish_stalls.publish(self.stalls_version, self.stalls.clone());
    }

    /// Publishes the voters' lag and the blocked links, and warns of each link that has become blocked.
    pub(super) fn publish_peer_progress(&self) {
        let mut progress = self.metrics.peer_progress.lock();
        progress.lags.clear();
        progress.lags.extend(self.host.lags());

        let before = take(&mut progress.blocked);
        for peer in self.host.blocked_peers() {
            let since = before.get(&peer).copied().unwrap_or_else(|| {
                self.warn(format!(
                    "member {} answers, but no entries or writes get through to it, even on new connections. Large \
                     packets are probably lost: check that both machines and the network between them agree on the MTU",
                    self.name(peer)
                ));
                Instant::now().into_std()
            });
            progress.blocked.insert(peer, since);
        }
    }

    /// Counts and logs that the leader has replaced a dead voter, or evicted a dead learner.
    fn report_repair(&self, Repair { dead, spare }: Repair) {
        let dead = self.name(dead);
        if let Some(spare) = spare {
            let spare = self.name(spare);
            self.metrics.replacements.add(1);
            self.warn(format!("replaced dead voter {dead} by spare {spare}"));
        } else {
            self.metrics.evictions.add(1);
            self.warn(format!("evicted dead learner {dead}"));
        }
    }

    fn warn(&self, line: String) {
        self.channels.process.report(Event::Warning(line));
    }

    /// How a warning names a member: by its id, and by its name if it has announced one.
    fn name(&self, id: NodeId) -> String {
        let name = self.channels.roster.latest().value.note(id).map(|note| note.name).unwrap_or_default();
        if name.is_empty() { format!("{id:x}") } else { format!("{} ({id:x})", name.escape_debug()) }
    }
}
