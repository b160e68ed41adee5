//! Runs the exhaustive tests of the decisions beside the host.

use dkv_models::policy::CHECKS;

#[test]
fn every_decision_holds_in_all_its_cases() {
    for check in CHECKS {
        let count = (check.run)().unwrap_or_else(|violation| panic!("{}: {violation}", check.name));
        assert_eq!(count, check.pinned, "{} has another number of cases", check.name);
    }
}
