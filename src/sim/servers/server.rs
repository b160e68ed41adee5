//! One simulated server: a data directory, and the process that runs a host on it.
//!
//! This is the counterpart of `node::group`. Each [`Worker`] stands for a thread, and works only when told to.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::checker::{Checked, Checker, Property, Violation};
use super::snapshots::SnapshotFaults;
use crate::cluster::disk::{Disk, FaithfulDisk};
use crate::codec::packet::{open_snapshot_file, snapshot_file};
use crate::host::admission::{Admission, Incarnation, LogPosition, Record};
use crate::host::metadata::Roster;
use crate::host::{ApplyWork, Host, Input, Packet, ReplicaInput, Rules, SnapshotWork};
use crate::machine::{Machine, Snapshot, TableEngine};
use crate::raft::{Bytes, EntryId, Index, NodeId, Payload, Raft};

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
}

impl Worker {
    /// All workers.
    pub const ALL: [Worker; 4] = [Worker::Log, Worker::Apply, Worker::Snapshots, Worker::Admission];
}

/// What survives a crash.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Directory {
    pub(super) disk: Disk<Bytes>,
    pub(super) record: Record,
    pub(super) positions: BTreeMap<NodeId, LogPosition>,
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
pub(super) struct Process<E, H> {
    pub(super) host: Host<Raft, H>,
    pub(super) admission: Admission<H>,
    pub(super) incarnation: Incarnation,
    /// The position of the log at the start.
    pub(super) position: LogPosition,
    pub(super) clock: Duration,
    pub(super) store: Machine<E>,
    pub(super) roster: Roster,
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
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Server<E, H> {
    pub(super) directory: Directory,
    /// An operator's copy of the directory.
    pub(super) copy: Option<Directory>,
    /// For the checks: the latest run of each peer that has had a connection to this server.
    pub(super) met: BTreeMap<NodeId, u64>,
    pub(super) process: Option<Process<E, H>>,
}

/// What a worker has produced.
#[derive(Default)]
pub(super) struct Worked {
    pub(super) inputs: Vec<Input>,
    pub(super) packet: Option<Packet>,
}

/// Replaces a store's content by the snapshot that ends at `last`.
pub(super) fn load<E: TableEngine>(
    store: &mut Machine<E>,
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

/// A store's content in canonical bytes.
pub(super) fn content<E: TableEngine>(store: &Machine<E>) -> Vec<u8> {
    store.snapshot().expect("the engine is in memory")
}

impl<E: TableEngine, H: Rules> Server<E, H> {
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
        })
    }

    /// Lets a worker do its next piece of work. It must [have one](Server::has_work).
    pub(super) fn work(&mut self, worker: Worker, checker: &mut Checker) -> Result<Worked, Violation> {
        let Server { directory, process: Some(process), .. } = self else { unreachable!("it has work") };
        let (disk, mut worked) = (&mut directory.disk, Worked::default());
        process.waiting.remove(&worker);
        let report = match worker {
            Worker::Log => Some(ReplicaInput::Persisted(disk.sync::<FaithfulDisk>(usize::MAX) as u32)),
            Worker::Apply => {
                worked.inputs = process.apply(disk, checker)?;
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
        };
        worked.inputs.extend(report.map(Input::Report));
        Ok(worked)
    }
}

impl<E: TableEngine, H: Rules> Process<E, H> {
    /// Does the next piece of apply work. Returns its reports.
    fn apply(&mut self, disk: &Disk<Bytes>, checker: &mut Checker) -> Result<Vec<Input>, Violation> {
        let (id, before) = (self.host.replica().node().id(), self.store.applied().index);
        let (mut responses, mut configuration, mut swept) = (Vec::new(), None, None);
        match self.apply.pop_front().expect("it has work") {
            ApplyWork::Load(snapshot) => {
                load(&mut self.store, disk, id, snapshot.last)?;
                configuration = Some(snapshot.configuration);
            }
            ApplyWork::Sweep(compacted) => {
                let is_complete =
                    self.store.sweep(compacted, SWEEP_CHANGES).expect("the engine is in memory");
                swept = Some(Input::Swept { is_complete });
            }
            ApplyWork::Entries { entries, wants_responses, snapshot } => {
                for entry in entries {
                    let response = self.store.apply_entry(&entry).expect("simulated commands are valid");
                    checker.apply(id, &entry, response.as_ref())?;
                    responses
                        .extend(response.filter(|_| wants_responses).map(|response| (entry.id, response)));
                    if let Payload::Configuration(next) = entry.payload {
                        configuration = Some(next);
                    }
                }
                if let Some(members) = snapshot {
                    let last = self.store.applied();
                    let file = snapshot_file(last, &members, &content(&self.store));
                    self.snapshots.push_back(SnapshotJob::Write(last, Bytes::from(file)));
                }
            }
        }
        let last: Index = self.store.applied().index;
        let has_new_roster = self.roster.update(configuration.as_deref(), self.store.engine().members());
        let roster = has_new_roster.then(|| Input::Roster(self.roster.clone()));
        let machine = self.store.take_report().expect("the engine is in memory").map(Input::Machine);
        let applied = (last > before).then_some(Input::Report(ReplicaInput::Applied { last, responses }));
        Ok([roster, machine, applied, swept].into_iter().flatten().collect())
    }
}
