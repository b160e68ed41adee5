//! The storage engines: equal behaviour, crashes, damage, and servers that run on them.
//!
//! [`machine`](crate::machine) runs its random logs on every engine too.

mod conformance;
mod crashes;
mod damage;
mod exams;
mod processes;
mod resources;
mod running;
mod servers;
mod tombstones;
mod values;

use std::sync::atomic::{AtomicU32, Ordering};

use dkv::codec::to_bytes;
use dkv::kv::{self, Delete, KeyRange, Put};
use dkv::machine::{Command, Machine, Response};
use dkv::node::disk::simulated::SimulatedDisk;
use dkv::node::disk::{Directory, Disk, DiskFile};
use dkv::node::{EngineKind, EngineOptions, SharedEngine, StoredEngine};
use dkv::raft::{Bytes, Entry, EntryId, Payload};

use crate::directory::Scratch;
use crate::machine::TERM;
use crate::release::program::eventually;

const KINDS: [EngineKind; 3] = [EngineKind::Memory, EngineKind::Redb, EngineKind::Fjall];

/// With this cache, an engine flushes after a few entries.
pub(crate) const SMALL_CACHE_BYTES: u64 = 32 << 10;

pub(crate) const WORKS: &str = "the disk works";

fn options(kind: EngineKind, cache_bytes: u64) -> EngineOptions {
    let mut options = EngineOptions::new(kind);
    options.cache_bytes = cache_bytes;
    options
}

fn scratch() -> Scratch {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    Scratch::new(&format!("engine-{}", NUMBER.fetch_add(1, Ordering::Relaxed)))
}

fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> kv::Command {
    kv::Command::new(kv::Op::Put(Put::new(key, value)))
}

fn delete(keys: KeyRange) -> kv::Command {
    kv::Command::new(kv::Op::Del(Delete::new(keys)))
}

/// The encoded snapshot of a view.
pub(crate) fn content(view: &SharedEngine) -> Result<Vec<u8>, kv::EngineError> {
    Machine::<SharedEngine>::open(view.clone()).snapshot()
}

fn read_file(disk: &SimulatedDisk, name: &str) -> Vec<u8> {
    let file = disk.open(name).expect(WORKS);
    let mut bytes = vec![0; file.length_bytes().expect(WORKS) as usize];
    file.read_at(0, &mut bytes).expect(WORKS);
    bytes
}

/// Another disk with the same files.
fn duplicate(disk: &SimulatedDisk) -> SimulatedDisk {
    let copy = SimulatedDisk::new();
    for name in disk.names().expect(WORKS) {
        copy.create(&name).expect(WORKS);
        copy.damage(&name, |bytes| *bytes = read_file(disk, &name));
    }
    copy.sync_names().expect(WORKS);
    copy
}

/// The names that begin with `prefix`.
fn names(disk: &impl Disk, prefix: &str) -> Vec<String> {
    disk.names().expect(WORKS).into_iter().filter(|name| name.starts_with(prefix)).collect()
}

/// The name of the only store.
fn store_name(disk: &impl Disk) -> String {
    let [name] = names(disk, "store-").try_into().expect("there is one store");
    name
}

/// Locks a directory that was just closed. A process that another test is starting may still hold the inherited lock.
fn take(scratch: &Scratch) -> std::io::Result<Directory> {
    eventually("the directory's lock", || match Directory::take(&scratch.0) {
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => None,
        taken => Some(taken),
    })
}

enum Place {
    Simulated(SimulatedDisk),
    Real(Scratch),
}

impl Place {
    fn open(&self, options: EngineOptions) -> std::io::Result<StoredEngine> {
        match self {
            Place::Simulated(disk) => StoredEngine::open(disk.clone(), options),
            Place::Real(scratch) => StoredEngine::open(take(scratch)?, options),
        }
    }
}

/// A state machine on an engine of any kind, and its log.
pub(crate) struct Stored {
    pub(crate) machine: Machine<StoredEngine>,
    log: Vec<Entry<Bytes>>,
    options: EngineOptions,
    place: Place,
}

impl Stored {
    /// Only fjall needs a real directory.
    pub(crate) fn new(kind: EngineKind, cache_bytes: u64) -> Stored {
        let place = match kind {
            EngineKind::Fjall => Place::Real(scratch()),
            _ => Place::Simulated(SimulatedDisk::new()),
        };
        Stored::at(place, options(kind, cache_bytes)).expect(WORKS)
    }

    fn at(place: Place, options: EngineOptions) -> std::io::Result<Stored> {
        Ok(Stored { machine: Machine::open(place.open(options)?), log: Vec::new(), options, place })
    }

    /// Applies the next entry.
    pub(crate) fn apply_payload(&mut self, payload: Payload<Bytes>) -> Option<Response> {
        let entry = Entry { id: EntryId::new(TERM, self.machine.applied().index.next()), payload };
        let response = self.machine.apply_entry(&entry).expect(WORKS);
        self.log.push(entry);
        response
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Response {
        self.apply_payload(Payload::Command(to_bytes(command).into())).expect("a command has a response")
    }

    pub(crate) fn flush(&mut self) {
        self.machine.engine_mut().flush().expect(WORKS);
    }

    /// Replaces the content, durably.
    pub(crate) fn restore(&mut self, snapshot: dkv::machine::Snapshot) {
        self.machine.restore(snapshot).expect(WORKS);
        self.flush();
    }

    /// Loses what is not flushed, opens the store again, and replays the log from there. No view may be left.
    pub(crate) fn reopen(&mut self) {
        let durable = kv::Engine::durable_applied(self.machine.engine());
        self.machine = Stored::new(EngineKind::Memory, 0).machine;
        self.machine = Machine::open(self.place.open(self.options).expect(WORKS));
        assert_eq!(self.machine.applied(), durable);
        for entry in &self.log[durable.index.0 as usize..] {
            self.machine.apply_entry(entry).expect(WORKS);
        }
    }

    pub(crate) fn view(&self) -> SharedEngine {
        kv::Engine::view(self.machine.engine())
    }
}
