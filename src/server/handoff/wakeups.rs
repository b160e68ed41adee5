//! Deferred wake-ups, so that a batch of values costs one system call and one context switch.
//!
//! A thread that is woken for the first value of a batch often preempts the producer, and then finds only that value.
//! So a producer hands its values over quietly, and keeps the [`Wakeup`]s until it has finished the batch.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::task::Waker;

use super::queue::{Sender, queue_under};
use super::rules::{Rules, Strict};

/// Wakes the consumer of a value when it is dropped. A panic or a shutdown therefore loses no wake-up.
#[must_use = "dropping it wakes the consumer at once"]
pub struct Wakeup(pub(super) Option<Waker>);

impl Drop for Wakeup {
    fn drop(&mut self) {
        if let Some(waker) = self.0.take() {
            waker.wake();
        }
    }
}

/// The handle of a task that delivers wake-ups on its own thread.
///
/// Another thread uses it to wake many tasks of that thread with one system call. The thread's own tasks use it to
/// defer a wake-up until the other ready tasks have run.
pub struct Relay<R: Rules = Strict>(Arc<Sender<Wakeup, R>>);

/// Returns a relay and its task. The task ends with the last handle.
pub fn relay<R: Rules>() -> (Relay<R>, impl Future<Output = ()>) {
    let (sender, mut receiver) = queue_under::<Wakeup, R>(usize::MAX);
    let task = async move {
        let mut batch = Vec::new();
        while receiver.take(&mut batch).await.is_ok() {
            batch.clear();
        }
    };
    (Relay(Arc::new(sender)), task)
}

impl<R: Rules> Relay<R> {
    /// Passes a wake-up to the relay's task, and returns the wake-up of that task. If the task is gone, the consumer is
    /// woken at once.
    pub fn pass(&self, wakeup: Wakeup) -> Wakeup {
        if wakeup.0.is_none() { wakeup } else { self.0.push_quietly(wakeup).unwrap_or(Wakeup(None)) }
    }
}

impl<R: Rules> Clone for Relay<R> {
    fn clone(&self) -> Relay<R> {
        Relay(Arc::clone(&self.0))
    }
}

/// The wake-ups of one batch, with one for each consumer. Dropping it delivers them in order.
#[derive(Default)]
pub struct Wakeups(Vec<Waker>);

impl Wakeups {
    /// How many of the latest wake-ups are searched for a duplicate. An undetected one costs only time.
    const SEARCHED: usize = 8;

    /// Adds a wake-up.
    pub fn add(&mut self, mut wakeup: Wakeup) {
        let Some(waker) = wakeup.0.take() else { return };
        let mut latest = self.0.iter().rev().take(Wakeups::SEARCHED);
        if !latest.any(|known| known.will_wake(&waker)) {
            self.0.push(waker);
        }
    }
}

impl Drop for Wakeups {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Waker::wake);
    }
}
