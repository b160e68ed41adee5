//! The growing pause between the attempts at something that keeps failing.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use core::time::Duration;

use super::Rules;

/// After this many election timeouts without a failure, the pause starts short again.
const FORGET_AFTER_ELECTIONS: u32 = 120;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Backoff {
    failures: u32,
    /// The end of the latest pause.
    until: Duration,
}

impl Backoff {
    /// Begins a pause.
    pub(super) fn fail<H: Rules>(&mut self, now: Duration, election: Duration) {
        // After so long, this failure is a new incident.
        if now > self.until + election * FORGET_AFTER_ELECTIONS {
            self.failures = 0;
        }
        self.until = now + H::retry_pause(election, self.failures);
        self.failures = self.failures.saturating_add(1);
    }

    /// The end of the pause, if it has not passed.
    pub(super) fn pause(&self, now: Duration) -> Option<Duration> {
        (now < self.until).then_some(self.until)
    }
}
