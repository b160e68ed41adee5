//! Starts and stops individual `dkv serve` processes, and checks their messages and exit codes.

use std::collections::BTreeSet;
use std::io::{self, Read, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use dkv::node::disk::Directory;
use dkv::node::membership::admission::saved_positions;
use dkv::raft::NodeId;

use crate::kit::{
    Cluster, Fault, LONG_ELECTION, Member, Scratch, SmallDisk, TIMEOUT, copy_files, despite, dkv,
    free_address, free_port, move_leader, run, succeed,
};

/// A member that restarts with less than it has acknowledged is refused, and exits. The others keep serving.
#[test]
#[ignore = "gate"]
fn a_member_that_lost_its_directory_is_noticed_and_refused() {
    let scratch = Scratch::new("lost");
    let path = |name: &str| scratch.join(name);
    let cluster = ["a", "b", "c"].map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
    let start = |name: &str, more: &[&str]| {
        let arguments = [&["--name", name, "--initial-cluster", &cluster], more].concat();
        Member::try_start(&path(name), free_port(), &arguments)
    };
    let start_member = |name| start(name, &[]).unwrap_or_else(|(_, output)| panic!("{name}: {output}"));
    let assert_refused = |reason: &str| {
        let (status, output) = start("c", &LONG_ELECTION).err().expect("the member must be refused");
        assert!(status.code() == Some(1) && output.contains(reason), "{status}: {output}");
        assert!(output.contains("Restore the data directory that it last ran with"), "{output}");
    };
    let mut a = start_member("a");
    let _b = start_member("b");
    // The stopped member may have been the leader.
    let put = |value: &str| {
        a.await_ready();
        a.put("key", value);
    };
    let assert_value =
        |member: &Member, value| assert_eq!(member.request(&["get", "key"]), format!("key\n{value}\n"));
    let c = start_member("c");
    put("1");
    assert_value(&c, "1");
    drop(c);
    copy_files(&path("c"), &path("copy"));
    let c = start_member("c");
    put("2");
    assert_value(&c, "2");
    drop(c);

    fs::rename(path("c"), path("kept")).expect("the directory exists");
    assert_refused("its data directory is new or belongs to another member");
    put("3");
    fs::remove_dir_all(path("c")).expect("the refused start has created the directory");
    fs::rename(path("copy"), path("c")).expect("the directory exists");
    // Further attempts are refused too.
    for _ in 0..3 {
        assert_refused("its directory is an older copy: it records 1 starts, but a peer has seen 2");
    }
    put("4");
    fs::remove_dir_all(path("c")).expect("the directory exists");
    copy_files(&path("a"), &path("c"));
    let (status, output) = start("c", &[]).err().expect("the directory belongs to another member");
    assert!(status.code() == Some(1) && output.contains("belongs to member a (1), not to c"), "{output}");

    fs::remove_dir_all(path("c")).expect("the directory exists");
    fs::rename(path("kept"), path("c")).expect("the directory exists");
    assert_value(&start_member("c"), "4");
    a.await_log("member c (3) may not take part: its data directory is new or belongs to another member");
}

/// Checks that a copy of a running member's directory is refused, even after all members have stopped. The copy records
/// the latest start, so only the log position that the peers have saved shows that it is stale.
fn assert_hot_copy_is_refused(name: &str, leader: &str) {
    let cluster = Cluster::new(name);
    let start_member = |member| cluster.start_member(member, &[0, 1, 2]);
    let members = [0, 1, 2].map(start_member);
    let [.., copied] = &members;
    let put = |value: &str| copied.put("key", value);
    put("1");
    move_leader(leader, &members.each_ref().map(Member::port));
    let older = cluster.dkv.path("older");
    // Pausing the member gives a copy of all files at one instant, like a disk snapshot.
    copied.signal("-STOP");
    copy_files(&cluster.directory(2), &older);
    copied.signal("-CONT");
    despite(Fault::Pause, || copied.try_request(&["put", "key", "2"]));
    assert_eq!(copied.request(&["get", "key", "--serializable"]), "key\n2\n");
    // The member has the second put on disk. A peer that receives this put from it learns that log position first.
    put("3");
    let report: serde_json::Value =
        serde_json::from_str(&succeed(dkv(&["wal", "verify", "--json"]).arg(&older)))
            .expect("the text is JSON");
    let last = report["entries"][1].as_u64().expect("the log has entries");
    let remembers = |member: &usize| {
        let disk = Directory::look_at(&cluster.directory(*member)).expect("the directory exists");
        saved_positions(&disk).get(&NodeId(3)).is_some_and(|position| position.last.0 > last)
    };
    members.into_iter().for_each(Member::stop);
    assert!([0, 1].iter().any(remembers), "a peer saves the log position before it stops");
    fs::remove_dir_all(cluster.directory(2)).expect("the directory exists");
    fs::rename(older, cluster.directory(2)).expect("the directory exists");
    let _others = [0, 1].map(start_member);
    let output = cluster.refusal(2, &[0, 1]);
    assert!(output.contains("its directory is an older copy: its log ends at entry "), "{output}");
}

#[test]
#[ignore = "gate"]
fn a_copy_of_a_running_follower_is_refused_after_all_have_stopped() {
    assert_hot_copy_is_refused("copied-follower", "a");
}

/// A leader acknowledges no entries to its peers, but it counts its own log toward a commit.
#[test]
#[ignore = "gate"]
fn a_copy_of_a_running_leader_is_refused_after_all_have_stopped() {
    assert_hot_copy_is_refused("copied-leader", "c");
}

/// The peers that know the copy is stale are paused while it starts, and refuse it when they resume. That start must
/// not count. Otherwise the copy would look newer after each attempt, and would be admitted in the end.
#[test]
fn a_copy_that_is_refused_late_is_refused_again() {
    let cluster = Cluster::new("refused-late");
    let start_member = |member| cluster.start_member(member, &[0, 1, 2]);
    let others = [0, 1].map(start_member);
    let older = cluster.dkv.path("older");
    start_member(2).stop();
    copy_files(&cluster.directory(2), &older);
    let again = start_member(2);
    // The put shows that the peers have admitted the member.
    again.put("key", "value");
    again.stop();
    fs::remove_dir_all(cluster.directory(2)).expect("the directory exists");
    fs::rename(older, cluster.directory(2)).expect("the directory exists");
    others.iter().for_each(|other| other.signal("-STOP"));
    let copied = start_member(2);
    others.iter().for_each(|other| other.signal("-CONT"));
    let counts = "it records 1 starts, but a peer has seen 2";
    let (status, output) = copied.await_exit();
    assert!(status.code() == Some(1) && output.contains(counts), "{status}: {output}");
    let output = cluster.refusal(2, &[0, 1]);
    assert!(output.contains(counts), "{output}");
}

/// A paused member accepts connections and requests, but never responds. A client with further endpoints skips it.
#[test]
#[ignore = "gate"]
fn a_member_that_stands_still_is_passed_over() {
    let cluster = Cluster::new("stands-still");
    let members = [0, 1, 2].map(|member| cluster.start_member(member, &[0, 1, 2]));
    let [paused, running, _] = &members;
    running.put("key", "before");
    paused.signal("-STOP");
    let both = format!("{},{}", paused.address, running.address);
    let request = |arguments: &[&str]| run(dkv(arguments).args(["--endpoints", &both]));
    despite(Fault::Pause, || request(&["put", "key", "after"]));
    assert_eq!(running.run(&["get", "key"]), (true, "key\nafter\n".to_owned()));
    let backup = cluster.dkv.path("backup");
    request(&["snapshot", "save", backup.to_str().expect("the path is UTF-8")]).expect("the backup is saved");
    assert_eq!(
        fs::metadata(&backup).expect("the backup exists").permissions().mode() & 0o777,
        0o600,
        "a backup is private, because it holds all keys"
    );
}

/// Without a leadership transfer, all writes would wait for an election timeout.
#[test]
fn a_leader_that_is_told_to_stop_hands_over_first() {
    let cluster = Cluster::new("hands-over");
    // The leader abandons the transfer after an election timeout, so this one is long.
    let [a, b, c] = cluster.start_steady_members([&[]; 3]);
    a.stop();
    let leads = |id: u32| {
        let output = [&b, &c].map(|member| member.prints(&["status", "--json"]));
        output.iter().any(|output| output.contains(&format!("\"leader\":\"{id}\"")))
    };
    assert!(leads(2) || leads(3), "leadership has not moved from the stopped member");
}

/// A peer with protocol version 2 knows only packets, and would close the connection on any other frame. Only a peer
/// with version 3 gets the frame with the log position, which starts with 0xff.
#[test]
#[ignore = "gate"]
fn a_leader_says_what_it_holds_to_members_that_understand_it() {
    let cluster = Cluster::new("earlier-version");
    let listener = TcpListener::bind(("127.0.0.1", cluster.ports[2].peer)).expect("the peer port is free");
    // The level would rise without the third member, and its release would then be refused.
    let start = |member| cluster.try_start_member(member, &[0, 1, 2], &["--max-level", "1"]);
    let members = [0, 1].map(|member| start(member).expect("the member starts"));
    members[0].put("key", "value");
    let (frames, arrived) = channel();
    // Each member first meets a peer with version 2, which is upgraded after 20 frames.
    let upgraded = Arc::new(Mutex::new(BTreeSet::new()));
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let frames = frames.clone();
            let upgraded = Arc::clone(&upgraded);
            thread::spawn(move || receive_frames(stream, &frames, &upgraded));
        }
    });
    let mut seen = BTreeSet::new();
    while !seen.contains(&(3, 0xff)) {
        seen.insert(arrived.recv_timeout(TIMEOUT).expect("the members keep sending frames"));
    }
    assert!(seen.contains(&(2, 0)) && !seen.contains(&(2, 0xff)), "{seen:?}");
}

/// Plays a peer with version 2, or version 3 after its upgrade. Reports that version and the first byte of each frame.
fn receive_frames(
    mut stream: TcpStream,
    frames: &Sender<(u16, u8)>,
    upgraded: &Mutex<BTreeSet<[u8; 8]>>,
) -> io::Result<()> {
    let mut header = [0; 16];
    stream.read_exact(&mut header)?;
    if !header.starts_with(b"DKVPEERS") {
        return Ok(());
    }
    let mut content = vec![0; usize::from(u16::from_le_bytes([header[12], header[13]]))];
    stream.read_exact(&mut content)?;
    let member: [u8; 8] = content[8..16].try_into().expect("a member id has eight bytes");
    let is_upgraded = upgraded.lock().expect("the lock is not poisoned").contains(&member);
    let version: u16 = if is_upgraded { 3 } else { 2 };
    stream.write_all(&[&[1], &version.to_le_bytes()[..], &[0, 0]].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    stream.read_exact(&mut vec![0; usize::from(u16::from_le_bytes(length))])?;
    for _ in 0..if is_upgraded { usize::MAX } else { 20 } {
        let mut header = [0; 8];
        stream.read_exact(&mut header)?;
        let [a, b, c, d, ..] = header;
        let mut content = vec![0; u32::from_le_bytes([a, b, c, d]) as usize];
        stream.read_exact(&mut content)?;
        if frames.send((version, content[0])).is_err() {
            return Ok(());
        }
    }
    upgraded.lock().expect("the lock is not poisoned").insert(member);
    Ok(())
}

/// Without a quorum, the member can learn only from its own disk what is committed.
#[test]
fn a_member_that_starts_alone_shows_what_it_showed_before() {
    let scratch = Scratch::new("alone");
    let cluster = ["a", "b"].map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
    let start = |name: &str| {
        let arguments = ["--name", name, "--initial-cluster", &cluster];
        Member::start(&scratch.join(name), free_port(), &arguments)
    };
    let a = start("a");
    let b = start("b");
    b.put("key", "value");
    assert_eq!(a.run(&["get", "key"]), (true, "key\nvalue\n".to_owned()), "the member has applied the put");
    // Both are killed.
    drop((a, b));
    let a = start("a");
    assert_eq!(a.run(&["get", "key", "--serializable"]), (true, "key\nvalue\n".to_owned()));
    let backup = scratch.join("backup");
    let (is_saved, output) = a.run(&["snapshot", "save", backup.to_str().expect("the path is UTF-8")]);
    assert!(is_saved && output.contains("the member that sent it has no leader"), "{output}");
    let (succeeded, output) = a.run(&["status", "--json"]);
    assert!(succeeded && output.contains("\"leader\":null"), "{output}");
    let (is_listed, output) = a.run(&["member", "list"]);
    assert!(
        is_listed && output.contains("Not confirmed by a quorum: this is the local view of member a (1)"),
        "{output}"
    );
}

/// Otherwise members that have lost their data, and restart with other flags, would bootstrap an empty cluster.
#[test]
fn nobody_founds_a_cluster_where_another_one_is() {
    let scratch = Scratch::new("another");
    let cluster = ["a", "b"].map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
    let start = |name: &str, token: &str, more: &[&str]| {
        let arguments = ["--name", name, "--initial-cluster", &cluster, "--initial-cluster-token", token];
        Member::try_start(&scratch.join(name), free_port(), &[&arguments, more].concat())
    };
    let a = start("a", "one", &[]).unwrap_or_else(|(_, output)| panic!("{output}"));
    let (status, output) =
        start("b", "two", &LONG_ELECTION).err().expect("a peer belongs to another cluster");
    assert!(status.code() == Some(1) && output.contains("cannot bootstrap a cluster"), "{output}");
    // The directory of the refused start does not prevent a correct one.
    let _b = start("b", "one", &[]).unwrap_or_else(|(_, output)| panic!("{output}"));
    a.put("key", "value");
}

/// Both members have the same cluster flags, but their stores would differ forever.
#[test]
#[ignore = "gate"]
fn members_that_begin_with_a_backup_and_with_nothing_do_not_mix() {
    let scratch = Scratch::new("mixed");
    let path = |name: &str| scratch.join(name).to_str().expect("the path is UTF-8").to_owned();
    let alone = format!("default=127.0.0.1:{}", free_port());
    let old = Member::try_start(&scratch.join("old"), free_port(), &["--initial-cluster", &alone]);
    let old = old.unwrap_or_else(|(_, output)| panic!("{output}"));
    assert!(old.succeeds(&["put", "key", "value"]) && old.succeeds(&["snapshot", "save", &path("backup")]));

    let cluster = ["a", "b"].map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
    let flags = |name| ["--name", name, "--initial-cluster", &cluster, "--initial-cluster-token", "new"];
    let mut restore = dkv(&["snapshot", "restore", &path("backup"), "--data-dir", &path("a")]);
    restore.args(flags("a"));
    succeed(&mut restore);
    let a = Member::try_start(&scratch.join("a"), free_port(), &flags("a"));
    let a = a.unwrap_or_else(|(_, output)| panic!("{output}"));
    assert_eq!(a.run(&["get", "key", "--serializable"]), (true, "key\nvalue\n".to_owned()));
    let (_, output) =
        Member::try_start(&scratch.join("b"), free_port(), &[&flags("b")[..], &LONG_ELECTION].concat())
            .err()
            .expect("the empty member is refused");
    assert!(output.contains("cannot bootstrap a cluster"), "{output}");

    let mut restore = dkv(&["snapshot", "restore", &path("backup"), "--data-dir", &path("b")]);
    restore.args(flags("b"));
    succeed(&mut restore);
    let b = Member::try_start(&scratch.join("b"), free_port(), &flags("b"));
    let b = b.unwrap_or_else(|(_, output)| panic!("{output}"));
    assert_eq!(b.request(&["get", "key"]), "key\nvalue\n");

    // The client skips an endpoint that accepts requests and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let both = format!("{},{}", silent.local_addr().expect("the socket is bound"), b.address);
    assert_eq!(succeed(&mut dkv(&["get", "key", "--endpoints", &both])), "key\nvalue\n");
}

/// The data directory fixes a member's identity. Its address and its bootstrap flags may change.
#[test]
fn a_directory_says_who_its_member_is() {
    let scratch = Scratch::new("identity");
    let start = |arguments: &[&str]| {
        let cluster = format!("default=127.0.0.1:{}", free_port());
        let arguments = [&["--initial-cluster", &cluster], arguments].concat();
        Member::start(&scratch.join("member"), free_port(), &arguments)
    };
    assert!(start(&[]).succeeds(&["put", "key", "value"]));
    for arguments in [&["--initial-cluster-token", "other"][..], &["--initial-cluster-state", "existing"]] {
        let member = start(arguments);
        assert_eq!(member.request(&["get", "key"]), "key\nvalue\n");
    }
    // Without `--initial-cluster`, a member bootstraps a cluster of one, and keeps that cluster at a restart.
    for token in ["first", "other"] {
        let peers = free_address();
        let alone = ["--name", "b", "--listen-peer-urls", &peers, "--initial-cluster-token", token];
        let b = Member::try_start(&scratch.join("b"), free_port(), &alone);
        assert!(b.unwrap_or_else(|(_, output)| panic!("{output}")).succeeds(&["put", "key", token]));
    }
    let mode = |path: &Path| fs::metadata(path).expect("the path exists").permissions().mode() & 0o777;
    let directory = scratch.join("member");
    assert_eq!(mode(&directory), 0o700);
    for file in fs::read_dir(&directory).expect("the directory exists").flatten() {
        assert_eq!(mode(&file.path()), 0o600, "{file:?}");
    }
}

/// `dkv up` starts members that exit when their input ends. A signal must stop them while that input is still open.
#[test]
fn a_member_that_is_told_to_stop_does_not_wait_for_its_input() {
    let scratch = Scratch::new("told");
    let clients = free_address();
    let mut serve =
        dkv(&["serve", "--until-input-ends", "--listen-client-urls", &clients, "--initial-cluster"]);
    serve.arg(format!("default=127.0.0.1:{}", free_port())).arg("--data-dir").arg(scratch.join("default"));
    let member = Member::try_launch(serve.stdin(Stdio::piped()), clients);
    let member = member.unwrap_or_else(|(status, output)| panic!("{status}: {output}"));
    member.stop();
}

/// The file has the settings of a typical etcd deployment.
#[test]
fn a_member_reads_its_settings_from_a_file() {
    let scratch = Scratch::new("configured");
    let file = scratch.join("dkv.toml");
    let arguments = ["--config-file", file.to_str().expect("the path is UTF-8")];
    let settings = "name = \"m0\"\n\
                    initial-cluster = \"m0=http://localhost:PEER\"\n\
                    initial-advertise-peer-urls = \"http://localhost:PEER\"\n\
                    listen-peer-urls = \"http://127.0.0.1:PEER\"\n\
                    advertise-client-urls = [\"http://example.org:2379\"]\n\
                    initial-cluster-state = \"new\"\n\
                    heartbeat-interval = 50\n";
    let directory = scratch.join("member");
    let port = free_port();
    let start = |text: &str| {
        fs::write(&file, text.replace("PEER", &(port + 1).to_string())).expect("the disk has space");
        Member::try_start(&directory, port, &arguments)
    };
    let member = start(settings).unwrap_or_else(|(_, output)| panic!("{output}"));
    assert_eq!(member.run(&["put", "key", "value"]), (true, "OK\n".to_owned()));
    drop(member);
    let (status, output) = start(&settings.replace("50", "\"soon\"")).err().expect("the value is invalid");
    let expected = format!("dkv: {}, line 7: heartbeat-interval: invalid value 'soon'", file.display());
    assert!(status.code() == Some(2) && output.starts_with(&expected), "{status}: {output}");
}

#[test]
#[ignore = "gate"]
fn a_full_disk_refuses_writes_at_once_and_takes_them_when_there_is_room() {
    let Some(disk) = SmallDisk::new(52) else {
        return;
    };
    // The disk has space for three log segments, and for only two with the ballast.
    let directory = disk.join("member");
    let ballast = disk.join("ballast");
    let peers = format!("default=127.0.0.1:{}", free_port());
    let mut member = Member::start(&directory, free_port(), &["--initial-cluster", &peers]);
    fs::write(&ballast, vec![1; 10 << 20]).expect("the disk has space");
    let value = "v".repeat(100_000);
    let refused = (0..400).map(|_| member.run(&["put", "key", &value])).find(|(succeeded, _)| !succeeded);
    let (_, output) = refused.expect("a put fails on the full disk");
    assert!(output.contains("etcdserver: mvcc: database space exceeded"), "{output}");
    assert_eq!(member.run(&["get", "key"]), (true, format!("key\n{value}\n")), "reads still work");
    member.await_log("the disk is full");

    fs::remove_file(&ballast).expect("the ballast exists");
    member.await_log("full disk has ended");
    assert_eq!(member.run(&["put", "key", "small"]), (true, "OK\n".to_owned()));
}

#[test]
fn a_member_with_too_many_keys_refuses_puts_until_some_are_deleted() {
    let scratch = Scratch::new("quota");
    let peers = format!("default=127.0.0.1:{}", free_port());
    let arguments = ["--initial-cluster", &peers, "--quota-backend-bytes", "10000"];
    let mut member = Member::start(scratch.path(), free_port(), &arguments);
    let value = "v".repeat(1000);
    let accepted = (0..20).take_while(|key| member.succeeds(&["put", &format!("key{key}"), &value])).count();
    assert_eq!(accepted, 9, "each takes 1,204 bytes, and the ninth goes beyond 10,000");
    let exceeded = "etcdserver: mvcc: database space exceeded";
    for refused in [&["put", "key0", "small"][..], &["txn", "if", "then", "put key0 small"]] {
        let (succeeded, output) = member.run(refused);
        assert!(!succeeded && output.contains(exceeded), "{refused:?}: {output}");
    }
    assert_eq!(member.run(&["get", "key0"]), (true, format!("key0\n{value}\n")), "reads still work");
    member.await_log("the member rejects puts: its store uses");
    let found = dkv(&["doctor", &member.address]).output().unwrap_or_else(|error| panic!("{error}"));
    let found = String::from_utf8_lossy(&found.stdout).into_owned();
    assert!(found.contains("full store") && !found.contains("full disk"), "{found}");

    for key in ["key1", "key2"] {
        assert_eq!(member.run(&["del", key]), (true, "1\n".to_owned()));
    }
    member.await_log("full store has ended");
    assert_eq!(member.run(&["put", "key1", "small"]), (true, "OK\n".to_owned()));
}

/// Runs a member until its recording to `file` stops, and returns the output of `dkv replay`.
fn record_and_replay(name: &str, port: u16, file: &Path, arguments: &[&str]) -> String {
    let scratch = Scratch::new(name);
    let peers = format!("default=127.0.0.1:{}", port + 1);
    let file = file.to_str().expect("the path is UTF-8");
    let arguments = [&["--initial-cluster", &peers, "--record", file], arguments].concat();
    let mut member = Member::start(&scratch.join("member"), port, &arguments);
    let value = "v".repeat(100_000);
    for _ in 0..20 {
        assert_eq!(member.run(&["put", "key", &value]), (true, "OK\n".to_owned()));
    }
    member.await_log(&format!("stopped recording to {file}"));
    assert_eq!(member.run(&["put", "key", "after"]), (true, "OK\n".to_owned()));
    succeed(&mut dkv(&["replay", file]))
}

#[test]
#[ignore = "gate"]
fn a_recording_ends_where_it_must_and_the_member_goes_on() {
    let scratch = Scratch::new("short-recording");
    let output =
        record_and_replay("limited", free_port(), &scratch.join("it"), &["--record-bytes", "1000000"]);
    assert!(output.contains("reached its size limit"), "{output}");
    let length = fs::metadata(scratch.join("it")).expect("the recording exists").len();
    assert!((500_000..1_000_100).contains(&length), "{length}");

    let Some(disk) = SmallDisk::new(1) else {
        return;
    };
    let output = record_and_replay("records-on-a-small-disk", free_port(), &disk.join("it"), &[]);
    assert!(output.contains("disk was full or failed"), "{output}");
}
