//! Estimates the memory in the buffers of one connection, the kernel's included.
//!
//! No call owns these bytes, and only the end of the connection frees them. So no budget can refuse them beforehand.
//! The [backstop](crate::server::api::backstop) adds them up, and closes the connections that have the most.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use prost::bytes::{Buf, Bytes};
use tokio::sync::Notify;

use super::inbound::WindowUse;

/// What waits for a full socket: the connection's buffer, that of TLS, and the kernel's unsent bytes.
const BLOCKED_BYTES: usize = 192 << 10;

/// What waits in the socket of a connection whose client sends faster than the member reads.
const BEHIND_BYTES: usize = 128 << 10;

/// The tasks and the state of a call that waits until its client reads.
const CALL_BYTES: usize = 4 << 10;

/// h2 has this much state for each concurrent call. It keeps the space until the connection ends.
const SLOT_BYTES: usize = 512;

/// So many slots belong to the size of any connection.
const FREE_SLOTS: usize = 32;

/// The buffers of a connection. Its own thread changes them, and the backstop reads them.
#[derive(Default)]
pub(crate) struct Buffers {
    pub(crate) window: WindowUse,
    /// The frames that HTTP/2 has yet to write, with their calls.
    frame_bytes: AtomicUsize,
    /// What the socket may still hold.
    socket_bytes: AtomicUsize,
    is_blocked: AtomicBool,
    is_behind: AtomicBool,
    /// All connections of a member share this.
    is_crowded: Arc<AtomicBool>,
    /// The calls that have begun in this turn.
    turn_calls: AtomicUsize,
    /// The most calls that the connection has had at once.
    peak_calls: AtomicUsize,
    /// The calls that have begun while the socket was full. None of their responses has left.
    blocked_calls: AtomicUsize,
    /// What the socket has taken since the backstop last looked.
    written_bytes: AtomicU64,
    eviction: Notify,
}

impl Buffers {
    pub(super) fn new(is_crowded: Arc<AtomicBool>) -> Buffers {
        Buffers { is_crowded, ..Buffers::default() }
    }

    /// Notes that the socket has taken these bytes. It takes more only when it has sent nearly all of the earlier ones.
    pub(crate) fn note_written(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.socket_bytes.store(bytes, Ordering::Relaxed);
        self.is_blocked.store(false, Ordering::Relaxed);
        self.blocked_calls.store(0, Ordering::Relaxed);
    }

    pub(crate) fn note_blocked(&self) {
        self.socket_bytes.store(BLOCKED_BYTES, Ordering::Relaxed);
        self.is_blocked.store(true, Ordering::Relaxed);
    }

    /// Whether the member has so many calls, or so little memory, that the connection must read in small steps.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_crowded.load(Ordering::Relaxed)
    }

    /// Notes the end of a turn of the connection's task. `is_behind` says whether it has left bytes in its socket.
    pub(crate) fn note_turn(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Ordering::Relaxed);
        self.turn_calls.store(0, Ordering::Relaxed);
    }

    /// Notes a new call of HTTP/2.
    pub(crate) fn note_call(self: &Arc<Buffers>) {
        // h2 has all calls of a turn at once, even those that are refused. Each running call has a reference to this.
        let turn_calls = self.turn_calls.fetch_add(1, Ordering::Relaxed);
        let open = turn_calls.max(Arc::strong_count(self));
        if open > self.peak_calls.load(Ordering::Relaxed) {
            self.peak_calls.store(open, Ordering::Relaxed);
        }
        if self.is_blocked.load(Ordering::Relaxed) {
            self.blocked_calls.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        let slots = self.peak_calls.load(Ordering::Relaxed).saturating_sub(FREE_SLOTS);
        let call_bytes = slots * SLOT_BYTES + self.blocked_calls.load(Ordering::Relaxed) * CALL_BYTES;
        let unsent_bytes =
            self.frame_bytes.load(Ordering::Relaxed) + self.socket_bytes.load(Ordering::Relaxed);
        let behind_bytes = if self.is_behind.load(Ordering::Relaxed) { BEHIND_BYTES } else { 0 };
        (self.window.bytes() + behind_bytes + call_bytes + unsent_bytes) as u64
    }

    /// What the socket has taken since the previous call of this.
    pub(crate) fn take_written_bytes(&self) -> u64 {
        self.written_bytes.swap(0, Ordering::Relaxed)
    }

    /// Makes the connection end at once.
    pub(crate) fn evict(&self) {
        self.eviction.notify_one();
    }

    pub(crate) async fn evicted(&self) {
        self.eviction.notified().await;
    }
}

/// The data of a frame, which counts until HTTP/2 has written or discarded it.
pub(crate) struct Unsent {
    bytes: Bytes,
    charged_bytes: usize,
    buffers: Arc<Buffers>,
}

impl Unsent {
    pub(crate) fn new(bytes: Bytes, buffers: &Arc<Buffers>) -> Unsent {
        // A call has about as much again in its queue.
        let charged_bytes = CALL_BYTES + 2 * bytes.len();
        buffers.frame_bytes.fetch_add(charged_bytes, Ordering::Relaxed);
        Unsent { bytes, charged_bytes, buffers: Arc::clone(buffers) }
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.buffers.frame_bytes.fetch_sub(self.charged_bytes, Ordering::Relaxed);
    }
}

impl Buf for Unsent {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}
