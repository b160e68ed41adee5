//! Large entries that reach a store before its conversion has ended.

use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;

use dkv::apply::Flushable;
use dkv::checkpoint::Shipped;
use dkv::handoff::block_on;
use dkv::kv::{KeyRange, View};
use dkv::machine::{Level, Meta, Tables};
use dkv::node::EngineKind::{self, Fjall, Redb};
use dkv::node::transport::Faults;
use dkv::sim::servers::{Step, ValueStore, Write};

use super::running::{Running, Site, extras, settings};
use super::{delete, put};
use crate::kit::engines::DISK_WORKS;
use crate::kit::{Fault, OFTEN, SmallDisk, despite, free_address, poll};

/// Every order of the flushes, the steps of the conversion and one crash.
#[test]
fn an_entry_waits_only_for_its_own_rows_and_a_crash_meanwhile_loses_nothing() {
    for write in [Write::DeleteAll, Write::Revoke] {
        let store = ValueStore::<Shipped>::of_older_release(&[Write::Large, Write::Leased, Write::Large]);
        let log = [Write::Raise, write];
        let mut unvisited = vec![(store, 0, false)];
        let mut seen = HashSet::new();
        while let Some(state) = unvisited.pop() {
            if !seen.insert(state.clone()) {
                continue;
            }
            let (store, applied, has_crashed) = state;
            let wrong =
                store.check_references().or_else(|| store.check_content()).or_else(|| store.check_waits());
            assert_eq!(wrong, None, "{write:?}");

            let mut steps = vec![Step::Convert, Step::Flush];
            steps.extend(log.get(applied).copied().map(Step::Apply));
            steps.extend((!has_crashed).then_some(Step::Crash));
            for step in steps.into_iter().filter(|step| store.allows(*step)) {
                let mut next = store.clone();
                next.step(step);
                let applied = applied + usize::from(matches!(step, Step::Apply(_)));
                unvisited.push((next, applied, has_crashed || step == Step::Crash));
            }
        }
        assert!(seen.iter().any(|(store, ..)| store.is_conversion_waiting()), "{write:?}");
    }
}

/// The disk space of the files below a path whose names start with `prefix`.
fn allocated_mib(path: &Path, prefix: &str) -> u64 {
    fn bytes(path: &Path, prefix: &str) -> u64 {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let size = |entry: fs::DirEntry| {
            bytes(&entry.path(), "") + entry.metadata().map_or(0, |it| it.blocks() * 512)
        };
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix)).map(size).sum()
    }
    bytes(path, prefix) >> 20
}

/// Deletes 80 MB that sort after 20 MB, while the conversion waits for space. The delete bypasses the limit of the API,
/// as an expiry or a request to another member does.
fn a_large_delete_converts_only_its_rows(kind: EngineKind, free_mib: u64, growth_mib_max: u64) {
    let Some(disk) = SmallDisk::new(700) else { return };
    let directory = disk.join("member");
    let settings = settings(0, &[free_address()], directory.clone(), 20);
    let start = |level| {
        let extras = extras(kind).cache_bytes(8 << 20).archive_bytes(0).max_level(level);
        Running::start_at(Site::Real(Faults::default()), settings.clone(), extras).expect(DISK_WORKS)
    };
    let key = |number: u8| vec![if number < 20 { b'a' } else { b'z' }, number];
    let old = start(2);
    old.await_level_2();
    for number in 0..100 {
        let command = put(key(number), vec![number; 1_000_000]);
        block_on(old.client.propose(&command)).expect("the put succeeds");
    }
    old.stop();
    disk.leave_free(free_mib);

    let server = start(3);
    poll(OFTEN, "the level rises", || Meta::of(&server.read()).expect(DISK_WORKS).level >= Level::QUEUES);
    let revision = server.read().position().revision;
    let before_mib = allocated_mib(&directory, "store-");
    let mut peak_mib = before_mib;
    thread::scope(|scope| {
        let command = delete(KeyRange::prefix("z"));
        let client = &server.client;
        let deleting =
            scope.spawn(move || despite(Fault::FullDisk, || block_on(client.propose(&command)).map(drop)));
        poll(OFTEN, "the delete ends", || {
            peak_mib = peak_mib.max(allocated_mib(&directory, "store-"));
            deleting.is_finished()
        });
    });
    assert!(peak_mib - before_mib <= growth_mib_max, "the store grew from {before_mib} to {peak_mib} MiB");
    server.stop();

    let server = start(3);
    let view = server.read();
    assert!(view.awaits_conversion(), "the other rows wait for space");
    assert_eq!(view.count(&KeyRange::all()), Ok(20));
    let values = dkv::machine::range_at(&view, &KeyRange::all(), revision)
        .map(|kv| kv.expect(DISK_WORKS))
        .filter(|kv| *kv.record.value == vec![kv.key[1]; 1_000_000])
        .count();
    assert_eq!(values, 100, "the history has every value");
    drop(view);

    fs::remove_file(disk.join("ballast")).expect(DISK_WORKS);
    // fjall needs more space to begin than this disk has.
    poll(OFTEN, "the conversion ends", || kind == Fjall || !server.read().awaits_conversion());
    server.stop();
}

/// redb reuses the pages of the converted rows, unless a view keeps them.
#[test]
#[ignore = "gate"]
fn a_large_delete_during_a_conversion_grows_redb_by_a_few_steps() {
    a_large_delete_converts_only_its_rows(Redb, 200, 48);
}

#[test]
#[ignore = "gate"]
fn a_large_delete_during_a_conversion_grows_fjall_by_its_own_size() {
    a_large_delete_converts_only_its_rows(Fjall, 400, 88);
}
