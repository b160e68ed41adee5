//! A member gives back the disk space of deleted keys, by itself and on request.

use std::fs;
use std::path::Path;

use super::snapshots::{defragment, eventually, has_etcdctl, put_large, single_member};
use crate::directory::Scratch;

/// Two log segments, a spare one, and a small snapshot.
const SMALL_BYTES: u64 = 52 << 20;

/// So many megabytes fill more segments than that.
const PUTS: usize = 56;

fn disk_bytes(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).expect("it exists").flatten();
    files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

#[test]
fn the_disk_follows_a_store_that_shrinks() {
    let scratch = Scratch::new("space-shrinks");
    let directory = scratch.0.join("a");
    let member = single_member(&directory);
    (0..PUTS).for_each(|number| put_large(&member, &format!("large/{number}")));
    put_large(&member, "kept");
    assert!(disk_bytes(&directory) > SMALL_BYTES);
    eventually("the keys are deleted", || member.asked(&["del", "large/", "--prefix"]).0);
    eventually("the space is free", || disk_bytes(&directory) < SMALL_BYTES);

    drop(member);
    let member = single_member(&directory);
    eventually("the other key survives a restart", || member.asked(&["get", "kept"]).1.len() > 1_000_000);
}

/// The store never shrinks here, so only the request frees the log.
#[test]
fn defragmenting_returns_when_the_space_is_free() {
    if !has_etcdctl() {
        return;
    }
    let scratch = Scratch::new("space-defragment");
    let directory = scratch.0.join("a");
    let member = single_member(&directory);
    (0..PUTS).for_each(|_| put_large(&member, "key"));
    assert!(disk_bytes(&directory) > SMALL_BYTES);
    let before = member.asked(&["get", "key", "--json"]);
    for _ in 0..2 {
        let output = defragment(&member);
        assert!(output.status.success(), "{output:?}");
        assert!(disk_bytes(&directory) < SMALL_BYTES);
    }
    assert!(member.asked(&["get", "key", "--json"]) == before, "the key and the revision are unchanged");
}
