//! dkv never deletes, moves or overwrites a file that it did not write.

use std::fs;
use std::path::Path;

use dkv::node::disk::Directory;
use dkv::node::member::{Identity, Incarnation, Record};
use dkv::node::snapshots::Snapshots;
use dkv::node::wal::Wal;
use dkv::raft::{Durable, EntryId, Index, NodeId, Term};

use crate::kit::backups::{RESTORE, backed_up, names};
use crate::kit::{Member, Scratch, run_in, succeed_in};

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
        fs::create_dir_all(path.parent().expect("the path has a parent")).expect("the directory is writable");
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
        write(scratch.path(), &[name]);
        let log = Member::try_alone(scratch.path(), &[]).err().expect("the directory is not empty");
        assert!(log.contains(&format!("is not a dkv data directory (it contains {name:?})")), "{log}");
        assert_kept(scratch.path(), &[name]);
        assert_eq!(names(scratch.path()).len(), 1);
    }
}

#[test]
fn discarding_a_member_that_was_never_admitted_keeps_other_files() {
    let scratch = Scratch::new("foreign-unused");
    let disk = Directory::take(scratch.path()).expect("the directory is writable");
    Wal::create(&disk, 1, &Durable::empty(), 4096).expect("the directory is writable");
    let identity = Identity { cluster: 1, member: NodeId(9) };
    let start = Incarnation { directory: 1, generation: 0, token: 0 };
    Record { identity, start, others: [].into() }.write(&disk).expect("the file is writable");
    drop(disk);
    write(scratch.path(), SIMILAR);
    Member::alone(scratch.path(), &[]).put("key", "value");
    assert_kept(scratch.path(), SIMILAR);
}

#[test]
fn restarts_snapshots_and_recovery_keep_other_files() {
    let scratch = backed_up("foreign-used");
    let old = scratch.join("old");
    let recover = "recover old --force-new-cluster --yes";
    write(&old, SIMILAR);
    write(&old, &["recovered"]);
    Member::alone(&old, &[]).put("key", "later");
    let snapshots = Snapshots::new(Directory::take(&old).expect("the member has stopped"));
    snapshots.remove_before(EntryId::new(Term(9), Index(9))).expect("the directory is writable");
    drop(snapshots);
    let (code, output) = run_in(scratch.path(), recover);
    assert!(code == Some(1) && output.contains("move that file out of the data directory"), "{output}");
    assert_kept(&old, &["recovered"]);

    fs::remove_file(old.join("recovered")).expect("the file exists");
    succeed_in(scratch.path(), recover);
    assert_kept(&old, SIMILAR);
    // Every file that the old member wrote is in the archive. The record of its token stays, as the operator's files do.
    let mut left = names(&old);
    assert!(left.remove("dkv-peers"));
    assert_eq!(left.extract_if(.., |name| name.starts_with("dkv-token-")).count(), 1);
    left.retain(|name| !SIMILAR.contains(&name.as_str()) && !name.starts_with("snapshot-"));
    assert_eq!(Vec::from_iter(left), ["before-recovery", "lock", "log-00000000000000000001", "member"]);
    let member = Member::alone(&old, &[]);
    assert_eq!(member.request(&["get", "key"]), "key\nlater\n");
}

#[test]
fn the_recorder_rotates_only_recordings() {
    for name in ["notes", "notes.3"] {
        let scratch = Scratch::new("foreign-recording");
        write(scratch.path(), &[name]);
        let flag = format!("--record={}", scratch.join("notes").display());
        let mut member = Member::alone(&scratch.join("data"), &[&flag]);
        member.put("key", "value");
        assert_kept(scratch.path(), &[name]);
        member.await_log(&format!("{name} exists and is not a recording"));
    }
}

#[test]
fn up_and_torture_keep_other_files() {
    let scratch = Scratch::new("foreign-tools");
    let files =
        ["up/cluster.json", "other/history.jsonl", "other/n1.log", "out/n1/notes", "out/recordings/a.rec"];
    write(scratch.path(), &files);
    let (code, output) = run_in(scratch.path(), "up --data up");
    assert!(code == Some(1) && output.contains("does not describe a cluster"), "{output}");
    let torture = "torture --server /bin/false --faults kill --out";
    let (code, output) = run_in(scratch.path(), &format!("{torture} other"));
    assert!(code == Some(2) && output.contains("holds no earlier run"), "{output}");
    fs::write(scratch.join("out/history.jsonl"), r#"{"seed":1,"members":3}"#).expect("the file is writable");
    assert_eq!(run_in(scratch.path(), &format!("{torture} out")).0, Some(3));
    assert_kept(scratch.path(), &files);
}

#[test]
fn a_data_directory_of_etcd_is_recognized() {
    let scratch = backed_up("foreign-etcd");
    let files = ["etcd/member/snap/db", "etcd/member/wal/0.wal"];
    write(scratch.path(), &files);
    let restore = format!("{RESTORE} --data-dir etcd");
    let commands = [&restore, "recover etcd --force-new-cluster --yes", "wal verify etcd", "doctor etcd"];
    let outputs = commands.map(|line| run_in(scratch.path(), line).1);
    for output in outputs.into_iter().chain(Member::try_alone(&scratch.join("etcd"), &[]).err()) {
        assert!(output.contains("an etcd data directory") && output.contains("snapshot restore"), "{output}");
    }
    assert_kept(scratch.path(), &files);
    assert_eq!(names(&scratch.join("etcd")).len(), 1);
}
