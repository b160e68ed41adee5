//! The memory and the threads that calls may use: a budget for the member, and a share of it for each connection.
//!
//! | resource | held | when it runs out |
//! |---|---|---|
//! | places for calls | until the response begins | the call is refused |
//! | requests | until they are answered | the request is refused |
//! | small replies | until HTTP/2 has written them | the reply is sent like a large one |
//! | pieces of large replies | until HTTP/2 has written them | each connection continues with one piece of its own |
//! | reservations, for what must be built whole | until the reply is encoded | unread replies are cancelled |
//! | long lines of the JSON gateway | until HTTP has written them | the line is sent in several chunks |
//! | turns on other threads | while keys are counted or sorted | the request waits |
//! | threads for short reads from disk | until the read ends | the request waits |
//! | slots for [streams](crate::server::api::grpc::stream), which have buffers of their own | until the stream ends | the stream is refused |
//!
//! A client that stops reading therefore blocks no other connection. Each connection also has a few calls, a small
//! request and an [urgent](super::admission) stream of its own, so that no other client can keep it from renewing a lease.

mod share;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use prost::bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

pub(crate) use self::share::{Held, Place, Share};
use super::admission::is_crowd;
use super::buffers::Crowd;
use super::long_reads::{Kept, LongReads};
use crate::server::api::errors;
use crate::server::api::limits::{MemoryLimits, RequestLimits};
use crate::server::node::metrics::Counter;
use crate::server::node::quota::{Memory, MemoryPlan, Pressure};

/// A reply of up to this size is small. A larger one is sent in pieces of this size.
pub(crate) const PIECE_BYTES: usize = 32 << 10;

const MEMBER_TURNS: usize = 8;
const MEMBER_READS: usize = 64;

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits))
}

pub(crate) async fn acquire(semaphore: &Arc<Semaphore>, permits: u32) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_many_owned(permits).await.expect("the semaphore is never closed")
}

/// A semaphore whose size follows the memory limit.
struct Pool {
    permits: Arc<Semaphore>,
    size: AtomicUsize,
}

impl Pool {
    fn new(size: usize) -> Pool {
        Pool { permits: semaphore(size), size: size.into() }
    }

    /// Moves towards a new size. Permits that are in use are removed by a later call.
    fn resize(&self, wanted: usize) {
        let size = self.size.load(Ordering::Relaxed);
        let removed = self.permits.forget_permits(size.saturating_sub(wanted));
        self.size.store(size.max(wanted) - removed, Ordering::Relaxed);
        self.permits.add_permits(wanted.saturating_sub(size));
    }

    fn used(&self) -> usize {
        self.size.load(Ordering::Relaxed).saturating_sub(self.permits.available_permits())
    }
}

/// What all calls of a member may use together.
pub(crate) struct Budget {
    request_bytes: Pool,
    small_bytes: Pool,
    line_bytes: Pool,
    pieces: Pool,
    reserved_bytes: Pool,
    /// The part of `reserved_bytes` that backups may have.
    backup_bytes: Pool,
    streams: Pool,
    turns: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    calls: AtomicUsize,
    /// A call can make the member crowded, and only [`Budget::follow`] ends that.
    pub(crate) crowd: Arc<Crowd>,
    /// Whether a call has found the member crowded after the latest [`Budget::follow`].
    was_crowded: AtomicBool,
    /// How many requests wait for `reserved_bytes`.
    waiting: AtomicUsize,
    requests: RequestLimits,
    /// The memory limit for which the pools are sized.
    limit_bytes: AtomicU64,
    pub(crate) memory: Arc<Memory>,
    pub(crate) long_reads: LongReads,
    /// What a view of all this member's stores can keep, as the backstop has last seen it.
    pub(crate) store_bytes: AtomicU64,
    /// The share of each connection, by its address.
    shares: Mutex<BTreeMap<usize, Weak<Share>>>,
    /// The calls that were refused, and the reads that were ended, for lack of memory.
    pub(crate) refused_calls: Counter,
    pub(crate) ended_reads: Counter,
}

#[cfg(test)]
impl Default for Budget {
    fn default() -> Budget {
        Budget::new(MemoryPlan::AMPLE, RequestLimits::DEFAULT, Arc::default())
    }
}

/// The sizes of a budget's [pools](Budget::pools).
fn pool_sizes(limits: MemoryLimits) -> [usize; 7] {
    let MemoryLimits { request_bytes, reserved_bytes, streams, .. } = limits;
    [
        request_bytes,
        reserved_bytes / 16,
        reserved_bytes,
        reserved_bytes / 4 / PIECE_BYTES,
        reserved_bytes,
        reserved_bytes / 4 * 3,
        streams,
    ]
}

impl Budget {
    pub(crate) fn new(plan: MemoryPlan, requests: RequestLimits, memory: Arc<Memory>) -> Budget {
        let sizes = pool_sizes(MemoryLimits::new(plan, requests));
        let [request_bytes, small_bytes, line_bytes, pieces, reserved_bytes, backup_bytes, streams] =
            sizes.map(Pool::new);
        Budget {
            request_bytes,
            small_bytes,
            line_bytes,
            pieces,
            reserved_bytes,
            backup_bytes,
            streams,
            turns: semaphore(MEMBER_TURNS),
            reads: semaphore(MEMBER_READS),
            calls: AtomicUsize::new(0),
            crowd: Arc::default(),
            was_crowded: AtomicBool::new(false),
            waiting: AtomicUsize::new(0),
            requests,
            limit_bytes: plan.limit_bytes().into(),
            memory,
            long_reads: LongReads::default(),
            store_bytes: AtomicU64::new(0),
            shares: Mutex::default(),
            refused_calls: Counter::default(),
            ended_reads: Counter::default(),
        }
    }

    fn pools(&self) -> [&Pool; 7] {
        [
            &self.request_bytes,
            &self.small_bytes,
            &self.line_bytes,
            &self.pieces,
            &self.reserved_bytes,
            &self.backup_bytes,
            &self.streams,
        ]
    }

    fn plan(&self) -> MemoryPlan {
        MemoryPlan::new(self.limit_bytes.load(Ordering::Relaxed))
    }

    fn limits(&self) -> MemoryLimits {
        MemoryLimits::new(self.plan(), self.requests)
    }

    /// Moves the budget towards a plan. Only one thread may call this.
    pub(crate) fn follow(&self, plan: MemoryPlan) {
        self.limit_bytes.store(plan.limit_bytes(), Ordering::Relaxed);
        for (pool, size) in self.pools().into_iter().zip(pool_sizes(self.limits())) {
            pool.resize(size);
        }
        let has_many_calls = is_crowd(self.calls.load(Ordering::Relaxed), plan);
        let is_pressed = self.memory.latest().pressure > Pressure::None;
        let was_crowded = self.was_crowded.swap(false, Ordering::Relaxed);
        self.crowd.is_crowded.store(has_many_calls || is_pressed || was_crowded, Ordering::Relaxed);
    }

    /// Notes that one of the member's budgets is running out.
    fn note_crowd(&self) {
        self.crowd.is_crowded.store(true, Ordering::Relaxed);
        self.was_crowded.store(true, Ordering::Relaxed);
    }

    /// The memory of the requests and the reservations.
    pub(crate) fn held_bytes(&self) -> u64 {
        (self.request_bytes.used() + self.reserved_bytes.used() + self.line_bytes.used()) as u64
    }

    fn lock_shares(&self) -> MutexGuard<'_, BTreeMap<usize, Weak<Share>>> {
        self.shares.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The shares of all connections.
    pub(crate) fn shares(&self) -> Vec<Arc<Share>> {
        self.lock_shares().values().filter_map(Weak::upgrade).collect()
    }

    /// What a read keeps whose view is about as old as the latest one, if it has no more than `size_bytes`.
    pub(crate) fn latest(&self, size_bytes: u64) -> Kept {
        let size_bytes = size_bytes.min(self.store_bytes.load(Ordering::Relaxed));
        Kept { turnover_bytes: self.memory.turnover_bytes(), size_bytes, is_urgent: false }
    }

    /// What a backup keeps that begins now, or another read of all stores by an operator.
    pub(crate) fn whole_store(&self) -> Kept {
        Kept { is_urgent: true, ..self.latest(u64::MAX) }
    }

    /// Counts a call that the member refuses because it is short of memory, and returns its error.
    pub(crate) fn refuse_for_memory(&self) -> Status {
        self.refused_calls.add(1);
        errors::too_many()
    }

    /// Waits for memory for a line of the JSON gateway. Returns `None` if the line would take more than half of all.
    pub(crate) async fn line(&self, bytes: usize) -> Option<Permit> {
        let bytes = (bytes <= self.limits().reserved_bytes / 2).then_some(bytes as u32)?;
        Some(Permit { _connection: None, _member: Some(acquire(&self.line_bytes.permits, bytes).await) })
    }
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

struct Charged {
    bytes: Vec<u8>,
    _permit: Permit,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
