//! `dkv snapshot export`, checked by the real `etcdutl` and `etcd`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use dkv::cluster::random::Random;

use super::{Server, dkv, events, fails, has_temporary_store, program, restore, scratch, succeeds};
use crate::kit::programs::{has, kill};
use crate::kit::{eventually, parse, peak_bytes, run};

/// Exports a backup of `source` to `NAME.db`, and starts etcd from it. Also returns what the export has printed.
fn move_to_etcd<'a>(source: &Server<'a>, name: &str, flags: &str) -> (Server<'a>, String) {
    let directory = source.directory;
    source.run("snapshot save dkv.backup");
    let output = succeeds(dkv(directory, &format!("snapshot export dkv.backup {name}.db {flags}")));
    // This command also checks the structure of the file.
    let status =
        parse(&succeeds(program("etcdutl", directory, &format!("snapshot status {name}.db -w json"))));
    assert_eq!(status["revision"].as_u64().map(|revision| revision.max(1)), Some(source.revision()));
    succeeds(program("etcdutl", directory, &format!("snapshot restore {name}.db --data-dir {name}")));
    (Server::etcd_with(directory, "http", &format!("--data-dir {name}"), &source.credentials), output)
}

/// Compares the leases, the keys at some revisions from `oldest` on, and the start of the history.
#[track_caller]
fn assert_same_state(copy: &Server, source: &Server, oldest: u64) {
    let latest = source.revision();
    assert_eq!((copy.revision(), copy.leases()), (latest, source.leases()));
    for revision in (oldest..latest).step_by(9).chain([latest]) {
        assert!(copy.keys(revision) == source.keys(revision), "revision {revision} differs");
    }
    if oldest > 1 {
        fails(copy.etcdctl(&format!("get key --rev {}", oldest - 1)), "has been compacted");
    }
}

/// Runs transactions, deletes and revocations. The last change is a transaction with puts and deletes.
fn write_randomly(server: &Server, random: &mut Random, steps: u64) {
    let mut leases = Vec::from([3000, 4000].map(|ttl| server.grant(ttl)));
    for step in (0..steps).rev() {
        let group = random.below(8);
        match random.below(10) {
            0 if step > 0 => drop(server.run(&format!("del {group}/{} --prefix", random.below(10)))),
            1 if step > 0 => {
                server.run(&format!("lease revoke {}", leases.remove(0)));
                leases.push(server.grant(5000));
            }
            _ => {
                // The keys differ, and are in no order.
                let first = random.below(61);
                let ops = (0..random.between(10, 60)).map(|at| {
                    let key = format!("{group}/{}", (first + at * 17) % 61);
                    let value = format!("{step}{}", "v".repeat(*random.pick(&[0, 30, 900, 1500, 5000])));
                    match random.below(8) {
                        0 => format!("del {key}\n"),
                        1 => format!("put {key} {value} --lease={}\n", random.pick(&leases)),
                        _ => format!("put {key} {value}\n"),
                    }
                });
                server.run_with_input("txn", &format!("\n{}\n\n", String::from_iter(ops)));
            }
        }
    }
}

/// Whether a branch page of a snapshot has a branch page as its first child.
fn has_two_branch_levels(snapshot: &Path) -> bool {
    let bytes = fs::read(snapshot).expect("the snapshot exists");
    let (pages, _) = bytes.as_chunks::<4096>();
    let number =
        |page: &[u8], at: usize| u64::from_le_bytes(std::array::from_fn(|byte| page[at + byte])) as usize;
    let is_branch = |id: usize| number(&pages[id], 0) == id && pages[id][8..10] == [1, 0];
    (0..pages.len()).any(|id| is_branch(id) && is_branch(number(&pages[id], 24)))
}

#[test]
#[ignore = "gate"]
fn etcd_gets_the_revisions_history_and_leases_of_a_random_workload() {
    let Some(scratch) = scratch("export") else { return };
    let directory = scratch.path();
    let source = Server::new_dkv(scratch.path(), "dkv");
    let random = &mut Random::new(63);
    write_randomly(&source, random, 25);
    let compacted = source.revision();
    write_randomly(&source, random, 25);
    let mut etcd = None;
    for oldest in [1, compacted] {
        if oldest > 1 {
            source.run(&format!("compaction {oldest}"));
        }
        let name = format!("from-{oldest}");
        let expected = events(&source, oldest);
        let (copy, _) = move_to_etcd(&source, &name, "--cache-bytes 1MiB");
        assert!(has_two_branch_levels(&directory.join(format!("{name}.db"))));
        succeeds(restore(directory, &format!("{name}.db"), &format!("again-{oldest}")));
        for copy in [&copy, &Server::dkv(directory, &format!("again-{oldest}"), "")] {
            assert_same_state(copy, &source, oldest);
            assert!(events(copy, oldest) == expected, "the events from {oldest} differ");
        }
        etcd = Some(copy);
    }

    // The same writes have the same effects on both, and the compaction merges the exported pages.
    let mut etcd = etcd.expect("etcd has started");
    for lease in source.leases() {
        let granted = |server: &Server| {
            parse(&server.run(&format!("lease timetolive {lease} -w json")))["granted-ttl"]
                .as_u64()
                .expect("the field exists")
        };
        assert_eq!(granted(&etcd), granted(&source));
        for server in [&source, &etcd] {
            server.run(&format!("lease revoke {lease}"));
        }
    }
    for server in [&source, &etcd] {
        server.fill("1/");
        server.run("del 2 8");
        server.run(&format!("compaction {} --physical", server.revision()));
    }
    etcd.restart();
    assert_same_state(&etcd, &source, source.revision());
    etcd.run("snapshot save later.db");
    succeeds(program("etcdutl", directory, "snapshot status later.db"));
}

#[test]
fn etcd_continues_from_a_latest_revision_that_has_left_no_put() {
    let Some(scratch) = scratch("export-edges") else { return };
    let directory = scratch.path();
    let check = |source: &Server, name: &str| {
        let latest = source.revision();
        let (mut etcd, _) = move_to_etcd(source, name, "");
        succeeds(restore(directory, &format!("{name}.db"), &format!("{name}-again")));
        let again = Server::dkv(directory, &format!("{name}-again"), "");
        for copy in [&etcd, &again] {
            assert_eq!((copy.revision(), copy.keys(0)), (latest, source.keys(0)), "{name}");
            if latest > 1 {
                fails(copy.etcdctl(&format!("get key --rev {}", latest - 1)), "has been compacted");
            }
            copy.run("put key/00 next");
        }
        etcd.restart();
        assert_eq!((etcd.revision(), etcd.keys(0)), (latest + 1, again.keys(0)), "{name}");
    };
    let source = Server::new_dkv(directory, "dkv");
    check(&source, "empty");
    source.fill("key/");
    source.run("del key/5 --prefix");
    source.run("compaction 3");
    check(&source, "deleted");
    succeeds(restore(directory, "dkv.backup --bump-revision 1000", "dkv-bumped"));
    check(&Server::dkv(directory, "dkv-bumped", ""), "bumped");

    let old = Server::dkv_with(directory, "dkv-old", "--max-level 1", "");
    for line in ["put key/00 1", "put b 1", "put key/00 2", "put a 1", "del b"] {
        old.run(line);
    }
    check(&old, "level-1");
}

#[test]
#[ignore = "gate"]
fn users_get_new_passwords_or_are_locked() {
    let Some(scratch) = scratch("export-accounts") else { return };
    let directory = scratch.path();
    let first = Server::etcd(scratch.path(), "first");
    first.run("user add veteran:bcrypt");
    first.run("snapshot save first.db");
    succeeds(restore(directory, "first.db", "dkv"));
    let mut source = Server::dkv(directory, "dkv", "");
    source.run("role add app");
    source.run("role grant-permission app read app/ --prefix");
    source.run("role grant-permission app write inbox");
    for user in ["reader:old", "locked:old", "machine --no-password"] {
        source.run(&format!("user add {user}"));
    }
    for user in ["veteran", "reader", "locked"] {
        source.run(&format!("user grant-role {user} app"));
    }
    source.enable_auth();
    source.run("snapshot save dkv.backup");

    fails(dkv(directory, "snapshot export dkv.backup etcd.db"), "root would be unable to log in");
    let write = |text: &str| fs::write(directory.join("passwords"), text).expect("the directory is writable");
    for (text, reason) in [
        ("reader:hidden", "root would be unable to log in"),
        ("root:hidden\n\nhidden:hidden", "line 3: the backup has no such user"),
        ("hidden", "line 1: expected NAME:PASSWORD"),
        ("root:hidden\nroot:hidden", "line 2: line 1 has already set the password of \"root\""),
        ("root:", "must have 1 to 72 bytes"),
        (&format!("root:{}", "hidden".repeat(13)), "must have 1 to 72 bytes"),
        ("machine:hidden", "was added without a password"),
    ] {
        write(text);
        let error = run(&mut dkv(directory, "snapshot export dkv.backup etcd.db --passwords-file passwords"))
            .expect_err("the file is invalid");
        assert!(error.contains(reason) && !error.contains("hidden"), "{error}");
        assert!(!directory.join("etcd.db").exists() && !has_temporary_store(directory));
    }

    write("\u{feff}root:secret\r\n \r\n\r\nreader:a:b\r\n");
    let (mut etcd, output) = move_to_etcd(&source, "etcd", "--passwords-file passwords");
    let warnings = Vec::from_iter(output.lines().filter(|line| line.starts_with("Warning")));
    assert!(matches!(warnings[..], [line] if line.contains("\"locked\" is locked")), "{output}");
    for line in ["auth status", "user list", "role list", "user get reader", "user get root", "role get app"]
    {
        assert_eq!(etcd.run(line), source.run(line));
    }
    succeeds(restore(directory, "etcd.db", "again"));
    let mut again = Server::dkv(directory, "again", &source.credentials);
    for copy in [&mut etcd, &mut again] {
        copy.credentials.clear();
        for user in ["reader:a:b", "veteran:bcrypt"] {
            copy.run(&format!("--user {user} put inbox 1"));
            fails(copy.etcdctl(&format!("--user {user} put app/1 1")), "permission denied");
        }
        for user in ["reader:old", "locked:old", "locked:!"] {
            fails(copy.etcdctl(&format!("--user {user} get app/1")), "authentication failed");
        }
        fails(copy.etcdctl("get app/1"), "user name is empty");
        // etcdctl does not send an empty password.
        let login = format!(
            r#"-s http://{}/v3/auth/authenticate -d {{"name":"locked","password":""}}"#,
            copy.address
        );
        if has("curl") {
            assert!(succeeds(program("curl", directory, &login)).contains("authentication failed"));
        }
        copy.run_with_input("--user root:secret user passwd locked --interactive=false", "new\n");
        copy.run("--user locked:new get app/1");
    }
}

#[test]
fn the_output_is_private_and_replaces_only_a_regular_file() {
    let Some(scratch) = scratch("export-output") else { return };
    let directory = scratch.path();
    let source = Server::new_dkv(scratch.path(), "dkv");
    source.run("snapshot save dkv.backup");
    let export = |output: &str| dkv(directory, &format!("snapshot export dkv.backup {output}"));
    fs::write(directory.join("old.db"), "old").expect("the directory is writable");
    symlink("old.db", directory.join("link")).expect("the directory is writable");
    for (output, reason) in [
        ("link", "is not a regular file"),
        ("dkv", "is not a regular file"),
        ("./dkv.backup", "would replace dkv.backup"),
        ("missing/etcd.db", "missing: No such file"),
    ] {
        fails(export(output), reason);
    }
    fails(dkv(directory, "snapshot export link old.db"), "would replace link");
    fs::write(directory.join("cut.backup"), [1; 544]).expect("the directory is writable");
    fails(dkv(directory, "snapshot export cut.backup old.db"), "SHA-256 mismatch");
    assert_eq!(fs::read(directory.join("old.db")).expect("the file exists"), b"old");
    succeeds(export("old.db"));
    succeeds(dkv(directory, "snapshot verify old.db"));
    assert_eq!(
        directory.join("old.db").metadata().expect("the file exists").permissions().mode() & 0o777,
        0o600
    );
    assert!(!has_temporary_store(directory));
}

#[test]
fn the_backup_of_a_sharded_cluster_is_refused() {
    let Some(scratch) = scratch("export-shards") else { return };
    let directory = scratch.path();
    let sharded = Server::dkv_with(scratch.path(), "sharded", "--shards 2", "");
    for keys in [0, 5] {
        (0..keys).for_each(|key| drop(sharded.run(&format!("put {key} value"))));
        sharded.run("snapshot save sharded.backup");
        fails(dkv(directory, "snapshot export sharded.backup etcd.db"), "backup of a sharded cluster");
        fails(restore(directory, "sharded.backup --revision 1", "refused"), "backup of a sharded cluster");
    }
    succeeds(restore(directory, "sharded.backup", "joined"));
    let joined = Server::dkv(directory, "joined", "");
    assert_eq!(move_to_etcd(&joined, "etcd", "").0.keys(0), sharded.keys(0));
}

#[test]
#[ignore = "gate"]
fn a_larger_backup_needs_no_more_memory_and_an_interrupt_leaves_nothing() {
    let Some(scratch) = scratch("export-memory") else { return };
    let directory = scratch.path();
    let source = Server::new_dkv(scratch.path(), "dkv");
    let value = "v".repeat(50_000);
    let [small, large] = [("small", 0..24), ("large", 24..96)].map(|(name, rounds)| {
        for round in rounds {
            let puts = String::from_iter((0..20).map(|number| format!("put {number}/{round} {value}\n")));
            source.run_with_input("txn", &format!("\n{puts}\n\n"));
        }
        let earlier = source.revision() - 8;
        source.run(&format!("compaction {earlier}"));
        source.run(&format!("snapshot save {name}.backup"));
        let input = format!("{name}.backup --cache-bytes 4MiB");
        [
            peak_bytes(&mut dkv(directory, &format!("snapshot export {input} {name}.db"))),
            peak_bytes(&mut restore(directory, &format!("{input} --revision {earlier}"), name)),
        ]
    });
    // The larger backup has 72 MB more.
    assert!((0..2).all(|at| large[at] < small[at] + 24_000_000), "{small:?} and {large:?}");
    assert!(!has_temporary_store(directory));

    let mut child =
        dkv(directory, "snapshot export large.backup stopped.db").spawn().expect("the program starts");
    eventually("the temporary directory", || {
        has_temporary_store(directory).then_some(()).ok_or("the directory is missing".to_owned())
    });
    run(kill().arg("-INT").arg(child.id().to_string())).expect("the process exists");
    assert_eq!(child.wait().expect("the process is a child").code(), Some(130));
    assert!(!has_temporary_store(directory) && !directory.join("stopped.db").exists());
}
