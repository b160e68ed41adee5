//! `dkv doctor` diagnoses each kind of fault in a data directory, a running cluster or a certificate.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use dkv::raft::{EntryId, Index, Term};
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair, date_time_ymd};
use serde_json::Value;

use crate::kit::log_files::{batches, write_committed};
use crate::kit::programs::{has, program};
use crate::kit::{
    Cluster, Fault, Member, Scratch, SmallDisk, change_file, copy_files, dkv, eventually, free_port, get,
    move_leader, succeed,
};

/// Runs `dkv doctor`. Returns each finding as `[problem, place, reason]`, and whether the verdict is healthy.
fn doctor(arguments: &[&str]) -> (Vec<[String; 3]>, bool) {
    let output = dkv(&["doctor"]).args(arguments).arg("--json").output().expect("dkv runs");
    let error = String::from_utf8_lossy(&output.stderr);
    let report: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{arguments:?}: {error}"));
    let is_healthy = report["well"] == true;
    assert_eq!(output.status.code(), Some(i32::from(!is_healthy)), "{report}");
    let findings = report["findings"].as_array().expect("the findings are a list").iter().map(|finding| {
        assert!(finding["remedy"].as_str().is_some_and(|remedy| !remedy.is_empty()), "{finding}");
        ["problem", "place", "reason"]
            .map(|key| finding[key].as_str().expect("the field is a string").to_owned())
    });
    (findings.collect(), is_healthy)
}

/// Asserts that the doctor finds only this problem, with a reason that contains `expected_reason`.
fn assert_finds(arguments: &[&str], problem: &str, expected_reason: &str) {
    let (findings, is_healthy) = doctor(arguments);
    let [[found, _, reason]] = &findings[..] else { panic!("{arguments:?}: {findings:?}") };
    assert!(found == problem && reason.contains(expected_reason), "{findings:?}");
    assert_eq!(is_healthy, problem == "torn-tail");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the path is UTF-8")
}

/// A copy of the data directory `tests/fixtures/v1/FIXTURE`.
fn damaged(fixture: &str) -> Scratch {
    // Tests that run at the same time copy the same fixture.
    static COPIES: AtomicU32 = AtomicU32::new(0);
    let scratch = Scratch::new(&format!("doctor-{}-{fixture}", COPIES.fetch_add(1, Ordering::Relaxed)));
    copy_files(&Path::new("tests/fixtures/v1").join(fixture), scratch.path());
    scratch
}

/// Waits for a leader, because the previous one may have been stopped, and puts a key.
fn put(member: &Member) {
    member.await_ready();
    member.put("key", "value");
}

#[test]
fn nothing_is_wrong_with_a_cluster_that_works() {
    let cluster = Cluster::new("doctor-well");
    let members = cluster.start_steady_members([&[]; 3]);
    put(&members[0]);
    let directories = [0, 1, 2].map(|member| cluster.directory(member));
    let [a, b, c] = directories.each_ref().map(|path| text(path));
    assert_eq!(doctor(&[&members[0].address, a, b, c]), (vec![], true));
}

#[test]
fn a_torn_tail_is_harmless() {
    assert_finds(&[text(&damaged("torn-tail").0)], "torn-tail", "was never acknowledged");
}

#[test]
fn a_flipped_bit_is_found() {
    assert_finds(&[text(&damaged("flipped-bit").0)], "damaged-bytes", "is corrupt, and valid batch");
    assert_finds(&[text(&damaged("short-snapshot").0)], "damaged-bytes", "100 bytes");
    assert_finds(
        &[text(&damaged("damaged-member").0)],
        "damaged-bytes",
        "both slots of the file are corrupt",
    );
}

/// The corrupt slot may have recorded a later start than the intact one.
#[test]
fn a_member_that_may_have_forgotten_its_last_start_is_found() {
    let half = damaged("sound");
    // Makes the first slot look like a newer write that was damaged.
    change_file(&half.join("member"), |bytes| bytes[0] = 2);
    assert_finds(
        &[text(half.path())],
        "damaged-bytes",
        "one of the two slots in the file `member` is corrupt",
    );
}

/// Part of the last applied batch remains, so the cause is not a missing segment.
#[test]
fn a_log_that_is_cut_off_within_its_last_batch_is_damaged() {
    // The cuts fall inside the batch's length field, and after it.
    for left in [3, 9, 40] {
        let cut = damaged("sound");
        let batches = batches(cut.path());
        let [.., (file, last), _] = &batches[..] else { panic!("the log has fewer than two batches") };
        change_file(file, |bytes| bytes.truncate(last + left));
        write_committed(cut.path(), 7, EntryId::new(Term(2), Index(16)));
        assert_finds(
            &[text(cut.path())],
            "damaged-bytes",
            "ends at entry 15@2, but the member had applied entry 16@2",
        );
    }
}

#[test]
fn the_members_of_a_whole_cluster_are_found_below_its_directory() {
    let data = Scratch::new("doctor-below");
    for (member, fixture) in [("n1", "sound"), ("n2", "flipped-bit")] {
        copy_files(&Path::new("tests/fixtures/v1").join(fixture), &data.join(member));
    }
    let (findings, _) = doctor(&[text(data.path())]);
    let [[problem, place, _]] = &findings[..] else { panic!("{findings:?}") };
    assert!(problem == "damaged-bytes" && place.ends_with("/n2"), "{findings:?}");
}

#[test]
fn a_missing_segment_is_found() {
    assert_finds(&[text(&damaged("missing-segment").0)], "missing-segment", "is missing before this one");
    assert_finds(&[text(&damaged("no-log").0)], "missing-segment", "the write-ahead log is missing");
    let first = damaged("sound");
    let mut segments: Vec<_> = fs::read_dir(first.path())
        .expect("the directory exists")
        .flatten()
        .map(|entry| entry.path())
        .collect();
    segments.sort();
    let oldest =
        segments.iter().find(|path| text(path).contains("/log-")).expect("the directory has a segment");
    fs::remove_file(oldest).expect("the segment exists");
    assert_finds(&[text(first.path())], "missing-segment", "a gap");
    assert_finds(
        &[text(&damaged("lost-end").0)],
        "missing-segment",
        "ends at entry 13@2, but the member had applied entry 16@2",
    );
}

#[test]
fn another_version_is_named() {
    assert_finds(
        &[text(&damaged("later-version").0)],
        "version-mismatch",
        "unsupported log format version 99",
    );
}

#[test]
fn a_foreign_directory_is_recognized() {
    let member = Cluster::new("doctor-foreign");
    let one = format!("a=127.0.0.1:{}", member.ports[0].peer);
    let start = ["--name", "a", "--initial-cluster", &one];
    let running = Member::start(&member.directory(0), member.ports[0].client, &start);
    put(&running);
    let foreign = damaged("sound");
    let etcd_directory = Scratch::new("doctor-nobodys");
    assert_finds(
        &[&running.address, text(foreign.path())],
        "foreign-directory",
        "belongs to member 2 of cluster 00000000000000c1",
    );
    fs::create_dir_all(etcd_directory.join("member/wal")).expect("the disk has space");
    assert_finds(&[text(etcd_directory.path())], "foreign-directory", "not a dkv data directory");
    assert_finds(&[text(&damaged("foreign-segment").0)], "foreign-directory", "belongs to another log");
}

#[test]
#[ignore = "gate"]
fn a_member_that_is_behind_or_comes_with_a_copy_is_stale() {
    let cluster = Cluster::new("doctor-stale");
    drop(cluster.start_member(2, &[0, 1]));
    let a = cluster.start_member(0, &[1, 2]);
    let b = cluster.start_member(1, &[0, 2]);
    put(&a);
    let c = cluster.start_member(2, &[]);
    assert_finds(&[&a.address, &c.address], "stale-member", "this member has no leader");
    drop((a, b, c));

    let a = cluster.start_member(0, &[1, 2]);
    let _b = cluster.start_member(1, &[0, 2]);
    let older = cluster.dkv.path("older");
    copy_files(&cluster.directory(2), &older);
    let c = cluster.start_member(2, &[0, 1]);
    put(&c);
    drop(c);
    fs::rename(cluster.directory(2), cluster.dkv.path("newer")).expect("the directory exists");
    fs::rename(older, cluster.directory(2)).expect("the directory exists");
    let log = cluster.refusal(2, &[0, 1]);
    assert!(log.contains("an older copy"), "{log}");
    assert_finds(&[&a.address], "stale-member", "its directory is an older copy");
    // The data directory of another member also shows that the copy is stale.
    let directories = [2, 0].map(|member| cluster.directory(member));
    assert_finds(
        &directories.each_ref().map(|path| text(path)),
        "stale-member",
        "its directory is an older copy",
    );
    a.await_ready();
    a.request(&["member", "remove", "c"]);
    eventually("the doctor finds nothing", || doctor(&[&a.address]).1.then_some(()));
}

#[test]
fn the_directory_of_a_removed_member_is_recognized() {
    let cluster = Cluster::new("doctor-removed");
    let [a, b, c] = [0, 1, 2].map(|member| cluster.start_member(member, &[0, 1, 2]));
    put(&a);
    a.request(&["member", "remove", "c"]);
    c.await_exit();
    let removed = cluster.directory(2);
    let neighbour = cluster.directory(0);
    let reason = "which was removed from the cluster";
    assert_finds(&[&a.address, text(&removed)], "foreign-directory", reason);
    put(&a);
    drop((a, b));
    assert_finds(&[text(&neighbour), text(&removed)], "foreign-directory", reason);
}

#[test]
#[ignore = "gate"]
fn a_full_disk_is_found_by_its_member_and_by_its_directory() {
    let Some(disk) = SmallDisk::new(52) else {
        return;
    };
    let directory = disk.join("member");
    let ballast = disk.join("ballast");
    let peers = format!("default=127.0.0.1:{}", free_port());
    let mut member = Member::start(&directory, free_port(), &["--initial-cluster", &peers]);
    put(&member);
    fs::write(&ballast, vec![1; 10 << 20]).expect("the disk has space");
    let value = "v".repeat(100_000);
    while Fault::FullDisk.tolerate(member.try_request(&["put", "key", &value])).is_ok() {}
    member.await_log("the disk is full");
    assert_finds(&[&member.address], "full-disk", "gives up leadership or rejects writes");
    assert_finds(&[text(&directory)], "full-disk", "MiB are free");
    let health = |path| {
        let response = member.get(path);
        (response.status, response.text())
    };
    let full = r#"{"health":"false","reason":"ALARM NOSPACE"}"#;
    assert_eq!(health("/health"), (503, full.to_owned()));
    assert_eq!(health("/health?exclude=NOSPACE").0, 200);
}

#[test]
#[ignore = "gate"]
fn one_full_disk_of_three_stops_nobody() {
    let Some(disk) = SmallDisk::new(52) else {
        return;
    };
    let cluster = Cluster::new("doctor-one-full");
    let ballast = disk.join("ballast");
    let data_dir = disk.join("member");
    fs::create_dir(&data_dir).expect("the disk has space");
    symlink(data_dir, cluster.directory(0)).expect("the path is unused");
    let mut members = [0, 1, 2].map(|member| cluster.start_member(member, &[0, 1, 2]));
    put(&members[0]);
    move_leader("a", &members.each_ref().map(Member::port));
    fs::write(&ballast, vec![1; 10 << 20]).expect("the disk has space");
    let value = "v".repeat(100_000);
    let port = members[0].port();
    let status = || get(port, "/status").text();
    let fills_disk = |_| {
        drop(Fault::FullDisk.tolerate(members[1].try_request(&["put", "key", &value])));
        status().contains(r#""has_room":false"#)
    };
    assert!((0..2000).any(fills_disk), "the disk never fills");
    members[0].await_log("the disk is full");
    // The member may log its new leader before it logs the full disk.
    let is_following =
        |status: String| [2, 3].iter().any(|id| status.contains(&format!(r#""leader":{id},"#)));
    eventually("a follows another member", || is_following(status()));
    members.iter().for_each(put);
    assert!(!members[1].succeeds(&["move-leader", "a"]), "a member with a full disk must not lead");
    members.iter().for_each(put);
    if !has("etcdctl") {
        return;
    }
    let mut etcdctl = program("etcdctl");
    etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &members[1].address, "alarm", "list"]);
    assert_eq!(succeed(&mut etcdctl).trim(), "memberID:1 alarm:NOSPACE");
}

#[test]
fn a_clock_that_went_back_is_seen_by_what_was_written_before() {
    let scratch = damaged("sound");
    let file = File::options().write(true).open(scratch.join("member")).expect("the member file exists");
    file.set_modified(SystemTime::now() + Duration::from_secs(3600)).expect("the test owns the file");
    assert_finds(&[text(scratch.path())], "clock-step", "ahead of this machine's clock");
}

#[test]
fn a_lost_quorum_is_told_from_members_that_do_not_answer() {
    let cluster = Cluster::new("doctor-quorum");
    let a = cluster.start_member(0, &[1, 2]);
    let b = cluster.start_member(1, &[0, 2]);
    put(&a);
    assert_finds(&[&a.address], "silent-member", "no reachable member knows its client address");
    drop(b);
    assert_finds(&[&a.address], "lost-quorum", "no leader: 1 of 3 voters reachable, quorum is 2");
    let address = a.address.clone();
    drop(a);
    assert_finds(&[&address], "silent-member", "no member answers at");
}

/// No member is lost. An operator who forced a new cluster from this member would only create a third cluster.
#[test]
#[ignore = "gate"]
fn members_that_run_as_another_cluster_are_no_lost_quorum() {
    let cluster = Cluster::new("doctor-elsewhere");
    let mut a = cluster.start_member(0, &[1, 2]);
    // These two must not reach the first member, or they would refuse to bootstrap another cluster.
    let bootstrap = |member, reaches: &[usize]| {
        let started = cluster.try_start_member(member, reaches, &["--initial-cluster-token", "another"]);
        started.unwrap_or_else(|log| panic!("{log}"))
    };
    let _others = [bootstrap(1, &[2]), bootstrap(2, &[1])];
    for _ in 0..2 {
        a.await_log("a member of another cluster is there");
    }
    let (findings, _) = doctor(&[&a.address]);
    let found: Vec<_> = findings.iter().map(|[problem, place, _]| (&problem[..], &place[..])).collect();
    assert_eq!(found, [("several-clusters", "member 2"), ("several-clusters", "member 3")], "{findings:?}");
}

#[test]
fn a_missing_certificate_is_no_lost_quorum() {
    let scratch = Scratch::new("doctor-tls");
    let path = |name: &str| scratch.join(name).to_str().expect("the path is UTF-8").to_owned();
    succeed(&mut dkv(&["cert", "--directory", &path(""), "a=127.0.0.1"]));
    let files = [("--cert-file", "a.crt"), ("--key-file", "a.key"), ("--trusted-ca-file", "ca.crt")];
    let files = files.map(|(flag, name)| format!("{flag}={}", path(name)));
    let peers = format!("--initial-cluster=default=127.0.0.1:{}", free_port());
    let arguments: Vec<&str> = files.iter().chain([&peers]).map(String::as_str).collect();
    let member = Member::start(&scratch.join("member"), free_port(), &arguments);
    assert_finds(&[&member.address], "no-access", "the server closed the connection");
    assert_finds(
        &[&member.address, "--cacert", &path("ca.crt")],
        "no-access",
        "the server may require a client certificate",
    );
    let [authority, certificate, key] = ["ca.crt", "client.crt", "client.key"].map(path);
    let all = ["--cacert", &authority, "--cert", &certificate, "--key", &key];
    assert_eq!(doctor(&[&[member.address.as_str()][..], &all].concat()), (vec![], true));
}

#[test]
fn an_expired_certificate_is_named_by_its_member_and_to_whoever_asks_it() {
    let scratch = Scratch::new("doctor-expired");
    let path = |name: &str| scratch.join(name).to_str().expect("the path is UTF-8").to_owned();
    succeed(&mut dkv(&["cert", "--directory", &path(""), "a=127.0.0.1"]));
    let read = |name: &str| fs::read_to_string(path(name)).expect("the file exists");
    let key = |name: &str| KeyPair::from_pem(&read(name)).expect("the key is valid");
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("the address is valid");
    params.not_after = date_time_ymd(2024, 2, 29);
    let mut authority = CertificateParams::default();
    authority.distinguished_name = DistinguishedName::new();
    authority.distinguished_name.push(DnType::CommonName, "dkv");
    let authority = Issuer::new(authority, key("ca.key"));
    let expired = params.signed_by(&key("a.key"), &authority).expect("the CA signs the certificate");
    fs::write(path("a.crt"), expired.pem()).expect("the disk has space");

    let certificate = path("a.crt");
    let key = path("a.key");
    let authority = path("ca.crt");
    let peers = format!("default=127.0.0.1:{}", free_port());
    let arguments = ["--initial-cluster", &peers, "--cert-file", &certificate, "--key-file", &key];
    let mut member = Member::start(&scratch.join("member"), free_port(), &arguments);
    member.await_log("expired on Feb 29 00:00:00 2024");
    assert_finds(
        &[&member.address, "--cacert", &authority],
        "expired-certificate",
        "the remote certificate has expired",
    );
}

#[test]
fn certificates_expire() {
    assert_finds(&["tests/fixtures/expired.pem"], "expired-certificate", "CN=dkv.example expired on");
    assert_finds(
        &["tests/fixtures/v1/answers.txt"],
        "unusable-certificate",
        "the file contains no certificate",
    );
    assert_eq!(doctor(&["tests/fixtures/valid.pem"]), (vec![], true));
}

#[test]
fn what_is_not_there_is_no_finding() {
    for arguments in [&["doctor", "nowhere"][..], &["doctor", "--context", "nowhere"]] {
        let output = dkv(arguments).output().expect("dkv runs");
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }
}
