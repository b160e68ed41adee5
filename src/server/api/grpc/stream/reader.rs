//! Splits the request body of a stream into messages.
//!
//! The body is read even while the handler is busy. Unread bytes would use up the flow-control window that
//! all calls of the connection share.

use std::marker::PhantomData;
use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::body::Body;
use prost::bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tonic::Status;

use crate::server::api::errors;
use crate::server::api::grpc::budget::{Held, Share, acquire};
use crate::server::api::grpc::inbound::WindowUse;
use crate::server::api::grpc::repeated::Bounded;
use crate::server::api::grpc::reply::PREFIX_BYTES;
use crate::server::api::grpc::trace::Trace;
use crate::server::api::grpc::{self, Intake, REQUEST_TIMEOUT, gzip};

/// The requests that may wait for the handler. A larger request waits alone. The stream ends if a further
/// request finds no space within [`REQUEST_TIMEOUT`].
const QUEUE_BYTES: usize = 256 << 10;

/// What a request in the queue costs besides its bytes.
const OVERHEAD_BYTES: usize = size_of::<Queued>();

struct Queued {
    /// The message with its prefix.
    bytes: Vec<u8>,
    /// Its part of the member's memory for requests.
    held: Held,
    _space: OwnedSemaphorePermit,
}

pub(super) fn new<I>(intake: &Intake, share: Arc<Share>, trace: Arc<Trace>) -> (Feeder<'_>, Reader<I>) {
    let (sender, queue) = mpsc::unbounded_channel();
    let space = Arc::new(Semaphore::new(QUEUE_BYTES));
    let window = share.buffers.window.clone();
    (
        Feeder { intake, share, trace: Arc::clone(&trace), queue: sender, space, rest: Bytes::new() },
        Reader { queue, trace, window, held: None, message: PhantomData },
    )
}

/// The requests of a stream.
pub(crate) struct Reader<I> {
    queue: mpsc::UnboundedReceiver<Queued>,
    trace: Arc<Trace>,
    pub(crate) window: WindowUse,
    /// The memory of the latest request, which counts until the handler asks for the next one.
    held: Option<Held>,
    message: PhantomData<fn() -> I>,
}

impl<I: Bounded> Reader<I> {
    /// Waits for the next request. Returns `None` once the client has closed its side. It is cancel-safe.
    pub(crate) async fn next(&mut self) -> Result<Option<I>, Status> {
        self.held = None;
        let Some(request) = self.queue.recv().await else { return Ok(None) };
        self.held = Some(request.held);
        let length = request.bytes.len();
        grpc::message(request.bytes.into()).inspect(|message| self.trace.report(message, length)).map(Some)
    }

    /// Takes the memory of the latest request, for a handler that passes the request on.
    pub(crate) fn take_memory(&mut self) -> Option<Held> {
        self.held.take()
    }
}

/// Moves messages from a body to a [`Reader`].
pub(super) struct Feeder<'a> {
    intake: &'a Intake,
    share: Arc<Share>,
    trace: Arc<Trace>,
    queue: mpsc::UnboundedSender<Queued>,
    /// The free bytes of the queue.
    space: Arc<Semaphore>,
    /// The unread part of the latest frame.
    rest: Bytes,
}

impl Feeder<'_> {
    /// Runs until the body ends.
    pub(super) async fn run(mut self, mut body: impl Body<Data = Bytes> + Unpin) -> Result<(), Status> {
        while self.fill(&mut body).await? {
            let read = timeout(REQUEST_TIMEOUT, self.read_message(&mut body));
            let (bytes, held) = read.await.map_err(|_| errors::request_late())??;
            self.trace.count_received(bytes.len());
            self.trace.method.received.add(1);
            let space = acquire(&self.space, (bytes.len() + OVERHEAD_BYTES).min(QUEUE_BYTES) as u32);
            let _space = timeout(REQUEST_TIMEOUT, space).await.map_err(|_| errors::too_many())?;
            // A handler that has dropped its reader wants no more requests.
            drop(self.queue.send(Queued { bytes, held, _space }));
        }
        Ok(())
    }

    /// Waits until there are unread bytes. Returns `false` at the end of the body.
    async fn fill(&mut self, body: &mut (impl Body<Data = Bytes> + Unpin)) -> Result<bool, Status> {
        while self.rest.is_empty() {
            // An empty slice would keep the connection's read buffer alive while the stream is idle.
            self.rest = Bytes::new();
            let Some(frame) = body.frame().await else { return Ok(false) };
            self.rest = frame.map_err(|_| errors::request_cancelled())?.into_data().unwrap_or_default();
        }
        Ok(true)
    }

    /// Reads and decompresses one message with its prefix. Memory is taken as the bytes arrive, not as the prefix
    /// announces them.
    async fn read_message(
        &mut self,
        body: &mut (impl Body<Data = Bytes> + Unpin),
    ) -> Result<(Vec<u8>, Held), Status> {
        let queued = QUEUE_BYTES - self.space.available_permits();
        let mut bytes = Vec::new();
        let mut held = self.share.hold(OVERHEAD_BYTES, queued)?;
        loop {
            let length = match bytes.first_chunk::<PREFIX_BYTES>() {
                Some(&[_, length @ ..]) => u32::from_be_bytes(length) as usize,
                None => 0,
            };
            if length > self.intake.request_bytes_max() {
                return Err(errors::too_large());
            }
            let missing = PREFIX_BYTES + length - bytes.len();
            if missing == 0 && gzip::is_compressed(&bytes) {
                let bytes_max = self.intake.request_bytes_max();
                let compressed_bytes = bytes.len();
                let (bytes, mut held) =
                    Box::pin(gzip::decompress(bytes, held, &self.share, bytes_max)).await?;
                // The larger form counts, because gzip can be padded. The caller counts the plain one.
                self.trace.count_received(compressed_bytes.saturating_sub(bytes.len()));
                held.merge(self.share.hold(OVERHEAD_BYTES, queued)?);
                return Ok((bytes, held));
            }
            if missing == 0 {
                return Ok((bytes, held));
            }
            if !self.fill(body).await? {
                return Err(errors::malformed("the stream ends within a message"));
            }
            let part = self.rest.split_to(missing.min(self.rest.len()));
            held.merge(self.share.hold(part.len(), queued + bytes.len())?);
            bytes.extend_from_slice(&part);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use http_body_util::channel::Channel;
    use prost::Message;
    use tonic::Code;

    use super::*;
    use crate::server::api::limits::REQUEST_BYTES_MAX;
    use crate::server::proto::UnlockRequest;

    fn request(key_bytes: usize) -> UnlockRequest {
        UnlockRequest { key: vec![7; key_bytes] }
    }

    fn framed(request: &UnlockRequest) -> Vec<u8> {
        [&[0][..], &(request.encoded_len() as u32).to_be_bytes(), &request.encode_to_vec()].concat()
    }

    fn poll<F: Future>(future: F) -> Poll<F::Output> {
        pin!(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    /// Reads a body that arrives in frames of `frame_bytes`, and checks that all memory is given back.
    async fn read(bytes: &[u8], frame_bytes: usize) -> Result<Vec<UnlockRequest>, Status> {
        let (mut client, body) = Channel::<Bytes>::new(bytes.len() + 1);
        for frame in bytes.chunks(frame_bytes) {
            client.send_data(Bytes::copy_from_slice(frame)).await.expect("the body is open");
        }
        // The body ends when its sender is dropped, so it must be drained without yielding.
        drop(client);
        let intake = Intake::default();
        let share = Share::of(&intake.budget);
        let free = share.free_bytes();
        let (feeder, mut reader) = new(&intake, Arc::clone(&share), Arc::default());
        let collect = async move {
            let mut requests = Vec::new();
            while let Some(request) = reader.next().await? {
                requests.push(request);
            }
            Ok(requests)
        };
        let outcome = tokio::task::unconstrained(async { tokio::try_join!(feeder.run(body), collect) }).await;
        assert_eq!(share.free_bytes(), free);
        outcome.map(|((), requests)| requests)
    }

    #[tokio::test]
    async fn messages_may_be_split_and_joined_anywhere() {
        let requests = [3, 0, 0, 200, 1, 0].map(request);
        let bytes = requests.iter().flat_map(framed).collect::<Vec<_>>();
        for frame_bytes in 1..=bytes.len() {
            assert_eq!(read(&bytes, frame_bytes).await.expect("they are valid"), requests);
        }
        assert_eq!(read(&[], 1).await.expect("a stream may be empty"), []);
    }

    #[tokio::test]
    async fn the_size_limit_applies_to_each_message() {
        let largest = request(REQUEST_BYTES_MAX - 4);
        assert_eq!(largest.encoded_len(), REQUEST_BYTES_MAX);
        let requests = read(&framed(&largest).repeat(3), 16 << 10).await.expect("each is within the limit");
        assert!(requests == vec![largest; 3]);
        let prefix = &framed(&request(REQUEST_BYTES_MAX - 3))[..PREFIX_BYTES];
        let refusal = read(prefix, 2).await.expect_err("the prefix suffices");
        assert_eq!(refusal.message(), errors::too_large().message());
    }

    #[tokio::test]
    async fn malformed_messages_are_refused() {
        let code = async |bytes: &[u8]| read(bytes, 3).await.err().map(|status| status.code());
        let whole = framed(&request(4));
        for end in 1..whole.len() {
            assert_eq!(code(&whole[..end]).await, Some(Code::Internal), "cut after {end} bytes");
        }
        assert_eq!(code(&[0, 0, 0, 0, 1, 0xff]).await, Some(Code::Internal));
        assert_eq!(code(&[1, 0, 0, 0, 0]).await, Some(Code::Unimplemented));
    }

    #[tokio::test]
    async fn a_cancelled_read_loses_nothing() {
        let intake = Intake::default();
        let (mut client, body) = Channel::<Bytes>::new(1);
        let (feeder, mut reader) = new::<UnlockRequest>(&intake, Share::of(&intake.budget), Arc::default());
        let mut feeder = pin!(feeder.run(body));
        for byte in framed(&request(9)) {
            assert!(poll(reader.next()).is_pending());
            client.send_data(vec![byte].into()).await.expect("the body is open");
            assert!(poll(&mut feeder).is_pending());
        }
        assert_eq!(reader.next().await.expect("it is valid"), Some(request(9)));
    }
}
