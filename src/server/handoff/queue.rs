//! A bounded queue with many producers and one consumer, which takes all waiting values at once.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::future::poll_fn;
use core::mem;
use core::task::{Context, Poll, Waker};

use super::Closed;
use super::rules::{Rules, Strict};
use super::sync::Shared;
use super::wakeups::Wakeup;

struct State<T> {
    /// The queued values, with the oldest first.
    waiting: Vec<T>,
    capacity: usize,
    senders: usize,
    /// Whether the receiver still exists.
    open: bool,
    /// The consumer's waker, while it sleeps.
    sleeper: Option<Waker>,
}

impl<T> State<T> {
    fn add<R: Rules>(&mut self, value: T) -> Result<(), Refused<T>> {
        if !self.open {
            return Err(Refused::Closed(value));
        }
        if !R::has_room(self.waiting.len(), self.capacity) {
            return Err(Refused::Full(value));
        }
        self.waiting.push(value);
        Ok(())
    }
}

/// The producers' end. After the last one is dropped, the consumer gets the remaining values and then [`Closed`].
pub struct Sender<T, R: Rules = Strict> {
    shared: Arc<Shared<State<T>, R>>,
}

/// The consumer's end. Dropping it drops the queued values and makes every later push fail.
pub struct Receiver<T, R: Rules = Strict> {
    shared: Arc<Shared<State<T>, R>>,
}

/// The reason why a push failed, with the rejected value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused<T> {
    /// The queue is at its capacity.
    Full(T),
    /// The receiver was dropped.
    Closed(T),
}

/// Creates a queue that holds at most `capacity` values. Memory is allocated on demand, so use `usize::MAX` for values
/// that must not be refused and whose number is bounded elsewhere.
///
/// # Panics
/// If `capacity` is 0.
#[must_use]
pub fn queue<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    queue_under(capacity)
}

/// As [`queue`], with custom [`Rules`].
#[must_use]
pub fn queue_under<T, R: Rules>(capacity: usize) -> (Sender<T, R>, Receiver<T, R>) {
    assert!(capacity > 0, "a queue needs a capacity of at least 1");
    let state = State { waiting: Vec::new(), capacity, senders: 1, open: true, sleeper: None };
    let shared = Arc::new(Shared::new(state));
    (Sender { shared: Arc::clone(&shared) }, Receiver { shared })
}

impl<T, R: Rules> Sender<T, R> {
    /// Queues a value without blocking, and wakes the consumer if it is asleep. A batch thus costs one wake-up.
    ///
    /// # Errors
    /// Returns the value if the queue is full or closed.
    pub fn push(&self, value: T) -> Result<(), Refused<T>> {
        R::change(&self.shared, |state| state.add::<R>(value), |state| state.sleeper.take())
    }

    /// As [`push`](Sender::push), but leaves the wake-up to the caller. A consumer that is awake may take the value
    /// earlier.
    ///
    /// # Errors
    /// Returns the value if the queue is full or closed.
    pub fn push_quietly(&self, value: T) -> Result<Wakeup, Refused<T>> {
        self.shared.with(|state| state.add::<R>(value).map(|()| Wakeup(R::defer(&mut state.sleeper))))
    }

    /// The number of queued values. Other threads may change it at any time.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.shared.with(|state| state.waiting.len())
    }

    /// Whether the receiver was dropped. A producer can check this without pushing.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.shared.with(|state| !state.open)
    }
}

impl<T, R: Rules> Clone for Sender<T, R> {
    fn clone(&self) -> Sender<T, R> {
        self.shared.with(|state| state.senders += 1);
        Sender { shared: Arc::clone(&self.shared) }
    }
}

impl<T, R: Rules> Drop for Sender<T, R> {
    fn drop(&mut self) {
        let leave = |state: &mut State<T>| state.senders -= 1;
        R::change(&self.shared, leave, |state| state.sleeper.take_if(|_| state.senders == 0));
    }
}

impl<T, R: Rules> Receiver<T, R> {
    /// Waits for at least one value, and moves all queued values into `batch`, with the oldest first.
    ///
    /// `batch` must be empty. The queue takes over its buffer, so a consumer that reuses one vector avoids allocations.
    /// This method is cancel safe: dropping the future loses no value.
    ///
    /// # Errors
    /// Returns [`Closed`] if the queue is empty and all senders were dropped.
    pub async fn take(&mut self, batch: &mut Vec<T>) -> Result<(), Closed> {
        poll_fn(|context| self.poll_take(context, batch)).await
    }

    /// The polling form of [`Receiver::take`], for a consumer that waits on several sources.
    pub fn poll_take(&mut self, context: &mut Context<'_>, batch: &mut Vec<T>) -> Poll<Result<(), Closed>> {
        assert!(batch.is_empty(), "the previous batch must be drained first");
        let find = |state: &mut State<T>| {
            if R::is_over(state.waiting.len(), state.senders == 0) {
                return Some(Err(Closed));
            }
            mem::swap(&mut state.waiting, batch);
            // A quiet push leaves the waker registered. Return it, so that it is dropped outside the lock.
            (!batch.is_empty()).then(|| Ok(state.sleeper.take()))
        };
        R::find_or_sleep(&self.shared, find, |state| R::leave_waker(&mut state.sleeper, context.waker()))
            .map_ok(drop)
    }

    /// Whether all senders were dropped. Values may still be queued. A busy consumer can check this without taking
    /// them.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.shared.with(|state| state.senders == 0)
    }
}

impl<T, R: Rules> Drop for Receiver<T, R> {
    fn drop(&mut self) {
        // Drop the values outside the lock. One may own an end of a channel, even of this queue, whose drop takes a
        // lock.
        let _abandoned = self.shared.with(|state| {
            state.open = false;
            R::give_up(&mut state.waiting)
        });
    }
}
