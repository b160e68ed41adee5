//! dkv never deletes, moves or overwrites a file that it did not write.

use std::fs;
use std::path::Path;

use dkv::node::disk::Directory;
use dkv::node::member::{Identity, Record, Start};
use dkv::node::snapshots::Snapshots;
use dkv::node::wal::Wal;
use dkv::raft::{Durable, EntryId, Index, NodeId, Term};

use super::lost_directory::{put, serve};
use super::restore::{RESTORE, backed_up, dkv, names, succeeds};
use crate::directory::Scratch;

/// Names that resemble those of a member's files.
const SIMILAR: &[&str] = &[
    "log-7",
    "log-notes.txt",
    "member.bak",
    "next-steps.md",
    "recovered-photos",
    "snapshot-00000000000000000000-00000000000000000001.bak",
    "snapshot-0.db",
    "spare-keys",
];

fn write(directory: &Path, files: &[&str]) {
    for path in files.iter().map(|name| directory.join(name)) {
        fs::create_dir_all(path.parent().expect("it has a parent")).expect("the directory is writable");
        fs::write(path, "mine").expect("the directory is writable");
    }
}

fn assert_kept(directory: &Path, files: &[&str]) {
    for name in files {
        assert_eq!(fs::read_to_string(directory.join(name)).ok().as_deref(), Some("mine"), "{name}");
    }
}

#[test]
fn a_new_member_refuses_a_directory_with_such_a_file() {
    for name in SIMILAR.iter().chain(&["member", "next", "spare", "told", "recovered"]) {
        let scratch = Scratch::new("foreign-new");
        write(&scratch.0, &[name]);
        let log = serve(&scratch.0, &[]).err().expect("the directory is not empty");
        assert!(log.contains(&format!("is not a dkv data directory (it contains {name:?})")), "{log}");
        assert_kept(&scratch.0, &[name]);
        assert_eq!(names(&scratch.0).len(), 1);
    }
}

#[test]
fn discarding_a_member_that_was_never_admitted_keeps_other_files() {
    let scratch = Scratch::new("foreign-unused");
    let disk = Directory::take(&scratch.0).expect("the directory is writable");
    Wal::create(&disk, 1, &Durable::empty(), 4096).expect("the directory is writable");
    let identity = Identity { cluster: 1, member: NodeId(9) };
    let start = Start { directory: 1, generation: 0, token: 0 };
    Record { identity, start, others: [].into() }.write(&disk).expect("it is writable");
    drop(disk);
    write(&scratch.0, SIMILAR);
    put(&serve(&scratch.0, &[]).expect("the member starts"), "value");
    assert_kept(&scratch.0, SIMILAR);
}

#[test]
fn restarts_snapshots_and_recovery_keep_other_files() {
    let scratch = backed_up("foreign-used");
    let old = scratch.0.join("old");
    let recover = "recover old --force-new-cluster --yes";
    write(&old, SIMILAR);
    write(&old, &["recovered"]);
    put(&serve(&old, &[]).expect("the member starts"), "later");
    let snapshots = Snapshots::new(Directory::take(&old).expect("the member has stopped"));
    snapshots.remove_before(EntryId::new(Term(9), Index(9))).expect("the directory is writable");
    drop(snapshots);
    let (code, output) = dkv(&scratch.0, recover);
    assert!(code == Some(1) && output.contains("move that file out of the data directory"), "{output}");
    assert_kept(&old, &["recovered"]);

    fs::remove_file(old.join("recovered")).expect("the file exists");
    succeeds(&scratch.0, recover);
    assert_kept(&old, SIMILAR);
    // Every file that the old member wrote is in the archive.
    let mut left = names(&old);
    left.retain(|name| !SIMILAR.contains(&name.as_str()) && !name.starts_with("snapshot-"));
    assert_eq!(Vec::from_iter(left), ["before-recovery", "lock", "log-00000000000000000001", "member"]);
    let member = serve(&old, &[]).expect("the member starts");
    assert!((0..50).any(|_| member.asked(&["get", "key"]) == (true, "key\nlater\n".to_owned())));
}

#[test]
fn the_recorder_rotates_only_recordings() {
    for name in ["notes", "notes.3"] {
        let scratch = Scratch::new("foreign-recording");
        write(&scratch.0, &[name]);
        let flag = format!("--record={}", scratch.0.join("notes").display());
        let mut member = serve(&scratch.0.join("data"), &[&flag]).expect("the member starts");
        put(&member, "value");
        assert_kept(&scratch.0, &[name]);
        member.complains_of(&format!("{name} exists and is not a recording"));
    }
}

#[test]
fn up_and_torture_keep_other_files() {
    let scratch = Scratch::new("foreign-tools");
    let files =
        ["up/cluster.json", "other/history.jsonl", "other/n1.log", "out/n1/notes", "out/recordings/a.rec"];
    write(&scratch.0, &files);
    let (code, output) = dkv(&scratch.0, "up --data up");
    assert!(code == Some(1) && output.contains("does not describe a cluster"), "{output}");
    let torture = "torture --server /bin/false --faults kill --out";
    let (code, output) = dkv(&scratch.0, &format!("{torture} other"));
    assert!(code == Some(2) && output.contains("holds no earlier run"), "{output}");
    fs::write(scratch.0.join("out/history.jsonl"), r#"{"seed":1,"members":3}"#).expect("it is writable");
    assert_eq!(dkv(&scratch.0, &format!("{torture} out")).0, Some(3));
    assert_kept(&scratch.0, &files);
}

#[test]
fn a_data_directory_of_etcd_is_recognized() {
    let scratch = backed_up("foreign-etcd");
    let files = ["etcd/member/snap/db", "etcd/member/wal/0.wal"];
    write(&scratch.0, &files);
    let restore = format!("{RESTORE} --data-dir etcd");
    let commands = [&restore, "recover etcd --force-new-cluster --yes", "wal verify etcd", "doctor etcd"];
    let outputs = commands.map(|line| dkv(&scratch.0, line).1);
    for output in outputs.into_iter().chain(serve(&scratch.0.join("etcd"), &[]).err()) {
        assert!(output.contains("an etcd data directory") && output.contains("snapshot restore"), "{output}");
    }
    assert_kept(&scratch.0, &files);
    assert_eq!(names(&scratch.0.join("etcd")).len(), 1);
}
