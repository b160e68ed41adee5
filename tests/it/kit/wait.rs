//! Waiting for a condition, with a limit that turns a hang into a failure.

use std::thread;
use std::time::{Duration, Instant};

/// How long a test waits for one thing. Only a failing test waits this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

/// The result of one attempt: a `bool`, an `Option`, or a `Result` whose error says what is missing.
pub(crate) trait Attempt {
    /// What a successful attempt returns.
    type Value;

    fn into_result(self) -> Result<Self::Value, String>;
}

impl Attempt for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).into_result()
    }
}

impl<T> Attempt for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "no attempt succeeded".to_owned())
    }
}

impl<T> Attempt for Result<T, String> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self
    }
}

/// Repeats `attempt` until it succeeds, and returns its value. After [`TIMEOUT`], the test fails with the last error.
#[track_caller]
pub(crate) fn eventually<A: Attempt>(goal: &str, mut attempt: impl FnMut() -> A) -> A::Value {
    let started = Instant::now();
    loop {
        match attempt().into_result() {
            Ok(value) => return value,
            Err(error) => assert!(started.elapsed() < TIMEOUT, "timed out waiting for {goal}: {error}"),
        }
        // The pause grows with the wait, so that polling leaves the processors to the servers.
        thread::sleep((started.elapsed() / 50).clamp(Duration::from_millis(20), Duration::from_millis(500)));
    }
}

/// Waits until a condition no longer holds.
#[track_caller]
pub(crate) fn wait_while(mut holds: impl FnMut() -> bool) {
    eventually("a condition to end", || !holds());
}

/// The pause for a [`poll`] that must not miss a brief state, or whose attempts do the test's work.
pub(crate) const OFTEN: Duration = Duration::from_millis(5);

/// The pause for a [`poll`] whose attempts are expensive.
pub(crate) const SELDOM: Duration = Duration::from_millis(100);

/// Like [`eventually`], with a fixed pause. Only the pauses count toward [`TIMEOUT`], so the attempts may be slow.
#[track_caller]
pub(crate) fn poll(pause: Duration, goal: &str, mut holds: impl FnMut() -> bool) {
    let mut paused = Duration::ZERO;
    while !holds() {
        assert!(paused < TIMEOUT, "timed out waiting for {goal}");
        thread::sleep(pause);
        paused += pause;
    }
}
