//! Members that run short of file descriptors or disk space.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::kit::engines::{DISK_WORKS, scratch};
use crate::kit::etcd::defragment;
use crate::kit::http2::connect_http2;
use crate::kit::programs::{has, program};
use crate::kit::{Cluster, Member, OFTEN, SmallDisk, dkv, dkv_path, free_address, free_port, poll};

/// The command `dkv` under an open-file limit.
fn limited(open_files: u32) -> Command {
    let mut dkv = program("sh");
    dkv.args(["-c", &format!("ulimit -n {open_files} && exec \"$@\""), "sh", dkv_path()]);
    dkv
}

fn start(open_files: u32, directory: &Path, flags: &[&str]) -> Result<Member, String> {
    let mut dkv = limited(open_files);
    let clients = free_address();
    dkv.args(["serve", "--threads=1", "--cache-bytes=1MiB", "--listen-client-urls", &clients]).args(flags);
    dkv.arg(format!("--initial-cluster=default=127.0.0.1:{}", free_port())).arg("--data-dir").arg(directory);
    Member::try_launch(&mut dkv, clients).map_err(|(_, log)| log)
}

#[test]
#[ignore = "gate"]
fn fjall_may_have_more_tables_than_the_process_may_open() {
    if !has("etcdctl") {
        return;
    }
    let scratch = scratch();
    let value = "v".repeat(70_000);
    let member = start(96, scratch.path(), &["--engine=fjall"]).expect(DISK_WORKS);
    for number in 0..100 {
        member.put(&format!("k{number}"), &value);
    }
    // With this cache, the rewrite puts each value in a table of its own.
    assert!(defragment(&member).status.success());
    assert!(member.prints(&["get", "k", "--prefix"]).len() > 100 * value.len());
    member.stop();
}

#[test]
fn clients_leave_descriptors_for_every_group() {
    for (flags, expected) in [(&["--engine=fjall"][..], 142), (&["--engine=redb", "--shards=3"], 128)] {
        let scratch = scratch();
        let mut member = start(400, scratch.path(), flags).expect(DISK_WORKS);
        member.put("key", "value");
        let clients: Vec<_> = (0..201).filter_map(|_| connect_http2(&member.address)).collect();
        assert!(clients.len() <= expected, "{flags:?}: {}", clients.len());
        member.await_log(&format!("limit of {expected} client connections"));
    }
}

/// Each limit lets the program open one more file.
#[test]
#[ignore = "gate"]
fn a_lack_of_descriptors_is_not_taken_for_damage() {
    for engine in ["--engine=redb", "--engine=fjall"] {
        let scratch = scratch();
        let flags = [engine, "--snapshot-count=2"];
        let verify = |open_files| {
            let output = limited(open_files)
                .args(["wal", "verify"])
                .arg(scratch.path())
                .output()
                .expect("the program starts");
            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            if output.status.success() { Ok(text) } else { Err(text) }
        };
        let member = start(400, scratch.path(), &flags).expect(DISK_WORKS);
        poll(OFTEN, "there is a checkpoint", || {
            member.put("key", "value");
            verify(400).is_ok_and(|text| text.contains("a checkpoint"))
        });
        member.stop();
        let tool_errors: String = (4..100).map_while(|limit| verify(limit).err()).collect();
        let member_errors: String =
            (16..100).map_while(|limit| start(limit, scratch.path(), &flags).err()).collect();
        for errors in [tool_errors, member_errors] {
            assert!(errors.contains("store-") && errors.contains("raise the open-file limit"), "{errors}");
            assert!(!errors.contains("damaged") && !errors.contains("empty data directory"), "{errors}");
        }
        assert!(verify(400).expect("the store is intact").contains("store verified"));
    }
}

fn a_transfer_waits_for_space(engine: &str) {
    let Some(disk) = SmallDisk::new(80).filter(|_| has("etcdctl")) else {
        return;
    };
    let cluster = Cluster::new(&format!("no-space-{engine}"));
    let flags = ["--engine", engine, "--snapshot-count=2"];
    let start = |member| cluster.try_start_member(member, &[0, 1, 2], &flags).expect(DISK_WORKS);
    let directory = disk.join("member");
    let ballast = disk.join("ballast");
    fs::create_dir(&directory).expect(DISK_WORKS);
    std::os::unix::fs::symlink(directory, cluster.directory(2)).expect(DISK_WORKS);
    // The log takes 32 MiB, so 3 MiB remain.
    fs::write(&ballast, vec![1; 45 << 20]).expect(DISK_WORKS);
    let [first, second, late] = [0, 1, 2].map(start);
    poll(OFTEN, "the level rises", || late.metric("dkv_feature_level") > 1);
    late.stop();
    first.await_ready();
    // A member on disk keeps 32 MiB of its log.
    let rounds = if engine == "memory" { 9 } else { 36 };
    (0..rounds).for_each(|round| first.put_large(&format!("key{}", round % 4)));
    let revision = first.metric("etcd_debugging_mvcc_current_revision").to_string();
    assert!(first.succeeds(&["compact", &revision]));
    for member in [&first, &second] {
        // A linearizable read waits until the member has applied the compaction.
        member.request(&["get", "none"]);
        assert!(defragment(member).status.success());
    }
    // The restart drops the entries that are queued for the late member.
    [first, second].into_iter().for_each(Member::stop);
    let _majority = [0, 1].map(start);

    let mut late = start(2);
    late.await_log("MiB are needed");
    let copied_bytes = late.metric("dkv_engine_copied_bytes_total");
    assert_eq!(copied_bytes > 0, engine != "memory");
    late.await_log("MiB are needed");
    assert_eq!(late.metric("dkv_engine_copied_bytes_total"), copied_bytes);
    assert_eq!(late.metric("dkv_disk_has_room"), 0);

    fs::remove_file(ballast).expect(DISK_WORKS);
    late.await_log("the snapshot transfer has succeeded");
    poll(OFTEN, "the disk has space", || late.metric("dkv_disk_has_room") == 1);
}

#[test]
#[ignore = "gate"]
fn a_snapshot_that_cannot_fit_waits_for_space() {
    a_transfer_waits_for_space("memory");
}

#[test]
#[ignore = "gate"]
fn a_copy_that_did_not_fit_waits_for_space() {
    a_transfer_waits_for_space("redb");
}

/// The store is written at level 2, which has the layout of release 0.1.1.
#[test]
#[ignore = "gate"]
fn a_conversion_waits_for_space_and_the_member_keeps_serving() {
    let Some(disk) = SmallDisk::new(700).filter(|_| has("etcdctl")) else {
        return;
    };
    let directory = disk.join("member");
    let ballast = disk.join("ballast");
    let start = |level| {
        let flags = ["--engine=redb", "--cache-bytes=16MiB", "--max-level", level];
        Member::alone(&directory, &flags)
    };
    let old = start("2");
    (0..70).for_each(|number| old.put_large(&format!("large/{number}")));
    old.stop();
    fs::write(&ballast, vec![1; 400 << 20]).expect(DISK_WORKS);

    let mut member = start("3");
    member.await_log("its conversion needs");
    assert_eq!(member.metric("dkv_engine_converting"), 1);
    let report = dkv(&["doctor", &member.address]).output().expect("the program starts").stdout;
    assert!(String::from_utf8_lossy(&report).contains("paused conversion"));
    assert!(!member.succeeds(&["del", "large/", "--prefix"]));
    assert!(member.succeeds(&["del", "large/0"]));

    fs::remove_file(ballast).expect(DISK_WORKS);
    member.await_log("converted the store");
    member.request(&["del", "large/", "--prefix"]);
    assert_eq!(member.prints(&["get", "", "--prefix"]), "");
}
