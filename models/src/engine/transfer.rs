//! The two ends of a copy: the shipped [`Donor`] and [`Recipient`], and a stand-in for the shell and the host.
//!
//! A request and its answer are one step. A delay would change nothing, because the recipient waits for the answer.

use dkv::checkpoint::FlushId;
use dkv::checkpoint::copy::{Answer, Cursor, Donor, Fetch, Recipient};
use dkv::raft::NodeId;

use super::bugs::{EngineBug, Injected, is};
use super::member::{Member, Store};
use super::rows::{KEYS, Layer, Log, Rows, ascending, entry, write};

/// A leader that has applied the whole log. Its flushes take one step, and each counts as one byte.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    base: Rows,
    pub(super) flushed: u8,
    /// All its checkpoints, in order.
    pub(super) checkpoints: Vec<u8>,
    lineage: u64,
    donor: Donor<(Layer, u8), Injected>,
}

/// What an answer carries.
struct Batch {
    is_start: bool,
    layer: Layer,
    cursor: Cursor<usize>,
}

impl Leader {
    /// A leader with a checkpoint at the end of the log.
    pub(super) fn new(log: &Log, kept_bytes_max: u64) -> Leader {
        let flushed = log.last();
        let donor = Donor::new(FlushId::default(), kept_bytes_max);
        Leader { base: log.fold(flushed), flushed, checkpoints: vec![flushed], lineage: 0, donor }
    }

    /// Its latest checkpoint.
    pub(super) fn mark(&self) -> u8 {
        self.checkpoints[self.checkpoints.len() - 1]
    }

    pub(super) fn flush(&mut self, log: &Log) {
        let mut layer = Layer::default();
        log.apply(self.flushed, log.last(), &mut layer);
        write(&mut self.base, layer, KEYS);
        self.flushed = log.last();
        self.donor.flushed((layer, self.flushed), 1);
    }

    pub(super) fn checkpoint(&mut self, log: &Log) {
        self.flush(log);
        self.checkpoints.push(self.flushed);
    }

    /// A restart loses the kept flushes. The new lineage tells a recipient that its cursor is no longer valid.
    pub(super) fn restart(&mut self, kept_bytes_max: u64) {
        if !is(EngineBug::LineageReused) {
            self.lineage += 1;
        }
        self.donor = Donor::new(FlushId { lineage: self.lineage, number: 0 }, kept_bytes_max);
    }

    /// The answer to a request, or `None` if the copy is up to date. An answer has at most one row, so that flushes
    /// can fall between any two rows.
    fn answer(&mut self, cursor: Option<Cursor<usize>>) -> Option<Batch> {
        let one_row = |is_start, flush, from| {
            let mut rows = ascending(&self.base, from);
            let mut layer = Layer::default();
            if let Some((key, value)) = rows.next() {
                layer[key] = Some(Some(value));
            }
            let applied = entry(self.flushed).index;
            let rest = rows.next().map(|(key, _)| key);
            Batch { is_start, layer, cursor: Cursor { flush, applied, rest } }
        };
        match self.donor.answer(NodeId(2), cursor) {
            Answer::Start(flush) => Some(one_row(true, flush, 0)),
            Answer::Rows(flush, from) => Some(one_row(false, flush, from)),
            Answer::Changes(flush, (layer, applied), rest) => {
                let cursor = Cursor { flush, applied: entry(applied).index, rest };
                Some(Batch { is_start: false, layer, cursor })
            }
            Answer::UpToDate => None,
        }
    }
}

/// What has happened to a copy. Only witnesses read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Event {
    ChangesBetweenRows,
    Overflow,
    DonorRestart,
    NewerCheckpoint,
    Declined,
}

/// The follower's side of a copy. A crash loses it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Copier {
    /// The checkpoint that the host waits for.
    pub(super) goal: Option<u8>,
    recipient: Recipient<usize, Injected>,
    /// The last entry in the copy.
    position: u8,
    /// The checkpoint of the report that the host has yet to answer.
    reported: Option<u8>,
    /// The latest notable event. Keeping all would multiply the states.
    event: Option<Event>,
}

impl Copier {
    /// Whether the copy is reported, and the host will accept it.
    pub(super) fn is_installing_after(&self, event: Event) -> bool {
        self.reported.is_some() && self.reported == self.goal && self.event == Some(event)
    }

    /// Whether the next step is a request for rows or changes.
    pub(super) fn is_fetching(&self) -> bool {
        let next = self.goal.and_then(|goal| self.recipient.next(entry(goal).index));
        self.reported.is_none() && matches!(next, Some(Fetch::After(_)))
    }

    /// Takes the next step of the copy. If that is a request for rows or changes, its answer may be lost.
    pub(super) fn step(&mut self, leader: &mut Leader, member: &mut Member, log: &Log, is_lost: bool) {
        let Some(goal) = self.goal else { return };

        // The host answers a report. It declines the copy if the goal has moved in the meantime.
        if let Some(reported) = self.reported.take() {
            if reported == goal
                && let Some(copy) = member.copy.take()
            {
                member.accept(goal, copy);
                *self = Copier::default();
            } else {
                self.event = Some(Event::Declined);
            }
            return;
        }

        match self.recipient.next(entry(goal).index) {
            // The copy is at the goal. It becomes durable with its position, and is reported.
            None => {
                member.copy.get_or_insert_default().position = Some(self.position);
                self.reported = Some(goal);
            }
            // The copy has passed the goal, and cannot go back. It needs a later checkpoint.
            Some(Fetch::Checkpoint(least)) if entry(leader.mark()).index < least => {
                leader.checkpoint(log);
                self.event = Some(Event::NewerCheckpoint);
            }
            // The leader has such a checkpoint. Its announcement is an action of its own.
            Some(Fetch::Checkpoint(_)) => {}
            Some(Fetch::After(cursor)) => {
                // The donor sees the request even if its answer is lost.
                let Some(batch) = leader.answer(cursor.clone()) else { return };
                if is_lost {
                    return;
                }
                if let Some(event) = cursor.and_then(|before| event(&before, &batch)) {
                    self.event = Some(event);
                }
                self.write(batch, member);
            }
        }
    }

    /// Writes an answer into the copy. Changes of keys beyond the cursor are left out, because those rows are still
    /// to come.
    fn write(&mut self, Batch { is_start, layer, cursor }: Batch, member: &mut Member) {
        let end = cursor.rest.unwrap_or(KEYS);
        let old_rows = member.live_rows();
        self.position = cursor.applied.0 as u8;
        let copy = member.copy.get_or_insert_default();
        let must_start_over = self.recipient.advance(cursor, is_start);
        if must_start_over {
            *copy = Store::default();
            if is(EngineBug::CopyMergedIntoOldStore) {
                copy.rows = old_rows;
            }
        }
        write(&mut copy.rows, layer, end);
        // A declined copy stays complete, so its position moves with its rows.
        if copy.position.is_some() && !is(EngineBug::DeclinedCopyKeepsPosition) {
            copy.position = Some(self.position);
        }
    }
}

/// What an answer shows about the copy. A new start within one lineage means that the donor has dropped a flush
/// which the copy needs.
fn event(before: &Cursor<usize>, Batch { is_start, cursor, .. }: &Batch) -> Option<Event> {
    match is_start {
        true if before.flush.lineage == cursor.flush.lineage => Some(Event::Overflow),
        true => Some(Event::DonorRestart),
        false => (cursor.rest.is_some() && before.flush != cursor.flush).then_some(Event::ChangesBetweenRows),
    }
}
