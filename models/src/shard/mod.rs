//! A stateright model of [sharding](dkv::shard): `cargo model shard`.
//!
//! It runs the production coordinator, recovery, mover, participant and map. Raft is left out: each group is one state
//! machine, and a request is answered, fails without effect, or times out and may apply later.
//!
//! | file | content |
//! |---|---|
//! | `model`, `scenarios` | the model of races: its actions, its witnesses and its bounds |
//! | `cluster` | the groups, their invariants, and the fair run |
//! | `task` | a procedure, and the calls of its current round |
//! | `history` | what the clients ask and learn, and the comparison with one store |
//! | `requests` | a model without races, which has many more kinds of request |
//! | `stale` | the requests of that model which allow a stale read |
//! | `map`, `slots` | a model of the changes of the map; the checks of slots |
//! | `control`, `control_scenarios` | a model of the members that create, move and delete replicas; its bounds |
//! | `display` | states and actions as text |
//! | [`bugs`] | the injected bugs |

pub mod bugs;
mod cluster;
mod control;
mod control_scenarios;
mod display;
mod history;
mod map;
mod model;
mod requests;
mod scenarios;
mod slots;
mod stale;
mod task;

use self::bugs::ShardBug;
use self::control::ControlModel;
use self::map::MapModel;
use self::model::ShardModel;
use self::requests::RequestsModel;
use self::scenarios::Bounds;
pub use self::scenarios::{SCENARIOS, Scenario};
use crate::checker::exhaust::{Counters, watched};
use crate::checker::injection::Finding;
use crate::checker::report::Report;
use crate::search::progress::Watch;

impl Scenario {
    /// The scenario with this name, if it belongs to the model of races. The Explorer shows only that one.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Scenario> {
        SCENARIOS.iter().find(|scenario| scenario.name == name && matches!(scenario.bounds, Bounds::Races(_)))
    }

    pub(crate) fn model(&'static self, bug: Option<ShardBug>) -> ShardModel {
        let Bounds::Races(setup) = &self.bounds else { panic!("{} has no races", self.name) };
        ShardModel::new(setup, bug)
    }

    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<ShardBug>, watch: &Watch) -> Report {
        let name = self.name;
        let (states, _) = self.pinned;
        let expected = Some(states);
        let report = match &self.bounds {
            Bounds::Races(_) => watched(name, expected, None, watch, &|| self.model(bug)),
            Bounds::Requests(setup) => {
                watched(name, expected, None, watch, &|| RequestsModel::new(setup, bug))
            }
            Bounds::Control(setup) => watched(name, expected, None, watch, &|| ControlModel::new(setup, bug)),
            Bounds::Map(setup) => {
                watched(name, expected, None, watch, &|| MapModel { setup, counters: Counters::default() })
            }
        };
        report.pinned(bug.is_none().then_some(self.pinned))
    }
}

impl ShardBug {
    /// Looks for the bug in its scenario. Only a property that it is meant to break counts.
    #[must_use]
    pub fn find(self, watch: &Watch) -> Option<Finding> {
        let report =
            SCENARIOS.iter().find(|scenario| scenario.name == self.scenario())?.check(Some(self), watch);
        Finding::of(report).filter(|found| self.breaks().contains(&found.property))
    }
}
