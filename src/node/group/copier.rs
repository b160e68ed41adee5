//! The thread that [copies](crate::checkpoint::copy) the leader's store when the log no longer reaches this member.
//!
//! A *checkpoint* is the snapshot of a member on disk: a flush of its store that the log records, without a file. The
//! *donor* is the member whose store is copied.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;
use std::time::{Duration, Instant};

use crate::checkpoint::copy::Recipient;
use crate::handoff::{Closed, Pending, Receiver, Sender, answer, block_on};
use crate::host::{CopyWork, Input, SnapshotFault};
use crate::kv::View;
use crate::node::storage::disk::{Disk, free_bytes, is_full, require_space};
use crate::node::storage::engine::copy::Piece;
use crate::node::storage::engine::{StoredEngine, Stores};
use crate::node::storage::fetch::Fetch;
use crate::node::transport::FetchCall;
use crate::raft::{EntryId, NodeId};

/// The pause after an answer without content, and after a failed call.
const PAUSE: Duration = Duration::from_millis(50);

/// How long calls may fail before the copy counts as failed.
const FAILING_MAX: Duration = Duration::from_secs(60);

/// A copy that did not fit is repeated when the disk has more space, or after this time: the store may have shrunk.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(300);

/// A copy needs no more disk space than three times its content, plus this.
const SLACK_BYTES: u64 = 16 << 20;

/// The thread's ends of its channels.
pub(super) struct Channels {
    pub(super) from_driver: Receiver<CopyWork>,
    pub(super) to_transport: Sender<FetchCall>,
    /// Takes accepted copies to the apply thread.
    pub(super) to_applier: Sender<StoredEngine>,
    pub(super) to_driver: Sender<Input>,
}

/// The donor's answer to a call: an encoded [`Piece`].
type Answer = io::Result<Vec<u8>>;

struct Copier {
    stores: Arc<Stores>,
    channels: Channels,
    /// The donor and the checkpoint.
    goal: Option<(NodeId, EntryId)>,
    recipient: Recipient<Vec<u8>>,
    copy: Option<StoredEngine>,
    /// The call that is under way.
    call: Option<Pending<Answer>>,
    /// When the donor last answered, or became the donor.
    answered_at: Instant,
    /// Whether the copy is reported, and waits for the host's verdict.
    is_reported: bool,
    shortage: Option<Shortage>,
}

/// The previous copy did not fit on the disk.
struct Shortage {
    since: Instant,
    /// The free space that is worth another attempt.
    needed_bytes: u64,
}

/// Runs until the server stops.
///
/// # Errors
/// The disk failed.
pub(super) fn run(stores: Arc<Stores>, channels: Channels) -> io::Result<()> {
    let mut copier = Copier {
        stores,
        channels,
        goal: None,
        recipient: Recipient::default(),
        copy: None,
        call: None,
        answered_at: Instant::now(),
        is_reported: false,
        shortage: None,
    };
    let mut orders = Vec::new();
    loop {
        let Ok(answer) = block_on(poll_fn(|context| copier.poll_inputs(context, &mut orders))) else {
            // A copy that is left behind is removed at the next start, unless the log names it.
            return Ok(());
        };
        if let Some(answer) = answer {
            copier.take_answer(answer).or_else(|error| copier.give_up_if_full(error))?;
        }
        for order in orders.drain(..) {
            copier.take_order(order)?;
        }
        copier.advance().or_else(|error| copier.give_up_if_full(error))?;
    }
}

impl Copier {
    /// Takes the host's orders, and returns the answer to the current call if it has arrived. It is ready if there is
    /// either, and fails once the event loop is gone.
    fn poll_inputs(
        &mut self,
        context: &mut Context<'_>,
        orders: &mut Vec<CopyWork>,
    ) -> Poll<Result<Option<Answer>, Closed>> {
        let ordered = self.channels.from_driver.poll_take(context, orders);
        let mut answer = None;
        if let Some(call) = &mut self.call
            && let Poll::Ready(outcome) = Pin::new(call).poll(context)
        {
            self.call = None;
            // A call that the transport has dropped counts as failed.
            answer = Some(outcome.unwrap_or(Err(io::ErrorKind::NotConnected.into())));
        }
        match ordered {
            Poll::Ready(Err(closed)) => Poll::Ready(Err(closed)),
            Poll::Pending if answer.is_none() => Poll::Pending,
            _ => Poll::Ready(Ok(answer)),
        }
    }

    /// Takes an order of the host. [`advance`](Copier::advance) then acts on the new goal.
    fn take_order(&mut self, order: CopyWork) -> io::Result<()> {
        match order {
            CopyWork::Reach(donor, checkpoint) => {
                let previous = self.goal.replace((donor, checkpoint));
                // Only the checkpoint has moved, so the copy goes on.
                if previous.is_some_and(|(previous_donor, _)| previous_donor == donor) {
                    return Ok(());
                }
                if let Err(error) = self.check_space() {
                    return self.give_up(&error);
                }
                tracing::info!(
                    "copying the store of member {donor:x}: the log no longer reaches this member"
                );
                // A call to the previous donor is abandoned, and its failures do not count against the new one.
                self.call = None;
                self.answered_at = Instant::now();
            }
            CopyWork::Cancel => {
                if self.goal.take().is_some() {
                    tracing::info!(
                        "stopped copying: the log has reached this member, or the leader has changed"
                    );
                }
            }
            CopyWork::Accepted => {
                let copy = self.copy.take().expect("the verdict follows a report");
                tracing::info!(
                    "copied {} keys, {} MiB",
                    copy.engine.key_count(),
                    copy.engine.size_bytes() >> 20
                );
                drop(self.channels.to_applier.push(copy));
                self.goal = None;
                self.recipient = Recipient::default();
                self.is_reported = false;
            }
            CopyWork::Declined => self.is_reported = false,
        }
        Ok(())
    }

    /// Fails if another copy would only fill the disk again.
    fn check_space(&mut self) -> io::Result<()> {
        // After the pause a copy is tried anyway, because the donor's store may have shrunk.
        if let Some(Shortage { since, needed_bytes }) = self.shortage
            && let Some(path) = self.stores.disk.path()
            && since.elapsed() < NO_SPACE_PAUSE
        {
            require_space(&path, needed_bytes)?;
        }
        self.shortage = None;
        Ok(())
    }

    /// Adds the piece in an answer to the copy, and asks for the next one.
    fn take_answer(&mut self, answer: Answer) -> io::Result<()> {
        let piece = match answer.and_then(|bytes| Ok((Piece::decode(&bytes)?, bytes.len()))) {
            Err(error) if self.answered_at.elapsed() > FAILING_MAX => return self.give_up(&error),
            // The connection may come back, and the copy then resumes where it was.
            Err(_) => None,
            Ok((piece, size_bytes)) => {
                self.answered_at = Instant::now();
                self.stores.monitor.copied_bytes.add(size_bytes as u64);
                piece
            }
        };
        let Some(piece) = piece else {
            // The call has failed, or the donor has nothing to send yet. It is repeated after the pause.
            thread::sleep(PAUSE);
            return Ok(());
        };

        // A piece that starts a copy cannot be added to what was copied before.
        let starts_over = self.recipient.advance(piece.cursor.clone(), piece.is_start());
        if starts_over && let Some(old) = self.copy.take() {
            tracing::warn!(
                "the copy starts over: its source has changed, or this member is slower than the writes"
            );
            old.discard()?;
        }

        // The donor reads the next piece while this one is written.
        self.fetch();
        let copy = match &mut self.copy {
            Some(copy) => copy,
            none => none.insert(StoredEngine::create(&self.stores)?),
        };
        piece.add_to(copy)?;
        copy.make_room("copying the leader's store")
    }

    /// Asks for the next piece, unless the copy has reached its goal.
    fn fetch(&mut self) {
        let Some((donor, checkpoint)) = self.goal else { return };
        self.call = self.recipient.next(checkpoint.index).map(|fetch| {
            let (responder, call) = answer();
            drop(self.channels.to_transport.push(FetchCall { donor, fetch: Fetch::Store(fetch), responder }));
            call
        });
    }

    /// Does what the goal calls for: discards the copy, continues it, or reports it.
    fn advance(&mut self) -> io::Result<()> {
        // The log may name the reported copy, so the copy must not change before the host's verdict.
        if self.is_reported {
            return Ok(());
        }
        // The host has cancelled the copy, or it has failed.
        if self.goal.is_none() {
            self.recipient = Recipient::default();
            self.call = None;
            return self.copy.take().map_or(Ok(()), StoredEngine::discard);
        }
        if self.call.is_none() {
            self.fetch();
        }
        // Nothing is left to fetch. The copy must be durable before the log can name it.
        if let (None, Some(copy)) = (&self.call, &mut self.copy) {
            copy.secure()?;
            self.is_reported = true;
            drop(self.channels.to_driver.push(Input::Copied(copy.position().applied)));
        }
        Ok(())
    }

    /// Gives up a copy for which the disk has no space, and notes how much another attempt needs. Passes any other
    /// error on.
    fn give_up_if_full(&mut self, error: io::Error) -> io::Result<()> {
        if !is_full(&error) {
            return Err(error);
        }
        let copied_bytes = self.copy.as_ref().map_or(0, |copy| copy.engine.size_bytes());
        self.give_up(&error)?;

        // Another attempt needs clearly more space than is free without the copy. But another program may have filled
        // the disk and freed its space by now, so it is also enough if what was copied would surely fit.
        let free_bytes = self.stores.disk.path().and_then(|path| free_bytes(&path));
        self.shortage = free_bytes.map(|free| Shortage {
            since: Instant::now(),
            needed_bytes: (free + free / 16 + 1).min(3 * copied_bytes + SLACK_BYTES),
        });
        Ok(())
    }

    /// Discards the copy. The host starts another after a pause.
    fn give_up(&mut self, error: &io::Error) -> io::Result<()> {
        if let Some((donor, checkpoint)) = self.goal.take() {
            let reason = format!("the copy of the store of member {donor:x} failed: {error}");
            let failure = Input::SnapshotFailed(SnapshotFault::Receive, checkpoint, reason);
            drop(self.channels.to_driver.push(failure));
        }
        self.advance()
    }
}
