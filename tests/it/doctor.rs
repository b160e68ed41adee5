//! `dkv doctor` diagnoses each kind of fault in a data directory, a running cluster or a certificate.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use dkv::raft::{EntryId, Index, Term};
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair, date_time_ymd};
use serde_json::Value;

use crate::browser::request;
use crate::directory::{Scratch, batches, change, copy, write_committed};
use crate::member::{PATIENT, Serve};
use crate::programs::{has, program};
use crate::release::program::eventually;
use crate::server::{free_port, succeed};
use crate::small_disk::SmallDisk;

/// What the doctor says of these places: each problem with where it is, and whether all is well.
fn doctor(arguments: &[&str]) -> (Vec<[String; 3]>, bool) {
    let mut dkv = Command::new(env!("CARGO_BIN_EXE_dkv"));
    let output = dkv.arg("doctor").args(arguments).arg("--json").output().expect("it runs");
    let error = String::from_utf8_lossy(&output.stderr);
    let told: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{arguments:?}: {error}"));
    let is_well = told["well"] == true;
    assert_eq!(output.status.code(), Some(i32::from(!is_well)), "{told}");
    let findings = told["findings"].as_array().expect("it is a list").iter().map(|finding| {
        assert!(finding["remedy"].as_str().is_some_and(|remedy| !remedy.is_empty()), "{finding}");
        ["problem", "place", "reason"].map(|key| finding[key].as_str().expect("it is text").to_owned())
    });
    (findings.collect(), is_well)
}

/// Asserts that it finds this one problem, and that it shows like this.
fn finds(arguments: &[&str], problem: &str, shows: &str) {
    let (findings, is_well) = doctor(arguments);
    let [[found, _, reason]] = &findings[..] else { panic!("{arguments:?}: {findings:?}") };
    assert!(found == problem && reason.contains(shows), "{findings:?}");
    assert_eq!(is_well, problem == "torn-tail");
}

fn text(path: &Path) -> &str {
    path.to_str().expect("it is text")
}

/// The directory of a member to which this has happened. They are those whose every byte is known.
fn damaged(mishap: &str) -> Scratch {
    // Tests that run at the same time copy the same fixture.
    static COPIES: AtomicU32 = AtomicU32::new(0);
    let scratch = Scratch::new(&format!("doctor-{}-{mishap}", COPIES.fetch_add(1, Ordering::Relaxed)));
    copy(&Path::new("tests/fixtures/v1").join(mishap), &scratch.0);
    scratch
}

/// Members that are told of each other, by name, with the addresses at which they look for each other.
pub(crate) struct Cluster {
    pub(crate) scratch: Scratch,
    /// For clients and for members.
    pub(crate) ports: [(u16, u16); 3],
}

const NAMES: [&str; 3] = ["a", "b", "c"];

impl Cluster {
    pub(crate) fn new(name: &str) -> Cluster {
        Cluster { scratch: Scratch::new(name), ports: NAMES.map(|_| (free_port(), free_port())) }
    }

    pub(crate) fn directory(&self, member: usize) -> std::path::PathBuf {
        self.scratch.0.join(NAMES[member])
    }

    /// Starts a member that finds these others. If it finds none, none finds it. All found the cluster with the same addresses, so
    /// whoever is to miss some must have been started before.
    pub(crate) fn start(&self, member: usize, finds: &[usize], more: &[&str]) -> Result<Serve, String> {
        let places = NAMES.iter().zip(self.ports).enumerate().map(|(number, (name, (_, port)))| {
            // Nobody listens at the first ports, and no two members are at one place.
            let nowhere = 1 + u16::try_from(number).expect("there are three");
            let port = if number == member || finds.contains(&number) { port } else { nowhere };
            format!("{name}=127.0.0.1:{port}")
        });
        let cluster = places.collect::<Vec<_>>().join(",");
        let elsewhere = format!("127.0.0.1:{}", free_port());
        let mut arguments = [&["--name", NAMES[member], "--initial-cluster", &cluster], more].concat();
        if finds.is_empty() {
            arguments.extend(["--listen-peer-urls", &elsewhere]);
        }
        Serve::start(&self.directory(member), self.ports[member].0, &arguments).map_err(|(_, said)| said)
    }

    pub(crate) fn starts(&self, member: usize, finds: &[usize]) -> Serve {
        self.start(member, finds, &[]).unwrap_or_else(|said| panic!("{said}"))
    }

    /// What a member says that does not take part, since another one remembers more than it does.
    pub(crate) fn refuses(&self, member: usize, finds: &[usize]) -> String {
        self.start(member, finds, &PATIENT).err().expect("it has forgotten something")
    }
}

/// Until it has an effect: whoever led may have been stopped.
fn put(member: &Serve) {
    assert!((0..5).any(|_| member.asked(&["put", "key", "value"]).0));
}

#[test]
fn nothing_is_wrong_with_a_cluster_that_works() {
    let cluster = Cluster::new("doctor-well");
    let members = [0, 1, 2].map(|member| cluster.starts(member, &[0, 1, 2]));
    put(&members[0]);
    let directories = [0, 1, 2].map(|member| cluster.directory(member));
    let [a, b, c] = directories.each_ref().map(|path| text(path));
    assert_eq!(doctor(&[&members[0].clients, a, b, c]), (vec![], true));

    drop(members);
    let (_, said) =
        Serve::start(&cluster.directory(1), free_port(), &["--name", "b"]).err().expect("it has others");
    assert!(said.contains("belongs to a cluster with several members: pass --initial-cluster"), "{said}");
}

#[test]
fn a_torn_tail_is_harmless() {
    finds(&[text(&damaged("torn-tail").0)], "torn-tail", "was never acknowledged");
}

#[test]
fn a_flipped_bit_is_found() {
    finds(&[text(&damaged("flipped-bit").0)], "damaged-bytes", "is corrupt, and valid batch");
    finds(&[text(&damaged("short-snapshot").0)], "damaged-bytes", "100 bytes");
    finds(&[text(&damaged("damaged-member").0)], "damaged-bytes", "both slots of the file are corrupt");
}

/// The other place may say how many starts there were before the last one.
#[test]
fn a_member_that_may_have_forgotten_its_last_start_is_found() {
    let half = damaged("sound");
    // Something newer was written there than what is in the other place.
    change(&half.0.join("member"), |bytes| bytes[0] = 2);
    finds(&[text(&half.0)], "damaged-bytes", "one of the two slots in the file `member` is corrupt");
}

/// A part of what the member had applied is still there, so no file is gone.
#[test]
fn a_log_that_is_cut_off_within_its_last_batch_is_damaged() {
    // Within what says how long the batch is, and behind that.
    for left in [3, 9, 40] {
        let cut = damaged("sound");
        let batches = batches(&cut.0);
        let [.., (file, last), _] = &batches[..] else { panic!("there are several") };
        change(file, |bytes| bytes.truncate(last + left));
        write_committed(&cut.0, 7, EntryId::new(Term(2), Index(16)));
        finds(&[text(&cut.0)], "damaged-bytes", "ends at entry 15@2, but the member had applied entry 16@2");
    }
}

#[test]
fn the_members_of_a_whole_cluster_are_found_below_its_directory() {
    let data = Scratch::new("doctor-below");
    for (member, mishap) in [("n1", "sound"), ("n2", "flipped-bit")] {
        copy(&Path::new("tests/fixtures/v1").join(mishap), &data.0.join(member));
    }
    let (findings, _) = doctor(&[text(&data.0)]);
    let [[problem, place, _]] = &findings[..] else { panic!("{findings:?}") };
    assert!(problem == "damaged-bytes" && place.ends_with("/n2"), "{findings:?}");
}

#[test]
fn a_missing_segment_is_found() {
    finds(&[text(&damaged("missing-segment").0)], "missing-segment", "is missing before this one");
    finds(&[text(&damaged("no-log").0)], "missing-segment", "the write-ahead log is missing");
    let first = damaged("sound");
    let mut segments: Vec<_> =
        fs::read_dir(&first.0).expect("it is there").flatten().map(|entry| entry.path()).collect();
    segments.sort();
    let oldest = segments.iter().find(|path| text(path).contains("/log-")).expect("it has a log");
    fs::remove_file(oldest).expect("it is there");
    finds(&[text(&first.0)], "missing-segment", "a gap");
    finds(
        &[text(&damaged("lost-end").0)],
        "missing-segment",
        "ends at entry 13@2, but the member had applied entry 16@2",
    );
}

#[test]
fn another_version_is_named() {
    finds(&[text(&damaged("later-version").0)], "version-mismatch", "unsupported log format version 99");
}

#[test]
fn a_foreign_directory_is_recognized() {
    let member = Cluster::new("doctor-foreign");
    let one = format!("a=127.0.0.1:{}", member.ports[0].1);
    let start = ["--name", "a", "--initial-cluster", &one];
    let runs = Serve::start(&member.directory(0), member.ports[0].0, &start)
        .unwrap_or_else(|(_, said)| panic!("{said}"));
    put(&runs);
    let foreign = damaged("sound");
    let nobodys = Scratch::new("doctor-nobodys");
    finds(
        &[&runs.clients, text(&foreign.0)],
        "foreign-directory",
        "belongs to member 2 of cluster 00000000000000c1",
    );
    fs::create_dir_all(nobodys.0.join("member/wal")).expect("there is room");
    finds(&[text(&nobodys.0)], "foreign-directory", "not a dkv data directory");
    finds(&[text(&damaged("foreign-segment").0)], "foreign-directory", "belongs to another log");
}

#[test]
#[ignore = "slow"]
fn a_member_that_is_behind_or_comes_with_a_copy_is_stale() {
    let cluster = Cluster::new("doctor-stale");
    drop(cluster.starts(2, &[0, 1]));
    let a = cluster.starts(0, &[1, 2]);
    let b = cluster.starts(1, &[0, 2]);
    put(&a);
    let c = cluster.starts(2, &[]);
    finds(&[&a.clients, &c.clients], "stale-member", "this member has no leader");
    drop((a, b, c));

    let a = cluster.starts(0, &[1, 2]);
    let _b = cluster.starts(1, &[0, 2]);
    let older = cluster.scratch.0.join("older");
    copy(&cluster.directory(2), &older);
    let c = cluster.starts(2, &[0, 1]);
    put(&c);
    drop(c);
    fs::rename(cluster.directory(2), cluster.scratch.0.join("newer")).expect("it is there");
    fs::rename(older, cluster.directory(2)).expect("it is there");
    let said = cluster.refuses(2, &[0, 1]);
    assert!(said.contains("an older copy"), "{said}");
    finds(&[&a.clients], "stale-member", "its directory is an older copy");
    // The others' directories remember it, too.
    let directories = [2, 0].map(|member| cluster.directory(member));
    finds(&directories.each_ref().map(|path| text(path)), "stale-member", "its directory is an older copy");
    assert!((0..50).any(|_| a.asked(&["member", "remove", "c"]).0));
    eventually("the doctor finds nothing", || doctor(&[&a.clients]).1.then_some(()));
}

#[test]
fn the_directory_of_a_removed_member_is_recognized() {
    let cluster = Cluster::new("doctor-removed");
    let [a, b, c] = [0, 1, 2].map(|member| cluster.starts(member, &[0, 1, 2]));
    put(&a);
    assert!((0..50).any(|_| a.asked(&["member", "remove", "c"]).0));
    c.ended();
    let removed = cluster.directory(2);
    let neighbour = cluster.directory(0);
    let reason = "which was removed from the cluster";
    finds(&[&a.clients, text(&removed)], "foreign-directory", reason);
    put(&a);
    drop((a, b));
    finds(&[text(&neighbour), text(&removed)], "foreign-directory", reason);
}

#[test]
#[ignore = "slow"]
fn a_full_disk_is_found_by_its_member_and_by_its_directory() {
    let Some(disk) = SmallDisk::new(52) else {
        return;
    };
    let directory = disk.0.0.join("member");
    let ballast = disk.0.0.join("ballast");
    let peers = format!("default=127.0.0.1:{}", free_port());
    let mut member = Serve::start(&directory, free_port(), &["--initial-cluster", &peers])
        .unwrap_or_else(|(_, said)| panic!("{said}"));
    put(&member);
    fs::write(&ballast, vec![1; 10 << 20]).expect("there is room for it");
    let value = "v".repeat(100_000);
    while member.asked(&["put", "key", &value]).0 {}
    member.complains_of("the disk is full");
    finds(&[&member.clients], "full-disk", "gives up leadership or rejects writes");
    finds(&[text(&directory)], "full-disk", "MiB are free");
    let port = member.clients.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("it has one");
    let health = |path| request(port, "1.1", "GET", path, "").expect("it answers");
    let full = r#"{"health":"false","reason":"ALARM NOSPACE"}"#;
    assert_eq!(health("/health"), (503, full.to_owned()));
    assert_eq!(health("/health?exclude=NOSPACE").0, 200);
}

#[test]
#[ignore = "slow"]
fn one_full_disk_of_three_stops_nobody() {
    let Some(disk) = SmallDisk::new(52) else {
        return;
    };
    let cluster = Cluster::new("doctor-one-full");
    let ballast = disk.0.0.join("ballast");
    let kept = disk.0.0.join("member");
    fs::create_dir(&kept).expect("there is room");
    symlink(kept, cluster.directory(0)).expect("nothing is there yet");
    let mut members = [0, 1, 2].map(|member| cluster.starts(member, &[0, 1, 2]));
    put(&members[0]);
    eventually("a leads", || members[0].asked(&["move-leader", "a"]).0.then_some(()));
    fs::write(&ballast, vec![1; 10 << 20]).expect("there is room for it");
    let value = "v".repeat(100_000);
    let port = members[0].clients.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let status = || request(port.expect("it has one"), "1.1", "GET", "/status", "").expect("it answers").1;
    let fills_disk = |_| {
        members[1].asked(&["put", "key", &value]);
        status().contains(r#""has_room":false"#)
    };
    assert!((0..2000).any(fills_disk), "the disk never fills");
    members[0].complains_of("the disk is full");
    // The member may log its new leader before it logs the full disk.
    let is_following =
        |status: String| [2, 3].iter().any(|id| status.contains(&format!(r#""leader":{id},"#)));
    eventually("a follows another member", || is_following(status()).then_some(()));
    members.iter().for_each(put);
    assert!(!members[1].asked(&["move-leader", "a"]).0, "it could write nothing");
    members.iter().for_each(put);
    if !has("etcdctl") {
        return;
    }
    let mut etcdctl = program("etcdctl");
    etcdctl.env("ETCDCTL_API", "3").args(["--endpoints", &members[1].clients, "alarm", "list"]);
    assert_eq!(succeed(&mut etcdctl).trim(), "memberID:1 alarm:NOSPACE");
}

#[test]
fn a_clock_that_went_back_is_seen_by_what_was_written_before() {
    let scratch = damaged("sound");
    let file = File::options().write(true).open(scratch.0.join("member")).expect("it is there");
    file.set_modified(SystemTime::now() + Duration::from_secs(3600)).expect("it is ours");
    finds(&[text(&scratch.0)], "clock-step", "ahead of this machine's clock");
}

#[test]
fn a_lost_quorum_is_told_from_members_that_do_not_answer() {
    let cluster = Cluster::new("doctor-quorum");
    let a = cluster.starts(0, &[1, 2]);
    let b = cluster.starts(1, &[0, 2]);
    put(&a);
    finds(&[&a.clients], "silent-member", "no reachable member knows its client address");
    drop(b);
    finds(&[&a.clients], "lost-quorum", "no leader: 1 of 3 voters reachable, quorum is 2");
    let place = a.clients.clone();
    drop(a);
    finds(&[&place], "silent-member", "no member answers at");
}

/// Nobody is gone, and whoever began anew with this one would only have a third cluster.
#[test]
#[ignore = "slow"]
fn members_that_run_as_another_cluster_are_no_lost_quorum() {
    let cluster = Cluster::new("doctor-elsewhere");
    let mut a = cluster.starts(0, &[1, 2]);
    // They do not look for the first one, or they would not found another cluster.
    let founds = |member, finds: &[usize]| {
        let started = cluster.start(member, finds, &["--initial-cluster-token", "another"]);
        started.unwrap_or_else(|said| panic!("{said}"))
    };
    let _others = [founds(1, &[2]), founds(2, &[1])];
    (0..2).for_each(|_| a.complains_of("a member of another cluster is there"));
    let (findings, _) = doctor(&[&a.clients]);
    let found: Vec<_> = findings.iter().map(|[problem, place, _]| (&problem[..], &place[..])).collect();
    assert_eq!(found, [("several-clusters", "member 2"), ("several-clusters", "member 3")], "{findings:?}");
}

#[test]
fn a_missing_certificate_is_no_lost_quorum() {
    let scratch = Scratch::new("doctor-tls");
    let place = |name: &str| scratch.0.join(name).to_str().expect("it is text").to_owned();
    succeed(Command::new(env!("CARGO_BIN_EXE_dkv")).args(["cert", "--directory", &place(""), "a=127.0.0.1"]));
    let files = [("--cert-file", "a.crt"), ("--key-file", "a.key"), ("--trusted-ca-file", "ca.crt")];
    let files = files.map(|(flag, name)| format!("{flag}={}", place(name)));
    let peers = format!("--initial-cluster=default=127.0.0.1:{}", free_port());
    let arguments: Vec<&str> = files.iter().chain([&peers]).map(String::as_str).collect();
    let member = Serve::start(&scratch.0.join("member"), free_port(), &arguments)
        .unwrap_or_else(|(_, said)| panic!("{said}"));
    finds(&[&member.clients], "no-access", "the server closed the connection");
    finds(
        &[&member.clients, "--cacert", &place("ca.crt")],
        "no-access",
        "the server may require a client certificate",
    );
    let [authority, certificate, key] = ["ca.crt", "client.crt", "client.key"].map(place);
    let all = ["--cacert", &authority, "--cert", &certificate, "--key", &key];
    assert_eq!(doctor(&[&[member.clients.as_str()][..], &all].concat()), (vec![], true));
}

#[test]
fn an_expired_certificate_is_named_by_its_member_and_to_whoever_asks_it() {
    let scratch = Scratch::new("doctor-expired");
    let place = |name: &str| scratch.0.join(name).to_str().expect("it is text").to_owned();
    succeed(Command::new(env!("CARGO_BIN_EXE_dkv")).args(["cert", "--directory", &place(""), "a=127.0.0.1"]));
    let read = |name: &str| fs::read_to_string(place(name)).expect("it was written");
    let key = |name: &str| KeyPair::from_pem(&read(name)).expect("it is one");
    let mut about = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("it is an address");
    about.not_after = date_time_ymd(2024, 2, 29);
    let mut authority = CertificateParams::default();
    authority.distinguished_name = DistinguishedName::new();
    authority.distinguished_name.push(DnType::CommonName, "dkv");
    let authority = Issuer::new(authority, key("ca.key"));
    let expired = about.signed_by(&key("a.key"), &authority).expect("nothing is missing");
    fs::write(place("a.crt"), expired.pem()).expect("there is room");

    let certificate = place("a.crt");
    let key = place("a.key");
    let authority = place("ca.crt");
    let peers = format!("default=127.0.0.1:{}", free_port());
    let arguments = ["--initial-cluster", &peers, "--cert-file", &certificate, "--key-file", &key];
    let mut member = Serve::start(&scratch.0.join("member"), free_port(), &arguments)
        .unwrap_or_else(|(_, said)| panic!("{said}"));
    member.complains_of("expired on Feb 29 00:00:00 2024");
    finds(
        &[&member.clients, "--cacert", &authority],
        "expired-certificate",
        "the remote certificate has expired",
    );
}

#[test]
fn certificates_expire() {
    finds(&["tests/fixtures/expired.pem"], "expired-certificate", "CN=dkv.example expired on");
    finds(&["tests/fixtures/v1/answers.txt"], "unusable-certificate", "the file contains no certificate");
    assert_eq!(doctor(&["tests/fixtures/valid.pem"]), (vec![], true));
}

#[test]
fn what_is_not_there_is_no_finding() {
    for arguments in [&["doctor", "nowhere"][..], &["doctor"]] {
        let output = Command::new(env!("CARGO_BIN_EXE_dkv")).args(arguments).output().expect("it runs");
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }
}
