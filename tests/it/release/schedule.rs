//! The scheduled backups of each release can be listed and restored, and their cluster goes on to prune them.
//!
//! The target has five backups, oldest first: one of another cluster with the same id, two verified ones, an
//! unverified one, and a third verified one.

use std::fs;

use serde_json::Value;

use super::fixtures::releases_with_level;
use super::program::{Program, eventually, initial_cluster};
use super::stored::{all_keys, restore};
use super::{assert_includes, items, json, metric};
use crate::server::free_port;

fn list(dkv: &Program) -> Vec<Value> {
    items(&json(&dkv.succeed("snapshot list target --json"))["backups"]).to_vec()
}

#[test]
fn the_backups_are_listed_and_restore() {
    for release in releases_with_level(3) {
        let dkv = Program::current("schedule-restore");
        let expected = release.expected()["schedule"].take();
        release.unpack("schedule", &dkv);
        let backups = list(&dkv);
        let verified = Vec::from_iter(backups.iter().map(|backup| backup["verified"] == true));
        assert_eq!(verified, [true, true, true, false, true]);
        assert_includes(&backups.into(), &expected["backups"], "backups");
        for (position, summary) in items(&expected["summaries"]).iter().enumerate() {
            let name = format!("restored-{position}");
            let member = restore(&dkv, summary, &name, "", "memory");
            assert_includes(&all_keys(&dkv, &member), &expected["keys"][position], &name);
        }
    }
}

#[test]
fn pruning_counts_only_the_verified_backups_of_the_cluster() {
    for release in releases_with_level(3) {
        let dkv = Program::current("schedule-prune");
        release.unpack("schedule", &dkv);
        let [foreign, _oldest, second, unverified, latest] = list(&dkv).try_into().expect("there are five");
        assert_eq!(foreign["cluster"], latest["cluster"]);
        // The backups are from 2020, so the next one is due at once.
        let cluster = initial_cluster(&[("scheduler", free_port())]);
        let member = dkv.serve("scheduler", &format!("{cluster} --backup-to target --backup-keep 3"), &[]);
        let left = eventually("a new backup in place of an old one", || {
            let has_saved = metric(&member, "dkv_backup_last_success_timestamp_seconds") > 0.0;
            has_saved.then(|| list(&dkv)).filter(|backups| backups.len() <= 5)
        });
        let (new, old) = left.split_last().expect("the new backup stays");
        assert!(new["verified"] == true && new["revision"] == latest["revision"], "{new}");
        assert_eq!(old, [foreign, second, unverified, latest]);
        let files = fs::read_dir(dkv.path("target")).expect("the target exists").count();
        assert_eq!(files, 5 + 4, "each verified backup has one marker");
        assert_eq!(metric(&member, "dkv_backup_failures_total"), 0.0);
    }
}
