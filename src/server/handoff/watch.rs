//! A watch channel: one publisher advances a versioned value, and any number of readers read it or wait for a
//! version.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::future::poll_fn;
use core::mem;
use core::task::{Context, Poll, Waker};

use super::Closed;
use super::rules::{Rules, Strict};
use super::sync::Shared;

/// A value and the version that was published with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View<V, T> {
    /// The version, for example the index of the last applied entry.
    pub version: V,
    /// The value at that version.
    pub value: T,
}

struct State<V, T> {
    latest: View<V, T>,
    /// Whether the publisher still exists.
    open: bool,
    /// The wakers, ordered by the awaited version. The number distinguishes waiters for the same version.
    sleepers: BTreeMap<(V, u64), Waker>,
    next_number: u64,
}

/// The publishing end. Dropping it wakes all waiters with [`Closed`].
pub struct Publisher<V: Copy + Ord, T, R: Rules = Strict> {
    shared: Arc<Shared<State<V, T>, R>>,
}

/// A reading end, which can get the latest value or wait for a version.
pub struct Watch<V: Copy + Ord, T, R: Rules = Strict> {
    shared: Arc<Shared<State<V, T>, R>>,
}

/// Creates a watch channel that starts with `value` at `version`. For a watermark, use the value `()`.
#[must_use]
pub fn watch<V: Copy + Ord, T>(version: V, value: T) -> (Publisher<V, T>, Watch<V, T>) {
    watch_under(version, value)
}

/// As [`watch`], with custom [`Rules`].
#[must_use]
pub fn watch_under<V: Copy + Ord, T, R: Rules>(version: V, value: T) -> (Publisher<V, T, R>, Watch<V, T, R>) {
    let latest = View { version, value };
    let state = State { latest, open: true, sleepers: BTreeMap::new(), next_number: 0 };
    let shared = Arc::new(Shared::new(state));
    (Publisher { shared: Arc::clone(&shared) }, Watch { shared })
}

impl<V: Copy + Ord, T> State<V, T> {
    /// Removes the wakers whose version is reached, or all of them if the publisher was dropped.
    fn take_woken<R: Rules>(&mut self) -> Vec<Waker> {
        let mut woken = Vec::new();
        while let Some(first) = self.sleepers.first_entry()
            && (!self.open || R::is_reached(first.key().0, self.latest.version))
        {
            woken.push(first.remove());
        }
        woken
    }
}

impl<V: Copy + Ord, T, R: Rules> Publisher<V, T, R> {
    /// Publishes `value` at `version`, and wakes the waiters for that version or a lower one.
    ///
    /// # Panics
    /// If `version` is below the latest version.
    pub fn publish(&mut self, version: V, value: T) {
        let replace = |state: &mut State<V, T>| {
            assert!(state.latest.version <= version, "versions only advance");
            mem::replace(&mut state.latest, View { version, value })
        };
        // Dropping the old value may be slow, so it happens here, outside the lock.
        let _replaced = R::change(&self.shared, replace, State::take_woken::<R>);
    }
}

impl<V: Copy + Ord, R: Rules> Publisher<V, (), R> {
    /// Moves a watermark to `version`.
    pub fn advance(&mut self, version: V) {
        self.publish(version, ());
    }
}

impl<V: Copy + Ord, T, R: Rules> Drop for Publisher<V, T, R> {
    fn drop(&mut self) {
        R::change(&self.shared, |state| state.open = false, State::take_woken::<R>);
    }
}

impl<V: Copy + Ord, T: Clone, R: Rules> Watch<V, T, R> {
    /// Returns the latest value and version. The value is cloned under the lock, so cloning should be cheap.
    #[must_use]
    pub fn latest(&self) -> View<V, T> {
        self.shared.with(|state| state.latest.clone())
    }

    /// Waits until the version is at least `at_least`, and returns the latest view. Takes O(log n) time with n waiters.
    ///
    /// # Errors
    /// Returns [`Closed`] if the publisher was dropped before it reached that version.
    pub async fn reached(&self, at_least: V) -> Result<View<V, T>, Closed> {
        let mut registration = Registration { shared: &self.shared, at_least, number: None };
        poll_fn(|context| registration.poll(context)).await
    }
}

impl<V: Copy + Ord, T, R: Rules> Clone for Watch<V, T, R> {
    fn clone(&self) -> Watch<V, T, R> {
        Watch { shared: Arc::clone(&self.shared) }
    }
}

/// A waiter's registration. Dropping it removes the waker, so a cancelled wait leaks nothing.
struct Registration<'a, V: Copy + Ord, T, R: Rules> {
    shared: &'a Shared<State<V, T>, R>,
    at_least: V,
    number: Option<u64>,
}

impl<V: Copy + Ord, T: Clone, R: Rules> Registration<'_, V, T, R> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<View<V, T>, Closed>> {
        let find = |state: &mut State<V, T>| {
            if R::is_reached(self.at_least, state.latest.version) {
                return Some(Ok(state.latest.clone()));
            }
            (!state.open).then_some(Err(Closed))
        };
        let sleep = |state: &mut State<V, T>| {
            let number = *self.number.get_or_insert_with(|| {
                state.next_number += 1;
                state.next_number
            });
            state.sleepers.insert((self.at_least, number), context.waker().clone())
        };
        R::find_or_sleep(self.shared, find, sleep)
    }
}

impl<V: Copy + Ord, T, R: Rules> Drop for Registration<'_, V, T, R> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let _removed = self.shared.with(|state| state.sleepers.remove(&(self.at_least, number)));
        }
    }
}
