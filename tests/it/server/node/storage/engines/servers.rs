//! Servers on each engine, alone and in mixed clusters.

use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use dkv::handoff::block_on;
use dkv::kv::{self, Put, SimpleOp, TxnOp, View};
use dkv::machine::{Level, Meta};
use dkv::node::EngineKind::{self, Fjall, Memory, Redb};
use dkv::node::disk::Directory;
use dkv::node::disk::simulated::SimulatedDisk;
use dkv::node::server::Extras;
use dkv::node::transport::Faults;
use dkv::node::{Timeouts, backup};
use dkv::raft::NodeId;

use super::running::{Running, Site, alone, assert_has, extras, settings};
use super::{CONVERSIONS, assert_same_backups, names};
use crate::kit::cases::size;
use crate::kit::engines::{DISK_WORKS, scratch};
use crate::kit::{Fault, OFTEN, Purpose, Scratch, delay, free_address, poll};

const SNAPSHOT_ENTRIES: u64 = 20;

/// The directories and addresses of a cluster.
struct Cluster {
    addresses: Vec<String>,
    faults: Faults,
    scratch: Scratch,
}

impl Cluster {
    fn new(members: usize) -> Cluster {
        Cluster {
            addresses: (0..members).map(|_| free_address()).collect(),
            faults: Faults::default(),
            scratch: scratch(),
        }
    }

    fn start(&self, id: usize, extras: &Extras) -> Running {
        let directory = self.scratch.join(id.to_string());
        let mut settings = settings(id as u64, &self.addresses, directory, SNAPSHOT_ENTRIES);
        // A busy machine must not change the leader.
        let pace = Timeouts::new(Duration::from_millis(50), Duration::from_secs(2));
        settings.pace = Timeouts { patience: settings.pace.patience, ..pace };
        Running::start_at(Site::Real(self.faults.clone()), settings, extras.clone())
            .expect("the member starts")
    }

    fn names(&self, id: usize, prefix: &str) -> Vec<String> {
        names(&Directory::look_at(&self.scratch.join(id.to_string())).expect(DISK_WORKS), prefix)
    }
}

fn make_leader(members: &[Option<Running>], id: usize) {
    let wanted = NodeId(id as u64);
    let running = || members.iter().flatten();
    poll(OFTEN, "leadership is transferred", || {
        for member in running()
            .filter(|member| member.client.raft_status().leader == Some(member.client.raft_status().id))
        {
            drop(Fault::Transfer.tolerate(block_on(member.client.move_leader(wanted))));
        }
        running().all(|member| member.client.raft_status().leader == Some(wanted))
    });
}

/// For each leader and follower in turn: the follower misses entries that the leader purges, copies the store while
/// writes go on, restarts and leads.
fn followers_catch_up(kinds: [EngineKind; 3], pairs: &[(usize, usize)]) {
    let cluster = Cluster::new(3);
    let start =
        |id: usize| Some(cluster.start(id, &extras(kinds[id]).cache_bytes(256 << 10).archive_bytes(0)));
    let mut members = [0, 1, 2].map(start);
    let mut count = 0;
    fn member(members: &[Option<Running>], id: usize) -> &Running {
        members[id].as_ref().expect("the member runs")
    }
    member(&members, 0).await_level_2();
    for &(leader, follower) in pairs {
        let mut put = |at: &Running, more: usize| {
            at.put_all(count..count + more);
            count += more;
            count
        };
        make_leader(&members, leader);
        members[follower].take().expect("the member runs").stop();
        // Otherwise the entries would wait in the queue of the connection.
        cluster.faults.cut(NodeId(leader as u64), NodeId(follower as u64));
        let old_store = cluster.names(follower, "store-");
        let missed = member(&members, leader).client.raft_status().last;
        poll(OFTEN, "the leader purges what the follower lacks", || {
            put(member(&members, leader), 30);
            member(&members, leader).snapshot().0 > missed.0 + 2 * SNAPSHOT_ENTRIES
        });

        cluster.faults.heal();
        members[follower] = start(follower);
        let goal = member(&members, leader).client.raft_status().last;
        poll(OFTEN, "the follower catches up", || {
            put(member(&members, leader), 2);
            delay(Purpose::Pacing, Duration::from_millis(20));
            assert!(
                !member(&members, follower).has_ended(),
                "{:?}",
                members[follower].take().and_then(Running::end)
            );
            member(&members, follower).client.view().position().applied.index > goal
        });
        member(&members, follower).read();
        poll(OFTEN, "the old store is removed", || {
            let stores = cluster.names(follower, "store-");
            stores.len() == old_store.len() && stores.iter().all(|store| !old_store.contains(store))
        });

        members[follower].take().expect("the member runs").stop();
        members[follower] = start(follower);
        make_leader(&members, follower);
        let count = put(member(&members, follower), 5);
        let mut views = Vec::new();
        poll(OFTEN, "all members are at one entry", || {
            views = members.iter().flatten().map(Running::read).collect();
            views.iter().all(|view| view.position() == views[0].position())
        });
        assert_has(&views[follower], count);
        assert_same_backups(&views);
    }
    members.into_iter().flatten().for_each(Running::stop);
}

#[test]
#[ignore = "gate"]
fn a_follower_catches_up_with_a_leader_of_any_other_engine() {
    let pairs = [(0, 1), (1, 2), (2, 0), (0, 2), (2, 1), (1, 0)];
    followers_catch_up([Memory, Redb, Fjall], size(&pairs[..3], &pairs));
}

#[test]
fn a_follower_on_redb_catches_up_with_a_leader_on_redb() {
    followers_catch_up([Redb, Redb, Memory], &[(0, 1)]);
}

#[test]
#[ignore = "gate"]
fn a_follower_on_fjall_catches_up_with_a_leader_on_fjall() {
    followers_catch_up([Fjall, Fjall, Memory], &[(0, 1)]);
}

/// The leader changes its engine exactly at a snapshot, and then loses its snapshot file if it has one. It has no quorum
/// without a follower that needs that snapshot.
fn a_converted_leader_sends_its_snapshot(before: EngineKind, after: EngineKind) {
    for follower in [Redb, Memory] {
        let cluster = Cluster::new(3);
        let start = |id: usize, kind| cluster.start(id, &extras(kind).archive_bytes(0));
        let members = [start(0, before), start(1, Redb), start(2, follower)].map(Some);
        make_leader(&members, 0);
        let [leader, lost, lagging] = members.map(|member| member.expect("the member runs"));
        poll(OFTEN, "the level rises", || {
            Meta::of(&lagging.read()).expect(DISK_WORKS).level >= Level::QUEUES
        });
        lagging.stop();

        // The live keys fill more than one piece of the copy, and so does their history.
        for key in ["a", "b", "c", "d", "e"].repeat(2) {
            block_on(leader.client.propose(&super::put(key, vec![7; 1 << 20]))).expect("the put succeeds");
        }
        let needed = leader.read().position().applied.index.0;
        poll(OFTEN, "a snapshot at the end of the log", || {
            let last = leader.read().position().applied.index;
            let is_there = leader.snapshot() == last && last.0 > needed + 2 * SNAPSHOT_ENTRIES;
            // A snapshot that is due gets time to finish.
            if !is_there && last.0 < leader.snapshot().0 + SNAPSHOT_ENTRIES {
                leader.put_all(0..1);
            }
            is_there
        });
        lost.stop();
        leader.stop();

        let leader = start(0, after);
        let files = cluster.names(0, "snapshot-0");
        assert_eq!(files.is_empty(), before != Memory, "{files:?}");
        for name in files {
            // The member itself removes a file that is obsolete.
            drop(std::fs::remove_file(cluster.scratch.join("0").join(name)));
        }
        let members = [leader, start(2, follower)];
        let mut views = Vec::new();
        poll(OFTEN, "both members are at one entry", || {
            views = members.iter().map(Running::read).collect();
            views[0].position() == views[1].position()
        });
        assert_same_backups(&views);
        members.into_iter().for_each(Running::stop);
    }
}

#[test]
#[ignore = "gate"]
fn a_leader_in_memory_sends_its_checkpoint() {
    a_converted_leader_sends_its_snapshot(Redb, Memory);
}

#[test]
#[ignore = "gate"]
fn a_leader_on_disk_rewrites_its_snapshot_file() {
    a_converted_leader_sends_its_snapshot(Memory, Redb);
}

/// A follower misses entries that its leader purges, and the leader restarts. The follower then catches up from the
/// archive while writes go on. After a longer absence it copies the store.
fn a_follower_catches_up_from_the_archive(kinds: [EngineKind; 3]) {
    const ARCHIVE_BYTES: u64 = 256 << 10;
    let cluster = Cluster::new(3);
    let start = |id: usize| {
        Some(cluster.start(id, &extras(kinds[id]).cache_bytes(256 << 10).archive_bytes(ARCHIVE_BYTES)))
    };
    let mut members = [0, 1, 2].map(start);
    let mut count = 0;
    let mut put = |at: &Option<Running>, batches: usize| {
        for _ in 0..batches {
            at.as_ref().expect("the member runs").put_all(count..count + 10);
            count += 10;
        }
        count
    };
    let read = |at: &Option<Running>| at.as_ref().expect("the member runs").read();
    make_leader(&members, 0);
    poll(OFTEN, "the level rises", || Meta::of(&read(&members[2])).expect(DISK_WORKS).level >= Level::QUEUES);
    put(&members[0], 100);
    for (missed_batches, copies) in [(30, false), (150, true)] {
        poll(OFTEN, "the leader has an archive", || {
            put(&members[0], 1) > 0 && !cluster.names(0, "archive-").is_empty()
        });
        let last = read(&members[2]).position().applied.index;
        members[2].take().expect("the member runs").stop();
        let stores = || [cluster.names(2, "store-"), cluster.names(2, "image-")].concat();
        let old_stores = stores();
        // After the first restart the leader no longer keeps its log for the follower. The second one drops the entries
        // that wait in the queue of the connection.
        for batches in [missed_batches, 0] {
            members[0].take().expect("the member runs").stop();
            members[0] = start(0);
            make_leader(&members, 0);
            put(&members[0], batches);
        }
        let checkpoint = members[0].as_ref().expect("the member runs").snapshot();
        assert!(
            checkpoint.0 > last.0 + 2 * SNAPSHOT_ENTRIES,
            "the leader has purged what the follower lacks"
        );
        let archived = cluster.names(0, "archive-").into_iter();
        let size =
            |name| std::fs::metadata(cluster.scratch.join("0").join(name)).map_or(0, |file| file.len());
        assert!((1..=ARCHIVE_BYTES).contains(&archived.map(size).sum()));

        members[2] = start(2);
        let goal = read(&members[0]).position().applied.index;
        let mut has_copied = false;
        // The writes that go on must fit into the archive, however long the follower takes.
        let mut batches = 0..10;
        poll(OFTEN, "the follower catches up", || {
            put(&members[0], usize::from(batches.next().is_some()));
            has_copied |= stores() != old_stores;
            members[2].as_ref().expect("the member runs").client.view().position().applied.index >= goal
        });
        assert_eq!(has_copied || stores() != old_stores, copies);
        let count = put(&members[0], 1);
        let mut views = Vec::new();
        poll(OFTEN, "all members are at one entry", || {
            views = members.iter().map(read).collect();
            views.iter().all(|view| view.position() == views[0].position())
        });
        assert_has(&views[2], count);
        assert_same_backups(&views);
        // A follower in memory replaces the image of a copy at once.
        if kinds[2] == Memory {
            break;
        }
    }
    members.into_iter().flatten().for_each(Running::stop);
}

#[test]
#[ignore = "gate"]
fn a_follower_on_disk_catches_up_from_the_archive_and_copies_beyond_its_budget() {
    a_follower_catches_up_from_the_archive([Redb, Memory, Fjall]);
}

#[test]
#[ignore = "gate"]
fn a_follower_in_memory_catches_up_from_the_archive() {
    a_follower_catches_up_from_the_archive([Fjall, Redb, Memory]);
}

fn restarts_convert_the_store(level: u8) {
    let cluster = Cluster::new(1);
    let mut count = 0;
    let mut hash = None;
    for kind in CONVERSIONS {
        // The second start opens the store that the first has converted.
        for more in [0, 50] {
            let server = cluster.start(0, &extras(kind).cache_bytes(256 << 10).max_level(level));
            let found = backup::hash(&server.read());
            assert_eq!(hash.get_or_insert(found.clone()), &found, "{kind}");
            let stores = cluster.names(0, "store-");
            assert_eq!(stores.len(), usize::from(kind != Memory), "{kind}: {stores:?}");
            assert!(stores.iter().all(|store| store.ends_with(&kind.to_string())), "{kind}: {stores:?}");
            if more > 0 {
                let before = server.client.raft_status().last;
                server.put_all(count..count + more);
                count += more;
                let has_files = kind == Memory || level == 1;
                poll(OFTEN, "the directory has only what this engine needs", || {
                    server.try_put(0).expect(DISK_WORKS);
                    server.snapshot() > before
                        && cluster.names(0, "snapshot-").is_empty() != has_files
                        && cluster.names(0, "image-").is_empty()
                });
            }
            assert_has(&server.read(), count);
            hash = Some(backup::hash(&server.read()));
            server.stop();
        }
    }
}

#[test]
fn a_restart_converts_between_all_engines() {
    restarts_convert_the_store(2);
}

#[test]
fn a_restart_converts_between_all_engines_at_level_1() {
    restarts_convert_the_store(1);
}

/// The listener stands for the copy that another test's child holds between its fork and its program.
#[test]
fn a_test_member_waits_for_a_port_that_is_still_open() {
    let cluster = Cluster::new(1);
    let copy = TcpListener::bind(&cluster.addresses[0]).expect("the port is free");
    thread::spawn(move || {
        delay(Purpose::Fault, Duration::from_millis(200));
        drop(copy);
    });
    let server = cluster.start(0, &extras(Memory));
    server.put_all(0..1);
    assert_has(&server.read(), 1);
    server.stop();
}

/// Each transaction sets two keys to one value.
#[test]
fn readers_see_whole_transactions_while_writers_cause_flushes() {
    for kind in [Redb, Fjall] {
        let cluster = Cluster::new(1);
        let server = cluster.start(0, &extras(kind).cache_bytes(128 << 10));
        let is_done = AtomicBool::new(false);
        server.await_level_2();
        let write = |writer: u8| {
            for number in 0..30 {
                let put = |key| TxnOp::Simple(SimpleOp::Put(Put::new(key, [writer, number].repeat(200))));
                let txn =
                    kv::Txn { compares: Vec::new(), then: vec![put("a"), put("z")], otherwise: Vec::new() };
                block_on(server.client.propose(&kv::Command::new(kv::Op::Txn(txn))))
                    .expect("the member is the leader");
            }
        };
        let read = || {
            while !is_done.load(Ordering::Relaxed) {
                let view = server.client.view();
                let first = view.get(b"a").expect(DISK_WORKS).map(|kv| kv.record);
                delay(Purpose::Pacing, Duration::from_millis(2));
                assert_eq!(view.get(b"z").expect(DISK_WORKS).map(|kv| kv.record), first, "{kind}");
            }
        };
        thread::scope(|scope| {
            (0..2).for_each(|_| _ = scope.spawn(read));
            let writers = [0, 1, 2, 3].map(|writer| scope.spawn(move || write(writer)));
            let outcomes = writers.map(|writer| writer.join().is_ok());
            is_done.store(true, Ordering::Relaxed);
            assert_eq!(outcomes, [true; 4]);
        });
        assert_eq!(server.read().get(b"a").expect(DISK_WORKS).map(|kv| kv.record.version), Some(120));
        server.stop();
    }
}

#[test]
fn many_puts_share_their_syncs_and_a_checkpoint_writes_no_file() {
    const PUTS: usize = 2000;
    let disk = SimulatedDisk::new();
    let mut settings = alone(500);
    settings.segment_bytes = 2 << 20;
    let server = Running::start(&disk, &settings, &extras(Redb).cache_bytes(4 << 20)).expect(DISK_WORKS);
    server.await_level_2();
    let before = disk.operations();
    server.put_all(0..PUTS);
    poll(OFTEN, "there is a checkpoint", || server.snapshot().0 >= 500);
    let (_, log_syncs) =
        server.client.metrics().log_syncs.counts().last().expect("the histogram has buckets");
    assert!(log_syncs < PUTS as u64 / 10, "{log_syncs} syncs of the log");
    let operations = disk.operations() - before;
    assert!(operations < PUTS as u64 / 2, "{operations} writes and syncs of the log and the store");
    assert_eq!(names(&disk, "snapshot-"), [""; 0]);
    assert_has(&server.read(), PUTS);
    server.stop();
}
