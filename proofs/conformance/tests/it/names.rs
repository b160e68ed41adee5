//! Checks that the core, the models and the specification use the same invariant names.

use std::collections::BTreeSet;

use dkv::raft::Invariant;
use dkv_conformance::selection::{EXHAUSTIVE, WALKS};
use dkv_models::configurations;
use dkv_models::properties::{ANSWERS_ARE_TRUE, CONVERGENCE, NO_PANIC, STEPWISE};

use crate::spec;

/// The invariants that the `protocol` theory does not cover.
const NOT_PROVED: [&str; 4] = ["leader_stability", "healed_replicas_converge", "exactly_once", "limits_hold"];
/// The properties of the models that concern the code or its clients, and are not protocol invariants.
const NO_INVARIANTS: [&str; 2] = [NO_PANIC, ANSWERS_ARE_TRUE];

#[test]
fn invariants_have_one_name_in_the_core_the_models_and_the_spec() {
    let core: BTreeSet<&str> = Invariant::ALL.iter().map(|invariant| invariant.name()).collect();
    let checked: BTreeSet<&str> = STEPWISE.into_iter().chain([CONVERGENCE]).collect();
    let spec = spec();
    let formulas = spec.invariants.iter().chain(&spec.theorems).map(|formula| formula.name.as_str());
    let proved: BTreeSet<&str> =
        formulas.chain(spec.steps.iter().map(|step| step.property.name.as_str())).collect();
    assert_eq!(checked.difference(&core).copied().collect::<BTreeSet<_>>(), BTreeSet::from(NO_INVARIANTS));
    assert_eq!(core.difference(&checked).next(), None, "the models check every invariant");
    assert_eq!(core.difference(&proved).copied().collect::<BTreeSet<_>>(), BTreeSet::from(NOT_PROVED));
}

#[test]
fn the_models_define_every_selected_configuration() {
    for name in EXHAUSTIVE.iter().map(|(name, _)| *name).chain(WALKS.iter().copied()) {
        assert!(configurations::named(name).is_some(), "the models have no {name}");
    }
}
