//! The decisions that the channels depend on, each as a small function.
//!
//! [`Strict`] uses the default bodies, which are correct. A checker overrides one at a time to show that it
//! detects the bug, as with the [Raft rules](crate::core::raft::rules).

use alloc::vec::Vec;
use core::mem;
use core::task::{Poll, Waker};

use super::sync::Shared;

/// The decisions that the channels make. Implementations are zero-sized.
pub trait Rules: Send + Sync + Sized + 'static {
    /// Changes the shared state and wakes the wakers that `sleepers` returns.
    ///
    /// Both closures run in one critical section, so every waiter that saw the old state is woken. The wake-ups follow
    /// the unlock, so that the woken threads do not block on the lock.
    fn change<S, T, W: IntoIterator<Item = Waker>>(
        shared: &Shared<S, Self>,
        change: impl FnOnce(&mut S) -> T,
        sleepers: impl FnOnce(&mut S) -> W,
    ) -> T {
        let (outcome, sleepers) = shared.with(|state| {
            let outcome = change(state);
            (outcome, sleepers(state))
        });
        sleepers.into_iter().for_each(Waker::wake);
        outcome
    }

    /// Returns the result of `find`, or else calls `sleep` to register a waker.
    ///
    /// Both closures run in one critical section, because a change between them would be a lost wake-up. The waker that
    /// `sleep` replaces is dropped after the unlock, because it may own a task.
    fn find_or_sleep<S, T>(
        shared: &Shared<S, Self>,
        find: impl FnOnce(&mut S) -> Option<T>,
        sleep: impl FnOnce(&mut S) -> Option<Waker>,
    ) -> Poll<T> {
        let (found, _replaced) = shared.with(|state| match find(state) {
            Some(found) => (Poll::Ready(found), None),
            None => (Poll::Pending, sleep(state)),
        });
        found
    }

    /// Registers `waker` in a slot for one waiter, and returns the previous waker. The latest one must win, because a
    /// future may move to another task between polls.
    fn leave_waker(sleeper: &mut Option<Waker>, waker: &Waker) -> Option<Waker> {
        // An event loop polls its empty queues in every turn, and a new waker costs two atomic operations.
        if sleeper.as_ref().is_some_and(|registered| registered.will_wake(waker)) {
            return None;
        }
        sleeper.replace(waker.clone())
    }

    /// Returns the waker for a deferred wake-up. The sleeper stays registered, so that a slow producer does not delay
    /// the values of other producers.
    fn defer(sleeper: &mut Option<Waker>) -> Option<Waker> {
        sleeper.clone()
    }

    /// Chooses a worker and counts its new job in one critical section. Otherwise concurrent jobs could choose the same
    /// worker.
    fn assign(loads: &Shared<Vec<usize>, Self>, choose: impl FnOnce(&[usize]) -> usize) -> usize {
        loads.with(|loads| {
            let worker = choose(loads);
            loads[worker] += 1;
            worker
        })
    }

    /// Whether a queue that holds `waiting` values accepts another.
    fn has_room(waiting: usize, capacity: usize) -> bool {
        waiting < capacity
    }

    /// Whether the consumer gets [`Closed`](super::Closed). It must first have taken every queued value.
    fn is_over(waiting: usize, closed: bool) -> bool {
        closed && waiting == 0
    }

    /// Removes the queued values when the receiver is dropped. Senders keep the queue alive, so a responder that stayed
    /// in it would leave its caller waiting forever.
    fn give_up<T>(waiting: &mut Vec<T>) -> Vec<T> {
        mem::take(waiting)
    }

    /// Syncs a batch of writes, and announces it only if the sync succeeded.
    fn persist<E>(sync: impl FnOnce() -> Result<(), E>, announce: impl FnOnce()) -> Result<(), E> {
        sync()?;
        announce();
        Ok(())
    }

    /// Whether a read may join the round in flight. It may not: that round's index could miss a write that was
    /// acknowledged before the read began.
    fn joins_round() -> bool {
        false
    }

    /// Whether `version` satisfies a waiter for `at_least`.
    fn is_reached<V: Ord>(at_least: V, version: V) -> bool {
        at_least <= version
    }
}

/// The production rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strict;

impl Rules for Strict {}
