//! dkv starts on the data directories that the real `etcd` and `etcdutl` write.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::Value;

use super::{Server, dkv, events, fails, has_temporary_store, program, scratch, succeeds};
use crate::kit::{
    Fault, Member, Process, Purpose, change_file, delay, despite, eventually, free_address, isolated, parse,
    poll, read_files, run, run_in,
};

fn etcd_files(data: &Path) -> [Vec<(String, Vec<u8>)>; 2] {
    ["member/snap", "member/wal"].map(|name| read_files(&data.join(name)))
}

fn header(server: &Server) -> Value {
    parse(&server.run("get key -w json"))["header"].clone()
}

fn ids(server: &Server) -> [Value; 2] {
    ["cluster_id", "member_id"].map(|field| header(server)[field].clone())
}

/// Returns the error of a start that must be refused for this reason.
#[track_caller]
fn refused(data: &Path, reason: &str) -> String {
    let error = Member::try_alone(data, &[]).err().expect("the member does not start");
    assert!(error.contains(reason), "{error}");
    error
}

fn shell(directory: &Path, script: &str) {
    run(isolated("sh", directory).args(["-e", "-c", script])).expect(script);
}

/// Runs the command that an error prints after these words.
fn follow(directory: &Path, error: &str, words: &str) {
    let command = error.split_once(words).and_then(|(_, rest)| rest.split('`').nth(1));
    shell(directory, command.expect(error));
}

#[test]
fn a_stopped_sole_member_keeps_its_data_and_its_ids() {
    let Some(scratch) = scratch("sole") else { return };
    let directory = scratch.path();
    let data = directory.join("data");
    let mut etcd = Server::etcd_with(directory, "http", "--data-dir data --snapshot-count 5", "");
    etcd.fill("key/");
    etcd.run("del key/5 --prefix");
    etcd.run("compaction 3");
    etcd.restart();
    etcd.run(&format!("put key/00 leased --lease {}", etcd.grant(3000)));
    etcd.enable_auth();
    let state = |server: &Server| {
        (
            ids(server),
            server.keys(0),
            server.keys(3),
            events(server, 4),
            server.leases(),
            server.run("user list"),
        )
    };
    let expected = state(&etcd);
    let term = header(&etcd)["raft_term"].as_u64();
    refused(&data, "etcd is running");
    etcd.stop();
    let files = etcd_files(&data);

    let mut server = Server::dkv_with(directory, "data", "--engine disk", &etcd.credentials);
    assert_eq!(state(&server), expected);
    assert!(header(&server)["raft_term"].as_u64() > term);
    assert!(server.process.errors().contains("are out of date") && data.join("MOVED-TO-DKV.txt").exists());
    server.run("put later write");
    server.stop();
    assert!(etcd_files(&data) == files, "etcd's files have changed");
    succeeds(dkv(directory, "wal verify data"));
    assert!(succeeds(dkv(directory, "doctor data")).contains("engine redb"));

    // A copy without the times is the same directory, and so is one without etcd's files.
    shell(directory, "cp -R data copy; touch -t 200101010000 copy/member/snap/db copy/dkv/.from-etcd");
    let (_, output) = run_in(directory, "snapshot verify data/member/snap/db --skip-hash-check");
    assert!(output.contains("lacks all later writes"), "{output}");
    shell(directory, "rm -r data/member");
    follow(directory, &refused(&data, "etcd's files were removed"), "To continue");
    for name in ["copy", "copy", "data"] {
        assert_eq!(Server::dkv(directory, name, &etcd.credentials).run("get later"), "later\nwrite\n");
    }
    assert!(succeeds(dkv(directory, "recover copy --force-new-cluster --yes")).contains("Done"));
    assert_eq!(Server::dkv(directory, "copy", &etcd.credentials).run("get later"), "later\nwrite\n");
}

#[test]
fn restored_members_form_etcds_cluster_unless_their_snapshots_differ() {
    let Some(scratch) = scratch("restored") else { return };
    let directory = scratch.path();
    let etcd = Server::etcd(directory, "etcd");
    etcd.fill("key/");
    etcd.run("snapshot save first.db");
    // The second snapshot has the same revision.
    etcd.grant(3000);
    etcd.run("snapshot save second.db");

    let peers = [0, 1, 2].map(|_| format!("http://{}", free_address()));
    let list = [0, 1, 2].map(|member| format!("m{member}={}", peers[member])).join(",");
    let start = |member: usize, file: &str| {
        let own = format!("--name m{member} --data-dir m{member}");
        let initial = format!("--initial-cluster {list} --initial-advertise-peer-urls {}", peers[member]);
        succeeds(program("etcdutl", directory, &format!("snapshot restore {file} {own} {initial}")));
        let address = free_address();
        // Distributions differ in whether they pass these flags.
        let initial = if member == 1 { "" } else { &initial };
        let command = dkv(directory, &format!("serve {own} --listen-client-urls {address} {initial}"));
        Server::spawn(command, directory, address, "")
    };
    let mut first = start(0, "first.db");
    let other = start(2, "second.db");
    eventually("the refusal", || other.process.errors().contains("another cluster"));
    let mut second = start(1, "first.db");
    second.wait_until_ready();
    first.run("put later write");
    assert_eq!((second.revision(), second.leases()), (3, Vec::new()));
    assert_eq!(other.run("get later --consistency s"), "");

    let level = format!("at feature level {}", dkv::machine::Level::LATEST);
    eventually("the latest level", || first.process.errors().contains(&level));

    drop(other);
    shell(directory, "rm -r m2");
    let mut third = start(2, "first.db");
    third.wait_until_ready();
    assert_eq!(third.keys(0), first.keys(0));
    let [cluster, member] = ids(&first).map(|id| id.as_u64().expect("an id is a number"));
    first.stop();
    despite(Fault::Kill, || run(&mut third.etcdctl("put last write")));
    // etcd names its ids in its log.
    let etcd = Server::spawn_etcd(directory, "http", "--data-dir m0", "");
    let line = format!(r#""cluster-id":"{cluster:x}","local-member-id":"{member:x}""#);
    eventually(&line, || etcd.process.errors().contains(&line));
}

#[test]
#[ignore = "gate"]
fn an_unsafe_directory_is_refused_with_commands_that_work() {
    let Some(scratch) = scratch("unsafe") else { return };
    let directory = scratch.path();
    // This etcd commits its database only when it stops.
    let mut etcd = Server::etcd_with(directory, "http", "--data-dir it's --backend-batch-interval 1h", "");
    let data = directory.join("it's");
    etcd.run("put only-in the-log");
    etcd.process.kill();
    refused(&data, "its log has writes up to");
    etcd.restart();
    etcd.run(&format!("member add second --learner --peer-urls http://{}", free_address()));
    etcd.run("snapshot save etcd.db");
    etcd.stop();
    let error = refused(&data, "it is one of 2 members");
    assert_eq!(fs::read_dir(&data).expect("it exists").count(), 1, "a refusal creates nothing");

    shell(directory, "cp -R it?s forced; mv forced/member/wal wal; cp -R it?s damaged");
    let wal = directory.join("damaged/member/wal/0000000000000000-0000000000000000.wal");
    change_file(&wal, |bytes| bytes[150] ^= 1);
    refused(&directory.join("damaged"), "the write-ahead log is damaged");
    refused(&directory.join("forced"), "--wal-dir");
    follow(directory, &error, "For this member");
    let with_old_log = Member::try_alone(&data, &["--wal-dir", &directory.join("wal").to_string_lossy()]);
    assert!(with_old_log.is_err_and(|error| error.contains("has a write-ahead log too")));
    for (name, flags) in [("it's", ""), ("forced", "--force-new-cluster --wal-dir wal")] {
        let server = Server::dkv_with(directory, name, flags, "");
        assert_eq!(server.run("get only-in"), "only-in\nthe-log\n");
        assert_eq!(server.run("member list").lines().count(), 1);
    }
}

#[test]
#[ignore = "gate"]
fn the_operator_chooses_if_either_side_has_changed() {
    let Some(scratch) = scratch("both-sides") else { return };
    let directory = scratch.path();
    let data = directory.join("data");
    // Returns the value that the member has started with.
    let write = |mut server: Server, value: &str| {
        let found = server.run("get writer --print-value-only");
        server.run(&format!("put writer {value}"));
        server.stop();
        found
    };
    let start = || Server::dkv(directory, "data", "");
    Server::etcd(directory, "etcd").run("snapshot save etcd.db");
    shell(directory, "etcdutl snapshot restore etcd.db --data-dir data");
    // The second restore must not fall into the same second.
    let database = fs::File::open(data.join("member/snap/db"));
    database.and_then(|file| file.set_modified(UNIX_EPOCH)).expect("the database exists");
    write(start(), "dkv");

    shell(
        directory,
        "etcdutl snapshot restore etcd.db --data-dir new; rm -r data/member; mv new/member data",
    );
    refused(&data, "have changed since");
    fails(dkv(directory, "doctor data"), "changed or removed");
    shell(directory, "mkdir -p data/member.old-1/taken data/dkv.old-1/taken");
    write(Server::etcd(directory, "data"), "etcd");
    follow(directory, &refused(&data, "have changed since"), "with etcd's data");
    assert_eq!(write(start(), "dkv"), "etcd\n");

    shell(directory, "rm -r data/dkv");
    follow(directory, &refused(&data, "its data is missing"), "To start without");
    assert_eq!(write(start(), "dkv"), "etcd\n");

    write(Server::etcd(directory, "data"), "etcd");
    follow(directory, &refused(&data, "have changed since"), "with dkv's data");
    assert_eq!(write(start(), "dkv"), "dkv\n");
    fails(
        dkv(directory, "snapshot restore etcd.db --data-dir data --initial-cluster-token new"),
        "not empty",
    );
}

#[test]
#[ignore = "gate"]
fn a_conversion_survives_a_kill_at_any_time() {
    const KILLS: u32 = 20;
    let Some(scratch) = scratch("killed") else { return };
    let directory = scratch.path();
    let data = directory.join("data");
    let mut etcd = Server::etcd(directory, "data");
    (0..10).for_each(|round| etcd.fill(&format!("{}/", round % 7)));
    let expected = (ids(&etcd), etcd.keys(0), etcd.keys(5));
    etcd.stop();
    let files = etcd_files(&data);

    // Returns once the conversion has begun to write.
    let begin = || {
        shell(directory, "rm -rf data/dkv data/MOVED-TO-DKV.txt");
        let line = format!("serve --data-dir data --listen-client-urls {}", etcd.address);
        let mut process = Process::start("dkv", &mut dkv(directory, &line));
        poll(Duration::from_millis(1), "the conversion", || {
            process.assert_running();
            data.join("dkv").exists()
        });
        process
    };
    let mut whole = begin();
    let began = Instant::now();
    whole.wait_for_lines(1);
    let duration = began.elapsed();
    drop(whole);

    let mut interrupted = 0;
    for kill in 0..KILLS {
        let mut process = begin();
        delay(Purpose::Fault, duration * kill / KILLS);
        process.kill();
        interrupted += u32::from(!data.join("dkv/.from-etcd").exists());
        let server = Server::dkv(directory, "data", "");
        assert!((ids(&server), server.keys(0), server.keys(5)) == expected, "after kill {kill}");
        assert!(!has_temporary_store(&data.join("dkv")) && data.join("MOVED-TO-DKV.txt").exists());
    }
    assert!(interrupted > 0 && etcd_files(&data) == files);

    // Two states last too briefly for a kill to meet them: just before the commit point, and just after it.
    for script in ["mv dkv/.from-etcd dkv/.converting; rm MOVED-TO-DKV.txt", "rm MOVED-TO-DKV.txt"] {
        shell(&data, script);
        assert_eq!(Server::dkv(directory, "data", "").keys(0), expected.1);
        assert!(data.join("MOVED-TO-DKV.txt").exists());
    }
}

#[test]
fn a_new_directory_of_rke2_gets_files_that_etcd_can_open() {
    let Some(scratch) = scratch("rke2") else { return };
    let directory = scratch.path();
    shell(directory, "mkdir data; echo 'name: default' >data/config; printf default >data/name");
    let mut server = Server::dkv(directory, "data", "");
    server.run("put key value");
    server.stop();
    assert!(directory.join("data/member/wal").is_dir());
    // At each of its starts, RKE2 looks for its own keys in a copy.
    shell(directory, "cp -R data copy");
    let etcd = Server::etcd_with(directory, "http", "--data-dir copy --force-new-cluster", "");
    assert_eq!(etcd.run("get /bootstrap --prefix"), "");
    shell(directory, "rm -r data/member data/MOVED-TO-DKV.txt");
    server.restart();
    server.restart();
    assert!(directory.join("data/member/wal").is_dir());
    assert_eq!(server.run("get key"), "key\nvalue\n");
}
