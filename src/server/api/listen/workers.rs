//! The threads that serve client connections: TLS, HTTP/2, protobuf, reads from memory and the delivery of events.
//!
//! Each worker has its own runtime, and a connection stays on one worker (decision 0034).

use std::num::NonZeroU16;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::{io, thread};

use super::descriptors::raise_descriptor_limit;
use crate::server::handoff::{Inbox, Pool, pool};
use crate::server::node::runtime;
use crate::server::node::storage::engine::forbid_reads_on_this_thread;
use crate::server::threads;

/// The file descriptors of one runtime.
const DESCRIPTORS_PER_WORKER: u64 = 4;

pub(crate) type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The worker threads. Dropping this ends them and their connections.
pub(crate) struct Workers {
    pool: Pool<Job>,
    count: u16,
    /// Has a strong reference for each thread that has not yet dropped its tasks.
    pub(crate) running: Weak<()>,
}

impl Workers {
    pub(crate) const MAX: u16 = 256;

    /// Starts `count` threads. The default is one for each core that the process may use.
    pub(crate) fn start(count: Option<NonZeroU16>) -> io::Result<Workers> {
        // The workers may use a quarter of the descriptors.
        let affordable =
            (raise_descriptor_limit() / (4 * DESCRIPTORS_PER_WORKER)).clamp(1, Workers::MAX.into()) as u16;
        let cores =
            thread::available_parallelism().map_or(1, |cores| cores.get().min(affordable.into()) as u16);
        let count = count.map_or(cores, NonZeroU16::get);
        if count > affordable {
            return Err(io::Error::other(format!(
                "the open-file limit allows {affordable}: lower --threads, or raise the limit (ulimit -n)"
            )));
        }
        let (pool, inboxes) = pool(count.into());
        let running = Arc::new(());
        for (number, inbox) in inboxes.into_iter().enumerate() {
            let runtime = runtime::new()?;
            let running = Arc::clone(&running);
            threads::spawn_with_large_stack(&format!("worker-{number}"), move || {
                forbid_reads_on_this_thread();
                runtime::run(runtime, work(inbox));
                drop(running);
            })?;
        }
        Ok(Workers { pool, count, running: Arc::downgrade(&running) })
    }

    pub(crate) fn descriptors(&self) -> u64 {
        u64::from(self.count) * DESCRIPTORS_PER_WORKER
    }

    /// Runs a job on the worker that has the fewest.
    pub(crate) fn spawn(&self, job: Job) {
        self.pool.assign(job);
    }
}

async fn work(mut inbox: Inbox<Job>) {
    let mut jobs = Vec::new();
    while inbox.take(&mut jobs).await.is_ok() {
        for (job, assignment) in jobs.drain(..) {
            tokio::spawn(async move {
                job.await;
                drop(assignment);
            });
        }
    }
}
