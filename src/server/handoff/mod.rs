//! The channels between the threads and tasks of a server.
//!
//! | what is passed | channel |
//! |---|---|
//! | requests and packets to the event loop, writes to the log thread, entries to the apply thread | [`queue()`] |
//! | reports of durable writes and applied entries back to the event loop | [`queue()`] |
//! | the member's durable log position, for its peers | [`watch()`] of a version alone (a watermark) |
//! | a view of the store with its applied index | [`watch()`] of a value |
//! | the outcome of a request | [`answer()`] |
//! | client connections to the worker threads | [`pool()`] |
//!
//! Every wait is a future, so it works on any executor. A thread waits with [`block_on`].
//!
//! **Batching.** A consumer takes all waiting values at once, and only the first of them wakes it. One sync
//! serves all writes that arrived during the previous sync ([`commit_in_groups`]). Reads share a ReadIndex
//! ([`Rounds`]). A producer can defer its [`Wakeups`] to the end of a batch, and a [`Relay`] wakes many tasks of
//! one thread with one system call.
//!
//! **Overload.** A full queue returns the value at once, so the server can refuse the request.
//!
//! **Shutdown.** Dropping one end, even in a panic, notifies the other. A consumer gets the remaining values
//! and then [`Closed`]. A producer gets its value back. A task that waits for an answer or a version gets
//! [`Closed`]. Dropping a consumer drops the queued values, so the [`Responder`]s among them notify their
//! callers too.
//!
//! ```
//! use dkv::handoff::{answer, block_on, queue, watch};
//! use std::thread;
//!
//! let (writes, mut to_log) = queue(1024);
//! let (mut synced, durable) = watch(0, ());
//! let log = thread::spawn(move || {
//!     let mut batch = Vec::new();
//!     let mut count = 0;
//!     while block_on(to_log.take(&mut batch)).is_ok() {
//!         count += batch.drain(..).count(); // append them all, then sync once
//!         synced.advance(count);
//!     }
//! });
//! let (responder, outcome) = answer();
//! writes.push("a write").expect("the queue is not full");
//! responder.answer(block_on(durable.reached(1)).expect("the log thread runs").version);
//! assert_eq!(block_on(outcome), Ok(1));
//! drop(writes);
//! log.join().expect("the thread ends when the last sender is dropped");
//! ```
//!
//! Each operation is a short critical section under one lock. It takes constant time, except that a watch
//! keeps its waiters in a sorted map and a pool compares all its workers.
//! Under a lock, the only foreign code that runs is `Clone` and `Ord`.
//! There are no atomics. `cargo it interleavings` explores the interleavings.
//!
//! # Other shared state
//!
//! That exploration does not cover the following. `grep -rnE 'Mutex|Semaphore|Atomic|mpsc' src/server/node src/server/api
//! src/server/tls` finds it.
//!
//! - Tokio's semaphores limit connections, request bytes, reply memory and TLS handshakes. A connection or
//!   request that gets no permit is refused. Replies, handshakes and `Api::close` wait for permits.
//! - The API uses Tokio's channels for response bodies, the status page and its shutdown signal, and Tokio's
//!   mutex for scrapes. These are trusted, like Tokio's tasks.
//! - Short mutex sections guard the metrics maps, the tracked files, the loaded certificates, the limiter of
//!   TLS warnings, and the in-process transport, its faults and the simulated disk. A standard channel stops
//!   the certificate thread.
//! - The write buffer of a client connection has a mutex, which only that connection's task takes.
//! - Counters and thread heartbeats are relaxed atomics, so two of them need not agree. An atomic flag marks
//!   a withdrawn start.
//!
//! The channels have no timeouts, which the caller adds. A producer cannot wait for capacity, and a queue has only
//! one consumer.

mod answer;
mod commit;
mod pool;
mod queue;
mod rounds;
mod rules;
mod sync;
mod thread;
mod wakeups;
mod watch;

pub use answer::{Pending, Responder, answer, answer_under};
pub use commit::commit_in_groups;
pub use pool::{Assignment, Inbox, Pool, pool};
pub use queue::{Receiver, Refused, Sender, queue, queue_under};
pub use rounds::Rounds;
pub use rules::{Rules, Strict};
pub use sync::Shared;
pub use thread::block_on;
pub use wakeups::{Relay, Wakeup, Wakeups, relay};
pub use watch::{Publisher, View, Watch, watch, watch_under};

/// The other end of the channel was dropped, so the awaited value will never arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

impl core::fmt::Display for Closed {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("the other end of the channel was dropped")
    }
}

impl core::error::Error for Closed {}
