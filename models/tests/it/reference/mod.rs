//! Property test of `Cluster` against a reference model: one committed sequence, of which each replica has a
//! prefix.
//!
//! A case is a small cluster, its limits and a list of [`actions`]. Clients write, read, retry in sessions
//! and cancel. Links are cut, and lose, duplicate and reorder messages. Disks stall, and a crash keeps any
//! prefix of the unsynced writes. Other actions take snapshots, change members, fire timers and deliver
//! single messages. After each action the cluster is compared with the [`model`]:
//!
//! - No cluster invariant is violated. The committed sequence only grows, and only by submitted commands.
//! - The store of each running member equals the model's store after the prefix that the member applied.
//! - An acknowledged write is at the reported position in the sequence, and got the model's response.
//! - A refused or lost write takes no effect: a command is committed at most as often as it was submitted,
//!   minus its "no effect" responses. All retries in a session get the same response.
//! - A read reflects at least everything that was committed when it began.
//! - No message crosses a cut link, and no term or vote is sent before it is synced.
//!
//! At the end all faults are healed. Within a bound on virtual time, a new command must commit, the members
//! of the configuration must be byte-identical, and no replica may still hold an abandoned request.
//!
//! `PROPTEST_CASES` and `PROPTEST_RNG_SEED` select other cases. A failure is shrunk, printed and saved as a
//! scenario for `dkv scenario`. The `mistakes` module shows that this test finds injected bugs.
//!
//! Not covered: session expiry, disk corruption and clock drift.

mod actions;
mod checks;
mod harness;
mod model;
mod script;

use std::path::Path;

use dkv::cluster::scenario::Scenario;
use dkv::cluster::{Policies, Shipped};
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngSeed, TestCaseError, TestError, TestRunner};

pub(crate) use self::actions::{Case, case};
use self::harness::{Harness, Stats};
use crate::cases::{self, caught, quietly};

/// The default number of cases.
const CASES: u32 = 3000;

/// How many of them are printed and replayed as scenarios.
const SCENARIOS: u32 = 200;

/// The production rules of the store.
type Kv = dkv::kv::Shipped;

/// Runs a case. Returns its result, and its actions as a scenario.
pub(crate) fn run_case<P: Policies, K: dkv::kv::Rules>(case: &Case) -> (Result<Stats, String>, String) {
    let mut harness = Harness::<P, K>::new(case);
    let result = caught(|| harness.run(&case.actions));
    let result = result.unwrap_or_else(|text| Err(format!("panicked: {text}")));
    (result, harness.script())
}

fn config() -> Config {
    Config { max_shrink_iters: 20_000, ..cases::config(CASES) }
}

#[test]
fn a_cluster_follows_the_abstract_reference() {
    let config = config();
    let cases = config.cases;
    let seed = config.rng_seed;
    let mut totals = Stats::default();
    let totals_of = std::cell::RefCell::new(&mut totals);
    let failed = quietly(|| {
        let run = TestRunner::new(config).run(&case(), |case| {
            let stats = run_case::<Shipped, Kv>(&case).0.map_err(TestCaseError::fail)?;
            totals_of.borrow_mut().add(stats);
            Ok(())
        });
        run.map_err(Box::new)
    });
    let Err(failure) = failed else { return println!("{cases} cases, seed {seed}: {totals:?}") };
    let TestError::Fail(_, case) = *failure else { panic!("no cases: {failure}") };
    let (result, script) = quietly(|| run_case::<Shipped, Kv>(&case));
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("failure.scn");
    std::fs::write(&path, &script).expect("the scenario can be written");
    let reason = result.err().unwrap_or_else(|| "it does not fail again".into());
    let path = path.display();
    panic!("{reason}\n\n{case:#?}\n\n{script}\nThe same as a scenario: {path}; seed {seed}, {cases} cases");
}

/// A case's script, run as a scenario, gives the same trace.
#[test]
fn cases_print_as_scenarios_that_replay_them() {
    let mut runner = TestRunner::new(Config { rng_seed: RngSeed::Fixed(2), ..config() });
    for _ in 0..SCENARIOS {
        let case = case().new_tree(&mut runner).expect("every case is valid").current();
        let mut harness = Harness::<Shipped, Kv>::new(&case);
        harness.run(&case.actions).expect("the production rules pass every case");
        let script = harness.script();
        let scenario = Scenario::parse(&script).unwrap_or_else(|error| panic!("{error}\n{script}"));
        let report = scenario.run(false);
        if let Some(failure) = report.failure {
            panic!("{failure}\n{script}");
        }
        assert_eq!(report.trace_hash, harness.trace_hash(), "{script}");
    }
}

impl Stats {
    fn add(&mut self, other: Stats) {
        self.committed += other.committed;
        self.acknowledged += other.acknowledged;
        self.reads += other.reads;
        self.terms += other.terms;
        self.refused += other.refused;
        self.lost += other.lost;
        self.configurations += other.configurations;
    }
}
