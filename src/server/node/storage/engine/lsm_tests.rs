//! Tests of fjall's tree with long keys.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::{env, fs, process};

use super::block_size::{self, BLOCK_BYTES_MIN};
use super::options::{EngineKind, Options};
use super::store::{Rows, Store, Write};
use super::stores::Stores;
use crate::core::machine::Row;
use crate::core::random::Random;
use crate::server::node::storage::disk::Directory;
use crate::server::node::storage::disk::any::AnyDisk;

const CACHE_BYTES: u64 = 4 << 20;

/// A data directory that is removed after its test.
struct Fixture {
    path: PathBuf,
    stores: Stores,
}

impl Fixture {
    fn new(name: &str) -> Fixture {
        let path = env::temp_dir().join(format!("dkv-lsm-{name}-{}", process::id()));
        fs::create_dir_all(&path).expect("the directory is writable");
        let disk = AnyDisk::new(Directory::take(&path).expect("the directory is free"));
        let options = Options { cache_bytes: CACHE_BYTES, ..Options::new(EngineKind::Fjall) };
        Fixture { path, stores: Stores::new(disk, options, 1).expect("the disk works") }
    }

    fn create(&self) -> Arc<Store> {
        self.stores.create().expect("the disk works")
    }

    fn block_bytes(&self, store: &Store) -> u32 {
        block_size::read(&self.path.join(store.name())).expect("the disk works")
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.path));
    }
}

fn write(store: &Store, keys: &BTreeSet<Vec<u8>>, value_bytes: usize) {
    let row = Row { words: [1, 0, 0, 0], bytes: vec![7; value_bytes].into() };
    let batch: Vec<Write> = keys.iter().map(|key| (key.clone(), Some(row.clone().into()))).collect();
    store.write(&batch).expect("the disk works");
}

/// Flushes keys of this length, with half a mebibyte in each flush. Returns the most memory that the tree took.
fn fill(store: &Store, random: &mut Random, key_bytes: usize, flushes: usize) -> u64 {
    let mut peak_bytes = 0;
    for _ in 0..flushes {
        let mut keys = BTreeSet::new();
        for _ in 0..(512 << 10) / key_bytes {
            let mut key = vec![0; key_bytes];
            key[1..9].copy_from_slice(&random.next_u64().to_be_bytes());
            keys.insert(key);
        }
        write(store, &keys, 0);
        peak_bytes = peak_bytes.max(store.tree.resident_bytes());
    }
    peak_bytes
}

fn scan(store: &Store, from: &[u8], until: Option<&[u8]>) -> Rows {
    store.tree.view().expect("the disk works").scan(from.to_vec(), until.map(<[u8]>::to_vec), true)
}

fn keys_of(rows: impl Iterator<Item = <Rows as Iterator>::Item>) -> Vec<Vec<u8>> {
    rows.map(|row| row.expect("the disk works").0.to_vec()).collect()
}

#[test]
fn long_keys_take_less_memory_than_the_cache() {
    let fixture = Fixture::new("memory");
    for key_bytes in [4000, 15_000, 30_000] {
        let peak_bytes = fill(&fixture.create(), &mut Random::new(1), key_bytes, 40);
        assert!(peak_bytes < CACHE_BYTES, "keys of {key_bytes} bytes took {peak_bytes} bytes");
    }
}

#[test]
fn compactions_after_a_restart_keep_the_large_blocks() {
    let fixture = Fixture::new("restart");
    let mut random = Random::new(2);
    let store = fixture.create();
    fill(&store, &mut random, 15_000, 20);
    let name = store.name().to_owned();
    drop(store);

    // Short keys ask for no larger blocks, but their compactions rewrite the long ones.
    let store = fixture.stores.open(&name, EngineKind::Fjall).expect("the disk works");
    let peak_bytes = fill(&store, &mut random, 100, 25);
    assert!(peak_bytes < CACHE_BYTES, "the keys took {peak_bytes} bytes");
}

#[test]
fn an_open_scan_goes_on_after_the_blocks_have_grown() {
    let fixture = Fixture::new("open-scan");
    let store = fixture.create();
    let keys: BTreeSet<_> = (0..5).map(|number| vec![0, number * 50]).collect();
    write(&store, &keys, 1000);
    let mut scans = Vec::new();
    for read_count in 0..=keys.len() {
        let mut rows = scan(&store, &[0], Some(&[0, 201]));
        scans.push((keys_of(rows.by_ref().take(read_count)), rows));
    }

    assert_eq!(fixture.block_bytes(&store), BLOCK_BYTES_MIN);
    fill(&store, &mut Random::new(3), 15_000, 8);
    assert!(fixture.block_bytes(&store) > BLOCK_BYTES_MIN);
    for (mut found, rows) in scans {
        found.extend(keys_of(rows));
        assert_eq!(found, Vec::from_iter(keys.clone()));
    }
}

/// The keys agree for long stretches and are prefixes of each other, so many of them have the same rank.
#[test]
fn long_keys_with_one_prefix_are_scanned_in_order() {
    let fixture = Fixture::new("order");
    let mut random = Random::new(4);
    let mut keys = BTreeSet::new();
    for _ in 0..300 {
        let mut key = vec![0; 16 << 10];
        for _ in 0..random.below(6) {
            let length = key.len() + random.pick(&[1, 24, 25, 70]);
            key.resize(length, *random.pick(&[0, 1, 255]));
        }
        keys.insert(key);
    }
    let store = fixture.create();
    write(&store, &keys, 0);

    let keys = Vec::from_iter(keys);
    assert!(keys_of(scan(&store, &[0], None)) == keys);
    for _ in 0..20 {
        let end = random.below(keys.len() as u64) as usize;
        let start = random.below(end as u64 + 1) as usize;
        let found = keys_of(scan(&store, &keys[start], Some(&keys[end])));
        assert!(found == keys[start..end], "keys {start} to {end}");
    }
}
