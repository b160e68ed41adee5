//! A stateright model of [authorization](dkv::auth): `cargo model auth`.
//!
//! It runs the production state machine, permission check and watchers. One user writes and watches while root changes
//! that user's role and password. The properties look at what was written and delivered, and compare it with a plain
//! table of the user's rights.

pub mod bugs;
mod model;
mod requests;

use self::bugs::AuthBug;
use self::model::AuthModel;
use crate::checker::exhaust::watched;
use crate::checker::injection::Finding;
use crate::checker::report::Report;
use crate::search::progress::Watch;

/// The bounds of one search.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// The numbers of states and transitions.
    pub pinned: (usize, usize),
    budget: Budget,
    witnesses: &'static [&'static str],
}

/// How often each of these may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Budget {
    changes: u8,
    requests: u8,
    watches: u8,
    root_writes: u8,
}

/// All scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "auth-writes",
        pinned: (963, 3_504),
        budget: Budget { changes: 3, requests: 1, watches: 0, root_writes: 0 },
        witnesses: &["user_writes", "revocation_overtakes_write"],
    },
    Scenario {
        name: "auth-watches",
        pinned: (5_603, 17_279),
        budget: Budget { changes: 2, requests: 0, watches: 1, root_writes: 2 },
        witnesses: &["event_is_delivered", "watcher_is_ended"],
    },
];

impl Scenario {
    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<AuthBug>, watch: &Watch) -> Report {
        watched(self.name, Some(self.pinned.0), None, watch, &|| AuthModel::new(self, bug))
            .pinned(bug.is_none().then_some(self.pinned))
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
