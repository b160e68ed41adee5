//! The decisions that the channels depend on, each as a small function.
//!
//! [`Strict`] uses the default bodies, which are correct. A checker overrides one at a time to show that it
//! detects the bug, as with the [Raft rules](crate::raft::rules).

use alloc::vec::Vec;
use core::mem;
use core::task::{Poll, Waker};

use super::sync::Shared;

/// The decisions of a hand-over. Implementations have zero size.
pub trait Rules: Send + Sync + Sized + 'static {
    /// Changes what is shared and wakes those whom `sleepers` then gives. Whoever looked before the change is among
    /// them, because both are one section. They are woken after it, or they would run into the lock.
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

    /// Looks for something and, if it is not there, has `sleep` leave a waker. Both are one section: a change between
    /// them would wake nobody. The waker that `sleep` replaces is dropped after it, since it may own a task.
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

    /// Leaves `waker` where one sleeper is expected, and returns the one that was there. The latest counts: between
    /// two polls a future may have moved to another task.
    fn leave_waker(sleeper: &mut Option<Waker>, waker: &Waker) -> Option<Waker> {
        sleeper.replace(waker.clone())
    }

    /// Returns the waker for a deferred wake-up. The sleeper stays registered, so that a slow producer does not delay
    /// the values of other producers.
    fn defer(sleeper: &mut Option<Waker>) -> Option<Waker> {
        sleeper.clone()
    }

    /// Chooses a worker and counts its new job. Both are one section, or concurrent jobs would go to the same worker.
    fn assign(loads: &Shared<Vec<usize>, Self>, choose: impl FnOnce(&[usize]) -> usize) -> usize {
        loads.with(|loads| {
            let worker = choose(loads);
            loads[worker] += 1;
            worker
        })
    }

    /// Whether a queue in which `waiting` values wait takes one more.
    fn has_room(waiting: usize, capacity: usize) -> bool {
        waiting < capacity
    }

    /// Whether a consumer is told that nothing more will come: once he has everything that did.
    fn is_over(waiting: usize, closed: bool) -> bool {
        closed && waiting == 0
    }

    /// Takes out what still waits when the consumer of a queue goes, to be dropped. Producers keep the queue alive, so
    /// who waits for an answer to what stays in it waits for ever.
    fn give_up<T>(waiting: &mut Vec<T>) -> Vec<T> {
        mem::take(waiting)
    }

    /// Makes a batch of writes durable and then says so. What was not made durable is not announced.
    fn persist<E>(sync: impl FnOnce() -> Result<(), E>, announce: impl FnOnce()) -> Result<(), E> {
        sync()?;
        announce();
        Ok(())
    }

    /// Whether a read is served by a confirmation that was under way when it came.
    fn joins_round() -> bool {
        false
    }

    /// Whether somebody who waits for the version `at_least` may go on at `version`.
    fn is_reached<V: Ord>(at_least: V, version: V) -> bool {
        at_least <= version
    }
}

/// The rules as they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strict;

impl Rules for Strict {}
