//! `explore`: checks the thread interleavings of `dkv::handoff`, and that each injected bug is detected.
//!
//! The build selects the engine: `--cfg loom`, `--cfg shuttle`, or real threads otherwise.
//! `cargo it interleavings` runs all three engines.
//! Each case runs in its own process, because loom aborts on a deadlock. `explore CASE` runs one case directly.

extern crate alloc;

// The server's own source files. Linking `dkv` instead would compile the whole library once for each engine.
#[path = "../../../src/server/handoff/mod.rs"]
#[allow(dead_code, unused_imports, unreachable_pub, reason = "this is a part of a library")]
mod handoff;
#[path = "../../../src/core"]
mod core {
    #[path = "host/read_batches.rs"]
    pub(crate) mod host;
}

mod bugs;
mod channels;
mod engine;
mod server;
mod workers;

use std::fmt::Arguments;
use std::io::{Write as _, stdout};
use std::process::{Command, ExitCode, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use std::{env, thread};

use bugs::*;
use channels::*;
use engine::{BOUNDS, Load};
use handoff::Strict;
use server::*;
use workers::*;

/// The bounds of a case under loom. The number of interleavings grows steeply with each.
struct LoomBounds {
    load: Load,
    /// The maximum number of preemptions. Switching away from a blocked thread does not count.
    preemptions: usize,
}

/// The bounds for a case that checks one channel.
const fn part(clients: usize, each: usize) -> LoomBounds {
    LoomBounds { load: Load { clients, each }, preemptions: 4 }
}

/// The bounds for a case that combines channels, and so has more threads and steps.
const fn server(clients: usize) -> LoomBounds {
    LoomBounds { load: Load { clients, each: 1 }, preemptions: 2 }
}

/// A test case and its expected result.
struct Case {
    name: &'static str,
    bounds: LoomBounds,
    body: fn(Load),
    /// For an injected bug, text that the failure message must contain.
    expected_failure: Option<&'static str>,
}

const fn holds(name: &'static str, bounds: LoomBounds, body: fn(Load)) -> Case {
    Case { name, bounds, body, expected_failure: None }
}

const fn fails(name: &'static str, message: &'static str, bounds: LoomBounds, body: fn(Load)) -> Case {
    Case { name, bounds, body, expected_failure: Some(message) }
}

const DEADLOCK: &str = "deadlock";

const CASES: &[Case] = &[
    // The second member adds three steps to each read, so this case allows fewer preemptions.
    holds("reads-share-rounds", LoomBounds { preemptions: 1, ..server(2) }, reads_share_rounds::<Strict>),
    holds("group-commit", server(2), group_commit::<Strict>),
    holds("sync-fails", server(2), sync_fails::<Strict>),
    holds("watch-advances", part(2, 2), watch_advances::<Strict>),
    holds("queue-delivers", part(2, 2), queue_delivers::<Strict>),
    holds("queue-wakes-the-latest", part(2, 1), queue_wakes_the_latest::<Strict>),
    holds("watch-wakes-the-latest", part(1, 2), watch_wakes_the_latest::<Strict>),
    holds("watch-lets-go", part(2, 2), watch_survives_cancellation::<Strict>),
    holds("shutdown-answers-everybody", part(2, 1), shutdown_answers_all_clients::<Strict>),
    holds("pool-balances", part(2, 1), pool_balances::<Strict>),
    holds("quiet-push-delays-nobody", part(1, 1), quiet_push_delays_no_other_value::<Strict>),
    holds("relays-carry-requests", server(2), relays_carry_requests::<Strict>),
    holds("relay-loses-nothing", part(1, 1), relay_loses_nothing::<Strict>),
    holds("reads-wait-for-a-turn", server(2), reads_wait_for_a_turn::<Strict>),
    fails("stays-deaf", DEADLOCK, server(2), reads_wait_for_a_turn::<KeepsTheFirstWaker>),
    fails("counts-later", "spread unevenly", part(2, 1), pool_balances::<CountsLater>),
    fails(
        "defers-the-only-waker",
        DEADLOCK,
        part(1, 1),
        quiet_push_delays_no_other_value::<DefersTheOnlyWaker>,
    ),
    fails("defers-forever", DEADLOCK, server(1), relays_carry_requests::<DefersForever>),
    fails("relay-keeps-what-waits", DEADLOCK, part(1, 1), relay_loses_nothing::<KeepsQueuedValues>),
    fails("sleeps-later", DEADLOCK, part(1, 1), queue_delivers::<SleepsLater>),
    fails("wakes-before", DEADLOCK, part(1, 1), queue_delivers::<WakesBefore>),
    fails("looks-for-sleepers-before", DEADLOCK, part(1, 1), queue_delivers::<LooksForSleepersBefore>),
    fails("wakes-nobody", DEADLOCK, part(1, 1), queue_delivers::<NeverWakes>),
    fails("wakes-one", DEADLOCK, part(2, 1), watch_advances::<WakesOne>),
    fails("keeps-the-first-waker", DEADLOCK, part(1, 1), queue_wakes_the_latest::<KeepsTheFirstWaker>),
    fails("never-full", "exceed the capacity", part(2, 1), queue_delivers::<NeverFull>),
    fails("ends-at-once", "lost or duplicated", part(1, 1), queue_delivers::<EndsAtOnce>),
    fails("goes-on-early", "is not reached at", part(1, 1), watch_advances::<ReleasesEarly>),
    fails(
        "announces-before-sync",
        "acknowledged and not durable",
        server(1),
        group_commit::<AnnouncesBeforeSync>,
    ),
    fails(
        "announces-a-failed-sync",
        "acknowledged and not durable",
        server(1),
        sync_fails::<AnnouncesAFailedSync>,
    ),
    fails("keeps-what-waits", DEADLOCK, part(2, 1), shutdown_answers_all_clients::<KeepsQueuedValues>),
    fails("joins-the-round", "misses the write", server(2), reads_share_rounds::<JoinsTheRound>),
];

/// The last word of the line that a passing case prints.
const DONE: &str = "runs";

fn main() -> ExitCode {
    let names: Vec<String> = env::args().skip(1).collect();
    if names.is_empty() {
        return run_all();
    }
    for name in names {
        let Some(case) = CASES.iter().find(|case| case.name == name) else {
            let known: Vec<&str> = CASES.iter().map(|case| case.name).collect();
            eprintln!("unknown case {name:?}; choose from {}", known.join(", "));
            return ExitCode::from(2);
        };
        let runs = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&runs);
        let body = case.body;
        let load = engine::load(case.bounds.load);
        engine::explore(case.bounds.preemptions, move || {
            counted.fetch_add(1, Ordering::Relaxed);
            body(load);
        });
        print(format_args!("{} clients, {} {DONE}", load.clients, runs.load(Ordering::Relaxed)));
    }
    ExitCode::SUCCESS
}

/// Prints a line. Returns `false` if that failed, as when the reader has closed the pipe.
fn print(line: Arguments<'_>) -> bool {
    writeln!(stdout().lock(), "{line}").is_ok()
}

/// Compares a case's output with its expected result, and summarises it.
fn check_output(case: &Case, output: &Output) -> Result<String, String> {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    match (case.expected_failure, output.status.success()) {
        (None, true) => Ok(stdout.lines().find(|line| line.ends_with(DONE)).unwrap_or_default().to_string()),
        (None, false) => Err(format!("failed\n{stdout}{stderr}")),
        (Some(_), true) => Err("bug not detected".to_string()),
        (Some(message), false) if stderr.contains(message) => Ok(format!("bug detected: {message}")),
        (Some(message), false) => {
            Err(format!("failed without the expected message {message:?}\n{stdout}{stderr}"))
        }
    }
}

/// Runs every case in its own process, with one process per core at a time.
fn run_all() -> ExitCode {
    print(format_args!("{}", BOUNDS.description));
    let cases: Vec<&Case> =
        CASES.iter().filter(|case| BOUNDS.finds_deadlocks || case.expected_failure.is_none()).collect();
    let program = env::current_exe().expect("the program's path is known");
    let next = AtomicUsize::new(0);
    let failures = AtomicUsize::new(0);
    let work = || {
        while let Some(case) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
            let start = Instant::now();
            let output = Command::new(&program).arg(case.name).output().expect("the program can be started");
            let (mark, summary) = match check_output(case, &output) {
                Ok(summary) => ("ok  ", summary),
                Err(summary) => {
                    failures.fetch_add(1, Ordering::Relaxed);
                    ("FAIL", summary)
                }
            };
            let seconds = start.elapsed().as_secs_f64();
            if !print(format_args!("{mark} {:<26} {seconds:>5.1} s  {summary}", case.name)) {
                next.store(cases.len(), Ordering::Relaxed);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, |cores| cores.get()) {
            scope.spawn(work);
        }
    });
    ExitCode::from(u8::from(failures.into_inner() > 0))
}
