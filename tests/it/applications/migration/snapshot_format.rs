//! `--snapshot-format etcd`, checked by the real `etcdutl` and `etcd`.

use std::fs;

use super::{Server, dkv, events, fails, has_temporary_store, program, restore, scratch, succeeds};
use crate::kit::{Member, Scratch, SmallDisk, await_latest_level, eventually, parse, port_of, run};

const AS_ETCD: &str = "--snapshot-format etcd";

fn restore_with_etcdutl(source: &Server, name: &str) {
    source.run(&format!("snapshot save {name}.db"));
    succeeds(program("etcdutl", source.directory, &format!("snapshot restore {name}.db --data-dir {name}")));
}

#[test]
fn etcd_and_dkv_restore_the_snapshot_of_each_engine() {
    let Some(scratch) = scratch("format") else { return };
    let directory = scratch.path();
    for engine in ["memory", "redb", "fjall"] {
        let source = Server::dkv_with(directory, engine, &format!("{AS_ETCD} --engine {engine}"), "");
        eventually("leases", || run(&mut source.etcdctl("lease list")));
        source.fill("old/");
        source.run("del old/5 --prefix");
        source.run(&format!("put leased value --lease {}", source.grant(3000)));
        source.run("compaction 4");
        source.fill("old/");
        let name = format!("from-{engine}");
        restore_with_etcdutl(&source, &name);
        assert!(!has_temporary_store(&directory.join(engine)));
        let status = succeeds(program("etcdutl", directory, &format!("snapshot status {name}.db -w json")));
        assert_eq!(parse(&status)["revision"], 5);

        // dkv leaves the restored files to etcd.
        let state = |server: &Server| (server.keys(0), server.keys(4), server.leases(), events(server, 5));
        assert!(state(&Server::dkv(directory, &name, "")) == state(&source), "dkv differs from {engine}");
        assert!(state(&Server::etcd(directory, &name)) == state(&source), "etcd differs from {engine}");

        source.run_dkv("snapshot save own.backup");
        assert_eq!(parse(&succeeds(dkv(directory, "snapshot verify own.backup --json")))["format"], "dkv");
    }
}

#[test]
#[ignore = "gate"]
fn passwords_and_settings_survive_and_etcd_stays_locked() {
    let Some(scratch) = scratch("format-accounts") else { return };
    let directory = scratch.path();
    let mut source = Server::dkv_with(directory, "dkv", AS_ETCD, "");
    await_latest_level(port_of(&source.address));
    source.run("user add app:old");
    source.run_dkv("config set dead-after 7m");
    restore_with_etcdutl(&source, "open");
    source.enable_auth();
    restore_with_etcdutl(&source, "by-etcdutl");
    succeeds(restore(directory, "by-etcdutl.db", "by-dkv"));
    let settings = |server: &Server| server.run_dkv("config get --user root:secret");
    assert!(settings(&source).contains("7m"));
    for name in ["by-etcdutl", "by-dkv"] {
        let mut copy = Server::dkv(directory, name, &source.credentials);
        assert_eq!(settings(&copy), settings(&source));
        copy.credentials.clear();
        fails(copy.etcdctl("get key"), "user name is empty");
        fails(copy.etcdctl("get key --user app:old"), "permission denied");
        fails(copy.etcdctl("snapshot save stolen.db"), "user name is empty");
    }

    let etcd = Server::spawn_etcd(directory, "http", "--data-dir by-etcdutl", "");
    eventually("etcd", || {
        run(&mut etcd.etcdctl("get key")).is_err_and(|error| error.contains("name is empty"))
    });
    fails(etcd.etcdctl("get key --user root:secret"), "authentication failed");
    fs::write(directory.join("passwords"), "root:new").expect("the directory is writable");
    succeeds(dkv(directory, "snapshot export by-etcdutl.db unlocked.db --passwords-file passwords"));
    succeeds(program("etcdutl", directory, "snapshot restore unlocked.db --data-dir unlocked"));
    Server::etcd_with(directory, "http", "--data-dir unlocked", "--user root:new");

    // A password that is changed in etcd does not come back.
    let mut etcd = Server::etcd(directory, "open");
    etcd.run_with_input("user passwd app --interactive=false", "new\n");
    etcd.run("defrag");
    etcd.enable_auth();
    etcd.stop();
    let mut back = Server::dkv(directory, "open", &etcd.credentials);
    assert_eq!(settings(&back), settings(&source));
    back.credentials.clear();
    fails(back.etcdctl("get key --user app:old"), "authentication failed");
    fails(back.etcdctl("get key --user app:new"), "permission denied");
}

#[test]
fn a_snapshot_leaves_the_member_its_disk_space() {
    let Some((scratch, disk)) = scratch("format-space").zip(SmallDisk::new(200)) else { return };
    let data = disk.join("data");
    let mut server = Server::dkv_with(scratch.path(), &data.to_string_lossy(), AS_ETCD, "");
    server.fill("key/");
    disk.leave_free(50);
    fails(server.etcdctl("snapshot save etcd.db"), "MiB are needed");
    server.run_dkv("snapshot save own.backup");
    server.run("put still works");
    disk.leave_free(100);
    server.run("snapshot save etcd.db");

    // A member that is killed during a snapshot leaves such a directory.
    fs::create_dir(data.join(".dkv-convert-0123456789abcdef")).expect("the disk has space");
    server.restart();
    assert!(!has_temporary_store(&data));
}

#[test]
fn a_sharded_member_refuses_the_format_at_its_start() {
    let scratch = Scratch::new("format-sharded");
    let assert_refused = |flags: &[&str]| {
        let error = Member::try_alone(scratch.path(), flags).err().expect("the member does not start");
        assert!(error.contains("which a sharded cluster does not have"), "{error}");
    };
    assert_refused(&["--shards=1", "--snapshot-format=etcd"]);
    Member::alone(scratch.path(), &["--shards=1"]).request(&["put", "a", "b"]);
    assert_refused(&["--snapshot-format=etcd"]);
}
