//! The memory and the threads that calls may use: a budget for the member, and a share of it for each connection.
//!
//! | resource | held | when it runs out |
//! |---|---|---|
//! | requests | until they are answered | the request is refused |
//! | small replies | until HTTP/2 has written them | the reply is sent like a large one |
//! | pieces of large replies | until HTTP/2 has written them | each connection continues with one piece of its own |
//! | reservations, for what must be built whole | until the reply is encoded | unread replies are cancelled |
//! | long lines of the JSON gateway | until HTTP has written them | the line is sent in several chunks |
//! | turns on other threads | while keys are counted or sorted | the request waits |
//! | threads for short reads from disk | until the read ends | the request waits |
//! | slots for [streams](crate::server::api::grpc::stream), which have buffers of their own | until the stream ends | the stream is refused |
//!
//! A client that stops reading therefore blocks no other connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use prost::bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;

use super::Remote;
use super::inbound::WindowUse;
use crate::server::api::errors;
use crate::server::api::limits::{CONNECTION_STREAMS, MemoryLimits};
use crate::server::node::shards::RangePlaces;

/// A reply of up to this size is small. A larger one is sent in pieces of this size.
pub(crate) const PIECE_BYTES: usize = 32 << 10;

/// The last quarter of the memory for requests is for those up to this size, so that unfinished large ones cannot lock
/// out all clients.
const SMALL_REQUEST_BYTES: usize = 64 << 10;

const RESERVATION_TIMEOUT: Duration = Duration::from_secs(5);

/// How many calls of one connection may wait for their rate.
const CONNECTION_WAITING_CALLS: usize = CONNECTION_STREAMS / 2;

const MEMBER_TURNS: usize = 8;
const CONNECTION_TURNS: usize = 2;

const MEMBER_READS: usize = 64;
const CONNECTION_READS: usize = 16;

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits))
}

pub(crate) async fn acquire(semaphore: &Arc<Semaphore>, permits: u32) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_many_owned(permits).await.expect("the semaphore is never closed")
}

/// What all calls of a member may use together.
pub(crate) struct Budget {
    request_bytes: Arc<Semaphore>,
    small_bytes: Arc<Semaphore>,
    line_bytes: Arc<Semaphore>,
    pieces: Arc<Semaphore>,
    reserved_bytes: Arc<Semaphore>,
    turns: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    /// How many requests wait for `reserved_bytes`.
    waiting: AtomicUsize,
    limits: MemoryLimits,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget::new(MemoryLimits::default())
    }
}

impl Budget {
    pub(crate) fn new(limits: MemoryLimits) -> Budget {
        Budget {
            limits,
            request_bytes: semaphore(limits.request_bytes),
            small_bytes: semaphore(limits.reserved_bytes / 16),
            line_bytes: semaphore(limits.reserved_bytes),
            pieces: semaphore(limits.reserved_bytes / 4 / PIECE_BYTES),
            reserved_bytes: semaphore(limits.reserved_bytes),
            turns: semaphore(MEMBER_TURNS),
            reads: semaphore(MEMBER_READS),
            streams: semaphore(limits.streams),
            waiting: AtomicUsize::new(0),
        }
    }

    /// Waits for memory for a line of the JSON gateway. Returns `None` if the line would take more than half of all.
    pub(crate) async fn line(&self, bytes: usize) -> Option<Permit> {
        let bytes = (bytes <= self.limits.reserved_bytes / 2).then_some(bytes as u32)?;
        Some(Permit { _connection: None, _member: Some(acquire(&self.line_bytes, bytes).await) })
    }
}

/// What the calls of one connection may use.
pub(crate) struct Share {
    pub(crate) remote: Remote,
    pub(crate) window: WindowUse,
    member: Arc<Budget>,
    request_bytes: Arc<Semaphore>,
    /// Its places for the ranges of a sharded cluster.
    pub(crate) ranges: RangePlaces,
    /// One piece that does not count against the member's budget.
    own_piece: Arc<Semaphore>,
    pieces: Arc<Semaphore>,
    reserved_bytes: Arc<Semaphore>,
    turns: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    waiting_calls: Arc<Semaphore>,
}

/// A part of a share or of the budget. Dropping it gives it back.
pub(crate) struct Permit {
    _connection: Option<OwnedSemaphorePermit>,
    _member: Option<OwnedSemaphorePermit>,
}

impl Permit {
    /// Keeps the permit until HTTP/2 has written or discarded the bytes.
    pub(crate) fn attach(self, bytes: Vec<u8>) -> Bytes {
        Bytes::from_owner(Charged { bytes, _permit: self })
    }
}

/// The memory that a request holds. Dropping it gives it back.
pub(crate) struct Held {
    connection: OwnedSemaphorePermit,
    member: OwnedSemaphorePermit,
}

impl Held {
    pub(crate) fn merge(&mut self, more: Held) {
        self.connection.merge(more.connection);
        self.member.merge(more.member);
    }
}

struct Charged {
    bytes: Vec<u8>,
    _permit: Permit,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Share {
    #[cfg(test)]
    pub(crate) fn of(member: &Arc<Budget>) -> Arc<Share> {
        Share::of_client(member, Remote::default())
    }

    pub(crate) fn of_client(member: &Arc<Budget>, remote: Remote) -> Arc<Share> {
        Arc::new(Share {
            remote,
            window: WindowUse::default(),
            member: Arc::clone(member),
            own_piece: semaphore(1),
            request_bytes: semaphore(member.limits.connection_request_bytes()),
            ranges: RangePlaces::default(),
            pieces: semaphore(member.limits.reserved_bytes / 32 / PIECE_BYTES),
            reserved_bytes: semaphore(member.limits.connection_reserved_bytes()),
            turns: semaphore(CONNECTION_TURNS),
            reads: semaphore(CONNECTION_READS),
            streams: semaphore(CONNECTION_STREAMS),
            waiting_calls: semaphore(CONNECTION_WAITING_CALLS),
        })
    }

    pub(crate) fn limits(&self) -> MemoryLimits {
        self.member.limits
    }

    /// Takes memory for `count` more bytes of a request that holds `before`.
    pub(crate) fn hold(&self, count: usize, before: usize) -> Result<Held, Status> {
        let member = &self.member.request_bytes;
        let is_small = before + count <= SMALL_REQUEST_BYTES;
        // A connection's own renewals and reads must pass its large writes too.
        let is_scarce = member.available_permits() < self.limits().request_bytes / 4
            || self.request_bytes.available_permits() < self.limits().request_bytes / 16;
        if !is_small && is_scarce {
            return Err(errors::too_many());
        }
        // A frame has at most 16 MiB.
        let take = |memory: &Arc<Semaphore>| {
            Arc::clone(memory).try_acquire_many_owned(count as u32).map_err(|_| errors::too_many())
        };
        Ok(Held { connection: take(&self.request_bytes)?, member: take(member)? })
    }

    /// The member's memory that no request holds.
    #[cfg(test)]
    pub(crate) fn free_bytes(&self) -> usize {
        self.member.request_bytes.available_permits()
    }

    /// Memory for a whole reply, if the reply is small and the memory is free now.
    pub(crate) fn small(&self, bytes: usize) -> Option<Permit> {
        let bytes = (bytes <= PIECE_BYTES).then_some(bytes as u32)?;
        let member = Arc::clone(&self.member.small_bytes).try_acquire_many_owned(bytes).ok()?;
        Some(Permit { _connection: None, _member: Some(member) })
    }

    /// A slot for a long-lived stream, if one is free now.
    pub(crate) fn stream(&self) -> Option<Permit> {
        let take = |slots: &Arc<Semaphore>| Arc::clone(slots).try_acquire_owned().ok();
        Some(Permit { _connection: Some(take(&self.streams)?), _member: Some(take(&self.member.streams)?) })
    }

    /// A place for a call that waits for its rate, if one is free now.
    ///
    /// HTTP/2 limits the calls of a connection, and a client holds back all further ones. So waiting calls must leave as
    /// many to probes and renewals as long-lived streams do.
    pub(crate) fn waiting_place(&self) -> Option<Permit> {
        let waiting = CONNECTION_WAITING_CALLS - self.waiting_calls.available_permits();
        if waiting >= self.streams.available_permits() {
            return None;
        }
        let place = Arc::clone(&self.waiting_calls).try_acquire_owned().ok()?;
        Some(Permit { _connection: Some(place), _member: None })
    }

    /// Whether the connection only waits for its client to read the end of a stream. A call holds the share
    /// while its handler runs, and a stream holds its slot until its status is sent.
    pub(crate) fn has_only_ended_streams(self: &Arc<Share>) -> bool {
        Arc::strong_count(self) == 1 && self.streams.available_permits() < CONNECTION_STREAMS
    }

    /// Waits for memory for one piece.
    pub(crate) async fn piece(&self) -> Permit {
        let shared = async {
            let connection = acquire(&self.pieces, 1).await;
            Permit { _connection: Some(connection), _member: Some(acquire(&self.member.pieces, 1).await) }
        };
        tokio::select! {
            biased;
            permit = shared => permit,
            own = acquire(&self.own_piece, 1) => Permit { _connection: Some(own), _member: None },
        }
    }

    /// Reserves memory for something that is built whole, such as a sorted list. Small amounts need no reservation.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<Option<Permit>, Status> {
        if bytes <= PIECE_BYTES {
            return Ok(None);
        }
        let limit_bytes = self.limits().connection_reserved_bytes();
        if bytes > limit_bytes {
            return Err(errors::too_many_keys(limit_bytes));
        }
        let reserve = async {
            let connection = acquire(&self.reserved_bytes, bytes as u32).await;
            let _waiting = Waiting::new(&self.member.waiting);
            let member = acquire(&self.member.reserved_bytes, bytes as u32).await;
            Some(Permit { _connection: Some(connection), _member: Some(member) })
        };
        timeout(RESERVATION_TIMEOUT, reserve).await.map_err(|_| errors::too_many())
    }

    /// Whether a request waits for memory that other replies have reserved.
    pub(crate) fn is_contended(&self) -> bool {
        self.member.waiting.load(Ordering::Relaxed) > 0
    }

    /// Runs `work` here if it is short, and on another thread otherwise, because this thread serves other clients too.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        is_short: bool,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        if is_short {
            return work();
        }
        in_turn([&self.turns, &self.member.turns], work).await?
    }

    /// Runs a short read from disk on another thread. It does not wait for the long work of [`compute`](Share::compute).
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        in_turn([&self.reads, &self.member.reads], work).await
    }
}

/// Runs `work` on another thread, which keeps its turns even if the client cancels the call. With the box, the task is
/// compiled once for each type of result, and not for each caller.
async fn in_turn<T: Send + 'static>(
    [connection, member]: [&Arc<Semaphore>; 2],
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let turns = (acquire(connection, 1).await, acquire(member, 1).await);
    let done = spawn_blocking::<Box<dyn FnOnce() -> T + Send>, _>(Box::new(move || {
        let _turns = turns;
        work()
    }));
    done.await.map_err(|error| Status::internal(error.to_string()))
}

/// Counts one waiting request until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl Waiting<'_> {
    fn new(count: &AtomicUsize) -> Waiting<'_> {
        count.fetch_add(1, Ordering::Relaxed);
        Waiting(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn take_all_pieces(share: &Share) -> Vec<Permit> {
        let next = || match pin!(share.piece()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_connection_gets_its_share_and_always_one_piece() {
        let budget = Arc::default();
        let shares: Vec<_> = (0..10).map(|_| Share::of(&budget)).collect();
        let held: Vec<_> = shares.iter().map(|share| take_all_pieces(share)).collect();
        let counts: Vec<_> = held.iter().map(Vec::len).collect();
        assert_eq!(counts, [257, 257, 257, 257, 257, 257, 257, 257, 1, 1]);
        assert!(shares[9].small(PIECE_BYTES).is_some(), "small replies have memory of their own");
        drop(held);
        assert_eq!(take_all_pieces(&shares[9]).len(), 257);
    }

    #[test]
    fn one_connection_leaves_memory_for_the_requests_of_others() {
        let budget = Arc::default();
        let greedy = Share::of(&budget);
        let take_all = |bytes| Vec::from_iter(std::iter::from_fn(|| greedy.hold(bytes, 0).ok()));
        let large = take_all(1 << 20);
        let small = take_all(SMALL_REQUEST_BYTES);
        assert_eq!((large.len(), small.len()), (145, 240));
        assert!(Share::of(&budget).hold(1 << 20, 0).is_ok());
    }

    #[tokio::test]
    async fn a_reservation_beyond_the_share_is_refused() {
        let share = Share::of(&Arc::default());
        assert!(share.reserve(128 << 20).await.is_ok_and(|permit| permit.is_some()));
        let refusal = share.reserve((128 << 20) + 1).await.err().map(|status| status.code());
        assert_eq!(refusal, Some(tonic::Code::ResourceExhausted));
    }
}
