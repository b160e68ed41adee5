//! A damaged store gives correct results or errors that name it. A server stops at such an error.

use std::fs;
use std::path::{Path, PathBuf};

use dkv::cluster::random::Random;
use dkv::kv::{KeyRange, View};
use dkv::machine::{Machine, Tables};
use dkv::node::EngineKind::{self, Fjall, Memory, Redb};
use dkv::node::disk::simulated::SimulatedDisk;
use dkv::node::disk::{Directory, Disk};

use super::running::{Running, alone, disk_with_keys, extras, key, value};
use super::{delete, duplicate, put, read_file, store_name};
use crate::kit::cases::{caught, config};
use crate::kit::engines::{DISK_WORKS, StoreDisk, Stored, apply, content, options, raise, scratch};
use crate::kit::{OFTEN, poll};

const KEYS: usize = 60;

const CACHE_BYTES: u64 = 256 << 10;

const BLOCK_BYTES: usize = 4096;

/// A closed store after a few flushes, and its content.
fn filled(kind: EngineKind) -> (StoreDisk, Machine) {
    let mut stored = Stored::new(kind, CACHE_BYTES);
    let mut reference = Machine::default();
    let puts = (0..KEYS).map(|number| put(key(number).as_str(), value(number)));
    let changes = [put(key(3).as_str(), "changed"), delete(KeyRange::One(key(5).as_str().into()))];
    for command in [raise()].into_iter().chain(puts.chain(changes).map(Into::into)) {
        stored.apply(&command);
        apply(&mut reference, &command);
    }
    stored.flush();
    (stored.place, reference)
}

/// Reads the whole store in several ways. Returns whether it reported damage, or an error if it misbehaved.
fn reports_damage(
    place: &StoreDisk,
    kind: EngineKind,
    name: &str,
    reference: &Machine,
) -> Result<bool, String> {
    let read = || {
        let view = match place.open(options(kind, CACHE_BYTES)) {
            Ok(engine) => dkv::kv::Engine::view(&engine),
            Err(error) => return vec![Err(error.to_string())],
        };
        let expected = reference.engine();
        let keys = KeyRange::From(key(KEYS / 2).as_str().into());
        let get = |number| {
            view.get(key(number).as_bytes()).map(|kv| Ok(kv) == expected.get(key(number).as_bytes()))
        };
        let mut answers: Vec<_> = (0..=KEYS).map(get).collect();
        answers.push(view.count(&keys).map(|count| Ok(count) == expected.count(&keys)));
        answers.push(content(&view).map(|content| Ok(content) == reference.snapshot()));
        answers.into_iter().map(|answer| answer.map_err(|error| error.reason)).collect()
    };
    let mut has_failed = false;
    for answer in caught(read).map_err(|panic| format!("a panic: {panic}"))? {
        match answer {
            Ok(true) => {}
            Ok(false) => return Err("a wrong answer".to_owned()),
            Err(error) if error.contains(name) => has_failed = true,
            Err(error) => return Err(format!("an error without the name: {error}")),
        }
    }
    Ok(has_failed)
}

/// Asserts that no damage led to misbehaviour, and that enough of it was noticed.
fn assert_harmless(outcomes: &[(String, Result<bool, String>)], noticed_min: usize) {
    let wrong: Vec<_> = outcomes.iter().filter(|(_, outcome)| outcome.is_err()).collect();
    assert!(wrong.is_empty(), "{} of {}: {wrong:#?}", wrong.len(), outcomes.len());
    let noticed = outcomes.iter().filter(|(_, outcome)| *outcome == Ok(true)).count();
    assert!(noticed >= noticed_min, "only {noticed} of {} were noticed", outcomes.len());
}

#[test]
fn no_damaged_block_of_redb_gives_a_wrong_answer() {
    let (StoreDisk::Simulated(disk), reference) = filled(Redb) else { unreachable!("redb is simulated") };
    let name = store_name(&disk);
    let mut random = Random::new(0);
    let length = read_file(&disk, &name).len();
    let mut outcomes = Vec::new();
    let mut check = |what: String, damage: &dyn Fn(&mut Vec<u8>)| {
        let copy = duplicate(&disk);
        copy.damage(&name, damage);
        outcomes.push((what, reports_damage(&StoreDisk::Simulated(copy), Redb, &name, &reference)));
    };
    // The first block has the checksums, and the second has redb's header in its first sector.
    let in_front = (0..512).step_by(23).flat_map(|at| [at, BLOCK_BYTES + at]);
    let in_blocks =
        (0..length).step_by(BLOCK_BYTES).map(|start| start + random.below(BLOCK_BYTES as u64) as usize);
    for at in in_front.chain(in_blocks) {
        check(format!("byte {at}"), &|bytes| bytes[at] ^= 1 << (at % 8));
    }
    for kept in (2 * BLOCK_BYTES..length).step_by(3 * BLOCK_BYTES).chain([length - 1]) {
        check(format!("only {kept} bytes"), &|bytes| bytes.truncate(kept));
    }
    assert_harmless(&outcomes, 30);
}

/// A file or a directory of a store. A file has its bytes without the zeros at their end, and its length.
type Item = (PathBuf, Option<(Vec<u8>, u64)>);

fn read_tree(root: &Path, below: &Path, items: &mut Vec<Item>) {
    for entry in fs::read_dir(root.join(below)).expect(DISK_WORKS).map(|entry| entry.expect(DISK_WORKS)) {
        let path = below.join(entry.file_name());
        if entry.path().is_dir() {
            items.push((path.clone(), None));
            read_tree(root, &path, items);
        } else {
            let mut bytes = fs::read(entry.path()).expect(DISK_WORKS);
            let length = bytes.len();
            // fjall preallocates its journal.
            if length > 1 << 20 {
                bytes.truncate(64);
            }
            items.push((path, Some((bytes, length as u64))));
        }
    }
}

fn write_tree(items: &[Item]) -> StoreDisk {
    let scratch = scratch();
    for (path, file) in items {
        let path = scratch.join(path);
        match file {
            None => fs::create_dir(path),
            Some((bytes, length)) => fs::write(&path, bytes)
                .and_then(|()| fs::OpenOptions::new().write(true).open(&path)?.set_len(*length)),
        }
        .expect(DISK_WORKS);
    }
    StoreDisk::Real(scratch)
}

/// `PROPTEST_CASES` sets the number of flips in each file.
#[test]
#[ignore = "gate"]
fn no_damaged_file_of_fjall_gives_a_wrong_answer() {
    let (StoreDisk::Real(scratch), reference) = filled(Fjall) else {
        unreachable!("fjall needs a directory")
    };
    let name = store_name(&Directory::look_at(scratch.path()).expect(DISK_WORKS));
    let mut items = Vec::new();
    read_tree(scratch.path(), Path::new(""), &mut items);
    assert_eq!(reports_damage(&write_tree(&items), Fjall, &name, &reference), Ok(false));
    let flips = config(12).cases as usize;
    let mut outcomes = Vec::new();
    for (number, (path, file)) in items.iter().enumerate() {
        let Some((bytes, _)) = file else { continue };
        let mut check = |what: String, damage: &dyn Fn(&mut Vec<Item>)| {
            let mut items = items.clone();
            damage(&mut items);
            let outcome = reports_damage(&write_tree(&items), Fjall, &name, &reference);
            outcomes.push((format!("{}, {what}", path.display()), outcome));
        };
        // The metadata of a table is at its end.
        for at in (0..bytes.len()).rev().step_by(bytes.len().div_ceil(flips).max(1)) {
            let flip = |items: &mut Vec<Item>| items[number].1.iter_mut().for_each(|file| file.0[at] ^= 1);
            check(format!("byte {at} of {}", bytes.len()), &flip);
        }
        check("deleted".to_owned(), &|items| drop(items.remove(number)));
    }
    assert_harmless(&outcomes, 20);
}

fn flip_every_block(disk: &SimulatedDisk, name: &str) {
    disk.damage(name, |bytes| bytes.iter_mut().step_by(BLOCK_BYTES).for_each(|byte| *byte ^= 1));
}

#[test]
fn a_server_stops_at_a_damaged_block_and_does_not_start_again() {
    let disk = disk_with_keys(&extras(Redb), 500);
    let name = store_name(&disk);
    let start = || Running::start(&disk, &alone(0), &extras(Redb));
    let server = start().expect(DISK_WORKS);
    let view = server.read();
    flip_every_block(&disk, &name);
    let error = content(&view).expect_err("the cache is smaller than the store").reason;
    poll(OFTEN, "the server stops", || server.has_ended());
    let refusal = start().err().expect("the store is damaged").to_string();
    for message in [error, server.end().expect("the server has failed"), refusal] {
        assert!(message.contains(&name) && message.contains("checksum mismatch"), "{message}");
    }
}

#[test]
fn a_deleted_store_is_refused_at_the_start() {
    let disk = disk_with_keys(&extras(Redb), 5);
    disk.remove(&store_name(&disk)).expect(DISK_WORKS);
    for kind in [Redb, Memory] {
        let error = Running::start(&disk, &alone(4), &extras(kind)).err().expect("the keys are lost");
        assert!(error.to_string().contains("the store is missing"), "{error}");
    }
}
