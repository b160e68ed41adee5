//! Proves every condition of the three theories.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use dkv_proofs::Theory;
use dkv_proofs::conditions::{Goal, condition, goals};
use dkv_proofs::fragment::{edges, order};
use dkv_proofs::hints::Hints;
use dkv_proofs::prove::{Settings, prove};
use dkv_proofs::solver::Solver;
use dkv_proofs::spec::Spec;

use crate::{solver, spec_of, threads};

/// CI takes the seed from the commit, like the other random tests.
fn seed() -> u32 {
    let seed = std::env::var("PROPTEST_RNG_SEED").ok().and_then(|seed| seed.parse::<u64>().ok());
    u32::try_from(seed.unwrap_or(0) % 1_000_000).expect("below a million")
}

/// The conditions that need any two quorums to intersect, which membership changes do not guarantee.
const NEEDS_INTERSECTION: [&str; 3] = [
    "become_leader lemma log_not_replaced",
    "become_leader lemma winner_covers_choosable",
    "become_leader elected_by_quorum",
];

/// A condition that holds without the axiom also holds with it, so each is proved only once.
#[test]
fn the_protocol_is_proved_and_only_become_leader_needs_intersecting_quorums() {
    let Some(solver) = solver() else { return };
    let whole = spec_of(Theory::Protocol);
    let mut without = spec_of(Theory::Protocol);
    assert!(without.remove_axiom("quorums_intersect") && !without.remove_axiom("quorums_intersect"));
    let needs_it = |goal: &Goal| NEEDS_INTERSECTION.contains(&goal.to_string().as_str());
    let settings = settings(solver, Theory::Protocol);
    let mut proved = all_proved(&without, &settings, |goal| !needs_it(goal));
    proved.extend(all_proved(&whole, &settings, needs_it));
    let (all, _) = goals(&whole);
    assert_eq!(sorts_of(&whole, &all), ["Read", "Term", "Index", "Quorum", "Node", "Write", "Value"]);
    assert_eq!(proved, all.into_iter().collect(), "every condition was proved");
}

#[test]
#[ignore = "gate"]
fn the_protocol_is_proved_while_members_change() {
    assert_proved(Theory::Membership, &["Configuration", "Read", "Term", "Index", "Quorum", "Node"]);
}

#[test]
fn sessions_are_proved() {
    assert_proved(Theory::Sessions, &["Client", "Store", "Index", "Number"]);
}

fn settings(solver: Solver, theory: Theory) -> Settings {
    let hints = Hints::read(&theory.hints_file()).expect("the hints are well formed");
    Settings { solver, seed: seed(), threads: threads(), hints, record: false }
}

/// Asserts that all `wanted` goals are proved, and returns them.
fn all_proved(spec: &Spec, settings: &Settings, wanted: impl Fn(&Goal) -> bool) -> BTreeSet<Goal> {
    let report = prove(spec, settings, wanted, |_, _, _| {}, &AtomicBool::new(false));
    let failures: Vec<String> = report
        .failures()
        .map(|outcome| format!("{}: {}", outcome.goal, outcome.verdict.describe()))
        .collect();
    assert!(failures.is_empty(), "not proved with seed {}:\n{}", settings.seed, failures.join("\n"));
    assert_eq!(
        (report.status(), report.outcomes.len()),
        (0, report.conditions),
        "every condition was attempted"
    );
    report.outcomes.into_iter().map(|outcome| outcome.goal).collect()
}

fn assert_proved(theory: Theory, sorts: &[&str]) {
    let Some(solver) = solver() else { return };
    let spec = spec_of(theory);
    let (all, _) = goals(&spec);
    assert_eq!(all_proved(&spec, &settings(solver, theory), |_| true), all.iter().cloned().collect());
    assert_eq!(sorts_of(&spec, &all), sorts);
}

/// The stratification of the sorts, which shows that the conditions are decidable.
fn sorts_of(spec: &Spec, all: &[Goal]) -> Vec<String> {
    let edges = all.iter().flat_map(|goal| edges(spec, &condition(spec, goal, None))).collect();
    order(&edges).expect("the conditions are in the decidable fragment")
}

#[test]
fn every_action_and_formula_is_in_a_condition_or_holds_by_frame() {
    Theory::ALL.into_iter().for_each(assert_complete);
}

fn assert_complete(theory: Theory) {
    let spec = spec_of(theory);
    let (goals, frames) = goals(&spec);
    let lemmas: usize = spec.actions.iter().map(|action| action.lemmas.len()).sum();
    let excepted: usize = spec.steps.iter().map(|step| step.except.len()).sum();
    let expected = spec.invariants.len() * (spec.actions.len() + 1) + spec.steps.len() * spec.actions.len()
        - excepted
        + lemmas
        + spec.theorems.len();
    assert_eq!(goals.len() + frames.len(), expected);
    let distinct: BTreeSet<String> = goals.iter().map(ToString::to_string).collect();
    assert_eq!(distinct.len(), goals.len(), "conditions have distinct names");
}

#[test]
fn hints_name_what_exists() {
    Theory::ALL.into_iter().for_each(assert_hints_exist);
}

fn assert_hints_exist(theory: Theory) {
    let spec = spec_of(theory);
    let goals: BTreeSet<String> = goals(&spec).0.iter().map(ToString::to_string).collect();
    let formulas = spec.invariants.iter().chain(&spec.theorems);
    let mut known: BTreeSet<&str> = formulas.map(|formula| formula.name.as_str()).collect();
    known.extend(spec.steps.iter().map(|step| step.property.name.as_str()));
    known.extend(spec.actions.iter().flat_map(|action| &action.lemmas).map(|lemma| lemma.name.as_str()));
    let hints = Hints::read(&theory.hints_file()).expect("the hints are well formed");
    for (goal, names) in hints.iter() {
        assert!(goals.contains(goal), "`cargo prove --record`: there is no condition {goal:?} any more");
        let gone: Vec<&String> = names.iter().filter(|name| !known.contains(name.as_str())).collect();
        assert!(gone.is_empty(), "`cargo prove --record`: {goal} has hints that no longer exist: {gone:?}");
    }
}
