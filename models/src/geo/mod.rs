//! A stateright model of the [replication between clusters](dkv::geo): `cargo model geo`.
//!
//! It runs the production stamping, batches, merge and collection in three regions. Raft is left out: each region is one
//! state machine. The checks are those of the [simulation](dkv::sim::links).

pub mod bugs;
mod model;
mod scenarios;

use self::bugs::GeoBug;
use self::model::GeoModel;
pub use self::scenarios::{SCENARIOS, Scenario};
use crate::checker::exhaust::watched;
use crate::checker::injection::Finding;
use crate::checker::report::Report;
use crate::search::progress::Watch;

impl Scenario {
    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<GeoBug>, watch: &Watch) -> Report {
        watched(self.name, Some(self.pinned.0), None, watch, &|| GeoModel::new(self, bug))
            .pinned(bug.is_none().then_some(self.pinned))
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
