//! A changed budget counts from the start of the run, and a budget that is never used is reported.

use std::num::NonZeroUsize;

use dkv::cluster::Shipped;
use dkv_models::checker::check::check;
use dkv_models::checker::report::Verdict;
use dkv_models::configurations::{all, named};
use dkv_models::inputs::budgets::Budget;

#[test]
fn one_more_crash_can_be_had_everywhere() {
    for configuration in all() {
        let (name, crashes) = (configuration.name, configuration.budgets.get(Budget::Crashes));
        let one_more = configuration.with(Budget::Crashes, 1).unwrap_or_else(|error| panic!("{error}"));
        let changed = one_more.changed();
        if one_more.budgets.get(Budget::Crashes) == crashes {
            assert_eq!(changed, [], "{name} has one as it is");
        } else {
            assert_eq!(changed, [(Budget::Crashes, 1)], "{name}");
        }
    }
}

#[test]
fn what_happened_before_a_run_is_not_taken_from_its_bounds() {
    let world = named("quick-symmetry").expect("a configuration");
    let crashes_before = 3;
    let none = world.clone().with(Budget::Crashes, 0).expect("there is room");
    assert_eq!(none.budgets.get(Budget::Crashes), crashes_before);
    let report = check::<Shipped>(&none.with(Budget::Elections, 1).expect("there is room"), None);
    assert_eq!(report.verdict, Verdict::Holds, "{}", report.line());
    assert!(report.actions.contains(&("crash", 0)) && report.distinct_states > 1, "{}", report.line());
}

#[test]
fn a_bound_on_what_is_never_possible_is_named() {
    let with = |budget, number| {
        let world = named("quick").and_then(|world| world.with(budget, number).ok());
        check::<Shipped>(&world.expect("there is room"), NonZeroUsize::new(20_000))
    };
    assert_eq!(with(Budget::Retries, 1).unspent, ["retries"]);
    assert_eq!(with(Budget::Changes, 1).unspent, ["changes"]);
    assert_eq!(with(Budget::Crashes, 1).unspent, [""; 0]);
    let endless = with(Budget::Heartbeats, 100);
    assert_eq!(endless.verdict, Verdict::Truncated, "nothing is counted beyond what there is room for");
}
