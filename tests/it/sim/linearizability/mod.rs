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

/// The number of cases if `PROPTEST_CASES` is not set.
const CASES: u32 = 20_000;

/// A step limit that no search in these tests reaches.
const STEPS_MAX: u64 = 10_000_000;

fn is_violation(verdict: &Verdict) -> bool {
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

/// Counts the linearizable histories, and how many of the others the checker detected or missed.
#[derive(Debug, Default)]
struct Tally {
    linearizable: u32,
    /// Non-linearizable histories in which every outcome is known.
    detected: u32,
    missed: u32,
    /// Non-linearizable histories with an unknown outcome.
    detected_unknown: u32,
    missed_unknown: u32,
}

fn compare_with_brute_force(
    cases: impl Strategy<Value = Drafts>,
    checker: impl Fn(&[Operation], &Start) -> Result<bool, String>,
) -> Tally {
    let tally = RefCell::new(Tally::default());
    let run = TestRunner::new(config(CASES)).run(&cases, |drafts| {
        let (history, store) = drafts.history();
        let start = store.start();
        let is_linearizable = is_explained(&history, &store, |actual, expected| actual == expected);
        let is_violation =
            checker(&history, &start).map_err(|what| TestCaseError::fail(what + &print(&history, &start)))?;
        if is_linearizable && is_violation {
            return Err(TestCaseError::fail(format!("false alarm: {}", print(&history, &start))));
        }
        let is_known = history.iter().all(|operation| operation.returned.is_some());
        let mut tally = tally.borrow_mut();
        let count = match (is_linearizable, is_violation, is_known) {
            (true, ..) => &mut tally.linearizable,
            (_, true, true) => &mut tally.detected,
            (_, false, true) => &mut tally.missed,
            (_, true, false) => &mut tally.detected_unknown,
            (_, false, false) => &mut tally.missed_unknown,
        };
        *count += 1;
        Ok(())
    });
    if let Err(failure) = run {
        panic!("{failure}");
    }
    tally.into_inner()
}

/// On a single key, the value check agrees exactly with a brute-force search over all orders.
#[test]
fn the_values_of_a_key_are_judged_exactly() {
    let tally = compare_with_brute_force(drafts(false), |history, start| {
        let is_linearizable = is_explained(history, &Store::from(start), values_fit);
        match check_values(history, start, STEPS_MAX) {
            Verdict::NoViolation { .. } if !is_linearizable => {
                Err("the value check missed a violation: ".to_string())
            }
            Verdict::Violation(violation) if is_linearizable => {
                Err(format!("false alarm of the value check: {violation}"))
            }
            verdict => Ok(is_violation(&verdict)),
        }
    });
    println!("values of one key: {tally:?}");
}

/// With transactions on two keys, the revision check raises no false alarm. The test counts the violations that it
/// misses.
#[test]
#[ignore = "gate"]
fn revisions_are_judged_exactly_if_every_outcome_is_known() {
    let tally =
        compare_with_brute_force(drafts(true), |history, start| Ok(check_revisions(history, start).is_err()));
    println!("revisions of two keys: {tally:?}");
    assert_eq!(tally.missed, 0, "no violation is missed if every outcome is known");
}

#[test]
#[ignore = "gate"]
fn both_checks_convict_nearly_all_that_is_wrong() {
    for several_keys in [false, true] {
        let tally = compare_with_brute_force(drafts(several_keys), |history, start| {
            Ok(is_violation(&check(history, start, STEPS_MAX)))
        });
        println!("both checks, several keys {several_keys}: {tally:?}");
        assert_eq!(tally.missed, 0, "no violation is missed if every outcome is known");
        // The measured detection rate is 97%. These cases are deliberately hard: they have few operations, and many
        // outcomes are unknown.
        assert!(tally.detected_unknown >= 19 * tally.missed_unknown, "{tally:?}");
    }
}
