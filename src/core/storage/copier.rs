//! The recipient of a [copy](crate::core::checkpoint::copy) of the leader's store, from the host's order to its verdict.
//!
//! A *checkpoint* is the snapshot of a member on disk: a flush of its store that the log records, without a file. The
//! *donor* is the member whose store is copied.

use alloc::format;
use alloc::vec::Vec;
use core::fmt::Display;
use core::time::Duration;

use crate::core::checkpoint::copy::{Cursor, Fetch, Recipient};
use crate::core::checkpoint::{Rules, Shipped, is_checkpoint};
use crate::core::host::{CopyWork, Input, SnapshotFault};
use crate::core::raft::{EntryId, NodeId, SnapshotMeta};

/// The pause after an answer without content, and after a failed call.
const PAUSE: Duration = Duration::from_millis(50);

/// How long calls may fail before the copy counts as failed.
const FAILING_MAX: Duration = Duration::from_secs(60);

/// A copy that did not fit is repeated when the disk has more space, or after this time: the store may have shrunk.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(300);

/// A copy needs no more disk space than three times its content, plus this.
const SLACK_BYTES: u64 = 16 << 20;

/// An answer of a donor that has content.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Piece<K, T> {
    /// Whether the copy starts over with it.
    pub is_start: bool,
    /// The cursor after it.
    pub cursor: Cursor<K>,
    /// What it adds to the copy.
    pub rows: T,
}

/// The outcome of a call. `None` means that the donor has nothing to send yet.
pub type Answer<K, T, E> = Result<Option<Piece<K, T>>, E>;

/// What an operator should learn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The member copies from this donor now.
    Began(NodeId),
    /// What was copied is of no use.
    StartedOver,
    /// The host no longer wants the copy.
    Cancelled,
}

/// The I/O of a copier, whose keys are `K` and whose copy is a `C`.
pub trait Executor<K, C> {
    /// The content of a piece.
    type Rows;
    /// A failure of the disk or of a call.
    type Error: Display;

    /// Calls the donor after a pause. The outcome goes to [`Copier::step`].
    fn call(&mut self, donor: NodeId, fetch: Fetch<K>, pause: Duration);
    /// Drops the outcome of the call that is under way.
    fn abandon_call(&mut self);
    /// Creates an empty store, which a start ignores until it is secured.
    fn create(&mut self) -> Result<C, Self::Error>;
    /// Adds a piece to the copy.
    fn add(&mut self, copy: &mut C, rows: Self::Rows) -> Result<(), Self::Error>;
    /// Makes the copy complete and durable, and returns its last entry.
    fn secure(&mut self, copy: &mut C) -> Result<EntryId, Self::Error>;
    /// Removes the copy.
    fn discard(&mut self, copy: C) -> Result<(), Self::Error>;
    /// Passes the copy to the apply loop.
    fn hand_over(&mut self, copy: C);
    /// Passes a report to the host.
    fn report(&mut self, report: Input);
    /// Tells the operator.
    fn log(&mut self, event: Event);
    /// The size of the copy's content.
    fn size_bytes(&self, copy: &C) -> u64;
    /// The free space of the disk, if that is known.
    fn free_bytes(&self) -> Option<u64>;
    /// Fails if the disk has less free space than this.
    fn require_space(&self, needed_bytes: u64) -> Result<(), Self::Error>;
    /// Whether an error says that the disk is full.
    fn is_full(error: &Self::Error) -> bool;
}

/// The previous copy did not fit on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Shortage {
    since: Duration,
    /// The free space that is worth another attempt.
    needed_bytes: u64,
}

/// The state of a member's copy. A crash loses it, but not a store that it has secured.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Copier<K, C, R = Shipped> {
    /// The donor and the checkpoint.
    goal: Option<(NodeId, EntryId)>,
    recipient: Recipient<K, R>,
    copy: Option<C>,
    is_calling: bool,
    /// When the donor last answered, or became the donor.
    answered_at: Duration,
    /// Whether the copy is reported, and waits for the host's verdict.
    is_reported: bool,
    shortage: Option<Shortage>,
}

impl<K, C, R> Default for Copier<K, C, R> {
    fn default() -> Self {
        Copier {
            goal: None,
            recipient: Recipient::default(),
            copy: None,
            is_calling: false,
            answered_at: Duration::ZERO,
            is_reported: false,
            shortage: None,
        }
    }
}

impl<K: Clone, C, R: Rules> Copier<K, C, R> {
    /// Takes the outcome of the open call and the host's orders, and then does what the goal calls for.
    ///
    /// # Errors
    /// The disk has failed, and not for lack of space.
    pub fn step<X: Executor<K, C>>(
        &mut self,
        now: Duration,
        answer: Option<Answer<K, X::Rows, X::Error>>,
        orders: impl IntoIterator<Item = CopyWork>,
        io: &mut X,
    ) -> Result<(), X::Error> {
        if let Some(answer) = answer {
            self.take_answer(now, answer, io).or_else(|error| self.give_up_if_full(now, error, io))?;
        }
        for order in orders {
            self.take_order(now, order, io)?;
        }
        self.advance(io).or_else(|error| self.give_up_if_full(now, error, io))
    }

    fn take_order<X: Executor<K, C>>(
        &mut self,
        now: Duration,
        order: CopyWork,
        io: &mut X,
    ) -> Result<(), X::Error> {
        match order {
            CopyWork::Reach(donor, checkpoint) => {
                let previous = self.goal.replace((donor, checkpoint));
                // Only the checkpoint has moved, so the copy goes on.
                if previous.is_some_and(|(previous_donor, _)| previous_donor == donor) {
                    return Ok(());
                }
                if let Err(error) = self.check_space(now, io) {
                    return self.give_up(&error, io);
                }
                io.log(Event::Began(donor));
                // A call to the previous donor is abandoned, and its failures do not count against the new one.
                self.abandon_call(io);
                self.answered_at = now;
            }
            CopyWork::Cancel => {
                if self.goal.take().is_some() {
                    io.log(Event::Cancelled);
                }
            }
            CopyWork::Accepted => {
                assert!(self.is_reported, "the verdict follows a report");
                io.hand_over(self.copy.take().expect("a reported copy stays until its verdict"));
                *self = Copier::default();
            }
            CopyWork::Declined => self.is_reported = false,
        }
        Ok(())
    }

    /// Fails if another copy would only fill the disk again.
    fn check_space<X: Executor<K, C>>(&mut self, now: Duration, io: &X) -> Result<(), X::Error> {
        if let Some(Shortage { since, needed_bytes }) = self.shortage
            && now < since + NO_SPACE_PAUSE
        {
            io.require_space(needed_bytes)?;
        }
        self.shortage = None;
        Ok(())
    }

    /// Adds the piece in an answer to the copy, and asks for the next one.
    fn take_answer<X: Executor<K, C>>(
        &mut self,
        now: Duration,
        answer: Answer<K, X::Rows, X::Error>,
        io: &mut X,
    ) -> Result<(), X::Error> {
        assert!(self.is_calling, "an abandoned call has no outcome");
        self.is_calling = false;
        let piece = match answer {
            Err(error) if now > self.answered_at + FAILING_MAX => return self.give_up(&error, io),
            // The connection may come back, and the copy then resumes where it was.
            Err(_) => None,
            Ok(piece) => {
                self.answered_at = now;
                piece
            }
        };
        let Some(Piece { is_start, cursor, rows }) = piece else {
            self.fetch(PAUSE, io);
            return Ok(());
        };

        // A piece that starts a copy cannot be added to what was copied before.
        let starts_over = self.recipient.advance(cursor, is_start);
        if starts_over && let Some(old) = self.copy.take() {
            io.log(Event::StartedOver);
            io.discard(old)?;
        }

        // The donor reads the next piece while this one is written.
        self.fetch(Duration::ZERO, io);
        let copy = match &mut self.copy {
            Some(copy) => copy,
            none => none.insert(io.create()?),
        };
        io.add(copy, rows)
    }

    /// Asks for the next piece, unless the copy has reached its goal.
    fn fetch(&mut self, pause: Duration, io: &mut impl Executor<K, C>) {
        let (donor, checkpoint) = self.goal.expect("a copier without a goal has no call");
        if let Some(fetch) = self.recipient.next(checkpoint.index) {
            self.is_calling = true;
            io.call(donor, fetch, pause);
        }
    }

    fn abandon_call(&mut self, io: &mut impl Executor<K, C>) {
        self.is_calling = false;
        io.abandon_call();
    }

    /// Discards the copy, continues it, or reports it.
    fn advance<X: Executor<K, C>>(&mut self, io: &mut X) -> Result<(), X::Error> {
        // The log may name the reported copy, so the copy must not change before the host's verdict.
        if self.is_reported {
            return Ok(());
        }
        // The host has cancelled the copy, or it has failed.
        if self.goal.is_none() {
            self.recipient = Recipient::default();
            self.abandon_call(io);
            return self.copy.take().map_or(Ok(()), |copy| io.discard(copy));
        }
        if !self.is_calling {
            self.fetch(Duration::ZERO, io);
        }
        // Nothing is left to fetch. The copy must be durable before the log can name it.
        if !self.is_calling {
            let last = io.secure(self.copy.as_mut().expect("a complete copy has had a piece"))?;
            self.is_reported = true;
            io.report(Input::Copied(last));
        }
        Ok(())
    }

    /// Gives up a copy for which the disk has no space, and notes how much another attempt needs. Passes any other
    /// error on.
    fn give_up_if_full<X: Executor<K, C>>(
        &mut self,
        now: Duration,
        error: X::Error,
        io: &mut X,
    ) -> Result<(), X::Error> {
        if !X::is_full(&error) {
            return Err(error);
        }
        let copied_bytes = self.copy.as_ref().map_or(0, |copy| io.size_bytes(copy));
        self.give_up(&error, io)?;

        // Another attempt needs clearly more space than is free without the copy. But another program may have filled
        // the disk and freed its space by now, so it is also enough if what was copied would surely fit.
        self.shortage = io.free_bytes().map(|free| Shortage {
            since: now,
            needed_bytes: (free + free / 16 + 1).min(3 * copied_bytes + SLACK_BYTES),
        });
        Ok(())
    }

    /// Discards the copy. The host starts another after a pause.
    fn give_up<X: Executor<K, C>>(&mut self, error: &X::Error, io: &mut X) -> Result<(), X::Error> {
        if let Some((donor, checkpoint)) = self.goal.take() {
            let reason = format!("the copy of the store of member {donor:x} failed: {error}");
            io.report(Input::SnapshotFailed(SnapshotFault::Receive, checkpoint, reason));
        }
        self.advance(io)
    }
}

/// The copies that were handed over and wait for their load, oldest first. Each comes with its last entry.
pub type Accepted<C> = Vec<(EntryId, C)>;

/// Prepares the load of a snapshot that the durable log names. Returns its copy if it is a checkpoint. `wait` returns
/// the next copies that the copier hands over.
///
/// If one sync covers several snapshots, only the last is loaded. So this discards all earlier copies, before a snapshot
/// file too. A file waits for no copy: one that is handed over later stays until the next load or start.
pub fn take_accepted<C, E>(
    snapshot: &SnapshotMeta,
    accepted: &mut Accepted<C>,
    mut wait: impl FnMut() -> Result<Accepted<C>, E>,
    mut discard: impl FnMut(C) -> Result<(), E>,
) -> Result<Option<C>, E> {
    let is_overtaken = |(last, _): &(EntryId, C)| last.index < snapshot.last.index;
    let needs_copy = is_checkpoint(snapshot);
    while needs_copy && accepted.iter().all(is_overtaken) {
        accepted.extend(wait()?);
    }
    let overtaken_count = accepted.partition_point(is_overtaken);
    for (_, copy) in accepted.drain(..overtaken_count) {
        discard(copy)?;
    }
    if !needs_copy {
        return Ok(None);
    }
    let (last, copy) = accepted.remove(0);
    assert_eq!(last, snapshot.last, "the log names only a checkpoint whose copy was accepted");
    Ok(Some(copy))
}
