//! Queues the replies of a stream and hands them to HTTP/2, one piece at a time.
//!
//! A stream that ends inside a message is reset, so that the client cannot take a part for the whole. Small messages that queue up while a piece is being written share the next piece.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::{Body, Frame};
use prost::Message;
use prost::bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::server::api::errors;
use crate::server::api::grpc::budget::{PIECE_BYTES, Permit, Share, acquire};
use crate::server::api::grpc::reply::Reply;
use crate::server::api::grpc::sender;
use crate::server::api::grpc::trace::Trace;
use crate::server::api::member::caller;

/// The replies that may wait for the client. A larger reply waits alone.
const QUEUE_BYTES: usize = PIECE_BYTES;

/// Roughly what a reply in the queue costs besides its bytes.
const OVERHEAD_BYTES: usize = 256;

/// How long a stream that has failed keeps its queued replies for the client.
const LINGER: Duration = Duration::from_secs(2);

enum Item {
    /// A framed reply and its space in the queue.
    Message {
        reply: Reply,
        /// Whether its last message goes on in the next item.
        continues: bool,
        _space: OwnedSemaphorePermit,
    },
    End(Status),
}

pub(super) fn new(share: Arc<Share>, slot: Permit, trace: Arc<Trace>) -> (Writer, Ending, Outbox) {
    let (sender, queue) = mpsc::unbounded_channel();
    let unsent =
        Arc::new(Mutex::new(Unsent { queue, current: None, sent_bytes: 0, is_inside_message: false }));
    let ending = Ending { queue: sender, unsent: Arc::downgrade(&unsent) };
    let writer = Writer {
        ending: ending.clone(),
        space: Arc::new(Semaphore::new(QUEUE_BYTES)),
        share,
        trace: Arc::clone(&trace),
    };
    (writer, ending, Outbox { unsent, written: None, trace, _slot: slot })
}

/// Sends the replies of a stream. Each method waits while the queue is full, and sends nothing if it is
/// cancelled.
pub(crate) struct Writer {
    ending: Ending,
    /// The free bytes of the queue.
    space: Arc<Semaphore>,
    share: Arc<Share>,
    pub(crate) trace: Arc<Trace>,
}

impl Writer {
    /// Sends a message.
    pub(crate) async fn send(&self, message: &impl Message) -> Result<(), Status> {
        self.send_reply(Reply::of(message)).await
    }

    /// Sends a message that is encoded as the client reads it. It must hold no reservation, because a stalled
    /// stream would keep that forever.
    pub(crate) async fn send_reply(&self, reply: Reply) -> Result<(), Status> {
        debug_assert!(reply.reservation.is_none());
        self.enqueue(reply.framed()?, 1, false).await
    }

    /// Sends whole messages that have their prefixes, and waits until HTTP/2 has taken them. Streams can share the
    /// parts.
    pub(crate) async fn send_and_flush(&self, parts: Reply, messages: u64) -> Result<(), Status> {
        self.flush(parts, messages, false).await
    }

    /// As [`send_and_flush`](Writer::send_and_flush), for parts that end inside a message. Its rest must come next.
    pub(crate) async fn send_unfinished(&self, parts: Reply) -> Result<(), Status> {
        self.flush(parts, 0, true).await
    }

    async fn flush(&self, parts: Reply, messages: u64, continues: bool) -> Result<(), Status> {
        if parts.remaining() > 0 {
            self.enqueue(parts, messages, continues).await?;
            drop(self.space.acquire_many(QUEUE_BYTES as u32).await);
        }
        Ok(())
    }

    async fn enqueue(&self, reply: Reply, messages: u64, continues: bool) -> Result<(), Status> {
        let _space = acquire(&self.space, (reply.remaining() + OVERHEAD_BYTES).min(QUEUE_BYTES) as u32).await;
        // The reply may come from a state in which the caller has lost its rights.
        caller::recheck()?;
        self.trace.method.sent.add(messages);
        self.ending
            .queue
            .send(Item::Message { reply, continues, _space })
            .map_err(|_| errors::request_cancelled())
    }

    /// The bytes that HTTP/2 has taken. It is 0 after the client has gone.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.ending.unsent.upgrade().map_or(0, |unsent| lock(&unsent).sent_bytes)
    }

    /// Frees the queued replies at once, and sends `status` in their place.
    pub(crate) fn abort(&self, status: Status) {
        self.ending.abort(status);
    }

    /// The share of the stream's connection.
    pub(crate) fn share(&self) -> &Arc<Share> {
        &self.share
    }
}

/// Ends a stream.
#[derive(Clone)]
pub(super) struct Ending {
    queue: mpsc::UnboundedSender<Item>,
    unsent: Weak<Mutex<Unsent>>,
}

impl Ending {
    /// Returns when the client has cancelled the call or disconnected. The connection then drops the body.
    pub(super) async fn cancelled(&self) {
        self.queue.closed().await;
    }

    /// Sends the status after the queued replies. After an error, the client has [`LINGER`] to read them.
    pub(super) async fn send(self, status: Status) {
        drop(self.queue.send(Item::End(status.clone())));
        if status.code() != Code::Ok && timeout(LINGER, self.cancelled()).await.is_err() {
            self.abort(status);
        }
    }

    fn abort(&self, status: Status) {
        if let Some(unsent) = self.unsent.upgrade() {
            let mut unsent = lock(&unsent);
            unsent.current = None;
            while unsent.queue.try_recv().is_ok() {}
        }
        drop(self.queue.send(Item::End(status)));
    }
}

/// The response body of a stream.
pub(super) struct Outbox {
    /// The connection does not poll the body of a stalled stream, so the other end must be able to free this.
    unsent: Arc<Mutex<Unsent>>,
    /// Closes when HTTP/2 has written the latest piece.
    written: Option<oneshot::Receiver<()>>,
    trace: Arc<Trace>,
    _slot: Permit,
}

struct Unsent {
    queue: mpsc::UnboundedReceiver<Item>,
    /// An item that has left the queue and is not completely sent.
    current: Option<Item>,
    sent_bytes: u64,
    /// Whether only a part of a reply has been sent.
    is_inside_message: bool,
}

fn lock(unsent: &Mutex<Unsent>) -> MutexGuard<'_, Unsent> {
    unsent.lock().expect("the lock is not poisoned")
}

impl Unsent {
    /// Waits for the next piece, or for the status that ends the stream.
    fn poll_piece(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<u8>, Status>> {
        if self.current.is_none() {
            self.current = ready!(self.queue.poll_recv(cx));
        }
        Poll::Ready(match &self.current {
            Some(Item::Message { .. }) => self.next_piece(),
            Some(Item::End(status)) => Err(status.clone()),
            None => Err(Status::internal("the handler of the stream has failed")),
        })
    }

    /// Encodes the next piece of the current message, and appends the following messages that fit.
    fn next_piece(&mut self) -> Result<Vec<u8>, Status> {
        let mut piece = Vec::new();
        while let Some(Item::Message { reply, continues, .. }) = &mut self.current {
            if piece.is_empty() {
                piece = reply.next_piece()?;
            } else if piece.len() + reply.remaining() <= PIECE_BYTES {
                piece.append(&mut reply.next_piece()?);
            } else {
                break;
            }
            self.is_inside_message = reply.remaining() > 0 || *continues;
            if reply.remaining() > 0 {
                break;
            }
            self.current = self.queue.try_recv().ok();
        }
        self.sent_bytes += piece.len() as u64;
        Ok(piece)
    }
}

impl Body for Outbox {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(written) = &mut self.written {
            _ = ready!(Pin::new(written).poll(cx));
            self.written = None;
        }
        let piece = ready!(lock(&self.unsent).poll_piece(cx));
        let frame = match piece {
            Ok(bytes) if bytes.is_empty() => {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Ok(bytes) => {
                self.trace.count_sent(bytes.len());
                let (_written, receiver) = oneshot::channel();
                self.written = Some(receiver);
                Frame::data(Bytes::from_owner(Piece { bytes, _written }))
            }
            Err(status) if lock(&self.unsent).is_inside_message => {
                return Poll::Ready(Some(Err(sender::reset(status))));
            }
            Err(status) => Frame::trailers(sender::trailers(&status)),
        };
        Poll::Ready(Some(Ok(frame)))
    }
}

/// Bytes that report when they are dropped.
struct Piece {
    bytes: Vec<u8>,
    _written: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Waker;

    use http_body_util::BodyExt;

    use super::*;

    fn stream() -> (Writer, Ending, Outbox) {
        let share = Share::of(&Arc::default());
        let slot = share.stream(false).expect("it is the first");
        new(share, slot, Arc::default())
    }

    fn now<F: Future>(future: F) -> Option<F::Output> {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    fn frame(outbox: &mut Outbox) -> Option<Frame<Bytes>> {
        now(outbox.frame()).map(|frame| frame.expect("the body is open").expect("it has no errors"))
    }

    #[test]
    fn a_stalled_stream_holds_one_piece_and_a_full_queue() {
        let (writer, _ending, mut outbox) = stream();
        let fill =
            || std::iter::from_fn(|| now(writer.send_reply(Reply::encoded(vec![1; 763].into())))).count();
        assert_eq!(fill(), 32);
        let piece = frame(&mut outbox).and_then(|frame| frame.into_data().ok()).expect("messages are queued");
        assert_eq!(piece.len(), 32 * 768, "the messages share a piece");
        assert_eq!(fill(), 32);
        assert!(frame(&mut outbox).is_none());
        drop(piece);
        assert!(frame(&mut outbox).is_some());
    }

    #[tokio::test]
    async fn the_status_follows_a_whole_message() {
        let (writer, ending, mut outbox) = stream();
        assert!(now(writer.send_reply(Reply::encoded(vec![1; 100_000].into()))).is_some());
        assert!(now(writer.send(&())).is_none(), "a large message waits alone");
        assert!(now(ending.send(errors::stopped())).is_none(), "the client has time to read");
        let mut received = 0;
        let trailers = loop {
            match frame(&mut outbox).expect("the client reads").into_trailers() {
                Ok(trailers) => break trailers,
                Err(data) => received += data.data_ref().map_or(0, Bytes::len),
            }
        };
        assert_eq!(received, 100_005);
        assert_eq!(trailers["grpc-status"], "14");
    }

    #[test]
    fn a_flush_ends_when_the_last_piece_is_taken() {
        let (writer, _ending, mut outbox) = stream();
        let mut flush = pin!(writer.send_and_flush(Reply::encoded(vec![1; 2 * PIECE_BYTES].into()), 2));
        for _ in 0..2 {
            assert!(now(&mut flush).is_none());
            assert!(frame(&mut outbox).is_some());
        }
        assert!(now(&mut flush).is_some());
        assert_eq!(writer.sent_bytes(), 2 * PIECE_BYTES as u64);
    }

    #[test]
    fn an_abort_frees_the_replies_of_a_stalled_stream() {
        let (writer, _ending, mut outbox) = stream();
        let message = Bytes::from(vec![1; 100_000]);
        assert!(now(writer.send_and_flush(Reply::encoded(message.clone()), 1)).is_none());
        assert!(frame(&mut outbox).is_some() && !message.is_unique());
        writer.abort(errors::stopped());
        assert!(message.is_unique());
        assert!(matches!(now(outbox.frame()), Some(Some(Err(_)))), "half a message ends with a reset");
    }

    #[test]
    fn an_error_between_two_parts_of_a_message_resets_the_stream() {
        let (writer, ending, mut outbox) = stream();
        assert!(now(writer.send_unfinished(Reply::encoded(vec![1; 10].into()))).is_none());
        assert!(frame(&mut outbox).is_some());
        ending.abort(errors::stopped());
        assert!(matches!(now(outbox.frame()), Some(Some(Err(_)))));
    }

    #[test]
    fn dropping_the_body_cancels_an_idle_stream() {
        let (_writer, ending, outbox) = stream();
        assert!(now(ending.cancelled()).is_none());
        drop(outbox);
        assert!(now(ending.cancelled()).is_some());
    }
}
