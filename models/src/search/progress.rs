//! Progress reports for running searches (position, speed, memory), and the flag that stops them.
//!
//! The reported speed is the average since the run began.

use std::io::Write as _;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use stateright::{Checker, Model};

use crate::search::Extent;

/// The progress of one run, and its stop flag.
#[derive(Debug, Default)]
pub struct Progress {
    /// The number of expanded states. The run is exhaustive if this equals the number of distinct states.
    pub expanded: AtomicU64,
    /// The number of queued states at the last sample.
    pub queue: AtomicU64,
    /// The length of the longest path at the last sample.
    pub depth: AtomicU64,
    /// Whether the run should stop.
    pub stopped: AtomicBool,
    /// The CPU time of the expanding thread at the last sample, in milliseconds.
    core_milliseconds: AtomicU64,
}

/// The CPU time is sampled once per this many states.
const SAMPLE_STATES: u64 = 4096;

impl Progress {
    /// Counts the expansion of a state. Returns `false` if the run is stopped. The model then gives the state no
    /// successors, and the run is reported as truncated.
    #[must_use]
    pub fn expand(&self) -> bool {
        if self.stopped.load(Ordering::Relaxed) {
            return false;
        }
        let expanded = self.expanded.fetch_add(1, Ordering::Relaxed);
        if expanded.is_multiple_of(SAMPLE_STATES)
            && let Some(seconds) = thread_seconds()
        {
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // a run takes days at most
            self.core_milliseconds.store((seconds * 1e3) as u64, Ordering::Relaxed);
        }
        true
    }

    /// Records the statistics of a search. Returns whether the search should continue.
    pub(crate) fn record(&self, extent: &Extent) -> bool {
        let Extent { expanded, waiting, depth, .. } = *extent;
        self.expanded.store(expanded as u64, Ordering::Relaxed);
        self.queue.store(waiting as u64, Ordering::Relaxed);
        self.depth.store(depth as u64, Ordering::Relaxed);
        !self.stopped.load(Ordering::Relaxed)
    }

    /// The CPU time of the expanding thread, or `None` if the run was too short to measure.
    #[must_use]
    pub fn core_seconds(&self) -> Option<f64> {
        let milliseconds = self.core_milliseconds.load(Ordering::Relaxed);
        (milliseconds > 0).then_some(milliseconds as f64 / 1e3)
    }
}

/// The registry of active runs, which reports their progress and can stop them.
#[derive(Debug, Default)]
pub struct Watch {
    running: Mutex<Vec<Running>>,
    stopped: AtomicBool,
    /// The default cap for runs under stateright's checker.
    pub(crate) states_max: Option<NonZeroUsize>,
}

#[derive(Debug)]
struct Running {
    name: &'static str,
    /// The expected number of states, if it is known.
    expected: Option<usize>,
    progress: Arc<Progress>,
    start: Instant,
}

/// Keeps a run registered until it is dropped.
pub struct RunGuard<'a> {
    watch: &'a Watch,
    progress: Arc<Progress>,
}

impl Drop for RunGuard<'_> {
    fn drop(&mut self) {
        self.watch.running().retain(|running| !Arc::ptr_eq(&running.progress, &self.progress));
    }
}

impl Watch {
    /// Creates a registry whose runs under stateright's checker end after `states_max` transitions.
    #[must_use]
    pub fn capped(states_max: Option<NonZeroUsize>) -> Watch {
        Watch { states_max, ..Watch::default() }
    }

    fn running(&self) -> MutexGuard<'_, Vec<Running>> {
        self.running.lock().expect("no thread panics while it holds the lock")
    }

    /// Registers a run. `expected` is its number of states, if that is known.
    #[must_use]
    pub fn begin(
        &self,
        name: &'static str,
        expected: Option<usize>,
        progress: &Arc<Progress>,
    ) -> RunGuard<'_> {
        let mut running = self.running();
        running.push(Running { name, expected, progress: progress.clone(), start: Instant::now() });
        progress.stopped.store(self.stopped.load(Ordering::SeqCst), Ordering::Relaxed);
        RunGuard { watch: self, progress: progress.clone() }
    }

    /// Stops all runs, including those that begin later. They are reported as truncated.
    pub fn stop(&self) {
        let running = self.running();
        self.stopped.store(true, Ordering::SeqCst);
        for run in running.iter() {
            run.progress.stopped.store(true, Ordering::Relaxed);
        }
    }

    /// Whether [`Watch::stop`] was called.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Formats one status line. It has the states, speed, remaining time, queue length and depth of each run, and the
    /// memory of the process.
    #[must_use]
    pub fn line(&self) -> String {
        let describe = |running: &Running| {
            let states = running.progress.expanded.load(Ordering::Relaxed);
            let seconds = running.start.elapsed().as_secs_f64().max(1e-3);
            let speed = states as f64 / seconds;
            let left = running.expected.map_or(String::new(), |expected| {
                let rest = (expected as u64).saturating_sub(states) as f64;
                format!(" of {}, {:.0} s left", scaled(expected as u64), rest / speed.max(1.0))
            });
            let part = |name: &str, number: &AtomicU64| match number.load(Ordering::Relaxed) {
                0 => String::new(),
                number => format!(", {name} {number}"),
            };
            let of_search = part("queue", &running.progress.queue) + &part("depth", &running.progress.depth);
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // only for display
            let speed = scaled(speed as u64);
            let states = scaled(states);
            let name = running.name;
            format!("{name} {states} states{left}, {speed}/s{of_search}")
        };
        let mut parts: Vec<String> = self.running().iter().map(describe).collect();
        parts.extend(resident_bytes().map(|bytes| format!("{} MiB", bytes >> 20)));
        parts.join(" | ")
    }

    /// Writes [`Watch::line`] to standard error every few seconds while `body` runs.
    pub fn narrating<T>(&self, body: impl FnOnce() -> T) -> T {
        narrating(|| self.line(), body)
    }
}

/// Formats a number briefly, with the suffix `k` or `M`.
fn scaled(number: u64) -> String {
    match number {
        0..10_000 => number.to_string(),
        10_000..1_000_000 => format!("{} k", number / 1000),
        _ => format!("{:.1} M", number as f64 / 1e6),
    }
}

/// Waits for a checker to finish, and updates `progress` once a second.
pub(crate) fn joined<M, C>(mut checker: C, progress: &Progress) -> C
where
    M: Model,
    C: Checker<M> + Sync,
{
    let handles = checker.handles();
    let note = || {
        let visited = checker.unique_state_count() as u64;
        let expanded = progress.expanded.load(Ordering::Relaxed);
        progress.queue.store(visited.saturating_sub(expanded), Ordering::Relaxed);
        progress.depth.store(checker.max_depth() as u64, Ordering::Relaxed);
    };
    while_running(Duration::from_secs(1), note, || {
        // Propagate a panic of the model, as stateright's own `join` does.
        for handle in handles {
            handle.join().expect("a model does not panic");
        }
    });
    checker.join()
}

/// Writes a line to standard error every few seconds while `body` runs.
pub(crate) fn narrating<T>(line: impl Fn() -> String + Sync, body: impl FnOnce() -> T) -> T {
    // Ignore a closed standard error. Progress reports must not end a run.
    while_running(Duration::from_secs(5), || _ = writeln!(std::io::stderr(), "{}", line()), body)
}

/// Calls `tick` at the interval `every` while `body` runs.
fn while_running<T>(every: Duration, tick: impl Fn() + Sync, body: impl FnOnce() -> T) -> T {
    let (over, is_over) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let tick = &tick;
        scope.spawn(move || {
            // The sender is dropped when `body` returns or panics, which ends this loop.
            while is_over.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                tick();
            }
        });
        let _over = over;
        body()
    })
}

/// The resident memory of this process, if the system reports it.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    const PAGE_BYTES: u64 = 4096;
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    Some(statm.split_whitespace().nth(1)?.parse::<u64>().ok()? * PAGE_BYTES)
}

/// The peak resident memory of this process, if the system reports it.
#[must_use]
pub fn peak_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
    Some(line.split_whitespace().nth(1)?.parse::<u64>().ok()? << 10)
}

/// The length of a clock tick in `/proc`.
const CLOCK_SECONDS: f64 = 0.01;

/// Shorter runs consist mostly of setup and teardown, so their speed is not reported.
const MEASURABLE_SECONDS: f64 = 0.2;

/// The rate of `count`, or `None` if the time is too short to be meaningful.
#[must_use]
pub fn per_second(count: f64, seconds: f64) -> Option<f64> {
    (seconds >= MEASURABLE_SECONDS).then(|| count / seconds)
}

/// Formats a result of [`per_second`] for a table.
#[must_use]
pub fn speed_text(per_second: Option<f64>) -> String {
    per_second.map_or_else(|| "–".to_owned(), |speed| format!("{speed:.0}"))
}

/// The CPU time of this process, if the system reports it. On a shared machine it is more repeatable than wall time.
#[must_use]
pub fn process_seconds() -> Option<f64> {
    seconds_in("/proc/self/stat")
}

/// The CPU time of the calling thread, if the system reports it.
pub(crate) fn thread_seconds() -> Option<f64> {
    seconds_in("/proc/thread-self/stat")
}

fn seconds_in(path: &str) -> Option<f64> {
    let stat = std::fs::read_to_string(path).ok()?;
    // The second field is a name in parentheses and may hold anything; user and system time are the
    // 14th and the 15th.
    let mut fields = stat.rsplit(')').next()?.split_whitespace().skip(11);
    let ticks: f64 = fields.next()?.parse::<f64>().ok()? + fields.next()?.parse::<f64>().ok()?;
    Some(ticks * CLOCK_SECONDS)
}
