//! Carries out one move of slots. Every step names its epoch and can be repeated, so a new mover starts from the top.
//!
//! ```text
//! target   Receive ─► Import … Import ─────────► last Import: serves the slots
//! source        Export … Export ─► Freeze ─► Export                       Release ─► Purge …
//! meta                                                        Switch                           EndMove
//! ```
//!
//! Requests for the slots wait from `Freeze` until `Switch`.

use alloc::vec::Vec;

use super::map::{Change, GroupId, Map, Move};
use super::message::{Command, Cursor, Query, Reply, Request};
use super::procedure::{Call, Next, Pause, Procedure, Step, propose};

/// The step whose reply the mover waits for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Start,
    /// `Receive`, or `Import` with whether its page has caught up.
    Importing(bool),
    /// The target discards an incomplete copy.
    Discarding,
    Exporting,
    Freezing(Cursor),
    Switching,
    Releasing,
    Purging,
    Ending,
}

/// The procedure for one move. Its result says whether the move is complete.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Mover {
    intent: Move,
    phase: Phase,
}

impl Mover {
    /// A mover for the first move in a map's queue. The map may be stale.
    #[must_use]
    pub fn new(intent: Move) -> Mover {
        Mover { intent, phase: Phase::Start }
    }

    fn pause(&mut self, phase: Phase, pause: Pause) -> Step<bool> {
        self.phase = phase;
        Next::Pause(pause).into()
    }
}

impl Procedure for Mover {
    type Output = bool;

    fn step(&mut self, _: &Map, mut replies: Vec<Reply>) -> Step<bool> {
        let Move { epoch, slots, from, to } = self.intent.clone();
        let export =
            |slots, cursor| -> Call { (from, Request::Read(Query::Export { epoch, slots, cursor })) };
        let change = |change| propose(GroupId::META, Command::Map(change));
        let (phase, call) = match (self.phase.clone(), replies.pop()) {
            (Phase::Start, _) | (Phase::Discarding, Some(Reply::Done)) => {
                (Phase::Importing(false), propose(to, Command::Receive { epoch, slots }))
            }
            (Phase::Importing(_) | Phase::Discarding, Some(Reply::Purging)) => {
                (Phase::Discarding, propose(to, Command::Purge))
            }
            (Phase::Importing(false), Some(Reply::Receiving(cursor)))
            | (Phase::Freezing(cursor), Some(Reply::Done)) => (Phase::Exporting, export(slots, cursor)),
            (Phase::Exporting, Some(Reply::Page(page))) => {
                (Phase::Importing(page.is_caught_up), propose(to, Command::Import { epoch, page }))
            }
            (Phase::Importing(true), Some(Reply::Receiving(cursor))) | (Phase::Freezing(cursor), None) => {
                (Phase::Freezing(cursor), propose(from, Command::Freeze { epoch, slots }))
            }
            (phase @ Phase::Freezing(_), Some(Reply::Conflict)) => return self.pause(phase, Pause::Moved),
            (Phase::Importing(_), Some(Reply::Done)) => (Phase::Switching, change(Change::Switch(epoch))),
            (Phase::Switching, Some(Reply::Done)) => return self.pause(Phase::Releasing, Pause::Grace),
            (Phase::Releasing, None) => (Phase::Releasing, propose(from, Command::Release(epoch))),
            (Phase::Releasing, Some(Reply::Done)) | (Phase::Purging, Some(Reply::Purging)) => {
                (Phase::Purging, propose(from, Command::Purge))
            }
            (Phase::Purging, Some(Reply::Done)) => (Phase::Ending, change(Change::EndMove(epoch))),
            // A group is removed only after its moves.
            (Phase::Ending, Some(Reply::Done)) | (_, Some(Reply::Removed)) => return Next::Done(true).into(),
            _ => return self.pause(Phase::Start, Pause::Unavailable),
        };
        self.phase = phase;
        Next::Round(alloc::vec![call]).into()
    }

    fn give_up(&self) -> bool {
        false
    }
}
