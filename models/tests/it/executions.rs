//! Replays the proof's counterexamples on the cluster. Each violates its invariant with its bug, and nothing
//! without it.
//!
//! `cargo prove executions` finds them, and the tests of `dkv-proofs` check the saved files.

use std::fs;
use std::path::Path;

use dkv::cluster::scenario::Scenario;
use dkv_models::bug_search;
use dkv_models::bugs::{Bug, with_bug};

#[test]
fn executions_of_the_proof_break_the_same_promise_in_the_cluster() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proofs/executions");
    let mut count = 0;
    for file in fs::read_dir(folder).expect("the folder exists") {
        let path = file.expect("it can be read").path();
        let name = path.file_stem().and_then(|stem| stem.to_str()).expect("names are text");
        let bug = Bug::from_name(name).unwrap_or_else(|| panic!("{} is named after no bug", path.display()));
        let text = fs::read_to_string(&path).expect("it can be read");
        let scenario = |text: &str| Scenario::parse(text).unwrap_or_else(|error| panic!("{bug}: {error}"));
        assert_eq!(scenario(&text).run(false).failure, None, "{bug}: it fails without the bug");
        // With the bug, each line up to the violation must have an effect, so the scenario runs in strict mode.
        let strict = scenario(&text.replace(" strict=off", ""));
        let report = with_bug(Some(bug), || bug_search::play(&strict, false));
        let failure = report.failure.unwrap_or_else(|| panic!("{bug} breaks nothing"));
        let violates = format!("this violates {},", failure.expected);
        assert!(strict.intent().contains(&violates), "{}: {failure}", strict.intent());
        count += 1;
    }
    assert!(count >= 4, "{count} executions");
}
