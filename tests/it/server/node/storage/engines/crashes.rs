//! Fails each disk operation of redb in turn: in flushes, in a whole server, and in conversions. The sweep of a rewrite is
//! in `src/server/node/storage/engine/writer.rs`.

use dkv::apply::Flushable;
use dkv::cluster::random::Random;
use dkv::codec::to_bytes;
use dkv::handoff::block_on;
use dkv::kv::{Engine, KeyRange, Revision};
use dkv::machine::{Command, Level, Machine, Meta};
use dkv::node::EngineKind::{self, Memory, Redb};
use dkv::node::StoredEngine;
use dkv::node::disk::simulated::{Fault, SimulatedDisk};
use dkv::raft::{EntryId, Index, Refusal};
use dkv::replica::Failure;

use super::running::{Running, alone, assert_has, disk_with_keys, extras};
use super::{delete, duplicate, names, put, read_file, store_name};
use crate::kit::engines::{DISK_WORKS, SMALL_CACHE_BYTES, TERM, apply, options, raise, raise_to_3};
use crate::kit::{self, OFTEN, despite, poll};

const FAULTS: [Fault; 2] = [Fault::PowerLoss, Fault::Broken];

const COMPACTED: Revision = Revision(18);

const LOST: &str = "a flush is lost";

fn open(disk: &SimulatedDisk) -> std::io::Result<Machine<StoredEngine>> {
    StoredEngine::open(disk.clone(), options(Redb, SMALL_CACHE_BYTES)).map(Machine::open)
}

/// Injects a fault at each operation of a log's flushes, and then cuts the power. Returns what was wrong afterwards.
fn sweep_flushes(fault: Fault) -> Vec<String> {
    let mut log: Vec<Command> = vec![raise()];
    for number in 0..24 {
        log.push(put(vec![number % 7], vec![number; 700]).into());
        log.extend((number % 5 == 4).then(|| delete(KeyRange::From(vec![number % 7].into())).into()));
    }
    // The first values stay in their rows. Of the later ones, the sweep frees some.
    log.insert(6, raise_to_3());
    log.insert(22, Command::Compact(COMPACTED));
    // This value makes the file grow.
    log.insert(log.len() - 4, put("large", vec![1; 600_000]).into());
    let mut reference: Machine = Machine::default();
    let mut states = vec![reference.snapshot()];
    for command in &log {
        apply(&mut reference, command);
        states.push(reference.snapshot());
    }

    let empty = SimulatedDisk::new();
    let mut random = Random::new(0);
    let mut problems = Vec::new();
    open(&empty).expect(DISK_WORKS);
    for operation in 1.. {
        let disk = duplicate(&empty);
        let fails_at = disk.operations() + operation;
        let mut durable = Index::ZERO;
        disk.fail_at(fails_at, fault);
        if let Ok(mut machine) = open(&disk) {
            for (index, command) in (1..).zip(&log).take_while(|_| disk.operations() < fails_at) {
                if machine.apply(EntryId::new(TERM, Index(index)), &to_bytes(command).into()).is_ok()
                    && machine.sweep(COMPACTED, 2).is_ok()
                {
                    durable = machine.engine().durable_applied().index;
                }
            }
        }
        if disk.operations() < fails_at {
            assert!(operation > 50, "the log has only {operation} operations");
            break;
        }
        disk.crash(&mut random);
        let check = || {
            let mut machine = open(&disk).map_err(|error| error.to_string())?;
            let applied = machine.applied().index;
            if applied < durable {
                return Err(format!("{LOST}: the store has entry {applied}, not {durable}"));
            }
            if machine.snapshot() != states[applied.0 as usize] {
                return Err(format!("the store is not the state at its entry {applied}"));
            }
            machine.engine().check_values().map_err(|error| error.reason)?.map_or(Ok(()), Err)?;
            // Applying more entries checks that the list of free pages is valid too.
            let rest = log.iter().skip(applied.0 as usize).take(6);
            rest.for_each(|command| _ = apply(&mut machine, command));
            let is_right = machine.snapshot() == states[machine.applied().index.0 as usize];
            is_right.then_some(()).ok_or_else(|| "the store diverges after more entries".to_owned())
        };
        problems.extend(check().err().map(|problem| format!("operation {operation}: {problem}")));
    }
    problems
}

#[test]
#[ignore = "gate"]
fn a_store_is_at_one_entry_and_has_every_flush_after_any_fault() {
    for fault in FAULTS {
        assert_eq!(sweep_flushes(fault), [""; 0], "{fault:?}");
    }
}

#[test]
#[ignore = "gate"]
fn the_sweep_finds_a_flush_that_a_lying_disk_lost() {
    let problems = sweep_flushes(Fault::Lie);
    assert!(problems.iter().any(|problem| problem.contains(LOST)), "{problems:?}");
}

/// Starts a server of kind `kind` on a disk with `known` keys, and puts `more`. Injects a fault at each operation, and then
/// cuts the power. A server of each kind in `after` must then have every acknowledged key.
fn sweep_server(before: &SimulatedDisk, known: usize, more: usize, kind: EngineKind, after: &[EngineKind]) {
    let mut random = Random::new(0);
    for fault in FAULTS {
        for operation in 1.. {
            let disk = duplicate(before);
            let fails_at = disk.operations() + operation;
            let mut count = known;
            disk.fail_at(fails_at, fault);
            if let Ok(server) = Running::start(&disk, &alone(4), &extras(kind)) {
                count += (known..known + more).take_while(|number| server.try_put(*number).is_ok()).count();
                server.end();
            }
            if disk.operations() < fails_at {
                assert_eq!(count, known + more, "nothing failed");
                break;
            }
            disk.crash(&mut random);
            for kind in after {
                let disk = duplicate(&disk);
                let server = Running::start(&disk, &alone(4), &extras(*kind));
                let server =
                    server.unwrap_or_else(|error| panic!("{fault:?} at {operation}, {kind}: {error}"));
                assert_has(&server.read(), count);
                assert_eq!(names(&disk, "store-").len(), usize::from(*kind == Redb), "leftovers are removed");
                server.stop();
                if *kind == Redb {
                    assert_eq!(
                        open(&disk).expect(DISK_WORKS).engine().check_values(),
                        Ok(None),
                        "{fault:?} at {operation}"
                    );
                }
            }
        }
    }
}

#[test]
#[ignore = "gate"]
fn a_store_of_level_2_moves_its_values_apart_after_any_fault() {
    let before = disk_with_keys(&extras(Redb).max_level(2), 6);
    sweep_server(&before, 6, 6, Redb, &[Redb]);
    let server = Running::start(&before, &alone(4), &extras(Redb)).expect(DISK_WORKS);
    poll(OFTEN, "the store is converted", || {
        let view = server.read();
        Meta::of(&view).expect(DISK_WORKS).level == Level::LATEST && !view.awaits_conversion()
    });
    assert_has(&server.read(), 6);
    server.stop();
}

#[test]
#[ignore = "gate"]
fn a_server_on_redb_keeps_what_it_acknowledged_after_any_fault() {
    sweep_server(&SimulatedDisk::new(), 0, 12, Redb, &[Redb]);
}

#[test]
#[ignore = "gate"]
fn a_conversion_to_redb_survives_any_fault() {
    sweep_server(&disk_with_keys(&extras(Memory), 10), 10, 3, Redb, &[Redb, Memory]);
}

#[test]
fn a_conversion_to_memory_survives_any_fault() {
    sweep_server(&disk_with_keys(&extras(Redb), 10), 10, 3, Memory, &[Redb, Memory]);
}

/// A disk that lies about syncs can leave a valid store without its last flushes.
#[test]
fn a_store_behind_the_checkpoint_is_refused() {
    let disk = disk_with_keys(&extras(Redb), 5);
    let name = store_name(&disk);
    let older = read_file(&disk, &name);
    let server = Running::start(&disk, &alone(4), &extras(Redb)).expect(DISK_WORKS);
    let applied = server.client.raft_status().last;
    poll(OFTEN, "there is a later checkpoint", || {
        server.try_put(0).expect(DISK_WORKS);
        server.snapshot() > applied
    });
    server.try_put(0).expect(DISK_WORKS);
    server.stop();
    disk.damage(&name, |bytes| *bytes = older);
    for kind in [Redb, Memory] {
        let error = Running::start(&disk, &alone(4), &extras(kind)).err().expect("the store is refused");
        assert!(error.to_string().contains(&format!("{name} ends at entry ")), "{error}");
    }
}

/// The log has space throughout, so only the store meets the full disk.
#[test]
fn a_full_disk_refuses_writes_serves_reads_and_loses_nothing() {
    let disk = SimulatedDisk::new();
    let mut settings = alone(0);
    settings.segment_bytes = 4 << 20;
    let server = Running::start(&disk, &settings, &extras(Redb)).expect(DISK_WORKS);
    server.await_level_2();
    server.put_all(0..100);
    server.stop();

    // A flush begins at 1 MiB of changes, and entries wait for it at 4 MiB.
    let start = || Running::start(&disk, &settings, &extras(Redb).cache_bytes(16 << 20)).expect(DISK_WORKS);
    let server = start();
    server.read();
    poll(OFTEN, "the log has a spare segment", || names(&disk, "spare") == ["spare"]);
    disk.fail_at(disk.operations() + 1, Fault::Full);
    block_on(server.client.propose(&put("large", vec![1; 2 << 20]))).expect("the log has space");
    poll(OFTEN, "the flush finds the disk full", || !server.client.has_space());
    assert_eq!(server.try_put(100), Err(Failure::Refused(Refusal::NoRoom)));
    assert_has(&server.read(), 100);

    disk.free();
    despite(kit::Fault::FullDisk, || server.try_put(100));
    let expected = dkv::node::backup::hash(&server.read());
    server.stop();
    disk.crash(&mut Random::new(0));
    let server = start();
    assert_has(&server.read(), 101);
    assert_eq!(dkv::node::backup::hash(&server.read()), expected);
    server.stop();
}
