//! Hands long-lived jobs, such as connections, to the worker that has the fewest.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::queue::{Receiver, Sender, queue_under};
use super::rules::{Rules, Strict};
use super::sync::Shared;

/// The producers' end. After it is dropped, each worker gets its remaining jobs and then [`Closed`](super::Closed).
pub struct Pool<T, R: Rules = Strict> {
    workers: Vec<Sender<(T, Assignment<R>), R>>,
    /// The number of unfinished jobs of each worker.
    loads: Arc<Shared<Vec<usize>, R>>,
}

/// A worker's end.
pub type Inbox<T, R = Strict> = Receiver<(T, Assignment<R>), R>;

/// Counts a job against its worker until it is dropped.
pub struct Assignment<R: Rules = Strict> {
    loads: Arc<Shared<Vec<usize>, R>>,
    worker: usize,
}

/// Returns a pool and the inboxes of its workers. The caller limits the number of jobs.
#[must_use]
pub fn pool<T, R: Rules>(workers: usize) -> (Pool<T, R>, Vec<Inbox<T, R>>) {
    assert!(workers > 0, "a pool needs a worker");
    let loads = Arc::new(Shared::new(vec![0; workers]));
    let (workers, inboxes) = (0..workers).map(|_| queue_under(usize::MAX)).unzip();
    (Pool { workers, loads }, inboxes)
}

impl<T, R: Rules> Pool<T, R> {
    /// Gives a job to the first of the workers with the fewest jobs. If that worker is gone, the job is dropped.
    pub fn assign(&self, job: T) {
        let least_loaded =
            |loads: &[usize]| (0..loads.len()).min_by_key(|worker| loads[*worker]).unwrap_or(0);
        let worker = R::assign(&self.loads, least_loaded);
        let assignment = Assignment { loads: Arc::clone(&self.loads), worker };
        drop(self.workers[worker].push((job, assignment)));
    }
}

impl<R: Rules> Drop for Assignment<R> {
    fn drop(&mut self) {
        self.loads.with(|loads| loads[self.worker] -= 1);
    }
}
