//! Tests the linearizability checker against a brute-force search and against Porcupine.
//!
//! - No false alarms: the checker accepts thousands of random linearizable histories. Brute force classifies
//!   the small ones, and the large ones are recorded from a linearizable store.
//! - No missed violations for the values of a single key, nor for revisions if every outcome is known. With
//!   unknown outcomes the checker can miss a violation, and the test bounds how often.
//! - The checker finds every named [anomaly](anomalies).
//!
//! `PROPTEST_CASES` and `PROPTEST_RNG_SEED` select other cases. Running times are printed but not asserted.

mod anomalies;
mod drafts;
mod large;

use std::cell::RefCell;

use dkv::sim::history::Operation;
use dkv::sim::linearizable::{Start, Verdict, check, check_revisions, check_values};
use proptest::strategy::Strategy;
use proptest::test_runner::{TestCaseError, TestRunner};

use self::drafts::{Drafts, drafts};
use crate::kit::cases::config;
use crate::kit::sequential_store::{Store, is_explained, values_fit};

/// Cases of a run in which nobody asked for a number.
const CASES: u32 = 20_000;

/// More than any search of these tests needs.
const STEPS_MAX: u64 = 10_000_000;

fn is_convicted(verdict: &Verdict) -> bool {
    match verdict {
        Verdict::NoViolation { .. } => false,
        Verdict::Violation(_) => true,
        Verdict::Undecided { key, steps } => panic!("undecided about {key:?} after {steps} steps"),
    }
}

fn print(history: &[Operation], start: &Start) -> String {
    let lines = history.iter().enumerate().map(|(at, operation)| format!("\n  #{at} {operation}"));
    format!("{start:?}{}", lines.collect::<String>())
}

/// What became of histories that are not linearizable, and how many are.
#[derive(Debug, Default)]
struct Tally {
    linearizable: u32,
    /// With every outcome known.
    convicted: u32,
    acquitted: u32,
    /// With some unknown.
    convicted_unknown: u32,
    acquitted_unknown: u32,
}

fn judge(
    cases: impl Strategy<Value = Drafts>,
    judge: impl Fn(&[Operation], &Start) -> Result<bool, String>,
) -> Tally {
    let tally = RefCell::new(Tally::default());
    let run = TestRunner::new(config(CASES)).run(&cases, |drafts| {
        let (history, store) = drafts.history();
        let start = store.start();
        let is_right = is_explained(&history, &store, |told, would| told == would);
        let is_convicted =
            judge(&history, &start).map_err(|what| TestCaseError::fail(what + &print(&history, &start)))?;
        if is_right && is_convicted {
            return Err(TestCaseError::fail(format!("convicted wrongly: {}", print(&history, &start))));
        }
        let is_known = history.iter().all(|operation| operation.returned.is_some());
        let mut tally = tally.borrow_mut();
        let count = match (is_right, is_convicted, is_known) {
            (true, ..) => &mut tally.linearizable,
            (_, true, true) => &mut tally.convicted,
            (_, false, true) => &mut tally.acquitted,
            (_, true, false) => &mut tally.convicted_unknown,
            (_, false, false) => &mut tally.acquitted_unknown,
        };
        *count += 1;
        Ok(())
    });
    if let Err(failure) = run {
        panic!("{failure}");
    }
    tally.into_inner()
}

/// One key: the search says of the values what trying every order says, neither more nor less.
#[test]
fn the_values_of_a_key_are_judged_exactly() {
    let tally = judge(drafts(false), |history, start| {
        let is_right = is_explained(history, &Store::from(start), values_fit);
        match check_values(history, start, STEPS_MAX) {
            Verdict::NoViolation { .. } if !is_right => Err("values acquitted wrongly: ".to_string()),
            Verdict::Violation(violation) if is_right => {
                Err(format!("values convicted wrongly: {violation}"))
            }
            verdict => Ok(is_convicted(&verdict)),
        }
    });
    println!("values of one key: {tally:?}");
}

/// Two keys and transactions: the revisions convict nothing that is right, and what they acquit is counted.
#[test]
#[ignore = "slow"]
fn revisions_are_judged_exactly_if_every_outcome_is_known() {
    let tally = judge(drafts(true), |history, start| Ok(check_revisions(history, start).is_err()));
    println!("revisions of two keys: {tally:?}");
    assert_eq!(tally.acquitted, 0, "every outcome was known");
}

#[test]
#[ignore = "slow"]
fn both_checks_convict_nearly_all_that_is_wrong() {
    for several_keys in [false, true] {
        let tally =
            judge(drafts(several_keys), |history, start| Ok(is_convicted(&check(history, start, STEPS_MAX))));
        println!("both checks, several keys {several_keys}: {tally:?}");
        assert_eq!(tally.acquitted, 0, "every outcome was known");
        // Measured: 97 in a hundred, of cases that are chosen to be hard: few operations, many of them unknown.
        assert!(tally.convicted_unknown >= 19 * tally.acquitted_unknown, "{tally:?}");
    }
}
