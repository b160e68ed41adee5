//! Serves HTTP/1 on a connection, with hyper.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;

use super::cork::Corked;
use super::{Answer, BEGINNING_TIMEOUT, HEADER_BYTES_MAX};
use crate::server::api::observe::Closure;

/// The headers of one request. hyper's default is 100, and etcd limits only their size.
const HEADERS_MAX: usize = 1024;

/// Serves requests until the connection ends. After `stop`, it ends with the current response.
///
/// The connection ends if the header of its next request is not complete within `idle_timeout`.
pub(super) async fn serve(
    stream: &Corked,
    idle_timeout: Duration,
    answer: impl Fn(Request<Incoming>) -> Answer,
    stop: impl Future,
) -> Result<(), Closure> {
    let progress = Arc::new(Progress::default());
    let service = service_fn(|request: Request<Incoming>| {
        progress.has_had_request.store(true, Ordering::Relaxed);
        // Any other request is cancelled when its client leaves, as in etcd. It may wait for a lock.
        let is_awaited = request.method().is_safe();
        progress.is_answering.store(is_awaited, Ordering::Relaxed);
        progress.is_unflushed.store(is_awaited, Ordering::Relaxed);
        let response = answer(request);
        let progress = Arc::clone(&progress);
        async move {
            let response = response.await;
            progress.is_answering.store(false, Ordering::Relaxed);
            response
        }
    });
    let stream = HalfClosed { stream: stream.clone(), progress: Arc::clone(&progress), has_ended: false };
    let connection = Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(idle_timeout)
        .max_buf_size(HEADER_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let mut stop = pin!(stop);
    let mut is_stopping = false;
    let mut beginning = pin!(sleep(BEGINNING_TIMEOUT));
    let is_new = || !progress.has_had_request.load(Ordering::Relaxed);
    loop {
        tokio::select! {
            biased;
            outcome = connection.as_mut() => return outcome.or_else(|error| closure(&error, is_new())),
            _ = &mut stop, if !is_stopping => {
                is_stopping = true;
                connection.as_mut().graceful_shutdown();
            }
            () = &mut beginning, if is_new() => if is_new() {
                return Err(Closure::NoRequest);
            },
        }
    }
}

/// The reason for an error, unless the client has ended the connection.
fn closure(error: &hyper::Error, is_new: bool) -> Result<(), Closure> {
    if error.is_timeout() {
        Err(if is_new { Closure::NoRequest } else { Closure::Idle })
    } else if error.is_parse_too_large() {
        Err(Closure::LargeHeaders)
    } else if error.is_parse() {
        Err(Closure::Malformed)
    } else {
        Ok(())
    }
}

/// How far a connection is with its requests. Only its own task uses this.
#[derive(Default)]
struct Progress {
    has_had_request: AtomicBool,
    /// Whether the response to a `GET`, `HEAD` or `OPTIONS` is still being built.
    is_answering: AtomicBool,
    /// Whether that response has yet to be flushed.
    is_unflushed: AtomicBool,
}

/// Hides the end of the client's bytes until a probe has its response.
///
/// Checks such as `nc -N` close their side right after the request. hyper would drop the response, or with its option
/// `half_close` would never notice that the client of a watch or a lock has left.
struct HalfClosed {
    stream: Corked,
    progress: Arc<Progress>,
    /// Whether a read waits for the flush.
    has_ended: bool,
}

impl AsyncRead for HalfClosed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let is_end = buffer.filled().len() == before;
        self.has_ended = is_end && self.progress.is_unflushed.load(Ordering::Relaxed);
        if self.has_ended { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

impl AsyncWrite for HalfClosed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        if !self.progress.is_answering.load(Ordering::Relaxed) {
            self.progress.is_unflushed.store(false, Ordering::Relaxed);
            if std::mem::take(&mut self.has_ended) {
                context.waker().wake_by_ref();
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
