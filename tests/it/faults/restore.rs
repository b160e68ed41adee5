//! `dkv snapshot restore` and `dkv recover`: empty directories, cleanup after a failure, and skipped revisions.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use dkv::kv::View;
use dkv::node::disk::Directory;
use dkv::node::founding::remains;

use super::lost_directory::{put, serve};
use crate::directory::Scratch;
use crate::small_disk::SmallDisk;

/// Runs `dkv` in `directory`. Returns its exit code and its output.
pub(super) fn dkv(directory: &Path, line: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dkv"));
    let output = command.current_dir(directory).args(line.split_whitespace()).output().expect("dkv runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

pub(crate) fn succeeds(directory: &Path, line: &str) -> String {
    let (code, output) = dkv(directory, line);
    assert_eq!(code, Some(0), "{line}: {output}");
    output
}

pub(super) fn names(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).expect("the directory exists").flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

pub(crate) const RESTORE: &str = "snapshot restore backup --initial-cluster-token new";

/// A directory with a stopped member in `old`, and its `backup`.
pub(super) fn backed_up(name: &str) -> Scratch {
    let scratch = Scratch::new(name);
    let member = serve(&scratch.0.join("old"), &[]).expect("the member starts");
    put(&member, "saved");
    succeeds(&scratch.0, &format!("snapshot save backup --endpoints {}", member.clients));
    scratch
}

/// The cluster id and the revision of a stopped member.
fn cluster_and_revision(directory: &Path) -> (u64, u64) {
    let found = Directory::look_at(directory).and_then(|disk| remains(&disk)).expect("it holds a member");
    (found.identity.cluster, found.state.position().revision.0)
}

#[test]
fn restore_accepts_the_directories_that_serve_accepts() {
    let scratch = backed_up("restore-empty");
    for (number, (name, is_empty)) in
        [("lost+found", true), (".snapshot", true), ("logs", false), ("next", false)].into_iter().enumerate()
    {
        let [served, restored] = ["served", "restored"].map(|kind| format!("{kind}{number}"));
        for directory in [&served, &restored] {
            fs::create_dir_all(scratch.0.join(directory).join(name)).expect("the directory is writable");
        }
        assert_eq!(serve(&scratch.0.join(&served), &[]).is_ok(), is_empty, "{name}");
        let (code, output) = dkv(&scratch.0, &format!("{RESTORE} --data-dir {restored}"));
        assert_eq!(code == Some(0), is_empty, "{name}: {output}");
        let left = names(&scratch.0.join(&restored));
        assert!(left.contains(name) && (is_empty || left.len() == 1), "{left:?}");
    }
    succeeds(&scratch.0, &format!("{RESTORE} --data-dir parent/new"));
    let mode = fs::metadata(scratch.0.join("parent/new")).expect("it was created").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn a_failed_restore_removes_only_what_it_created() {
    let scratch = backed_up("restore-failed");
    let locked = Directory::take(&scratch.0.join("locked")).expect("the directory is writable");
    let (code, output) = dkv(&scratch.0, &format!("{RESTORE} --data-dir locked"));
    assert!(code == Some(1) && output.contains("another process"), "{output}");
    assert_eq!(names(&scratch.0.join("locked")), ["lock".to_owned()].into());
    drop(locked);

    let Some(disk) = SmallDisk::new(1) else {
        return;
    };
    let volume = &disk.0.0;
    fs::create_dir(volume.join("lost+found")).expect("the disk has space");
    fs::write(volume.join(".keep"), "mine").expect("the disk has space");
    let before = names(volume);
    for directory in [volume.clone(), volume.join("parent/new")] {
        let (code, output) = dkv(&scratch.0, &format!("{RESTORE} --data-dir {}", directory.display()));
        assert!(code == Some(1) && output.contains("No space left"), "{output}");
        assert_eq!(names(volume), before);
    }
}

#[test]
fn a_bumped_revision_is_where_the_new_cluster_continues() {
    let scratch = backed_up("restore-bump");
    let bump = "--bump-revision 1000000000";
    succeeds(&scratch.0, &format!("{RESTORE} --data-dir restored {bump} --mark-compacted"));
    succeeds(&scratch.0, &format!("recover old --force-new-cluster --yes {bump}"));
    for name in ["restored", "old"] {
        let directory = scratch.0.join(name);
        assert_eq!(cluster_and_revision(&directory).1, 1_000_000_002);
        let member = serve(&directory, &[]).expect("the member starts");
        assert!((0..50).any(|_| member.asked(&["get", "key"]) == (true, "key\nsaved\n".to_owned())));
        assert_eq!(member.asked(&["put", "key", "later"]), (true, "OK\n".to_owned()));
        drop(member);
        assert_eq!(cluster_and_revision(&directory).1, 1_000_000_003);
    }
}

#[test]
fn only_members_with_the_same_bump_form_a_cluster() {
    let scratch = backed_up("restore-same");
    let [a, b, c] = [("a", 7), ("b", 7), ("c", 8)].map(|(name, bump)| {
        let cluster = "--initial-cluster a=127.0.0.1:1,b=127.0.0.1:2,c=127.0.0.1:3";
        succeeds(&scratch.0, &format!("{RESTORE} {cluster} --name {name} --bump-revision {bump}"));
        let directory = scratch.0.join(format!("{name}.dkv"));
        let snapshot = names(&directory).into_iter().find(|name| name.starts_with("snapshot-"));
        let bytes = fs::read(directory.join(snapshot.expect("it has a snapshot"))).expect("it is readable");
        (cluster_and_revision(&directory).0, bytes)
    });
    assert_eq!(a, b);
    assert_ne!(a.0, c.0);
}

#[test]
fn an_invalid_bump_changes_nothing() {
    let scratch = backed_up("restore-invalid");
    let before = [names(&scratch.0), names(&scratch.0.join("old"))];
    for command in [RESTORE, "recover old --force-new-cluster --yes"] {
        for (flags, expected) in [
            (format!("--bump-revision {}", u64::MAX), "too large"),
            (format!("--bump-revision {}", i64::MAX - 10), "too large"),
            ("--mark-compacted".to_owned(), "needs a --bump-revision"),
        ] {
            let (code, output) = dkv(&scratch.0, &format!("{command} {flags}"));
            assert!(code == Some(2) && output.contains(expected), "{output}");
        }
    }
    assert_eq!([names(&scratch.0), names(&scratch.0.join("old"))], before);
}
