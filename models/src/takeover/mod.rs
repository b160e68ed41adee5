//! A stateright model of the [takeover from etcd](dkv::takeover): `cargo model takeover`.
//!
//! It runs the production state machine, batcher, switch and routes against a naive etcd. Raft is left out: the cluster
//! is one state machine, and a proposal without a reply may be applied at any later time, or never.
//!
//! | file | content |
//! |---|---|
//! | `etcd`, `store` | the two stores |
//! | `state`, `model`, `display` | the states, the actions, and their text in the Explorer |
//! | `leader`, `clients`, `watcher` | the steps of each party |
//! | `audit` | compares the two stores in every state |
//! | `probes` | invalid commands, recoveries and restores, which are tried on a copy of every store |
//! | `scenarios` | the bounds |
//! | [`bugs`] | the injected bugs |

mod audit;
pub mod bugs;
mod clients;
mod display;
mod etcd;
mod leader;
mod model;
mod probes;
mod scenarios;
mod state;
mod store;
mod watcher;

use self::bugs::TakeoverBug;
pub(crate) use self::model::TakeoverModel;
pub use self::scenarios::{SCENARIOS, Scenario};
use crate::checker::exhaust::watched;
use crate::checker::injection::Finding;
use crate::checker::report::Report;
use crate::search::progress::Watch;

/// The result of a step or a check. The error names the violated property.
type Checked<T = ()> = Result<T, dkv::sim::isolation::Anomaly>;

impl Scenario {
    /// The scenario with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Scenario> {
        SCENARIOS.iter().find(|scenario| scenario.name == name)
    }

    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<TakeoverBug>, watch: &Watch) -> Report {
        let (states, _) = self.pinned;
        let report = watched(self.name, Some(states), None, watch, &|| TakeoverModel::new(self, bug));
        report.pinned(bug.is_none().then_some(self.pinned))
    }
}

impl TakeoverBug {
    /// Looks for the bug in its scenario. Only a property that it is meant to break counts.
    #[must_use]
    pub fn find(self, watch: &Watch) -> Option<Finding> {
        let report = Scenario::named(self.scenario())?.check(Some(self), watch);
        Finding::of(report).filter(|found| self.breaks().contains(&found.property))
    }
}
