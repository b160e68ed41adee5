//! What the receiver of frames sends back, since protocol version 8.
//!
//! ```text
//! receipt    u64: how many bytes of frames it has read on this connection
//! call back  u64 with all bits set: open a connection for me, because my dials fail
//! ```
//!
//! [`Proof`](crate::core::host::proof::Proof) checks the receipts. They have timers of their own, so that a packet
//! costs only an addition at each end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use super::links::send;
use super::peers::Lane;
use crate::server::node::runtime::next_tick;

/// The word that asks for a call back.
pub(super) const CALL_BACK: u64 = u64::MAX;

/// An idle connection gets a receipt this often, so that its sender notices if it dies.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// How often a busy connection gets a receipt. It is no setting, because the two ends may have different timeouts.
pub(super) fn interval(lane: Lane) -> Duration {
    // Only the delay of entries is measured. Heartbeats never pause, and their receipts should cost few wake-ups.
    Duration::from_millis(if lane == Lane::Entries { 100 } else { 500 })
}

/// The bytes that one end of a connection has sent or read. One task adds to it, and one other may wait for it.
#[derive(Default)]
pub(super) struct Tally {
    bytes: AtomicU64,
    is_awaited: AtomicBool,
    has_grown: Notify,
}

impl Tally {
    pub(super) fn get(&self) -> u64 {
        self.bytes.load(Ordering::SeqCst)
    }

    pub(super) fn add(&self, count: usize) {
        self.bytes.fetch_add(count as u64, Ordering::SeqCst);
        if self.is_awaited.load(Ordering::SeqCst) {
            self.has_grown.notify_one();
        }
    }

    /// Completes when the tally is above `bytes`.
    pub(super) async fn exceeds(&self, bytes: u64) {
        // The flag is set before the count is read, and `add` does the reverse. So one of the two sees the other.
        self.is_awaited.store(true, Ordering::SeqCst);
        while self.get() <= bytes {
            self.has_grown.notified().await;
        }
        self.is_awaited.store(false, Ordering::SeqCst);
    }
}

/// Counts the bytes as they arrive. A large frame on a slow link thus shows progress before it is complete.
pub(super) struct Counted<S> {
    pub(super) stream: S,
    pub(super) read: Arc<Tally>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.read.add(buffer.filled().len() - filled_before);
        Poll::Ready(Ok(()))
    }
}

/// Sends receipts for what is `read`, and passes on the `requests` for a call back.
///
/// # Errors
/// The connection has ended.
pub(super) async fn send_all(
    stream: &mut (impl AsyncWrite + Unpin),
    lane: Lane,
    read: &Tally,
    requests: &mut mpsc::Receiver<()>,
) -> io::Result<()> {
    let mut told_bytes = 0;
    loop {
        let is_due = async {
            _ = timeout(IDLE_INTERVAL, read.exceeds(told_bytes)).await;
            next_tick(interval(lane)).await;
        };
        let mut words = Vec::new();
        tokio::select! {
            () = is_due => {}
            Some(()) = requests.recv() => words.extend(CALL_BACK.to_le_bytes()),
        }
        // A request has a receipt too, or frequent ones would put that off for ever.
        told_bytes = read.get();
        words.extend(told_bytes.to_le_bytes());
        send(stream, &words).await?;
    }
}
