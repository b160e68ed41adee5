//! Feature levels in clusters of real processes: what holds the level, and what changes when it rises.
//!
//! `--max-level 1` stands in for release 0.1.0. `dkv torture --upgrade-from` runs that release itself.

use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;
use std::{fs, thread};

use dkv::codec::from_bytes;
use dkv::kv;
use dkv::node::disk::Directory;
use dkv::node::snapshots::Snapshots;
use dkv::node::wal::inspect;
use dkv::raft::{Index, Payload};

use crate::kit::releases::{expected, unpack};
use crate::kit::{
    Dkv, Fault, Guard, Member, Purpose, delay, eventually, free_port, initial_cluster, parse, run,
};

const NAMES: [&str; 3] = ["a", "b", "c"];
const HELD: &str = "--max-level 1";

/// A leader checks at every heartbeat whether the level can rise, so this gives it twenty chances.
const HOLD: Duration = Duration::from_secs(2);

fn three_members() -> String {
    initial_cluster(&NAMES.map(|name| (name, free_port())))
}

fn level(member: &Member) -> u8 {
    let mut metrics = member.get("/metrics").lines();
    let names = ["dkv_feature_level ", "dkv_feature_level{group=\"0\"} "];
    metrics
        .find_map(|line| names.iter().find_map(|name| line.strip_prefix(name))?.parse().ok())
        .expect("the level is a metric")
}

/// Asserts that these members accept writes and stay at level 1.
#[track_caller]
fn assert_held(dkv: &Dkv, members: &[Member]) {
    for member in members {
        member.await_ready();
        dkv.request(member, "put held yes");
    }
    delay(Purpose::Subject, HOLD);
    for member in members {
        let refusal = dkv.run(&format!("lease grant 60 --endpoints {}", member.address));
        assert!(!refusal.status.success(), "{refusal:?}");
        assert_eq!(level(member), 1);
    }
}

fn wait_for_raise(members: &[Member]) {
    eventually("the level rises", || members.iter().all(|member| level(member) == 4));
    members.iter().for_each(Member::await_ready);
}

/// Kills the first member, and starts it again as the last.
fn restart_first(dkv: &Dkv, members: &mut Vec<Member>, name: &str, flags: &str) {
    members.remove(0);
    members.push(dkv.serve(name, flags, &[]));
}

/// Asserts that history begins after `revision`, at which `key` existed.
fn assert_history_begins_after(dkv: &Dkv, member: &Member, revision: u64, key: &str) {
    let read = |revision: u64| format!("get {key} --rev {revision}");
    let watch = |revision: u64| format!("watch {key} --rev {revision} --endpoints {}", member.address);
    let before = dkv.request(member, &format!("get {key}"));
    dkv.request(member, &format!("put {key} raised"));
    assert_eq!(dkv.request(member, &read(revision)), before);
    let events = Guard::spawn_until(&mut dkv.command(&watch(revision + 1)), "raised");
    assert!(events.is_some(), "the first revision after the raise has its event");
    // The watch comes second, so that it cannot wait forever if the history is there.
    for line in [format!("{} --endpoints {}", read(revision - 1), member.address), watch(revision)] {
        let output = dkv.run(&line);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("has been compacted"), "dkv {line}: {error}");
    }
}

/// The format versions in the directory of a stopped member.
#[derive(Debug)]
struct Formats {
    /// The last digit of the magic number in the latest slot of the `member` file.
    member: u8,
    snapshot: u8,
    commands: usize,
    /// How many of the commands release 0.1.0 cannot decode.
    later_commands: usize,
}

fn formats(dkv: &Dkv, name: &str) -> Formats {
    let file = fs::read(dkv.path(name).join("member")).expect("the member file exists");
    let latest = file.chunks(4096).max_by_key(|slot| slot.first_chunk().copied().map(u64::from_le_bytes));
    let magic = &latest.expect("the file has slots")[16..24];
    assert_eq!(&magic[..7], b"DKVMEMB");

    let disk = Directory::look_at(&dkv.path(name)).expect("the directory exists");
    let (_, durable) = inspect(&disk, |_| ()).expect("the log is valid");
    assert!(durable.snapshot.last.index > Index::ZERO, "{name} has taken a snapshot");
    let mut state = Vec::new();
    let loaded = Snapshots::new(&disk).load(&durable.snapshot, |more| {
        while more(&mut state)? {}
        Ok(())
    });
    loaded.expect("the snapshot is valid");
    let are_later = durable.entries.iter().filter_map(|entry| match &entry.payload {
        Payload::Command(bytes) => Some(bytes[0] != 1 || from_bytes::<kv::Command>(bytes).is_err()),
        _ => None,
    });
    let commands = are_later.clone().count();
    let later_commands = are_later.filter(|is_later| *is_later).count();
    Formats { member: magic[7] - b'0', snapshot: state[0], commands, later_commands }
}

#[test]
#[ignore = "gate"]
fn a_rolling_restart_under_load_raises_the_level_with_the_last_member() {
    let dkv = &Dkv::new("levels-rolling");
    let cluster = three_members();
    let mut members = Vec::from(NAMES.map(|name| dkv.serve(name, &format!("{cluster} {HELD}"), &[])));
    let endpoints = |members: &[Member]| {
        members.iter().map(|member| member.address.as_str()).collect::<Vec<_>>().join(",")
    };
    let acknowledged = thread::scope(|scope| {
        // Dropping the sender ends the load, also when an assertion fails.
        let (moved, moves) = mpsc::channel();
        let mut current = endpoints(&members);
        let load = scope.spawn(move || {
            let mut acknowledged = Vec::new();
            for key in (0..).map(|number| format!("load/{number}")) {
                match moves.try_recv() {
                    Ok(endpoints) => current = endpoints,
                    Err(TryRecvError::Empty) => delay(Purpose::Pacing, Duration::from_millis(10)),
                    Err(TryRecvError::Disconnected) => break,
                }
                let put = run(&mut dkv.command(&format!("put {key} value --endpoints {current}")));
                if Fault::Restart.tolerate(put).is_ok() {
                    acknowledged.push(key);
                }
            }
            acknowledged
        });
        for name in NAMES {
            assert_held(dkv, &members);
            restart_first(dkv, &mut members, name, &cluster);
            moved.send(endpoints(&members)).expect("the load runs");
        }
        wait_for_raise(&members);
        drop(moved);
        load.join().expect("the load does not panic")
    });
    assert!(!acknowledged.is_empty());
    for member in &members {
        let stored = dkv.request(member, "get load/ --prefix");
        let lost: Vec<_> =
            acknowledged.iter().filter(|key| stored.lines().all(|line| line != *key)).collect();
        assert!(lost.is_empty(), "{lost:?}");
        dkv.request(member, "lease grant 60");
    }
}

#[test]
#[ignore = "gate"]
fn a_stopped_member_holds_the_level() {
    let dkv = Dkv::new("levels-stopped");
    let cluster = three_members();
    let mut members = Vec::from(["a", "b"].map(|name| dkv.serve(name, &format!("{cluster} {HELD}"), &[])));
    // It has advertised level 2, but it could be rolled back while it is down.
    let c = dkv.serve("c", &cluster, &[]);
    dkv.request(&c, "put key value");
    // A member advertises its level and its client URL in one entry.
    eventually("the metadata of c", || dkv.request(&members[0], "member list").contains(&c.address));
    drop(c);
    ["a", "b"].into_iter().for_each(|name| restart_first(&dkv, &mut members, name, &cluster));
    assert_held(&dkv, &members);
    members.push(dkv.serve("c", &cluster, &[]));
    wait_for_raise(&members);
}

#[test]
#[ignore = "gate"]
fn a_learner_holds_the_level() {
    let dkv = Dkv::new("levels-learner");
    let ports = [("a", free_port()), ("b", free_port())];
    let alone = initial_cluster(&ports[..1]);
    let joining = initial_cluster(&ports) + " --initial-cluster-state existing";
    let mut members = vec![dkv.serve("a", &format!("{alone} {HELD}"), &[])];
    dkv.request(&members[0], &format!("member add b 127.0.0.1:{} --learner", ports[1].1));
    members.push(dkv.serve("b", &format!("{joining} {HELD}"), &[]));
    restart_first(&dkv, &mut members, "a", &alone);
    // The learner has reached the restarted leader.
    members[1].await_ready();
    let revision = &parse(&dkv.request(&members[1], "put key value --json"))["revision"];
    dkv.request(&members[0], &format!("get key --at-least {revision}"));
    assert_held(&dkv, &members[1..]);
    restart_first(&dkv, &mut members, "b", &joining);
    wait_for_raise(&members);
}

#[test]
fn formats_change_and_history_begins_at_the_raise() {
    let dkv = Dkv::new("levels-formats");
    let flags = format!("{} --snapshot-count 4", initial_cluster(&[("a", free_port())]));
    // Stops the member once it has a snapshot with the latest state.
    let formats_after_snapshot = |member: Member| {
        let index = |name: String| name.strip_prefix("snapshot-")?.rsplit('-').next()?.parse::<u64>().ok();
        let latest = || {
            let names = fs::read_dir(dkv.path("a")).expect("the directory exists").flatten();
            names.filter_map(|entry| index(entry.file_name().into_string().ok()?)).max()
        };
        // The log names a snapshot before the next one is begun, and one may be in progress now.
        for _ in 0..3 {
            let before = latest();
            eventually("a snapshot is taken", || {
                dkv.request(&member, "put key old");
                // A snapshot waits until the log is as large as the previous one. This grows only the log.
                dkv.request(&member, &format!("del {}", "x".repeat(4000)));
                (latest() > before).then_some(())
            });
        }
        let revision = parse(&dkv.request(&member, "get key --json"))["revision"].as_u64();
        drop(member);
        (formats(&dkv, "a"), revision.expect("a revision is a number"))
    };

    let held = [dkv.serve("a", &format!("{flags} {HELD}"), &[])];
    assert_held(&dkv, &held);
    assert!(!dkv.run(&format!("compact 2 --endpoints {}", held[0].address)).status.success());
    let [held] = held;
    let (old, revision) = formats_after_snapshot(held);
    assert!(
        matches!(old, Formats { member: 2, snapshot: 1 | 2, commands: 1.., later_commands: 0 }),
        "{old:?}"
    );

    let raised = [dkv.serve("a", &flags, &[])];
    wait_for_raise(&raised);
    assert_history_begins_after(&dkv, &raised[0], revision, "key");
    let [raised] = raised;
    let (new, _) = formats_after_snapshot(raised);
    assert!(matches!(new, Formats { member: 5, snapshot: 3, later_commands: 1.., .. }), "{new:?}");

    // The flag does not lower a level that the cluster has reached.
    let again = dkv.serve("a", &format!("{flags} {HELD}"), &[]);
    dkv.request(&again, "lease grant 60");
}

#[test]
#[ignore = "gate"]
fn one_member_holds_all_groups_at_level_2() {
    let dkv = Dkv::new("levels-second");
    let cluster = three_members() + " --shards 2";
    let serve =
        |name| dkv.serve(name, &format!("{cluster} --max-level {}", if name == "a" { 2 } else { 4 }), &[]);
    let mut members = Vec::from(NAMES.map(serve));
    let is_raised = |directory: &str| {
        let file = fs::read(dkv.path(directory).join("member")).expect("the member file exists");
        file.windows(8).any(|magic| magic == b"DKVMEMB4" || magic == b"DKVMEMB5")
    };
    eventually("level 2", || members.iter().all(|member| level(member) == 2));
    dkv.request(&members[1], "shard move --slots 0 --to 2");
    assert!(level(&members[1]) == 2 && !["b", "b/groups/1", "b/groups/2"].into_iter().any(is_raised));
    restart_first(&dkv, &mut members, "a", &cluster);
    wait_for_raise(&members);
    dkv.request(&members[0], "shard move --slots 1 --to 2");
    eventually("the source follows", || ["b", "b/groups/1"].into_iter().all(is_raised));
}

#[test]
fn the_directories_of_release_0_1_0_rise() {
    let dkv = Dkv::new("levels-fixtures");
    let cluster = three_members();
    unpack(&dkv);
    let members = NAMES.map(|name| dkv.serve(name, &cluster, &[]));
    wait_for_raise(&members);
    let revision = expected()["keys"]["revision"].as_u64().expect("a revision is a number");
    assert_history_begins_after(&dkv, &members[0], revision, "key/10");
    eventually("every member file has changed", || {
        let is_raised = |name: &&str| {
            let file = fs::read(dkv.path(name).join("member")).expect("the member file exists");
            file.windows(8).any(|magic| magic == b"DKVMEMB5")
        };
        NAMES.iter().all(is_raised)
    });
}
