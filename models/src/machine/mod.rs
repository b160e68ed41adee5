//! Stateright models of the production [state machine](dkv::machine) and its watchers: `cargo model machine`.
//!
//! Raft is left out: the members share one log. Every check compares with a naive reference.
//!
//! | file | content |
//! |---|---|
//! | `history`, `counts`, `watch`, `fed`, `admission`, `entries`, `quotas` | the models |
//! | `entry`, `failing`, `released` | one step of `entries`; an engine that fails; the released functions that apply an entry |
//! | `scenarios`, `script` | their bounds, and the notation of commands |
//! | `account_changes`, `prepared` | the notation of changes of the accounts; the request that takes a lock |
//! | `checks` | what these models share with those of shards, links and authorization |
//! | `stores` | the stores that the watch model reads |
//! | `reference`, `audit`, `reports`, `subscriber` | the reference, and the comparisons of a store and of a watch with it |
//! | [`bugs`] | the injected bugs |

pub(crate) mod account_changes;
mod admission;
mod audit;
pub mod bugs;
mod checks;
mod counts;
mod entries;
mod entry;
mod failing;
mod fed;
mod history;
pub(crate) mod prepared;
mod quotas;
mod reference;
mod released;
mod reports;
mod scenarios;
pub(crate) mod script;
mod stores;
mod subscriber;
mod watch;

use self::admission::AdmissionModel;
use self::bugs::MachineBug;
pub(crate) use self::checks::{checked, ensure, invariants, shown, sizes};
use self::counts::CountsModel;
use self::entries::EntriesModel;
use self::fed::FedModel;
use self::history::HistoryModel;
use self::quotas::QuotasModel;
pub(crate) use self::reference::IN_MEMORY;
use self::scenarios::Bounds;
pub use self::scenarios::{SCENARIOS, Scenario};
pub(crate) use self::subscriber::Violation;
use self::watch::WatchModel;
use crate::checker::exhaust::{Counters, watched, witnesses};
use crate::checker::injection::Finding;
use crate::checker::report::Report;
use crate::search::progress::Watch;

impl Scenario {
    /// The scenario with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Scenario> {
        SCENARIOS.iter().find(|scenario| scenario.name == name)
    }

    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<MachineBug>, watch: &Watch) -> Report {
        scenarios::assert_complete();
        let name = self.name;
        let (states, _) = self.pinned;
        let expected = Some(states);
        let report = match &self.bounds {
            Bounds::History(logs) => watched(name, expected, None, watch, &|| HistoryModel::new(logs, bug)),
            &Bounds::Counts(keys) => watched(name, expected, None, watch, &|| CountsModel {
                keys,
                bug,
                counters: Counters::default(),
            }),
            Bounds::Watch(setup) => watched(name, expected, None, watch, &|| WatchModel::new(setup, bug)),
            Bounds::Fed(setup) => watched(name, expected, None, watch, &|| FedModel::new(setup, bug)),
            Bounds::Entries(setup) => watched(name, expected, None, watch, &|| EntriesModel::new(setup)),
            Bounds::Quotas(setup) => watched(name, expected, None, watch, &|| QuotasModel::new(setup, bug)),
            Bounds::Admission(length) => {
                watched(name, expected, None, watch, &|| AdmissionModel::new(*length))
            }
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
