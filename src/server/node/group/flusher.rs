//! The thread that writes the live store. It runs the [flusher], which decides the order of flushes and rewrites.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use crate::core::checkpoint::FlushId;
use crate::core::storage::flusher;
use crate::server::handoff::{Receiver, Responder, Sender};
use crate::server::node::storage::disk::is_full;
use crate::server::node::storage::engine::copy::Source;
use crate::server::node::storage::engine::{Base, Flush, Store, Stores, Write, Writer};

/// How often an idle thread looks for failed reads, requested rewrites and stores to remove.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) type Job = flusher::Job<Flush, Writer>;

/// The state of the thread, apart from the store's writer.
pub(super) struct Flusher {
    pub(super) stores: Arc<Stores>,
    pub(super) source: Arc<Source>,
    /// Takes each new base to the apply thread.
    pub(super) to_applier: Sender<(Base, FlushId)>,
    /// Requests for a rewrite. The answer says whether the disk had space for it.
    pub(super) from_clients: Receiver<Responder<bool>>,
}

impl Flusher {
    /// Runs until the server stops.
    ///
    /// # Errors
    /// The store cannot be written or read.
    pub(super) fn run(mut self, writer: Writer, jobs: &mpsc::Receiver<Job>) -> io::Result<()> {
        let outcome =
            Shell { thread: &mut self, writer, jobs, begun: Instant::now(), is_closed: false }.work();
        self.source.close();
        outcome
    }
}

/// The I/O of the flusher.
struct Shell<'a> {
    thread: &'a mut Flusher,
    writer: Writer,
    jobs: &'a mpsc::Receiver<Job>,
    begun: Instant,
    /// Whether the apply thread has ended.
    is_closed: bool,
}

impl Shell<'_> {
    fn work(mut self) -> io::Result<()> {
        let mut flusher = flusher::Flusher::start(&mut self);
        // On a full disk the first flush waits, and the size must be known meanwhile.
        self.writer.measure()?;
        loop {
            let turned = flusher.turn(&mut self);
            // The stop of the server interrupts the rest of its last turn.
            if self.is_closed {
                return Ok(());
            }
            turned?;
            // A read may have failed on any thread. This one stops the server for it.
            self.writer.check_reads()?;
        }
    }
}

impl flusher::Writer<Flush, Writer> for Shell<'_> {
    type Batch = Vec<Write>;
    type Old = Arc<Store>;
    type Error = io::Error;

    fn write(&mut self, flush: Flush) -> io::Result<Vec<Write>> {
        let begun = Instant::now();
        let batch = self.writer.write(flush, true)?;
        self.thread.stores.monitor.flushes.add(begun.elapsed());
        Ok(batch)
    }

    fn publish(&mut self) {
        drop(self.thread.to_applier.push(self.writer.base()));
    }

    fn donate(&mut self, batch: Option<Vec<Write>>) {
        self.thread.source.follow(&self.writer, batch);
    }

    fn repeat(&mut self, batch: &Vec<Write>) -> io::Result<()> {
        self.writer.follow(batch)
    }

    fn switch(&mut self, next: Writer) -> Arc<Store> {
        std::mem::replace(&mut self.writer, next).into_store()
    }

    fn go_live(&mut self) {
        self.writer.go_live();
    }

    fn retire(&mut self, old: Arc<Store>) {
        self.thread.stores.reclaimer.retire(old);
    }
}

impl flusher::Rewriter<Flush, Writer, Responder<bool>> for Shell<'_> {
    fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    fn next_job(&mut self, may_wait: bool) -> Option<Job> {
        let job = self.jobs.recv_timeout(if may_wait { POLL_INTERVAL } else { Duration::ZERO });
        self.is_closed = matches!(job, Err(RecvTimeoutError::Disconnected));
        job.ok()
    }

    fn take_requests(&mut self) -> Vec<Responder<bool>> {
        let mut requests = Vec::new();
        _ = self.thread.from_clients.poll_take(&mut Context::from_waker(Waker::noop()), &mut requests);
        requests
    }

    fn answer(&mut self, request: Responder<bool>, is_done: bool) {
        request.answer(is_done);
    }

    fn is_bloated(&mut self, is_idle: bool) -> io::Result<bool> {
        self.writer.measure()?;
        self.writer.is_bloated(is_idle)
    }

    fn is_conversion_paused(&self) -> bool {
        self.thread.stores.monitor.conversion_needs_bytes().is_some()
    }

    fn is_rewriting(&self) -> bool {
        self.writer.is_rewriting()
    }

    fn rewrite(&mut self) -> io::Result<Option<Arc<Store>>> {
        // A store with a failed read must stop the server, and the new store would hide that.
        self.writer.check_reads()?;
        if self.is_closed { Ok(None) } else { self.writer.rewrite() }
    }

    fn log_rewrite(&mut self) -> io::Result<()> {
        self.thread.stores.monitor.rewrites.add(1);
        let disk_bytes = self.writer.measure()?;
        tracing::info!("rewrote the store to free disk space: it takes {} MiB now", disk_bytes >> 20);
        Ok(())
    }

    fn cancel_rewrite(&mut self) -> io::Result<()> {
        tracing::warn!("cannot rewrite the store: the disk needs free space for a second copy of the data");
        self.writer.cancel_rewrite()
    }

    fn remove_unread(&mut self) -> io::Result<()> {
        self.thread.stores.reclaimer.remove_unread().map(drop)
    }

    fn is_full(error: &io::Error) -> bool {
        is_full(error)
    }
}
