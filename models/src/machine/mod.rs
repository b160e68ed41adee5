//! Stateright models of the production [state machine](dkv::machine) and its watchers: `cargo model machine`.
//!
//! Raft is left out: the members share one log. Every check compares with a naive reference.
//!
//! | file | content |
//! |---|---|
//! | `history`, `counts`, `watch` | the three models |
//! | `scenarios`, `script` | their bounds, and the notation of commands |
//! | `stores` | the stores that the watch model reads |
//! | `reference`, `audit`, `subscriber` | the reference, and the comparisons of a store and of a watch with it |
//! | [`bugs`] | the injected bugs |

mod audit;
pub mod bugs;
mod counts;
mod history;
mod reference;
mod scenarios;
mod script;
mod stores;
mod subscriber;
mod watch;

use stateright::{Model, Property};

use self::bugs::MachineBug;
use self::counts::CountsModel;
use self::history::HistoryModel;
use self::scenarios::Bounds;
pub use self::scenarios::{SCENARIOS, Scenario};
use self::watch::WatchModel;
use crate::checker::exhaust::{Counters, watched};
use crate::checker::report::{Report, Verdict};
use crate::properties::Broken;
use crate::search::progress::Watch;

/// One `always` property for each name that a state's violation can have, and one for any other name.
macro_rules! invariants {
    ($($name:ident)*) => {
        vec![
            $(Property::always(stringify!($name), |_, state: &State| {
                state.violation.as_ref().is_none_or(|(property, _)| *property != stringify!($name))
            }),)*
            Property::always("no_violation", |_, state: &State| state.violation.is_none()),
        ]
    };
}
use invariants;

/// The `sometimes` properties that a scenario names.
fn witnesses<M: Model>(mut all: Vec<Property<M>>, names: &[&str]) -> Vec<Property<M>> {
    all.retain(|witness| names.contains(&witness.name));
    assert_eq!(all.len(), names.len(), "one of {names:?} is not a witness of this model");
    all
}

impl Scenario {
    /// The scenario with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Scenario> {
        SCENARIOS.iter().find(|scenario| scenario.name == name)
    }

    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<MachineBug>, watch: &Watch) -> Report {
        let (name, expected) = (self.name, Some(self.pinned.0));
        let mut report = match &self.bounds {
            Bounds::History(logs) => watched(name, expected, None, watch, &|| HistoryModel {
                logs,
                bug,
                counters: Counters::default(),
            }),
            &Bounds::Counts(keys) => watched(name, expected, None, watch, &|| CountsModel {
                keys,
                bug,
                counters: Counters::default(),
            }),
            Bounds::Watch(setup) => watched(name, expected, None, watch, &|| WatchModel::new(setup, bug)),
        };
        let counts = (report.distinct_states, report.transitions);
        if report.verdict == Verdict::Holds && bug.is_none() && counts != self.pinned {
            report.verdict = Verdict::Changed { pinned: self.pinned };
        }
        report
    }
}

impl MachineBug {
    /// Looks for the bug in its scenario. Only a property that it is meant to break counts. Returns the violation, and
    /// the number of steps that lead to it.
    #[must_use]
    pub fn find(self, watch: &Watch) -> Option<(Broken, usize)> {
        match Scenario::named(self.scenario())?.check(Some(self), watch).verdict {
            Verdict::Violated { broken, path, .. } if self.breaks().contains(&broken.property) => {
                Some((broken, path.len()))
            }
            _ => None,
        }
    }
}
