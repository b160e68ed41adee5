//! Locks: the standard library's, or those of loom or shuttle, which control the schedule.
//!
//! No other file here names these checkers. `--cfg loom` and `--cfg shuttle` select them. Cargo features are
//! additive, so a feature could end up in a production build by accident.

use core::marker::PhantomData;

#[cfg(loom)]
use loom::sync::{Condvar, Mutex};
#[cfg(shuttle)]
use shuttle::sync::{Condvar, Mutex};
#[cfg(not(any(loom, shuttle)))]
use std::sync::{Condvar, Mutex};

/// State behind a mutex, for a channel with the rules `R`.
pub struct Shared<S, R> {
    state: Mutex<S>,
    rules: PhantomData<R>,
}

impl<S, R> Shared<S, R> {
    pub(super) fn new(state: S) -> Shared<S, R> {
        Shared { state: Mutex::new(state), rules: PhantomData }
    }

    /// Runs one critical section.
    pub fn with<T>(&self, section: impl FnOnce(&mut S) -> T) -> T {
        // No critical section leaves the state inconsistent if it panics, so poisoning is ignored.
        section(&mut self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner()))
    }
}

/// An auto-reset event: `wait` blocks until the signal is raised, and then clears it.
#[derive(Default)]
pub(super) struct Signal {
    raised: Mutex<bool>,
    changed: Condvar,
}

impl Signal {
    pub(super) fn raise(&self) {
        *self.raised.lock().expect("the lock is not poisoned") = true;
        self.changed.notify_one();
    }

    pub(super) fn wait(&self) {
        let mut raised = self.raised.lock().expect("the lock is not poisoned");
        while !core::mem::take(&mut *raised) {
            raised = self.changed.wait(raised).expect("the lock is not poisoned");
        }
    }
}
