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

use self::bugs::MachineBug;
use self::counts::CountsModel;
use self::history::HistoryModel;
use self::scenarios::Bounds;
pub use self::scenarios::{SCENARIOS, Scenario};
use self::watch::WatchModel;
use crate::checker::exhaust::{Counters, watched, witnesses};
use crate::checker::injection::Finding;
use crate::checker::report::Report;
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
pub(crate) use invariants;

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
        let report = match &self.bounds {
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
        report.pinned(bug.is_none().then_some(self.pinned))
    }
}

impl MachineBug {
    /// Looks for the bug in its scenario. Only a property that it is meant to break counts.
    #[must_use]
    pub fn find(self, watch: &Watch) -> Option<Finding> {
        let report = Scenario::named(self.scenario())?.check(Some(self), watch);
        Finding::of(report).filter(|found| self.breaks().contains(&found.property))
    }
}
