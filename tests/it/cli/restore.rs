//! `dkv snapshot restore` and `dkv recover`: empty directories, cleanup after a failure, and skipped revisions.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use dkv::kv::View;
use dkv::node::disk::Directory;
use dkv::node::founding::remains as read_survivor;

use crate::kit::backups::{RESTORE, backed_up, names};
use crate::kit::{Member, Scratch, SmallDisk, dkv_line, eventually, run_in, succeed_in};

/// The cluster id and the revision of a stopped member.
fn cluster_and_revision(directory: &Path) -> (u64, u64) {
    let survivor = Directory::look_at(directory)
        .and_then(|disk| read_survivor(&disk))
        .expect("the directory holds a member");
    (survivor.identity.cluster, survivor.state.position().revision.0)
}

#[test]
fn restore_accepts_the_directories_that_serve_accepts() {
    let scratch = backed_up("restore-empty");
    for (number, (name, is_empty)) in
        [("lost+found", true), (".snapshot", true), ("logs", false), ("next", false)].into_iter().enumerate()
    {
        let [served, restored] = ["served", "restored"].map(|kind| format!("{kind}{number}"));
        for directory in [&served, &restored] {
            fs::create_dir_all(scratch.join(directory).join(name)).expect("the directory is writable");
        }
        assert_eq!(Member::try_alone(&scratch.join(&served), &[]).is_ok(), is_empty, "{name}");
        let (code, output) = run_in(scratch.path(), &format!("{RESTORE} --data-dir {restored}"));
        assert_eq!(code == Some(0), is_empty, "{name}: {output}");
        let left = names(&scratch.join(&restored));
        assert!(left.contains(name) && (is_empty || left.len() == 1), "{left:?}");
    }
    succeed_in(scratch.path(), &format!("{RESTORE} --data-dir parent/new"));
    let mode =
        fs::metadata(scratch.join("parent/new")).expect("the directory was created").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn a_failed_restore_removes_only_what_it_created() {
    let scratch = backed_up("restore-failed");
    let locked = Directory::take(&scratch.join("locked")).expect("the directory is writable");
    let (code, output) = run_in(scratch.path(), &format!("{RESTORE} --data-dir locked"));
    assert!(code == Some(1) && output.contains("another process"), "{output}");
    assert_eq!(names(&scratch.join("locked")), ["lock".to_owned()].into());
    drop(locked);

    let Some(disk) = SmallDisk::new(1) else {
        return;
    };
    let volume = disk.path();
    fs::create_dir(volume.join("lost+found")).expect("the disk has space");
    fs::write(volume.join(".keep"), "mine").expect("the disk has space");
    let before = names(volume);
    for directory in [volume.to_owned(), volume.join("parent/new")] {
        let (code, output) = run_in(scratch.path(), &format!("{RESTORE} --data-dir {}", directory.display()));
        assert!(code == Some(1) && output.contains("No space left"), "{output}");
        assert_eq!(names(volume), before);
    }
}

/// Starts a restore whose backup is a pipe without a writer, and kills it while it waits for that.
fn interrupt_restore(scratch: &Scratch, directory: &str) {
    let pipe = scratch.join(format!("{directory}.pipe"));
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("the directory is writable");
    let line =
        format!("snapshot restore {directory}.pipe --initial-cluster-token new --data-dir {directory}");
    let mut restore = dkv_line(&line).current_dir(scratch.path()).spawn().expect("dkv starts");
    let mark = scratch.join(directory).join("dkv-restoring");
    eventually("the mark", || fs::metadata(&mark).map_err(|error| error.to_string()));
    restore.kill().and_then(|()| restore.wait()).expect("the restore runs");
}

#[test]
fn every_tool_names_an_interrupted_restore() {
    let scratch = backed_up("restore-interrupted");
    interrupt_restore(&scratch, "new");
    let directory = scratch.join("new");
    // A failed attempt does not finish the restore.
    let (code, output) =
        run_in(scratch.path(), "snapshot restore typo --initial-cluster-token new --data-dir new");
    assert_eq!(code, Some(1), "{output}");

    let reason = "a restore into this directory did not finish";
    for flags in [&[][..], &["--force-new-cluster"], &["--shards", "2"]] {
        let Err(output) = Member::try_alone(&directory, flags) else { panic!("a member starts") };
        assert!(output.contains(reason) && !output.contains("--replace"), "{output}");
    }
    for command in ["doctor", "wal verify", "wal dump", "wal repair", "recover --force-new-cluster --yes"] {
        let (code, output) = run_in(scratch.path(), &format!("{command} new"));
        assert!(code == Some(1) && output.contains(reason), "{command}: {output}");
    }
    succeed_in(scratch.path(), &format!("{RESTORE} --data-dir new"));
    assert_eq!(Member::alone(&directory, &[]).request(&["get", "key"]), "key\nsaved\n");
}

#[test]
fn a_repeated_restore_removes_only_the_files_of_the_interrupted_one() {
    let scratch = backed_up("restore-repeated");
    let directory = scratch.join("new");
    succeed_in(scratch.path(), &format!("{RESTORE} --data-dir new --shards 2"));
    for name in ["dkv-restoring", "notes", "groups/1/notes"] {
        fs::write(directory.join(name), "").expect("the directory is writable");
    }
    fs::create_dir(directory.join(".dkv-convert-0123456789abcdef")).expect("the directory is writable");
    let (code, output) = run_in(scratch.path(), &format!("{RESTORE} --data-dir new"));
    assert!(code == Some(1) && output.contains("groups/1"), "{output}");
    fs::remove_file(directory.join("groups/1/notes")).expect("the file is kept");

    succeed_in(scratch.path(), &format!("{RESTORE} --data-dir new"));
    succeed_in(scratch.path(), &format!("{RESTORE} --data-dir plain"));
    let mut left = names(&directory);
    assert!(left.remove("notes"));
    assert_eq!(left, names(&scratch.join("plain")));
}

#[test]
fn a_bad_backup_leaves_nothing_behind() {
    let scratch = Scratch::new("restore-bad");
    fs::write(scratch.join("backup"), "nonsense").expect("the directory is writable");
    let (code, output) = run_in(scratch.path(), &format!("{RESTORE} --data-dir parent/new"));
    assert_eq!(code, Some(1), "{output}");
    assert_eq!(names(scratch.path()), ["backup".to_owned()].into());
}

#[test]
fn an_unfinished_conversion_does_not_become_an_empty_cluster() {
    let scratch = Scratch::new("restore-conversion");
    fs::write(scratch.join(".converting"), "").expect("the directory is writable");
    let Err(output) = Member::try_alone(scratch.path(), &[]) else { panic!("a member starts") };
    assert!(output.contains("conversion of etcd's data into this directory did not finish"), "{output}");
}

#[test]
fn a_bumped_revision_is_where_the_new_cluster_continues() {
    let scratch = backed_up("restore-bump");
    let bump = "--bump-revision 1000000000";
    succeed_in(scratch.path(), &format!("{RESTORE} --data-dir restored {bump} --mark-compacted"));
    succeed_in(scratch.path(), &format!("recover old --force-new-cluster --yes {bump}"));
    for name in ["restored", "old"] {
        let directory = scratch.join(name);
        assert_eq!(cluster_and_revision(&directory).1, 1_000_000_002);
        let member = Member::alone(&directory, &[]);
        assert_eq!(member.request(&["get", "key"]), "key\nsaved\n");
        assert_eq!(member.run(&["put", "key", "later"]), (true, "OK\n".to_owned()));
        drop(member);
        assert_eq!(cluster_and_revision(&directory).1, 1_000_000_003);
    }
}

#[test]
fn only_members_with_the_same_bump_form_a_cluster() {
    let scratch = backed_up("restore-same");
    let [a, b, c] = [("a", 7), ("b", 7), ("c", 8)].map(|(name, bump)| {
        let cluster = "--initial-cluster a=127.0.0.1:1,b=127.0.0.1:2,c=127.0.0.1:3";
        succeed_in(scratch.path(), &format!("{RESTORE} {cluster} --name {name} --bump-revision {bump}"));
        let directory = scratch.join(format!("{name}.dkv"));
        let snapshot = names(&directory).into_iter().find(|name| name.starts_with("snapshot-"));
        let bytes = fs::read(directory.join(snapshot.expect("the directory has a snapshot")))
            .expect("the file is readable");
        (cluster_and_revision(&directory).0, bytes)
    });
    assert_eq!(a, b);
    assert_ne!(a.0, c.0);
}

#[test]
fn an_invalid_bump_changes_nothing() {
    let scratch = backed_up("restore-invalid");
    let before = [names(scratch.path()), names(&scratch.join("old"))];
    for command in [RESTORE, "recover old --force-new-cluster --yes"] {
        for (flags, expected) in [
            (format!("--bump-revision {}", u64::MAX), "too large"),
            (format!("--bump-revision {}", i64::MAX - 10), "too large"),
            ("--mark-compacted".to_owned(), "needs a --bump-revision"),
        ] {
            let (code, output) = run_in(scratch.path(), &format!("{command} {flags}"));
            assert!(code == Some(2) && output.contains(expected), "{output}");
        }
    }
    assert_eq!([names(scratch.path()), names(&scratch.join("old"))], before);
}
