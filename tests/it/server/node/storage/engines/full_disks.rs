//! Members that start again after their disk has filled.

use std::fs;
use std::path::Path;

use dkv::handoff::block_on;
use dkv::kv::KeyRange;
use dkv::machine::Tables;
use dkv::node::EngineKind::{self, Memory, Redb};
use dkv::node::disk::simulated::SimulatedDisk;
use dkv::node::disk::{Disk, DiskFile};
use dkv::node::transport::Faults;

use super::running::{Running, Site, alone, assert_has, disk_with_keys, extras, settings};
use super::{delete, names};
use crate::kit::engines::DISK_WORKS;
use crate::kit::etcd::defragment;
use crate::kit::programs::has;
use crate::kit::{
    Fault, Member, OFTEN, SELDOM, SmallDisk, despite, dkv, free_address, output_with_input, poll, printed,
};

fn leave_behind(disk: &SimulatedDisk, name: &str) {
    disk.create(name).and_then(|mut file| file.write_at(0, b"unfinished")).expect(DISK_WORKS);
}

#[test]
fn a_start_removes_the_files_that_a_crash_has_left() {
    let unrecorded = format!("snapshot-{:020}-{:020}", 9, 9999);
    let leftovers = ["arriving", "image-writing", "next", "snapshot-writing", "spare-writing", &unrecorded];
    for kind in [Memory, Redb] {
        let disk = disk_with_keys(&extras(kind), 10);
        leftovers.iter().for_each(|name| leave_behind(&disk, name));
        let server = Running::start(&disk, &alone(1000), &extras(kind)).expect(DISK_WORKS);
        assert_has(&server.read(), 10);
        server.stop();
        let left =
            Vec::from_iter(names(&disk, "").into_iter().filter(|name| leftovers.contains(&name.as_str())));
        assert!(left.is_empty(), "{kind}: {left:?}");
    }
}

/// Gives a new member eight large keys, and a snapshot or a checkpoint of them.
fn write_keys(directory: &Path, engine: &str) {
    let member = Member::alone(directory, &[engine]);
    (0..8).for_each(|number| member.put_large(&format!("large/{number}")));
    assert!(defragment(&member).status.success());
    member.stop();
}

#[test]
#[ignore = "gate"]
fn a_change_of_engine_takes_the_space_of_an_interrupted_one() {
    for engine in ["memory", "fjall"] {
        let Some(disk) = SmallDisk::new(100).filter(|_| has("etcdctl")) else { return };
        let directory = disk.join("member");
        write_keys(&directory, &format!("--engine={engine}"));
        disk.leave_free(2);
        let log = Member::try_alone(&directory, &["--engine=redb"]).err().expect("the store does not fit");
        assert!(log.contains("No space left"), "{log}");

        // What a crash has left of the new store fills the disk.
        disk.leave_free(0);
        fs::rename(disk.join("ballast"), directory.join(format!("store-{:020}.redb", 99))).expect(DISK_WORKS);
        let member = Member::alone(&directory, &["--engine=redb"]);
        assert!(member.request(&["get", "large/", "--prefix"]).len() > 8_000_000);
    }
}

/// The changes of the delete are many times the size of a flush, so the start would write them if it could.
#[test]
#[ignore = "gate"]
fn a_start_needs_no_space_for_the_flush_that_did_not_fit() {
    const KEYS: usize = 300;
    let Some(disk) = SmallDisk::new(20) else { return };
    let mut settings = settings(0, &[free_address()], disk.join("member"), 1 << 20);
    // The log has space for all entries.
    settings.segment_bytes = 1 << 20;
    let start = || Running::start_at(Site::Real(Faults::default()), settings.clone(), extras(Redb));
    let server = start().expect(DISK_WORKS);
    server.await_level_2();
    server.put_all(0..KEYS);
    // The member refuses the delete if the last flush of the puts has found the disk full.
    poll(OFTEN, "the delete is applied on a full disk", || {
        disk.leave_free(5);
        poll(OFTEN, "no flush waits", || server.client.has_space());
        disk.leave_free(0);
        Fault::FullDisk.tolerate(block_on(server.client.propose(&delete(KeyRange::all())))).is_ok()
    });
    poll(OFTEN, "a flush waits for space", || !server.client.has_space());
    drop(server.end());

    let server = start().expect("the member starts on the full disk");
    assert_eq!(server.client.view().count(&KeyRange::all()), Ok(0));
    fs::remove_file(disk.join("ballast")).expect(DISK_WORKS);
    despite(Fault::FullDisk, || server.try_put(0));
    server.stop();
}

#[test]
#[ignore = "gate"]
fn a_new_replica_waits_for_space_while_its_member_serves() {
    let Some(disk) = SmallDisk::new(200) else { return };
    let mut member = Member::alone(&disk.join("member"), &["--shards=1"]);
    member.request(&["put", "key", "value"]);
    disk.leave_free(2);
    member.request(&["shard", "add", "--no-wait"]);
    member.await_log("cannot start the replica until the disk has more space");
    assert_eq!(member.prints(&["get", "key"]), "key\nvalue\n");

    disk.leave_free(100);
    member.request(&["shard", "wait"]);
    despite(Fault::FullDisk, || member.try_request(&["put", "key", "later"]));
}

/// Puts large values until the member refuses one.
fn fill_disk(member: &Member) {
    let value = vec![b'v'; 1_000_000];
    let mut count = 0;
    poll(OFTEN, "the disk is full", || {
        count += 1;
        let mut put = dkv(&["put", &format!("large/{count}"), "--endpoints", &member.address]);
        let output = output_with_input(&mut put, &value);
        let outcome = if output.status.success() { Ok(()) } else { Err(printed(&output)) };
        Fault::FullDisk.tolerate(outcome).is_err_and(|error| error.contains("database space exceeded"))
    });
}

#[test]
#[ignore = "gate"]
fn a_member_reports_its_size_while_its_first_flush_waits_for_space() {
    let Some(disk) = SmallDisk::new(130) else { return };
    let start = || Member::alone(&disk.join("member"), &["--engine=redb"]);
    fill_disk(&start());
    disk.leave_free(0);
    let member = start();
    poll(SELDOM, "the size is known", || member.metric("etcd_mvcc_db_total_size_in_bytes") > 0);
}

fn an_operator_frees_a_disk_that_puts_have_filled(kind: EngineKind) {
    let Some(disk) = SmallDisk::new(160).filter(|_| has("etcdctl")) else { return };
    let directory = disk.join("member");
    let engine = format!("--engine={kind}");
    let start = || Member::alone(&directory, &[&engine, "--cache-bytes=8MiB", "--auto-compaction=off"]);
    disk.leave_free(90);
    let member = start();
    member.put_large("large/first");
    fill_disk(&member);
    drop(member);

    disk.leave_free(0);
    let member = start();
    assert!(member.request(&["get", "large/first"]).len() > 1_000_000);
    drop(member);

    disk.leave_free(40);
    let member = start();
    despite(Fault::FullDisk, || member.try_request(&["del", "large/", "--prefix"]));
    let revision = member.metric("etcd_debugging_mvcc_current_revision").to_string();
    despite(Fault::FullDisk, || member.try_request(&["compact", &revision]));
    despite(Fault::FullDisk, || {
        let output = defragment(&member);
        if output.status.success() { Ok(()) } else { Err(printed(&output)) }
    });
    poll(SELDOM, "the space is free", || member.metric("dkv_disk_has_room") == 1);
    member.put_large("large/last");
}

#[test]
#[ignore = "gate"]
fn a_member_in_memory_starts_on_a_full_disk_and_can_be_emptied() {
    an_operator_frees_a_disk_that_puts_have_filled(Memory);
}

#[test]
#[ignore = "gate"]
fn a_member_on_redb_starts_on_a_full_disk_and_can_be_emptied() {
    an_operator_frees_a_disk_that_puts_have_filled(Redb);
}
