//! Sends all replies that are ready on a connection with one system call.
//!
//! The HTTP/2 library flushes after every frame of 256 bytes or more. A corked stream ignores those flushes, and writes
//! when the connection's task has nothing more to do. No reply waits for a timer.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::server::tls::Stream;

/// The size of the buffer. A connection has one only while bytes are unsent.
const BUFFER_BYTES: usize = 64 << 10;

/// The buffer begins with this size, which most replies fit. The allocator serves it much faster than the full size.
const FIRST_BUFFER_BYTES: usize = 1 << 10;

/// A stream with a write buffer. All clones belong to one task, so the lock is never contended.
#[derive(Clone)]
pub(crate) struct Corked(Arc<Mutex<Buffered>>);

struct Buffered {
    stream: Stream,
    buffer: Vec<u8>,
    /// How much of the buffer the stream has taken.
    written: usize,
    /// Known from the first byte that is written. No HTTP/2 connection begins with the `H` of a status line.
    is_http1: Option<bool>,
}

impl Buffered {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.buffer = Vec::new();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl Corked {
    pub(crate) fn new(stream: Stream) -> Corked {
        Corked(Arc::new(Mutex::new(Buffered { stream, buffer: Vec::new(), written: 0, is_http1: None })))
    }

    fn lock(&self) -> MutexGuard<'_, Buffered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the user of this stream, and sends its bytes whenever it waits. Ends early if the stream fails.
    pub(crate) async fn drive(&self, connection: impl Future) {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            let polled = connection.as_mut().poll(context).map(drop);
            if let Poll::Ready(Err(_)) = self.lock().poll_send(context) { Poll::Ready(()) } else { polled }
        })
        .await;
    }
}

impl AsyncRead for Corked {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock().stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Corked {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = self.lock();
        if buffered.buffer.len() == BUFFER_BYTES {
            ready!(buffered.poll_send(context))?;
        }
        let before = buffered.buffer.len();
        let buffer = &mut buffered.buffer;
        let wanted = before + parts.iter().map(|part| part.len()).sum::<usize>();
        let capacity = if wanted <= FIRST_BUFFER_BYTES { FIRST_BUFFER_BYTES } else { BUFFER_BYTES };
        buffer.reserve_exact(capacity - before);
        for part in parts {
            buffer.extend_from_slice(&part[..part.len().min(BUFFER_BYTES - buffer.len())]);
        }
        let count = buffer.len() - before;
        let first = buffer.first().copied();
        buffered.is_http1 = buffered.is_http1.or(first.map(|byte| byte == b'H'));
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.lock();
        // HTTP/1 closes an idle connection some time after its last flush, which would cut a slow client's response.
        if buffered.is_http1 == Some(true) { buffered.poll_send(context) } else { Poll::Ready(Ok(())) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = self.lock();
        ready!(buffered.poll_send(context))?;
        Pin::new(&mut buffered.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn flushed_bytes_are_sent_together_when_the_writer_waits() {
        let (near, mut far) = duplex(100);
        let corked = Corked::new(Box::new(near));
        let write = async {
            for reply in [b"one", b"two"] {
                corked.clone().write_all(reply).await.expect("the pipe is open");
                corked.clone().flush().await.expect("the pipe is open");
            }
            assert_eq!(corked.lock().buffer, b"onetwo");
            pending::<()>().await;
        };
        let mut received = [0; 100];
        tokio::select! {
            () = corked.drive(write) => panic!("the writer waits"),
            count = far.read(&mut received) => assert_eq!(&received[..count.expect("the pipe is open")], b"onetwo"),
        }
        assert_eq!(corked.lock().buffer.capacity(), 0);
    }

    #[tokio::test]
    async fn a_flush_of_http_1_is_not_deferred() {
        let (near, _far) = duplex(100);
        let mut corked = Corked::new(Box::new(near));
        corked.write_all(b"HTTP/1.1 200 OK").await.expect("the pipe is open");
        corked.flush().await.expect("the pipe is open");
        assert!(corked.lock().buffer.is_empty());
    }

    #[tokio::test]
    async fn a_slow_reader_gets_every_byte_before_the_end() {
        let (near, mut far) = duplex(999);
        let sent: Vec<u8> = (0..3 * BUFFER_BYTES + 7).map(|at| (at % 251) as u8).collect();
        let corked = Corked::new(Box::new(near));
        let mut received = Vec::new();
        let write = async {
            corked.clone().write_all(&sent).await.expect("the pipe is open");
            corked.clone().shutdown().await.expect("the pipe is open");
        };
        tokio::join!(corked.drive(write), far.read_to_end(&mut received)).1.expect("the pipe is open");
        assert!(received == sent);
    }
}
