//! What the calls of one connection may use of their member's [`Budget`].

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;

use super::{Budget, PIECE_BYTES, Permit, acquire, semaphore};
use crate::server::api::errors;
use crate::server::api::grpc::Remote;
use crate::server::api::grpc::admission::{Calls, Lack, are_too_many_streams, is_crowd};
use crate::server::api::grpc::buffers::Buffers;
use crate::server::api::grpc::long_reads::{Kept, LongRead};
use crate::server::api::limits::{CONNECTION_STREAMS, MemoryLimits};
use crate::server::node::quota::MemoryPlan;
use crate::server::node::shards::RangePlaces;

/// The last quarter of the memory for requests is for those up to this size, so that unfinished large ones cannot lock
/// out all clients.
const SMALL_REQUEST_BYTES: usize = 64 << 10;

const RESERVATION_TIMEOUT: Duration = Duration::from_secs(5);

/// How many calls of one connection may wait for their rate.
const CONNECTION_WAITING_CALLS: usize = CONNECTION_STREAMS / 2;

/// The bytes of a connection's requests that need nothing of the member's budget.
const OWN_REQUEST_BYTES: usize = 4 << 10;

const CONNECTION_TURNS: usize = 2;
const CONNECTION_READS: usize = 16;

/// What the calls of one connection may use.
pub(crate) struct Share {
    pub(crate) remote: Remote,
    pub(crate) buffers: Arc<Buffers>,
    member: Arc<Budget>,
    /// The memory limit for which its semaphores are sized.
    limit_bytes: u64,
    calls: AtomicUsize,
    request_bytes: Arc<Semaphore>,
    own_request_bytes: Arc<Semaphore>,
    own_stream: Arc<Semaphore>,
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

/// The memory that a request holds. Dropping it gives it back.
pub(crate) struct Held {
    connection: OwnedSemaphorePermit,
    member: Option<OwnedSemaphorePermit>,
    /// What it has of its connection's own bytes instead.
    own: Option<OwnedSemaphorePermit>,
}

impl Held {
    pub(crate) fn merge(&mut self, more: Held) {
        self.connection.merge(more.connection);
        merge_into(&mut self.member, more.member);
        merge_into(&mut self.own, more.own);
    }
}

fn merge_into(held: &mut Option<OwnedSemaphorePermit>, more: Option<OwnedSemaphorePermit>) {
    match (held.as_mut(), more) {
        (Some(held), Some(more)) => held.merge(more),
        (None, more) => *held = more,
        (Some(_), None) => {}
    }
}

/// The place of a call, until this is dropped.
pub(crate) struct Place(Arc<Share>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
        self.0.member.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Share {
    #[cfg(test)]
    pub(crate) fn of(member: &Arc<Budget>) -> Arc<Share> {
        Share::of_client(member, Remote::default())
    }

    pub(crate) fn of_client(member: &Arc<Budget>, remote: Remote) -> Arc<Share> {
        let plan = member.plan();
        let limits = MemoryLimits::new(plan, member.requests);
        let share = Arc::new(Share {
            remote,
            buffers: Arc::new(Buffers::new(Arc::clone(&member.crowd))),
            member: Arc::clone(member),
            limit_bytes: plan.limit_bytes(),
            calls: AtomicUsize::new(0),
            own_piece: semaphore(1),
            request_bytes: semaphore(limits.connection_request_bytes()),
            own_request_bytes: semaphore(OWN_REQUEST_BYTES),
            own_stream: semaphore(1),
            ranges: RangePlaces::default(),
            pieces: semaphore(limits.reserved_bytes / 32 / PIECE_BYTES),
            reserved_bytes: semaphore(limits.connection_reserved_bytes()),
            turns: semaphore(CONNECTION_TURNS),
            reads: semaphore(CONNECTION_READS),
            streams: semaphore(CONNECTION_STREAMS),
            waiting_calls: semaphore(CONNECTION_WAITING_CALLS),
        });
        member.lock_shares().insert(Arc::as_ptr(&share).addr(), Arc::downgrade(&share));
        share
    }

    pub(crate) fn budget(&self) -> &Budget {
        &self.member
    }

    /// A connection follows a memory limit that falls. It gains from a higher one only when its client connects again.
    pub(crate) fn limits(&self) -> MemoryLimits {
        let limit_bytes = self.limit_bytes.min(self.member.plan().limit_bytes());
        MemoryLimits::new(MemoryPlan::new(limit_bytes), self.member.requests)
    }

    /// A place for a call, if one is free now. `is_urgent` is asked only if places are scarce.
    pub(crate) fn call(self: &Arc<Share>, is_urgent: impl FnOnce() -> bool) -> Result<Place, Status> {
        let budget = &self.member;
        let calls = Calls {
            of_connection: self.calls.fetch_add(1, Ordering::Relaxed),
            of_member: budget.calls.fetch_add(1, Ordering::Relaxed),
        };
        let place = Place(Arc::clone(self));
        if calls.are_few() {
            return Ok(place);
        }
        let plan = budget.plan();
        if is_crowd(calls.of_member, plan) {
            budget.note_crowd();
        }
        match calls.lack(plan, budget.memory.is_short(), is_urgent) {
            None => Ok(place),
            Some(Lack::Places) => Err(errors::too_many()),
            Some(Lack::Memory) => Err(budget.refuse_for_memory()),
        }
    }

    /// Takes memory for `count` more bytes of a request that holds `before`.
    pub(crate) fn hold(&self, count: usize, before: usize) -> Result<Held, Status> {
        let member = &self.member.request_bytes.permits;
        let is_member_scarce = member.available_permits() < self.member.limits().request_bytes / 4;
        if is_member_scarce {
            self.member.note_crowd();
        }
        // A connection's own renewals and reads must pass its large writes too.
        let is_scarce =
            || is_member_scarce || self.request_bytes.available_permits() < self.limits().request_bytes / 16;
        if before + count > SMALL_REQUEST_BYTES && is_scarce() {
            return Err(errors::too_many());
        }
        // A frame has at most 16 MiB.
        let take = |memory: &Arc<Semaphore>| {
            Arc::clone(memory).try_acquire_many_owned(count as u32).map_err(|_| errors::too_many())
        };
        let connection = take(&self.request_bytes)?;
        Ok(match take(member) {
            Ok(member) => Held { connection, member: Some(member), own: None },
            Err(_) => Held { connection, member: None, own: Some(take(&self.own_request_bytes)?) },
        })
    }

    /// The member's memory that no request holds.
    #[cfg(test)]
    pub(crate) fn free_bytes(&self) -> usize {
        self.member.request_bytes.permits.available_permits()
    }

    /// Memory for a whole reply, if the reply is small and the memory is free now.
    pub(crate) fn small(&self, bytes: usize) -> Option<Permit> {
        let bytes = (bytes <= PIECE_BYTES).then_some(bytes as u32)?;
        let member = Arc::clone(&self.member.small_bytes.permits).try_acquire_many_owned(bytes).ok()?;
        Some(Permit { _connection: None, _member: Some(member) })
    }

    /// A slot for a long-lived stream, if one is free now.
    pub(crate) fn stream(&self, is_urgent: bool) -> Result<Permit, Status> {
        let budget = &self.member;
        let take =
            |slots: &Arc<Semaphore>| Arc::clone(slots).try_acquire_owned().map_err(|_| errors::too_many());
        let _connection = Some(take(&self.streams)?);
        let is_short = budget.memory.is_short() && are_too_many_streams(budget.streams.used(), budget.plan());
        let slot = if is_short { Err(errors::too_many()) } else { take(&budget.streams.permits) };
        if slot.is_err() {
            budget.note_crowd();
        }
        let slot = match slot {
            Err(_) if is_urgent => take(&self.own_stream),
            Err(_) if is_short => Err(budget.refuse_for_memory()),
            slot => slot,
        };
        Ok(Permit { _connection, _member: Some(slot?) })
    }

    pub(crate) fn open_streams(&self) -> usize {
        CONNECTION_STREAMS - self.streams.available_permits()
    }

    /// Counts a read that keeps a part of the store while it waits.
    pub(crate) fn long_read(&self, kept: Kept) -> LongRead {
        self.member.long_reads.begin(kept)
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
        Arc::strong_count(self) == 1 && self.open_streams() > 0
    }

    /// Waits for memory for one piece.
    pub(crate) async fn piece(&self) -> Permit {
        let shared = async {
            let connection = acquire(&self.pieces, 1).await;
            Permit {
                _connection: Some(connection),
                _member: Some(acquire(&self.member.pieces.permits, 1).await),
            }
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
            let member = acquire(&self.member.reserved_bytes.permits, bytes as u32).await;
            Some(Permit { _connection: Some(connection), _member: Some(member) })
        };
        timeout(RESERVATION_TIMEOUT, reserve).await.map_err(|_| errors::too_many())
    }

    /// Waits until a backup may reserve so much. Backups last for minutes, so they must leave some memory to other replies.
    pub(crate) async fn backup_place(&self, bytes: usize) -> Result<Permit, Status> {
        let _waiting = Waiting::new(&self.member.waiting);
        let place =
            timeout(RESERVATION_TIMEOUT, acquire(&self.member.backup_bytes.permits, bytes as u32)).await;
        Ok(Permit { _connection: None, _member: Some(place.map_err(|_| errors::too_many())?) })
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

impl Drop for Share {
    fn drop(&mut self) {
        self.member.lock_shares().remove(&std::ptr::from_ref(self).addr());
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
    use crate::server::api::limits::RequestLimits;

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

    fn small_budget() -> Arc<Budget> {
        Arc::new(Budget::new(MemoryPlan::new(256 << 20), RequestLimits::DEFAULT, Arc::default()))
    }

    #[test]
    fn other_connections_cannot_keep_one_from_renewing_a_lease() {
        let budget = small_budget();
        let greedy: Vec<_> = (0..8).map(|_| Share::of(&budget)).collect();
        let mut held = (Vec::new(), Vec::new(), Vec::new());
        for share in &greedy {
            held.0.extend(std::iter::from_fn(|| share.call(|| true).ok()));
            held.1.extend(std::iter::from_fn(|| share.hold(64, 0).ok()));
            held.2.extend(std::iter::from_fn(|| share.stream(true).ok()));
        }
        assert_eq!((held.0.len(), held.2.len()), (8192 + 7 * 4, 4096 + 6));

        let polite = Share::of(&budget);
        assert!(polite.call(|| false).is_ok() && polite.hold(100, 0).is_ok() && polite.stream(true).is_ok());
        assert!(polite.stream(false).is_err() && polite.hold(OWN_REQUEST_BYTES + 1, 0).is_err());
    }

    #[test]
    fn the_last_calls_are_for_urgent_ones() {
        let share = Share::of(&small_budget());
        let ordinary = Vec::from_iter(std::iter::from_fn(|| share.call(|| false).ok()));
        let urgent = Vec::from_iter(std::iter::from_fn(|| share.call(|| true).ok()));
        assert_eq!((ordinary.len(), urgent.len()), (7168, 1024));
    }

    #[test]
    fn a_budget_shrinks_as_its_memory_comes_back() {
        let budget = Arc::<Budget>::default();
        let share = Share::of(&budget);
        let held = share.hold(10 << 20, 0);
        let small = MemoryPlan::new(256 << 20);
        budget.follow(small);
        assert_eq!((share.free_bytes(), share.limits().request_bytes), (0, 8 << 20));
        drop(held);
        budget.follow(small);
        assert_eq!(share.free_bytes(), 8 << 20);
        budget.follow(MemoryPlan::AMPLE);
        assert_eq!(share.free_bytes(), 256 << 20);
    }

    #[tokio::test]
    async fn backups_leave_memory_for_other_replies() {
        let share = Share::of(&small_budget());
        let bytes = share.limits().write_reply_bytes();
        let mut context = Context::from_waker(Waker::noop());
        let next = || match pin!(share.backup_place(bytes)).poll(&mut context) {
            Poll::Ready(place) => place.ok(),
            Poll::Pending => None,
        };
        let places = Vec::from_iter(std::iter::from_fn(next));
        assert_eq!(places.len() * bytes, share.limits().reserved_bytes / 4 * 3);
    }

    #[tokio::test]
    async fn a_reservation_beyond_the_share_is_refused() {
        let share = Share::of(&Arc::default());
        assert!(share.reserve(128 << 20).await.is_ok_and(|permit| permit.is_some()));
        let refusal = share.reserve((128 << 20) + 1).await.err().map(|status| status.code());
        assert_eq!(refusal, Some(tonic::Code::ResourceExhausted));
    }
}
