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
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order.

use alloc::vec::Vec;

use super::map::{Cause, Change, Map, Move};
use super::message::{Command, Cursor, Page, Query, Reply, Request};
use super::procedure::{Call, Next, Pause, Procedure, Step, change_map, propose};
use crate::core::machine::Level;
use crate::core::raft::Refusal;
use crate::core::replica::Failure;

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
    /// `Receive` or `Import` at the target. The flag says whether the source should freeze next.
    Importing(bool),
    /// The target discards an incomplete copy.
    Discarding,
    /// The source reads a page.
    Exporting,
    /// `Suspend` or `Freeze` at the source, while the target is at this cursor.
    Freezing(Cursor),
    /// The meta group routes the slots to the target.
    Switching,
    /// The source gives up the slots.
    Releasing,
    /// The source deletes its copy.
    Purging,
    /// The meta group takes the move off its queue.
    Ending,
    /// The source is asked to keep the slots.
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
            // The source has compacted changes that the target needs, so the copy starts over.
            (_, Cursor::Start) => {
                self.least_lag = u64::MAX;
                self.restarts = RESTARTS_MAX.min(self.restarts + 1);
            }
            // The page follows the changes, and ends behind the source. It gains only if the lag is the least so far.
            (Cursor::Follow { revision: from, .. }, Cursor::Follow { revision: to, .. })
                if from < to && !page.is_caught_up =>
            {
                let lag = page.revision.0 - to.0;
                self.stalls = if lag < self.least_lag { 0 } else { STALLS_MAX.min(self.stalls + 1) };
                self.least_lag = self.least_lag.min(lag);
            }
            // A page of the scan, or one within a single revision, says nothing about the pace.
            _ => {}
        }
        self.stalls == STALLS_MAX || self.restarts == RESTARTS_MAX
    }

    /// Begins the move at its target. If it has begun already, the reply says how far it is.
    fn receive(&mut self) -> Step<bool> {
        let Move { epoch, slots, to, .. } = self.intent.clone();
        self.send(Phase::Importing(false), propose(to, Command::Receive { epoch, slots }))
    }

    /// Reads the page that the target waits for.
    fn export(&mut self, cursor: Cursor) -> Step<bool> {
        let Move { epoch, slots, from, .. } = self.intent.clone();
        self.send(Phase::Exporting, (from, Request::Read(Query::Export { epoch, slots, cursor })))
    }

    /// Passes a page to the target, and decides whether the source freezes its slots after it.
    fn import(&mut self, map: &Map, page: Page) -> Step<bool> {
        let Move { epoch, to, .. } = self.intent;
        if self.refusals > 0 {
            // At level 2 a move can commit before its copy is complete. A cancellation cannot undo it then, and its
            // slots would wait for space for ever. So the page is sent as an entry, to which the quota does not apply.
            if map.is_cancelled(epoch) {
                let entry = Command::Import { epoch, page }.to_entry();
                return self.send(Phase::Importing(false), (to, Request::Entry(entry.into())));
            }
            // Only refusals of the same page add up. Another cursor shows that the target has found space.
            let refused_at = self.refused_at.get_or_insert_with(|| page.from.clone());
            if *refused_at != page.from {
                self.refusals = 0;
                self.refused_at = None;
            }
        }

        // Requests wait while the slots are frozen, so the copy should catch up first. A copy that never would gets
        // the slots frozen early, but only if the source can resume them.
        let freezes_early = can_undo(map) && self.is_outpaced(&page);
        let freezes = freezes_early || page.is_caught_up;
        self.send(Phase::Importing(freezes), propose(to, Command::Import { epoch, page }))
    }

    /// Asks the source to stop serving the slots. From the target's `cursor` it learns whether the move can commit.
    fn freeze(&mut self, map: &Map, cursor: Cursor) -> Step<bool> {
        let Move { epoch, slots, from, .. } = self.intent.clone();
        let command = if can_undo(map) {
            Command::Suspend { epoch, slots, cursor: cursor.clone() }
        } else {
            Command::Freeze { epoch, slots }
        };
        self.send(Phase::Freezing(cursor), propose(from, command))
    }

    /// Decides whether to wait for space at the target, or to cancel the change.
    fn target_is_full(&mut self, map: &Map) -> Step<bool> {
        let Move { epoch, to, .. } = self.intent;
        let may_cancel = can_undo(map) && !map.is_cancelled(epoch);
        if may_cancel && self.refusals >= REFUSALS_MAX {
            return self
                .send(Phase::GivingUp, change_map(Change::Cancel { epoch, cause: Cause::NoRoom(to) }));
        }
        // A compaction may be about to free space.
        self.refusals = REFUSALS_MAX.min(self.refusals + 1);
        self.pause(Phase::Start, Pause::NoRoom)
    }

    /// Takes the next step of the copy, from the first `Receive` until the target serves the slots.
    fn copy(&mut self, map: &Map, reply: Option<Reply>) -> Step<bool> {
        let Move { epoch, to, .. } = self.intent;
        match (self.phase.clone(), reply) {
            // The target must delete the keys of an abandoned copy before it takes new ones.
            (Phase::Importing(_) | Phase::Discarding, Some(Reply::Purging)) => {
                self.send(Phase::Discarding, propose(to, Command::Purge))
            }
            (Phase::Discarding, Some(Reply::Done)) => self.receive(),

            (Phase::Importing(false), Some(Reply::Receiving(cursor))) => self.export(cursor),
            (Phase::Exporting, Some(Reply::Page(page))) => self.import(map, page),
            (Phase::Importing(_), Some(Reply::Failed(Failure::Refused(Refusal::NoRoom)))) => {
                self.target_is_full(map)
            }

            (Phase::Importing(true), Some(Reply::Receiving(cursor))) => self.freeze(map, cursor),
            // Transactions still hold locks on the slots. The source grants no new ones, so ask again after a pause.
            (phase @ Phase::Freezing(_), Some(Reply::Conflict)) => self.pause(phase, Pause::Moved),
            (Phase::Freezing(cursor), None) => self.freeze(map, cursor),
            // The slots are frozen, so the earlier pace of their writes no longer counts.
            (Phase::Freezing(cursor), Some(Reply::Done)) => {
                self.stalls = 0;
                self.restarts = 0;
                self.export(cursor)
            }

            // The target serves the slots, since this page or since an earlier mover's.
            (Phase::Importing(_), Some(Reply::Done)) => {
                self.send(Phase::Switching, change_map(Change::Switch(epoch)))
            }
            _ => self.start_over(),
        }
    }

    /// Takes the next step after the target serves the slots: the map changes, and the source deletes its copy.
    fn clean_up(&mut self, reply: Option<Reply>) -> Step<bool> {
        let Move { epoch, from, .. } = self.intent;
        match (&self.phase, reply) {
            // `Release` compacts the source's history, so its watchers first get time to read the last events.
            (Phase::Switching, Some(Reply::Done)) => self.pause(Phase::Releasing, Pause::Grace),
            (Phase::Releasing, None) => self.send(Phase::Releasing, propose(from, Command::Release(epoch))),
            // One `Purge` deletes only some of the keys.
            (Phase::Releasing, Some(Reply::Done)) | (Phase::Purging, Some(Reply::Purging)) => {
                self.send(Phase::Purging, propose(from, Command::Purge))
            }
            (Phase::Purging, Some(Reply::Done)) => {
                self.send(Phase::Ending, change_map(Change::EndMove(epoch)))
            }
            _ => self.start_over(),
        }
    }

    /// Handles a failed or unexpected reply. Every step can be repeated, so the mover begins again after a pause.
    fn start_over(&mut self) -> Step<bool> {
        self.pause(Phase::Start, Pause::Unavailable)
    }

    fn send(&mut self, phase: Phase, call: Call) -> Step<bool> {
        self.phase = phase;
        Next::Round(alloc::vec![call]).into()
    }

    fn pause(&mut self, phase: Phase, pause: Pause) -> Step<bool> {
        self.phase = phase;
        Next::Pause(pause).into()
    }
}

/// Whether the cluster has the commands that resume frozen slots and cancel a move.
fn can_undo(map: &Map) -> bool {
    map.level >= Level::QUEUES
}

impl Procedure for Mover {
    /// Whether the move has ended, by completion or by cancellation.
    type Output = bool;

    /// Takes the reply to the last call, if any, and chooses the next. It retries until the move has ended, and then
    /// returns true. Only `give_up` returns false.
    fn step(&mut self, map: &Map, mut replies: Vec<Reply>) -> Step<bool> {
        let Move { epoch, from, .. } = self.intent;
        match (&self.phase, replies.pop()) {
            // Only the source knows whether a cancelled move can still be undone.
            (Phase::Start, _) if map.is_cancelled(epoch) => {
                let slots = self.intent.slots.clone();
                self.send(Phase::Cancelling, propose(from, Command::Cancel { epoch, slots }))
            }
            (Phase::Start, _) => self.receive(),
            // A group is removed only after its moves, so this move has ended.
            (_, Some(Reply::Removed)) => Next::Done(true).into(),

            // The source keeps the slots.
            (Phase::Cancelling, Some(Reply::Done)) => {
                self.send(Phase::Ending, change_map(Change::Revert(epoch)))
            }
            // The move had committed, so it must be completed despite the cancellation.
            (Phase::Cancelling, Some(Reply::NotOwner)) => self.receive(),

            (Phase::Importing(_) | Phase::Discarding | Phase::Exporting | Phase::Freezing(_), reply) => {
                self.copy(map, reply)
            }
            (Phase::Switching | Phase::Releasing | Phase::Purging, reply) => self.clean_up(reply),
            (Phase::Ending, Some(Reply::Done)) => Next::Done(true).into(),
            // A call has failed, or the mover has asked for a cancellation. It then sees that in the map at its start.
            (Phase::Cancelling | Phase::Ending | Phase::GivingUp, _) => self.start_over(),
        }
    }

    fn give_up(&self) -> bool {
        false
    }
}
