//! Queues the replies of a stream and hands them to HTTP/2, one piece at a time.
//!
//! Only whole messages are queued, so the final status never cuts a message short. Small messages that queue up
//! while a piece is being written share the next piece.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use hyper::body::{Body, Frame};
use prost::Message;
use prost::bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tonic::Status;

use crate::api::budget::{PIECE_BYTES, Permit, Share, acquire};
use crate::api::metrics::Calls;
use crate::api::reply::Reply;
use crate::api::{errors, sender};

/// The replies that may wait for the client. A larger reply waits alone.
const QUEUE_BYTES: usize = PIECE_BYTES;

/// Roughly what a reply in the queue costs besides its bytes.
const OVERHEAD_BYTES: usize = 256;

enum Item {
    /// A framed reply and its space in the queue.
    Message {
        reply: Reply,
        _space: OwnedSemaphorePermit,
    },
    End(Status),
}

pub(super) fn new(share: Arc<Share>, slot: Permit, calls: Arc<Calls>) -> (Writer, Ending, Outbox) {
    let (sender, queue) = mpsc::unbounded_channel();
    let writer = Writer { queue: sender.clone(), space: Arc::new(Semaphore::new(QUEUE_BYTES)), share };
    (writer, Ending(sender), Outbox { queue, current: None, written: None, calls, _slot: slot })
}

/// Sends the replies of a stream. Each method waits while the queue is full, and sends nothing if it is
/// cancelled.
pub(in crate::api) struct Writer {
    queue: mpsc::UnboundedSender<Item>,
    /// The free bytes of the queue.
    space: Arc<Semaphore>,
    share: Arc<Share>,
}

impl Writer {
    /// Sends a message.
    pub(in crate::api) async fn send(&self, message: &impl Message) -> Result<(), Status> {
        self.send_reply(Reply::of(message)).await
    }

    /// Sends an encoded message without gRPC's prefix. Streams can share the bytes.
    pub(in crate::api) async fn send_encoded(&self, message: Bytes) -> Result<(), Status> {
        self.send_reply(Reply::encoded(message)).await
    }

    /// Sends a message that is encoded as the client reads it. It must hold no reservation, because a stalled
    /// stream would keep that forever.
    pub(in crate::api) async fn send_reply(&self, reply: Reply) -> Result<(), Status> {
        debug_assert!(reply.reservation.is_none());
        let reply = reply.framed()?;
        let _space = acquire(&self.space, (reply.remaining() + OVERHEAD_BYTES).min(QUEUE_BYTES) as u32).await;
        self.queue.send(Item::Message { reply, _space }).map_err(|_| errors::request_cancelled())
    }

    /// The share of the stream's connection.
    pub(in crate::api) fn share(&self) -> &Arc<Share> {
        &self.share
    }
}

/// Ends a stream.
pub(super) struct Ending(mpsc::UnboundedSender<Item>);

impl Ending {
    /// Returns when the client has cancelled the call or disconnected. hyper then drops the body.
    pub(super) async fn cancelled(&self) {
        self.0.closed().await;
    }

    /// Sends the status after the queued replies.
    pub(super) fn send(self, status: Status) {
        drop(self.0.send(Item::End(status)));
    }
}

/// The response body of a stream.
pub(super) struct Outbox {
    queue: mpsc::UnboundedReceiver<Item>,
    /// An item that has left the queue and is not completely sent.
    current: Option<Item>,
    /// Closes when HTTP/2 has written the latest piece to the socket.
    written: Option<oneshot::Receiver<()>>,
    calls: Arc<Calls>,
    _slot: Permit,
}

impl Outbox {
    /// Encodes the next piece of the current message, and appends the following messages that fit.
    fn next_piece(&mut self) -> Result<Vec<u8>, Status> {
        let mut piece = Vec::new();
        while let Some(Item::Message { reply, .. }) = &mut self.current {
            if piece.is_empty() {
                piece = reply.next_piece()?;
            } else if piece.len() + reply.remaining() <= PIECE_BYTES {
                piece.append(&mut reply.next_piece()?);
            } else {
                break;
            }
            if reply.remaining() > 0 {
                break;
            }
            self.current = self.queue.try_recv().ok();
        }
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
        if self.current.is_none() {
            self.current = ready!(self.queue.poll_recv(cx));
        }
        let piece = match &self.current {
            Some(Item::Message { .. }) => self.next_piece(),
            Some(Item::End(status)) => Err(status.clone()),
            None => Err(Status::internal("the handler of the stream has failed")),
        };
        let frame = match piece {
            Ok(bytes) if bytes.is_empty() => {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Ok(bytes) => {
                self.calls.sent_bytes.add(bytes.len() as u64);
                let (_written, receiver) = oneshot::channel();
                self.written = Some(receiver);
                Frame::data(Bytes::from_owner(Piece { bytes, _written }))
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
        let slot = share.stream().expect("it is the first");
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
        let fill = || std::iter::from_fn(|| now(writer.send_encoded(vec![1; 763].into()))).count();
        assert_eq!(fill(), 32);
        let piece = frame(&mut outbox).and_then(|frame| frame.into_data().ok()).expect("messages are queued");
        assert_eq!(piece.len(), 32 * 768, "the messages share a piece");
        assert_eq!(fill(), 32);
        assert!(frame(&mut outbox).is_none());
        drop(piece);
        assert!(frame(&mut outbox).is_some());
    }

    #[test]
    fn the_status_follows_a_whole_message() {
        let (writer, ending, mut outbox) = stream();
        assert!(now(writer.send_encoded(vec![1; 100_000].into())).is_some());
        assert!(now(writer.send(&())).is_none(), "a large message waits alone");
        ending.send(errors::stopped());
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
    fn dropping_the_body_cancels_an_idle_stream() {
        let (_writer, ending, outbox) = stream();
        assert!(now(ending.cancelled()).is_none());
        drop(outbox);
        assert!(now(ending.cancelled()).is_some());
    }
}
