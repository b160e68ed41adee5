//! A member gives back the disk space of deleted keys and compacted history, by itself and on request.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::lost_directory::serve;
use super::snapshots::{defragment, eventually, put_large, single_member};
use crate::directory::Scratch;
use crate::member::Serve;
use crate::programs::has;

/// Two log segments, a spare one, and a small snapshot.
const SMALL_BYTES: u64 = 52 << 20;

/// So many megabytes fill more segments than that.
const PUTS: usize = 56;

fn disk_bytes(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).expect("it exists").flatten();
    files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

/// Discards all history.
fn compact(member: &Serve) {
    let (_, output) = member.asked(&["txn", "--json", "then", "get none"]);
    let response: Value = serde_json::from_str(&output).expect("it is JSON");
    let (succeeded, output) = member.asked(&["compact", &response["revision"].to_string()]);
    assert!(succeeded, "{output}");
}

#[test]
#[ignore = "slow"]
fn the_disk_follows_a_store_that_is_compacted() {
    the_disk_follows("space-compacted", &[], compact);
}

#[test]
#[ignore = "slow"]
fn the_disk_follows_a_store_without_history() {
    the_disk_follows("space-shrinks", &["--max-level=1"], |_| {});
}

fn the_disk_follows(name: &str, flags: &[&str], after_delete: fn(&Serve)) {
    let scratch = Scratch::new(name);
    let directory = scratch.0.join("a");
    let start = || serve(&directory, flags).expect("the member starts");
    let member = start();
    (0..PUTS).for_each(|number| put_large(&member, &format!("large/{number}")));
    put_large(&member, "kept");
    assert!(disk_bytes(&directory) > SMALL_BYTES);
    eventually("the keys are deleted", || member.asked(&["del", "large/", "--prefix"]).0);
    after_delete(&member);
    eventually("the space is free", || disk_bytes(&directory) < SMALL_BYTES);

    drop(member);
    let member = start();
    eventually("the other key survives a restart", || member.asked(&["get", "kept"]).1.len() > 1_000_000);
}

/// The store is compacted so often that it never shrinks by much, so only the request frees the log.
#[test]
#[ignore = "slow"]
fn defragmenting_returns_when_the_space_is_free() {
    if !has("etcdctl") {
        return;
    }
    let scratch = Scratch::new("space-defragment");
    let directory = scratch.0.join("a");
    let member = single_member(&directory);
    for _ in 0..PUTS / 4 {
        (0..4).for_each(|_| put_large(&member, "key"));
        compact(&member);
    }
    assert!(disk_bytes(&directory) > SMALL_BYTES);
    let before = member.asked(&["get", "key", "--json"]);
    for _ in 0..2 {
        let output = defragment(&member);
        assert!(output.status.success(), "{output:?}");
        assert!(disk_bytes(&directory) < SMALL_BYTES);
    }
    assert!(member.asked(&["get", "key", "--json"]) == before, "the key and the revision are unchanged");
}
