//! One simulated server: a data directory, and the process that runs a host on it.
//!
//! This is the counterpart of `node::group`. Each [`Worker`] stands for a thread, and works only when told to.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::checker::{Checker, Property, Violation};
use super::repairs::Observer;
use super::snapshots::SnapshotFaults;
use super::{Release, Situation};
use crate::apply::{ApplyLoop, Executor, Flushable};
use crate::cluster::disk::{Disk, FaithfulDisk};
use crate::codec::from_bytes;
use crate::codec::kv::ApplyError;
use crate::codec::packet::{open_snapshot_file, snapshot_file};
use crate::host::admission::{Admission, Incarnation, LogPosition, Record};
use crate::host::{ApplyWork, Host, Input, Packet, ReplicaInput, Rules, SavedTimers, SnapshotWork};
use crate::machine::watch::{Message, Watchers};
use crate::machine::{self, Command, Level, Meta, Snapshot, TableEngine};
use crate::raft::{Bytes, Configuration, Entry, EntryId, NodeId, Payload, Raft, SnapshotMeta};
use crate::state_machine::{Response, RuleSet, StateMachine};

/// The state machine of a simulated server, with the rules `M`.
pub(super) type Store<E, M> = StateMachine<E, RuleSet<M>>;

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
}

impl Worker {
    /// All workers.
    pub const ALL: [Worker; 5] =
        [Worker::Log, Worker::Apply, Worker::Snapshots, Worker::Admission, Worker::Watch];
}

/// What survives a crash.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Directory {
    pub(super) disk: Disk<Bytes>,
    pub(super) record: Record,
    pub(super) positions: BTreeMap<NodeId, LogPosition>,
    pub(super) timers: SavedTimers,
    /// The last applied entry, as far as the member remembers it.
    pub(super) applied: EntryId,
    /// How often the member has run from this directory. Only the checks use it.
    pub(super) runs: u64,
}

/// Work for [`Worker::Snapshots`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum SnapshotJob {
    Write(EntryId, Bytes),
    Host(SnapshotWork),
}

/// What a crash loses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Process<E, H, M: machine::Rules> {
    pub(super) host: Host<Raft, H>,
    pub(super) admission: Admission<H>,
    pub(super) incarnation: Incarnation,
    /// The position of the log at the start.
    pub(super) position: LogPosition,
    pub(super) clock: Duration,
    pub(super) apply: ApplyLoop<E, RuleSet<M>>,
    pub(super) watchers: Watchers<M>,
    pub(super) has_watch_work: bool,
    pub(super) apply_work: VecDeque<ApplyWork>,
    pub(super) snapshots: VecDeque<SnapshotJob>,
    pub(super) reservation: Option<u64>,
    pub(super) is_disk_full: bool,
    /// The workers that have had work and done none since the clock last advanced.
    pub(super) waiting: BTreeSet<Worker>,
    pub(super) snapshot_faults: SnapshotFaults,
    /// The peers' incarnations that have a connection to this process, by run.
    pub(super) connections: BTreeSet<(NodeId, u64)>,
    /// For the checks: when each peer was last heard, and the highest position that it has shown this process.
    pub(super) seen: BTreeMap<NodeId, (Duration, LogPosition)>,
    pub(super) observer: Observer,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Server<E, H, M: machine::Rules> {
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
    pub(super) inputs: Vec<Input>,
    pub(super) packet: Option<Packet>,
    pub(super) messages: Vec<Message>,
    /// Whether the process ends, because its release cannot read what it was to apply.
    pub(super) is_fatal: bool,
}

/// A copy of an empty engine, filled with the snapshot that ends at `last`.
pub(super) fn load<E: Flushable, M: machine::Rules>(
    empty: &E,
    disk: &Disk<Bytes>,
    id: NodeId,
    last: EntryId,
) -> Result<E, Violation> {
    let Some(file) = disk.snapshot(last) else {
        return Err(Property::SnapshotFiles.violated(format!("{id} needs snapshot {last}, which is gone")));
    };
    let (_, _, state) = open_snapshot_file(file).expect("simulated files are intact");
    let mut store = Store::<E, M>::open(empty.clone());
    store
        .restore(Snapshot::from_bytes(state).expect("simulated files are intact"))
        .expect("the engine is in memory");
    Ok(store.engine().clone())
}

pub(super) fn meta<E: TableEngine, M: machine::Rules>(store: &Store<E, M>) -> Meta {
    Meta::of(store.engine()).expect("the engine is in memory")
}

/// The command of an entry, if level 1 does not know it.
pub(super) fn level_2_command(entry: &Entry<Bytes>) -> Option<Command> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    from_bytes(bytes).ok().filter(|command| !matches!(command, Command::Store(_)))
}

/// Whether a store holds rows that its latest compaction has made obsolete.
pub(super) fn awaits_sweep<E: TableEngine + Clone, M: machine::Rules>(store: &Store<E, M>) -> bool {
    meta(store).compacted.is_some_and(|compacted| {
        let mut swept = Store::<E, M>::open(store.engine().clone());
        swept.sweep(compacted, 1).expect("the engine is in memory");
        swept.engine().usage() != store.engine().usage()
    })
}

/// A store's content in canonical bytes.
pub(super) fn content<E: TableEngine, M: machine::Rules>(store: &Store<E, M>) -> Vec<u8> {
    store.snapshot().expect("the engine is in memory")
}

impl<E: Flushable, H: Rules, M: machine::Rules> Server<E, H, M> {
    /// Prepares for a handshake of `peer`. The checks forget the same peers as the admission.
    pub(super) fn make_room_for(&mut self, peer: NodeId) {
        let Some(Process { admission, apply, .. }) = &mut self.process else { return };
        let roster = apply.roster();
        admission.make_room_for(peer, roster);
        self.met.retain(|id, _| admission.record().others.contains_key(id) || !roster.has_lost(*id));
    }

    /// Samples the workers for the host's watchdog.
    pub(super) fn sample(&mut self) -> Input {
        let workers = [Worker::Log, Worker::Apply, Worker::Snapshots];
        let busy = workers.into_iter().filter(|worker| self.has_work(*worker)).collect();
        let waiting = self.process.as_mut().map(|process| core::mem::replace(&mut process.waiting, busy));
        Input::Stuck(workers.map(|worker| waiting.as_ref().is_some_and(|waiting| waiting.contains(&worker))))
    }

    pub(super) fn has_work(&self, worker: Worker) -> bool {
        self.process.as_ref().is_some_and(|process| match worker {
            Worker::Log => self.directory.disk.pending() > 0,
            Worker::Apply => !process.apply_work.is_empty(),
            Worker::Snapshots => !process.snapshots.is_empty(),
            Worker::Admission => process.reservation.is_some(),
            Worker::Watch => process.has_watch_work,
        })
    }

    /// Lets a worker do its next piece of work. It must [have one](Server::has_work). `empty` is an empty engine.
    pub(super) fn work(
        &mut self,
        worker: Worker,
        empty: &E,
        checker: &mut Checker<M>,
    ) -> Result<Worked, Violation> {
        let Server { directory, release, process: Some(process), .. } = self else {
            unreachable!("it has work")
        };
        let (disk, mut worked) = (&mut directory.disk, Worked::default());
        process.waiting.remove(&worker);
        let report = match worker {
            Worker::Log => Some(ReplicaInput::Persisted(disk.sync::<FaithfulDisk>(usize::MAX) as u32)),
            Worker::Apply => {
                process.apply.push(process.apply_work.pop_front().expect("it has work"));
                let (id, snapshots) = (process.host.replica().node().id(), &mut process.snapshots);
                let (release, reports) = (*release, &mut worked.inputs);
                match process.apply.run(&mut Applier {
                    id,
                    release,
                    empty,
                    disk,
                    checker,
                    snapshots,
                    reports,
                }) {
                    Ok(wait) => assert_eq!(wait, None, "an engine in memory does not flush"),
                    Err(End::Violated(violation)) => return Err(violation),
                    Err(End::Unreadable) => return Ok(Worked { is_fatal: true, ..worked }),
                }
                process.has_watch_work |= process.watchers.count() > 0;
                directory.applied = process.apply.machine().applied();
                None
            }
            Worker::Snapshots => {
                let job = process.snapshots.pop_front().expect("it has work");
                worked = process.work_on_snapshots(disk, job)?;
                None
            }
            Worker::Admission => {
                process.admission.reserve(process.reservation.take().expect("it has work"));
                directory.record.clone_from(process.admission.record());
                worked.inputs.push(Input::GenerationReserved);
                None
            }
            Worker::Watch => {
                let has_more =
                    process.watchers.advance(process.apply.machine().engine(), &mut worked.messages);
                process.has_watch_work = has_more.expect("the engine is in memory");
                None
            }
        };
        worked.inputs.extend(report.map(Input::Report));
        Ok(worked)
    }
}

/// The executor of a simulated server's apply loop.
struct Applier<'a, E, M: machine::Rules> {
    id: NodeId,
    release: Release,
    empty: &'a E,
    disk: &'a Disk<Bytes>,
    checker: &'a mut Checker<M>,
    snapshots: &'a mut VecDeque<SnapshotJob>,
    reports: &'a mut Vec<Input>,
}

/// Why an apply loop ends.
enum End {
    Violated(Violation),
    /// The server's release cannot read the entry or the snapshot.
    Unreadable,
}

impl From<ApplyError> for End {
    fn from(error: ApplyError) -> End {
        End::Violated(Property::StateMachineSafety.violated(format!("a state machine failed: {error}")))
    }
}

impl<E, M: machine::Rules> Applier<'_, E, M> {
    fn meet_level_2(&mut self) -> Result<(), End> {
        self.checker.meet_level_2(self.id).map_err(End::Violated)?;
        if self.release == Release::Old {
            self.checker.seen.push(Situation::OldReleaseStopped);
            return Err(End::Unreadable);
        }
        Ok(())
    }
}

impl<E: Flushable, M: machine::Rules> Executor<E> for Applier<'_, E, M> {
    type Error = End;

    fn observe(
        &mut self,
        entry: &Entry<Bytes>,
        response: Option<&Response>,
        _: &E,
        configuration: &Configuration,
    ) -> Result<(), End> {
        if self.release != Release::Latest && level_2_command(entry).is_some() {
            self.meet_level_2()?;
        }
        self.checker.apply(self.id, (entry, configuration), response).map_err(End::Violated)
    }

    fn load(&mut self, snapshot: &SnapshotMeta) -> Result<E, End> {
        let engine = load::<E, M>(self.empty, self.disk, self.id, snapshot.last).map_err(End::Violated)?;
        if Meta::of(&engine).expect("the engine is in memory").level > self.release.max_level() {
            self.meet_level_2()?;
        }
        Ok(engine)
    }

    fn report(&mut self, reports: impl Iterator<Item = Input>) -> Result<(), End> {
        self.reports.extend(reports);
        let has_swept =
            self.reports.iter().any(|report| matches!(report, Input::Swept { is_complete: true }));
        self.checker.seen.extend(has_swept.then_some(Situation::Sweep));
        Ok(())
    }

    fn write_snapshot(&mut self, view: E, configuration: Configuration) -> Result<(), End> {
        let store = Store::<E, M>::open(view);
        let (last, state) = (store.applied(), content(&store));
        if meta(&store).level > Level::FIRST {
            self.checker.compare_snapshot(self.id, last.index, &state).map_err(End::Violated)?;
        }
        self.snapshots
            .push_back(SnapshotJob::Write(last, snapshot_file(last, &configuration, &state).into()));
        Ok(())
    }
}
