//! Checks that every test is in a tier, and that the scripts and the workflows leave out no step.

use std::collections::BTreeSet;
use std::fs;

use super::{files, root};

/// The attributes that take a test out of the quick tier. No test may be ignored for another reason.
const TIERS: [&str; 2] = ["#[ignore = \"gate\"]", "#[ignore = \"nightly\"]"];

fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The attributes that ignore a test, and name no tier.
fn ignores_without_tier(text: &str) -> Vec<&str> {
    let attributes = text.lines().map(str::trim).filter(|line| line.starts_with("#["));
    let ignores =
        attributes.filter(|line| line.split([' ', '[', ']', '(', ')']).any(|word| word == "ignore"));
    ignores.filter(|line| !TIERS.contains(line)).collect()
}

#[test]
fn every_ignored_test_names_its_tier() {
    for (name, text) in files(&["src", "models", "proofs", "tests"], "rs") {
        let attributes = ignores_without_tier(&text);
        assert!(attributes.is_empty(), "{name} must use one of {TIERS:?}: {attributes:?}");
    }
}

/// The steps that the body of a shell function names, directly or through one of the script's arrays.
fn steps_run_by<'a>(script: &'a str, function: &str, known: &BTreeSet<String>) -> BTreeSet<&'a str> {
    let (_, rest) = script.split_once(&format!("\n{function}() {{\n")).expect("the script has the function");
    let (body, _) = rest.split_once("\n}\n").expect("the function ends");
    let mut words = Vec::new();
    for word in body.lines().filter(|line| !line.trim().starts_with('#')).flat_map(str::split_whitespace) {
        let Some(array) = word.strip_prefix("\"${").and_then(|rest| rest.strip_suffix("[@]}\"")) else {
            words.push(word);
            continue;
        };
        let (_, rest) = script.split_once(&format!("\n{array}=(")).expect("the script has the array");
        let (elements, _) = rest.split_once(')').expect("the array ends");
        words.extend(elements.split_whitespace());
    }
    words.into_iter().filter(|word| known.contains(*word)).collect()
}

/// The names of the steps that a script defines.
fn defined_steps(script: &str) -> BTreeSet<String> {
    let functions = script.lines().filter_map(|line| line.strip_prefix("step_")?.split_once("()"));
    functions.map(|(name, _)| name.replace('_', "-")).collect()
}

#[test]
fn the_gate_runs_every_step_on_one_machine_and_in_its_jobs() {
    let script = read(".ci/run");
    let mut steps = defined_steps(&script);
    // common.sh defines this one.
    steps.insert("replay".to_owned());
    let expected = BTreeSet::from_iter(steps.iter().map(String::as_str));
    assert_eq!(steps_run_by(&script, "run_all", &steps), expected);
    assert_eq!(steps_run_by(&script, "run_job", &steps), expected);
}

#[test]
fn the_workflow_runs_every_job_of_the_gate() {
    let script = read(".ci/run");
    let cases = script.lines().filter_map(|line| line.trim().split_once(") steps "));
    let jobs = Vec::from_iter(cases.map(|(job, _)| job));
    assert!(script.contains(&format!("all_jobs='{}'", jobs.join("|"))), "{jobs:?}");
    assert!(read(".github/workflows/ci.yml").contains(&format!("job: [{}]", jobs.join(", "))), "{jobs:?}");
}

#[test]
fn the_workflow_runs_every_step_of_the_nightly() {
    let script = read(".ci/nightly");
    let workflow = read(".github/workflows/nightly.yml");
    for start in ["shardable=(", "all=(\"${shardable[@]}\" "] {
        let steps = script.lines().find_map(|line| line.strip_prefix(start)?.strip_suffix(')')).expect(start);
        assert!(workflow.contains(&format!("step: [{}]", steps.replace(' ', ", "))), "{steps}");
    }
}

#[test]
fn the_checks_can_fail_on_tiers_and_steps() {
    for attribute in ["#[ignore]", "#[ignore = \"slow\"]", "#[cfg_attr(unix, ignore = \"gate\")]"] {
        assert_eq!(ignores_without_tier(attribute), [attribute]);
    }
    assert!(ignores_without_tier(&TIERS.join("\n")).is_empty());

    let script = "step_a_b() { :; }\nstep_c() { :; }\nstep_d() { :; }\nlist=(c)\n\
                  run() {\n    # not d\n    steps a-b \"${list[@]}\"\n}\n";
    assert_eq!(steps_run_by(script, "run", &defined_steps(script)), ["a-b", "c"].into());
}
