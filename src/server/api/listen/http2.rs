//! Serves HTTP/2 on a connection, with h2. Each call has its own task.
//!
//! hyper's server for HTTP/2 opens a client's window for every frame that it takes from h2, and so cannot
//! [collect](crate::server::api::grpc::inbound) small frames. It also does not report an unanswered ping.

use std::cell::RefCell;
use std::error::Error;
use std::future::{pending, poll_fn};
use std::iter::successors;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use h2::server::{Builder, SendResponse};
use h2::{Ping, PingPong, Reason, SendStream};
use http::header::{CONTENT_LENGTH, DATE};
use http::{HeaderValue, Method, Request, Response};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Buf, Bytes};
use tokio::time::{sleep, sleep_until, timeout};
use tonic::body::Body;

use super::authority::Legal;
use super::cork::Corked;
use super::{Answer, BEGINNING_TIMEOUT, HEADER_BYTES_MAX};
use crate::server::api::grpc::budget::Place;
use crate::server::api::grpc::buffers::{Buffers, Unsent};
use crate::server::api::grpc::inbound::{CONNECTION_WINDOW_BYTES, Collector, Inbound};
use crate::server::api::limits::RequestLimits;
use crate::server::api::observe::Closure;

/// The flow-control window of one request.
const REQUEST_WINDOW_BYTES: u32 = 1 << 20;

/// The memory that h2 may use for small frames until they are collected. It is enough for 16,384 frames, which is more
/// than a connection [reads in one turn](super::cork).
const SMALL_FRAMES_BYTES: usize = 4 << 20;

/// How many calls a client may cancel before the server has started them. Past that, the connection is closed as a
/// rapid-reset attack. The limit is above that of concurrent calls, because cancelled calls pile up while a member is paused.
const EARLY_CANCELLATIONS_MAX: usize = 10_000;

/// How many calls h2 may reset as invalid or surplus during the life of a connection. The resets take memory while the
/// client reads nothing. The limit is high, because a proxy sends the calls of all its clients on one connection.
const INVALID_CALLS_MAX: usize = 10_000;

/// What becomes of a new call.
pub(super) enum Admission {
    /// It keeps its place until its response begins.
    Taken(Answer, Option<Place>),
    /// It gets this response at once. A task for each refusal would let a burst of calls take any amount of memory.
    Refused(Response<()>),
}

/// Serves calls until the connection ends. After `stop`, the client is told to use another member, and calls in progress
/// are answered.
pub(super) async fn serve(
    stream: &Corked,
    limits: RequestLimits,
    buffers: &Arc<Buffers>,
    answer: impl Fn(Request<Inbound>) -> Admission,
    stop: impl Future,
) -> Result<(), Closure> {
    let handshake = Builder::new()
        .initial_window_size(REQUEST_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(SMALL_FRAMES_BYTES)
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .max_concurrent_streams(limits.calls)
        .max_pending_accept_reset_streams(EARLY_CANCELLATIONS_MAX)
        .max_local_error_reset_streams(Some(INVALID_CALLS_MAX))
        .handshake(Legal::new(stream.clone()));
    let mut connection = match timeout(BEGINNING_TIMEOUT, handshake).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return closure(&error),
        Err(_) => return Err(Closure::NoRequest),
    };
    let pings = connection.ping_pong().expect("the connection is new");
    let mut unresponsive = pin!(await_unanswered_ping(stream, pings, limits));
    let mut stop = pin!(stop);
    let mut is_stopping = false;
    loop {
        tokio::select! {
            biased;
            accepted = connection.accept() => match accepted {
                Some(Ok((request, mut responder))) => {
                    let is_head = request.method() == Method::HEAD;
                    let (head, body) = request.into_parts();
                    let (body, collector) = Inbound::new(body, buffers.window.clone());
                    buffers.note_call();
                    match answer(Request::from_parts(head, body)) {
                        Admission::Taken(answer, place) => {
                            let call = Call { responder, is_head, place, buffers: Arc::clone(buffers) };
                            tokio::spawn(run_call(collector, answer, call));
                        }
                        // An error means that the client has cancelled the call.
                        Admission::Refused(response) => drop(responder.send_response(response, true)),
                    }
                }
                Some(Err(error)) => return closure(&error),
                None => return Ok(()),
            },
            _ = &mut stop, if !is_stopping => {
                is_stopping = true;
                connection.graceful_shutdown();
            }
            () = &mut unresponsive => return Err(Closure::Unresponsive),
        }
    }
}

/// The reason for an error, unless the client has ended the connection.
fn closure(error: &h2::Error) -> Result<(), Closure> {
    match error.reason() {
        _ if !error.is_library() => Ok(()),
        Some(Reason::NO_ERROR) => Ok(()),
        Some(Reason::ENHANCE_YOUR_CALM) => Err(Closure::Http2Limit),
        _ => Err(Closure::Malformed),
    }
}

/// Pings a silent client, and returns if it stays silent. As in gRPC for Go, any byte counts as an answer.
async fn await_unanswered_ping(stream: &Corked, mut pings: PingPong, limits: RequestLimits) {
    let RequestLimits { keepalive_interval, keepalive_timeout, .. } = limits;
    if keepalive_interval.is_zero() || keepalive_timeout.is_zero() {
        return pending().await;
    }
    loop {
        await_silence(stream, keepalive_interval).await;
        let expiry = async {
            sleep(keepalive_timeout).await;
            await_silence(stream, keepalive_interval + keepalive_timeout).await;
        };
        tokio::select! {
            biased;
            Ok(_) = pings.ping(Ping::opaque()) => {}
            () = expiry => return,
        }
    }
}

async fn await_silence(stream: &Corked, duration: Duration) {
    while stream.last_read().elapsed() < duration {
        sleep_until(stream.last_read() + duration).await;
    }
}

/// What the task of a call needs for its response.
struct Call {
    responder: SendResponse<Unsent>,
    is_head: bool,
    place: Option<Place>,
    buffers: Arc<Buffers>,
}

/// Collects the request of a call while it builds and sends the response.
async fn run_call(collector: Collector, response: Answer, call: Call) {
    let mut responding = pin!(respond(response, call));
    // An error means that the client has cancelled the call or disconnected.
    _ = poll_fn(|context| {
        collector.collect(context);
        responding.as_mut().poll(context)
    })
    .await;
}

/// Drops the future or the body of the response as soon as the client cancels the call.
async fn respond(response: Answer, call: Call) -> Result<(), h2::Error> {
    let Call { mut responder, is_head, place, buffers } = call;
    let Ok(response) = tokio::select! {
        biased;
        response = response => response,
        reset = poll_fn(|context| responder.poll_reset(context)) => return Err(reset?.into()),
    };
    drop(place);
    let (mut head, body) = response.into_parts();
    // `dkv doctor` compares clocks by this header.
    head.headers.insert(DATE, date());
    let has_body = !body.is_end_stream();
    if has_body && let Some(length) = body.size_hint().exact() {
        head.headers.insert(CONTENT_LENGTH, length.into());
    }
    let is_complete = is_head || !has_body;
    let stream = responder.send_response(Response::from_parts(head, ()), is_complete)?;
    if is_complete { Ok(()) } else { send_body(body, stream, &buffers).await }
}

/// Takes a frame from the body only when the previous one is on its way, so a client that reads nothing stops the body.
async fn send_body(
    mut body: Body,
    mut stream: SendStream<Unsent>,
    buffers: &Arc<Buffers>,
) -> Result<(), h2::Error> {
    loop {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            reset = poll_fn(|context| stream.poll_reset(context)) => return Err(reset?.into()),
        };
        let Some(frame) = frame else { return stream.send_data(Unsent::new(Bytes::new(), buffers), true) };
        let frame = match frame {
            Ok(frame) => frame,
            Err(error) => {
                stream.send_reset(reset_reason(&error));
                return Ok(());
            }
        };
        let data = match frame.into_data() {
            Ok(data) => Unsent::new(data, buffers),
            Err(trailers) => return stream.send_trailers(trailers.into_trailers().unwrap_or_default()),
        };
        if data.has_remaining() {
            await_window(&mut stream).await?;
        }
        let is_last = body.is_end_stream();
        stream.send_data(data, is_last)?;
        if is_last {
            return Ok(());
        }
    }
}

/// The reason that the error of a body names among its sources. Clients decide by it whether to repeat the call.
fn reset_reason(error: &(dyn Error + 'static)) -> Reason {
    let mut causes = successors(Some(error), |&error| error.source());
    let named = causes.find_map(|cause| cause.downcast_ref::<h2::Error>());
    named.and_then(h2::Error::reason).unwrap_or(Reason::INTERNAL_ERROR)
}

/// Waits until the stream may send a byte. To claim more would keep the connection's window from other calls.
async fn await_window(stream: &mut SendStream<Unsent>) -> Result<(), h2::Error> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|context| stream.poll_capacity(context)).await.ok_or(Reason::CANCEL)??;
    }
    Ok(())
}

/// The value of the header `Date`. A thread formats it once per second.
fn date() -> HeaderValue {
    thread_local! {
        static LATEST: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) };
    }
    let now = SystemTime::now().max(SystemTime::UNIX_EPOCH);
    let second = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    LATEST.with_borrow_mut(|latest| {
        latest.take_if(|(formatted, _)| *formatted != second);
        let format = || HeaderValue::try_from(httpdate::fmt_http_date(now)).expect("a date is ASCII");
        latest.get_or_insert_with(|| (second, format())).1.clone()
    })
}
