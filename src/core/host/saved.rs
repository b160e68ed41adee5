//! What a member's timers carry over a restart. Without it, a timer that is longer than the member's runs never fires.
//!
//! Each clock is a lower bound on time that has passed. So an older copy, or none, only makes a timer late.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Host, Rules};
use crate::core::kv::Revision;
use crate::core::replica;

/// The progress of the timers. The clocks are rounded down, so that it changes only a few times per second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SavedTimers {
    /// The replicated lease clock.
    pub(crate) ticks: u64,
    /// For how long the lease timers have run since that tick.
    pub(crate) since_tick: Duration,
    /// The clock of periodic compaction.
    pub(crate) uptime: Duration,
    /// The revision at earlier readings of that clock, oldest first.
    pub(crate) samples: Vec<(Duration, Revision)>,
    /// How much of the history came from recent deletes. Without it, they may be compacted like other changes.
    pub(crate) deleted_bytes: u64,
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// What the next start should get in its [`Config`](super::Config). It stays the same while no timer runs.
    pub(crate) fn saved_timers(&self) -> SavedTimers {
        let (ticks, since_tick) = self.lease_timers.progress();
        let (uptime, samples) = self.history.progress(self.now).unwrap_or_default();
        // The times are rounded down, so that they stay lower bounds and do not change at every step.
        let since_tick = Duration::from_millis(since_tick.as_millis() as u64 / 250 * 250);
        let deleted_bytes = self.history.deleted_bytes(self.retention());
        SavedTimers {
            ticks,
            since_tick,
            uptime: Duration::from_secs(uptime.as_secs()),
            samples,
            deleted_bytes,
        }
    }
}
