//! Carries out one move of slots. Every step names its epoch and can be repeated, so a new mover starts from the top.
//!
//! ```text
//! target   Receive ─► Import … Import ──────► Import ──────────────► last Import: serves the slots
//! source        Export … Export ─► Suspend ─► Export ─► Suspend: commits ─► Export        Release ─► Purge …
//! meta                                                                             Switch                  EndMove
//! ```
//!
//! Requests for the slots wait from the first `Suspend` until the last `Import`. A cancelled move takes `Cancel` at the
//! source and `Revert` at the meta group. Its target then deletes its copy by itself, so it need not be running.

use alloc::vec::Vec;

use super::map::{Cause, Change, Map, Move};
use super::message::{Command, Cursor, Page, Query, Reply, Request};
use super::procedure::{Call, Next, Pause, Procedure, Step, change_map, propose};
use crate::machine::Level;
use crate::raft::Refusal;
use crate::replica::Failure;

/// The slots are suspended although the copy is behind, after so many pages in a row that do not gain on the writes, or
/// after the copy has started over so often.
const STALLS_MAX: u8 = 4;
const RESTARTS_MAX: u8 = 2;

/// How often a full target is asked again before the move is cancelled. A compaction may be about to free space.
const REFUSALS_MAX: u8 = 5;

/// The step whose reply the mover waits for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Start,
    /// `Receive`, or `Import` with whether the source should freeze next.
    Importing(bool),
    /// The target discards an incomplete copy.
    Discarding,
    Exporting,
    Freezing(Cursor),
    Switching,
    Releasing,
    Purging,
    Ending,
    Cancelling,
    /// The meta group is asked to cancel the change.
    GivingUp,
}

/// The procedure for one move. Its result says whether the move has ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Mover {
    intent: Move,
    phase: Phase,
    /// The fewest revisions by which the copy has been behind.
    least_lag: u64,
    stalls: u8,
    restarts: u8,
    /// How often the target has had no space for the page at `refused_at`.
    refusals: u8,
    refused_at: Option<Cursor>,
}

impl Mover {
    /// A mover for the first move in a map's queue. The map may be stale.
    #[must_use]
    pub fn new(intent: Move) -> Mover {
        Mover {
            intent,
            phase: Phase::Start,
            least_lag: u64::MAX,
            stalls: 0,
            restarts: 0,
            refusals: 0,
            refused_at: None,
        }
    }

    /// Notes how a page compares with the writes and compactions at the source. Returns whether they outpace the copy.
    fn is_outpaced(&mut self, page: &Page) -> bool {
        match (&page.from, &page.to) {
            (_, Cursor::Start) => {
                (self.least_lag, self.restarts) = (u64::MAX, RESTARTS_MAX.min(self.restarts + 1))
            }
            (Cursor::Follow { revision: from, .. }, Cursor::Follow { revision: to, .. })
                if from < to && !page.is_caught_up =>
            {
                let lag = page.revision.0 - to.0;
                self.stalls = if lag < self.least_lag { 0 } else { STALLS_MAX.min(self.stalls + 1) };
                self.least_lag = self.least_lag.min(lag);
            }
            _ => {}
        }
        self.stalls == STALLS_MAX || self.restarts == RESTARTS_MAX
    }

    fn pause(&mut self, phase: Phase, pause: Pause) -> Step<bool> {
        self.phase = phase;
        Next::Pause(pause).into()
    }
}

impl Procedure for Mover {
    type Output = bool;

    fn step(&mut self, map: &Map, mut replies: Vec<Reply>) -> Step<bool> {
        let Move { epoch, slots, from, to } = self.intent.clone();
        let export =
            |slots, cursor| -> Call { (from, Request::Read(Query::Export { epoch, slots, cursor })) };
        let can_undo = map.level >= Level::QUEUES;
        let (phase, call) = match (self.phase.clone(), replies.pop()) {
            (Phase::Start, _) if map.is_cancelled(epoch) => {
                (Phase::Cancelling, propose(from, Command::Cancel { epoch, slots }))
            }
            (Phase::Cancelling, Some(Reply::Done)) => (Phase::Ending, change_map(Change::Revert(epoch))),
            (Phase::Start, _)
            | (Phase::Discarding, Some(Reply::Done))
            | (Phase::Cancelling, Some(Reply::NotOwner)) => {
                (Phase::Importing(false), propose(to, Command::Receive { epoch, slots }))
            }
            (Phase::Importing(_) | Phase::Discarding, Some(Reply::Purging)) => {
                (Phase::Discarding, propose(to, Command::Purge))
            }
            (Phase::Importing(false), Some(Reply::Receiving(cursor))) => {
                (Phase::Exporting, export(slots, cursor))
            }
            (Phase::Freezing(cursor), Some(Reply::Done)) => {
                self.stalls = 0;
                self.restarts = 0;
                (Phase::Exporting, export(slots, cursor))
            }
            // At level 2 a move can commit before its copy is complete. Its slots would wait for space for ever.
            (Phase::Exporting, Some(Reply::Page(page))) if self.refusals > 0 && map.is_cancelled(epoch) => (
                Phase::Importing(false),
                (to, Request::Entry(Command::Import { epoch, page }.to_entry().into())),
            ),
            (Phase::Exporting, Some(Reply::Page(page))) => {
                if self.refusals > 0 && *self.refused_at.get_or_insert_with(|| page.from.clone()) != page.from
                {
                    self.refusals = 0;
                    self.refused_at = None;
                }
                let freezes = (can_undo && self.is_outpaced(&page)) || page.is_caught_up;
                (Phase::Importing(freezes), propose(to, Command::Import { epoch, page }))
            }
            (Phase::Importing(true), Some(Reply::Receiving(cursor))) | (Phase::Freezing(cursor), None) => {
                let command = match can_undo {
                    true => Command::Suspend { epoch, slots, cursor: cursor.clone() },
                    false => Command::Freeze { epoch, slots },
                };
                (Phase::Freezing(cursor), propose(from, command))
            }
            (Phase::Importing(_), Some(Reply::Failed(Failure::Refused(Refusal::NoRoom)))) => {
                if !can_undo || map.is_cancelled(epoch) || self.refusals < REFUSALS_MAX {
                    self.refusals = REFUSALS_MAX.min(self.refusals + 1);
                    return self.pause(Phase::Start, Pause::NoRoom);
                }
                (Phase::GivingUp, change_map(Change::Cancel { epoch, cause: Cause::NoRoom(to) }))
            }
            (phase @ Phase::Freezing(_), Some(Reply::Conflict)) => return self.pause(phase, Pause::Moved),
            (Phase::Importing(_), Some(Reply::Done)) => (Phase::Switching, change_map(Change::Switch(epoch))),
            (Phase::Switching, Some(Reply::Done)) => return self.pause(Phase::Releasing, Pause::Grace),
            (Phase::Releasing, None) => (Phase::Releasing, propose(from, Command::Release(epoch))),
            (Phase::Releasing, Some(Reply::Done)) | (Phase::Purging, Some(Reply::Purging)) => {
                (Phase::Purging, propose(from, Command::Purge))
            }
            (Phase::Purging, Some(Reply::Done)) => (Phase::Ending, change_map(Change::EndMove(epoch))),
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
