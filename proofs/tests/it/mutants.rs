//! Checks that every mutant has a counterexample and every action has a witness.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use dkv_proofs::Theory;
use dkv_proofs::mutants::{MutantList, witness};
use dkv_proofs::solver::Solver;

use crate::{parallel_map, solver, spec_of};

fn read_list(theory: Theory) -> MutantList {
    MutantList::read(&theory.mutants_file(), &spec_of(theory)).expect("the list is well formed")
}

#[test]
#[ignore = "gate"]
fn every_mutant_has_a_counterexample() {
    let Some(solver) = solver() else { return };
    Theory::ALL.into_iter().for_each(|theory| assert_counterexamples(theory, &solver));
}

fn assert_counterexamples(theory: Theory, solver: &Solver) {
    let spec = spec_of(theory);
    let mutant_list = read_list(theory);
    let stop = AtomicBool::new(false);
    let results = parallel_map(&mutant_list.mutants, |mutant| {
        (mutant, mutant.find_counterexample(&spec, &mutant_list, solver, &stop))
    });
    for (mutant, result) in results {
        let found = result.unwrap_or_else(|error| panic!("{} has no counterexample: {error}", mutant.name));
        assert!(found.starts_with(&format!("  {}:", mutant.action)), "{found}");
        assert!(found.contains(&format!("breaks {}", mutant.breaks)), "{found}");
        println!("{}\n{found}", mutant.name);
    }
}

#[test]
fn every_action_but_step_down_has_a_mutant() {
    let counts = Theory::ALL.map(|theory| read_list(theory).mutants.len());
    assert!(counts.iter().sum::<usize>() >= 40, "{counts:?} mutants");
    // `step_down` has no guard, and only makes a leader or candidate a follower.
    assert_eq!(actions_without_mutants(Theory::Protocol), ["step_down"]);
    assert_eq!(actions_without_mutants(Theory::Membership), ["step_down"]);
    assert_eq!(actions_without_mutants(Theory::Sessions), [""; 0]);
}

fn actions_without_mutants(theory: Theory) -> Vec<String> {
    let spec = spec_of(theory);
    let mutant_list = read_list(theory);
    let changed: BTreeSet<&str> = mutant_list.mutants.iter().map(|mutant| mutant.action.as_str()).collect();
    let names = spec.actions.iter().map(|action| action.name.clone());
    names.filter(|name| !changed.contains(name.as_str())).collect()
}

/// A broken search that always finds a counterexample would pass the test of the mutants.
#[test]
#[ignore = "gate"]
fn unmodified_actions_have_no_counterexample() {
    let Some(solver) = solver() else { return };
    Theory::ALL.into_iter().for_each(|theory| assert_no_counterexamples(theory, &solver));
}

fn assert_no_counterexamples(theory: Theory, solver: &Solver) {
    let spec = spec_of(theory);
    let mut mutant_list = read_list(theory);
    mutant_list.mutants.iter_mut().for_each(dkv_proofs::mutants::Mutant::undo);
    let stop = AtomicBool::new(false);
    let some: Vec<_> = mutant_list.mutants.iter().step_by(6).collect();
    for (mutant, result) in
        parallel_map(&some, |mutant| (mutant, mutant.find_counterexample(&spec, &mutant_list, solver, &stop)))
    {
        let error = result.expect_err("an unmodified action has no counterexample");
        assert_eq!(error, "no model exists in this finite instance", "{}", mutant.name);
    }
}

#[test]
#[ignore = "gate"]
fn every_action_has_a_witness() {
    let Some(solver) = solver() else {
        return;
    };
    Theory::ALL.into_iter().for_each(|theory| assert_witnesses(theory, &solver));
}

fn assert_witnesses(theory: Theory, solver: &Solver) {
    let spec = spec_of(theory);
    let mutant_list = read_list(theory);
    assert!(mutant_list.witness.is_some(), "the list has a witness formula");
    let stop = AtomicBool::new(false);
    let results =
        parallel_map(&spec.actions, |action| (action, witness(&spec, action, &mutant_list, solver, &stop)));
    for (action, result) in results {
        let found = result.unwrap_or_else(|error| panic!("{} has no witness: {error}", action.name));
        assert!(found.starts_with(&format!("  {}:", action.name)), "{found}");
    }
}
