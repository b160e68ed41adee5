//! Measures the restart time and memory use of a member with a large store.
//!
//! The benchmark writes a single member's data directory with a million keys of 1 KiB, starts `dkv serve` on
//! it and waits for a linearizable read. Then `dkv bench` overwrites keys until the log is nearly as large as
//! the snapshot, and the member is killed and restarted. Memory is reported only on Linux.
//!
//! Run it with `cargo bench --bench restart`. Set `DKV=target/release/dkv` to measure another binary.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Instant;
use std::{env, fs, process};

use dkv::codec::kv::write_snapshot;
use dkv::kv::{self, Op, Put, SESSION_TTL_ENTRIES, Shipped, Store};
use dkv::node::SharedEngine;
use dkv::node::disk::Directory;
use dkv::node::snapshots::Snapshots;
use dkv::node::wal::{SEGMENT_BYTES, Wal};
use dkv::raft::{Configuration, Durable, EntryId, HardState, Index, NodeId, SnapshotMeta, Term};

const KEYS: u64 = 1_000_000;
const VALUE_BYTES: usize = 1024;
const PORT: u16 = 28_790;

/// About as long as a log may grow before it gives way to a snapshot, on two cores.
const PUTS_SECONDS: &str = "45";

/// The directory of a member whose log begins after a snapshot with all keys.
fn fill(path: &Path) {
    let mut store = Store::<_, Shipped>::open(SharedEngine::new(SESSION_TTL_ENTRIES));
    for key in 0..KEYS {
        let put = Put::new(format!("bench/{key:012}").as_str(), &[0x5A; VALUE_BYTES][..]);
        let id = EntryId::new(Term(1), Index(key + 1));
        store.apply(id, &kv::Command::new(Op::Put(put))).expect("it is in memory");
    }
    let disk = Directory::take(path).expect("it is ours");
    let last = store.applied();
    let configuration = Arc::new(Configuration::of_voters([NodeId(1)]));
    let state =
        |put: dkv::node::snapshots::Put<'_>| write_snapshot::<Shipped, _>(store.engine(), 1 << 20, put);
    let (size_bytes, checksum) =
        Snapshots::new(&disk).write(last, &configuration, state).expect("there is room");
    let snapshot = SnapshotMeta { last, configuration, size_bytes, checksum };
    let hard_state = HardState { term: Term(1), voted_for: None };
    let content = Durable { hard_state, snapshot, purged: last, entries: Default::default() };
    Wal::create(&disk, 1, &content, SEGMENT_BYTES).expect("there is room");
}

/// How much memory a process has, and the most it had, in bytes.
fn memory(process: &Child) -> [u64; 2] {
    let status = fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap_or_default();
    ["VmRSS:", "VmHWM:"].map(|name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or("0");
        line.split_whitespace().next().and_then(|kilobytes| kilobytes.parse::<u64>().ok()).unwrap_or(0) << 10
    })
}

fn main() {
    let program = env::var("DKV").unwrap_or_else(|_| env!("CARGO_BIN_EXE_dkv").to_owned());
    let path = env::temp_dir().join(format!("dkv-restart-{}", process::id()));
    fill(&path);
    let data = KEYS * (VALUE_BYTES as u64 + 18);
    let tell = |when: &str, process: &Child| {
        let [now, most] = memory(process).map(|bytes| bytes as f64 / data as f64);
        println!("{when}: memory {now:.2} times the data, {most:.2} at most so far");
    };

    let ask = |arguments: &[&str]| {
        let mut dkv = Command::new(&program);
        dkv.args(arguments).args(["--endpoints", &format!("127.0.0.1:{PORT}")]);
        dkv.status().is_ok_and(|status| status.success())
    };
    let start = |when: &str| {
        let begun = Instant::now();
        let mut serve = Command::new(&program);
        serve.args(["serve", "--snapshot-count", "50000", "--data-dir"]).arg(&path);
        serve.args(["--initial-cluster", &format!("default=127.0.0.1:{}", PORT + 1)]);
        serve.args(["--listen-client-urls", &format!("127.0.0.1:{PORT}")]).stdout(Stdio::piped());
        let mut member = serve.spawn().unwrap_or_else(|error| panic!("{program}: {error}"));
        let said = member.stdout.take().expect("it is piped");
        BufReader::new(said).read_line(&mut String::new()).unwrap_or_else(|error| panic!("{error}"));
        let opened = begun.elapsed().as_secs_f64();
        assert!(ask(&["get", "nothing"]), "it answers");
        let answered = begun.elapsed().as_secs_f64();
        println!("{when}: {opened:.1} s until it is open, {answered:.1} s until it answers");
        tell(when, &member);
        member
    };

    println!("{} MiB in {KEYS} keys", data >> 20);
    let mut member = start("restart");
    let keys = KEYS.to_string();
    let value = VALUE_BYTES.to_string();
    assert!(
        ask(&["bench", "put", "--seconds", PUTS_SECONDS, "--keys", &keys, "--value-bytes", &value]),
        "it goes on"
    );
    tell("after the puts", &member);
    drop(member.kill());
    drop(member.wait());
    // The next snapshot is taken when the log is as large as the last one, so now there is most to read.
    let mut member = start("restart with these in the log");
    drop(member.kill());
    drop(member.wait());
    drop(fs::remove_dir_all(&path));
}
