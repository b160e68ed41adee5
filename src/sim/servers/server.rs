//! One simulated server: a data directory, and the process that runs a host on it.
//!
//! This is the counterpart of `node::group`. Each [`Worker`] stands for a thread, and works only when told to. A server
//! knows no other server, so both the simulation and an actor of a model can run it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::time::Duration;

use super::applier::{Applier, End, SnapshotJob};
use super::copier::{self, Channels, CopyMessage, EntriesCall, Piece, StoreCopy};
use super::engine::{Content, Engine, IN_MEMORY, RowKey, content};
use super::obligations::Alert;
use super::properties::{Property, Violation};
use super::repairs::Observer;
use super::segments::Segments;
use super::snapshots::SnapshotFaults;
use super::stores::{Flusher, Stores};
use super::{Audit, Release, Settings, Situation};
use crate::core::apply::{ApplyLoop, Flushable};
use crate::core::auth::WatchGuard;
use crate::core::checkpoint::copy::{Fetch, Image};
use crate::core::host::admission::{Admission, Identity, Incarnation, LogPosition, Record};
use crate::core::host::turn::Waiters;
use crate::core::host::{
    ApplyWork, CopyWork, Effect, Fetched, Host, Input, Output, Packet, ReplicaInput, Request, Rules,
    SavedTimers, SnapshotWork, Ticket,
};
use crate::core::machine::watch::{Message, Watchers};
use crate::core::raft::{Bytes, Configuration, Durable, EntryId, NodeId, Raft};
use crate::core::replica::Replica;
use crate::core::requests::quota::Quota;
use crate::core::storage::conversion::Conversion;
use crate::core::storage::copier::Copier;
use crate::core::{kv, state_machine};
use crate::sim::cluster::disk::{Disk, FaithfulDisk};

/// A thread of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Worker {
    /// Syncs the log.
    Log,
    /// Applies entries and loads snapshots.
    Apply,
    /// Works on snapshot files.
    Snapshots,
    /// Makes a generation durable.
    Admission,
    /// Delivers events to watchers.
    Watch,
    /// Writes changes to the store on disk.
    Flush,
    /// Copies the leader's store, or fetches its purged entries.
    Copy,
}

impl Worker {
    /// All workers.
    pub const ALL: [Worker; 7] = [
        Worker::Log,
        Worker::Apply,
        Worker::Snapshots,
        Worker::Admission,
        Worker::Watch,
        Worker::Flush,
        Worker::Copy,
    ];
}

/// What survives a crash.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Directory {
    pub(super) disk: Disk<Bytes>,
    pub(super) stores: Stores,
    pub(super) segments: Option<Segments>,
    pub(super) record: Record,
    pub(super) positions: BTreeMap<NodeId, LogPosition>,
    pub(super) timers: SavedTimers,
    /// The last applied entry, up to which a start replays the log.
    pub(super) applied: EntryId,
    /// How often the member has run from this directory.
    pub(super) runs: u64,
}

impl Directory {
    /// A member's directories differ in their `number`.
    pub(super) fn new(id: NodeId, number: u64, log: Durable<Bytes>) -> Directory {
        Directory {
            disk: Disk::new(log),
            stores: Stores::default(),
            segments: None,
            record: Record::new(Identity { cluster: 1, member: id }, number),
            positions: BTreeMap::new(),
            timers: SavedTimers::default(),
            applied: EntryId::ZERO,
            runs: 0,
        }
    }

    /// Adds the oldest unsynced writes to the segments, before they become durable.
    pub(super) fn fill_segments(&mut self, count: usize) {
        if let Some(segments) = &mut self.segments {
            self.disk.unsynced().take(count).for_each(|write| segments.append(write));
        }
    }
}

/// What a crash loses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Process<E, H, M: state_machine::Rules> {
    pub(super) host: Host<Raft, H>,
    /// The replica that replays the recording, if there is one.
    pub(super) replay: Option<Box<Replica<Bytes, kv::Response, Raft>>>,
    /// The clients whose requests came together in a turn.
    pub(super) waiters: Waiters<Ticket>,
    pub(super) admission: Admission<H>,
    pub(super) incarnation: Incarnation,
    /// The position of the log at the start.
    pub(super) position: LogPosition,
    pub(super) clock: Duration,
    pub(super) apply: ApplyLoop<Engine<E>, M>,
    /// The view of a member on disk, whose engine runs ahead while a batch waits for a flush.
    pub(super) published: Option<Engine<E>>,
    pub(super) flush_bytes: u64,
    pub(super) works_per_batch: usize,
    pub(super) awaits_flush: bool,
    pub(super) flusher: Option<Flusher>,
    pub(super) image: Option<Image<Content>>,
    pub(super) copier: Copier<RowKey, StoreCopy>,
    pub(super) copy_channels: Channels,
    pub(super) conversion: Conversion,
    /// The quota, without what the other members advertise.
    pub(super) quota: Quota,
    /// The puts that wait for a compaction, each with its deadline.
    pub(super) over_quota: Vec<(Ticket, Request, Duration)>,
    pub(super) fetch: Option<EntriesCall>,
    pub(super) watchers: Watchers<M::Machine>,
    pub(super) guard: WatchGuard<M::Auth>,
    pub(super) has_watch_work: bool,
    pub(super) apply_work: VecDeque<ApplyWork>,
    pub(super) snapshots: VecDeque<SnapshotJob>,
    pub(super) reservation: Option<u64>,
    pub(super) is_disk_full: bool,
    /// The workers that have had work and done none since the clock last advanced.
    pub(super) waiting: BTreeSet<Worker>,
    pub(super) snapshot_faults: SnapshotFaults,
    pub(super) alerts: BTreeSet<Alert>,
    /// Each peer that has a connection to this process, with the run of the peer that opened it.
    pub(super) connections: BTreeSet<(NodeId, u64)>,
    /// For the checks: when each peer was last heard, and the highest position that it has shown this process.
    pub(super) seen: BTreeMap<NodeId, (Duration, LogPosition)>,
    pub(super) observer: Observer,
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Process<E, H, M> {
    /// Steps the host, and returns its effects.
    pub(super) fn step(&mut self, input: Input) -> Result<Vec<Effect>, Violation> {
        let mut output = Output { journal: self.replay.as_ref().map(|_| Vec::new()), ..Output::default() };
        let cause = self.cause(&input);
        self.host.step_into(self.clock, input, &mut output);
        self.check_obligations(&cause, &output.effects)?;
        self.check_recording(output)
    }

    /// Replays the recorded steps of an output, and returns its effects.
    pub(super) fn check_recording(&mut self, output: Output) -> Result<Vec<Effect>, Violation> {
        for (input, recorded) in output.journal.into_iter().flatten() {
            let replayed = self.replay.as_mut().map(|replica| replica.step(input));
            Property::RecordingReplays
                .require(replayed == recorded, || format!("{recorded:?} is replayed as {replayed:?}"))?;
        }
        Ok(output.effects)
    }

    /// The load of a copy waits until the copier has handed it over.
    fn can_take_apply_work(&self) -> bool {
        let awaits_copy = matches!(self.apply_work.front(), Some(ApplyWork::Load(_)))
            && self.copy_channels.orders.contains(&CopyWork::Accepted);
        !self.awaits_flush && !awaits_copy && !self.apply_work.is_empty()
    }

    /// The state that readers see.
    pub(super) fn view(&self) -> &Engine<E> {
        self.published.as_ref().unwrap_or(self.apply.machine().engine())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Server<E, H, M: state_machine::Rules> {
    pub(super) directory: Directory,
    /// The release of the latest start.
    pub(super) release: Release,
    /// An operator's copy of the directory.
    pub(super) copy: Option<Directory>,
    /// For the checks: the latest run of each peer that has had a connection to this server.
    pub(super) met: BTreeMap<NodeId, u64>,
    pub(super) process: Option<Process<E, H, M>>,
}

/// What a worker has produced.
#[derive(Default)]
pub(super) struct Worked {
    /// The reports for the host.
    pub(super) inputs: Vec<Input>,
    pub(super) packet: Option<Packet>,
    /// A message for the donor of a copy.
    pub(super) fetch: Option<(NodeId, CopyMessage)>,
    pub(super) messages: Vec<Message>,
    /// Whether the process ends, because its release cannot read what it was to apply.
    pub(super) is_fatal: bool,
}

impl Worked {
    fn reporting(input: Input) -> Worked {
        Worked { inputs: Vec::from([input]), ..Worked::default() }
    }
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Server<E, H, M> {
    /// A server that has never run. An initial member has the log of a cluster that member 1 leads.
    pub(super) fn new(id: NodeId, settings: &Settings, release: Release) -> Self {
        let genesis = Durable::genesis(NodeId(1), Configuration::of_voters(settings.initial_members()));
        let mut directory =
            Directory::new(id, 1, if id.0 <= settings.members { genesis } else { Durable::empty() });
        directory.segments = settings.writes_per_segment.map(|count| Segments::new(count, u64::MAX));
        Server { directory, release, copy: None, met: BTreeMap::new(), process: None }
    }

    /// Prepares for a handshake of `peer`. The checks forget the same peers as the admission.
    pub(super) fn make_room_for(&mut self, peer: NodeId) {
        let Some(Process { admission, apply, .. }) = &mut self.process else { return };
        let roster = apply.roster();
        admission.make_room_for(peer, roster);
        self.met.retain(|id, _| admission.record().others.contains_key(id) || !roster.has_lost(*id));
    }

    /// Samples the workers for the host's watchdog. A stuck flush counts as a stuck snapshot worker.
    pub(super) fn sample(&mut self) -> Input {
        let awaits_flush = self.process.as_ref().is_some_and(|process| process.awaits_flush);
        let workers = [Worker::Log, Worker::Apply, Worker::Snapshots, Worker::Flush];
        // An apply loop that waits for a flush has no work that it could do, but is busy all the same.
        let is_busy = |worker: &Worker| match worker {
            Worker::Apply if awaits_flush => true,
            _ => self.has_work(*worker),
        };
        let busy = workers.into_iter().filter(is_busy).collect();

        // A worker is stuck if it was busy at the previous sample, and has done nothing since.
        let waiting = self.process.as_mut().map(|process| core::mem::replace(&mut process.waiting, busy));
        let [log, apply, snapshots, flush] =
            workers.map(|worker| waiting.as_ref().is_some_and(|waiting| waiting.contains(&worker)));
        Input::Stuck([log, apply, snapshots || flush])
    }

    /// Returns whether the member runs on disk.
    pub(super) fn renew_base(&mut self) -> bool {
        let flusher = self.process.as_mut().and_then(|process| process.flusher.as_mut());
        flusher.map(|flusher| flusher.renew_base(&mut self.directory.stores)).is_some()
    }

    /// Gives an effect of the host to the worker that it is for. Returns any other effect.
    pub(super) fn queue(&mut self, effect: Effect) -> Option<Effect> {
        let process = self.process.as_mut().expect("only a running member has effects");
        match effect {
            Effect::Write(write) => self.directory.disk.write::<FaithfulDisk>(write),
            Effect::Apply(work) => process.apply_work.push_back(work),
            Effect::Snapshot(work) => process.snapshots.push_back(SnapshotJob::Host(work)),
            Effect::Copy(work) => process.copy_channels.orders.push(work),
            Effect::FetchEntries { leader, after } => {
                process.fetch = Some(EntriesCall { leader, after, fails_at: None })
            }
            Effect::ReserveGeneration(generation) => process.reservation = Some(generation),
            other => return Some(other),
        }
        None
    }

    /// Takes a message of a copy. Returns an input for the host, and the answer to the sender.
    pub(super) fn take_copy_message(
        &mut self,
        from: NodeId,
        message: CopyMessage,
        settings: &Settings,
        audit: &mut impl Audit,
    ) -> (Option<Input>, Option<CopyMessage>) {
        let Directory { stores, segments, runs, .. } = &mut self.directory;
        let process = self.process.as_mut().expect("it runs");
        match message {
            // Only members of the configuration are served.
            CopyMessage::Fetch(..) | CopyMessage::FetchEntries(_)
                if !process.host.replica().node().configuration().contains(from) =>
            {
                (None, None)
            }
            // The host is asked for the checkpoint. The recipient gets an empty answer, and calls again after a pause.
            CopyMessage::Fetch(call, Fetch::Checkpoint(least)) => {
                (Some(Input::CheckpointWanted(least)), Some(CopyMessage::Piece(call, None)))
            }
            CopyMessage::Fetch(call, Fetch::After(cursor)) => {
                let rows_max = settings.rows_per_piece;
                let piece = match (&mut process.flusher, &process.image) {
                    (Some(Flusher { donor, .. }), _) => Piece::of(
                        donor.answer(from, cursor),
                        &stores.get(donor.latest().lineage).content,
                        rows_max,
                    ),
                    (None, Some(image)) => Piece::of(image.answer(from, cursor), &image.state, rows_max),
                    (None, None) => None,
                };
                (None, Some(CopyMessage::Piece(call, piece)))
            }
            CopyMessage::FetchEntries(after) => {
                let fetched = segments.as_ref().map_or(Fetched::Missing, |it| it.entries_after(after));
                (None, Some(CopyMessage::Entries(after, fetched)))
            }
            CopyMessage::Entries(after, fetched) => {
                // The host gets only the answer to the call that is open. Any other answer is late.
                let call = process.fetch.take_if(|call| (call.leader, call.after) == (from, after));
                match &fetched {
                    Fetched::Entries(entries) if entries.is_empty() => {}
                    Fetched::Entries(_) => audit.see(Situation::EntriesFetched),
                    Fetched::Missing | Fetched::Failed => audit.see(Situation::EntriesMissing),
                }
                (call.map(|_| Input::Fetched { leader: from, after, fetched }), None)
            }
            CopyMessage::Piece((run, call), piece) => {
                // The call numbers start over with each run, so an answer to an earlier run is dropped.
                if run == *runs {
                    process.copy_channels.take_piece(call, piece);
                }
                (None, None)
            }
        }
    }

    /// Whether `worker` has something to do now. A server that is down has no work.
    pub(super) fn has_work(&self, worker: Worker) -> bool {
        self.process.as_ref().is_some_and(|process| match worker {
            Worker::Log => self.directory.disk.pending() > 0,
            Worker::Apply => {
                let can_take_work = process.can_take_apply_work();
                let has_completed_flush =
                    process.flusher.as_ref().is_some_and(|flusher| !flusher.bases.is_empty());
                can_take_work || has_completed_flush
            }
            Worker::Snapshots => !process.snapshots.is_empty(),
            Worker::Admission => process.reservation.is_some(),
            Worker::Watch => process.has_watch_work,
            Worker::Flush => process.flusher.as_ref().is_some_and(|flusher| !flusher.queue.is_empty()),
            Worker::Copy => {
                process.copy_channels.has_work(process.clock)
                    || process.fetch.as_ref().is_some_and(|call| call.is_due(process.clock))
            }
        })
    }

    /// Lets a worker do its next piece of work. It must [have one](Server::has_work). `empty` is an empty engine.
    pub(super) fn work(
        &mut self,
        worker: Worker,
        empty: &Engine<E>,
        audit: &mut impl Audit,
    ) -> Result<Worked, Violation> {
        // The worker makes progress, so the next sample must not report it as stuck.
        self.process.as_mut().expect("it has work").waiting.remove(&worker);
        match worker {
            Worker::Log => Ok(self.sync_log()),
            Worker::Apply => self.apply(empty, audit),
            Worker::Snapshots => self.run_snapshot_job(),
            Worker::Admission => Ok(self.reserve_generation()),
            Worker::Watch => Ok(self.advance_watchers()),
            Worker::Flush => self.flush(empty, audit),
            Worker::Copy => Ok(self.copy_or_fetch(audit)),
        }
    }

    /// Makes all pending log writes durable.
    fn sync_log(&mut self) -> Worked {
        let process = self.process.as_ref().expect("it has work");
        if let Some(segments) = &mut self.directory.segments
            && let Some(budget_bytes) = process.host.archive_budget_bytes()
        {
            segments.set_budget(budget_bytes);
        }
        self.directory.fill_segments(usize::MAX);
        let count = self.directory.disk.sync::<FaithfulDisk>(usize::MAX);
        Worked::reporting(Input::Report(ReplicaInput::Persisted(count as u32)))
    }

    fn run_snapshot_job(&mut self) -> Result<Worked, Violation> {
        let process = self.process.as_mut().expect("it has work");
        let job = process.snapshots.pop_front().expect("it has work");
        // An image takes the place of a snapshot file, so it becomes obsolete with those files.
        if let SnapshotJob::Host(SnapshotWork::RemoveBefore(last)) = job {
            self.directory.stores.remove_images_before(last);
        }
        process.work_on_snapshots(&mut self.directory.disk, job)
    }

    /// Makes the requested generation durable.
    fn reserve_generation(&mut self) -> Worked {
        let process = self.process.as_mut().expect("it has work");
        let generation = process.reservation.take().expect("it has work");
        process.admission.reserve(generation);
        self.directory.record.clone_from(process.admission.record());
        Worked::reporting(Input::GenerationReserved)
    }

    /// Makes the next messages for the watchers, from the state that readers see.
    fn advance_watchers(&mut self) -> Worked {
        let process = self.process.as_mut().expect("it has work");
        let mut worked = Worked::default();
        let view = process.published.as_ref().unwrap_or(process.apply.machine().engine());
        let has_more = process.guard.advance(&mut process.watchers, view, &mut worked.messages);
        process.has_watch_work = has_more.expect(IN_MEMORY);
        worked
    }

    /// Makes the oldest flush durable. A checkpoint replaces a snapshot, so the audit checks it as one.
    fn flush(&mut self, empty: &Engine<E>, audit: &mut impl Audit) -> Result<Worked, Violation> {
        let process = self.process.as_mut().expect("it has work");
        let id = process.host.replica().node().id();
        let flusher = process.flusher.as_mut().expect("it has work");
        audit.see(Situation::Flush);
        if let Some(checkpoint) = flusher.work(&mut self.directory.stores)? {
            audit.see(Situation::Checkpoint);
            let last = checkpoint.head.position.applied.index;
            audit.snapshot(id, last, &content::<M>(&Engine::on_disk(empty, checkpoint, 0)))?;
        }
        Ok(Worked::default())
    }

    /// Advances the fetch of purged entries if it is due, and otherwise the copy of the leader's store.
    fn copy_or_fetch(&mut self, audit: &mut impl Audit) -> Worked {
        let Directory { stores, runs, .. } = &mut self.directory;
        let process = self.process.as_mut().expect("it has work");
        let now = process.clock;
        let output = if let Some(call) = process.fetch.take_if(|call| call.is_due(now)) {
            let (call, output) = call.work(now);
            process.fetch = call;
            Some(output)
        } else {
            let id = process.host.replica().node().id();
            let is_image = process.flusher.is_none();
            let is_full = process.snapshot_faults.writes_fail;
            let channels = &mut process.copy_channels;
            copier::Shell { id, now, channels, stores, is_image, is_full, audit }
                .work(&mut process.copier, *runs)
        };

        match output {
            Some(copier::Output::Fetch(donor, fetch)) => {
                Worked { fetch: Some((donor, fetch)), ..Worked::default() }
            }
            Some(copier::Output::Report(report)) => Worked::reporting(report),
            None => Worked::default(),
        }
    }

    /// Passes the completed flushes and the next items of work to the apply loop, and runs it.
    fn apply(&mut self, empty: &Engine<E>, audit: &mut impl Audit) -> Result<Worked, Violation> {
        let directory = &mut self.directory;
        let process = self.process.as_mut().expect("it has work");
        let mut worked = Worked::default();
        let bases = process.flusher.iter_mut().flat_map(|flusher| flusher.bases.drain(..));
        bases.for_each(|base| process.apply.flushed(base));
        // A loop that waits for a flush runs again for any base, and takes no new work.
        for _ in 0..process.works_per_batch {
            if process.can_take_apply_work() {
                process.apply.push(process.apply_work.pop_front().expect("there is work"));
            }
        }
        let ran = process.apply.run(&mut Applier {
            id: process.host.replica().node().id(),
            release: self.release,
            empty,
            disk: &directory.disk,
            stores: &mut directory.stores,
            applied: &mut directory.applied,
            flusher: &mut process.flusher,
            image: &mut process.image,
            copies: &mut process.copy_channels.accepted,
            conversion: &mut process.conversion,
            is_disk_full: process.is_disk_full,
            published: &mut process.published,
            snapshots: &mut process.snapshots,
            reports: &mut worked.inputs,
            flush_bytes: process.flush_bytes,
            needs_flush: false,
            audit,
            rules: PhantomData::<M>,
        });
        match ran {
            Ok(wait) => process.awaits_flush = wait.is_some(),
            Err(End::Violated(violation)) => return Err(violation),
            Err(End::Unreadable) => return Ok(Worked { is_fatal: true, ..worked }),
        }
        if process.awaits_flush {
            audit.see(Situation::FlushAwaited);
        }
        process.has_watch_work |= process.watchers.count() > 0;
        Ok(worked)
    }
}
