//! The models of linked clusters, of authorization and of a takeover find every injected bug. CI exhausts the
//! scenarios of the first two with `cargo model geo` and `cargo model auth`.

macro_rules! tests {
    ($module:ident, $bug:ident) => {
        mod $module {
            use dkv_models::search::progress::Watch;
            use dkv_models::$module::bugs::$bug;

            #[test]
            fn every_bug_is_found() {
                for bug in $bug::ALL {
                    assert!(bug.find(&Watch::default()).is_some(), "{}", bug.name());
                }
            }

            #[test]
            fn every_rule_is_replaced() {
                let rules = include_str!(concat!("../../../src/core/", stringify!($module), "/rules.rs"));
                let injected = include_str!(concat!("../../src/", stringify!($module), "/bugs.rs"));
                let signatures = rules.lines().filter(|line| line.starts_with("    fn "));
                let names = signatures.filter_map(|signature| signature.split_inclusive('(').next());
                let (replaced, missing): (Vec<_>, Vec<_>) = names.partition(|name| injected.contains(name));
                assert!(!replaced.is_empty() && missing.is_empty(), "no bug replaces {missing:?}");
            }
        }
    };
}

tests!(auth, AuthBug);
tests!(geo, GeoBug);
tests!(takeover, TakeoverBug);

#[test]
fn every_scenario_of_a_takeover_holds() {
    for scenario in dkv_models::takeover::SCENARIOS.iter().filter(|scenario| !scenario.is_deep) {
        let report = scenario.check(None, &Default::default());
        assert_eq!(report.status(), 0, "{}", report.line());
    }
}
