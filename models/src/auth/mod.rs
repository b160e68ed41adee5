//! Stateright models of [authorization](dkv::auth): `cargo model auth`.
//!
//! They run the production state machine, permission check and watchers.
//!
//! | file | content |
//! |---|---|
//! | `model`, `requests` | one user writes and watches, while root changes that user's role and password |
//! | `accounts` | every short sequence of changes, compared with a naive reference |
//! | `probes`, `watching` | the requests and the watchers that meet each state of those sequences |
//! | `scenarios` | the bounds of both models |
//! | [`bugs`] | the injected bugs |

mod accounts;
pub mod bugs;
mod model;
mod probes;
mod requests;
mod scenarios;
mod watching;

use self::accounts::AccountsModel;
use self::bugs::AuthBug;
use self::model::AuthModel;
use self::scenarios::Bounds;
pub use self::scenarios::{SCENARIOS, Scenario};
use crate::checker::exhaust::watched;
use crate::checker::injection::Finding;
use crate::checker::report::Report;
use crate::search::progress::Watch;

impl Scenario {
    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<AuthBug>, watch: &Watch) -> Report {
        scenarios::assert_complete();
        let name = self.name;
        let (states, _) = self.pinned;
        let expected = Some(states);
        let report = match &self.bounds {
            Bounds::Races(races) => watched(name, expected, None, watch, &|| AuthModel::new(races, bug)),
            Bounds::Accounts(setup) => {
                watched(name, expected, None, watch, &|| AccountsModel::new(setup, bug))
            }
        };
        report.pinned(bug.is_none().then_some(self.pinned))
    }
}

impl AuthBug {
    /// Looks for the bug in its scenario. Only a property that it is meant to break counts.
    #[must_use]
    pub fn find(self, watch: &Watch) -> Option<Finding> {
        let report = SCENARIOS.iter().find(|it| it.name == self.scenario())?.check(Some(self), watch);
        Finding::of(report).filter(|found| self.breaks().contains(&found.property))
    }
}
