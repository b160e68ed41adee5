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
use dkv::node::roll::told;
use dkv::raft::NodeId;

use crate::kit::{
    Cluster, LONG_ELECTION, Member, Scratch, SmallDisk, copy_files, dkv, free_address, free_port, succeed,
};

/// A member that comes back with less than it has promised is told so, and ends. The others go on.
#[test]
#[ignore = "slow"]
fn a_member_that_lost_its_directory_is_noticed_and_refused() {
    let scratch = Scratch::new("lost");
    let place = |name: &str| scratch.join(name);
    let cluster = ["a", "b", "c"].map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
    let start = |name: &str, more: &[&str]| {
        let arguments = [&["--name", name, "--initial-cluster", &cluster], more].concat();
        Member::try_start(&place(name), free_port(), &arguments)
    };
    let starts = |name| start(name, &[]).unwrap_or_else(|(_, said)| panic!("{name}: {said}"));
    let ends = |why: &str| {
        let (status, said) = start("c", &LONG_ELECTION).err().expect("it must not take part");
        assert!(status.code() == Some(1) && said.contains(why), "{status}: {said}");
        assert!(said.contains("Restore the data directory that it last ran with"), "{said}");
    };
    let mut a = starts("a");
    let _b = starts("b");
    // Whoever led may have been stopped, and until somebody else does nobody knows what becomes of an attempt.
    let puts = |value: &str| assert!((0..500).any(|_| a.succeeds(&["put", "key", value])), "{value}");
    let gets = |member: &Member, value| {
        let expected = (true, format!("key\n{value}\n"));
        assert!((0..500).any(|_| member.run(&["get", "key"]) == expected), "{value}");
    };
    let c = starts("c");
    puts("1");
    gets(&c, "1");
    drop(c);
    copy_files(&place("c"), &place("copy"));
    let c = starts("c");
    puts("2");
    gets(&c, "2");
    drop(c);

    fs::rename(place("c"), place("kept")).expect("it is there");
    ends("its data directory is new or belongs to another member");
    puts("3");
    fs::remove_dir_all(place("c")).expect("it was made anew");
    fs::rename(place("copy"), place("c")).expect("it is there");
    // However often it is tried.
    (0..3).for_each(|_| ends("its directory is an older copy: it records 1 starts, but a peer has seen 2"));
    puts("4");
    fs::remove_dir_all(place("c")).expect("it is there");
    copy_files(&place("a"), &place("c"));
    let (status, said) = start("c", &[]).err().expect("it is another's");
    assert!(status.code() == Some(1) && said.contains("belongs to member a (1), not to c"), "{said}");

    fs::remove_dir_all(place("c")).expect("it is there");
    fs::rename(place("kept"), place("c")).expect("it is there");
    gets(&starts("c"), "4");
    a.await_log("member 3 may not take part: its data directory is new or belongs to another member");
}

/// Not even when all had stopped meanwhile: the copy was made since the last start, so nothing but what was told shows it.
fn a_hot_copy_is_refused(name: &str, leader: &str) {
    let cluster = Cluster::new(name);
    let starts = |member| cluster.start_member(member, &[0, 1, 2]);
    let members = [0, 1, 2].map(starts);
    let [.., copied] = &members;
    let puts = |value: &str| copied.put("key", value);
    puts("1");
    copied.retry(&["move-leader", leader]);
    let older = cluster.dkv.path("older");
    // All files as they are at one moment, as a snapshot of the disk has them.
    copied.signal("-STOP");
    copy_files(&cluster.directory(2), &older);
    copied.signal("-CONT");
    puts("2");
    let expected = (true, "key\n2\n".to_owned());
    assert!((0..50).any(|_| copied.run(&["get", "key", "--serializable"]) == expected));
    // It has that on disk, and who takes this from it has been told so before.
    puts("3");
    let kept: serde_json::Value =
        serde_json::from_str(&succeed(dkv(&["wal", "verify", "--json"]).arg(&older))).expect("it is JSON");
    let last = kept["entries"][1].as_u64().expect("there are some");
    let remembers = |member: &usize| {
        let disk = Directory::look_at(&cluster.directory(*member)).expect("it is there");
        told(&disk).get(&NodeId(3)).is_some_and(|held| held.last.0 > last)
    };
    members.into_iter().for_each(Member::stop);
    assert!([0, 1].iter().any(remembers), "it is written down before they end");
    fs::remove_dir_all(cluster.directory(2)).expect("it is there");
    fs::rename(older, cluster.directory(2)).expect("it is there");
    let _others = [0, 1].map(starts);
    let said = cluster.refusal(2, &[0, 1]);
    assert!(said.contains("its directory is an older copy: its log ends at entry "), "{said}");
}

#[test]
#[ignore = "slow"]
fn a_copy_of_a_running_follower_is_refused_after_all_have_stopped() {
    a_hot_copy_is_refused("copied-follower", "a");
}

/// It acknowledges nothing to others, and counts itself for what it commits.
#[test]
#[ignore = "slow"]
fn a_copy_of_a_running_leader_is_refused_after_all_have_stopped() {
    a_hot_copy_is_refused("copied-leader", "c");
}

/// Those who remember more stand still when a copy starts, and say so when they go on. That start does not count, or the copy would
/// look newer each time and be let in at last.
#[test]
fn a_copy_that_is_refused_late_is_refused_again() {
    let cluster = Cluster::new("refused-late");
    let starts = |member| cluster.start_member(member, &[0, 1, 2]);
    let others = [0, 1].map(starts);
    let older = cluster.dkv.path("older");
    starts(2).stop();
    copy_files(&cluster.directory(2), &older);
    let again = starts(2);
    assert!((0..50).any(|_| again.succeeds(&["put", "key", "value"])), "the others have let it in");
    again.stop();
    fs::remove_dir_all(cluster.directory(2)).expect("it is there");
    fs::rename(older, cluster.directory(2)).expect("it is there");
    others.iter().for_each(|other| other.signal("-STOP"));
    let copied = starts(2);
    others.iter().for_each(|other| other.signal("-CONT"));
    let counts = "it records 1 starts, but a peer has seen 2";
    let (status, said) = copied.await_exit();
    assert!(status.code() == Some(1) && said.contains(counts), "{status}: {said}");
    let said = cluster.refusal(2, &[0, 1]);
    assert!(said.contains(counts), "{said}");
}

/// It takes connections and requests, and says nothing to them. Whoever names others too is not held up.
#[test]
#[ignore = "slow"]
fn a_member_that_stands_still_is_passed_over() {
    let cluster = Cluster::new("stands-still");
    let members = [0, 1, 2].map(|member| cluster.start_member(member, &[0, 1, 2]));
    let [still, asked, _] = &members;
    asked.put("key", "before");
    still.signal("-STOP");
    let both = format!("{},{}", still.address, asked.address);
    let told = |arguments: &[&str]| {
        let output = dkv(arguments).args(["--endpoints", &both]).output();
        output.expect("the program is there").status.success()
    };
    assert!((0..50).any(|_| told(&["put", "key", "after"])));
    assert_eq!(asked.run(&["get", "key"]), (true, "key\nafter\n".to_owned()));
    let backup = cluster.dkv.path("backup");
    assert!(told(&["snapshot", "save", backup.to_str().expect("it is text")]));
    assert_eq!(
        fs::metadata(&backup).expect("it is there").permissions().mode() & 0o777,
        0o600,
        "it holds all keys"
    );
}

/// Otherwise nobody could write until the others have missed it for long enough.
#[test]
fn a_leader_that_is_told_to_stop_hands_over_first() {
    let cluster = Cluster::new("hands-over");
    // It gives up after that, and the others go on without it.
    let patient = ["--election-timeout", "5000"];
    let start = |member| {
        cluster.try_start_member(member, &[0, 1, 2], &patient).unwrap_or_else(|said| panic!("{said}"))
    };
    let [a, b, c] = [0, 1, 2].map(start);
    b.retry(&["move-leader", "a"]);
    a.stop();
    let leads = |id: u32| {
        let said = [&b, &c].map(|member| member.prints(&["status", "--json"]));
        said.iter().any(|said| said.contains(&format!("\"leader\":\"{id}\"")))
    };
    assert!(leads(2) || leads(3), "both wait for the one that is gone");
}

/// A member of the version before, which knows nothing but packets, would hang up at anything else. A later one is told.
#[test]
#[ignore = "slow"]
fn a_leader_says_what_it_holds_to_members_that_understand_it() {
    let cluster = Cluster::new("earlier-version");
    let listener = TcpListener::bind(("127.0.0.1", cluster.ports[2].peer)).expect("nobody has that port yet");
    let members = [0, 1].map(|member| cluster.start_member(member, &[0, 1, 2]));
    members[0].put("key", "value");
    let (frames, arrived) = channel();
    // Each of them meets an earlier version, which is replaced after some frames.
    let replaced = Arc::new(Mutex::new(BTreeSet::new()));
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let frames = frames.clone();
            let replaced = Arc::clone(&replaced);
            thread::spawn(move || receive_frames(stream, &frames, &replaced));
        }
    });
    let mut seen = BTreeSet::new();
    while !seen.contains(&(3, 0xff)) {
        seen.insert(arrived.recv().expect("they go on"));
    }
    assert!(seen.contains(&(2, 0)) && !seen.contains(&(2, 0xff)), "{seen:?}");
}

/// Lets a member in by the version of who is there, and passes on with what each of its frames begins.
fn receive_frames(
    mut stream: TcpStream,
    frames: &Sender<(u16, u8)>,
    replaced: &Mutex<BTreeSet<[u8; 8]>>,
) -> io::Result<()> {
    let mut header = [0; 16];
    stream.read_exact(&mut header)?;
    if !header.starts_with(b"DKVPEERS") {
        return Ok(());
    }
    let mut content = vec![0; usize::from(u16::from_le_bytes([header[12], header[13]]))];
    stream.read_exact(&mut content)?;
    let member: [u8; 8] = content[8..16].try_into().expect("it is as long");
    let is_later = replaced.lock().expect("nobody panics with it").contains(&member);
    let version: u16 = if is_later { 3 } else { 2 };
    stream.write_all(&[&[1], &version.to_le_bytes()[..], &[0, 0]].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    stream.read_exact(&mut vec![0; usize::from(u16::from_le_bytes(length))])?;
    for _ in 0..if is_later { usize::MAX } else { 20 } {
        let mut header = [0; 8];
        stream.read_exact(&mut header)?;
        let [a, b, c, d, ..] = header;
        let mut content = vec![0; u32::from_le_bytes([a, b, c, d]) as usize];
        stream.read_exact(&mut content)?;
        if frames.send((version, content[0])).is_err() {
            return Ok(());
        }
    }
    replaced.lock().expect("nobody panics with it").insert(member);
    Ok(())
}

/// Nobody is there who could tell it what is committed.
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
    assert!((0..5).any(|_| b.succeeds(&["put", "key", "value"])));
    assert_eq!(a.run(&["get", "key"]), (true, "key\nvalue\n".to_owned()), "it has applied that now");
    // Both are killed.
    drop((a, b));
    let a = start("a");
    assert_eq!(a.run(&["get", "key", "--serializable"]), (true, "key\nvalue\n".to_owned()));
    let backup = scratch.join("backup");
    let (saves, said) = a.run(&["snapshot", "save", backup.to_str().expect("it is text")]);
    assert!(saves && said.contains("the member that sent it has no leader"), "{said}");
    let (is_well, said) = a.run(&["status", "--json"]);
    assert!(is_well && said.contains("\"leader\":null"), "{said}");
    let (lists, said) = a.run(&["member", "list"]);
    assert!(
        lists && said.contains("Not confirmed by a quorum: this is the local view of member 1"),
        "{said}"
    );
}

/// Otherwise members that lost what they kept, and are told of others than at first, would begin anew with nothing.
#[test]
fn nobody_founds_a_cluster_where_another_one_is() {
    let scratch = Scratch::new("another");
    let cluster = ["a", "b"].map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
    let start = |name: &str, token: &str, more: &[&str]| {
        let arguments = ["--name", name, "--initial-cluster", &cluster, "--initial-cluster-token", token];
        Member::try_start(&scratch.join(name), free_port(), &[&arguments, more].concat())
    };
    let a = start("a", "one", &[]).unwrap_or_else(|(_, said)| panic!("{said}"));
    let (status, said) = start("b", "two", &LONG_ELECTION).err().expect("another cluster is there");
    assert!(status.code() == Some(1) && said.contains("cannot bootstrap a cluster"), "{said}");
    // What it made then is of no account.
    let _b = start("b", "one", &[]).unwrap_or_else(|(_, said)| panic!("{said}"));
    assert!((0..5).any(|_| a.succeeds(&["put", "key", "value"])));
}

/// They are told the same names and the same token, and would differ for ever.
#[test]
#[ignore = "slow"]
fn members_that_begin_with_a_backup_and_with_nothing_do_not_mix() {
    let scratch = Scratch::new("mixed");
    let place = |name: &str| scratch.join(name).to_str().expect("it is text").to_owned();
    let alone = format!("default=127.0.0.1:{}", free_port());
    let old = Member::try_start(&scratch.join("old"), free_port(), &["--initial-cluster", &alone]);
    let old = old.unwrap_or_else(|(_, said)| panic!("{said}"));
    assert!(old.succeeds(&["put", "key", "value"]) && old.succeeds(&["snapshot", "save", &place("backup")]));

    let cluster = ["a", "b"].map(|name| format!("{name}=127.0.0.1:{}", free_port())).join(",");
    let told = |name| ["--name", name, "--initial-cluster", &cluster, "--initial-cluster-token", "new"];
    let mut restore = dkv(&["snapshot", "restore", &place("backup"), "--data-dir", &place("a")]);
    restore.args(told("a"));
    succeed(&mut restore);
    let a = Member::try_start(&scratch.join("a"), free_port(), &told("a"));
    let a = a.unwrap_or_else(|(_, said)| panic!("{said}"));
    assert_eq!(a.run(&["get", "key", "--serializable"]), (true, "key\nvalue\n".to_owned()));
    let (_, said) =
        Member::try_start(&scratch.join("b"), free_port(), &[&told("b")[..], &LONG_ELECTION].concat())
            .err()
            .expect("it has nothing");
    assert!(said.contains("cannot bootstrap a cluster"), "{said}");

    let mut restore = dkv(&["snapshot", "restore", &place("backup"), "--data-dir", &place("b")]);
    restore.args(told("b"));
    succeed(&mut restore);
    let b = Member::try_start(&scratch.join("b"), free_port(), &told("b"));
    let b = b.unwrap_or_else(|(_, said)| panic!("{said}"));
    assert!((0..5).any(|_| b.run(&["get", "key"]) == (true, "key\nvalue\n".to_owned())));

    // Somebody who takes requests and says nothing is passed over.
    let silent = TcpListener::bind("127.0.0.1:0").expect("there are free ports");
    let both = format!("{},{}", silent.local_addr().expect("it is bound"), b.address);
    assert_eq!(succeed(&mut dkv(&["get", "key", "--endpoints", &both])), "key\nvalue\n");
}

/// Where others find it, and with whom it began, may change; who it is does not.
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
        assert!((0..5).any(|_| member.run(&["get", "key"]) == (true, "key\nvalue\n".to_owned())));
    }
    // Whoever names nobody founds a cluster by himself, and goes on with it.
    for token in ["first", "other"] {
        let peers = free_address();
        let alone = ["--name", "b", "--listen-peer-urls", &peers, "--initial-cluster-token", token];
        let b = Member::try_start(&scratch.join("b"), free_port(), &alone);
        assert!(b.unwrap_or_else(|(_, said)| panic!("{said}")).succeeds(&["put", "key", token]));
    }
    let mode = |path: &Path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
    let directory = scratch.join("member");
    assert_eq!(mode(&directory), 0o700);
    for file in fs::read_dir(&directory).expect("it is there").flatten() {
        assert_eq!(mode(&file.path()), 0o600, "{file:?}");
    }
}

/// `dkv up` and the like start members that end with their input. They end before it does when they are told to, or have to.
#[test]
fn a_member_that_is_told_to_stop_does_not_wait_for_its_input() {
    let scratch = Scratch::new("told");
    let clients = free_address();
    let mut serve =
        dkv(&["serve", "--until-input-ends", "--listen-client-urls", &clients, "--initial-cluster"]);
    serve.arg(format!("default=127.0.0.1:{}", free_port())).arg("--data-dir").arg(scratch.join("default"));
    let member = Member::try_launch(serve.stdin(Stdio::piped()), clients);
    let member = member.unwrap_or_else(|(status, said)| panic!("{status}: {said}"));
    member.stop();
}

/// With the settings of an etcd as it is often deployed, in a file.
#[test]
fn a_member_reads_its_settings_from_a_file() {
    let scratch = Scratch::new("configured");
    let file = scratch.join("dkv.toml");
    let arguments = ["--config-file", file.to_str().expect("it is text")];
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
        fs::write(&file, text.replace("PEER", &(port + 1).to_string())).expect("there is room");
        Member::try_start(&directory, port, &arguments)
    };
    let member = start(settings).unwrap_or_else(|(_, said)| panic!("{said}"));
    assert_eq!(member.run(&["put", "key", "value"]), (true, "OK\n".to_owned()));
    drop(member);
    let (status, said) = start(&settings.replace("50", "\"soon\"")).err().expect("it makes no sense");
    let expected = format!("dkv: {}, line 7: heartbeat-interval: invalid value 'soon'", file.display());
    assert!(status.code() == Some(2) && said.starts_with(&expected), "{status}: {said}");
}

#[test]
#[ignore = "slow"]
fn a_full_disk_refuses_writes_at_once_and_takes_them_when_there_is_room() {
    let Some(disk) = SmallDisk::new(52) else {
        return;
    };
    // There is room for three segments of the log, and then for two.
    let directory = disk.join("member");
    let ballast = disk.join("ballast");
    let peers = format!("default=127.0.0.1:{}", free_port());
    let mut member = Member::start(&directory, free_port(), &["--initial-cluster", &peers]);
    fs::write(&ballast, vec![1; 10 << 20]).expect("there is room for it");
    let value = "v".repeat(100_000);
    let refused = (0..400).map(|_| member.run(&["put", "key", &value])).find(|(succeeded, _)| !succeeded);
    let (_, said) = refused.expect("it is full");
    assert!(said.contains("etcdserver: mvcc: database space exceeded"), "{said}");
    assert_eq!(member.run(&["get", "key"]), (true, format!("key\n{value}\n")), "reads go on");
    member.await_log("the disk is full");

    fs::remove_file(&ballast).expect("it is there");
    member.await_log("the disk has free space again");
    assert_eq!(member.run(&["put", "key", "small"]), (true, "OK\n".to_owned()));
}

#[test]
fn a_member_with_too_many_keys_refuses_puts_until_some_are_deleted() {
    let scratch = Scratch::new("quota");
    let peers = format!("default=127.0.0.1:{}", free_port());
    let arguments = ["--initial-cluster", &peers, "--quota-backend-bytes", "10000"];
    let mut member = Member::start(scratch.path(), free_port(), &arguments);
    let value = "v".repeat(1000);
    let taken = (0..20).take_while(|key| member.succeeds(&["put", &format!("key{key}"), &value])).count();
    assert_eq!(taken, 9, "each takes 1,204 bytes, and the ninth goes beyond 10,000");
    let exceeded = "etcdserver: mvcc: database space exceeded";
    for refused in [&["put", "key0", "small"][..], &["txn", "if", "then", "put key0 small"]] {
        let (succeeded, said) = member.run(refused);
        assert!(!succeeded && said.contains(exceeded), "{refused:?}: {said}");
    }
    assert_eq!(member.run(&["get", "key0"]), (true, format!("key0\n{value}\n")), "reads go on");
    member.await_log("puts are refused, deletes and reads still work");
    let found = dkv(&["doctor", &member.address]).output().unwrap_or_else(|error| panic!("{error}"));
    let found = String::from_utf8_lossy(&found.stdout).into_owned();
    assert!(found.contains("full store") && !found.contains("full disk"), "{found}");

    for key in ["key1", "key2"] {
        assert_eq!(member.run(&["del", key]), (true, "1\n".to_owned()));
    }
    member.await_log("the store is below --quota-backend-bytes again");
    assert_eq!(member.run(&["put", "key1", "small"]), (true, "OK\n".to_owned()));
}

/// Has a member record in `file` until the recording ends, and returns what `dkv replay` then says of it.
fn recorded(name: &str, port: u16, file: &Path, arguments: &[&str]) -> String {
    let scratch = Scratch::new(name);
    let peers = format!("default=127.0.0.1:{}", port + 1);
    let file = file.to_str().expect("it is text");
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
#[ignore = "slow"]
fn a_recording_ends_where_it_must_and_the_member_goes_on() {
    let scratch = Scratch::new("short-recording");
    let said = recorded("limited", free_port(), &scratch.join("it"), &["--record-bytes", "1000000"]);
    assert!(said.contains("reached its size limit"), "{said}");
    let length = fs::metadata(scratch.join("it")).expect("it is there").len();
    assert!((500_000..1_000_100).contains(&length), "{length}");

    let Some(disk) = SmallDisk::new(1) else {
        return;
    };
    let said = recorded("records-on-a-small-disk", free_port(), &disk.join("it"), &[]);
    assert!(said.contains("disk was full or failed"), "{said}");
}
