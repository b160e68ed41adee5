//! The saved counterexample of every injected bug still fails with the bug, and passes without it.
//!
//! `cargo model bugs --save models/traces` regenerates them.

use std::collections::BTreeMap;
use std::fs;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use dkv::cluster::Shipped;
use dkv::cluster::scenario::Scenario;
use dkv_models::bug_search::{self, Verdict, table};
use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::checker::trace::{End, Trace};
use dkv_models::explorer::TRACES;
use dkv_models::explorer::walkthrough;
use dkv_models::properties::{NO_PANIC, STEPWISE};
use serde_json::Value;

/// The saved counterexample of each bug.
fn counterexamples() -> BTreeMap<Bug, PathBuf> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(Path::new(TRACES)).expect("the folder exists") {
        let path = entry.expect("it can be read").path();
        let name = path.file_stem().and_then(|stem| stem.to_str()).expect("names are text");
        let bug = Bug::from_name(name).unwrap_or_else(|| panic!("{} is named after no bug", path.display()));
        let other = files.insert(bug, path);
        assert_eq!(other, None, "two files of one bug");
    }
    files
}

#[test]
fn every_bug_that_breaks_a_promise_was_found() {
    let found: Vec<Bug> = counterexamples().into_keys().collect();
    let mut wanted = bug_search::detectable_bugs();
    wanted.sort();
    assert_eq!(found, wanted);
    assert!(found.len() >= 45, "{} bugs", found.len());
}

#[test]
fn of_a_bug_that_was_not_tried_nothing_is_said() {
    let bugs = [Bug::VotesTwice, Bug::VoteErased];
    let verdicts =
        bug_search::search_all(&bugs, NonZeroUsize::MIN, || true, |bug, _| panic!("{bug} was not tried"));
    assert!(verdicts.iter().all(|(_, verdict)| matches!(verdict, Verdict::Unknown)), "{verdicts:?}");
    let object = table::json(&verdicts, 0.0);
    assert_eq!((&object["truncated"], &object["bugs"][1]["found"]), (&Value::Bool(true), &Value::Null));
    let summary = table::summary(&verdicts, 0.0);
    assert!(summary.starts_with("0 of 0 bugs found") && summary.contains("2 more"), "{summary}");
}

#[test]
fn every_path_leads_to_its_violation() {
    let mut count = 0;
    for (bug, path) in counterexamples() {
        if path.extension().is_none_or(|extension| extension != "trace") {
            continue;
        }
        count += 1;
        let text = fs::read_to_string(&path).expect("it can be read");
        let trace: Trace = text.parse().unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert_eq!(trace.bug, Some(bug));
        assert_eq!(trace.to_string(), text, "{bug}: the trace prints as its file");
        let playback = with_bug(Some(bug), || trace.play::<Injected>());
        let explanation = with_bug(Some(bug), || walkthrough::describe(&trace, &playback, false));
        assert!(explanation.contains("\ncommitted: "), "{bug}: a state is shown: {explanation}");
        let is_later = playback.states.last().is_some_and(|state| state.violated.is_none());
        assert_eq!(
            explanation.contains("after healing, with no further faults"),
            is_later,
            "{bug}: the text says when the violation occurs: {explanation}"
        );
        match playback.end {
            End::Broken(broken) => assert_eq!(broken.property, trace.property, "{bug}: {broken}"),
            end => panic!("{bug} does not show any more: {end:?} after {} steps", playback.choices.len()),
        }
        // Without the bug the same actions break nothing, as far as they are possible.
        let shipped = trace.play::<Shipped>();
        assert!(!matches!(shipped.end, End::Broken(_)), "{bug}: {:?} without the bug", shipped.end);
    }
    assert!(count > 0, "there are paths");
}

#[test]
fn every_scenario_shows_its_bug() {
    let mut count = 0;
    for (bug, path) in counterexamples() {
        if path.extension().is_none_or(|extension| extension != "scn") {
            continue;
        }
        let text = fs::read_to_string(&path).expect("it can be read");
        count += 1;
        let scenario = Scenario::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let run = || with_bug(Some(bug), || bug_search::play(&scenario, false));
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(report) => {
                let failure = report.failure.unwrap_or_else(|| panic!("{bug} does not show any more"));
                let kept = text.split([' ', ':']).skip_while(|word| *word != "violates").nth(1);
                // A scenario may also end with an expectation, whose name is not that of a property.
                let is_property = STEPWISE.contains(&failure.expected.as_str());
                assert!(!is_property || kept == Some(&failure.expected), "{bug}: {failure}");
            }
            Err(_) => {
                assert!(text.contains(NO_PANIC), "{bug}: it panics, but the file names another failure")
            }
        }
        let shipped = scenario.run(false);
        assert_eq!(shipped.failure, None, "{bug}: it fails without the bug");
    }
    assert!(count > 0, "there are scenarios");
}
