//! The interface of work that takes several rounds of requests. A procedure keeps nothing that must survive a crash.

use alloc::vec::Vec;
use core::time::Duration;

use super::map::{Change, GroupId, Map};
use super::message::{Command, Reply, Request};

/// A request, and the group that it is for.
pub type Call = (GroupId, Request);

pub(super) fn propose(group: GroupId, command: Command) -> Call {
    (group, Request::Propose(command))
}

pub(super) fn change_map(change: Change) -> Call {
    propose(GroupId::META, Command::Map(change))
}

/// A state machine whose driver sends its requests and keeps its time.
pub trait Procedure {
    /// The result.
    type Output;

    /// Takes the replies to the last round, in the order of its calls. There are none at the start and after a pause.
    /// The map may be stale.
    fn step(&mut self, map: &Map, replies: Vec<Reply>) -> Step<Self::Output>;

    /// The result if the driver stops at a pause.
    fn give_up(&self) -> Self::Output;

    /// The requests that release what it holds, if the driver stops at a pause. They may be lost.
    fn releases(&self) -> Vec<Call> {
        Vec::new()
    }

    /// The requests that keep its locks from counting as abandoned. The driver sends them from time to time.
    fn renewals(&self) -> Vec<Call> {
        Vec::new()
    }
}

/// What a driver must do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Step<T> {
    /// Requests whose replies do not matter. They may be lost.
    pub background: Vec<Call>,
    /// What the procedure waits for.
    pub next: Next<T>,
}

/// What a procedure waits for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Next<T> {
    /// The replies to these requests, which may be sent in parallel.
    Round(Vec<Call>),
    /// Some time.
    Pause(Pause),
    /// Nothing: this is its result.
    Done(T),
}

impl<T> Step<T> {
    pub(crate) fn map<U>(self, output: impl FnOnce(T) -> U) -> Step<U> {
        let next = match self.next {
            Next::Round(calls) => Next::Round(calls),
            Next::Pause(pause) => Next::Pause(pause),
            Next::Done(done) => Next::Done(output(done)),
        };
        Step { background: self.background, next }
    }
}

impl<T> From<Next<T>> for Step<T> {
    fn from(next: Next<T>) -> Step<T> {
        Step { background: Vec::new(), next }
    }
}

/// Why a procedure pauses. No pause is needed for safety.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Pause {
    /// Another transaction is in the way.
    Conflict,
    /// A group does not serve its slots. The driver should refresh its map.
    Moved,
    /// A group cannot be reached.
    Unavailable,
    /// Watchers get time to read the last events of moved slots.
    Grace,
    /// A lock is queued. The replica holds the next request until it is granted,
    /// so the driver only checks its deadline.
    Turn,
    /// The target of a move has no space.
    NoRoom,
}

impl Pause {
    /// How long to pause after `earlier` pauses. `random` keeps two transactions from meeting again.
    #[must_use]
    pub fn duration(self, earlier: u32, random: u64) -> Duration {
        let most_micros = match self {
            Pause::Conflict => 2_000 << earlier.min(5),
            Pause::Moved => 2_000 << earlier.min(3),
            Pause::Unavailable => 10_000 << earlier.min(4),
            Pause::Grace => return Duration::from_millis(500),
            Pause::Turn => return Duration::ZERO,
            Pause::NoRoom => return Duration::from_secs(1),
        };
        Duration::from_micros(random % most_micros)
    }
}
