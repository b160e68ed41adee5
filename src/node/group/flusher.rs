//! The thread that writes the live store: flushes, and between them the steps of a rewrite.
//!
//! Terms:
//!
//! * A *checkpoint* is the snapshot of a member on disk: a flush of its store that the log records, without a file.
//! * An engine on disk keeps its latest changes in memory, over a *base*: an immutable view of its store. Each *flush*
//!   writes those changes to the store and yields a new base.
//! * The *conversion* moves the large values of a store from below feature level 3 out of its index rows, in steps.
//! * A *rewrite* copies a store that takes too much space into a new one.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::checkpoint::FlushId;
use crate::handoff::{Receiver, Responder, Sender};
use crate::node::storage::disk::is_full;
use crate::node::storage::engine::copy::Source;
use crate::node::storage::engine::{Base, Flush, Stores, Writer};

/// How often an idle thread looks for failed reads, requested rewrites and stores to remove.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often the store's size is measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a store must stay too large before it is rewritten. It may be filled again at once.
const BLOATED_FOR: Duration = Duration::from_secs(5);

/// The pause after a rewrite for which the disk had no space.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(60);

/// Work for the store, done in order.
pub(super) enum Job {
    Flush(Flush),
    /// Go on with another store. The log no longer needs the current one.
    Switch(Writer),
}

/// The state of the thread, apart from the store's writer.
pub(super) struct Flusher {
    pub(super) stores: Arc<Stores>,
    pub(super) source: Arc<Source>,
    /// Takes each new base to the apply thread.
    pub(super) to_applier: Sender<(Base, FlushId)>,
    /// Requests for a rewrite. The answer says whether the disk had space for it.
    pub(super) from_clients: Receiver<Responder<bool>>,
}

/// When the next rewrite is due, and who waits for it.
#[derive(Default)]
struct Rewrites {
    due_at: Option<Instant>,
    /// The requests that wait for the jobs which were queued before them.
    queued: Vec<Responder<bool>>,
    /// Those jobs. Later ones stay in the queue, so that a stream of flushes cannot delay a request for ever.
    earlier_jobs: VecDeque<Job>,
    /// The requests that the running rewrite answers.
    served: Vec<Responder<bool>>,
    /// The requests whose rewrite is complete. They are answered once its old store is removed.
    done: Vec<Responder<bool>>,
}

impl Flusher {
    /// Runs until the server stops.
    ///
    /// # Errors
    /// The store cannot be written or read.
    pub(super) fn run(mut self, writer: Writer, jobs: &mpsc::Receiver<Job>) -> io::Result<()> {
        let outcome = self.work(writer, jobs);
        self.source.close();
        outcome
    }

    /// Alternates between one job and one step of a rewrite, so that neither waits long for the other.
    fn work(&mut self, mut writer: Writer, jobs: &mpsc::Receiver<Job>) -> io::Result<()> {
        let monitor = Arc::clone(&self.stores.monitor);
        let mut rewrites = Rewrites::default();
        let mut measure_at = Instant::now();
        let mut flushed_at = Instant::now();
        writer.go_live();
        // On a full disk the first flush waits, and the size must be known meanwhile.
        writer.measure()?;
        self.source.follow(&writer, None);
        loop {
            // A running rewrite may have copied what a new request wants freed.
            if !writer.is_rewriting() {
                rewrites.take_requests(&mut self.from_clients, jobs);
            }
            // With a rewrite to work on, the thread takes only a job that is already there.
            let has_work = writer.is_rewriting() || !rewrites.served.is_empty();
            let job = match rewrites.earlier_jobs.pop_front() {
                Some(job) => Ok(job),
                None => jobs.recv_timeout(if has_work { Duration::ZERO } else { POLL_INTERVAL }),
            };

            match job {
                Ok(Job::Flush(flush)) => {
                    let begun = Instant::now();
                    let batch = writer.write(flush, true)?;
                    monitor.flushes.add(begun.elapsed());
                    flushed_at = Instant::now();
                    drop(self.to_applier.push(writer.base()));
                    // A running rewrite must repeat the flush. Members that copy the store need it too, even if the
                    // rewrite fails.
                    let followed = writer.follow(&batch);
                    self.source.follow(&writer, Some(batch));
                    followed.or_else(|error| rewrites.give_up(&mut writer, error))?;
                }
                Ok(Job::Switch(next)) => {
                    // Views may still read the old store, so it is removed later.
                    let old = std::mem::replace(&mut writer, next);
                    self.stores.reclaimer.retire(old.into_store());
                    writer.go_live();
                    self.source.follow(&writer, None);
                }
                Err(RecvTimeoutError::Timeout) => {}
                // The apply thread has ended.
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }

            // A read may have failed on any thread. This one stops the server for it.
            writer.check_reads()?;
            let now = Instant::now();
            if measure_at <= now {
                measure_at = now + MEASURE_INTERVAL;
                writer.measure()?;
                if monitor.conversion_needs_bytes().is_some() {
                    // This starts a batch, in which the apply thread looks at the free space again.
                    drop(self.to_applier.push(writer.base()));
                }
                // A rewrite is due only if every measurement until then finds the store too large.
                let is_idle = now - flushed_at >= BLOATED_FOR;
                let is_bloated = writer.is_bloated(is_idle)?;
                rewrites.due_at = is_bloated.then(|| rewrites.due_at.unwrap_or(now + BLOATED_FOR));
            }
            self.rewrite(&mut writer, &mut rewrites).or_else(|error| rewrites.give_up(&mut writer, error))?;
        }
    }

    /// Takes one step of a rewrite, if one is under way, requested or due. Removes the stores that are no longer read.
    fn rewrite(&mut self, writer: &mut Writer, rewrites: &mut Rewrites) -> io::Result<()> {
        let is_due = writer.is_rewriting()
            || !rewrites.served.is_empty()
            || rewrites.due_at.is_some_and(|at| at <= Instant::now());
        if is_due && let Some(old) = writer.rewrite()? {
            // That was the last step, and the writer has switched to the new store.
            rewrites.due_at = None;
            self.stores.reclaimer.retire(old);
            rewrites.done.append(&mut rewrites.served);
            self.stores.monitor.rewrites.add(1);
            self.source.follow(writer, None);
            drop(self.to_applier.push(writer.base()));
            let disk_bytes = writer.measure()?;
            tracing::info!("rewrote the store to free disk space: it takes {} MiB now", disk_bytes >> 20);
            // The apply thread lets go of the old store within moments. A client's view may keep it for longer.
            return Ok(());
        }

        self.stores.reclaimer.remove_unread()?;
        for request in rewrites.done.drain(..) {
            request.answer(true);
        }
        Ok(())
    }
}

impl Rewrites {
    /// Takes new requests if none is under way. Serves them once the jobs before them are done.
    fn take_requests(&mut self, requests: &mut Receiver<Responder<bool>>, jobs: &mpsc::Receiver<Job>) {
        if self.queued.is_empty() && self.served.is_empty() {
            let taken = requests.poll_take(&mut Context::from_waker(Waker::noop()), &mut self.queued);
            if taken == Poll::Ready(Ok(())) {
                assert!(self.earlier_jobs.is_empty(), "only queued requests have earlier jobs");
                // The flushes that wait may hold the deletes whose space the requests want back.
                self.earlier_jobs.extend(jobs.try_iter());
            }
        }
        if self.earlier_jobs.is_empty() {
            self.served.append(&mut self.queued);
        }
    }

    /// Ends a rewrite for which the disk has no space. Passes any other error on.
    fn give_up(&mut self, writer: &mut Writer, error: io::Error) -> io::Result<()> {
        if !is_full(&error) {
            return Err(error);
        }
        tracing::warn!("cannot rewrite the store: the disk needs free space for a second copy of the data");
        self.due_at = Some(Instant::now() + FULL_DISK_PAUSE);
        for request in self.served.drain(..) {
            request.answer(false);
        }
        writer.cancel_rewrite()
    }
}
