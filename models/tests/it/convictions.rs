//! The simulation detects each bug of [`dkv_models::bugs`] within a bounded number of seeds. Known misses are
//! listed with their reasons.
//!
//! `SURVEY_SEEDS=20000 cargo test --release -p dkv-models convictions -- --include-ignored --nocapture` searches that many
//! seeds for every bug, and prints the first failing seed, the time taken and the violation.

use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dkv::sim::{BriefSessions, Run};
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::support::guard::guarded;

use crate::cases::size;

/// The steps of each run before its recovery phase.
const STEPS: u64 = 2_000;

/// Each bug that is not a known miss must be detected within this many seeds.
const SEEDS_MAX: u64 = 3_000;

/// A harmless bug must pass this many seeds.
const HARMLESS_SEEDS: u64 = 1_000;

/// The bug only costs messages or time, or other rules make up for it.
const HARMLESS: &str = "violates no property";
/// The bug needs more seeds than CI has time for. The survey finds some of these.
const RARE: &str = "needs thousands of seeds";

/// The bugs that this test does not expect to detect, each with its reason.
const KNOWN_MISSES: &[(Bug, &str)] = &[
    (Bug::ChangesBeforeOwnCommit, HARMLESS),
    (Bug::RemovedLeaderStays, "leaves a client waiting in only one run of a thousand"),
    (Bug::CheckQuorumSkipped, "shows only during a one-way cut, and the recovery phase restores all links"),
    (Bug::ComparesSeeSteps, "clients here send no nested transactions"),
    (Bug::EarlierRoundConfirms, RARE),
    (Bug::EntriesBeforeTheirTerm, RARE),
    (Bug::ForwardJudgedByAnyone, RARE),
    (Bug::JointLeftEarly, RARE),
    (Bug::NewMajorityElects, RARE),
    (Bug::OwnVoteUnsynced, RARE),
    (Bug::SingleStepBeforeOwnCommit, RARE),
    (Bug::StaleLeaderIgnored, RARE),
    (Bug::TruncatesAfterAppending, RARE),
    (Bug::VotersChangeAtOnce, RARE),
    (Bug::VotesCountedTwice, RARE),
];

/// The result of the search for one bug.
struct SearchResult {
    bug: Bug,
    /// The first seed that fails, and its violation.
    found: Option<(u64, String)>,
    duration: Duration,
}

fn search(bug: Bug, mut seeds: Range<u64>) -> SearchResult {
    let start = Instant::now();
    let found = with_bug(Some(bug), || {
        seeds.find_map(|seed| {
            let mut run: Run<Injected, BriefSessions<Injected>> = Run::new(seed, STEPS);
            match guarded(|| run.finish()) {
                Ok(report) => report.failure.map(|failure| (seed, failure.to_string())),
                Err(_) => Some((seed, format!("no_panic violated at step {}", run.system().steps()))),
            }
        })
    });
    SearchResult { bug, found, duration: start.elapsed() }
}

/// Looks for these bugs on all cores.
fn search_all(bugs: &[Bug], seeds: u64) -> Vec<SearchResult> {
    let left = Mutex::new(bugs.iter());
    let results = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let next = left.lock().expect("the lock is not poisoned").next();
                    let Some(bug) = next else { return };
                    let result = search(*bug, 0..seeds);
                    results.lock().expect("the lock is not poisoned").push(result);
                }
            });
        }
    });
    results.into_inner().expect("the lock is not poisoned")
}

#[test]
#[ignore = "gate"]
fn bugs_are_convicted() {
    if let Some(seeds) = std::env::var("SURVEY_SEEDS").ok().and_then(|seeds| seeds.parse().ok()) {
        return survey(seeds);
    }
    let reason = |bug: &Bug| KNOWN_MISSES.iter().find(|(missed, _)| missed == bug).map(|(_, reason)| *reason);
    let (detectable, known_misses): (Vec<Bug>, Vec<Bug>) =
        Bug::ALL.iter().partition(|bug| reason(bug).is_none());

    // A bug that is listed as harmless must really be harmless.
    let harmless: Vec<Bug> = known_misses.into_iter().filter(|bug| reason(bug) == Some(HARMLESS)).collect();
    let harmful: Vec<_> = search_all(&harmless, size(100, HARMLESS_SEEDS))
        .into_iter()
        .filter_map(|result| Some((result.bug, result.found?)))
        .collect();
    assert_eq!(harmful, [], "not harmless");

    let detectable: Vec<Bug> = detectable.into_iter().step_by(size(8, 1)).collect();
    let results = search_all(&detectable, SEEDS_MAX);
    let missed: Vec<&str> =
        results.iter().filter(|result| result.found.is_none()).map(|result| result.bug.name()).collect();
    assert!(missed.is_empty(), "not detected within {SEEDS_MAX} seeds: {missed:?}");
    println!("{} of {} bugs detected", detectable.len(), Bug::ALL.len());
}

/// This bug is rare, because a member applies nothing before its term is durable. One known seed detects it.
#[test]
fn a_bug_that_became_rare_is_convicted_by_its_seed() {
    const SEED: u64 = 3_806;
    let result = search(Bug::EntriesBeforeTheirTerm, SEED..SEED + 1);
    assert!(result.found.is_some(), "{} is not detected by seed {SEED}", result.bug);
    let report = Run::<Injected, BriefSessions<Injected>>::new(SEED, STEPS).finish();
    assert_eq!(report.failure, None, "without the bug");
}

/// The same seeds pass without a bug, so each failure above comes from its bug.
#[test]
#[ignore = "gate"]
fn without_a_bug_the_same_seeds_are_clean() {
    for seed in 0..size(300, SEEDS_MAX) {
        let report = Run::<Injected, BriefSessions<Injected>>::new(seed, STEPS).finish();
        assert_eq!(report.failure, None, "seed {seed}");
    }
}

fn survey(seeds: u64) {
    let mut results = search_all(Bug::ALL, seeds);
    results.sort_by_key(|result| result.duration);
    let mut times = Vec::new();
    for SearchResult { bug, found, duration } in results {
        match found {
            Some((seed, what)) => {
                times.push(duration);
                println!("{:<36} seed {seed:>5} {:>8.3}s {what}", bug.name(), duration.as_secs_f64());
            }
            None => println!("{:<36} not in {seeds} seeds", bug.name()),
        }
    }
    let median = times[times.len() / 2];
    let most = times[times.len() - 1];
    println!("{} of {} detected; median {median:.3?}, at most {most:.3?}", times.len(), Bug::ALL.len());
}
