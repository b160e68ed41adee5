//! Random walks through the direct model, for configurations too large to exhaust: five members, more terms,
//! more faults, hundreds of steps.
//!
//! ```text
//!   seed, number ─► walk ─► batch of walks ─► tally of all batches in order ─► report
//!                    │ violation                                                 │
//!                    └──────────────► shorten ──────────► a trace to replay ─────┘
//! ```
//!
//! A walk starts at the bootstrapped cluster and takes enabled actions until none changes the state. The
//! budgets guarantee that it ends. Actions, steps and properties are those of the exhaustive runs.
//! Convergence is checked from a sample of the states and from the last ones.
//!
//! **A seed gives the same walks on any number of threads.** Each walk has its own random stream, seeded with
//! the configuration's name, the seed and the walk's number. Threads take batches of walks. The result counts
//! batches 0 to n without a gap, up to the bound or the first violation, and drops later batches. Only a
//! bound in seconds leaves n open.
//!
//! **Why not stateright's simulation.** Its walks depend on the thread count, and threads overwrite each
//! other's discoveries. Its bounds end a run silently and its choices are uniform. It hashes every state to
//! detect cycles, which these models do not have. All its threads would also wait for the model's one step
//! cache.
//!
//! **Memory.** Walks of three members repeat steps, so a walker caches them until the cache is full and then
//! computes each step. With five members most steps are new, and all are computed. This affects only the
//! speed.
//!
//! A walk does not count distinct states and never reports a configuration as exhausted.

mod report;
mod shorten;
mod tally;
mod walk;

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use walk::{Failure, Walker};

use dkv::cluster::Shipped;

use crate::bugs::{Injected, active, with_bug};
use crate::checker::trace::Trace;
use crate::cluster::member::Subject;
use crate::configurations::Configuration;
use crate::inputs::actions::Action;
use crate::properties::PropertyFailure;
use crate::properties::witnesses::Witness;
use crate::search::progress::{Watch, narrating, process_seconds, resident_bytes};
pub use report::{Report, json, summary};
pub use tally::Tally;

/// The number of walks that a thread claims at a time.
const BATCH: u64 = 64;

/// A run that has missed a witness continues for up to this multiple of the requested steps.
const OVERRUN_FACTOR: u64 = 10;

/// When a run ends if it finds no violation. A run in which no action is enabled ends at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// After the batch of walks that reaches this many steps. If a required witness is still missing, the run continues
    /// for up to ten times as many.
    Steps(u64),
    /// After this much time.
    Time(Duration),
}

/// A violation that a walk found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The number of the walk.
    pub walk: u64,
    /// The length of the walk, before shortening.
    pub steps: usize,
    /// The violation at the end of the shortened path.
    pub broken: PropertyFailure,
    /// The shortened path.
    pub trace: Trace,
}

/// The state that the threads of one run share.
struct Shared<'a> {
    configuration: &'static Configuration,
    seed: u64,
    bound: Bound,
    start: Instant,
    watch: &'a Watch,
    batches: Mutex<Batches>,
    /// The steps taken so far, for the progress line.
    steps: AtomicU64,
}

#[derive(Default)]
struct Batches {
    /// The number of the first batch that no thread has claimed.
    next: u64,
    /// The number of batches in the tally. They are the first ones, without a gap.
    merged: u64,
    /// Finished batches that wait for an earlier one before they enter the tally.
    done: BTreeMap<u64, Batch>,
    tally: Tally,
    failure: Option<(u64, Failure)>,
    is_over: bool,
}

#[derive(Default)]
struct Batch {
    tally: Tally,
    /// The walk that found a violation, with its number. It ends the batch.
    failure: Option<(u64, Failure)>,
}

impl Batches {
    fn merge(&mut self, number: u64, batch: Batch, bound: Bound, witnesses: &[Witness]) {
        self.done.insert(number, batch);
        while !self.is_over
            && let Some(batch) = self.done.remove(&self.merged)
        {
            self.merged += 1;
            self.tally.add(&batch.tally);
            self.failure = batch.failure;

            // All walks start in the same state, so if these took no step, no walk will.
            let is_stuck = batch.tally.steps == 0 && batch.tally.walks > 0;
            self.is_over = self.failure.is_some() || is_stuck || self.has_reached(bound, witnesses);
        }
    }

    /// Whether the tally has enough steps. The threads check a bound in seconds themselves.
    fn has_reached(&self, bound: Bound, witnesses: &[Witness]) -> bool {
        let Bound::Steps(steps) = bound else { return false };
        let has_witnesses = witnesses.iter().all(|witness| self.tally.noted.has(*witness));
        let required = if has_witnesses { steps } else { steps.saturating_mul(OVERRUN_FACTOR) };
        self.tally.steps >= required
    }
}

impl Shared<'_> {
    fn batches(&self) -> std::sync::MutexGuard<'_, Batches> {
        self.batches.lock().expect("no thread panics with the lock")
    }

    fn is_time_over(&self) -> bool {
        matches!(self.bound, Bound::Time(time) if self.start.elapsed() >= time)
    }

    /// Claims and runs batches until the run is over.
    fn work<P: Subject>(&self) {
        let mut walker = Walker::<P>::new(self.configuration);
        loop {
            let number = {
                let mut batches = self.batches();
                if batches.is_over || self.is_time_over() || self.watch.is_stopped() {
                    return;
                }
                batches.next += 1;
                batches.next - 1
            };

            let mut batch = Batch::default();
            for walk in number * BATCH..(number + 1) * BATCH {
                walker.stop_caching_if_full();
                if let Some(failure) = walker.walk(self.seed, walk, &mut batch.tally) {
                    batch.failure = Some((walk, failure));
                    break;
                }
            }

            self.steps.fetch_add(batch.tally.steps, Ordering::Relaxed);
            self.batches().merge(number, batch, self.bound, self.configuration.witnesses);
        }
    }

    fn line(&self) -> String {
        let name = self.configuration.name;
        let seconds = self.start.elapsed().as_secs_f64();
        let steps = self.steps.load(Ordering::Relaxed) as f64;
        let memory = resident_bytes().map_or(String::new(), |bytes| format!(" | {} MiB", bytes >> 20));
        format!("{name} {:.1} M steps, {:.0} k/s{memory}", steps / 1e6, steps / seconds.max(1e-3) / 1e3)
    }
}

/// Runs single walks of one seed.
pub struct Walks<P: Subject> {
    walker: Walker<P>,
    seed: u64,
}

impl<P: Subject> Walks<P> {
    /// Creates the walks. If `P` has injected rules, members have the currently active bug.
    #[must_use]
    pub fn new(configuration: &Configuration, seed: u64) -> Walks<P> {
        Walks { walker: Walker::new(configuration.leaked()), seed }
    }

    /// Runs walk `number`. Returns its actions, and the violation that ended it, if any.
    pub fn walk(&mut self, number: u64) -> (Vec<Action>, Option<PropertyFailure>) {
        self.walker.stop_caching_if_full();
        let failure = self.walker.walk(self.seed, number, &mut Tally::default());
        (self.walker.path().to_vec(), failure.map(|failure| failure.broken))
    }
}

/// Runs the random walks of `seed`, from walk 0 until the bound or a violation. If `P` has injected rules, members have
/// the currently active bug.
#[must_use]
#[inline(never)]
pub fn simulate<P: Subject>(
    configuration: &Configuration,
    seed: u64,
    bound: Bound,
    threads: NonZeroUsize,
    watch: &Watch,
) -> Report {
    // Every state refers to the configuration, so it must be `'static`.
    let configuration = configuration.leaked();
    let start = Instant::now();
    let start_core = process_seconds();
    let bug = active();
    let shared = Shared {
        configuration,
        seed,
        bound,
        start,
        watch,
        batches: Mutex::default(),
        steps: AtomicU64::new(0),
    };

    narrating(
        || shared.line(),
        || {
            std::thread::scope(|scope| {
                for _ in 0..threads.get() {
                    scope.spawn(|| with_bug(bug, || shared.work::<P>()));
                }
            });
        },
    );
    let seconds = start.elapsed().as_secs_f64();
    let core_seconds = process_seconds().zip(start_core).map_or(seconds, |(end, start)| end - start);

    let batches = shared.batches.into_inner().expect("no thread panics with the lock");
    let violation = batches.failure.map(|(walk, failure)| {
        let steps = failure.actions.len();
        let Failure { actions, broken } = shorten::shorten::<P>(configuration, failure);
        let property = broken.property.to_owned();
        let trace = Trace { configuration: configuration.clone(), bug, property, actions };
        Violation { walk, steps, broken, trace }
    });

    let noted = batches.tally.noted;
    let unseen = configuration.witnesses.iter().filter(|witness| !noted.has(**witness));
    Report {
        name: configuration.name,
        seed,
        unseen: unseen.map(|witness| witness.name()).collect(),
        tally: batches.tally,
        seconds,
        core_seconds,
        is_interrupted: watch.is_stopped() && violation.is_none(),
        violation,
    }
}

/// [`simulate`] under the production rules, or under the injected rules if a bug is active.
#[must_use]
pub fn simulate_under_active_bug(
    configuration: &Configuration,
    seed: u64,
    bound: Bound,
    threads: NonZeroUsize,
    watch: &Watch,
) -> Report {
    match active() {
        None => simulate::<Shipped>(configuration, seed, bound, threads, watch),
        Some(_) => simulate::<Injected>(configuration, seed, bound, threads, watch),
    }
}
