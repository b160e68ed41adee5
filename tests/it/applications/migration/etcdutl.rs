//! dkv under the name `etcdutl`, compared with the real program.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use super::{Server, dkv, fails, program, scratch, succeeds};
use crate::kit::{dkv_path, free_port, parse};

/// Runs dkv through a link of this name.
fn link(name: &str, directory: &Path, line: &str) -> Command {
    let path = directory.join(name);
    if !path.exists() {
        symlink(dkv_path(), &path).expect("the directory is writable");
    }
    program(&path.to_string_lossy(), directory, line)
}

/// etcd's releases draw tables in ASCII. Debian builds `etcdutl` with a library that uses box-drawing characters.
fn in_ascii(text: &str) -> String {
    text.replace('─', "-").replace('│', "|").replace(|letter: char| !letter.is_ascii(), "+")
}

#[test]
fn status_prints_what_the_real_program_prints() {
    let Some(scratch) = scratch("etcdutl-status") else { return };
    let directory = scratch.path();
    let mut etcd = Server::etcd(scratch.path(), "first");
    etcd.run("snapshot save empty.db");
    etcd.fill("key/");
    etcd.grant(3000);
    etcd.run_with_input("put large", &"v".repeat(1_200_000));
    etcd.run("del key/1 --prefix");
    etcd.run("snapshot save full.db");
    etcd.process.kill();
    for file in ["empty.db", "full.db", "first/member/snap/db"] {
        for line in [
            "snapshot status FILE",
            "-w table snapshot status FILE",
            "snapshot --write-out=json status FILE",
            "snapshot status -wfields FILE",
            "-w=json snap stat -- FILE",
            "snapshot status -w json FILE --write-out simple",
        ] {
            let line = line.replace("FILE", file);
            let expected = in_ascii(&succeeds(program("etcdutl", directory, &line)));
            assert_eq!(succeeds(link("etcdutl", directory, &line)), expected, "{line}");
        }
    }

    let mut damaged = fs::read(directory.join("full.db")).expect("the snapshot exists");
    *damaged.last_mut().expect("the file is not empty") ^= 1;
    fs::write(directory.join("damaged.db"), damaged).expect("the directory is writable");
    for (line, reason) in [
        ("snapshot status damaged.db", "SHA-256 mismatch"),
        ("snapshot status missing.db", "Error: missing.db: No such file"),
        ("snapshot status full.db -w protobuf", "simple, table, json, fields"),
        ("defrag --data-dir first", "no command \"defrag\""),
        ("--data-dir first defrag", "run `etcdctl defrag`"),
        ("--rev 3 hashkv full.db", "etcdctl endpoint hashkv"),
        ("--data-dri new snapshot restore full.db", "a similar argument exists: '--data-dir'"),
        ("snapshot restore full.db --data-dir", "a value is required"),
        ("snapshot restore damaged.db --skip-hash-check=0", "SHA-256 mismatch"),
        ("snapshot save other.db", "no command \"save\""),
    ] {
        fails(link("etcdutl", directory, line), reason);
    }
}

#[test]
fn restore_takes_its_flags_where_the_real_program_does() {
    let Some(scratch) = scratch("etcdutl-order") else { return };
    let directory = scratch.path();
    Server::etcd(directory, "first").run("snapshot save etcd.db");
    for (line, created) in [
        ("--data-dir new snapshot restore etcd.db", "new"),
        ("--data-dir=new snapshot --skip-hash-check=True restore etcd.db", "new"),
        ("--data-dir restore snap rest --mark-compacted etcd.db --bump-revision 5", "restore"),
        ("--data-dir other snapshot restore --data-dir -new -- etcd.db", "-new"),
        ("--name a --initial-cluster a=http://localhost:2380 snapshot --data-dir a restore etcd.db", "a"),
    ] {
        for etcdutl in [program, link] {
            succeeds(etcdutl("etcdutl", directory, line));
            fs::remove_dir_all(directory.join(created)).expect(line);
        }
    }
    // etcd 3.5 lacks this flag.
    succeeds(link("etcdutl", directory, "--timeout 5s snapshot status etcd.db"));
}

#[test]
fn version_has_the_lines_of_the_real_program() {
    let Some(scratch) = scratch("etcdutl-version") else { return };
    let [real, own] = [program, link].map(|etcdutl| succeeds(etcdutl("etcdutl", scratch.path(), "version")));
    assert!(own.replace(char::is_numeric, "").starts_with(&real.replace(char::is_numeric, "")), "{own}");
    let server = succeeds(link("etcd", scratch.path(), "--version"));
    assert_eq!(own.split_whitespace().nth(2), server.split_whitespace().nth(2));
}

#[test]
#[ignore = "gate"]
fn a_backup_job_checks_and_restores_a_backup_of_dkv() {
    let Some(scratch) = scratch("etcdutl-job") else { return };
    let directory = scratch.path();
    let [address, peer] = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let member =
        format!("--name a --initial-cluster a=http://{peer} --initial-advertise-peer-urls http://{peer}");
    let start = || {
        let line = format!("{member} --listen-client-urls http://{address} --listen-peer-urls http://{peer}");
        Server::start(link("etcd", directory, &line), directory, address.clone(), "")
    };
    let first = start();
    first.fill("key/");
    first.run("snapshot save dkv.backup");
    let keys = first.keys(0);
    let cluster_id = first.cluster_id();
    drop(first);

    let status = parse(&succeeds(link("etcdutl", directory, "snapshot status dkv.backup -w json")));
    let hash = &parse(&succeeds(dkv(directory, "snapshot verify dkv.backup --json")))["hash"];
    let size_bytes = directory.join("dkv.backup").metadata().expect("the file exists").len();
    assert_eq!(
        status,
        serde_json::json!({ "hash": hash, "revision": 2, "totalKey": 100, "totalSize": size_bytes })
    );

    let flags = format!(
        "{member} --skip-hash-check=false --bump-revision 100 --mark-compacted --wal-dir wal \
         --initial-memory-map-size 1048576"
    );
    let restore = || link("etcdutl", directory, &format!("snapshot restore dkv.backup {flags}"));
    fails(restore(), "a.etcd is not empty");
    fs::remove_dir_all(directory.join("a.etcd")).expect("the first member has used it");
    succeeds(dkv(directory, "snapshot export dkv.backup etcd.db"));
    let real = program("etcdutl", directory, &format!("snapshot restore etcd.db --data-dir real {flags}"));
    assert_eq!(succeeds(restore()), succeeds(real));
    let restored = start();
    let etcd = Server::etcd_with(directory, "http", "--data-dir real --wal-dir wal", "");
    for server in [&restored, &etcd] {
        assert_eq!((server.revision(), &server.keys(0)), (102, &keys));
    }
    assert_ne!(restored.cluster_id(), cluster_id);

    succeeds(link("etcdutl", directory, "snapshot restore etcd.db"));
    assert_eq!(Server::dkv(directory, "default.etcd", "").keys(0), keys);
}
