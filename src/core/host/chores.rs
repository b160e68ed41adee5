//! The entries that a leader proposes by itself. Each kind has at most one proposal under way, and most pause for a
//! heartbeat interval after it. One that arrives late or twice does no harm: the state machine fences it, or the
//! leader corrects it.

use core::time::Duration;

use super::requests::{Caller, Operation};
use super::{Host, Output, Rules};
use crate::core::codec::to_bytes;
use crate::core::machine::Command;
use crate::core::raft::Bytes;
use crate::core::replica;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Chore {
    Raise,
    Expire,
    Tick,
    Compact,
    LimitEntries,
    CountQuota,
}

impl Chore {
    const ALL: [Chore; 6] =
        [Chore::Raise, Chore::Expire, Chore::Tick, Chore::Compact, Chore::LimitEntries, Chore::CountQuota];
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum State {
    #[default]
    Idle,
    Proposed,
    PausedUntil(Duration),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Chores {
    states: [State; Chore::ALL.len()],
    /// Whether a new quota has keys left to count.
    pub(super) is_counting: bool,
}

impl Chores {
    /// The proposal has an outcome. What it changed is in the reports, so its response does not matter.
    pub(super) fn end(&mut self, chore: Chore, is_applied: bool, pause_until: Duration) {
        assert_eq!(self.states[chore as usize], State::Proposed, "only a chore that was proposed ends");
        // A count has many steps, and must outrun the clients that add keys ahead of it.
        let goes_on = chore == Chore::CountQuota && is_applied;
        self.states[chore as usize] = if goes_on { State::Idle } else { State::PausedUntil(pause_until) };
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Whether this member leads, and its state machine has all entries of earlier leaders.
    pub(super) fn may_do_chores(&self) -> bool {
        self.node().is_leader() && self.requests.has_applied(self.node().term())
    }

    /// Proposes what is due. A leader takes a step at least once per heartbeat interval, so chores need no deadline.
    pub(super) fn advance_chores(&mut self, out: &mut Output) {
        // Until a leader has applied its own term, it may lack entries that change what is due.
        if !self.may_do_chores() {
            return;
        }
        for chore in Chore::ALL {
            match self.chores.states[chore as usize] {
                // The state does not show the proposal yet, so the same command would be due again.
                State::Proposed => continue,
                State::PausedUntil(until) if self.now < until => continue,
                State::Idle | State::PausedUntil(_) => {}
            }

            let command: Option<Command> = match chore {
                Chore::Raise => self.due_raise(),
                Chore::Expire => self.due_expiry(),
                Chore::Tick => self.due_tick(),
                Chore::Compact => self.limit_history(out),
                Chore::LimitEntries => self.due_entry_limits(),
                Chore::CountQuota => self.chores.is_counting.then_some(Command::CountQuota),
            };
            self.chores.states[chore as usize] =
                if command.is_some() { State::Proposed } else { State::Idle };
            if let Some(command) = command {
                self.submit(Caller::Chore(chore), Operation::Propose(Bytes::from(to_bytes(&command))));
            }
        }
    }
}
