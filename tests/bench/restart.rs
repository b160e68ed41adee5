//! Measures the restart time and memory use of a member with a large store.
//!
//! The benchmark writes a single member's data directory with a million keys of 1 KiB, starts `dkv serve` on
//! it and waits for a linearizable read. Then `dkv bench` overwrites keys until the log is nearly as large as
//! the snapshot, and the member is killed and restarted. Memory is reported only on Linux.
//!
//! Run it with `cargo bench --bench restart -- [KEYS [SECONDS]]`, where `SECONDS` is the duration of the puts. Set
//! `DKV=target/release/dkv` to measure another binary.

mod members;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Child;
use std::sync::Arc;
use std::time::Instant;
use std::{env, fs};

use dkv::codec::kv::write_snapshot;
use dkv::kv::{self, Op, Put, SESSION_TTL_ENTRIES, Shipped, Store};
use dkv::node::SharedEngine;
use dkv::node::disk::Directory;
use dkv::node::snapshots::Snapshots;
use dkv::node::wal::{SEGMENT_BYTES, Wal};
use dkv::raft::{Configuration, Durable, EntryId, HardState, Index, NodeId, SnapshotMeta, Term};

use self::members::{Members, Result, command};

const KEYS: u64 = 1_000_000;
const VALUE_BYTES: usize = 1024;
const PORT: u16 = 28_790;

/// About as long as a log may grow before it gives way to a snapshot, on two cores.
const PUTS_SECONDS: u64 = 45;

/// The directory of a member whose log begins after a snapshot with all keys.
fn fill(path: &Path, keys: u64) {
    let mut store = Store::<_, Shipped>::open(SharedEngine::new(SESSION_TTL_ENTRIES));
    for key in 0..keys {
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

fn print_memory(when: &str, members: &Members, data_bytes: u64) {
    let [now, most] = memory(&members.processes[0]).map(|bytes| bytes as f64 / data_bytes as f64);
    println!("{when}: memory {now:.2} times the data, {most:.2} at most so far");
}

/// Runs a command of dkv against the member.
fn run_client(program: &str, line: &str) -> Result<()> {
    let status = command(program, line).arg(format!("--endpoints=127.0.0.1:{PORT}")).status()?;
    if status.success() { Ok(()) } else { Err(format!("`{line}` has ended with {status}").into()) }
}

/// Starts the member, and prints how long that takes.
fn start(when: &str, members: &mut Members, program: &str) -> Result<()> {
    let begun = Instant::now();
    members.start(1, PORT, || command(program, "serve --snapshot-count 50000"))?;
    // The member prints its first line when it has opened its data directory.
    let output = members.processes[0].stdout.as_mut().expect("the output is a pipe");
    BufReader::new(output).read_line(&mut String::new())?;
    let opened = begun.elapsed().as_secs_f64();

    let read = run_client(program, "get nothing");
    let answered = begun.elapsed().as_secs_f64();
    // If the member has ended, its log says more than the client's error.
    members.check_running()?;
    read?;
    println!("{when}: {opened:.1} s until it is open, {answered:.1} s until it answers");
    Ok(())
}

fn main() -> Result<()> {
    // Cargo adds the flag `--bench`.
    let sizes = Vec::from_iter(env::args().skip(1).filter(|argument| argument != "--bench"));
    let keys = sizes.first().map_or(Ok(KEYS), |text| text.parse())?;
    let seconds = sizes.get(1).map_or(Ok(PUTS_SECONDS), |text| text.parse())?;
    let program = env::var("DKV").unwrap_or_else(|_| env!("CARGO_BIN_EXE_dkv").to_owned());

    let mut members = Members::new("restart")?;
    fill(&members.data_dir(PORT), keys);
    let data_bytes = keys * (VALUE_BYTES as u64 + 18);
    println!("{} MiB in {keys} keys", data_bytes >> 20);
    start("restart", &mut members, &program)?;
    print_memory("restart", &members, data_bytes);

    run_client(
        &program,
        &format!("bench put --seconds {seconds} --keys {keys} --value-bytes {VALUE_BYTES}"),
    )?;
    print_memory("after the puts", &members, data_bytes);

    // The next snapshot is taken when the log is as large as the last one, so now there is most to read.
    members.kill();
    start("restart with these in the log", &mut members, &program)?;
    print_memory("restart with these in the log", &members, data_bytes);
    Ok(())
}
