//! Differential test: sends the same requests to etcd and dkv, and compares the responses.
//!
//! A case is a sequence of about a hundred [steps](steps) that use keys, history, leases, watchers, locks and elections.
//! Several pairs of [servers](servers) run cases in parallel. Each case starts from a cleared and compacted store, so a
//! failing case can be rerun and shrunk. `DIFFERENTIAL_OPERATIONS` sets the number of steps, and `PROPTEST_RNG_SEED`
//! selects other ones.
//!
//! Not compared:
//!
//! - Cluster, member and assigned lease ids, terms, hashes, remaining TTLs and the batching of events.
//! - The order of ties in a sorted response of more than twelve keys, of leases, and of a lease's keys.
//! - Whatever depends on time: expiry, periodic progress notifications and contended locks.
//! - The deliberate [differences](differences), which have tests of their own.
//! - Steps that meet a known bug of etcd. `Client::skips` lists them.

mod answers;
mod auth;
mod benchmarks;
mod client;
mod differences;
mod gateway;
mod json;
mod metrics;
mod newer;
mod requests;
mod servers;
mod sharded;
mod steps;
mod watches;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::{env, thread};

use dkv::api::messages::{DeleteRangeRequest, PutRequest, RangeRequest, Request};
use dkv::api::proto::WatchCreateRequest;
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngSeed, TestCaseError, TestError, TestRunner};
use tonic::Status;

use self::client::{Client, System};
use self::requests::{COMPACTED, NEGATIVE};
use self::steps::{Step, case};
use crate::kit::cases::{config, size};
use crate::kit::etcd::comparable_etcd;

/// The steps of a long run. `.ci/nightly` runs 200,000.
const OPERATIONS: usize = 20_000;

/// How many steps a pair may take until every kind has succeeded. A short run needs as many as a long one.
const COVERAGE_STEPS_MAX: usize = 50_000;

/// A pair spends most of its time waiting for etcd to serve watchers from history.
const PAIRS: usize = 4;

/// Enough for the deepest transactions in an unoptimised build.
const STACK_BYTES: usize = 32 << 20;

/// How many steps of one kind had equal responses, had equal errors, and were skipped.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    responses: usize,
    errors: usize,
    skipped: usize,
}

struct Pair {
    etcd: Client,
    dkv: Client,
    tallies: BTreeMap<&'static str, Tally>,
}

impl Pair {
    async fn start(system: System) -> Pair {
        let etcd = Client::start(System::Etcd).await;
        let dkv = Client::start(system).await;
        Pair { etcd, dkv, tallies: BTreeMap::new() }
    }

    /// Brings both stores into the same state, even after a difference.
    async fn reset(&mut self) -> Result<(), Status> {
        tokio::try_join!(self.etcd.clear(), self.dkv.clear())?;
        let revision = self.etcd.revisions.current.max(self.dkv.revisions.current) + 1;
        tokio::try_join!(self.etcd.begin_at(revision), self.dkv.begin_at(revision)).map(drop)
    }

    /// Runs the steps on both servers, and then compares the remaining events.
    async fn compare(&mut self, steps: &[Step]) -> Result<(), String> {
        for (number, step) in steps.iter().chain([&Step::EmptyWatchRequest]).enumerate() {
            let current = self.etcd.revisions.current;
            let (etcd, dkv) = tokio::join!(self.etcd.run(step), self.dkv.run(step));
            if etcd != dkv {
                let step = format!("{step:?}");
                let etcd = format!("{etcd:?}");
                let dkv = format!("{dkv:?}");
                return Err(format!(
                    "step {number} differs, at revision {current}\n\n{step:.4000}\n\netcd: {etcd:.4000}\n\ndkv:  {dkv:.4000}"
                ));
            }
            if number < steps.len() {
                let tally = self.tallies.entry(step.kind()).or_default();
                match etcd {
                    Some(Ok(_)) => tally.responses += 1,
                    Some(Err(_)) => tally.errors += 1,
                    None => tally.skipped += 1,
                }
            }
        }
        Ok(())
    }

    /// Whether every kind of step has succeeded, and events were compared.
    fn covers_all(&self) -> bool {
        self.tallies.values().filter(|tally| tally.responses > 0).count() == Step::KINDS
            && self.dkv.events > 0
    }

    fn compared(&self) -> usize {
        self.tallies.values().map(|tally| tally.responses + tally.errors).sum()
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be built")
}

/// Runs random cases on a new pair until it has compared `operations` steps. Returns their number and that of the events.
fn compare_cases(system: System, seed: u64, operations: usize) -> (usize, usize) {
    let runtime = runtime();
    let pair = RefCell::new(runtime.block_on(Pair::start(system)));
    let limits = Config { max_shrink_iters: 5_000, max_shrink_time: 30_000, ..config(1) };
    let mut runner = TestRunner::new(Config { rng_seed: RngSeed::Fixed(seed), ..limits });
    let case = case();
    // Some kinds of steps rarely succeed, so an unlucky seed needs further cases.
    let goal = |pair: &Pair| if pair.covers_all() { operations } else { operations.max(COVERAGE_STEPS_MAX) };
    while pair.borrow().compared() < goal(&pair.borrow()) {
        let steps = case.new_tree(&mut runner).expect("no case is rejected");
        let is_shrinking = Cell::new(false);
        let result = runner.run_one(steps, |steps| {
            let mut pair = pair.borrow_mut();
            match (runtime.block_on(pair.reset()), is_shrinking.replace(true)) {
                (Ok(()), _) => {}
                // The failing case has ended a server. Smaller cases must not replace it in the report.
                (Err(_), true) => return Ok(()),
                (Err(status), false) => panic!("cannot reset the stores: {status}"),
            }
            runtime.block_on(pair.compare(&steps)).map_err(TestCaseError::fail)
        });
        if let Err(TestError::Fail(difference, steps)) = result {
            let lines: Vec<_> =
                steps.iter().enumerate().map(|(number, step)| format!("{number}: {step:?}\n")).collect();
            panic!("{difference}\n\nin this case of seed {seed}:\n{}", lines.concat());
        }
    }
    let pair = pair.into_inner();
    assert!(pair.covers_all(), "the cases cover too little: {:#?}", pair.tallies);
    println!("seed {seed}: {:?}", pair.tallies);
    (pair.compared(), pair.dkv.events)
}

#[test]
#[ignore = "gate"]
fn clients_cannot_tell_dkv_from_etcd() {
    compare_with_etcd(System::Dkv);
}

#[test]
#[ignore = "gate"]
fn clients_cannot_tell_a_takeover_from_etcd() {
    compare_with_etcd(System::Follower);
}

fn compare_with_etcd(system: System) {
    let Some(etcd) = comparable_etcd() else { return };
    let operations = env::var("DIFFERENTIAL_OPERATIONS").map_or(size(OPERATIONS / 10, OPERATIONS), |text| {
        text.parse().expect("DIFFERENTIAL_OPERATIONS is a number")
    });
    let RngSeed::Fixed(first_seed) = config(1).rng_seed else { unreachable!("the seed is fixed") };
    let pairs: Vec<_> = (first_seed..)
        .take(PAIRS)
        .map(|seed| {
            let run = move || compare_cases(system, seed, operations.div_ceil(PAIRS));
            thread::Builder::new().stack_size(STACK_BYTES).spawn(run).expect("a thread can be started")
        })
        .collect();
    // All threads must end before this one panics, or their servers would keep running.
    let results: Vec<_> = pairs.into_iter().map(thread::JoinHandle::join).collect();
    let (steps, events): (Vec<_>, Vec<_>) =
        results.into_iter().map(|pair| pair.expect("no pair differs")).unzip();
    let [steps, events] = [steps, events].map(|counts| counts.iter().sum::<usize>());
    println!("etcd {}.{}.{}: {steps} operations and {events} events are equal", etcd[0], etcd[1], etcd[2]);
}

/// Runs fixed steps on new stores.
fn compare_new_stores(steps: &[Step]) {
    let Some(_) = comparable_etcd() else { return };
    let result = runtime().block_on(async { Pair::start(System::Dkv).await.compare(steps).await });
    result.unwrap_or_else(|difference| panic!("{difference}"));
}

fn range_of_all(revision: i64) -> Step {
    Step::Kv(Request::Range(RangeRequest {
        key: vec![0],
        range_end: vec![0],
        revision,
        ..RangeRequest::default()
    }))
}

fn watch_of_all(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: vec![0],
        range_end: vec![0],
        start_revision,
        prev_kv: true,
        ..Default::default()
    }
}

fn put(key: &str, bytes: usize) -> Step {
    let put =
        PutRequest { key: key.into(), value: vec![b'v'; bytes], prev_kv: true, ..PutRequest::default() };
    Step::Kv(Request::Put(put))
}

/// Random cases start with a compaction.
#[test]
fn a_store_that_was_never_compacted_is_as_in_etcd() {
    let compact = |revision| Step::Compact { revision, physical: true };
    let first = 100;
    compare_new_stores(&[
        range_of_all(0),
        range_of_all(first),
        Step::HashKv { revision: 0 },
        Step::Kv(Request::DeleteRange(DeleteRangeRequest {
            key: b"a".to_vec(),
            ..DeleteRangeRequest::default()
        })),
        Step::Watch(watch_of_all(first)),
        put("a", 1),
        put("a", 2),
        Step::Watch(watch_of_all(first)),
        range_of_all(first),
        Step::HashKv { revision: first },
        compact(NEGATIVE),
        compact(0),
        compact(0),
        Step::HashKv { revision: 1 },
        compact(first),
        range_of_all(COMPACTED),
        Step::Watch(watch_of_all(COMPACTED)),
    ]);
}

/// Random cases use small values.
#[test]
#[ignore = "gate"]
fn large_requests_and_responses_are_as_in_etcd() {
    compare_new_stores(&[
        Step::Watch(WatchCreateRequest { fragment: true, ..watch_of_all(0) }),
        put("a", 1_500_000),
        put("a", 1_600_000),
        put("b", 1_000_000),
        put("c", 1_000_000),
        range_of_all(0),
        put("a", 1),
        Step::Kv(Request::DeleteRange(DeleteRangeRequest {
            key: vec![0],
            range_end: vec![0],
            prev_kv: false,
        })),
    ]);
}
