//! A refused start changes no state at any member, so the member's correct data directory still works.

use std::fs;

use crate::directory::copy;
use crate::doctor::Cluster;
use crate::member::Serve;

fn put(member: &Serve, value: &str) {
    assert!((0..50).any(|_| member.asked(&["put", "key", value]).0), "{value}");
}

/// Only `a` knows that the copy is stale, and it is paused. The copy votes and acknowledges a write before `a` answers.
#[test]
#[ignore = "slow"]
fn the_true_directory_works_after_a_copy_was_refused_late() {
    let cluster = Cluster::new("withdrawn");
    let starts = |member| cluster.starts(member, &[0, 1, 2]);
    let directory = cluster.directory(2);
    let [older, kept] = ["older", "kept"].map(|name| cluster.scratch.0.join(name));
    let [a, b, c] = [0, 1, 2].map(starts);
    put(&c, "first");
    c.stop();
    copy(&directory, &older);
    b.stop();
    let c = starts(2);
    put(&c, "second");
    c.stop();
    fs::rename(&directory, &kept).expect("it exists");
    fs::rename(&older, &directory).expect("it exists");

    let b = starts(1);
    put(&b, "third");
    a.signal("-STOP");
    let copied = starts(2);
    put(&copied, "fourth");
    a.signal("-CONT");
    let (status, said) = copied.ended();
    assert!(status.code() == Some(1) && said.contains("an older copy"), "{status}: {said}");

    fs::remove_dir_all(&directory).expect("it exists");
    fs::rename(&kept, &directory).expect("it exists");
    let c = starts(2);
    assert!((0..50).any(|_| c.asked(&["get", "key"]) == (true, "key\nfourth\n".to_owned())));
    drop(a);
    put(&c, "with b alone");
}
