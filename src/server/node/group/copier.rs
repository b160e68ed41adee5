//! The thread that [copies](crate::core::checkpoint::copy) the leader's store when the log no longer reaches this member.
//!
//! The *donor* is the member whose store is copied.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;
use std::time::{Duration, Instant};

use crate::core::host::{CopyWork, Input};
use crate::core::kv::View;
use crate::core::raft::{EntryId, NodeId};
use crate::core::storage::copier::{self, Copier, Event, Executor};
use crate::server::handoff::{Closed, Pending, Receiver, Sender, answer, block_on};
use crate::server::node::storage::disk::{Disk, free_bytes, is_full, require_space};
use crate::server::node::storage::engine::copy::{self, Piece};
use crate::server::node::storage::engine::{StoredEngine, Stores};
use crate::server::node::storage::fetch::Fetch;
use crate::server::node::transport::FetchCall;

/// The thread's ends of its channels.
pub(super) struct Channels {
    pub(super) from_driver: Receiver<CopyWork>,
    pub(super) to_transport: Sender<FetchCall>,
    /// Takes accepted copies to the apply thread.
    pub(super) to_applier: Sender<(EntryId, StoredEngine)>,
    pub(super) to_driver: Sender<Input>,
}

/// The donor's answer to a call: an encoded [`Piece`].
type Answer = io::Result<Vec<u8>>;

/// The I/O of the [`Copier`].
struct Shell {
    stores: Arc<Stores>,
    channels: Channels,
    /// The call that is under way.
    call: Option<Pending<Answer>>,
}

/// Runs until the server stops.
///
/// # Errors
/// The disk failed.
pub(super) fn run(stores: Arc<Stores>, channels: Channels) -> io::Result<()> {
    let begun = Instant::now();
    let mut shell = Shell { stores, channels, call: None };
    let mut copier = Copier::<Vec<u8>, StoredEngine>::default();
    let mut orders = Vec::new();
    // A copy that is left behind is removed at the next start, unless the log names it.
    while let Ok(answer) = block_on(poll_fn(|context| shell.poll_inputs(context, &mut orders))) {
        let answer = answer.map(|answer| shell.decode(&answer?));
        copier.step(begun.elapsed(), answer, orders.drain(..), &mut shell)?;
    }
    Ok(())
}

impl Shell {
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

    fn decode(&self, bytes: &[u8]) -> copier::Answer<Vec<u8>, Piece, io::Error> {
        let piece = Piece::decode(bytes)?;
        self.stores.monitor.copied_bytes.add(bytes.len() as u64);
        Ok(piece.map(|rows| copier::Piece { is_start: rows.is_start(), cursor: rows.cursor.clone(), rows }))
    }
}

impl Executor<Vec<u8>, StoredEngine> for Shell {
    type Rows = Piece;
    type Error = io::Error;

    fn call(&mut self, donor: NodeId, fetch: copy::Fetch, pause: Duration) {
        thread::sleep(pause);
        let (responder, call) = answer();
        drop(self.channels.to_transport.push(FetchCall { donor, fetch: Fetch::Store(fetch), responder }));
        self.call = Some(call);
    }

    fn abandon_call(&mut self) {
        self.call = None;
    }

    fn create(&mut self) -> io::Result<StoredEngine> {
        StoredEngine::create(&self.stores)
    }

    fn add(&mut self, copy: &mut StoredEngine, piece: Piece) -> io::Result<()> {
        piece.add_to(copy)?;
        copy.make_room("copying the leader's store")
    }

    fn secure(&mut self, copy: &mut StoredEngine) -> io::Result<EntryId> {
        copy.secure().map(|()| copy.position().applied)
    }

    fn discard(&mut self, copy: StoredEngine) -> io::Result<()> {
        copy.discard()
    }

    fn hand_over(&mut self, copy: StoredEngine) {
        tracing::info!("copied {} keys, {} MiB", copy.engine.key_count(), copy.engine.size_bytes() >> 20);
        drop(self.channels.to_applier.push((copy.position().applied, copy)));
    }

    fn report(&mut self, report: Input) {
        drop(self.channels.to_driver.push(report));
    }

    fn log(&mut self, event: Event) {
        match event {
            Event::Began(donor) => {
                tracing::info!("copying the store of member {donor:x}: the log no longer reaches this member")
            }
            Event::StartedOver => tracing::warn!(
                "the copy starts over: its source has changed, or this member is slower than the writes"
            ),
            Event::Cancelled => {
                tracing::info!("stopped copying: the log has reached this member, or the leader has changed")
            }
        }
    }

    fn size_bytes(&self, copy: &StoredEngine) -> u64 {
        copy.engine.size_bytes()
    }

    fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.stores.disk.path()?)
    }

    fn require_space(&self, needed_bytes: u64) -> io::Result<()> {
        self.stores.disk.path().map_or(Ok(()), |path| require_space(&path, needed_bytes))
    }

    fn is_full(error: &io::Error) -> bool {
        is_full(error)
    }
}
