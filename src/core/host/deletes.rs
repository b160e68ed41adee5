//! Tracks how much of the history comes from recent deletes.
//!
//! A delete moves values from the live keys into the history, so the store hardly grows. If those values counted against
//! the usual limit on the history, a large delete would discard the only copy from which it can be undone.
//!
//! Only a net loss of live bytes counts. So a queue, which deletes as much as it writes, does not lift the limit.

use core::time::Duration;

use crate::core::kv::Revision;
use crate::core::machine::Usage;

/// A delete counts for at least one such period, and for less than two.
const PERIOD: Duration = Duration::from_secs(24 * 3600);

/// A deleted key takes at most this many times its live size, because the history has two rows for it.
const HISTORY_PER_LIVE_BYTE: u64 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Deletes {
    /// The number of whole periods since the start of the member.
    period: u64,
    /// The history for the live bytes that are missing from their peak in this period.
    missing_bytes: u64,
    /// The most that has been missing in this period. It stays when the keys return, because an undo may be partial.
    current_bytes: u64,
    previous_bytes: u64,
    /// What was exempt in the previous run. It waits until the member has replayed its log, and leads.
    saved_bytes: u64,
    /// The revisions before and after the latest batch of entries that shrank the live keys.
    before_latest: Revision,
    latest: Revision,
}

impl Deletes {
    pub(super) fn resume(saved_bytes: u64) -> Deletes {
        Deletes { saved_bytes, ..Deletes::default() }
    }

    /// The exempt bytes, or those of the previous run if they are more.
    pub(super) fn known_bytes(&self) -> u64 {
        self.exempt_bytes().max(self.saved_bytes)
    }

    /// The bytes of history that do not count against its usual limit.
    pub(super) fn exempt_bytes(&self) -> u64 {
        self.current_bytes + self.previous_bytes
    }

    /// The last revision at which a compaction keeps the latest delete.
    pub(super) fn before_latest(&self) -> Revision {
        self.before_latest
    }

    /// Takes a step of the store from one revision and usage to another.
    pub(super) fn follow(&mut self, from: Revision, old: Usage, to: Revision, new: Usage) {
        let lost_bytes = old.live_bytes.saturating_sub(new.live_bytes);
        let gained_bytes = new.live_bytes.saturating_sub(old.live_bytes);
        // Leases and moved slots leave the store without a revision, and without history.
        if lost_bytes > 0 && to > from {
            self.missing_bytes += HISTORY_PER_LIVE_BYTE * lost_bytes;
            self.before_latest = from;
            self.latest = to;
        }
        self.missing_bytes = self.missing_bytes.saturating_sub(HISTORY_PER_LIVE_BYTE * gained_bytes);

        // What a compaction has removed needs no exemption any more.
        self.missing_bytes = self.missing_bytes.min(new.history_bytes);
        self.current_bytes = self.current_bytes.min(new.history_bytes).max(self.missing_bytes);
        self.previous_bytes = self.previous_bytes.min(new.history_bytes - self.current_bytes);
    }

    /// Exempts at least so many bytes of the history up to `revision`, in place of the saved ones.
    pub(super) fn assume(&mut self, revision: Revision, bytes: u64) {
        self.saved_bytes = 0;
        if bytes > self.exempt_bytes() {
            self.current_bytes = bytes - self.previous_bytes;
            self.latest = revision;
        }
    }

    /// Forgets the deletes that are compacted or too old.
    pub(super) fn expire(&mut self, compacted: Option<Revision>, now: Duration) {
        let period = now.as_secs() / PERIOD.as_secs();
        if Some(self.latest) <= compacted {
            *self = Deletes { saved_bytes: self.saved_bytes, ..Deletes::default() };
        } else if period > self.period {
            self.previous_bytes = core::mem::take(&mut self.current_bytes);
            self.missing_bytes = 0;
        }
        if period > 0 {
            self.saved_bytes = 0;
        }
        self.period = period;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The deletes of a store that has had these live and history bytes at revisions 1, 2 and so on.
    fn after(steps: &[[u64; 2]]) -> Deletes {
        let usage = |[live_bytes, history_bytes]: [u64; 2]| Usage { live_bytes, history_bytes };
        let mut deletes = Deletes::default();
        for (pair, from) in steps.windows(2).zip(1..) {
            deletes.follow(Revision(from), usage(pair[0]), Revision(from + 1), usage(pair[1]));
        }
        deletes
    }

    #[test]
    fn deletes_add_up_and_stay_exempt_while_they_are_undone() {
        assert_eq!(after(&[[400, 0], [200, 210], [0, 420]]).exempt_bytes(), 420);
        assert_eq!(after(&[[400, 0], [0, 420], [400, 430], [400, 900]]).exempt_bytes(), 420);
    }

    #[test]
    fn a_queue_does_not_lift_the_limit() {
        let steps = Vec::from_iter((0..1000).map(|step| [10 * (step % 2), 10 * step]));
        assert_eq!(after(&steps).exempt_bytes(), 20);
    }

    #[test]
    fn a_delete_is_exempt_for_a_whole_period_or_until_it_is_compacted() {
        let mut deletes = after(&[[400, 0], [0, 420]]);
        let mut compacted = deletes.clone();
        compacted.expire(Some(Revision(2)), Duration::ZERO);
        assert_eq!(compacted.exempt_bytes(), 0);
        for (now, expected) in [(PERIOD, 420), (2 * PERIOD - Duration::from_secs(1), 420), (2 * PERIOD, 0)] {
            deletes.expire(Some(Revision(1)), now);
            assert_eq!(deletes.exempt_bytes(), expected);
        }
    }
}
