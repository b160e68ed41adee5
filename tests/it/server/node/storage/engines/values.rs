//! Values that are stored apart from the index, on redb and fjall.

use std::fs;

use dkv::apply::Flushable;
use dkv::cluster::random::Random;
use dkv::kv::{self, Compare, Delete, KeyRange, LeaseId, Put, Range, Relation, Revision, Target, View};
use dkv::machine::watch::{Body, Create, Watchers};
use dkv::machine::{Command, Machine, Meta, Op, Outcome, Tables, Txn};
use dkv::node::EngineKind::{Fjall, Redb};

use super::{delete, put};
use crate::kit::engines::{
    DISK_WORKS, SMALL_CACHE_BYTES, StoreDisk, Stored, apply, content, options, raise, raise_to_3, scratch,
};

fn txn(compares: Vec<Compare>, then: Vec<Op>) -> Command {
    Command::Txn(Txn { compares, then, otherwise: Vec::new() })
}

/// A command on a few keys whose values lie on both sides of the size at which they are stored apart.
fn random_command(random: &mut Random, revision: Revision) -> Command {
    let key = vec![b'a' + random.below(6) as u8];
    let value = vec![random.below(3) as u8; *random.pick(&[0, 511, 512, 5000])];
    let keys = KeyRange::From(key.clone().into());
    let prev_kv = random.chance(500);
    let leased =
        Put { lease: LeaseId(random.below(2) as i64), prev_kv, ..Put::new(key.clone(), value.clone()) };
    let compare = Compare {
        keys: keys.clone(),
        relation: Relation::NotEqual,
        target: Target::Value(value.clone().into()),
    };
    let removal = Delete { prev_kv, ..Delete::new(keys.clone()) };
    let read = Range { keys_only: !prev_kv, ..Range::new(keys) };
    match random.below(12) {
        0 => Command::Put(Put { ignore_value: true, prev_kv, ..Put::new(key, "") }),
        1 => kv::Command::new(kv::Op::Del(removal)).into(),
        2 => txn(vec![compare], vec![Op::Put(leased), Op::Range(read, None)]),
        3 => txn(
            vec![],
            vec![Op::Range(read, Some(Revision(revision.0.saturating_sub(3).max(1)))), Op::Delete(removal)],
        ),
        4 => {
            let then = vec![kv::SimpleOp::Range(read).into(), kv::SimpleOp::Delete(removal).into()];
            kv::Command::new(kv::Op::Txn(kv::Txn { compares: vec![compare], then, otherwise: vec![] })).into()
        }
        5 if prev_kv => Command::Revoke(LeaseId(1)),
        5 => Command::Grant { id: LeaseId(1), ttl_seconds: 5 },
        6 => Command::Compact(Revision(revision.0.saturating_sub(random.below(5)))),
        7 | 8 => Command::Put(leased),
        _ => put(key, value).into(),
    }
}

#[test]
#[ignore = "gate"]
fn no_reference_dangles_and_no_value_leaks_while_an_old_store_converts() {
    for (kind, seed) in (0..12).map(|seed| (if seed < 9 { Redb } else { Fjall }, seed)) {
        let mut random = Random::new(seed);
        let mut stored = Stored::new(kind, SMALL_CACHE_BYTES);
        let mut reference: Machine = Machine::default();
        let mut steps = 0;
        for step in 0..150 {
            let command = match step {
                0 => raise(),
                40 => raise_to_3(),
                _ => random_command(&mut random, reference.engine().position().revision),
            };
            assert_eq!(stored.apply(&command), apply(&mut reference, &command), "{kind} {seed}: {command:?}");
            match random.below(12) {
                0 => stored.reopen(),
                1 | 2 => {
                    let compacted = Meta::of(stored.machine.engine()).expect(DISK_WORKS).compacted;
                    stored.machine.sweep(compacted.unwrap_or(Revision(0)), 4).expect(DISK_WORKS);
                }
                3..=5 if stored.view().awaits_conversion() => {
                    stored.machine.engine_mut().convert(1000).expect(DISK_WORKS);
                    steps += 1;
                }
                _ => {}
            }
            assert_eq!(stored.machine.engine().check_values(), Ok(None), "{kind} {seed}, step {step}");
            assert!(content(&stored.view()) == reference.snapshot(), "{kind} {seed}, step {step}");
        }
        // A restart loses the steps that were not flushed, so the conversion may have work left.
        stored.machine.engine_mut().convert(u64::MAX).expect(DISK_WORKS);
        stored.machine.engine_mut().convert(u64::MAX).expect(DISK_WORKS);
        assert!(steps > 0 && !stored.view().awaits_conversion(), "{kind} {seed}");
        assert_eq!(stored.machine.engine().check_values(), Ok(None), "{kind} {seed}");
        assert_eq!(stored.view().usage().live_bytes, reference.engine().usage().live_bytes);
    }
}

/// The bytes that this thread has read from files, and written to them.
fn traffic() -> [u64; 2] {
    let text = fs::read_to_string("/proc/thread-self/io").expect("this is Linux");
    let field =
        |name| text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).expect("the field exists");
    ["rchar: ", "wchar: "].map(field)
}

#[test]
#[cfg(target_os = "linux")]
fn deletes_counts_compares_and_lists_of_keys_touch_no_value() {
    const KEYS: u64 = 100;
    const VALUE_BYTES: u64 = 100_000;
    for kind in [Redb, Fjall] {
        let mut stored = Stored::at(StoreDisk::Real(scratch()), options(kind, 1 << 20)).expect(DISK_WORKS);
        stored.apply(&raise_to_3());
        let mut random = Random::new(0);
        for key in 0..KEYS {
            let value: Vec<u8> = (0..VALUE_BYTES).map(|_| random.below(256) as u8).collect();
            stored.apply(&put(vec![key as u8], value).into());
        }
        stored.flush();
        stored.reopen();
        let before = traffic();
        let filled = stored.view().position().revision;

        let compare =
            Compare { keys: KeyRange::all(), relation: Relation::Greater, target: Target::ModRevision(1) };
        let keys = Range { keys_only: true, ..Range::new(KeyRange::all()) };
        let count = Range { count_only: true, ..Range::new(KeyRange::all()) };
        let response =
            stored.apply(&txn(vec![compare], vec![Op::Range(keys.clone(), None), Op::Range(count, None)]));
        assert!(matches!(response.outcome, Outcome::Txn(outcome) if outcome.succeeded));
        stored.apply(&put(vec![0], "small").into());
        stored.apply(&delete(KeyRange::all()).into());
        stored.flush();
        let view = stored.view();
        assert_eq!(dkv::machine::read_at(&view, &keys, filled).expect(DISK_WORKS).kvs.len() as u64, KEYS);

        let mut watchers: Watchers = Watchers::default();
        let mut messages = Vec::new();
        let mut create = Create::new(KeyRange::all());
        create.start = Some(view.position().revision);
        watchers.open(0, 1 << 20);
        watchers.create(0, create, &view, view.position().revision, &mut messages).expect(DISK_WORKS);
        while watchers.advance(&view, &mut messages).expect(DISK_WORKS) {}
        let events = messages
            .iter()
            .map(|it| if let Body::Events { events, .. } = &it.body { events.len() } else { 0 });
        assert_eq!(events.sum::<usize>() as u64, KEYS);

        for (after, before) in traffic().into_iter().zip(before) {
            assert!(after - before < KEYS * VALUE_BYTES / 20, "{kind}: {} bytes", after - before);
        }
        let old = dkv::machine::read_at(&view, &Range::new(KeyRange::all()), filled).expect(DISK_WORKS);
        assert!(old.kvs.iter().all(|kv| kv.record.value.len() as u64 == VALUE_BYTES));
        assert!(traffic()[0] - before[0] > KEYS * VALUE_BYTES / 2, "{kind}: a read of values is counted");
    }
}
