//! The clock of a host: `CLOCK_BOOTTIME`.
//!
//! [`Instant`] stands still while the machine is suspended. A leader that resumed would then take its read lease for
//! valid.

use std::time::Duration;

use tokio::time::Instant;

use crate::server::node::client::since_boot;

/// The time since a host started, suspensions included.
pub(super) struct Clock {
    started: Duration,
    /// One moment on this clock and on that of the timers.
    aligned: (Duration, Instant),
}

impl Clock {
    pub(super) fn start() -> Clock {
        Clock { started: since_boot(), aligned: (Duration::ZERO, Instant::now()) }
    }

    pub(super) fn now(&self) -> Duration {
        since_boot().saturating_sub(self.started)
    }

    /// When a timer for the time `at` must fire. It is late by any suspension since [`align`](Clock::align).
    pub(super) fn instant(&self, at: Duration) -> Instant {
        let (time, instant) = self.aligned;
        instant + at.saturating_sub(time)
    }

    /// Relates the two clocks anew, so that timers account for the suspensions so far.
    pub(super) fn align(&mut self) {
        self.aligned = (self.now(), Instant::now());
    }
}
