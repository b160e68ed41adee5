//! A refused start changes no state at any member, so the member's correct data directory still works.

use std::fs;

use crate::kit::{Cluster, copy_files};

/// Only `a` knows that the copy is stale, and it is paused. The copy votes and acknowledges a write before `a` answers.
#[test]
#[ignore = "gate"]
fn the_true_directory_works_after_a_copy_was_refused_late() {
    let cluster = Cluster::new("withdrawn");
    let starts = |member| cluster.start_member(member, &[0, 1, 2]);
    let directory = cluster.directory(2);
    let [older, kept] = ["older", "kept"].map(|name| cluster.dkv.path(name));
    let [a, b, c] = [0, 1, 2].map(starts);
    c.put("key", "first");
    c.stop();
    copy_files(&directory, &older);
    b.stop();
    let c = starts(2);
    c.put("key", "second");
    c.stop();
    fs::rename(&directory, &kept).expect("the directory exists");
    fs::rename(&older, &directory).expect("the directory exists");

    let b = starts(1);
    b.put("key", "third");
    a.signal("-STOP");
    let copied = starts(2);
    copied.put("key", "fourth");
    a.signal("-CONT");
    let (status, log) = copied.await_exit();
    assert!(status.code() == Some(1) && log.contains("an older copy"), "{status}: {log}");

    fs::remove_dir_all(&directory).expect("the directory exists");
    fs::rename(&kept, &directory).expect("the directory exists");
    let c = starts(2);
    assert_eq!(c.request(&["get", "key"]), "key\nfourth\n");
    drop(a);
    c.await_ready();
    c.put("key", "with b alone");
}
