//! The storage engines: equal behaviour, crashes, damage, and servers that run on them.
//!
//! `machine` runs its random logs on every engine too.

mod conformance;
mod conversions;
mod crashes;
mod damage;
mod exams;
mod full_disks;
mod processes;
mod resources;
mod running;
mod servers;
mod space;
mod tombstones;
mod values;

use dkv::kv::{self, Delete, EngineError, KeyRange, Put};
use dkv::node::EngineKind::{Fjall, Memory, Redb};
use dkv::node::disk::simulated::SimulatedDisk;
use dkv::node::disk::{Disk, DiskFile};
use dkv::node::{EngineKind, SharedEngine, backup};
use dkv::raft::{Bytes, Configuration};

use crate::kit::engines::DISK_WORKS;

const KINDS: [EngineKind; 3] = [EngineKind::Memory, EngineKind::Redb, EngineKind::Fjall];

fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> kv::Command {
    kv::Command::new(kv::Op::Put(Put::new(key, value)))
}

fn delete(keys: KeyRange) -> kv::Command {
    kv::Command::new(kv::Op::Del(Delete::new(keys)))
}

fn read_file(disk: &SimulatedDisk, name: &str) -> Vec<u8> {
    let file = disk.open(name).expect(DISK_WORKS);
    let mut bytes = vec![0; file.length_bytes().expect(DISK_WORKS) as usize];
    file.read_at(0, &mut bytes).expect(DISK_WORKS);
    bytes
}

/// Another disk with the same files.
fn duplicate(disk: &SimulatedDisk) -> SimulatedDisk {
    let copy = SimulatedDisk::new();
    for name in disk.names().expect(DISK_WORKS) {
        copy.create(&name).expect(DISK_WORKS);
        copy.damage(&name, |bytes| *bytes = read_file(disk, &name));
    }
    copy.sync_names().expect(DISK_WORKS);
    copy
}

/// The names that begin with `prefix`.
fn names(disk: &impl Disk, prefix: &str) -> Vec<String> {
    disk.names().expect(DISK_WORKS).into_iter().filter(|name| name.starts_with(prefix)).collect()
}

/// The name of the only store.
fn store_name(disk: &impl Disk) -> String {
    let [name] = names(disk, "store-").try_into().expect("there is one store");
    name
}

/// From each kind to each other kind.
const CONVERSIONS: [EngineKind; 7] = [Memory, Redb, Fjall, Memory, Fjall, Redb, Memory];

fn backup_of(view: &SharedEngine) -> Vec<u8> {
    let mut bytes = Vec::new();
    let take = |chunk: &[u8]| {
        bytes.extend_from_slice(chunk);
        Ok::<(), EngineError>(())
    };
    backup::write(view, 7, &Configuration::default(), take).expect(DISK_WORKS);
    bytes
}

/// Asserts that these views have equal hashes and backups.
fn assert_same_backups(views: &[SharedEngine]) {
    let found: Vec<_> =
        views.iter().map(|view| (backup::hash(view).expect(DISK_WORKS), backup_of(view))).collect();
    assert!(found.iter().all(|other| *other == found[0]), "the hashes or the backups differ");
}
