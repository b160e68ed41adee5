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

/// A value and its version: always those that were published together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct View<V, T> {
    /// How far it is, for example the index of the last entry applied.
    pub version: V,
    /// What was published with it.
    pub value: T,
}

struct State<V, T> {
    latest: View<V, T>,
    /// There is a publisher.
    open: bool,
    /// Who sleeps until which version; the number tells those apart who wait for the same one.
    sleepers: BTreeMap<(V, u64), Waker>,
    next_number: u64,
}

/// The end that publishes. When it is dropped, whoever waits is told.
pub struct Publisher<V: Copy + Ord, T, R: Rules = Strict> {
    shared: Arc<Shared<State<V, T>, R>>,
}

/// An end that looks and waits.
pub struct Watch<V: Copy + Ord, T, R: Rules = Strict> {
    shared: Arc<Shared<State<V, T>, R>>,
}

/// Something to watch that begins with `value` at `version`. Of a watermark, the value is `()`.
#[must_use]
pub fn watch<V: Copy + Ord, T>(version: V, value: T) -> (Publisher<V, T>, Watch<V, T>) {
    watch_under(version, value)
}

/// As [`watch`], under other rules.
#[must_use]
pub fn watch_under<V: Copy + Ord, T, R: Rules>(version: V, value: T) -> (Publisher<V, T, R>, Watch<V, T, R>) {
    let latest = View { version, value };
    let state = State { latest, open: true, sleepers: BTreeMap::new(), next_number: 0 };
    let shared = Arc::new(Shared::new(state));
    (Publisher { shared: Arc::clone(&shared) }, Watch { shared })
}

impl<V: Copy + Ord, T> State<V, T> {
    /// Those who need not sleep any more.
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
    /// Publishes `value` at `version`, which must not be below the latest one, and wakes those who waited for no more
    /// than that.
    pub fn publish(&mut self, version: V, value: T) {
        let replace = |state: &mut State<V, T>| {
            assert!(state.latest.version <= version, "versions only advance");
            mem::replace(&mut state.latest, View { version, value })
        };
        // What it replaces is dropped here, outside of the section: that may take long.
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
    /// What was published last. It is cloned under a lock, so the value should be cheap to clone.
    #[must_use]
    pub fn latest(&self) -> View<V, T> {
        self.shared.with(|state| state.latest.clone())
    }

    /// Waits until the version is `at_least` that, and returns the latest. Costs O(log n) with n sleepers.
    ///
    /// # Errors
    ///
    /// It was not reached and will not be, for the publisher is gone.
    pub async fn reached(&self, at_least: V) -> Result<View<V, T>, Closed> {
        let mut place = Place { shared: &self.shared, at_least, number: None };
        poll_fn(|context| place.poll(context)).await
    }
}

impl<V: Copy + Ord, T, R: Rules> Clone for Watch<V, T, R> {
    fn clone(&self) -> Watch<V, T, R> {
        Watch { shared: Arc::clone(&self.shared) }
    }
}

/// A place among the sleepers, which is left when whoever waits gives up.
struct Place<'a, V: Copy + Ord, T, R: Rules> {
    shared: &'a Shared<State<V, T>, R>,
    at_least: V,
    number: Option<u64>,
}

impl<V: Copy + Ord, T: Clone, R: Rules> Place<'_, V, T, R> {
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

impl<V: Copy + Ord, T, R: Rules> Drop for Place<'_, V, T, R> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            let _left = self.shared.with(|state| state.sleepers.remove(&(self.at_least, number)));
        }
    }
}
