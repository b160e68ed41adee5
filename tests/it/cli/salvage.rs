//! `dkv recover --salvage` on the damaged directories of real members.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use dkv::node::disk::Directory;
use dkv::node::wal::inspect;
use serde_json::{Value, json};

use crate::kit::backups::names;
use crate::kit::{Member, Scratch, change_file, dkv_line, output, parse, run_in, succeed_in};

const RECOVER: &str = "recover member --force-new-cluster --yes";
const ENGINES: [&str; 3] = ["memory", "redb", "fjall"];
const KEYS: usize = 20;

fn key(number: usize) -> String {
    format!("key-{number:02}")
}

/// A directory with a killed member in `member`, which has put [`KEYS`] keys.
fn filled(name: &str, flags: &[&str]) -> Scratch {
    let scratch = Scratch::new(name);
    let member = Member::alone(&scratch.join("member"), flags);
    (0..KEYS).for_each(|number| member.put(&key(number), "value"));
    scratch
}

/// Flips a bit in the batch that puts this key, and returns the name of its file.
fn damage_put(directory: &Path, number: usize) -> String {
    let mut place = None;
    let disk = Directory::look_at(directory).expect("the directory exists");
    inspect(&disk, |batch| {
        if format!("{:?}", batch.writes).contains(&key(number)) {
            place = Some((batch.file.to_owned(), batch.offset_bytes));
        }
    })
    .expect("the log is valid");
    let (file, offset) = place.expect("the log has the put");
    change_file(&directory.join(&file), |bytes| bytes[offset + 20] ^= 1);
    file
}

/// The content of the files at the top of a directory.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = names(directory).into_iter().map(|name| directory.join(name));
    paths.filter_map(|path| Some((path.clone(), fs::read(path).ok()?))).collect()
}

fn dry_run(scratch: &Scratch) -> Value {
    parse(&output(dkv_line("wal verify member --json").current_dir(scratch.path())).stdout)["salvage"].clone()
}

fn assert_serves(scratch: &Scratch, count: usize) {
    let member = Member::alone(&scratch.join("member"), &[]);
    let expected = String::from_iter((0..count).map(|number| format!("{}\nvalue\n", key(number))));
    assert_eq!(member.request(&["get", "key", "--prefix"]), expected);
    member.put("later", "value");
}

#[test]
fn the_writes_before_the_damage_are_salvaged_on_request() {
    for engine in ENGINES {
        let scratch = filled(&format!("salvage-{engine}"), &["--engine", engine]);
        let directory = scratch.join("member");
        let file = damage_put(&directory, 12);
        let before = contents(&directory);

        let Err(refusal) = Member::try_alone(&directory, &[]) else { panic!("the member starts") };
        assert!(refusal.contains("--salvage"), "{refusal}");
        let (code, refusal) = run_in(scratch.path(), RECOVER);
        assert!(code == Some(1) && refusal.contains("--salvage"), "{refusal}");
        let planned = dry_run(&scratch);
        assert_eq!((&planned["revision"], &planned["damages"][0]["file"]), (&json!(13), &json!(file)));
        assert_eq!(planned["loss"]["first_revision"], 14);
        assert!(planned["loss"]["intact_entries"].as_u64() >= Some(7), "{planned}");
        assert!(contents(&directory) == before, "a file has changed");

        let report = succeed_in(scratch.path(), &format!("{RECOVER} --salvage"));
        for part in [&file, "revision 14 on are lost", "--bump-revision"] {
            assert!(report.contains(part), "{report}");
        }
        let kept = fs::read(directory.join("before-recovery").join(&file)).expect("the file is kept");
        assert!(kept == before[&directory.join(&file)], "the damaged file has changed");
        assert_serves(&scratch, 12);
    }
}

#[test]
fn damage_that_a_snapshot_or_a_store_covers_costs_nothing() {
    for engine in ENGINES {
        let scratch =
            filled(&format!("salvage-covered-{engine}"), &["--engine", engine, "--snapshot-count", "4"]);
        damage_put(&scratch.join("member"), 0);
        let report = succeed_in(scratch.path(), &format!("{RECOVER} --salvage"));
        assert!(report.contains("not known to have had a later entry"), "{report}");
        assert_serves(&scratch, KEYS);
    }
}

#[test]
fn the_log_replaces_a_damaged_state_and_a_damaged_member_file() {
    for engine in ENGINES {
        let scratch =
            filled(&format!("salvage-state-{engine}"), &["--engine", engine, "--snapshot-count", "4"]);
        let directory = scratch.join("member");
        let is_hit =
            |name: &String| ["snapshot-", "store-", "member"].iter().any(|kind| name.starts_with(kind));
        for path in names(&directory).into_iter().filter(is_hit).map(|name| directory.join(name)) {
            if path.is_dir() {
                fs::remove_dir_all(path).expect("the directory is writable");
            } else {
                change_file(&path, |bytes| bytes.fill(0xAA));
            }
        }
        let (code, refusal) = run_in(scratch.path(), RECOVER);
        assert!(code == Some(1) && refusal.contains("--salvage"), "{refusal}");
        let report = succeed_in(scratch.path(), &format!("{RECOVER} --salvage"));
        assert!(report.contains("Damaged: member") && report.contains("an unknown member"), "{report}");
        assert_serves(&scratch, KEYS);
    }
}

#[test]
fn a_store_that_is_ahead_of_the_log_is_used() {
    for engine in ["redb", "fjall"] {
        let scratch =
            filled(&format!("salvage-ahead-{engine}"), &["--engine", engine, "--snapshot-count", "4"]);
        change_file(&scratch.join(format!("member/log-{:020}", 1)), |bytes| bytes.fill(0));
        let revision = dry_run(&scratch)["revision"].as_u64().expect("the store is usable");
        let report = succeed_in(scratch.path(), &format!("{RECOVER} --salvage --bump-revision 1000"));
        assert!(report.contains("are lost") && !report.contains("--bump-revision"), "{report}");
        assert!(report.contains("Authentication will be off"), "{report}");
        assert!(revision > 4, "{report}");
        assert_serves(&scratch, revision as usize - 1);
    }
}

#[test]
fn without_usable_data_or_with_shards_nothing_changes() {
    let scratch = filled("salvage-nothing", &[]);
    let directory = scratch.join("member");
    change_file(&directory.join(format!("log-{:020}", 1)), |bytes| bytes[..400].fill(0));
    for (status, reason) in [(1, "nothing can be salvaged"), (2, "sharded")] {
        let before = (names(&directory), contents(&directory));
        let (code, refusal) = run_in(scratch.path(), &format!("{RECOVER} --salvage"));
        assert!(code == Some(status) && refusal.contains(reason), "{refusal}");
        assert_eq!(dry_run(&scratch), Value::Null);
        assert!((names(&directory), contents(&directory)) == before, "a file has changed");
        fs::create_dir_all(directory.join("groups")).expect("the directory is writable");
    }
}

#[test]
fn a_stray_file_does_not_stop_the_salvage_of_a_directory_without_its_member_file() {
    let scratch = filled("salvage-stray", &[]);
    fs::rename(scratch.join("member/member"), scratch.join("member/notes"))
        .expect("the directory is writable");
    succeed_in(scratch.path(), &format!("{RECOVER} --salvage"));
    assert_serves(&scratch, KEYS);
}

#[test]
fn the_doctor_does_not_advise_to_empty_a_directory_whose_recovery_is_unfinished() {
    let scratch = filled("salvage-unfinished", &[]);
    succeed_in(scratch.path(), RECOVER);
    // This undoes the last step of the recovery.
    let log = scratch.join(format!("member/log-{:020}", 1));
    fs::rename(log, scratch.join("member/recovered")).expect("the directory is writable");
    let (_, report) = run_in(scratch.path(), "doctor member");
    assert!(report.contains("completes the recovery") && !report.contains("--replace"), "{report}");
    assert_serves(&scratch, KEYS);
}
