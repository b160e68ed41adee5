//! The two ends of a copy: the shipped [`Donor`] and [copier](copier::Copier), their I/O, and a stand-in for the host.
//!
//! A request and its answer are one step. A delay would change nothing, because the recipient waits for the answer.

use std::convert::Infallible;
use std::time::Duration;

use dkv::checkpoint::FlushId;
use dkv::checkpoint::copy::{Answer, Cursor, Donor, Fetch};
use dkv::host::{CopyWork, Input};
use dkv::policy::copier::{self, Executor, Piece};
use dkv::raft::{EntryId, NodeId};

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

/// What an answer carries: changes, the first key that they must leave out, and the position after them.
type Batch = Piece<usize, (Layer, usize, u8)>;

/// Changes of keys beyond the cursor are left out, because those rows are still to come.
fn batch(is_start: bool, layer: Layer, cursor: Cursor<usize>) -> Batch {
    Batch { is_start, rows: (layer, cursor.rest.unwrap_or(KEYS), cursor.applied.0 as u8), cursor }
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
            batch(is_start, layer, Cursor { flush, applied, rest })
        };
        match self.donor.answer(NodeId(2), cursor) {
            Answer::Start(flush) => Some(one_row(true, flush, 0)),
            Answer::Rows(flush, from) => Some(one_row(false, flush, from)),
            Answer::Changes(flush, (layer, applied), rest) => {
                let cursor = Cursor { flush, applied: entry(applied).index, rest };
                Some(batch(false, layer, cursor))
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
    /// Its copy is the last entry in the member's new store.
    shipped: copier::Copier<usize, u8, Injected>,
    call: Option<Fetch<usize>>,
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
        matches!(self.call, Some(Fetch::After(_)))
    }

    /// The host orders a copy up to this checkpoint.
    pub(super) fn reach(&mut self, checkpoint: u8, member: &mut Member) {
        self.goal = Some(checkpoint);
        self.run(None, Some(CopyWork::Reach(NodeId(1), entry(checkpoint))), member);
    }

    /// The host answers a report, or the leader a request. The answer with rows or changes may be lost.
    pub(super) fn step(&mut self, leader: &mut Leader, member: &mut Member, log: &Log, is_lost: bool) {
        // The host declines the copy if the goal has moved in the meantime.
        if let Some(reported) = self.reported.take() {
            let is_accepted = self.goal.take_if(|goal| *goal == reported).is_some();
            self.event = (!is_accepted).then_some(Event::Declined);
            return self.run(
                None,
                Some(if is_accepted { CopyWork::Accepted } else { CopyWork::Declined }),
                member,
            );
        }

        let answer = match self.call.take() {
            // The copy has passed the goal, and cannot go back. The announcement is an action of its own.
            Some(Fetch::Checkpoint(least)) => {
                if entry(leader.mark()).index < least {
                    leader.checkpoint(log);
                    self.event = Some(Event::NewerCheckpoint);
                }
                None
            }
            Some(Fetch::After(cursor)) => {
                // The donor sees the request even if its answer is lost.
                let batch = leader.answer(cursor.clone()).filter(|_| !is_lost);
                self.event = cursor
                    .zip(batch.as_ref())
                    .and_then(|(before, batch)| event(&before, batch))
                    .or(self.event);
                batch
            }
            None => return,
        };
        self.run(Some(answer), None, member);
    }

    fn run(&mut self, answer: Option<Option<Batch>>, order: Option<CopyWork>, member: &mut Member) {
        let mut shell = Shell { goal: self.goal, call: &mut self.call, reported: &mut self.reported, member };
        let Ok(()) = self.shipped.step(Duration::ZERO, answer.map(Ok), order, &mut shell);
    }
}

/// The I/O of the copier. Its disk never fails, and no time passes.
struct Shell<'a> {
    goal: Option<u8>,
    call: &'a mut Option<Fetch<usize>>,
    reported: &'a mut Option<u8>,
    member: &'a mut Member,
}

impl Executor<usize, u8> for Shell<'_> {
    type Rows = (Layer, usize, u8);
    type Error = Infallible;

    fn call(&mut self, _: NodeId, fetch: Fetch<usize>, _: Duration) {
        *self.call = Some(fetch);
    }

    fn abandon_call(&mut self) {
        *self.call = None;
    }

    fn create(&mut self) -> Result<u8, Infallible> {
        let rows =
            if is(EngineBug::CopyMergedIntoOldStore) { self.member.live_rows() } else { Rows::default() };
        self.member.copy = Some(Store { rows, ..Store::default() });
        Ok(0)
    }

    fn add(&mut self, position: &mut u8, rows: Self::Rows) -> Result<(), Infallible> {
        let (layer, end, applied) = rows;
        let copy = self.member.copy.as_mut().expect("it was created");
        write(&mut copy.rows, layer, end);
        *position = applied;
        // A declined copy stays complete, so its position moves with its rows.
        if copy.position.is_some() && !is(EngineBug::DeclinedCopyKeepsPosition) {
            copy.position = Some(applied);
        }
        Ok(())
    }

    fn secure(&mut self, position: &mut u8) -> Result<EntryId, Infallible> {
        self.member.copy.as_mut().expect("it was created").position = Some(*position);
        // The host takes the copy for the checkpoint that it has ordered, so that the properties compare the two.
        *position = self.goal.expect("only a copy with a goal is complete");
        Ok(entry(*position))
    }

    fn discard(&mut self, _: u8) -> Result<(), Infallible> {
        self.member.copy = None;
        Ok(())
    }

    fn hand_over(&mut self, checkpoint: u8) {
        let copy = self.member.copy.take().expect("it was created");
        self.member.accept(checkpoint, copy);
    }

    fn report(&mut self, report: Input) {
        let Input::Copied(last) = report else { unreachable!("nothing fails") };
        *self.reported = Some(last.index.0 as u8);
    }

    fn log(&mut self, _: copier::Event) {}

    fn size_bytes(&self, _: &u8) -> u64 {
        0
    }

    fn free_bytes(&self) -> Option<u64> {
        None
    }

    fn require_space(&self, _: u64) -> Result<(), Infallible> {
        Ok(())
    }

    fn is_full(error: &Infallible) -> bool {
        match *error {}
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
