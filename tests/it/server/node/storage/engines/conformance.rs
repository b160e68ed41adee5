//! All engines give the reference engine's answers for keys and values of unusual sizes and numbers.

use std::io;

use dkv::cluster::random::Random;
use dkv::kv::{KeyRange, LeaseId, Put, Revision, View};
use dkv::machine::{Command, Machine, Tables, count_at, range_at};
use dkv::node::EngineKind;
use dkv::raft::Bytes;

use super::{KINDS, assert_same_backups, delete, put};
use crate::kit::engines::{
    DISK_WORKS, SMALL_CACHE_BYTES, StoreDisk, Stored, apply, content, options, raise, scratch,
};
use crate::kit::programs::skip;

/// Engines that apply the same log as the reference engine.
struct Engines {
    reference: Machine,
    all: Vec<Stored>,
}

impl Engines {
    fn of(all: Vec<Stored>) -> Engines {
        let mut engines = Engines { reference: Machine::default(), all };
        engines.apply(raise());
        engines
    }

    fn new(cache_bytes: u64) -> Engines {
        Engines::of(KINDS.map(|kind| Stored::new(kind, cache_bytes)).into())
    }

    fn apply(&mut self, command: impl Into<Command>) {
        let command = command.into();
        let expected = apply(&mut self.reference, &command);
        for stored in &mut self.all {
            assert!(stored.apply(&command) == expected, "{} differs from the reference", stored.options.kind);
        }
    }

    fn revision(&self) -> Revision {
        self.reference.engine().position().revision
    }

    /// Discards the history, and removes its rows.
    fn compact(&mut self) {
        let revision = self.revision();
        self.apply(Command::Compact(revision));
        assert_eq!(self.reference.sweep(revision, usize::MAX), Ok(true));
        for stored in &mut self.all {
            assert_eq!(stored.machine.sweep(revision, usize::MAX), Ok(true));
            stored.flush();
        }
    }

    /// Compares the whole content, and reads of `ranges` at the latest revision and at `old`. Repeats this after a
    /// reopen. The messages omit the keys, which may be huge.
    fn compare(&mut self, ranges: &[KeyRange], old: Revision) {
        let reference = self.reference.engine();
        let now = self.revision();
        let snapshot = self.reference.snapshot();
        for is_reopened in [false, true] {
            for stored in &mut self.all {
                if is_reopened {
                    stored.reopen();
                    // An engine in memory replays the log, which does not hold the sweeps.
                    if stored.options.kind == EngineKind::Memory {
                        assert_eq!(stored.machine.sweep(now, usize::MAX), Ok(true));
                    }
                }
                let view = stored.machine.engine();
                let kind = stored.options.kind;
                assert!(stored.machine.snapshot() == snapshot, "{kind}, reopened: {is_reopened}");
                assert_eq!(view.usage(), reference.usage(), "{kind}");
                for (number, keys) in ranges.iter().enumerate() {
                    for at in [now, old] {
                        let is_same = range_at(view, keys, at).eq(range_at(reference, keys, at));
                        assert!(is_same, "{kind}, range {number} at {at:?}");
                        let counts = (count_at(view, keys, at), count_at(reference, keys, at));
                        assert_eq!(counts.0, counts.1, "{kind}, range {number} at {at:?}");
                    }
                }
            }
        }
        assert_same_backups(&self.all.iter().map(Stored::view).collect::<Vec<_>>());
    }
}

/// fjall stores keys above 16 KiB by their hash, and could not store keys of 64 KiB as they are.
#[test]
#[ignore = "gate"]
fn long_keys_with_common_prefixes_keep_their_order() {
    let mut engines = Engines::new(16 << 20);
    let mut random = Random::new(0);
    let lengths = [(16 << 10) - 12, (16 << 10) - 2, (16 << 10) - 1, 16 << 10, (64 << 10) - 2, 70_000];
    let endings: [&[u8]; 5] = [b"", b"\0", b"a", b"k\xff", b"\xff"];
    let keys_of = |length| endings.map(|ending| Bytes::from([&vec![b'k'; length], ending].concat()));
    let keys: Vec<Bytes> = lengths.into_iter().flat_map(keys_of).collect();
    let between = |random: &mut Random| {
        let a = random.pick(&keys).clone();
        let b = random.pick(&keys).clone();
        KeyRange::Between(a.clone().min(b.clone()), a.max(b))
    };
    let mut ranges: Vec<_> = keys.iter().cloned().map(KeyRange::One).collect();
    ranges.extend((0..12).map(|_| between(&mut random)));
    ranges.extend([KeyRange::From(keys[17].clone()), KeyRange::all()]);

    engines.apply(Command::Grant { id: LeaseId(1), ttl_seconds: 60 });
    for (number, key) in (0..).zip(&keys) {
        engines.apply(Command::Put(Put { lease: LeaseId(number % 2), ..Put::new(key.clone(), "first") }));
    }
    let old = engines.revision();
    for number in 0..20 {
        engines.apply(put(random.pick(&keys).clone(), vec![number]));
        if number % 3 == 0 {
            engines.apply(delete(KeyRange::One(random.pick(&keys).clone())));
        }
    }
    engines.compare(&ranges, old);
    engines.apply(Command::Revoke(LeaseId(1)));
    engines.apply(delete(between(&mut random)));
    engines.compact();
    engines.compare(&ranges, engines.revision());
}

/// The largest value takes more than one group of redb's checksums.
fn values_of_all_sizes(mut engines: Engines) {
    let value = |length: usize| (0..length).map(|at| (at % 251) as u8).collect::<Vec<u8>>();
    let lengths = [0, 1, 4063, 4096, 65_536, 4_300_000];
    lengths.iter().for_each(|length| engines.apply(put(length.to_string().as_str(), value(*length))));
    let old = engines.revision();
    engines.apply(put("0", value(5000)));
    engines.apply(put("65536", ""));
    engines.apply(put("", ""));
    engines.compare(&[KeyRange::all(), KeyRange::One("65536".into()), KeyRange::One("".into())], old);
}

#[test]
fn values_may_be_empty_or_large() {
    values_of_all_sizes(Engines::new(SMALL_CACHE_BYTES));
}

#[test]
fn redb_works_with_direct_io() {
    let mut options = options(EngineKind::Redb, SMALL_CACHE_BYTES);
    options.direct_io = true;
    match Stored::at(StoreDisk::Real(scratch()), options) {
        Err(error)
            if error.kind() == io::ErrorKind::InvalidInput && error.to_string().contains("direct I/O") =>
        {
            skip("needs a temporary directory whose file system supports direct I/O");
        }
        stored => values_of_all_sizes(Engines::of(vec![stored.expect(DISK_WORKS)])),
    }
}

/// A bucket has up to 512 keys.
#[test]
#[ignore = "gate"]
fn counts_survive_splits_merges_and_reopens() {
    let mut engines = Engines::new(2 << 20);
    let name = |number: u32| Bytes::from(format!("{number:04}").as_str());
    let between = |from, until| KeyRange::Between(name(from), name(until));
    let ranges = [KeyRange::all(), between(250, 1700), between(1500, 1510), KeyRange::From(name(1234))];
    (0..2000).for_each(|number| engines.apply(put(name(number * 7 % 2000), "value")));
    let old = engines.revision();
    engines.compare(&ranges, Revision(900));
    engines.apply(delete(between(300, 1600)));
    engines.compare(&ranges, old);
    (0..700).for_each(|number| engines.apply(put(name(400 + number), "again")));
    engines.apply(delete(between(0, 450)));
    engines.compact();
    engines.compare(&ranges, engines.revision());
}

/// There are enough flushes for redb to reuse pages, and for fjall to compact tables.
#[test]
fn a_view_outlives_flushes_and_compactions() {
    let mut engines = Engines::new(SMALL_CACHE_BYTES);
    let mut pinned = Vec::new();
    for round in 0..8 {
        (0..10).for_each(|key| engines.apply(put(vec![key], vec![round; 3000])));
        engines.apply(delete(KeyRange::One(vec![round].into())));
        let expected = engines.reference.snapshot();
        pinned
            .extend(engines.all.iter().map(|stored| (stored.options.kind, stored.view(), expected.clone())));
        engines.compact();
    }
    for (kind, view, expected) in pinned {
        assert!(content(&view) == expected, "{kind} at {:?}", view.position());
    }
}
