//! Scheduled backups to a directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::{Node, await_backup, dkv, words};
use crate::kit::browser::Browser;
use crate::kit::page::await_finding;
use crate::kit::{Scratch, change_file, eventually, free_port, move_leader, parse, run};

const LAST_SUCCESS: &str = "dkv_backup_last_success_timestamp_seconds";

fn files(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory.join("backups")).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().into_string().expect("the path is UTF-8"));
    names.filter(|name| !name.contains(".verified")).collect()
}

/// Waits until the directory holds what `is_done` accepts.
#[track_caller]
fn await_files(directory: &Path, is_done: impl Fn(&BTreeSet<String>) -> bool) -> BTreeSet<String> {
    eventually("backups", || {
        Some(files(directory)).filter(&is_done).ok_or_else(|| format!("{:?}", files(directory)))
    })
}

#[test]
fn a_mistaken_delete_is_undone_from_a_scheduled_backup() {
    let scratch = Scratch::new("backups-undo");
    let flags =
        "--engine redb --backup-to backups --backup-interval 1s --backup-keep 1000 --audit-log audit.json";
    let mut node = Node::start(scratch.path(), "data", flags, &[]);
    for line in ["put /app/a 1", "put /app/b 2", "del /app/ --prefix", "put later 3"] {
        node.dkv(line);
    }
    let backup = await_backup(&node, "backups", 5, &[]);
    assert!(node.metric(LAST_SUCCESS) > 1e9 && node.metric("dkv_backup_interval_seconds") == 1.0);
    node.process.kill();

    let audit = fs::read_to_string(scratch.join("audit.json")).expect("the file exists");
    let delete =
        parse(audit.lines().find(|line| line.contains("KV/DeleteRange")).expect("the request was logged"));
    let before = delete["revision"].as_u64().expect("the value is a number") - 1;
    let line = format!(
        "snapshot restore {backup} --revision {before} --data-dir restored --initial-cluster-token new"
    );
    run(dkv(scratch.path()).args(words(&line))).expect("the backup has that revision");
    let restored = Node::start(scratch.path(), "restored", "--initial-cluster-token new", &[]);
    assert_eq!(restored.dkv("get / --from-key"), "/app/a\n1\n/app/b\n2\n");
}

#[test]
#[ignore = "gate"]
fn one_member_takes_each_backup_and_a_new_leader_continues_the_schedule() {
    let scratch = Scratch::new("backups-leader");
    let mut nodes = Node::cluster_of(scratch.path(), &["a", "b", "c"], "--backup-to backups");
    let first = await_files(scratch.path(), |files| files.iter().any(|name| name.ends_with(".backup")));
    let find =
        |nodes: &[Node]| nodes.iter().position(|node| node.metric(LAST_SUCCESS) > 0.0).ok_or(String::new());
    let leader = eventually("the first backup", || find(&nodes));
    let time = nodes.remove(leader).metric(LAST_SUCCESS);
    let next = eventually("the new leader's check", || find(&nodes));
    assert_eq!((nodes[next].metric(LAST_SUCCESS), files(scratch.path())), (time, first));
}

#[test]
fn only_older_backups_of_the_same_cluster_are_pruned() {
    let scratch = Scratch::new("backups-pruning");
    // Both clusters have the default names and token, and so the same id.
    let twin = Node::start(scratch.path(), "twin", "--backup-to backups", &[]);
    let foreign = await_backup(&twin, "backups", 1, &[]);
    let copy = format!("{foreign}.keep");
    fs::copy(scratch.join(&foreign), scratch.join(&copy)).expect("the file exists");
    let others = files(scratch.path());

    let mut node =
        Node::start(scratch.path(), "data", "--backup-to backups --backup-interval 1s --backup-keep 2", &[]);
    node.dkv("put k 1");
    let old = await_backup(&node, "backups", 2, &[]);
    node.process.kill();
    fs::write(scratch.join(format!("{}.part", old.replace("-r2-", "-r9-"))), "killed")
        .expect("the file is writable");
    node.restart();
    node.dkv("put k 2");
    let own = |files: &BTreeSet<String>| Vec::from_iter(files.difference(&others).cloned());
    let is_pruned = |own: Vec<String>| {
        own.len() == 2 && own.iter().all(|it| it.contains("-r3-") && it.ends_with("backup"))
    };
    assert!(await_files(scratch.path(), |files| is_pruned(own(files))).is_superset(&others));
}

#[test]
fn a_damaged_backup_does_not_count_as_the_latest() {
    let scratch = Scratch::new("backups-damaged");
    let mut node = Node::start(scratch.path(), "data", "--backup-to backups", &[]);
    let first = await_backup(&node, "backups", 1, &[]);
    node.dkv("put k v");
    change_file(&scratch.join(first), |bytes| bytes[20] ^= 1);
    node.restart();
    node.logs(&["cannot verify the backup", "SHA-256 mismatch"]);
    await_backup(&node, "backups", 2, &[]);
}

#[test]
fn unverified_backups_displace_no_good_one() {
    let scratch = Scratch::new("backups-unverified");
    let mut node = Node::start(scratch.path(), "data", "--backup-to backups --backup-keep 2", &[]);
    let good = await_backup(&node, "backups", 1, &[]);
    node.dkv("put k v");
    // The good backup is old, and two later uploads were interrupted before their checks.
    let dated =
        |year: u32| scratch.join(format!("backups/{year}-01-01{}", &good["backups/YYYY-MM-DD".len()..]));
    fs::rename(scratch.join(&good), dated(2001)).expect("the file exists");
    fs::rename(scratch.join(format!("{good}.verified")), dated(2001).with_extension("backup.verified"))
        .expect("the file exists");
    for year in [2000, 2002, 2003] {
        fs::write(dated(year), "damaged").expect("the file is writable");
    }
    node.restart();
    await_backup(&node, "backups", 2, &[]);
    await_files(scratch.path(), |_| !dated(2000).exists());
    assert!(dated(2001).exists());
}

#[test]
fn a_failing_target_is_reported_until_it_works() {
    let scratch = Scratch::new("backups-failing");
    let node = Node::start(scratch.path(), "data", "--backup-to volume/backups --backup-interval 1s", &[]);
    node.logs(&["WARN", "the backup to volume/backups failed: No such file or directory"]);
    assert!(node.metric("dkv_backup_failures_total") > 0.0 && node.metric(LAST_SUCCESS) == 0.0);
    let doctor = || run(dkv(scratch.path()).arg("doctor").arg(format!("127.0.0.1:{}", node.port)));
    assert!(doctor().is_err_and(|findings| findings.contains("failed backup")));
    assert!(node.dkv("status --cluster").contains("the backup to volume/backups failed"));
    node.dkv("put k v");
    fs::create_dir(scratch.join("volume")).expect("the directory is writable");
    await_backup(&node, "volume/backups", 2, &[]);
    assert!(eventually("a healthy member", doctor).contains("Backups: every 1s; the latest is"));
    assert!(node.json("status")[0]["backups"]["age_seconds"].is_u64());
}

#[test]
fn a_sharded_cluster_with_authentication_takes_backups() {
    let scratch = Scratch::new("backups-shards");
    let node =
        Node::start(scratch.path(), "data", "--shards 2 --backup-to backups --backup-interval 1s", &[]);
    for line in ["put a 1", "put b 2", "put c 3", "user add root:r", "auth enable"] {
        node.dkv(line);
    }
    eventually("a backup with the keys and the user", || {
        let latest =
            files(scratch.path()).into_iter().rfind(|name| name.ends_with(".backup")).unwrap_or_default();
        let found = parse(&run(dkv(scratch.path()).args([
            "snapshot",
            "verify",
            "--json",
            &format!("backups/{latest}"),
        ]))?);
        if found["keys"] == 3 && found["auth_enabled"] == true { Ok(()) } else { Err(found.to_string()) }
    });
}

#[test]
#[ignore = "gate"]
fn a_directory_that_hangs_is_reported_and_does_not_stop_the_schedule() {
    let scratch = Scratch::new("backups-hanging");
    let mut node = Node::start(scratch.path(), "data", "--backup-to backups", &[]);
    let first = scratch.join(await_backup(&node, "backups", 1, &[]));
    node.dkv("put k v");
    // Opening a named pipe blocks until it has a writer.
    fs::remove_file(&first).expect("the file exists");
    nix::unistd::mkfifo(&first, nix::sys::stat::Mode::S_IRWXU).expect("the directory is writable");
    node.restart();
    node.logs(&["WARN", "the directory has not answered for 30 seconds"]);
    await_backup(&node, "backups", 2, &[]);
    assert_eq!(node.metric("dkv_backup_failures_total"), 1.0);
    node.process.interrupt();
    assert!(node.process.wait().success(), "the blocked thread does not hold up the exit");
}

#[test]
fn a_backup_from_the_future_is_listed_and_pruned_in_its_turn() {
    let scratch = Scratch::new("backups-future");
    let mut node = Node::start(scratch.path(), "data", "--backup-to backups --backup-keep 2", &[]);
    for revision in 1..=2 {
        let latest = await_backup(&node, "backups", revision, &[]);
        node.dkv("put k v");
        node.process.kill();
        let future = format!("backups/{}-01-01{}", 3000 - revision, &latest["backups/YYYY-MM-DD".len()..]);
        for suffix in ["", ".verified"] {
            fs::rename(scratch.join(latest.clone() + suffix), scratch.join(future.clone() + suffix))
                .expect("it exists");
        }
        node.restart();
    }
    await_backup(&node, "backups", 3, &[]);
    await_files(scratch.path(), |files| files.len() == 2 && !files.iter().any(|name| name.contains("-r1-")));
}

/// Adds a voter to the cluster of `leader`, and returns it with its id.
fn add_member(leader: &Node, name: &str, flags: &str) -> (Node, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let added = leader.dkv(&format!("member add {name} {address}"));
    let members = added
        .split([' ', '\n', '\''])
        .find(|word| word.contains(',') && word.contains(&address))
        .expect(&added);
    let flags = format!("--name {name} --initial-cluster {members} --initial-cluster-state existing {flags}");
    let node = Node::launch(&leader.directory, name, &flags, &[]);
    node.await_ready();
    eventually("a voter", || node.json("status")[0]["learner"] == false);
    let id = node.json("status")[0]["member"].as_str().expect("it is a string").to_owned();
    (node, id)
}

#[test]
#[ignore = "gate"]
fn a_backup_is_pruned_although_all_members_were_replaced_within_one_interval() {
    let scratch = Scratch::new("backups-replaced");
    let flags = "--backup-to backups --backup-keep 1";
    let mut leader = Node::start(scratch.path(), "data", flags, &[]);
    let first = await_backup(&leader, "backups", 1, &[]);
    let marker = || fs::read_to_string(scratch.join(format!("{first}.verified"))).expect("it exists");
    let mut leader_id = "1".to_owned();
    for name in ["b", "c"] {
        let known = marker();
        let (next, id) = add_member(&leader, name, flags);
        eventually("the new member in the marker", || marker() != known);
        move_leader(&id, &[leader.port, next.port]);
        next.dkv(&format!("member remove {leader_id}"));
        leader = next;
        leader_id = id;
    }
    leader.dkv("put k v");
    leader.serve.arg("--backup-interval=1s");
    leader.restart();
    await_files(scratch.path(), |files| files.len() == 1 && !scratch.join(&first).exists());
}

#[test]
fn a_member_without_the_target_of_the_others_is_reported() {
    let scratch = Scratch::new("backups-no-target");
    let first = Node::start(scratch.path(), "data", "--backup-to backups", &[]);
    let (second, id) = add_member(&first, "b", "--backup-interval 1h");
    second.logs(&["WARN", "this member takes no backups"]);
    assert!(first.dkv("status --cluster").contains(&format!("member b ({id}): no backup target")));
    move_leader(&id, &[first.port, second.port]);
    eventually("a leader without a target", || {
        let findings = run(dkv(scratch.path()).arg("doctor").arg(format!("127.0.0.1:{}", first.port)));
        findings.is_err_and(|findings| findings.contains("the leader has no --backup-to"))
    });
}

#[test]
#[ignore = "gate"]
fn the_page_shows_a_failure_and_the_age_of_the_latest_backup() {
    let Some(browser) = Browser::start() else { return };
    let scratch = Scratch::new("backups-page");
    let node = Node::start(scratch.path(), "data", "--backup-to <i>/backups --backup-interval 1s", &[]);
    browser.open(&format!("http://127.0.0.1:{}/", node.port));
    browser.await_text("the backup to <i>/backups failed");
    node.dkv("user add root:r");
    node.dkv("auth enable");
    await_finding(&browser, "failed-backup", "backups are failing; dkv status shows more");
    fs::create_dir(scratch.join("<i>")).expect("the directory is writable");
    browser.await_true("document.getElementById('backups').textContent.match(/ s ago.*Failed attempts:/)");
}
