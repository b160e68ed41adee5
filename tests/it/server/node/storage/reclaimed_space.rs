//! A member gives back the disk space of deleted keys and compacted history, by itself and on request.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::kit::etcd::defragment;
use crate::kit::programs::has;
use crate::kit::{Member, SELDOM, Scratch, poll};

/// Two log segments, a preallocated one, and a small snapshot.
const SMALL_BYTES: u64 = 52 << 20;

/// This many megabytes need more segments than that.
const PUTS: usize = 56;

fn disk_bytes(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).expect("the directory exists").flatten();
    files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

/// Discards all history.
fn compact(member: &Member) {
    let (_, output) = member.run(&["txn", "--json", "then", "get none"]);
    let response: Value = serde_json::from_str(&output).expect("the text is JSON");
    let (succeeded, output) = member.run(&["compact", &response["revision"].to_string()]);
    assert!(succeeded, "{output}");
}

#[test]
#[ignore = "gate"]
fn the_disk_follows_a_store_that_is_compacted() {
    the_disk_follows("space-compacted", &[], compact);
}

#[test]
#[ignore = "gate"]
fn the_disk_follows_a_store_without_history() {
    the_disk_follows("space-shrinks", &["--max-level=1"], |_| {});
}

fn the_disk_follows(name: &str, flags: &[&str], after_delete: fn(&Member)) {
    let scratch = Scratch::new(name);
    let directory = scratch.join("a");
    let start = || Member::alone(&directory, flags);
    let member = start();
    (0..PUTS).for_each(|number| member.put_large(&format!("large/{number}")));
    member.put_large("kept");
    assert!(disk_bytes(&directory) > SMALL_BYTES);
    member.request(&["del", "large/", "--prefix"]);
    after_delete(&member);
    poll(SELDOM, "the space is free", || disk_bytes(&directory) < SMALL_BYTES);

    drop(member);
    let member = start();
    assert!(member.request(&["get", "kept"]).len() > 1_000_000, "the other key survives a restart");
}

/// The store is compacted so often that it never shrinks by much, so only the request frees the log.
#[test]
#[ignore = "gate"]
fn defragmenting_returns_when_the_space_is_free() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("space-defragment");
    let directory = scratch.join("a");
    let member = Member::alone(&directory, &[]);
    for _ in 0..PUTS / 4 {
        (0..4).for_each(|_| member.put_large("key"));
        compact(&member);
    }
    assert!(disk_bytes(&directory) > SMALL_BYTES);
    let before = member.run(&["get", "key", "--json"]);
    for _ in 0..2 {
        let output = defragment(&member);
        assert!(output.status.success(), "{output:?}");
        assert!(disk_bytes(&directory) < SMALL_BYTES);
    }
    assert!(member.run(&["get", "key", "--json"]) == before, "the key and the revision are unchanged");
}
