//! A member stops with an explanation when its data directory, or a file in it, is removed or replaced.

use std::fs;
use std::net::TcpStream;
use std::path::Path;

use crate::kit::programs::{has_all, program, skip};
use crate::kit::{Member, Scratch, copy_files, eventually};

const SEGMENT: &str = "log-00000000000000000001";

/// Waits until the idle member fails, and returns its log.
fn failure(member: Member) -> String {
    eventually("the member to stop", || TcpStream::connect(&member.address).is_err());
    let (status, log) = member.await_exit();
    assert_eq!(status.code(), Some(1), "{log}");
    log
}

/// Applies `fault` to the directory of a running member, whose log must then contain `expected`.
fn stops(name: &str, fault: fn(&Path), expected: &str) {
    let scratch = Scratch::new(&format!("lost-{name}"));
    let directory = scratch.join("data");
    let member = Member::alone(&directory, &[]);
    member.put("key", "value");
    fault(&directory);
    let log = failure(member);
    assert!(log.contains(expected) && log.contains("would not survive a restart"), "{log}");
}

/// Puts an identical copy in the place of a file.
fn replace(file: &Path) {
    let copy = file.with_extension("copy");
    fs::copy(file, &copy).and_then(|_| fs::rename(&copy, file)).expect("the file exists");
}

#[test]
fn a_deleted_or_moved_directory_stops_the_member() {
    // The preallocator may create a file during the first attempt.
    let delete = |data: &Path| assert!((0..5).any(|_| fs::remove_dir_all(data).is_ok()));
    stops("deleted", delete, "was deleted");
    let rename = |data: &Path| fs::rename(data, data.with_extension("old")).expect("the directory exists");
    stops("moved", rename, "data was deleted, moved");
}

#[test]
fn a_deleted_file_stops_the_member() {
    stops("segment", |data| fs::remove_file(data.join(SEGMENT)).expect("the file exists"), "001 was deleted");
    stops(
        "member",
        |data| fs::remove_file(data.join("member")).expect("the file exists"),
        "member was deleted",
    );
    stops("lock", |data| fs::remove_file(data.join("lock")).expect("the file exists"), "lock was deleted");
}

#[test]
fn a_replaced_file_stops_the_member() {
    stops("new-segment", |data| replace(&data.join(SEGMENT)), "001 was replaced");
    stops("new-member", |data| replace(&data.join("member")), "member was replaced");
}

/// The file keeps its inode and its size.
#[test]
fn an_older_copy_written_over_the_segment_stops_the_member() {
    let scratch = Scratch::new("lost-overwritten");
    let member = Member::alone(scratch.path(), &[]);
    let segment = scratch.join(SEGMENT);
    let older = fs::read(&segment).expect("the segment exists");
    member.put("key", "value");
    let mut file = fs::OpenOptions::new().write(true).open(&segment).expect("the segment exists");
    std::io::Write::write_all(&mut file, &older).expect("the segment is writable");
    let log = failure(member);
    assert!(log.contains("001 was truncated or overwritten"), "{log}");
}

#[test]
fn a_link_that_now_leads_to_a_copy_stops_the_member() {
    let scratch = Scratch::new("lost-link");
    let [link, new_link, first, second] = ["data", "new", "first", "second"].map(|name| scratch.join(name));
    drop(Member::alone(&first, &[]));
    copy_files(&first, &second);
    std::os::unix::fs::symlink(&first, &link).expect("the directory is writable");
    let member = Member::alone(&link, &[]);
    std::os::unix::fs::symlink(&second, &new_link).expect("the directory is writable");
    fs::rename(&new_link, &link).expect("the link exists");
    let log = failure(member);
    assert!(log.contains("data was replaced"), "{log}");
}

#[test]
fn a_mount_over_the_directory_stops_the_member() {
    struct Unmount<'a>(&'a Path);
    impl Drop for Unmount<'_> {
        fn drop(&mut self) {
            drop(program("umount").arg("--lazy").arg(self.0).status());
        }
    }
    if !has_all(&["mount", "umount"]) {
        return;
    }
    let scratch = Scratch::new("lost-mount");
    let member = Member::alone(scratch.path(), &[]);
    let mount =
        program("mount").args(["-t", "tmpfs", "-o", "size=1m", "dkv-test"]).arg(scratch.path()).output();
    if !mount.is_ok_and(|output| output.status.success()) {
        return skip("needs root, to mount over a data directory");
    }
    let _unmount = Unmount(scratch.path());
    let log = failure(member);
    assert!(log.contains("was replaced or mounted over"), "{log}");
}
