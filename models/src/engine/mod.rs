//! A stateright model of the [disk engines](dkv::checkpoint): `cargo model engine`.
//!
//! It runs the production apply loop, overlay, start and copy logic on maps of three keys. Raft, the host and the
//! shell's threads and files are stand-ins. Every check compares with the fold of one committed log.
//!
//! | file | content |
//! |---|---|
//! | `model`, `scenarios` | the actions and properties, and their bounds |
//! | `member` | a member that applies, flushes, purges, switches stores and crashes |
//! | `overlay` | the engine under the member's apply loop |
//! | `transfer` | a leader, and the copy of its store |
//! | `rows` | the maps and the log |
//! | `values` | a model of its own, of the values that a store keeps apart from its index |
//! | [`bugs`] | the injected bugs |

pub mod bugs;
mod member;
mod model;
mod overlay;
mod rows;
mod scenarios;
mod transfer;
mod values;

use self::bugs::EngineBug;
use self::model::EngineModel;
use self::scenarios::Kind;
pub use self::scenarios::{SCENARIOS, Scenario};
use self::values::ValuesModel;
use crate::checker::exhaust::{Counters, watched};
use crate::checker::injection::Finding;
use crate::checker::report::Report;
use crate::search::progress::Watch;

impl Scenario {
    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<EngineBug>, watch: &Watch) -> Report {
        let name = self.name;
        let (states, _) = self.pinned;
        let expected = Some(states);
        let counters = Counters::default;
        let report = match &self.kind {
            Kind::Flushes(setup) => {
                watched(name, expected, None, watch, &|| EngineModel { setup, bug, counters: counters() })
            }
            Kind::Values(setup) => {
                watched(name, expected, None, watch, &|| ValuesModel { setup, bug, counters: counters() })
            }
        };
        report.pinned(bug.is_none().then_some(self.pinned))
    }
}

impl EngineBug {
    /// Looks for the bug in its scenario. Only a property that it is meant to break counts.
    #[must_use]
    pub fn find(self, watch: &Watch) -> Option<Finding> {
        let scenario = SCENARIOS.iter().find(|scenario| scenario.name == self.scenario())?;
        Finding::of(scenario.check(Some(self), watch)).filter(|found| self.breaks().contains(&found.property))
    }
}
