//! The text format of traces: round trips, errors, and replays that cannot continue.

use dkv_models::checker::trace::{End, Trace};
use dkv_models::inputs::actions::Action;
use dkv_models::inputs::budgets::Budget;

const TEXT: &str = "# Acknowledged.\nconfiguration quick\nproperty no_panic\n\npropose at n0\n";

#[test]
fn a_trace_is_what_it_prints() {
    let trace: Trace = TEXT.parse().expect("it is well formed");
    assert_eq!(trace.actions, [Action::Propose { at: 0 }]);
    assert_eq!(trace.to_string().parse(), Ok(trace));
}

#[test]
fn a_trace_says_which_bounds_are_not_those_of_its_configuration() {
    let text = TEXT.replace("property", "budget crashes=1\nproperty");
    let trace: Trace = text.parse().expect("it is well formed");
    assert_eq!(trace.configuration.budgets.get(Budget::Crashes), 1);
    assert_eq!(trace.to_string().parse(), Ok(trace));
}

#[test]
fn what_is_malformed_is_refused_with_its_line() {
    let refused = |text: &str| text.parse::<Trace>().expect_err("it is malformed");
    assert_eq!(refused(&TEXT.replace("quick", "slow")), "line 2: unknown configuration `slow`");
    assert_eq!(refused(&TEXT.replace("no_panic", "no_fear")), "line 3: unknown property `no_fear`");
    let budget = |text: &str| refused(&TEXT.replace("property", &format!("budget {text}\nproperty")));
    assert_eq!(budget("crashes"), "line 3: expected NAME=COUNT, as in `crashes=2`");
    assert_eq!(budget("crashes=300"), "line 3: `300` is not a number from 0 to 255");
    assert!(budget("clashes=3").starts_with("line 3: unknown budget `clashes`; choose one of proposals, "));
    assert_eq!(budget("reads=5"), "line 3: at most 4 reads are possible in quick");
    assert_eq!(budget("crashes=101"), "line 3: at most 100 crashes are possible in quick");
    assert_eq!(refused(&TEXT.replace("propose", "dispose")), "line 5: `dispose at n0` is not an action");
    assert_eq!(refused("propose at n0"), "the trace has no `configuration NAME` line");
    assert_eq!(refused("configuration quick"), "the trace has no `property NAME` line");
}

#[test]
fn a_path_stops_at_what_is_impossible() {
    let text = format!("{TEXT}propose at n1\n");
    let trace: Trace = text.parse().expect("it is well formed");
    let playback = trace.play::<dkv::cluster::Shipped>();
    assert_eq!((playback.end, playback.choices.len(), playback.states.len()), (End::Impossible, 1, 2));
}
