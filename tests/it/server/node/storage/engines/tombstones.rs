//! Deleted rows do not slow down fjall's reads. The tests count the blocks that a thread reads, not its time.

use dkv::handoff::block_on;
use dkv::kv::{KeyRange, LeaseId, Put, View};
use dkv::machine::{Command, Lease, Table, Tables, range_at};
use dkv::node::EngineKind::Fjall;
use dkv::node::disk::Directory;
use dkv::node::transport::Faults;

use super::running::{Running, Site, assert_has, extras, key, settings};
use super::{delete, names, put, store_name};
use crate::kit::engines::{DISK_WORKS, Stored, raise, scratch};
use crate::kit::programs::skip;
use crate::kit::{OFTEN, free_address, poll};

/// The number of read system calls that this thread has made.
fn reads() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/thread-self/io").ok()?;
    text.lines().find_map(|line| line.strip_prefix("syscr: ")?.parse().ok())
}

#[test]
fn a_read_passes_no_tombstones_outside_its_range() {
    if reads().is_none() {
        return skip("needs /proc/thread-self/io");
    }
    // There are too few flushes for a compaction.
    let mut stored = Stored::new(Fjall, 256 << 20);
    stored.apply(&raise());
    stored.apply(&Command::Grant { id: LeaseId(2), ttl_seconds: 60 });
    for number in 0..500 {
        let key = format!("k{number:01000}");
        stored.apply(&Command::Put(Put { lease: LeaseId(2), ..Put::new(key.as_str(), "") }));
    }
    stored.flush();
    stored.apply(&Command::Revoke(LeaseId(2)));
    let revision = stored.apply(&put("a", "").into()).revision;
    stored.apply(&Command::Compact(revision));
    assert_eq!(stored.machine.sweep(revision, usize::MAX), Ok(true));
    stored.apply(&put("z", "").into());
    stored.flush();

    let view = stored.view();
    let before = KeyRange::Between("a".into(), "b".into());
    let cost = |expected: usize, read: &dyn Fn() -> usize| {
        let begun = reads().expect("the counter is readable");
        assert_eq!(read(), expected);
        reads().expect("the counter is readable") - begun
    };
    let costs = [
        cost(1, &|| range_at(&view, &KeyRange::One("a".into()), revision).count()),
        cost(1, &|| range_at(&view, &before, revision).count()),
        cost(1, &|| view.count(&before).expect(DISK_WORKS) as usize),
        cost(0, &|| Lease::keys(&view, LeaseId(1)).count()),
        cost(2, &|| view.rows(Table::Events, "".into()).count()),
    ];
    assert!(costs.iter().all(|cost| *cost < 25), "{costs:?}");
    assert!(cost(2, &|| view.range(&KeyRange::all()).count()) > 100, "the store has its tombstones");
}

#[test]
#[ignore = "gate"]
fn an_idle_member_drops_its_tombstones() {
    const KEYS: usize = 10_100;
    let scratch = scratch();
    let addresses = [free_address()];
    let settings = settings(0, &addresses, scratch.path().to_owned(), KEYS as u64 + 50);
    let extras = extras(Fjall).cache_bytes(256 << 20).max_level(1);
    let server = Running::start_at(Site::Real(Faults::default()), settings, extras).expect(DISK_WORKS);
    let disk = Directory::look_at(scratch.path()).expect(DISK_WORKS);
    let old = store_name(&disk);
    server.read();
    (0..KEYS).step_by(100).for_each(|first| server.put_all(first..first + 100));
    block_on(server.client.propose(&delete(KeyRange::From(key(50).as_str().into())))).expect(DISK_WORKS);
    // The snapshot after these entries is the only flush.
    server.put_all(0..50);
    poll(OFTEN, "the store is rewritten", || !names(&disk, "store-").contains(&old));
    assert_has(&server.read(), 50);
    server.stop();
}
