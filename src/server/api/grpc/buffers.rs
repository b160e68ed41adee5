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

/// The usual size of the kernel's buffer for received bytes.
const BEHIND_BYTES_MAX: usize = 128 << 10;

/// The tasks and the state of a call that waits until its client reads.
const CALL_BYTES: usize = 4 << 10;

/// h2 has this much state for each concurrent call. It keeps the space until the connection ends.
const SLOT_BYTES: usize = 512;

/// So many slots belong to the size of any connection.
const FREE_SLOTS: usize = 32;

/// What all connections of a member know of its state.
#[derive(Default)]
pub(crate) struct Crowd {
    /// The member has so many calls, or so little memory, that connections must read in small steps.
    pub(crate) is_crowded: AtomicBool,
    /// The member is under pressure, and the backstop has just had to close connections.
    pub(crate) is_shedding: AtomicBool,
}

/// The buffers of a connection. Its own thread changes them, and the backstop reads them.
#[derive(Default)]
pub(crate) struct Buffers {
    pub(crate) window: WindowUse,
    /// The frames that HTTP/2 has yet to write, with their calls.
    frame_bytes: AtomicUsize,
    /// What the socket may still hold.
    socket_bytes: AtomicUsize,
    is_blocked: AtomicBool,
    /// What was read since the socket was last empty. About as much again may wait in it.
    behind_bytes: AtomicUsize,
    crowd: Arc<Crowd>,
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
    pub(crate) fn new(crowd: Arc<Crowd>) -> Buffers {
        Buffers { crowd, ..Buffers::default() }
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

    pub(crate) fn is_crowded(&self) -> bool {
        self.crowd.is_crowded.load(Ordering::Relaxed)
    }

    /// Whether the connection must close itself. An eviction waits for the other tasks of a busy thread, and each of those
    /// may fill one more socket meanwhile.
    pub(crate) fn must_close(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed) && self.crowd.is_shedding.load(Ordering::Relaxed)
    }

    /// Notes bytes from the client. One that still sends has most likely read what the socket has taken.
    pub(crate) fn note_read(&self, bytes: usize) {
        let behind_bytes = self.behind_bytes.load(Ordering::Relaxed) + bytes;
        self.behind_bytes.store(behind_bytes.min(BEHIND_BYTES_MAX), Ordering::Relaxed);
        if !self.is_blocked.load(Ordering::Relaxed) {
            self.socket_bytes.store(0, Ordering::Relaxed);
        }
    }

    /// Notes that the socket has nothing more to read.
    pub(crate) fn note_drained(&self) {
        self.behind_bytes.store(0, Ordering::Relaxed);
    }

    /// Notes the start of a turn of the connection's task.
    pub(crate) fn note_turn(&self) {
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
        let behind_bytes = self.behind_bytes.load(Ordering::Relaxed);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_has_read_its_reply_and_sent_a_request_costs_nothing() {
        let buffers = Buffers::default();
        buffers.note_written(64 << 10);
        assert_eq!(buffers.size_bytes(), 64 << 10);
        buffers.note_read(5000);
        assert_eq!(buffers.size_bytes(), 5000);
        buffers.note_drained();
        assert_eq!(buffers.size_bytes(), 0);
    }

    #[test]
    fn a_client_that_sends_without_reading_costs_more_with_each_call() {
        let buffers = Arc::<Buffers>::default();
        buffers.note_blocked();
        buffers.note_read(100);
        buffers.note_drained();
        buffers.note_call();
        assert_eq!(buffers.size_bytes(), (BLOCKED_BYTES + CALL_BYTES) as u64);
    }
}
