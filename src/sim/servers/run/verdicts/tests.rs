//! Shows that runs reach the checks of the verdict, and that those checks can fail.

use alloc::vec::Vec;

use super::{Filter, HIDDEN_CAUSES};
use crate::core::health::{Calls, Log};
use crate::core::host::Shipped;
use crate::core::machine::ReferenceEngine;
use crate::sim::servers::run::drills;
use crate::sim::servers::{Features, Plan, Property, Report, Run, Situation};

/// The report of an outage in a new cluster whose monitors get their observations through these filters.
fn outage(seed: u64, filters: &[Filter]) -> Report {
    let plan = Plan { features: Features::default(), ..Plan::of_seed(seed) };
    let mut run = Run::<_, Shipped>::of_plan(plan, ReferenceEngine::default());
    let group = run.groups.start(0);
    group.verdicts.filters = filters.to_vec();
    group.end_faults(seed);
    drills::run_outage(group, seed);
    run.report()
}

fn first_violation(filters: &[Filter]) -> Option<Property> {
    (0..20).find_map(|seed| outage(seed, filters).violation).map(|violation| violation.property)
}

#[test]
fn the_symptoms_alone_show_an_outage_and_its_end() {
    let mut unseen = Vec::from([Situation::HiddenCauseNoticed, Situation::VerdictRecovered]);
    for seed in 0..6 {
        let report = outage(seed, &HIDDEN_CAUSES);
        assert_eq!(report.violation, None, "seed {seed}");
        unseen.retain(|situation| !report.situations.contains_key(situation));
    }
    assert_eq!(unseen, []);
}

#[test]
fn a_member_that_sees_neither_causes_nor_symptoms_is_caught() {
    let hide_symptoms: Filter = |observations| {
        observations.writes = Calls::default();
        observations.reads = Calls::default();
        observations.log = Log::default();
    };
    let filters = [&HIDDEN_CAUSES[..], &[hide_symptoms]].concat();
    assert_eq!(first_violation(&filters), Some(Property::OutageShows));
}

#[test]
fn a_symptom_that_does_not_end_is_caught() {
    // A call that has failed stays among those in progress.
    let leak_call: Filter = |observations| {
        if observations.writes.failed > 0 {
            observations.writes.oldest_wait = core::time::Duration::from_secs(5);
        }
    };
    assert_eq!(first_violation(&[leak_call]), Some(Property::VerdictRecovers));
}

#[test]
fn a_cause_that_does_not_end_is_caught() {
    let keep_cause: Filter = |observations| observations.is_disk_full |= observations.writes.failed > 0;
    assert_eq!(first_violation(&[keep_cause]), Some(Property::VerdictRecovers));
}
