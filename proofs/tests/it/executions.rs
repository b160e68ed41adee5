//! Checks the executions of mutants against their scenarios in `proofs/executions`.
//!
//! The tests of the models play these scenarios with and without the bug.
//! `UPDATE_GOLDENS=1 cargo test -p dkv-proofs executions` regenerates them.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::AtomicBool;

use dkv_proofs::Theory;
use dkv_proofs::executions::{Execution, read};
use dkv_proofs::mutants::MutantList;

use crate::{parallel_map, solver, spec_of};

fn list() -> Vec<Execution> {
    read(&dkv_proofs::executions_file()).expect("the list is well formed")
}

#[test]
fn executions_reach_their_violations() {
    let Some(solver) = solver() else { return };
    let spec = spec_of(Theory::Protocol);
    let list = list();
    let mutant_list =
        MutantList::read(&Theory::Protocol.mutants_file(), &spec).expect("the list is well formed");
    let stop = AtomicBool::new(false);
    let updates = std::env::var_os("UPDATE_GOLDENS").is_some();
    for (execution, found) in
        parallel_map(&list, |execution| (execution, execution.find(&spec, &mutant_list, &solver, &stop)))
    {
        let found = found.unwrap_or_else(|error| panic!("{}: {error}", execution.mutant));
        assert!(found.text.contains(&format!("breaks {}", execution.breaks)), "{}", found.text);
        let path = dkv_proofs::scenarios_folder().join(&execution.bug).with_extension("scn");
        if updates {
            fs::write(&path, &found.scenario).expect("the scenario can be written");
        }
        let kept = fs::read_to_string(&path).unwrap_or_default();
        assert_eq!(found.scenario, kept, "{}: the saved scenario differs", execution.mutant);
    }
}

/// Without the mutant, the same steps violate nothing.
#[test]
fn no_execution_violates_the_unmodified_protocol() {
    let Some(solver) = solver() else { return };
    let spec = spec_of(Theory::Protocol);
    let list = list();
    let stop = AtomicBool::new(false);
    for (execution, found) in
        parallel_map(&list, |execution| (execution, execution.find_with(&spec, &solver, &stop)))
    {
        let error = found.map(|found| found.text).expect_err(&execution.mutant);
        assert_eq!(error, "no model exists in this finite instance", "{}", execution.mutant);
    }
}

#[test]
fn there_is_a_scenario_of_each_execution_and_no_other() {
    let bugs: BTreeSet<String> = list().iter().map(|execution| format!("{}.scn", execution.bug)).collect();
    let folder = fs::read_dir(dkv_proofs::scenarios_folder()).expect("the folder exists");
    let kept: BTreeSet<String> = folder
        .map(|file| file.expect("the folder can be read").file_name().to_string_lossy().into_owned())
        .collect();
    assert_eq!(kept, bugs);
    assert!(bugs.len() >= 4, "{bugs:?}");
}
