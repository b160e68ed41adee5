//! Injected bugs. Each disables one rule, and one case must detect it.

use std::task::{Poll, Waker};

use crate::handoff::{Rules, Shared};

/// Checks the state and registers the waker in separate critical sections.
pub(crate) struct SleepsLater;

impl Rules for SleepsLater {
    fn find_or_sleep<S, T>(
        shared: &Shared<S, Self>,
        find: impl FnOnce(&mut S) -> Option<T>,
        sleep: impl FnOnce(&mut S) -> Option<Waker>,
    ) -> Poll<T> {
        match shared.with(find) {
            Some(found) => Poll::Ready(found),
            None => {
                shared.with(sleep);
                Poll::Pending
            }
        }
    }
}

/// Wakes the waiters before it makes the change.
pub(crate) struct WakesBefore;

impl Rules for WakesBefore {
    fn change<S, T, W: IntoIterator<Item = Waker>>(
        shared: &Shared<S, Self>,
        change: impl FnOnce(&mut S) -> T,
        sleepers: impl FnOnce(&mut S) -> W,
    ) -> T {
        shared.with(sleepers).into_iter().for_each(Waker::wake);
        shared.with(change)
    }
}

/// Collects the wakers before the change, and so misses a waiter that registers in between.
pub(crate) struct LooksForSleepersBefore;

impl Rules for LooksForSleepersBefore {
    fn change<S, T, W: IntoIterator<Item = Waker>>(
        shared: &Shared<S, Self>,
        change: impl FnOnce(&mut S) -> T,
        sleepers: impl FnOnce(&mut S) -> W,
    ) -> T {
        let sleepers = shared.with(sleepers);
        let outcome = shared.with(change);
        sleepers.into_iter().for_each(Waker::wake);
        outcome
    }
}

/// Never wakes a waiter.
pub(crate) struct NeverWakes;

impl Rules for NeverWakes {
    fn change<S, T, W: IntoIterator<Item = Waker>>(
        shared: &Shared<S, Self>,
        change: impl FnOnce(&mut S) -> T,
        _sleepers: impl FnOnce(&mut S) -> W,
    ) -> T {
        shared.with(change)
    }
}

/// Wakes only one of several waiters.
pub(crate) struct WakesOne;

impl Rules for WakesOne {
    fn change<S, T, W: IntoIterator<Item = Waker>>(
        shared: &Shared<S, Self>,
        change: impl FnOnce(&mut S) -> T,
        sleepers: impl FnOnce(&mut S) -> W,
    ) -> T {
        let (outcome, sleepers) = shared.with(|state| (change(state), sleepers(state)));
        sleepers.into_iter().take(1).for_each(Waker::wake);
        outcome
    }
}

/// Keeps the first waker, even after the future has moved to another task.
pub(crate) struct KeepsTheFirstWaker;

impl Rules for KeepsTheFirstWaker {
    fn leave_waker(sleeper: &mut Option<Waker>, waker: &Waker) -> Option<Waker> {
        sleeper.get_or_insert_with(|| waker.clone());
        None
    }
}

/// Ignores the queue's capacity.
pub(crate) struct NeverFull;

impl Rules for NeverFull {
    fn has_room(_waiting: usize, _capacity: usize) -> bool {
        true
    }
}

/// Reports a queue as closed while it still holds values.
pub(crate) struct EndsAtOnce;

impl Rules for EndsAtOnce {
    fn is_over(_waiting: usize, closed: bool) -> bool {
        closed
    }
}

/// Releases waiters before their version is reached.
pub(crate) struct ReleasesEarly;

impl Rules for ReleasesEarly {
    fn is_reached<V: Ord>(_at_least: V, _version: V) -> bool {
        true
    }
}

/// Announces a batch as durable before the sync.
pub(crate) struct AnnouncesBeforeSync;

impl Rules for AnnouncesBeforeSync {
    fn persist<E>(sync: impl FnOnce() -> Result<(), E>, announce: impl FnOnce()) -> Result<(), E> {
        announce();
        sync()
    }
}

/// Announces a batch whose sync has failed.
pub(crate) struct AnnouncesAFailedSync;

impl Rules for AnnouncesAFailedSync {
    fn persist<E>(sync: impl FnOnce() -> Result<(), E>, announce: impl FnOnce()) -> Result<(), E> {
        let outcome = sync();
        announce();
        outcome
    }
}

/// Leaves the values in a queue whose receiver is dropped.
pub(crate) struct KeepsQueuedValues;

impl Rules for KeepsQueuedValues {
    fn give_up<T>(_waiting: &mut Vec<T>) -> Vec<T> {
        Vec::new()
    }
}

/// Answers a read with a confirmation that began before the read.
pub(crate) struct JoinsTheRound;

impl Rules for JoinsTheRound {
    fn joins_round() -> bool {
        true
    }
}

/// Takes the consumer's waker for a deferred wake-up, so that no other producer can wake it.
pub(crate) struct DefersTheOnlyWaker;

impl Rules for DefersTheOnlyWaker {
    fn defer(sleeper: &mut Option<Waker>) -> Option<Waker> {
        sleeper.take()
    }
}

/// Never delivers a deferred wake-up.
pub(crate) struct DefersForever;

impl Rules for DefersForever {
    fn defer(_sleeper: &mut Option<Waker>) -> Option<Waker> {
        None
    }
}

/// Chooses a worker and counts its job in separate critical sections.
pub(crate) struct CountsLater;

impl Rules for CountsLater {
    fn assign(loads: &Shared<Vec<usize>, Self>, choose: impl FnOnce(&[usize]) -> usize) -> usize {
        let worker = loads.with(|loads| choose(loads));
        loads.with(|loads| loads[worker] += 1);
        worker
    }
}
