//! Checks that the specification names the core's real invariants, functions and rules.
//!
//! `cargo conform` checks that the steps match too.

use std::collections::BTreeSet;
use std::path::PathBuf;

use dkv::raft::invariants::Invariant;
use dkv_proofs::Theory;
use dkv_proofs::mutants::MutantList;

use crate::spec_of;

/// The invariants of the core that the specification does not cover.
const NOT_PROVED: [&str; 3] = ["leader_stability", "healed_replicas_converge", "limits_hold"];

/// The handlers of the core that have no action, each with the reason or with the cited function that it calls.
const WITHOUT_ACTION: [(&str, &str); 16] = [
    ("handle_message", "only dispatches"),
    ("handle_timeout", "only dispatches"),
    ("handle_stale", "replies with the term and changes nothing"),
    ("handle_applied", "records the applied index"),
    ("handle_propose", "append_own"),
    ("handle_vote", "lead_if_elected"),
    ("handle_append_accepted", "advance_commit"),
    ("handle_heartbeat_timeout", "heartbeat_where"),
    ("handle_election_timeout", "chooses when to campaign"),
    ("handle_pre_vote", "chooses when others campaign"),
    ("handle_pre_vote_response", "chooses when to campaign"),
    ("handle_transfer", "chooses when another campaigns"),
    ("handle_append_refused", "chooses what to send next"),
    ("handle_chunk_response", "chooses what to send next"),
    ("handle_snapshot_rejected", "requests the snapshot again"),
    ("handle_read_response", "forwards a confirmed read index"),
];
fn source(theory: Theory, module: &str) -> String {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../src/core").join(theory.code());
    let path = folder.join(format!("{module}.rs"));
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn defines(source: &str, function: &str) -> bool {
    let name = format!("fn {function}");
    source.match_indices(&name).any(|(at, _)| source[at + name.len()..].starts_with(['(', '<']))
}

#[test]
fn the_invariants_of_the_core_are_proved_under_their_names() {
    let specs = Theory::ALL.map(spec_of);
    let formulas = specs.iter().flat_map(|spec| spec.invariants.iter().chain(&spec.theorems));
    let steps = specs.iter().flat_map(|spec| &spec.steps).map(|step| &step.property);
    let proved: BTreeSet<&str> = formulas.chain(steps).map(|formula| formula.name.as_str()).collect();
    let missing: Vec<&str> = Invariant::ALL
        .iter()
        .map(|invariant| invariant.name())
        .filter(|name| !proved.contains(name))
        .collect();
    assert_eq!(missing, NOT_PROVED);
}

#[test]
fn every_action_cites_the_publications_and_functions_of_the_core() {
    for (theory, action) in Theory::ALL
        .into_iter()
        .flat_map(|theory| spec_of(theory).actions.into_iter().map(move |action| (theory, action)))
    {
        assert!(!action.paper.is_empty(), "{} cites no section", action.name);
        assert!(!action.core.is_empty(), "{} cites no function", action.name);
        for place in &action.core {
            let (module, function) = place.split_once("::").expect("a module and a function");
            assert!(
                defines(&source(theory, module), function),
                "{}: there is no {place} in the code",
                action.name
            );
        }
    }
}

/// The converse of the previous test: the specification overlooks no handler.
#[test]
fn every_handler_of_the_core_has_an_action_or_is_exempt() {
    let actions = [Theory::Protocol, Theory::Membership].map(spec_of).map(|spec| spec.actions).concat();
    let cited: BTreeSet<&str> = (actions.iter().flat_map(|action| &action.core))
        .filter_map(|place| place.split_once("::").map(|(_, function)| function))
        .collect();
    let modules = ["mod", "election", "follower", "membership", "read", "replication", "snapshot"];
    let text: String =
        modules.iter().map(|module| source(Theory::Protocol, &format!("node/{module}"))).collect();
    let named = |(at, _)| text[at + 3..].split(['(', '<']).next();
    let handlers: BTreeSet<&str> = text.match_indices("fn handle_").filter_map(named).collect();
    let exempt: BTreeSet<&str> = WITHOUT_ACTION.iter().map(|(handler, _)| *handler).collect();
    let forgotten: Vec<&&str> = handlers.difference(&cited).filter(|name| !exempt.contains(*name)).collect();
    assert!(forgotten.is_empty(), "no action cites {forgotten:?}");
    let idle: Vec<&&str> =
        exempt.iter().filter(|name| cited.contains(*name) || !handlers.contains(*name)).collect();
    assert!(idle.is_empty(), "{idle:?} should not be in WITHOUT_ACTION");
}

#[test]
fn mutants_name_rules_of_the_core() {
    let mut count = 0;
    for theory in Theory::ALL {
        let mutant_list =
            MutantList::read(&theory.mutants_file(), &spec_of(theory)).expect("the list is well formed");
        let rules = source(theory, "rules");
        let named: BTreeSet<&String> = mutant_list.mutants.iter().flat_map(|mutant| &mutant.rules).collect();
        for rule in &named {
            assert!(defines(&rules, rule), "there is no rule {rule}");
        }
        count += named.len();
    }
    assert!(count >= 20, "only {count} rules have a mutant");
}
