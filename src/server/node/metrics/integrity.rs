//! What the corruption checks have found: their counts, and the alarm `CORRUPT`.

use tokio::sync::{Mutex, watch};

use super::Counter;
pub(crate) use crate::core::health::REPLACE_CORRUPT as REMEDY;
use crate::core::kv::Revision;
use crate::core::shard::GroupId;

/// The alarm `CORRUPT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this member's keys{} at revision {} differ from those of a majority of the voters, so it serves no clients",
    in_group(*.group), .revision.0
)]
pub(crate) struct Corrupt {
    pub(crate) group: GroupId,
    pub(crate) revision: Revision,
}

pub(crate) fn in_group(group: GroupId) -> String {
    if group == GroupId::META { String::new() } else { format!(" in group {group}") }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Serving,
    AwaitingCheck,
    Alarmed(Corrupt),
}

/// What the checks have found. That of a member's first group also covers its data groups.
#[derive(Debug, Default)]
pub(crate) struct Integrity {
    state: watch::Sender<State>,
    /// Limits the hashing of a store to one thread.
    pub(crate) hashing: Mutex<()>,
    /// The checks that a majority confirmed, and those without a majority.
    pub(crate) passed: Counter,
    pub(crate) undecided: Counter,
}

impl Integrity {
    pub(crate) fn is_serving(&self) -> bool {
        *self.state.borrow() == State::Serving
    }

    pub(crate) fn alarm(&self) -> Option<Corrupt> {
        if let State::Alarmed(alarm) = *self.state.borrow() { Some(alarm) } else { None }
    }

    /// Completes when requests need not wait for the initial check.
    pub(crate) async fn checked(&self) {
        drop(self.state.subscribe().wait_for(|state| *state != State::AwaitingCheck).await);
    }

    /// Completes when the alarm is raised.
    pub(crate) async fn alarmed(&self) -> Corrupt {
        drop(self.state.subscribe().wait_for(|state| matches!(state, State::Alarmed(_))).await);
        self.alarm().expect("an alarm lasts")
    }

    pub(crate) fn raise(&self, alarm: Corrupt) {
        self.state.send_replace(State::Alarmed(alarm));
    }

    /// Makes requests wait for the initial check.
    pub(crate) fn begin_wait(&self) {
        self.state.send_replace(State::AwaitingCheck);
    }

    pub(crate) fn end_wait(&self) {
        self.state.send_if_modified(|state| {
            let is_waiting = *state == State::AwaitingCheck;
            if is_waiting {
                *state = State::Serving;
            }
            is_waiting
        });
    }
}
