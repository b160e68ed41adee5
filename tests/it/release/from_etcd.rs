//! A directory that a release converted from etcd's starts again, and is not converted a second time.

use std::fs::{self, File};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;

use super::etcd::{assert_has_replaced_etcd, assert_has_the_content};
use super::fixtures::{Release, releases_with_level};
use super::gateway::call_once;
use super::program::{Program, initial_cluster, start};
use super::{assert_includes, json, read};
use crate::server::free_port;

const DATABASE: &str = "converted/member/snap/db";
const FINGERPRINT: &str = "converted/dkv/.from-etcd";

/// Gives a file the time that etcd's database had at the conversion. Unpacking loses it.
fn restore_time(dkv: &Program, file: &str) {
    let fingerprint = json(&read(&dkv.path(FINGERPRINT)));
    let seconds = fingerprint["modified_seconds"].as_u64().expect("the fingerprint has a time");
    let file = File::open(dkv.path(file)).expect("the fixture has the file");
    file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds)).expect("the test owns the file");
}

fn flags() -> String {
    initial_cluster(&[("converted", free_port())])
}

/// A second conversion would lose the last two revisions, which etcd's files lack.
fn assert_resumes(dkv: &Program, release: Release) {
    let expected = release.expected()["from_etcd"].take();
    let member = dkv.serve("converted", &flags(), &[]);
    member.await_ready();
    assert_has_the_content(dkv, &member, &expected["final"]);
    let status = call_once(&member, "", "maintenance/status", &json!({}));
    assert_includes(&status["header"], &expected["ids"], "etcd's ids");
    assert_has_replaced_etcd(dkv, &member);
}

#[test]
fn the_converted_directory_starts_again() {
    for release in releases_with_level(4) {
        let dkv = Program::current("from-etcd");
        release.unpack("from-etcd", &dkv);
        restore_time(&dkv, DATABASE);
        restore_time(&dkv, FINGERPRINT);
        let before = [DATABASE, FINGERPRINT].map(|file| read(&dkv.path(file)));
        dkv.succeed("wal verify converted");
        assert_resumes(&dkv, release);
        let after = [DATABASE, FINGERPRINT].map(|file| read(&dkv.path(file)));
        assert!(after == before, "the start has changed etcd's database or its fingerprint");
    }
}

#[test]
fn a_copy_without_the_times_starts_again() {
    for release in releases_with_level(4) {
        let dkv = Program::current("from-etcd-copied");
        release.unpack("from-etcd", &dkv);
        assert_resumes(&dkv, release);
    }
}

#[test]
fn the_directory_starts_without_the_files_of_etcd() {
    for release in releases_with_level(4) {
        let dkv = Program::current("from-etcd-cleaned");
        release.unpack("from-etcd", &dkv);
        fs::remove_dir_all(dkv.path("converted/member")).expect("the fixture has etcd's files");
        fs::remove_file(dkv.path("converted/MOVED-TO-DKV.txt")).expect("the fixture has the notice");
        assert_resumes(&dkv, release);
    }
}

#[test]
fn a_database_that_differs_from_its_fingerprint_is_refused() {
    for release in releases_with_level(4) {
        let dkv = Program::current("from-etcd-changed");
        release.unpack("from-etcd", &dkv);
        restore_time(&dkv, FINGERPRINT);
        // Only its time shows that the same snapshot was restored again.
        let database = File::open(dkv.path(DATABASE)).expect("the fixture has the database");
        database.set_modified(UNIX_EPOCH).expect("the test owns the file");
        let clients = format!("--listen-client-urls 127.0.0.1:{}", free_port());
        let mut serve =
            dkv.command(&format!("serve --name converted --data-dir converted {clients} {}", flags()));
        serve.stderr(File::create(dkv.path("log")).expect("the directory is writable"));
        assert!(start(&mut serve, " serves clients on ").is_none(), "the member has started");
        let log = String::from_utf8_lossy(&read(&dkv.path("log"))).into_owned();
        assert!(log.contains("have changed since"), "{log}");
    }
}
