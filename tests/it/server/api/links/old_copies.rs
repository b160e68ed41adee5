//! A linked cluster starts from an old copy of its directory, while a third cluster is down.

use std::fs;

use super::{awaits, converge, json, link, run, wait, words};
use crate::kit::{Cluster, Member, copy_files, dkv_line, succeed};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts three clusters of one member, each linked to the others.
fn start_linked(name: &str) -> (Cluster, [Member; 3]) {
    let linked = Cluster::new(name);
    let members = [0, 1, 2].map(|at| linked.start_alone(at, &[]));
    link_all(&members);
    run(&members[0], "put g/counter 0");
    assert_all_have(&members, "g/counter 0");
    (linked, members)
}

/// Copies the directory of `b`, and starts it again.
fn copy(linked: &Cluster, b: Member) -> Member {
    b.stop();
    copy_files(&linked.directory(1), &linked.dkv.path("copy"));
    linked.start_alone(1, &[])
}

/// Stops `b`, and replaces its directory by the copy.
fn put_back(linked: &Cluster, b: Member) {
    b.stop();
    fs::remove_dir_all(linked.directory(1)).expect("the directory exists");
    copy_files(&linked.dkv.path("copy"), &linked.directory(1));
}

fn link_all(members: &[Member; 3]) {
    for (at, member) in members.iter().enumerate() {
        for other in [(at + 1) % 3, (at + 2) % 3] {
            link(member, NAMES[other], &members[other].address);
        }
    }
}

#[track_caller]
fn assert_all_have([a, b, c]: &[Member; 3], expected: &str) {
    for (one, other) in [(a, b), (b, c), (c, a)] {
        wait(|| words(&run(one, "get g/ --prefix")).join(" "), |found| found == expected);
        wait(|| words(&run(other, "get g/ --prefix")).join(" "), |found| found == expected);
        assert_eq!(converge(one, other), expected);
    }
}

/// Writes the counter several times, each time after `b` has merged the last value. Each value takes a place in its feed.
fn count(a: &Member, b: &Member, name: &str, times: usize) {
    for number in 1..=times {
        run(a, &format!("put g/counter {name}{number}"));
        awaits(b, "get g/counter", &format!("{name}{number}"));
    }
}

#[test]
fn a_cursor_into_the_lost_part_of_a_feed_skips_no_write() {
    let (linked, [a, b, c]) = start_linked("links-old-feed");
    let b = copy(&linked, b);
    count(&a, &b, "old", 4);
    // Only `b` can pass the last value on, so the cursor of `c` reaches the end of its feed.
    c.stop();
    count(&a, &b, "last", 1);
    a.stop();
    let c = linked.start_alone(2, &[]);
    awaits(&c, "get g/counter", "last1");
    c.stop();

    put_back(&linked, b);
    let [a, b] = [0, 1].map(|at| linked.start_alone(at, &[]));
    run(&a, "put g/new 1");
    count(&a, &b, "new", 6);
    a.stop();
    let c = linked.start_alone(2, &[]);
    awaits(&c, "get g/counter", "new6");
    awaits(&c, "get g/new", "g/new");
    assert_all_have(&[linked.start_alone(0, &[]), b, c], "g/counter new6 g/new 1");
}

#[test]
fn the_writes_that_a_copy_lacks_return_from_the_one_cluster_that_has_them() {
    let (linked, [a, b, c]) = start_linked("links-old-writes");
    run(&b, "put g/deleted 1");
    let b = copy(&linked, b);
    c.stop();
    run(&b, "put g/lost 1");
    run(&b, "del g/deleted");
    assert_eq!(converge(&a, &b), "g/counter 0 g/lost 1");
    a.stop();

    put_back(&linked, b);
    let [b, c] = [1, 2].map(|at| linked.start_alone(at, &[]));
    run(&b, "put g/new 1");
    assert_eq!(converge(&b, &c), "g/counter 0 g/deleted 1 g/new 1");
    let members = [linked.start_alone(0, &[]), b, c];
    assert_all_have(&members, "g/counter 0 g/lost 1 g/new 1");
    for member in &members {
        let is_streaming =
            |status: &serde_json::Value| [0, 1].iter().all(|at| status["links"][at]["state"] == "streaming");
        wait(|| json(member, "geo status"), is_streaming);
    }
}

#[test]
fn a_new_cluster_that_is_forced_from_a_copy_catches_up_once_it_is_linked() {
    let (linked, [a, b, c]) = start_linked("links-old-forced");
    let b = copy(&linked, b);
    c.stop();
    run(&b, "put g/lost 1");
    assert_eq!(converge(&a, &b), "g/counter 0 g/lost 1");

    put_back(&linked, b);
    succeed(dkv_line("recover --yes --force-new-cluster").arg(linked.directory(1)));
    let [b, c] = [1, 2].map(|at| linked.start_alone(at, &[]));
    run(&b, "put g/new 1");
    awaits(&a, "geo status", "if it was restored, link both clusters again");
    let members = [a, b, c];
    link_all(&members);
    assert_all_have(&members, "g/counter 0 g/lost 1 g/new 1");
}
