//! The order of the writes to the live store: flushes, and between them the steps of a rewrite.
//!
//! An engine on disk keeps its latest changes in memory, over a *base*: an immutable view of its store. Each *flush*
//! writes those changes to the store and yields a new base. A *rewrite* copies a store that takes too much space into a
//! new one.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

/// How often the store's size is measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a store must stay too large before it is rewritten. It may be filled again at once.
const BLOATED_FOR: Duration = Duration::from_secs(5);

/// The pause after a rewrite for which the disk had no space.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(60);

/// Work for the store, done in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Job<F, S> {
    /// Write these changes.
    Flush(F),
    /// Go on with another store. The log no longer needs the current one.
    Switch(S),
}

/// The I/O of jobs with flushes `F` and stores `S`.
pub trait Writer<F, S> {
    /// What a flush has written.
    type Batch;
    /// A store that is no longer written.
    type Old;
    /// A failure of the disk.
    type Error;

    /// Writes a flush atomically and durably.
    fn write(&mut self, flush: F) -> Result<Self::Batch, Self::Error>;
    /// Passes the latest base to the apply loop, which takes all of it for durable.
    fn publish(&mut self);
    /// Passes the latest base to the [donor](crate::core::checkpoint::copy::Donor), with the batch that has led to it.
    fn donate(&mut self, batch: Option<Self::Batch>);
    /// Repeats a batch in the new store of a rewrite, if one is under way.
    fn repeat(&mut self, batch: &Self::Batch) -> Result<(), Self::Error>;
    /// Directs later flushes to another store, and ends a rewrite.
    fn switch(&mut self, next: S) -> Self::Old;
    /// Makes later flushes record that the member runs on this store.
    fn go_live(&mut self);
    /// Has a store removed once no view reads it.
    fn retire(&mut self, old: Self::Old);
}

/// Begins to write to a store.
pub fn adopt<F, S>(io: &mut impl Writer<F, S>) {
    io.go_live();
    io.donate(None);
}

impl<F, S> Job<F, S> {
    /// Does the job. Returns the error of a rewrite that could not repeat it.
    ///
    /// # Errors
    /// The live store cannot be written.
    pub fn run<X: Writer<F, S>>(self, io: &mut X) -> Result<Option<X::Error>, X::Error> {
        match self {
            Job::Flush(flush) => {
                // The log is purged for a base, so only a durable one is published.
                let batch = io.write(flush)?;
                io.publish();
                // Members that copy the store need the flush even if the rewrite fails.
                let repeated = io.repeat(&batch);
                io.donate(Some(batch));
                Ok(repeated.err())
            }
            Job::Switch(next) => {
                let old = io.switch(next);
                io.retire(old);
                adopt(io);
                Ok(None)
            }
        }
    }
}

/// The further I/O of rewrites. A `Q` is a client's request for one.
pub trait Rewriter<F, S, Q>: Writer<F, S> {
    /// The time since any fixed moment.
    fn now(&self) -> Duration;
    /// The next job. If none is queued and `may_wait` holds, this waits for a moment.
    fn next_job(&mut self, may_wait: bool) -> Option<Job<F, S>>;
    /// The requests that have arrived.
    fn take_requests(&mut self) -> Vec<Q>;
    /// Tells a client whether the disk had space for its rewrite.
    fn answer(&mut self, request: Q, is_done: bool);
    /// Measures the store, and returns whether it is worth a rewrite.
    fn is_bloated(&mut self, is_idle: bool) -> Result<bool, Self::Error>;
    /// Whether a [conversion](super::conversion) waits for space.
    fn is_conversion_paused(&self) -> bool;
    /// Whether a rewrite is under way.
    fn is_rewriting(&self) -> bool;
    /// Begins or continues a rewrite. The last step switches to the new store, and returns the old one.
    fn rewrite(&mut self) -> Result<Option<Self::Old>, Self::Error>;
    /// Tells the operator that a rewrite has ended.
    fn log_rewrite(&mut self) -> Result<(), Self::Error>;
    /// Removes the new store of a rewrite that does not fit.
    fn cancel_rewrite(&mut self) -> Result<(), Self::Error>;
    /// Removes the retired stores that no view reads.
    fn remove_unread(&mut self) -> Result<(), Self::Error>;
    /// Whether an error says that the disk is full.
    fn is_full(error: &Self::Error) -> bool;
}

/// When the next rewrite is due, and who waits for it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Flusher<F, S, Q> {
    measure_at: Duration,
    flushed_at: Duration,
    due_at: Option<Duration>,
    /// The requests that wait for the jobs which were queued before them.
    queued: Vec<Q>,
    /// Those jobs. Later ones stay in the queue, so that a stream of flushes cannot delay a request for ever.
    earlier_jobs: VecDeque<Job<F, S>>,
    /// The requests that the running rewrite answers.
    served: Vec<Q>,
    /// The requests whose rewrite is complete. They are answered once its old store is removed.
    done: Vec<Q>,
}

impl<F, S, Q> Flusher<F, S, Q> {
    /// Begins with the store that the member has started from.
    pub fn start(io: &mut impl Rewriter<F, S, Q>) -> Self {
        adopt(io);
        Flusher {
            measure_at: io.now(),
            flushed_at: io.now(),
            due_at: None,
            queued: Vec::new(),
            earlier_jobs: VecDeque::new(),
            served: Vec::new(),
            done: Vec::new(),
        }
    }

    /// Does at most one job and one step of a rewrite, so that neither waits long for the other.
    ///
    /// # Errors
    /// The live store cannot be written or read.
    pub fn turn<X: Rewriter<F, S, Q>>(&mut self, io: &mut X) -> Result<(), X::Error> {
        // A running rewrite may have copied what a new request wants freed.
        if !io.is_rewriting() {
            self.take_requests(io);
        }
        let has_work = io.is_rewriting() || !self.served.is_empty();
        if let Some(job) = self.earlier_jobs.pop_front().or_else(|| io.next_job(!has_work)) {
            let is_flush = matches!(job, Job::Flush(_));
            if let Some(error) = job.run(io)? {
                self.give_up(error, io)?;
            }
            if is_flush {
                self.flushed_at = io.now();
            }
        }

        let now = io.now();
        if self.measure_at <= now {
            self.measure_at = now + MEASURE_INTERVAL;
            if io.is_conversion_paused() {
                // This starts a batch, in which the apply loop looks at the free space again.
                io.publish();
            }
            // A rewrite is due only if every measurement until then finds the store too large.
            let is_bloated = io.is_bloated(now >= self.flushed_at + BLOATED_FOR)?;
            self.due_at = is_bloated.then(|| self.due_at.unwrap_or(now + BLOATED_FOR));
        }
        self.rewrite(io).or_else(|error| self.give_up(error, io))
    }

    /// Takes new requests if none is under way. Serves them once the jobs before them are done.
    fn take_requests(&mut self, io: &mut impl Rewriter<F, S, Q>) {
        if self.queued.is_empty() && self.served.is_empty() {
            self.queued = io.take_requests();
            if !self.queued.is_empty() {
                assert!(self.earlier_jobs.is_empty(), "only queued requests have earlier jobs");
                // The flushes that wait may hold the deletes whose space the requests want back.
                self.earlier_jobs.extend(core::iter::from_fn(|| io.next_job(false)));
            }
        }
        if self.earlier_jobs.is_empty() {
            self.served.append(&mut self.queued);
        }
    }

    /// Takes one step of a rewrite, if one is under way, requested or due. Removes the stores that are no longer read.
    fn rewrite<X: Rewriter<F, S, Q>>(&mut self, io: &mut X) -> Result<(), X::Error> {
        let is_due = self.due_at.is_some_and(|at| at <= io.now());
        let is_wanted = io.is_rewriting() || !self.served.is_empty() || is_due;
        if is_wanted && let Some(old) = io.rewrite()? {
            self.due_at = None;
            self.done.append(&mut self.served);
            io.retire(old);
            io.donate(None);
            io.publish();
            // The apply loop lets go of the old store within moments. A client's view may keep it for longer.
            return io.log_rewrite();
        }

        io.remove_unread()?;
        for request in self.done.drain(..) {
            io.answer(request, true);
        }
        Ok(())
    }

    /// Ends a rewrite for which the disk has no space. Passes any other error on.
    fn give_up<X: Rewriter<F, S, Q>>(&mut self, error: X::Error, io: &mut X) -> Result<(), X::Error> {
        if !X::is_full(&error) {
            return Err(error);
        }
        self.due_at = Some(io.now() + FULL_DISK_PAUSE);
        for request in self.served.drain(..) {
            io.answer(request, false);
        }
        io.cancel_rewrite()
    }
}
