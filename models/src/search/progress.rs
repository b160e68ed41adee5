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

/// How far a run is, and whether it is to end.
#[derive(Debug, Default)]
pub struct Progress {
    /// States whose actions were asked for. If that is every distinct state, the run was exhaustive.
    pub expanded: AtomicU64,
    /// States that waited for their turn, a moment ago.
    pub queue: AtomicU64,
    /// The length of the longest path that it had taken, a moment ago.
    pub depth: AtomicU64,
    /// Somebody wants the run to end.
    pub stopped: AtomicBool,
    /// Processor time of the thread that expands states, in milliseconds, as it was a moment ago.
    core_milliseconds: AtomicU64,
}

/// Every so many states the processor time is asked for.
const SAMPLE_STATES: u64 = 4096;

impl Progress {
    /// Notes that the successors of a state are asked for, and returns whether to tell them: a run that is to end has none,
    /// and what it did not expand makes it a truncated one.
    #[must_use]
    pub fn expand(&self) -> bool {
        if self.stopped.load(Ordering::Relaxed) {
            return false;
        }
        let expanded = self.expanded.fetch_add(1, Ordering::Relaxed);
        if expanded.is_multiple_of(SAMPLE_STATES)
            && let Some(seconds) = thread_seconds()
        {
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // a time of days at most
            self.core_milliseconds.store((seconds * 1e3) as u64, Ordering::Relaxed);
        }
        true
    }

    /// Notes how far a search is, and returns whether it is to go on.
    pub(crate) fn goes_on(&self, extent: &Extent) -> bool {
        let Extent { expanded, waiting, depth, .. } = *extent;
        self.expanded.store(expanded as u64, Ordering::Relaxed);
        self.queue.store(waiting as u64, Ordering::Relaxed);
        self.depth.store(depth as u64, Ordering::Relaxed);
        !self.stopped.load(Ordering::Relaxed)
    }

    /// Processor time of the thread that expanded the states, unless there were too few of them to tell.
    #[must_use]
    pub fn core_seconds(&self) -> Option<f64> {
        let milliseconds = self.core_milliseconds.load(Ordering::Relaxed);
        (milliseconds > 0).then_some(milliseconds as f64 / 1e3)
    }
}

/// The runs that are going on.
#[derive(Debug, Default)]
pub struct Watch {
    running: Mutex<Vec<Running>>,
    stopped: AtomicBool,
    /// The cap of the runs under stateright's checker that have none of their own.
    pub(crate) states_max: Option<NonZeroUsize>,
}

#[derive(Debug)]
struct Running {
    name: &'static str,
    /// How many states there will be.
    expected: Option<usize>,
    pace: Arc<Progress>,
    start: Instant,
}

/// A run that is going on, until this is dropped.
pub struct Watched<'a> {
    watch: &'a Watch,
    pace: Arc<Progress>,
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        self.watch.running().retain(|running| !Arc::ptr_eq(&running.pace, &self.pace));
    }
}

impl Watch {
    /// A watch under which stateright's checker ends each run after this many transitions.
    #[must_use]
    pub fn capped(states_max: Option<NonZeroUsize>) -> Watch {
        Watch { states_max, ..Watch::default() }
    }

    fn running(&self) -> MutexGuard<'_, Vec<Running>> {
        self.running.lock().expect("nobody panics with it")
    }

    /// A run begins, of so many states if that is known.
    #[must_use]
    pub fn begin(&self, name: &'static str, expected: Option<usize>, pace: &Arc<Progress>) -> Watched<'_> {
        let mut running = self.running();
        running.push(Running { name, expected, pace: pace.clone(), start: Instant::now() });
        pace.stopped.store(self.stopped.load(Ordering::SeqCst), Ordering::Relaxed);
        Watched { watch: self, pace: pace.clone() }
    }

    /// Ends all runs, and those that begin later at once. What they have not expanded makes them truncated.
    pub fn stop(&self) {
        let running = self.running();
        self.stopped.store(true, Ordering::SeqCst);
        running.iter().for_each(|running| running.pace.stopped.store(true, Ordering::Relaxed));
    }

    /// Whether somebody ended the runs.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// One line: every run with its states, its speed, what is left and, of a search, how many states are met and not expanded, and
    /// how deep it is; and the memory of the process.
    #[must_use]
    pub fn line(&self) -> String {
        let describe = |running: &Running| {
            let states = running.pace.expanded.load(Ordering::Relaxed);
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
            let of_search = part("queue", &running.pace.queue) + &part("depth", &running.pace.depth);
            #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // it only has to be read
            let (name, states, speed) = (running.name, scaled(states), scaled(speed as u64));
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

/// A number as a person reads it while it grows.
fn scaled(number: u64) -> String {
    match number {
        0..10_000 => number.to_string(),
        10_000..1_000_000 => format!("{} k", number / 1000),
        _ => format!("{:.1} M", number as f64 / 1e6),
    }
}

/// Waits for a checker to end, and notes now and then how far it is.
pub(crate) fn joined<M, C>(mut checker: C, pace: &Progress) -> C
where
    M: Model,
    C: Checker<M> + Sync,
{
    let handles = checker.handles();
    let note = || {
        let met = checker.unique_state_count() as u64;
        let expanded = pace.expanded.load(Ordering::Relaxed);
        pace.queue.store(met.saturating_sub(expanded), Ordering::Relaxed);
        pace.depth.store(checker.max_depth() as u64, Ordering::Relaxed);
    };
    while_running(Duration::from_secs(1), note, || {
        // As stateright joins: what a model panics with is a panic here.
        handles.into_iter().for_each(|handle| handle.join().expect("a model does not panic"));
    });
    checker.join()
}

/// Writes a line to standard error every few seconds while `body` runs.
pub(crate) fn narrating<T>(line: impl Fn() -> String + Sync, body: impl FnOnce() -> T) -> T {
    // Whoever closed standard error does not want to know.
    while_running(Duration::from_secs(5), || _ = writeln!(std::io::stderr(), "{}", line()), body)
}

/// Does something now and then while `body` runs.
fn while_running<T>(every: Duration, now_and_then: impl Fn() + Sync, body: impl FnOnce() -> T) -> T {
    let (over, is_over) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let now_and_then = &now_and_then;
        scope.spawn(move || {
            // The sender is dropped at the end of the body, and by a panic too.
            while is_over.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                now_and_then();
            }
        });
        let _over = over;
        body()
    })
}

/// The memory of this process that is in use, where the system tells it.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    const PAGE_BYTES: u64 = 4096;
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    Some(statm.split_whitespace().nth(1)?.parse::<u64>().ok()? * PAGE_BYTES)
}

/// The most memory that this process ever used, where the system tells it.
#[must_use]
pub fn peak_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
    Some(line.split_whitespace().nth(1)?.parse::<u64>().ok()? << 10)
}

/// What the system tells processor time in.
const CLOCK_SECONDS: f64 = 0.01;

/// What takes less is mostly begun and ended.
const TELLING_SECONDS: f64 = 0.2;

/// So many per second; nothing if it took too little time to tell.
#[must_use]
pub fn per_second(count: f64, seconds: f64) -> Option<f64> {
    (seconds >= TELLING_SECONDS).then(|| count / seconds)
}

/// What [`per_second`] says, for a table.
#[must_use]
pub fn speed_text(per_second: Option<f64>) -> String {
    per_second.map_or_else(|| "–".to_owned(), |speed| format!("{speed:.0}"))
}

/// Processor time of this process, where the system tells it: on a shared machine the only speed that repeats.
#[must_use]
pub fn process_seconds() -> Option<f64> {
    seconds_in("/proc/self/stat")
}

/// Processor time of the calling thread, where the system tells it.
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
