//! Checks that every mutant has a counterexample and every action has a witness.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use dkv_proofs::Theory;
use dkv_proofs::solver::Solver;
use dkv_proofs::teeth::{Teeth, witness};

use crate::{on_all, solver, spec_of};

fn teeth(theory: Theory) -> Teeth {
    Teeth::read(&theory.teeth_file(), &spec_of(theory)).expect("the list is well formed")
}

#[test]
#[ignore = "slow"]
fn every_mutant_is_refused_with_a_counterexample() {
    let Some(solver) = solver() else { return };
    Theory::ALL.into_iter().for_each(|theory| assert_refused(theory, &solver));
}

fn assert_refused(theory: Theory, solver: &Solver) {
    let spec = spec_of(theory);
    let teeth = teeth(theory);
    let stop = AtomicBool::new(false);
    let results = on_all(&teeth.mutants, |mutant| (mutant, mutant.refute(&spec, &teeth, solver, &stop)));
    for (mutant, result) in results {
        let found = result.unwrap_or_else(|error| panic!("{} is not refused: {error}", mutant.name));
        assert!(found.starts_with(&format!("  {}:", mutant.action)), "{found}");
        assert!(found.contains(&format!("breaks {}", mutant.breaks)), "{found}");
        println!("{}\n{found}", mutant.name);
    }
}

#[test]
fn there_are_mutants_of_every_action_that_decides_something() {
    let counts = Theory::ALL.map(|theory| teeth(theory).mutants.len());
    assert!(counts.iter().sum::<usize>() >= 40, "{counts:?} mutants");
    // `step_down` has no guard, and only makes a leader or candidate a follower.
    assert_eq!(untouched(Theory::Protocol), ["step_down"]);
    assert_eq!(untouched(Theory::Membership), ["step_down"]);
    assert_eq!(untouched(Theory::Sessions), [""; 0]);
}

fn untouched(theory: Theory) -> Vec<String> {
    let spec = spec_of(theory);
    let teeth = teeth(theory);
    let changed: BTreeSet<&str> = teeth.mutants.iter().map(|mutant| mutant.action.as_str()).collect();
    let names = spec.actions.iter().map(|action| action.name.clone());
    names.filter(|name| !changed.contains(name.as_str())).collect()
}

/// A broken search that always finds a counterexample would pass the test of the mutants.
#[test]
#[ignore = "slow"]
fn what_is_not_changed_is_not_refused() {
    let Some(solver) = solver() else { return };
    Theory::ALL.into_iter().for_each(|theory| assert_unchanged_stands(theory, &solver));
}

fn assert_unchanged_stands(theory: Theory, solver: &Solver) {
    let spec = spec_of(theory);
    let mut teeth = teeth(theory);
    teeth.mutants.iter_mut().for_each(dkv_proofs::teeth::Mutant::undo);
    let stop = AtomicBool::new(false);
    let some: Vec<_> = teeth.mutants.iter().step_by(6).collect();
    for result in on_all(&some, |mutant| (mutant, mutant.refute(&spec, &teeth, solver, &stop))) {
        let (mutant, result) = result;
        let error = result.expect_err("nothing is changed");
        assert_eq!(error, "no model exists in this finite instance", "{}", mutant.name);
    }
}

#[test]
#[ignore = "slow"]
fn every_action_can_happen_with_two_elected_leaders_and_a_commit() {
    let Some(solver) = solver() else {
        return;
    };
    Theory::ALL.into_iter().for_each(|theory| assert_possible(theory, &solver));
}

fn assert_possible(theory: Theory, solver: &Solver) {
    let spec = spec_of(theory);
    let teeth = teeth(theory);
    assert!(teeth.witness.is_some(), "the list says what is asked of a witness");
    let stop = AtomicBool::new(false);
    let results = on_all(&spec.actions, |action| (action, witness(&spec, action, &teeth, solver, &stop)));
    for (action, result) in results {
        let found = result.unwrap_or_else(|error| panic!("{} never happens: {error}", action.name));
        assert!(found.starts_with(&format!("  {}:", action.name)), "{found}");
    }
}
