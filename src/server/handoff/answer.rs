//! A one-shot channel for the response to a request.

use alloc::sync::Arc;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};

use super::Closed;
use super::rules::{Rules, Strict};
use super::sync::Shared;
use super::wakeups::Wakeup;

struct State<T> {
    outcome: Option<Result<T, Closed>>,
    sleeper: Option<Waker>,
}

/// The sending end. Dropping it without an answer resolves the [`Pending`] with [`Closed`].
pub struct Responder<T, R: Rules = Strict> {
    /// `None` once the answer is sent.
    shared: Option<Arc<Shared<State<T>, R>>>,
}

/// The receiving end: a future that resolves to the answer.
#[must_use = "the answer is lost unless it is awaited"]
pub struct Pending<T, R: Rules = Strict> {
    shared: Arc<Shared<State<T>, R>>,
}

/// Creates a one-shot channel.
pub fn answer<T>() -> (Responder<T>, Pending<T>) {
    answer_under()
}

/// As [`answer`], with custom [`Rules`].
pub fn answer_under<T, R: Rules>() -> (Responder<T, R>, Pending<T, R>) {
    let shared = Arc::new(Shared::new(State { outcome: None, sleeper: None }));
    (Responder { shared: Some(Arc::clone(&shared)) }, Pending { shared })
}

impl<T, R: Rules> Responder<T, R> {
    /// Sends the answer. It is discarded if the [`Pending`] was dropped.
    pub fn answer(mut self, answer: T) {
        self.settle(Ok(answer));
    }

    /// As [`answer`](Responder::answer), but leaves the wake-up to the caller.
    pub fn answer_quietly(mut self, answer: T) -> Wakeup {
        let settle = |state: &mut State<T>| {
            state.outcome = Some(Ok(answer));
            state.sleeper.take()
        };
        Wakeup(self.shared.take().and_then(|shared| shared.with(settle)))
    }

    /// Whether the [`Pending`] was dropped, so that no answer is needed.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.shared.as_ref().is_none_or(|shared| Arc::strong_count(shared) == 1)
    }

    fn settle(&mut self, outcome: Result<T, Closed>) {
        if let Some(shared) = self.shared.take() {
            R::change(&shared, |state| state.outcome = Some(outcome), |state| state.sleeper.take());
        }
    }
}

impl<T, R: Rules> Drop for Responder<T, R> {
    fn drop(&mut self) {
        self.settle(Err(Closed));
    }
}

impl<T, R: Rules> Future for Pending<T, R> {
    type Output = Result<T, Closed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<T, Closed>> {
        let find = |state: &mut State<T>| state.outcome.take();
        R::find_or_sleep(&self.shared, find, |state| R::leave_waker(&mut state.sleeper, context.waker()))
    }
}
