//! How the threads and tasks of a server hand things to each other. What else they share is [below](#what-else-is-shared).
//!
//! | what is handed over | by |
//! |---|---|
//! | requests and packets to the consensus task, writes to the log's thread, entries to the store's thread | [`queue()`] |
//! | back from those threads, how many writes are durable and what was applied | [`queue()`] |
//! | how much this member holds, for the others to be told | [`watch()`] of a number, a watermark |
//! | a view of the store together with the index that it shows | [`watch()`] of a value |
//! | what became of a request | [`answer()`] |
//!
//! Whoever waits can be a task of any executor, since waiting is a future, or a thread, through [`block_on`].
//!
//! **Batches.** A consumer takes everything that waits at once. So one sync serves all writes that came during the
//! previous one ([`commit_in_groups`]), and only the first of them wakes anybody. Reads share a confirmation too
//! ([`Rounds`]).
//!
//! **Too much.** A full queue gives the value back at once. Nobody waits for room, so a client can be told.
//!
//! **Shutdown.** Whoever is gone has dropped his end, after a panic too, and dropping an end answers everybody at the
//! other one: a consumer gets what still waits and then [`Closed`], a producer gets his value back, who waits for an
//! answer or a version gets [`Closed`]. What a queue holds when its consumer goes is dropped, and with it the
//! [`Responder`]s in it, which answer in turn.
//!
//! ```
//! use dkv::handoff::{answer, block_on, queue, watch};
//! use std::thread;
//!
//! let (writes, mut to_log) = queue(1024);
//! let (mut synced, durable) = watch(0, ());
//! let log = thread::spawn(move || {
//!     let (mut batch, mut count) = (Vec::new(), 0);
//!     while block_on(to_log.take(&mut batch)).is_ok() {
//!         count += batch.drain(..).count(); // append them all, then sync once
//!         synced.advance(count);
//!     }
//! });
//! let (responder, outcome) = answer();
//! writes.push("a write").expect("there is room");
//! responder.answer(block_on(durable.reached(1)).expect("the log goes on").version);
//! assert_eq!(block_on(outcome), Ok(1));
//! drop(writes);
//! log.join().expect("it ends when nobody can write any more");
//! ```
//!
//! Every operation is a short section under one lock and costs the same whatever waits, except that somebody who waits
//! for a version finds his place among the others. A lock is held for no call into other code but clones and
//! comparisons of what is handed over. There is no atomic here whose ordering could be wrong.
//! `cargo test -p dkv-proofs interleavings` tries the interleavings.
//!
//! # What else is shared
//!
//! `grep -rnE 'Mutex|Semaphore|Atomic|mpsc' src/node src/api` finds it. But for the last one, nobody sleeps until another
//! thread changes any of it, so there is no wake-up to be missed, and no order of events to be explored:
//!
//! - `src/api` counts connections and the bytes of requests by a semaphore each. Room is tried for and never waited for,
//!   and whoever finds none is refused.
//! - In `src/node/transport` members of one process find each other in a map under a mutex, and a test says in another what
//!   goes wrong between them. Each is held to look something up, or to push what is found. Processes have neither.
//! - Metrics are counters, and maps under a mutex that is held to find one. What they say together need not agree.
//! - What nobody changes is behind an `Arc`, such as the directory. Tasks are tokio's.
//! - `src/api/page` sends what viewers are shown through tokio's channel, which is trusted as its tasks are.
//!
//! Left out: time-outs, which are for whoever has a clock; waiting for room; several consumers of one queue.

mod answer;
mod commit;
mod queue;
mod rounds;
mod rules;
mod sync;
mod thread;
mod watch;

pub use answer::{Pending, Responder, answer, answer_under};
pub use commit::commit_in_groups;
pub use queue::{Receiver, Refused, Sender, queue, queue_under};
pub use rounds::Rounds;
pub use rules::{Rules, Strict};
pub use sync::Shared;
pub use thread::block_on;
pub use watch::{Publisher, View, Watch, watch, watch_under};

/// The other end is gone: what was waited for does not come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

impl core::fmt::Display for Closed {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("the other end is gone")
    }
}

impl core::error::Error for Closed {}
