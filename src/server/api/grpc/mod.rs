//! gRPC calls over HTTP/2: reads the request, runs the handler until the client's deadline, and starts the response.
//!
//! Requests are limited in size, in the time they take to arrive, and in the memory they hold together until they are
//! answered. [`budget`](crate::server::api::grpc::budget) limits the replies, and [`sender`](crate::server::api::grpc::sender) sends them.
//! Long-lived calls are in [`stream`](crate::server::api::grpc::stream).

pub(crate) mod admission;
mod body;
pub(crate) mod budget;
pub(crate) mod buffers;
pub(crate) mod call;
pub(crate) mod client_version;
pub(crate) mod counters;
mod gzip;
pub(crate) mod inbound;
pub(crate) mod long_reads;
pub(crate) mod repeated;
pub(crate) mod reply;
pub(crate) mod retries;
pub(crate) mod sender;
pub(crate) mod series;
pub(crate) mod stream;
pub(crate) mod throttle;
pub(crate) mod trace;
pub(crate) mod walk;

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt;
use hyper::body::Bytes;
use prost::Message;
use prost::bytes::Buf;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;

pub(crate) use self::body::{Remote, RequestBody};
use self::budget::{Budget, Held, Share};
use self::call::Call;
use self::counters::Calls;
use self::repeated::Bounded;
use self::reply::{PREFIX_BYTES, Reply};
use self::retries::Retries;
use self::sender::Sender;
use self::trace::Trace;
use super::errors;
use super::limits::RequestLimits;
use super::member::caller;
use super::observe::Observers;
use crate::server::node::quota::Memory;
use crate::server::proto::metadata;

/// The time in which a whole request must arrive.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a refusal waits for the rest of its request.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// The memory that a stream reserves for its thread and its buffers.
const STREAM_BYTES: usize = 16 << 20;

/// Sends a message of an answer, when the client has read enough of those before it.
pub(crate) type Deliver<'a, O> = &'a mut dyn FnMut(&O) -> Result<(), Status>;

const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");

/// Reads requests within the limits of a member, and runs their handlers.
pub(crate) struct Intake {
    pub(crate) budget: Arc<Budget>,
    pub(crate) calls: Arc<Calls>,
    pub(crate) limits: RequestLimits,
}

#[cfg(test)]
impl Default for Intake {
    fn default() -> Intake {
        let calls = Arc::new(Calls::new(Arc::default()));
        Intake { budget: Arc::default(), calls, limits: RequestLimits::DEFAULT }
    }
}

impl Intake {
    pub(crate) fn new(limits: RequestLimits, memory: Arc<Memory>, observers: Arc<Observers>) -> Intake {
        let budget = Arc::new(Budget::new(memory.plan(), limits, memory));
        let calls = Arc::new(Calls::new(observers));
        Intake { budget, calls, limits }
    }

    pub(crate) fn request_bytes_max(&self) -> usize {
        self.limits.request_bytes
    }

    /// Serves a call whose handler returns a small message.
    pub(crate) async fn unary<I, O, F>(
        &self,
        request: Request<RequestBody>,
        handle: impl FnOnce(I) -> F + Send,
    ) -> Response<Body>
    where
        I: Bounded,
        O: Message,
        F: Future<Output = Result<O, Status>> + Send,
    {
        self.reply(request, |message, _| async { handle(message).await.map(|reply| Reply::of(&reply)) }).await
    }

    /// Serves a call whose reply may be large.
    pub(crate) async fn reply<I, F>(
        &self,
        request: Request<RequestBody>,
        handle: impl FnOnce(I, Arc<Share>) -> F + Send,
    ) -> Response<Body>
    where
        I: Bounded,
        F: Future<Output = Result<Reply, Status>> + Send,
    {
        let share = share(&request);
        let call = Call::begin(&self.calls, &request, true);
        let body = request.into_body();
        let of_handler = Arc::clone(&share);
        let trace = Arc::clone(&call.trace);
        // Each function that took this future by value would copy it, and keep space for the copy.
        let work = pin!(async {
            let (message, _held) = self.read_in_time(body, &of_handler, &trace).await?;
            let _waiting = trace.begin_wait();
            let reply = handle(message, of_handler).await?;
            trace.note_reply();
            caller::recheck().map(|()| reply)
        });
        respond(call, share, work).await
    }

    /// Serves a call with any number of replies. `begin` returns the function that produces them. That function runs on
    /// its own thread, which waits while the client does not read.
    pub(crate) async fn stream<I, O, A>(
        &self,
        request: Request<RequestBody>,
        begin: impl FnOnce(I) -> Result<A, Status>,
    ) -> Response<Body>
    where
        I: Bounded,
        O: Message,
        A: FnOnce(Deliver<'_, O>) -> Result<(), Status> + Send + 'static,
    {
        let share = share(&request);
        let call = Call::begin(&self.calls, &request, false);
        let begun = call.run(async {
            let (message, _held) = self.read_in_time(request.into_body(), &share, &call.trace).await?;
            let reserved_bytes = STREAM_BYTES.min(share.limits().write_reply_bytes());
            let place = share.backup_place(reserved_bytes).await?;
            let reservation = share.reserve(reserved_bytes).await?;
            // The wait for the memory may have been long, and `begin` takes its view now.
            caller::admit().await?;
            Ok((place, reservation, begin(message)?))
        });
        let (place, reservation, produce) = match begun.await {
            Ok(begun) => begun,
            Err(status) => return refused(call, status),
        };
        let kept = self.budget.whole_store();
        let (mut sender, body) = Sender::new(share, call, reservation, kept);
        let runtime = Handle::current();
        spawn_blocking(caller::inherit_blocking(move || {
            let outcome = produce(&mut |message| {
                caller::recheck()?;
                runtime.block_on(sender.send(Reply::of(message).framed()?))
            });
            // A walk that stops because a message was not sent does not report why.
            let outcome = outcome.map_err(|error| caller::recheck().err().unwrap_or(error));
            drop(place);
            runtime.spawn(sender.end(outcome));
        }));
        answered(body)
    }

    /// Refuses a call without reading it. The path may be anything, so only the usual methods are counted.
    pub(crate) async fn refuse(&self, request: Request<RequestBody>, error: Status) -> Response<Body> {
        let is_counted = Calls::is_listed(request.uri().path());
        let call = is_counted.then(|| Call::begin(&self.calls, &request, true));
        drain(request.into_body()).await;
        call.into_iter().for_each(|call| call.end(Some(&error)));
        error.into_http()
    }

    /// The same without a wait for the rest of the request, for a member that has too many calls.
    pub(crate) fn refuse_unread(&self, request: &Request<RequestBody>, error: Status) -> Response<()> {
        let path = request.uri().path();
        let error = Retries::of(path).reword(error);
        if Calls::is_listed(path) {
            Call::begin(&self.calls, request, true).end(Some(&error));
        }
        error.into_http()
    }

    /// Reads the only message of a call, and checks that the caller may use the method and is within its rate limit.
    pub(crate) async fn read_in_time<I: Bounded>(
        &self,
        body: RequestBody,
        share: &Arc<Share>,
        trace: &Trace,
    ) -> Result<(I, Held), Status> {
        let read = timeout(REQUEST_TIMEOUT, self.read(body, share, trace)).await;
        let read = read.unwrap_or_else(|_| Err(errors::request_late()));
        let decoded = match read.and_then(|(bytes, held)| Ok((message::<I>(bytes.into())?, held))) {
            Ok(decoded) => decoded,
            Err(error) => {
                Box::pin(throttle::pay_for_unreadable(trace)).await?;
                return Err(error);
            }
        };
        trace.describe(&decoded.0);
        let authorized = caller::admit().await;
        if let Some(doubt) = throttle::check(trace)?
            && let Err(refusal) = Box::pin(throttle::resolve(trace, share, doubt, authorized.is_ok())).await
        {
            drop(decoded);
            Box::pin(sleep(throttle::REFUSAL_DELAY)).await;
            // A client with an expired token must learn of that, so that it logs in again.
            return authorized.and(Err(refusal));
        }
        authorized?;
        let budget = &self.budget;
        if budget.memory.is_short() && admission::is_new_work(&trace.request(), budget.long_reads.count()) {
            return Err(budget.refuse_for_memory());
        }
        Ok(decoded)
    }

    /// The decompressed bytes of a request, and their part of the memory for requests.
    async fn read(
        &self,
        mut body: RequestBody,
        share: &Arc<Share>,
        trace: &Trace,
    ) -> Result<(Vec<u8>, Held), Status> {
        let mut bytes = Vec::new();
        let mut held: Option<Held> = None;
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| errors::request_cancelled())?;
            // Trailers are ignored, and so is the empty frame with which some clients end a request.
            let Some(data) = frame.into_data().ok().filter(|data| !data.is_empty()) else { continue };
            trace.count_received(data.len());
            let more = share.hold(data.len(), bytes.len())?;
            match &mut held {
                Some(held) => held.merge(more),
                None => held = Some(more),
            }
            append_frame(&mut bytes, &data);
            if bytes.len() > PREFIX_BYTES + self.request_bytes_max() {
                return Err(errors::too_large());
            }
        }
        let mut held = held.ok_or_else(no_message)?;
        if gzip::is_compressed(&bytes) {
            let compressed_bytes = bytes.len();
            (bytes, held) = Box::pin(gzip::decompress(bytes, held, share, self.request_bytes_max())).await?;
            // The larger form counts, because gzip can be padded.
            trace.count_received(bytes.len().saturating_sub(compressed_bytes));
        }
        Ok((bytes, held))
    }
}

/// Adds a frame to the bytes of a request. They get room for the whole message once half of it has arrived.
fn append_frame(bytes: &mut Vec<u8>, data: &[u8]) {
    let needed = bytes.len() + data.len();
    if needed > bytes.capacity() {
        let start = if bytes.is_empty() { data } else { &bytes[..] };
        let claimed = start.first_chunk().map(|prefix| PREFIX_BYTES + message_length(*prefix));
        // The claim of a client takes no more memory than a vector that doubles.
        let capacity = claimed.filter(|claimed| *claimed >= needed).unwrap_or(usize::MAX).min(2 * needed);
        bytes.reserve_exact(capacity - bytes.len());
    }
    bytes.extend_from_slice(data);
}

fn message_length([_, length @ ..]: [u8; PREFIX_BYTES]) -> usize {
    u32::from_be_bytes(length) as usize
}

fn no_message() -> Status {
    errors::malformed("the request has no message")
}

/// Runs a handler until the deadline, and starts the response. This is not generic, so that it is compiled once.
async fn respond(
    mut call: Call,
    share: Arc<Share>,
    handler: Pin<&mut (dyn Future<Output = Result<Reply, Status>> + Send)>,
) -> Response<Body> {
    match call.run(handler).await.inspect(|reply| call.note_revision(reply)).and_then(Reply::framed) {
        Ok(reply) => {
            let stamp = reply.stamp.and_then(|stamp| HeaderValue::try_from(stamp.to_string()).ok());
            let mut response = answered(sender::body(reply, share, call));
            if let Some(stamp) = stamp {
                response.headers_mut().insert(metadata::STAMP, stamp);
            }
            response
        }
        Err(status) => refused(call, status),
    }
}

/// The share of the connection on which a request came.
pub(crate) fn share(request: &Request<RequestBody>) -> Arc<Share> {
    Arc::clone(&request.body().share)
}

/// Reads the rest of a request that is about to be refused. A response before the end of the request resets the
/// stream, and many resets close the connection.
pub(crate) async fn drain(mut request: RequestBody) {
    let drain = async { while let Some(Ok(_)) = request.frame().await {} };
    _ = timeout(DRAIN_TIMEOUT, drain).await;
}

pub(crate) fn refused(call: Call, status: Status) -> Response<Body> {
    call.end(Some(&status));
    status.into_http()
}

/// Checks the length in the prefix of a message, and returns the rest.
fn without_prefix(message: &[u8]) -> Result<&[u8], Status> {
    let (prefix, rest) = message.split_first_chunk().ok_or_else(no_message)?;
    if message_length(*prefix) != rest.len() {
        return Err(errors::malformed("the message length does not match its prefix"));
    }
    Ok(rest)
}

/// Decodes a message that has its prefix, and is not compressed.
pub(crate) fn message<I: Bounded>(mut bytes: Bytes) -> Result<I, Status> {
    without_prefix(&bytes)?;
    bytes.advance(PREFIX_BYTES);
    I::decode_bounded(bytes)
}

pub(crate) fn answered(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(http::header::CONTENT_TYPE, CONTENT_TYPE);
    response
}

pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(http::header::CONTENT_TYPE);
    content_type.is_some_and(|found| found.as_bytes().starts_with(b"application/grpc"))
}
