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
    /// The oldest first.
    waiting: Vec<T>,
    capacity: usize,
    senders: usize,
    /// There is a consumer.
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

/// The producers' end. When the last one is dropped, the consumer is told after it has taken the rest.
pub struct Sender<T, R: Rules = Strict> {
    shared: Arc<Shared<State<T>, R>>,
}

/// The consumer's end. When it is dropped, what still waits is dropped with it, and nothing more is taken.
pub struct Receiver<T, R: Rules = Strict> {
    shared: Arc<Shared<State<T>, R>>,
}

/// A value that was not taken, for the producer to have back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused<T> {
    /// As many wait as may: there are too many requests.
    Full(T),
    /// The consumer is gone.
    Closed(T),
}

/// A queue in which at most `capacity` values wait, which is at least 1. What must not be refused, because its number
/// is bounded elsewhere, goes through one of `usize::MAX`; memory is taken as it is needed.
#[must_use]
pub fn queue<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    queue_under(capacity)
}

/// As [`queue`], under other rules.
#[must_use]
pub fn queue_under<T, R: Rules>(capacity: usize) -> (Sender<T, R>, Receiver<T, R>) {
    assert!(capacity > 0, "a queue needs a capacity of at least 1");
    let state = State { waiting: Vec::new(), capacity, senders: 1, open: true, sleeper: None };
    let shared = Arc::new(Shared::new(state));
    (Sender { shared: Arc::clone(&shared) }, Receiver { shared })
}

impl<T, R: Rules> Sender<T, R> {
    /// Adds a value without waiting, and wakes the consumer if it sleeps: once for the whole batch.
    ///
    /// # Errors
    ///
    /// The value, if it was not taken; it has no effect then.
    pub fn push(&self, value: T) -> Result<(), Refused<T>> {
        R::change(&self.shared, |state| state.add::<R>(value), |state| state.sleeper.take())
    }

    /// As [`push`](Sender::push), but leaves the wake-up to the caller. A consumer that is awake may take the value earlier.
    ///
    /// # Errors
    ///
    /// The value, if it was not taken.
    pub fn push_quietly(&self, value: T) -> Result<Wakeup, Refused<T>> {
        self.shared.with(|state| state.add::<R>(value).map(|()| Wakeup(R::defer(&mut state.sleeper))))
    }

    /// How many values wait. Other threads may change that at any time.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.shared.with(|state| state.waiting.len())
    }

    /// Whether the consumer is gone: for a producer who has nothing to push now.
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
    /// Waits until there is something and puts all of it into `batch`, the oldest first. `batch` must be empty; its
    /// memory is used for what comes next, so that a consumer who hands the same one in again allocates nothing.
    /// Nothing is lost if the future is dropped.
    ///
    /// # Errors
    ///
    /// Everything was taken, and nothing more will come.
    pub async fn take(&mut self, batch: &mut Vec<T>) -> Result<(), Closed> {
        poll_fn(|context| self.poll_take(context, batch)).await
    }

    /// As [`Receiver::take`], for a consumer who waits for several things.
    pub fn poll_take(&mut self, context: &mut Context<'_>, batch: &mut Vec<T>) -> Poll<Result<(), Closed>> {
        assert!(batch.is_empty(), "the previous batch must be drained first");
        let find = |state: &mut State<T>| {
            if R::is_over(state.waiting.len(), state.senders == 0) {
                return Some(Err(Closed));
            }
            mem::swap(&mut state.waiting, batch);
            // A quiet push leaves the waker in place. It is dropped outside of the section.
            (!batch.is_empty()).then(|| Ok(state.sleeper.take()))
        };
        R::find_or_sleep(&self.shared, find, |state| R::leave_waker(&mut state.sleeper, context.waker()))
            .map_ok(drop)
    }

    /// Whether the last producer is gone, so that nothing comes but what may still wait: for a consumer who is busy.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.shared.with(|state| state.senders == 0)
    }
}

impl<T, R: Rules> Drop for Receiver<T, R> {
    fn drop(&mut self) {
        // Dropped outside of the section: a value may hold an end of something else, or of this.
        let _left = self.shared.with(|state| {
            state.open = false;
            R::give_up(&mut state.waiting)
        });
    }
}
