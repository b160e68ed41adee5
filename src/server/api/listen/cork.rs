//! The stream of a client's connection, which reads and writes in turns.
//!
//! The HTTP/2 library flushes after every frame of 256 bytes or more. A corked stream ignores those flushes, and writes
//! when the connection's task has nothing more to do. No reply waits for a timer.
//!
//! The library also reads for as long as bytes arrive, and no call gets its frames meanwhile. So a turn reads a limited
//! number of bytes.
//!
//! A thread runs its tasks in the order in which they woke. With hundreds of busy connections, each step of a renewal would
//! wait for a turn of them all. So a connection that has used up its turn needs its thread's *ticket* for the next one, and
//! one connection has that at a time. At a [crowded](Buffers::is_crowded) member the turns are short.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::server::api::grpc::budget::acquire;
use crate::server::api::grpc::buffers::Buffers;
use crate::server::api::observe::Closure;
use crate::server::tls::Stream;

/// The size of the buffer. A connection has one only while bytes are unsent.
const BUFFER_BYTES: usize = 64 << 10;

/// The buffer begins with this size, which most replies fit. The allocator serves it much faster than the full size.
const FIRST_BUFFER_BYTES: usize = 1 << 10;

/// A connection that has read this much lets the other tasks of its thread run.
const TURN_BYTES: usize = 64 << 10;

/// The same at a crowded member, with the ticket and without it. h2 takes memory for every call in these bytes before any
/// can be refused.
const TICKET_TURN_BYTES: usize = 4 << 10;
const FREE_TURN_BYTES: usize = 256;

thread_local! {
    static TICKET: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

/// The wait for the ticket.
type Queued = Pin<Box<dyn Future<Output = OwnedSemaphorePermit> + Send>>;

fn queue_for_ticket() -> Queued {
    let ticket = TICKET.with(Arc::clone);
    Box::pin(async move { acquire(&ticket, 1).await })
}

/// A stream with a write buffer. All clones belong to one task, so the lock is never contended.
#[derive(Clone)]
pub(crate) struct Corked(Arc<Mutex<Buffered>>);

struct Buffered {
    stream: Stream,
    buffers: Arc<Buffers>,
    buffer: Vec<u8>,
    /// How much of the buffer the stream has taken.
    written: usize,
    /// Known from the first byte that is written. No HTTP/2 connection begins with the `H` of a status line.
    is_http1: Option<bool>,
    /// The first bytes of the stream, if they have only been looked at.
    peeked: Vec<u8>,
    /// How much more this turn may read.
    turn_bytes: usize,
    /// Whether this turn is one of the short ones.
    is_turn_short: bool,
    /// Whether this turn has wanted more.
    is_cut_short: bool,
    /// Whether the member was crowded when the connection last queued for the ticket.
    has_queued_in_crowd: bool,
    last_read: Instant,
    has_timed_out: bool,
    /// Whether the connection has closed itself, to free its memory.
    has_shed: bool,
}

impl Buffered {
    fn note_failure(&mut self, error: &io::Error) {
        // Linux reports the latest ICMP error in place of the timeout, if there was one.
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
        self.has_timed_out |= matches!(error.kind(), TimedOut | HostUnreachable | NetworkUnreachable);
    }

    fn poll_receive(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.peeked.is_empty() {
            let count = self.peeked.len().min(buffer.remaining());
            buffer.put_slice(&self.peeked[..count]);
            self.peeked = self.peeked[count..].to_vec();
            return Poll::Ready(Ok(()));
        }
        if self.turn_bytes == 0 {
            // `drive` wakes the task for its next turn.
            self.is_cut_short = true;
            return Poll::Pending;
        }
        let before = buffer.filled().len();
        let Poll::Ready(read) = self.poll_read_in_turn(context, buffer) else {
            self.buffers.note_drained();
            return Poll::Pending;
        };
        let count = buffer.filled().len() - before;
        self.buffers.note_read(count);
        self.turn_bytes = self.turn_bytes.saturating_sub(count);
        self.last_read = Instant::now();
        Poll::Ready(read.inspect_err(|error| self.note_failure(error)))
    }

    fn poll_read_in_turn(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // An exact limit needs zeroed bytes, so an ordinary turn may end a little late instead.
        if !self.is_turn_short {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(self.turn_bytes.min(buffer.remaining())));
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut part))?;
        let count = part.filled().len();
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }

    fn begin_turn(&mut self, has_ticket: bool, is_queued: bool) {
        self.is_cut_short = false;
        // A member works off its calls while the connections wait, and then seems uncrowded. The rest of the burst is
        // still in their sockets.
        self.is_turn_short = self.buffers.is_crowded() || (has_ticket && self.has_queued_in_crowd);
        self.turn_bytes = match self.is_turn_short {
            _ if is_queued => 0,
            false => TURN_BYTES,
            true if has_ticket => TICKET_TURN_BYTES,
            true => FREE_TURN_BYTES,
        };
        self.buffers.note_turn();
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            return Poll::Ready(Ok(()));
        }
        let sent = self.poll_send_buffer(context);
        if sent.is_pending() {
            self.buffers.note_blocked();
        }
        sent
    }

    fn poll_send_buffer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            let written =
                ready!(Pin::new(&mut self.stream).poll_write(context, &self.buffer[self.written..]));
            match written.inspect_err(|error| self.note_failure(error))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.buffers.note_written(self.written);
        self.buffer = Vec::new();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl Corked {
    pub(crate) fn new(stream: Stream, buffers: Arc<Buffers>) -> Corked {
        Corked(Arc::new(Mutex::new(Buffered {
            stream,
            buffers,
            buffer: Vec::new(),
            written: 0,
            is_http1: None,
            peeked: Vec::new(),
            turn_bytes: TURN_BYTES,
            is_turn_short: false,
            is_cut_short: false,
            has_queued_in_crowd: false,
            last_read: Instant::now(),
            has_timed_out: false,
            has_shed: false,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Buffered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the stream starts with these bytes. They remain unread.
    pub(crate) async fn starts_with(&self, expected: &[u8]) -> io::Result<bool> {
        // hyper refuses garbage at once only if its first read shows that, so this takes more than it needs.
        let mut start = Vec::with_capacity(FIRST_BUFFER_BYTES);
        let mut stream = self.clone();
        while start.len() < expected.len() && expected.starts_with(&start) {
            if stream.read_buf(&mut start).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let is_equal = start.starts_with(expected);
        self.lock().peeked = start;
        Ok(is_equal)
    }

    /// When the latest bytes were read.
    pub(crate) fn last_read(&self) -> Instant {
        self.lock().last_read
    }

    /// Why the stream has failed, unless the client has closed it.
    pub(crate) fn closure(&self) -> Option<Closure> {
        let buffered = self.lock();
        if buffered.has_timed_out {
            return Some(Closure::Unresponsive);
        }
        buffered.has_shed.then_some(Closure::Memory)
    }

    /// Runs the user of this stream, and sends its bytes whenever it waits. Returns `None` early if the stream fails.
    pub(crate) async fn drive<T>(&self, connection: impl Future<Output = T>) -> Option<T> {
        let mut connection = pin!(connection);
        let mut queued: Option<Queued> = None;
        let mut used_ticket: Option<OwnedSemaphorePermit> = None;
        poll_fn(|context| {
            let mut ticket = None;
            if let Some(Poll::Ready(granted)) = queued.as_mut().map(|queued| queued.as_mut().poll(context)) {
                ticket = Some(granted);
                queued = None;
            }
            drop(used_ticket.take());
            self.lock().begin_turn(ticket.is_some(), queued.is_some());

            let polled = connection.as_mut().poll(context).map(Some);
            let mut buffered = self.lock();
            let must_queue = buffered.is_cut_short && queued.is_none();
            if must_queue {
                queued = Some(queue_for_ticket());
                buffered.has_queued_in_crowd = buffered.buffers.is_crowded();
            }
            // The other ready connections must find the ticket taken, or none would wait. It is kept only until the
            // poll that this wakes, so a connection that no longer reads cannot hold up the others.
            used_ticket = ticket;
            if must_queue || used_ticket.is_some() {
                context.waker().wake_by_ref();
            }
            let has_failed = matches!(buffered.poll_send(context), Poll::Ready(Err(_)));
            buffered.has_shed = buffered.buffers.must_close();
            if (has_failed || buffered.has_shed) && polled.is_pending() { Poll::Ready(None) } else { polled }
        })
        .await
    }
}

impl AsyncRead for Corked {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.lock().poll_receive(context, buffer)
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
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::task::{JoinHandle, yield_now};

    use super::*;
    use crate::server::api::grpc::buffers::Crowd;

    #[tokio::test]
    async fn flushed_bytes_are_sent_together_when_the_writer_waits() {
        let (near, mut far) = duplex(100);
        let corked = Corked::new(Box::new(near), Arc::default());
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
            _ = corked.drive(write) => panic!("the writer waits"),
            count = far.read(&mut received) => assert_eq!(&received[..count.expect("the pipe is open")], b"onetwo"),
        }
        assert_eq!(corked.lock().buffer.capacity(), 0);
    }

    /// The connections of a member that is crowded at first.
    struct Readers {
        crowd: Arc<Crowd>,
        total: AtomicUsize,
    }

    impl Readers {
        fn new() -> Arc<Readers> {
            let crowd = Arc::new(Crowd { is_crowded: true.into(), ..Crowd::default() });
            Arc::new(Readers { crowd, total: AtomicUsize::new(0) })
        }

        /// The bytes that all connections have read.
        fn total(&self) -> usize {
            self.total.load(Ordering::Relaxed)
        }

        /// Starts a connection that reads so many bytes. It returns the total at the time of its last read.
        fn read(self: &Arc<Readers>, sent: usize) -> JoinHandle<usize> {
            let (near, mut far) = duplex(sent);
            let corked = Corked::new(Box::new(near), Arc::new(Buffers::new(Arc::clone(&self.crowd))));
            let readers = Arc::clone(self);
            tokio::spawn(async move {
                far.write_all(&vec![0; sent]).await.expect("the pipe is open");
                let read = async {
                    let mut buffer = vec![0; 1 << 16];
                    let mut unread = sent;
                    while unread > 0 {
                        let count = corked.clone().read(&mut buffer).await.expect("the pipe is open");
                        readers.total.fetch_add(count, Ordering::Relaxed);
                        unread -= count;
                    }
                    let total = readers.total();
                    // A connection outlives the turn that reads its calls.
                    yield_now().await;
                    total
                };
                corked.drive(read).await.expect("the pipe is open")
            })
        }
    }

    #[tokio::test]
    async fn at_a_crowded_member_a_small_read_does_not_wait_for_all_busy_connections() {
        let readers = Readers::new();
        let busy = Vec::from_iter((0..50).map(|_| readers.read(100_000)));
        while readers.total() < 100_000 {
            yield_now().await;
        }
        let before = readers.total();
        let after = readers.read(30).await.expect("the task ends");
        assert!(after - before <= 3 * TICKET_TURN_BYTES, "others have read {} bytes first", after - before);
        for task in busy {
            task.await.expect("the task ends");
        }
        assert_eq!(readers.total(), 50 * 100_000 + 30);
    }

    /// How much 50 connections read between their free turns and a small read that arrives then.
    async fn bytes_before_a_small_read(sent: usize, stays_crowded: bool) -> usize {
        let readers = Readers::new();
        let busy = Vec::from_iter((0..50).map(|_| readers.read(sent)));
        // Tasks run in the order of their start.
        let small = tokio::spawn(async move {
            let before = readers.total();
            assert_eq!(before, 50 * FREE_TURN_BYTES);
            readers.crowd.is_crowded.store(stays_crowded, Ordering::Relaxed);
            readers.read(30).await.expect("the task ends") - 30 - before
        });
        for task in busy {
            task.await.expect("the task ends");
        }
        small.await.expect("the task ends")
    }

    #[tokio::test]
    async fn connections_that_need_only_one_ticket_take_turns_too() {
        assert_eq!(bytes_before_a_small_read(3000, true).await, 3000 - FREE_TURN_BYTES);
    }

    #[tokio::test]
    async fn a_connection_that_has_queued_in_a_crowd_gets_a_short_turn() {
        assert_eq!(bytes_before_a_small_read(20_000, false).await, TICKET_TURN_BYTES);
    }

    #[tokio::test]
    async fn a_flush_of_http_1_is_not_deferred() {
        let (near, _far) = duplex(100);
        let mut corked = Corked::new(Box::new(near), Arc::default());
        corked.write_all(b"HTTP/1.1 200 OK").await.expect("the pipe is open");
        corked.flush().await.expect("the pipe is open");
        assert!(corked.lock().buffer.is_empty());
    }

    #[tokio::test]
    async fn a_slow_reader_gets_every_byte_before_the_end() {
        let (near, mut far) = duplex(999);
        let sent: Vec<u8> = (0..3 * BUFFER_BYTES + 7).map(|at| (at % 251) as u8).collect();
        let corked = Corked::new(Box::new(near), Arc::default());
        let mut received = Vec::new();
        let write = async {
            corked.clone().write_all(&sent).await.expect("the pipe is open");
            corked.clone().shutdown().await.expect("the pipe is open");
        };
        tokio::join!(corked.drive(write), far.read_to_end(&mut received)).1.expect("the pipe is open");
        assert!(received == sent);
    }
}
