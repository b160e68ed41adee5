//! The thread that [copies](crate::checkpoint::copy) the leader's store when the log no longer reaches this member.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use crate::checkpoint::copy::Recipient;
use crate::handoff::{Pending, Receiver, Sender, answer, block_on};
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
    pub(super) work: Receiver<CopyWork>,
    pub(super) fetches: Sender<FetchCall>,
    /// Takes accepted copies to the apply thread.
    pub(super) accepted: Sender<StoredEngine>,
    pub(super) reports: Sender<Input>,
}

struct Copier {
    stores: Arc<Stores>,
    channels: Channels,
    /// The donor and the checkpoint.
    goal: Option<(NodeId, EntryId)>,
    recipient: Recipient<Vec<u8>>,
    copy: Option<StoredEngine>,
    /// The call that is under way.
    call: Option<Pending<io::Result<Vec<u8>>>>,
    answered_at: Instant,
    /// Whether the copy is reported, and waits for the host's verdict.
    is_reported: bool,
    /// When a copy did not fit, and the free space that is worth another attempt.
    shortage: Option<(Instant, u64)>,
}

/// Runs until the server stops.
///
/// # Errors
/// The disk failed.
pub(super) fn run(stores: Arc<Stores>, channels: Channels) -> io::Result<()> {
    let recipient = Recipient::default();
    let answered_at = Instant::now();
    let mut copier = Copier {
        stores,
        channels,
        goal: None,
        recipient,
        copy: None,
        call: None,
        answered_at,
        is_reported: false,
        shortage: None,
    };
    let mut orders = Vec::new();
    loop {
        let mut answer = None;
        let is_open = block_on(poll_fn(|context| {
            let ordered = copier.channels.work.poll_take(context, &mut orders);
            if let Some(Poll::Ready(outcome)) = copier.call.as_mut().map(|call| Pin::new(call).poll(context))
            {
                copier.call = None;
                answer = Some(outcome.unwrap_or(Err(io::ErrorKind::NotConnected.into())));
            }
            if ordered.is_ready() || answer.is_some() {
                Poll::Ready(!matches!(ordered, Poll::Ready(Err(_))))
            } else {
                Poll::Pending
            }
        }));
        // A copy that is left behind is removed at the next start, unless the log names it.
        if !is_open {
            return Ok(());
        }
        let answered = answer.map_or(Ok(()), |answer| copier.take_answer(answer));
        answered.or_else(|error| copier.give_up_if_full(error))?;
        orders.drain(..).try_for_each(|order| copier.take_order(order))?;
        copier.advance().or_else(|error| copier.give_up_if_full(error))?;
    }
}

impl Copier {
    fn take_order(&mut self, order: CopyWork) -> io::Result<()> {
        match order {
            CopyWork::Reach(donor, checkpoint) => {
                if self.goal.replace((donor, checkpoint)).is_none_or(|(old, _)| old != donor) {
                    if let Err(error) = self.check_space() {
                        return self.give_up(&error);
                    }
                    tracing::info!(
                        "copying the store of member {donor:x}: the log no longer reaches this member"
                    );
                    self.call = None;
                    self.answered_at = Instant::now();
                }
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
                drop(self.channels.accepted.push(copy));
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
        if let Some(((since, needed_bytes), path)) = self.shortage.zip(self.stores.disk.path())
            && since.elapsed() < NO_SPACE_PAUSE
        {
            require_space(&path, needed_bytes)?;
        }
        self.shortage = None;
        Ok(())
    }

    fn take_answer(&mut self, answer: io::Result<Vec<u8>>) -> io::Result<()> {
        let piece = match answer.and_then(|bytes| Ok((Piece::decode(&bytes)?, bytes.len()))) {
            Err(error) if self.answered_at.elapsed() > FAILING_MAX => return self.give_up(&error),
            Err(_) => None,
            Ok((piece, size_bytes)) => {
                self.answered_at = Instant::now();
                self.stores.monitor.copied_bytes.add(size_bytes as u64);
                piece
            }
        };
        let Some(piece) = piece else {
            thread::sleep(PAUSE);
            return Ok(());
        };
        if self.recipient.advance(piece.cursor.clone(), piece.is_start())
            && let Some(old) = self.copy.take()
        {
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
            drop(self.channels.fetches.push(FetchCall { donor, fetch: Fetch::Store(fetch), responder }));
            call
        });
    }

    /// Does what the goal calls for: discards the copy, continues it, or reports it.
    fn advance(&mut self) -> io::Result<()> {
        if self.is_reported {
            return Ok(());
        }
        if self.goal.is_none() {
            self.recipient = Recipient::default();
            self.call = None;
            return self.copy.take().map_or(Ok(()), StoredEngine::discard);
        }
        if self.call.is_none() {
            self.fetch();
        }
        if let (None, Some(copy)) = (&self.call, &mut self.copy) {
            copy.secure()?;
            self.is_reported = true;
            drop(self.channels.reports.push(Input::Copied(copy.position().applied)));
        }
        Ok(())
    }

    fn give_up_if_full(&mut self, error: io::Error) -> io::Result<()> {
        if !is_full(&error) {
            return Err(error);
        }
        let copied_bytes = self.copy.as_ref().map_or(0, |copy| copy.engine.size_bytes());
        self.give_up(&error)?;
        // Another program may have filled the disk, and may have freed its space by now.
        let needed = |free: u64| (free + free / 16 + 1).min(3 * copied_bytes + SLACK_BYTES);
        self.shortage =
            self.stores.disk.path().and_then(|path| Some((Instant::now(), needed(free_bytes(&path)?))));
        Ok(())
    }

    /// Discards the copy. The host starts another after a pause.
    fn give_up(&mut self, error: &io::Error) -> io::Result<()> {
        if let Some((donor, checkpoint)) = self.goal.take() {
            let reason = format!("the copy of the store of member {donor:x} failed: {error}");
            drop(self.channels.reports.push(Input::SnapshotFailed(
                SnapshotFault::Receive,
                checkpoint,
                reason,
            )));
        }
        self.advance()
    }
}
