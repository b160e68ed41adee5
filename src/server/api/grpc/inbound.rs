//! The body of an HTTP/2 request, between its arrival and its reader.
//!
//! h2 keeps about 256 bytes for each unread frame, and closes a connection that has too many small ones. But a client
//! may fill a stream's window with 70,000 renewals, each in its own frame, while the handler waits for a leader. So a
//! [`Collector`] takes all frames at once, and joins the small ones. The client's window opens only when the reader takes
//! the bytes, and so it still bounds them.

use std::collections::VecDeque;
use std::mem::take;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};

use h2::{Reason, RecvStream};
use hyper::body::{Body, Bytes, Frame};

/// A frame of up to this size is copied, if it has to wait behind another.
const SMALL_FRAME_BYTES: usize = 1 << 10;

/// Small frames are joined until they have this size.
const JOINED_BYTES: usize = 16 << 10;

/// The flow-control window of a connection.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// How much of a connection's window the unread bytes of all its calls take.
#[derive(Clone, Default)]
pub(crate) struct WindowUse(Arc<AtomicUsize>);

impl WindowUse {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// A full window would hold up every call of the connection.
    pub(crate) fn is_above_half(&self) -> bool {
        self.bytes() > CONNECTION_WINDOW_BYTES as usize / 2
    }
}

/// The bytes that have arrived, in order.
#[derive(Default)]
struct Unread {
    chunks: VecDeque<Bytes>,
    /// The small frames that follow the chunks.
    joined: Vec<u8>,
}

impl Unread {
    fn push(&mut self, frame: Bytes) {
        let is_first = self.chunks.is_empty() && self.joined.is_empty();
        if is_first || frame.len() > SMALL_FRAME_BYTES {
            self.seal();
            self.chunks.push_back(frame);
            return;
        }
        self.joined.extend_from_slice(&frame);
        if self.joined.len() >= JOINED_BYTES {
            self.seal();
        }
    }

    fn seal(&mut self) {
        if !self.joined.is_empty() {
            self.chunks.push_back(take(&mut self.joined).into_boxed_slice().into());
        }
    }

    fn pop(&mut self) -> Option<Bytes> {
        if self.chunks.is_empty() {
            self.seal();
        }
        self.chunks.pop_front()
    }
}

struct Inbox {
    stream: RecvStream,
    unread: Unread,
    window: WindowUse,
    /// How the body has ended, after the unread bytes.
    end: Option<Result<(), Reason>>,
    reader: Option<Waker>,
}

impl Inbox {
    /// Takes the next bytes, and lets the client send as many again.
    fn pop(&mut self) -> Option<Bytes> {
        let chunk = self.unread.pop()?;
        self.window.0.fetch_sub(chunk.len(), Ordering::Relaxed);
        let released = self.stream.flow_control().release_capacity(chunk.len());
        // That fails only if h2 has already taken back the window of a stream that has ended.
        drop(released);
        Some(chunk)
    }

    fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl Drop for Inbox {
    /// Unread bytes count against the window of the whole connection.
    fn drop(&mut self) {
        while self.pop().is_some() {}
    }
}

fn lock(inbox: &Mutex<Inbox>) -> MutexGuard<'_, Inbox> {
    inbox.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The body for the handler. Trailers are ignored.
pub(crate) struct Inbound(Arc<Mutex<Inbox>>);

impl Inbound {
    /// The body gets its bytes only while the collector is polled.
    pub(crate) fn new(stream: RecvStream, window: WindowUse) -> (Inbound, Collector) {
        let inbox = Inbox { stream, unread: Unread::default(), window, end: None, reader: None };
        let inbox = Arc::new(Mutex::new(inbox));
        let collector = Collector(Arc::downgrade(&inbox));
        (Inbound(inbox), collector)
    }
}

impl Body for Inbound {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let mut inbox = lock(&self.0);
        if let Some(chunk) = inbox.pop() {
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        match inbox.end {
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(reason)) => Poll::Ready(Some(Err(reason.into()))),
            None => {
                inbox.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// Moves frames from h2 to an [`Inbound`]. Dropping it cancels a body that has not ended.
pub(crate) struct Collector(Weak<Mutex<Inbox>>);

impl Collector {
    /// Takes the frames that have arrived. The next one wakes the task.
    pub(crate) fn collect(&self, context: &mut Context<'_>) {
        let Some(inbox) = self.0.upgrade() else { return };
        let mut inbox = lock(&inbox);
        while inbox.end.is_none()
            && let Poll::Ready(frame) = inbox.stream.poll_data(context)
        {
            match frame {
                Some(Ok(frame)) => {
                    inbox.window.0.fetch_add(frame.len(), Ordering::Relaxed);
                    inbox.unread.push(frame);
                }
                Some(Err(error)) => inbox.end = Some(Err(error.reason().unwrap_or(Reason::CANCEL))),
                None => inbox.end = Some(Ok(())),
            }
            inbox.wake_reader();
        }
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        let Some(inbox) = self.0.upgrade() else { return };
        let mut inbox = lock(&inbox);
        inbox.end.get_or_insert(Err(Reason::CANCEL));
        inbox.wake_reader();
    }
}
