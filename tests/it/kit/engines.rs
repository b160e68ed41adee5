//! A state machine on each storage engine, and entries to apply to it.

use std::sync::atomic::{AtomicU32, Ordering};

use dkv::codec::to_bytes;
use dkv::kv;
use dkv::machine::{Command, Level, Machine, Response, TableEngine, members_digest};
use dkv::node::disk::Directory;
use dkv::node::disk::simulated::SimulatedDisk;
use dkv::node::{EngineKind, EngineOptions, SharedEngine, StoredEngine};
use dkv::raft::{Bytes, Entry, EntryId, Payload, Term};

use super::{Scratch, eventually};

/// The term of every entry.
pub(crate) const TERM: Term = Term(2);

/// With this cache, an engine flushes after a few entries.
pub(crate) const SMALL_CACHE_BYTES: u64 = 32 << 10;

/// The message for `expect` on an operation of a disk without faults.
pub(crate) const DISK_WORKS: &str = "the disk works";

/// The command that raises a state machine without members to feature level 2.
pub(crate) fn raise() -> Command {
    Command::Raise { level: Level::HISTORY, digest: members_digest(&kv::Members::default()) }
}

/// Like [`raise`], for feature level 3.
pub(crate) fn raise_to_3() -> Command {
    Command::Raise { level: Level::QUEUES, digest: members_digest(&kv::Members::default()) }
}

/// Applies a command as the next entry.
pub(crate) fn apply(machine: &mut Machine<impl TableEngine>, command: &Command) -> Response {
    let id = EntryId::new(TERM, machine.applied().index.next());
    machine.apply(id, &to_bytes(command).into()).expect("the command is valid")
}

pub(crate) fn options(kind: EngineKind, cache_bytes: u64) -> EngineOptions {
    let mut options = EngineOptions::new(kind);
    options.cache_bytes = cache_bytes;
    options
}

/// A new directory for a store.
pub(crate) fn scratch() -> Scratch {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    Scratch::new(&format!("engine-{}", NUMBER.fetch_add(1, Ordering::Relaxed)))
}

/// The encoded snapshot of a view.
pub(crate) fn content(view: &SharedEngine) -> Result<Vec<u8>, kv::EngineError> {
    Machine::<SharedEngine>::open(view.clone()).snapshot()
}

/// Locks a directory that was just closed. A process that another test is starting may still hold the inherited lock.
fn take(scratch: &Scratch) -> std::io::Result<Directory> {
    eventually("the directory's lock", || match Directory::take(scratch.path()) {
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => None,
        taken => Some(taken),
    })
}

/// The disk that holds a store.
pub(crate) enum StoreDisk {
    Simulated(SimulatedDisk),
    Real(Scratch),
}

impl StoreDisk {
    pub(crate) fn open(&self, options: EngineOptions) -> std::io::Result<StoredEngine> {
        match self {
            StoreDisk::Simulated(disk) => StoredEngine::open(disk.clone(), options),
            StoreDisk::Real(scratch) => StoredEngine::open(take(scratch)?, options),
        }
    }
}

/// A state machine on an engine of any kind, and its log.
pub(crate) struct Stored {
    pub(crate) machine: Machine<StoredEngine>,
    pub(crate) log: Vec<Entry<Bytes>>,
    pub(crate) options: EngineOptions,
    pub(crate) place: StoreDisk,
}

impl Stored {
    /// Only fjall needs a real directory.
    pub(crate) fn new(kind: EngineKind, cache_bytes: u64) -> Stored {
        let place = match kind {
            EngineKind::Fjall => StoreDisk::Real(scratch()),
            _ => StoreDisk::Simulated(SimulatedDisk::new()),
        };
        Stored::at(place, options(kind, cache_bytes)).expect(DISK_WORKS)
    }

    pub(crate) fn at(place: StoreDisk, options: EngineOptions) -> std::io::Result<Stored> {
        Ok(Stored { machine: Machine::open(place.open(options)?), log: Vec::new(), options, place })
    }

    /// Applies the next entry.
    pub(crate) fn apply_payload(&mut self, payload: Payload<Bytes>) -> Option<Response> {
        let entry = Entry { id: EntryId::new(TERM, self.machine.applied().index.next()), payload };
        let response = self.machine.apply_entry(&entry).expect(DISK_WORKS);
        self.log.push(entry);
        response
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Response {
        self.apply_payload(Payload::Command(to_bytes(command).into())).expect("a command has a response")
    }

    pub(crate) fn flush(&mut self) {
        self.machine.engine_mut().flush().expect(DISK_WORKS);
    }

    /// Replaces the content, durably.
    pub(crate) fn restore(&mut self, snapshot: dkv::machine::Snapshot) {
        self.machine.restore(snapshot).expect(DISK_WORKS);
        self.flush();
    }

    /// Loses what is not flushed, opens the store again, and replays the log from there. No view may be left.
    pub(crate) fn reopen(&mut self) {
        let durable = kv::Engine::durable_applied(self.machine.engine());
        self.machine = Stored::new(EngineKind::Memory, 0).machine;
        self.machine = Machine::open(self.place.open(self.options).expect(DISK_WORKS));
        assert_eq!(self.machine.applied(), durable);
        for entry in &self.log[durable.index.0 as usize..] {
            self.machine.apply_entry(entry).expect(DISK_WORKS);
        }
    }

    pub(crate) fn view(&self) -> SharedEngine {
        kv::Engine::view(self.machine.engine())
    }
}
