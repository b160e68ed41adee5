//! Neither a long read nor an engine's background work takes more disk space than the manual states.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dkv::codec::to_bytes;
use dkv::handoff::block_on;
use dkv::kv::{Engine, KeyRange, View};
use dkv::machine::{Command, Machine};
use dkv::node::EngineKind::{self, Fjall, Redb};
use dkv::node::StoredEngine;
use dkv::node::disk::Directory;
use dkv::node::transport::Faults;
use dkv::raft::EntryId;

use super::running::{Running, Site, extras, key, settings};
use super::{delete, names, put, store_name};
use crate::kit::backups::names as file_names;
use crate::kit::engines::{DISK_WORKS, TERM, content, options, raise, raise_to_3, scratch};
use crate::kit::releases::unpack_fjall_store;
use crate::kit::{Fault, SmallDisk, despite, eventually, free_address};

/// With this cache, only the test flushes.
const CACHE_BYTES: u64 = 128 << 20;

/// A fjall store without a member.
struct Store {
    machine: Machine<StoredEngine>,
    /// The directory of its tree.
    tree: PathBuf,
}

impl Store {
    fn open(directory: &Path) -> Store {
        // A process that another test is starting may still hold the inherited lock.
        let disk = eventually("the directory's lock", || Directory::take(directory).ok());
        let engine = StoredEngine::open(disk, options(Fjall, CACHE_BYTES)).expect(DISK_WORKS);
        let name = store_name(&Directory::look_at(directory).expect(DISK_WORKS));
        Store { machine: Machine::open(engine), tree: directory.join(name).join("keyspaces/1") }
    }

    fn apply(&mut self, command: impl Into<Command>) {
        let last = self.machine.applied();
        let id = EntryId::new(last.term.max(TERM), last.index.next());
        self.machine.apply(id, &to_bytes(&command.into()).into()).expect(DISK_WORKS);
    }

    fn flush(&mut self) {
        self.machine.engine_mut().flush().expect(DISK_WORKS);
    }

    /// Writes an index of about 2 MB.
    fn fill_index(&mut self) {
        (0..200).for_each(|number| self.apply(put(format!("{number:05}{:010000}", 0).as_str(), "first")));
        self.flush();
    }

    /// Adds a run to level 0 that overlaps all others.
    fn touch(&mut self, round: usize) -> io::Result<()> {
        self.apply(put("!", round.to_string().as_str()));
        self.machine.engine_mut().flush()
    }

    fn files(&self, folder: &str) -> BTreeSet<String> {
        file_names(&self.tree.join(folder))
    }

    fn table_bytes(&self) -> u64 {
        let tables = fs::read_dir(self.tree.join("tables")).expect(DISK_WORKS).flatten();
        tables.filter_map(|table| table.metadata().ok()).map(|table| table.blocks() * 512).sum()
    }

    /// Adds so many runs that at least one compaction begins and ends meanwhile.
    fn compact(&mut self) {
        (0..45).for_each(|round| self.touch(round).expect(DISK_WORKS));
    }
}

#[test]
fn an_old_view_of_fjall_keeps_only_its_own_tables() {
    let scratch = scratch();
    let mut store = Store::open(scratch.path());
    store.fill_index();
    let index_bytes = store.table_bytes();
    let mut views = Vec::new();
    for _ in 0..2 {
        let view = store.machine.engine().view();
        views.push((content(&view).expect(DISK_WORKS), view));
        store.compact();
        store.compact();
    }
    eventually("the tables of two views and the latest ones", || store.table_bytes() < index_bytes * 7 / 2);
    for (expected, view) in views {
        assert!(content(&view).expect(DISK_WORKS) == expected, "a view has changed");
    }
    eventually("only the latest tables", || store.table_bytes() < index_bytes * 3 / 2);
}

/// Deletes half of the values in each of twelve blob files, and then the rest.
fn assert_values_stay_in_place(mut store: Store) {
    let earlier = store.files("blobs");
    for file in 0..12 {
        for prefix in ["gone", "kept"] {
            store.apply(put(format!("values/{prefix}/{file}").as_str(), vec![1; 4000]));
        }
        store.flush();
    }
    let written = &store.files("blobs") - &earlier;
    let mut remove = |from: &str, until: &str| {
        store.apply(delete(KeyRange::Between(from.into(), until.into())));
        let revision = store.machine.engine().position().revision;
        store.apply(Command::Compact(revision));
        assert_eq!(store.machine.sweep(revision, usize::MAX), Ok(true));
        // One compaction finds the deleted values, and a later one acts on that.
        store.compact();
        store.compact();
        store.files("blobs")
    };
    assert!(remove("values/gone/", "values/gone0").is_superset(&written), "a blob file was rewritten");
    remove("values/kept/", "values/kept0");
    eventually("the removal of unused blob files", || store.files("blobs").is_disjoint(&written));
}

#[test]
fn no_compaction_moves_the_values_of_a_new_store() {
    let scratch = scratch();
    let mut store = Store::open(scratch.path());
    store.apply(raise());
    store.apply(raise_to_3());
    assert_values_stay_in_place(store);
}

#[test]
fn no_compaction_moves_the_values_of_a_store_from_release_0_1_2() {
    let scratch = scratch();
    unpack_fjall_store(scratch.path());
    let mut store = Store::open(scratch.path());
    assert!(store.files("blobs").len() == 2, "the released store is in use");
    assert_eq!(store.machine.engine().check_values(), Ok(None));
    store.flush();
    assert_values_stay_in_place(store);
}

#[test]
fn fjall_waits_for_the_space_of_a_compaction_and_works_again_with_it() {
    let Some(disk) = SmallDisk::new(32) else { return };
    let mut store = Store::open(disk.path());
    (0..12).for_each(|number| store.apply(put(key(number).as_str(), vec![1; 1 << 20])));
    store.fill_index();
    let index_bytes = store.table_bytes();
    disk.leave_free(1);
    let error = (0..30).find_map(|round| store.touch(round).err()).expect("level 0 fills up");
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert!(error.to_string().contains("a compaction of store-"), "{error}");
    let tree = store.tree.clone();
    drop(store);

    // A failed compaction of release 0.1.2 leaves the disk full of such files.
    disk.leave_free(0);
    fs::rename(disk.join("ballast"), tree.join("blobs/9999")).expect(DISK_WORKS);
    let mut store = Store::open(disk.path());
    // This is less than the store takes.
    disk.leave_free(((2 * index_bytes) >> 20) + 2);
    store.compact();
    assert_eq!(store.machine.engine().range(&KeyRange::all()).flatten().count(), 213);
}

/// The reader stops in the middle of a scan, and keeps a store that a rewrite has replaced.
fn a_blocked_reader_gives_way_on_a_nearly_full_disk(kind: EngineKind) {
    let Some(disk) = SmallDisk::new(200) else { return };
    let directory = disk.join("member");
    let settings = settings(0, &[free_address()], directory.clone(), 1000);
    // Without a history, a delete leaves the store too large at once.
    let extras = extras(kind).cache_bytes(8 << 20).max_level(1);
    let server = Running::start_at(Site::Real(Faults::default()), settings, extras).expect(DISK_WORKS);
    let propose = |command| block_on(server.client.propose(&command)).expect(DISK_WORKS);
    let put_large = |number| drop(propose(put(key(number).as_str(), vec![1; 1_000_000])));
    let stores = || names(&Directory::look_at(&directory).expect(DISK_WORKS), "store-").len();
    server.read();
    (0..44).for_each(put_large);
    let view = server.read();
    let all = KeyRange::all();
    let mut rows = view.range(&all);
    rows.next().expect("there are keys").expect(DISK_WORKS);
    propose(delete(all.clone()));
    // The second put brings about a flush, if the first has not.
    (0..2).for_each(put_large);
    eventually("a rewrite", || stores() == 2);
    rows.next().expect("there are keys").expect("the disk has space for this reader");

    // This leaves enough for the rest of the rewrite, and less than the reader keeps.
    disk.leave_free(20);
    eventually("the removal of the reader's store", || stores() == 1);
    let reasons = [rows.find_map(Result::err), view.get(key(0).as_bytes()).err()];
    for reason in reasons.map(|error| error.expect("the read was ended").reason) {
        assert!(reason.contains("kept too much disk space") && reason.contains("nearly full"), "{reason}");
    }
    despite(Fault::FullDisk, || server.try_put(2));
    assert_eq!(server.read().range(&all).flatten().count(), 3);
    server.stop();
}

#[test]
#[ignore = "gate"]
fn a_blocked_reader_of_redb_gives_way() {
    a_blocked_reader_gives_way_on_a_nearly_full_disk(Redb);
}

#[test]
#[ignore = "gate"]
fn a_blocked_reader_of_fjall_gives_way() {
    a_blocked_reader_gives_way_on_a_nearly_full_disk(Fjall);
}
