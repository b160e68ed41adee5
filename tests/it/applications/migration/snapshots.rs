//! `dkv snapshot restore` and `verify` with etcd's files.

use std::fs;

use super::{Server, dkv, events, fails, has_temporary_store, restore, scratch, succeeds};
use crate::kit::programs::kill;
use crate::kit::{eventually, parse, peak_bytes, run};

#[test]
fn a_restore_keeps_revisions_history_and_leases() {
    let Some(scratch) = scratch("history") else { return };
    let directory = scratch.path();
    let etcd = Server::etcd(scratch.path(), "etcd");
    let [lease, revoked, _without_keys] = [3000, 4000, 5000].map(|ttl| etcd.grant(ttl));
    etcd.fill("old/");
    etcd.run(&format!("put moved 1 --lease {revoked}"));
    etcd.run("del old/1 --prefix");
    etcd.run("put old/20 again");
    let compacted = etcd.revision();
    etcd.fill("old/");
    etcd.run_with_input("put large", &"overflow".repeat(3000));
    etcd.run(&format!("put moved 2 --lease {lease}"));
    etcd.run(&format!("put brief 1 --lease {revoked}"));
    etcd.run(&format!("lease revoke {revoked}"));
    etcd.run("del old/3 --prefix");
    let latest = etcd.revision();

    // The last compaction may remove every trace of the latest revision, which is a delete.
    for oldest in [1, compacted, latest] {
        if oldest > 1 {
            etcd.run(&format!("compaction {oldest} --physical"));
        }
        etcd.run("snapshot save etcd.db");
        let summary = parse(&succeeds(dkv(directory, "snapshot verify etcd.db --json")));
        assert_eq!(
            ["revision", "oldest_revision", "keys", "leases"].map(|key| &summary[key]),
            [latest, oldest, 92, 2]
        );
        let name = format!("from-{oldest}");
        succeeds(restore(directory, "etcd.db", &name));
        let restored = Server::dkv(directory, &name, "");
        assert_eq!((restored.revision(), restored.leases()), (latest, etcd.leases()));
        for revision in oldest..=latest {
            assert_eq!(restored.keys(revision), etcd.keys(revision), "revision {revision}");
        }
        if oldest < latest {
            assert_eq!(events(&restored, oldest), events(&etcd, oldest));
        }
        if oldest > 1 {
            fails(restored.etcdctl(&format!("get key --rev {}", oldest - 1)), "has been compacted");
        }
        assert!(restored.run(&format!("lease timetolive {lease}")).contains("TTL(3000s)"));
        restored.run(&format!("lease revoke {lease}"));
        assert_eq!((restored.run("get moved"), restored.revision()), (String::new(), latest + 1));
    }
}

#[test]
#[ignore = "gate"]
fn a_restore_keeps_users_roles_and_passwords() {
    let Some(scratch) = scratch("accounts") else { return };
    let directory = scratch.path();
    let mut etcd = Server::etcd(scratch.path(), "etcd");
    etcd.fill("app/");
    for line in [
        "user add reader:word",
        "user add machine --no-password",
        "role add app",
        "role grant-permission app read app/ --prefix",
        "role grant-permission app write inbox",
        "user grant-role reader app",
    ] {
        etcd.run(line);
    }
    etcd.enable_auth();
    etcd.run("snapshot save etcd.db");
    // The second restore reads the backup of the first, and so on.
    for (name, arguments) in [
        ("plain", "etcd.db"),
        ("split", "dkv.db --shards 2"),
        ("joined", "dkv.db"),
        ("sharded", "etcd.db --shards 2"),
    ] {
        let output = succeeds(restore(directory, arguments, name));
        assert!(output.contains("3 users and 2 roles, with authentication on"), "{name}: {output}");
        let mut restored = Server::dkv(directory, name, &etcd.credentials);
        assert_eq!(restored.keys(0), etcd.keys(0));
        for line in ["user list", "user get reader", "role get app"] {
            assert_eq!(restored.run(line), etcd.run(line), "{name}");
        }
        restored.run("snapshot save dkv.db");
        restored.credentials.clear();
        assert_eq!(restored.run("--user reader:word get app/ --prefix"), etcd.run("get app/ --prefix"));
        restored.run("--user reader:word put inbox 1");
        for number in 0..4 {
            fails(restored.etcdctl(&format!("--user reader:word put app/{number} 1")), "permission denied");
        }
        fails(restored.etcdctl("--user reader:wrong get app/00"), "authentication failed");
        fails(restored.etcdctl("get app/00"), "user name is empty");
    }
}

#[test]
#[ignore = "gate"]
fn a_damaged_file_is_refused() {
    let Some(scratch) = scratch("damage") else { return };
    let directory = scratch.path();
    let mut etcd = Server::etcd(scratch.path(), "etcd");
    etcd.fill("key/");
    etcd.run("snapshot save etcd.db");
    etcd.process.kill();
    fails(restore(directory, "etcd/member/snap/db", "copy"), "pass --skip-hash-check");
    assert!(
        succeeds(restore(directory, "etcd/member/snap/db --skip-hash-check", "copy")).contains("100 keys")
    );

    let good = fs::read(directory.join("etcd.db")).expect("the snapshot exists");
    let save = |bytes: &[u8]| fs::write(directory.join("bad.db"), bytes).expect("the directory is writable");
    let damage = |at: usize, bytes: &[u8]| save(&[&good[..at], bytes, &good[at + bytes.len()..]].concat());
    let unchecked = || dkv(directory, "snapshot verify bad.db --skip-hash-check");
    damage(good.len() / 2, &[!good[good.len() / 2]]);
    fails(restore(directory, "bad.db", "bad"), "SHA-256 mismatch");
    assert!(!directory.join("bad").exists());
    for length in [20, 100, good.len() / 2] {
        save(&good[..length]);
        fails(restore(directory, "bad.db", "bad"), "truncated");
        fails(unchecked(), "truncated");
    }
    damage(32, &[0xFF]);
    fails(unchecked(), "a meta page is invalid");

    // The only branch page becomes its own first child.
    let page_bytes = u32::from_le_bytes(std::array::from_fn(|at| good[24 + at])) as usize;
    let pages = || (2..good.len() / page_bytes).map(|page| page * page_bytes);
    let branch = pages().find(|page| good[page + 8..][..2] == [1, 0]).expect("the keys take several pages");
    damage(branch + 24, &good[branch..][..8]);
    fails(unchecked(), "is used twice");

    // Each field of every page's header and first element. Free pages may hold anything.
    for at in pages().flat_map(|page| [0, 8, 10, 12, 14, 20, 24, 26, 28, 30].map(|field| page + field)) {
        damage(at, &[0xFF; 2]);
        match run(&mut unchecked()) {
            Ok(output) => assert!(output.contains("100 keys"), "byte {at}: {output}"),
            Err(error) => assert!(error.contains("the etcd database is corrupt"), "byte {at}: {error}"),
        }
    }
    assert!(!has_temporary_store(directory));
}

#[test]
#[ignore = "gate"]
fn a_larger_snapshot_needs_no_more_memory_and_leaves_no_temporary_store() {
    let Some(scratch) = scratch("memory") else { return };
    let directory = scratch.path();
    let etcd = Server::etcd(scratch.path(), "etcd");
    let value = "v".repeat(10_000);
    let [small, large] = [("small.db", 0..24), ("large.db", 24..96)].map(|(file, rounds)| {
        for round in rounds {
            let puts = String::from_iter((0..100).map(|number| format!("put {number}/{round} {value}\n")));
            etcd.run_with_input("txn", &format!("\n{puts}\n\n"));
        }
        etcd.run(&format!("snapshot save {file}"));
        ["", "--shards 1"].map(|flags| {
            let name = format!("{file}-{}", flags.len());
            peak_bytes(&mut restore(directory, &format!("{file} --cache-bytes 4MiB {flags}"), &name))
        })
    });
    // The larger snapshot has 72 MB more.
    assert!((0..2).all(|at| large[at] < small[at] + 24_000_000), "{small:?} and {large:?}");
    assert!(!has_temporary_store(directory));

    let mut child =
        restore(directory, "large.db --cache-bytes 1MiB", "stopped").spawn().expect("the program starts");
    eventually("the temporary store", || {
        has_temporary_store(directory).then_some(()).ok_or("the directory is missing".to_owned())
    });
    run(kill().arg("-INT").arg(child.id().to_string())).expect("the process exists");
    assert_eq!(child.wait().expect("the process is a child").code(), Some(130));
    assert!(!has_temporary_store(directory));
    assert!(directory.join("stopped/dkv-restoring").exists(), "a start must not take it for empty");
}

#[test]
#[ignore = "gate"]
fn a_restore_attaches_many_keys_to_their_lease() {
    let Some(scratch) = scratch("attached") else { return };
    let directory = scratch.path();
    let etcd = Server::etcd(scratch.path(), "etcd");
    let lease = etcd.grant(3000);
    // More keys than the conversion attaches in one step.
    for round in 0..21 {
        let puts =
            String::from_iter((0..100).map(|number| format!("put {number}/{round} v --lease={lease}\n")));
        etcd.run_with_input("txn", &format!("\n{puts}\n\n"));
    }
    etcd.run("snapshot save etcd.db");
    succeeds(restore(directory, "etcd.db --cache-bytes 1MiB", "restored"));
    let restored = Server::dkv(directory, "restored", "");
    assert_eq!((restored.keys(0).len(), restored.keys(0)), (2100, etcd.keys(0)));
    restored.run(&format!("lease revoke {lease}"));
    assert_eq!(restored.keys(0).len(), 0);
}
