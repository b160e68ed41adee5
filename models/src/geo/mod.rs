//! A stateright model of the [replication between clusters](dkv::geo): `cargo model geo`.
//!
//! It runs the production stamping, batches, merge and collection in up to three regions. Raft is left out: each region
//! is one state machine. The checks are those of the [simulation](dkv::sim::links), and those in `checks`. A second
//! model, in `links`, runs the commands of an operator.

pub mod bugs;
mod checks;
mod links;
mod model;
mod scenarios;

use self::bugs::GeoBug;
use self::links::LinksModel;
pub(crate) use self::links::one_command_of_each_kind;
use self::model::GeoModel;
use self::scenarios::Bounds;
pub use self::scenarios::{SCENARIOS, Scenario};
use crate::checker::exhaust::watched;
use crate::checker::injection::Finding;
use crate::checker::report::Report;
use crate::search::progress::Watch;

impl Scenario {
    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<GeoBug>, watch: &Watch) -> Report {
        let name = self.name;
        let (states, _) = self.pinned;
        let expected = Some(states);
        let report = match &self.bounds {
            Bounds::Script(script) => watched(name, expected, None, watch, &|| GeoModel::new(script, bug)),
            Bounds::Links(length) => watched(name, expected, None, watch, &|| LinksModel::new(*length)),
        };
        report.pinned(bug.is_none().then_some(self.pinned))
    }
}

impl GeoBug {
    /// Looks for the bug in its scenario. Only a property that it is meant to break counts.
    #[must_use]
    pub fn find(self, watch: &Watch) -> Option<Finding> {
        let report = SCENARIOS.iter().find(|it| it.name == self.scenario())?.check(Some(self), watch);
        Finding::of(report).filter(|found| self.breaks().contains(&found.property))
    }
}
