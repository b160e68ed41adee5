//! Sends replies as fast as the client reads them, within the connection's [share](crate::server::api::grpc::budget) of memory.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::channel::{self, Channel};
use hyper::body::Frame;
use prost::bytes::Bytes;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::body::Body;

use super::budget::{Permit, Share};
use super::call::Call;
use super::long_reads::{Kept, LongRead};
use super::reply::Reply;
use crate::server::api::errors;

/// A reply ends when its client has read nothing of it for this long.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The same for a reply that holds a reservation while another request waits for one.
const CONTENDED_READ_TIMEOUT: Duration = Duration::from_secs(1);

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const OK: HeaderValue = HeaderValue::from_static("0");

/// The body for the framed reply to a unary call.
pub(crate) fn body(mut reply: Reply, share: Arc<Share>, call: Call) -> Body {
    let permit = share.small(reply.remaining()).filter(|_| !reply.reads_disk());
    let first = permit.map(|permit| reply.next_piece().map(|piece| permit.attach(piece)));
    match first {
        Some(Ok(whole)) if reply.remaining() == 0 => {
            call.trace.count_sent(whole.len());
            call.end(None);
            whole_body(whole)
        }
        first => {
            // A list shares its keys and values with a store in memory.
            let kept = reply.view().map_or_else(|| share.budget().latest(reply.remaining() as u64), Kept::of);
            let (mut sender, body) = Sender::new(share, call, reply.reservation.take(), kept);
            tokio::spawn(async move {
                let sent = async {
                    if let Some(piece) = first {
                        sender.send_piece(piece?).await?;
                    }
                    sender.send(reply).await
                };
                let outcome = sent.await;
                sender.end(outcome).await;
            });
            body
        }
    }
}

/// A body of one framed message and the status `OK`.
pub(crate) fn whole_body(message: Bytes) -> Body {
    Body::new(Whole { message: Some(message), has_ended: false })
}

/// It states no size, so the response gets no `content-length` header.
struct Whole {
    message: Option<Bytes>,
    has_ended: bool,
}

impl hyper::body::Body for Whole {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match self.message.take() {
            Some(message) => Frame::data(message),
            None if std::mem::replace(&mut self.has_ended, true) => return Poll::Ready(None),
            None => Frame::trailers(HeaderMap::from_iter([(STATUS, OK)])),
        };
        Poll::Ready(Some(Ok(frame)))
    }
}

/// The sending end of a response body.
pub(crate) struct Sender {
    channel: channel::Sender<Bytes, Status>,
    share: Arc<Share>,
    call: Call,
    reservation: Option<Permit>,
    read: LongRead,
    /// Whether only a part of a message has been sent.
    is_inside_message: bool,
}

impl Sender {
    pub(crate) fn new(
        share: Arc<Share>,
        call: Call,
        reservation: Option<Permit>,
        kept: Kept,
    ) -> (Sender, Body) {
        let read = share.long_read(kept);
        let (channel, body) = Channel::new(1);
        (Sender { channel, share, call, reservation, read, is_inside_message: false }, Body::new(body))
    }

    /// Sends a framed reply.
    pub(crate) async fn send(&mut self, mut reply: Reply) -> Result<(), Status> {
        while reply.remaining() > 0 {
            let permit = self.share.piece();
            let permit =
                self.read.run(wait(permit, &self.share, &self.call, self.reservation.is_some())).await?;
            let piece;
            (piece, reply) = if reply.reads_disk() {
                self.share.read(move || (reply.next_piece(), reply)).await?
            } else {
                (reply.next_piece(), reply)
            };
            self.send_piece(permit.attach(piece?)).await?;
        }
        self.is_inside_message = false;
        self.call.trace.method.sent.add(1);
        Ok(())
    }

    async fn send_piece(&mut self, piece: Bytes) -> Result<(), Status> {
        if piece.is_empty() {
            yield_now().await;
            return Ok(());
        }
        self.call.trace.count_sent(piece.len());
        let sent = wait(self.channel.send_data(piece), &self.share, &self.call, self.reservation.is_some());
        self.read.run(sent).await?.map_err(|_| errors::request_cancelled())?;
        self.is_inside_message = true;
        Ok(())
    }

    /// Frees the reservation and sends the outcome, which waits until the client reads again or disconnects.
    pub(crate) async fn end(self, outcome: Result<(), Status>) {
        let Sender { mut channel, call, reservation, mut read, is_inside_message, .. } = self;
        // A walk that stops because the member has ended its read does not report why.
        let outcome = outcome.map_err(|error| read.check().err().unwrap_or(error));
        let status = outcome.err().unwrap_or_else(|| Status::ok(""));
        call.end(Some(&status));
        drop((reservation, read));
        if is_inside_message {
            channel.abort(reset(status));
        } else {
            drop(channel.send_trailers(trailers(&status)).await);
        }
    }
}

/// The error of a body that resets its stream. Trailers inside a message would make the reply look malformed.
///
/// Clients report `CANCEL` as their own deadline. Before that deadline, a Go client would take it as a reason to repeat a
/// write and to end a watch.
pub(crate) fn reset(mut status: Status) -> Status {
    let is_late = status.code() == tonic::Code::DeadlineExceeded;
    let reason = if is_late { h2::Reason::CANCEL } else { h2::Reason::INTERNAL_ERROR };
    status.set_source(Arc::new(h2::Error::from(reason)));
    status
}

/// The trailers that end a call with `status`.
pub(crate) fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    // The messages of this server are valid header values.
    drop(status.add_header(&mut trailers));
    trailers
}

/// Waits for something that happens when the client reads.
async fn wait<T>(
    progress: impl Future<Output = T>,
    share: &Share,
    call: &Call,
    has_reservation: bool,
) -> Result<T, Status> {
    let mut progress = pin!(progress);
    let since = Instant::now();
    loop {
        call.check_deadline()?;
        if let Ok(done) = timeout(CONTENDED_READ_TIMEOUT, progress.as_mut()).await {
            return Ok(done);
        }
        if since.elapsed() >= READ_TIMEOUT || (has_reservation && share.is_contended()) {
            return Err(errors::reply_unread());
        }
    }
}
