//! One simulated server: a data directory, and the process that runs a host on it.
//!
//! This is the counterpart of `node::group`. Each [`Worker`] stands for a thread, and works only when told to.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::checker::{Checked, Checker, Property, Violation};
use super::repairs::Observer;
use super::snapshots::SnapshotFaults;
use super::{Release, Situation};
use crate::cluster::disk::{Disk, FaithfulDisk};
use crate::codec::from_bytes;
use crate::codec::packet::{open_snapshot_file, snapshot_file};
use crate::host::admission::{Admission, Incarnation, LogPosition, Record};
use crate::host::metadata::Roster;
use crate::host::{ApplyWork, Host, Input, Packet, ReplicaInput, Rules, SavedTimers, SnapshotWork};
use crate::machine::watch::{Message, Watchers};
use crate::machine::{self, Command, Level, Machine, Meta, Snapshot, TableEngine};
use crate::raft::{Bytes, Entry, EntryId, Index, NodeId, Payload, Raft};

/// How many changes one step of the sweep removes. It is small, so that members are often in the middle of one.
const SWEEP_CHANGES: usize = 2;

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
pub(super) struct Process<E, H, M> {
    pub(super) host: Host<Raft, H>,
    pub(super) admission: Admission<H>,
    pub(super) incarnation: Incarnation,
    /// The position of the log at the start.
    pub(super) position: LogPosition,
    pub(super) clock: Duration,
    pub(super) store: Machine<E, M>,
    pub(super) roster: Roster,
    pub(super) watchers: Watchers<M>,
    pub(super) has_watch_work: bool,
    pub(super) apply: VecDeque<ApplyWork>,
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
pub(super) struct Server<E, H, M> {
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

/// Replaces a store's content by the snapshot that ends at `last`.
pub(super) fn load<E: TableEngine, M: machine::Rules>(
    store: &mut Machine<E, M>,
    disk: &Disk<Bytes>,
    id: NodeId,
    last: EntryId,
) -> Checked {
    let Some(file) = disk.snapshot(last) else {
        return Err(Property::SnapshotFiles.violated(format!("{id} needs snapshot {last}, which is gone")));
    };
    let (_, _, state) = open_snapshot_file(file).expect("simulated files are intact");
    store
        .restore(Snapshot::from_bytes(state).expect("simulated files are intact"))
        .expect("the engine is in memory");
    Ok(())
}

pub(super) fn meta<E: TableEngine, M: machine::Rules>(store: &Machine<E, M>) -> Meta {
    Meta::of(store.engine()).expect("the engine is in memory")
}

/// The command of an entry, if level 1 does not know it.
pub(super) fn level_2_command(entry: &Entry<Bytes>) -> Option<Command> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    from_bytes(bytes).ok().filter(|command| !matches!(command, Command::Store(_)))
}

/// Whether a store holds rows that its latest compaction has made obsolete.
pub(super) fn awaits_sweep<E: TableEngine + Clone, M: machine::Rules>(store: &Machine<E, M>) -> bool {
    meta(store).compacted.is_some_and(|compacted| {
        let mut swept = Machine::<E, M>::open(store.engine().clone());
        swept.sweep(compacted, 1).expect("the engine is in memory");
        swept.engine().usage() != store.engine().usage()
    })
}

/// A store's content in canonical bytes.
pub(super) fn content<E: TableEngine, M: machine::Rules>(store: &Machine<E, M>) -> Vec<u8> {
    store.snapshot().expect("the engine is in memory")
}

impl<E: TableEngine, H: Rules, M: machine::Rules> Server<E, H, M> {
    /// Prepares for a handshake of `peer`. The checks forget the same peers as the admission.
    pub(super) fn make_room_for(&mut self, peer: NodeId) {
        let Some(Process { admission, roster, .. }) = &mut self.process else { return };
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
            Worker::Apply => !process.apply.is_empty(),
            Worker::Snapshots => !process.snapshots.is_empty(),
            Worker::Admission => process.reservation.is_some(),
            Worker::Watch => process.has_watch_work,
        })
    }

    /// Lets a worker do its next piece of work. It must [have one](Server::has_work).
    pub(super) fn work(&mut self, worker: Worker, checker: &mut Checker<M>) -> Result<Worked, Violation> {
        let Server { directory, release, process: Some(process), .. } = self else {
            unreachable!("it has work")
        };
        let (disk, mut worked) = (&mut directory.disk, Worked::default());
        process.waiting.remove(&worker);
        let report = match worker {
            Worker::Log => Some(ReplicaInput::Persisted(disk.sync::<FaithfulDisk>(usize::MAX) as u32)),
            Worker::Apply => {
                let Some(inputs) = process.apply(disk, *release, checker)? else {
                    checker.seen.push(Situation::OldReleaseStopped);
                    return Ok(Worked { is_fatal: true, ..worked });
                };
                worked.inputs = inputs;
                process.has_watch_work |= process.watchers.count() > 0;
                directory.applied = process.store.applied();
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
                let has_more = process.watchers.advance(process.store.engine(), &mut worked.messages);
                process.has_watch_work = has_more.expect("the engine is in memory");
                None
            }
        };
        worked.inputs.extend(report.map(Input::Report));
        Ok(worked)
    }
}

impl<E: TableEngine, H: Rules, M: machine::Rules> Process<E, H, M> {
    /// Does the next piece of apply work. Returns its reports, or `None` if the release cannot read it.
    fn apply(
        &mut self,
        disk: &Disk<Bytes>,
        release: Release,
        checker: &mut Checker<M>,
    ) -> Result<Option<Vec<Input>>, Violation> {
        let (id, before) = (self.host.replica().node().id(), self.store.applied().index);
        let (mut responses, mut configuration, mut swept) = (Vec::new(), None, None);
        match self.apply.pop_front().expect("it has work") {
            ApplyWork::Load(snapshot) => {
                load(&mut self.store, disk, id, snapshot.last)?;
                if meta(&self.store).level > release.max_level() {
                    checker.meet_level_2(id)?;
                    if release == Release::Old {
                        return Ok(None);
                    }
                }
                configuration = Some(snapshot.configuration);
            }
            ApplyWork::Sweep(compacted) => {
                let is_complete =
                    self.store.sweep(compacted, SWEEP_CHANGES).expect("the engine is in memory");
                checker.seen.extend(is_complete.then_some(Situation::Sweep));
                swept = Some(Input::Swept { is_complete });
            }
            ApplyWork::Entries { entries, wants_responses, snapshot } => {
                for entry in entries {
                    if release != Release::Latest && level_2_command(&entry).is_some() {
                        checker.meet_level_2(id)?;
                        if release == Release::Old {
                            return Ok(None);
                        }
                    }
                    let response = self.store.apply_entry(&entry).expect("simulated commands are valid");
                    let current = configuration.as_deref().unwrap_or(&self.roster.configuration);
                    checker.apply(id, (&entry, current), response.as_ref())?;
                    responses
                        .extend(response.filter(|_| wants_responses).map(|response| (entry.id, response)));
                    if let Payload::Configuration(next) = entry.payload {
                        configuration = Some(next);
                    }
                }
                if let Some(members) = snapshot {
                    let (last, state) = (self.store.applied(), content(&self.store));
                    if meta(&self.store).level > Level::FIRST {
                        checker.compare_snapshot(id, last.index, &state)?;
                    }
                    let file = snapshot_file(last, &members, &state);
                    self.snapshots.push_back(SnapshotJob::Write(last, Bytes::from(file)));
                }
            }
        }
        let last: Index = self.store.applied().index;
        let has_new_roster = self.roster.update(configuration.as_deref(), self.store.engine().members());
        let roster = has_new_roster.then(|| Input::Roster(self.roster.clone()));
        let machine = self.store.take_report().expect("the engine is in memory").map(Input::Machine);
        let applied = (last > before).then_some(Input::Report(ReplicaInput::Applied { last, responses }));
        Ok(Some([roster, machine, applied, swept].into_iter().flatten().collect()))
    }
}
