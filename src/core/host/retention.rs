//! Decides when history is compacted automatically, and when its rows are swept.
//!
//! The leader proposes a `Compact` for whichever limit of its [`Retention`] is exceeded. Every member then sweeps the
//! obsolete rows in small steps between its entries. The sweep starts one heartbeat interval late, so that synced
//! watchers get the last events first.
//!
//! The history within the limit on age, and that of [recent deletes](super::deletes), is promised to the operator. A
//! compaction that takes some of it for lack of space is *early*, and is reported.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use super::deletes::Deletes;
use super::{ApplyWork, Config, Effect, Host, Output, Reply, Rules, SavedTimers, Ticket};
use crate::core::kv::Revision;
use crate::core::machine::{Command, Report, Usage};
use crate::core::replica;

/// How much history a leader keeps. By default it keeps everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Retention {
    /// The limits on size: for the history without its recent deletes, and for the whole store.
    pub bytes: Option<(u64, u64)>,
    /// A limit on age.
    pub keep: Option<Keep>,
}

/// A limit on the age of history, as etcd's `--auto-compaction-mode` and `--auto-compaction-retention` set it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Keep {
    /// Keep the history of this period. Up to a tenth more may stay.
    Period(Duration),
    /// Keep this many revisions. Up to a tenth more may stay.
    Revisions(u64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct History {
    revision: Revision,
    compacted: Option<Revision>,
    first_event: Revision,
    usage: Usage,
    deletes: Deletes,
    /// Whether the store follows etcd.
    is_mirror: bool,
    /// Whether this member has led since its start.
    has_led: bool,
    /// The least size of the store since this leader found its live keys at the quota.
    full_at_bytes: Option<u64>,
    /// For how long earlier runs have sampled. The host's time plus this is the uptime.
    earlier_uptime: Duration,
    /// The revision at earlier uptimes, oldest first.
    samples: VecDeque<(Duration, Revision)>,
    /// The compacted revision whose sweep is complete.
    swept: Option<Revision>,
    sweep: Option<Sweep>,
    /// Whether more rows may have become obsolete since the running step began.
    is_step_outdated: bool,
    /// The requests that wait for the sweep, each with its compacted revision.
    waiting: Vec<(Ticket, Option<Revision>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Sweep {
    Due(Revision, Duration),
    Running(Revision),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Compaction {
    revision: Revision,
    is_early: bool,
}

impl History {
    /// The state at a start. Only a limit by period needs the samples of earlier runs.
    pub(super) fn resume(config: &Config) -> History {
        let history = History { deletes: Deletes::resume(config.timers.deleted_bytes), ..History::default() };
        let Some(Keep::Period(_)) = config.retention.keep else { return history };
        let SavedTimers { uptime, samples, .. } = &config.timers;
        // The saved uptime is rounded down, and no sample may lie in its future.
        let samples = samples.iter().map(|(at, revision)| (*at.min(uptime), *revision)).collect();
        History { earlier_uptime: *uptime, samples, ..history }
    }

    /// The size of recent deletes, for the next start. It moves in coarse steps, so that it is seldom saved.
    pub(super) fn deleted_bytes(&self, retention: Retention) -> u64 {
        let Some((history_bytes_max, _)) = retention.bytes else { return 0 };
        let step_bytes = (history_bytes_max / 16).max(1);
        self.deletes.known_bytes() / step_bytes * step_bytes
    }

    /// The uptime and the samples, if any history waits for its period to pass.
    pub(super) fn progress(&self, now: Duration) -> Option<(Duration, Vec<(Duration, Revision)>)> {
        (!self.samples.is_empty() && self.revision > self.compacted.unwrap_or(Revision::FIRST))
            .then(|| (self.earlier_uptime + now, self.samples.iter().copied().collect()))
    }

    /// Takes the applied state, and repeats the sweep if more rows may be obsolete.
    pub(super) fn follow(&mut self, report: &Report, retention: Retention) {
        if retention.bytes.is_some() {
            self.deletes.follow(self.revision, self.usage, report.revision, report.usage);
        }

        // Rows can become obsolete without a compaction. A group that gives up slots drops the events of its compacted
        // revision too, and a copy brings the rows that its donor has not swept.
        let may_have_obsolete_rows = self.first_event != report.meta.first_event || report.lists_all_leases;
        if may_have_obsolete_rows && self.compacted == report.meta.compacted {
            self.swept = None;
            self.is_step_outdated = matches!(self.sweep, Some(Sweep::Running(_)));
        }

        self.first_event = report.meta.first_event;
        self.revision = report.revision;
        self.compacted = report.meta.compacted;
        self.usage = report.usage;
        self.is_mirror = report.is_mirror;
    }

    /// The usage in the store's latest report.
    pub(super) fn usage(&self) -> Usage {
        self.usage
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        if let Some(Sweep::Due(_, at)) = self.sweep { Some(at) } else { None }
    }

    pub(super) fn await_sweep(&mut self, ticket: Ticket) {
        self.waiting.push((ticket, self.compacted));
    }

    /// A step of the sweep is done. Unless it was the last, the next one is due at once.
    pub(super) fn take_swept(&mut self, is_complete: bool, now: Duration) {
        let Some(Sweep::Running(compacted)) = self.sweep else { return };
        // An outdated step may have missed the rows that became obsolete while it ran.
        let is_outdated = core::mem::take(&mut self.is_step_outdated);
        if is_complete && !is_outdated {
            self.sweep = None;
            self.swept = Some(compacted);
        } else {
            self.sweep = Some(Sweep::Due(compacted, now));
        }
    }

    /// The size that the history should stay within, if it has a limit.
    fn wanted_bytes(&self, retention: Retention) -> Option<u64> {
        let (history_bytes_max, quota_bytes) = retention.bytes?;
        let usual_bytes = if retention.keep.is_some() {
            history_bytes_max
        } else {
            // History that is not promised yields to live keys: it gets half of what they leave of the quota.
            history_bytes_max.min(quota_bytes.saturating_sub(self.usage.live_bytes) / 2)
        };
        Some(usual_bytes.saturating_add(self.deletes.exempt_bytes()))
    }

    /// Prepares for a decision as the leader.
    fn lead(&mut self, retention: Retention) {
        // The usage is too high until the previous compaction is swept.
        if retention.bytes.is_none() || self.has_led || self.swept != self.compacted {
            return;
        }
        self.has_led = true;
        let history_bytes = self.usage.history_bytes;
        self.deletes.assume(self.revision, self.deletes.known_bytes().min(history_bytes));
        // A new member knows no deletes. They are why an earlier leader would have left so much history.
        if Some(history_bytes) > self.wanted_bytes(retention) {
            self.deletes.assume(self.revision, history_bytes);
        }
    }

    /// Notes the size of the store when its live keys reach the quota, and whenever it shrinks afterwards.
    fn note_fullness(&mut self, retention: Retention) {
        let is_full = retention.bytes.is_some_and(|(_, quota_bytes)| self.usage.live_bytes >= quota_bytes);
        let least_bytes = self.usage.total_bytes().min(self.full_at_bytes.unwrap_or(u64::MAX));
        self.full_at_bytes = is_full.then_some(least_bytes);
    }

    /// The compaction for a history that is too large. Each round halves the number of revisions.
    fn over_size(&self, retention: Retention) -> Option<Compaction> {
        let (_, quota_bytes) = retention.bytes?;
        // A mirror keeps what etcd keeps, as far as the quota allows.
        let wanted_bytes = if self.is_mirror { quota_bytes } else { self.wanted_bytes(retention)? };
        let Usage { live_bytes, history_bytes, .. } = self.usage;
        // No compaction would let a put in, so a quota that was lowered by mistake costs no history. But links, a takeover
        // and older members can still add to a full store, and the history must not grow without a bound.
        let has_grown =
            self.full_at_bytes.is_none_or(|bytes| self.usage.total_bytes() > bytes + quota_bytes / 10);
        if !has_grown && !self.is_mirror {
            return None;
        }
        let left_bytes = quota_bytes.saturating_sub(live_bytes);
        // The last tenth takes the puts that arrive during the compaction.
        if history_bytes <= wanted_bytes.min(left_bytes - left_bytes / 10) {
            return None;
        }

        let revision = if self.usage.total_bytes() < quota_bytes {
            let half = (self.revision.0 - self.compacted.unwrap_or(Revision(0)).0) / 2;
            Revision(self.revision.0 - half)
        } else if self.deletes.before_latest() > self.compacted.unwrap_or(Revision::FIRST) {
            // Puts are waiting, so there is no time to halve. The latest delete may fit without the older history.
            self.deletes.before_latest()
        } else {
            self.revision
        };
        Some(Compaction { revision, is_early: retention.keep.is_some() || history_bytes <= wanted_bytes })
    }

    /// The revision to compact at if the history reaches back too far.
    fn over_age(&self, keep: Keep, now: Duration) -> Option<Revision> {
        match keep {
            Keep::Period(period) => {
                self.samples.front().filter(|(at, _)| now - *at >= period).map(|(_, revision)| *revision)
            }
            Keep::Revisions(count) => {
                let oldest = self.revision.0.checked_sub(count)?;
                // The slack of a tenth avoids a compaction after every write.
                (oldest > self.compacted.unwrap_or(Revision::FIRST).0.saturating_add(count / 10))
                    .then_some(Revision(oldest))
            }
        }
    }

    /// Samples the revision ten times per period, and keeps one sample that is older than the period.
    fn sample(&mut self, period: Duration, now: Duration) {
        // A second sample of the same revision would allow no further compaction.
        let is_due = self
            .samples
            .back()
            .is_none_or(|(at, revision)| now - *at >= period / 10 && *revision < self.revision);
        if is_due {
            self.samples.push_back((now, self.revision));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now - *at >= period) {
            self.samples.pop_front();
        }
    }

    /// The compaction to propose, if a limit is exceeded.
    fn due(&self, retention: Retention, now: Duration) -> Option<Compaction> {
        // The usage is too high until the previous compaction is swept. The limit on age waits too: otherwise it could
        // keep a sweep pending for ever, and the size would never be checked.
        if self.swept != self.compacted {
            return None;
        }

        let by_age = retention.keep.filter(|_| !self.is_mirror).and_then(|keep| self.over_age(keep, now));
        // The stricter limit wins, unless its revision is compacted already.
        let by_size = self.over_size(retention).filter(|it| Some(it.revision) > by_age);
        let due = by_size.or(by_age.map(|revision| Compaction { revision, is_early: false }));
        due.filter(|it| it.revision > self.compacted.unwrap_or(Revision::FIRST))
    }

    /// Starts or continues the sweep, `delay` after a compaction, and answers the requests that waited for it.
    fn sweep(&mut self, now: Duration, delay: Duration, effects: &mut Vec<Effect>) {
        match self.sweep {
            // The delay lets synced watchers get the last events before their rows are removed.
            None if self.swept != self.compacted => {
                self.sweep = self.compacted.map(|compacted| Sweep::Due(compacted, now + delay));
            }
            Some(Sweep::Due(compacted, at)) if at <= now => {
                self.sweep = Some(Sweep::Running(compacted));
                effects.push(Effect::Apply(ApplyWork::Sweep(compacted)));
            }
            None | Some(_) => {}
        }

        let done = self.waiting.extract_if(.., |(_, compacted)| *compacted <= self.swept);
        effects.extend(done.map(|(ticket, _)| Effect::Reply(ticket, Ok(Reply::Done))));
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// The compaction that the caller must propose.
    pub(super) fn limit_history(&mut self, out: &mut Output) -> Option<Command> {
        let retention = self.retention();
        self.history.lead(retention);
        self.history.note_fullness(retention);
        let Compaction { revision, is_early } =
            self.history.due(retention, self.history.earlier_uptime + self.now)?;
        if is_early {
            out.effects.push(Effect::CompactingEarly(revision));
        }
        Some(Command::Compact(revision))
    }

    /// Samples the revision and sweeps. Followers sample too, so that a new leader knows how old the history is.
    pub(super) fn advance_sweep(&mut self, out: &mut Output) {
        if let Some(Keep::Period(period)) = self.config.retention.keep {
            self.history.sample(period, self.history.earlier_uptime + self.now);
        }
        self.history.deletes.expire(self.history.compacted, self.now);
        self.history.sweep(self.now, self.config.timeouts.heartbeat, &mut out.effects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::machine::{Meta, Settings};

    const DELAY: Duration = Duration::from_millis(100);
    const BY_SIZE: Retention = Retention { bytes: Some((250, 1000)), keep: None };

    /// A history whose latest compaction is swept.
    fn history(compacted: Option<u64>, revision: u64) -> History {
        let compacted = compacted.map(Revision);
        History { revision: Revision(revision), compacted, swept: compacted, ..History::default() }
    }

    fn sized(history: History, live_bytes: u64, history_bytes: u64) -> History {
        History { usage: Usage { live_bytes, history_bytes }, ..history }
    }

    fn due(history: &History, retention: Retention) -> Option<u64> {
        history.due(retention, Duration::ZERO).map(|it| it.revision.0)
    }

    fn keeping(keep: Keep) -> Retention {
        Retention { bytes: None, keep: Some(keep) }
    }

    /// The revision of the sweep that starts, and the requests that are answered.
    fn sweep(history: &mut History, now: Duration) -> (Option<u64>, Vec<Ticket>) {
        let mut effects = Vec::new();
        let mut started = None;
        let mut answered = Vec::new();
        history.sweep(now, DELAY, &mut effects);
        for effect in effects {
            match effect {
                Effect::Apply(ApplyWork::Sweep(compacted)) => started = Some(compacted.0),
                Effect::Reply(ticket, Ok(Reply::Done)) => answered.push(ticket),
                other => panic!("{other:?}"),
            }
        }
        (started, answered)
    }

    #[test]
    fn by_default_nothing_is_compacted() {
        assert_eq!(due(&sized(history(None, 1 << 40), 0, 1 << 40), Retention::default()), None);
    }

    #[test]
    fn too_large_a_history_loses_half_of_its_revisions() {
        assert_eq!(due(&sized(history(Some(20), 100), 0, 250), BY_SIZE), None);
        assert_eq!(due(&sized(history(Some(20), 100), 0, 251), BY_SIZE), Some(60));
        assert_eq!(due(&sized(history(None, 100), 0, 251), BY_SIZE), Some(50));
        assert_eq!(due(&sized(history(Some(99), 100), 0, 251), BY_SIZE), Some(100));
        assert_eq!(due(&sized(history(Some(100), 100), 0, 251), BY_SIZE), None, "nothing is left to compact");
    }

    #[test]
    fn history_yields_to_live_keys() {
        assert_eq!(due(&sized(history(Some(20), 100), 800, 100), BY_SIZE), None);
        assert_eq!(due(&sized(history(Some(20), 100), 800, 101), BY_SIZE), Some(60));
        assert_eq!(due(&sized(history(Some(20), 100), 800, 200), BY_SIZE), Some(100), "the quota is reached");
        assert_eq!(due(&sized(history(Some(20), 100), 999, 1), BY_SIZE), Some(100));
    }

    #[test]
    fn a_full_store_keeps_its_history_until_that_grows() {
        let mut full = sized(history(Some(20), 100), 1000, 500);
        full.note_fullness(BY_SIZE);
        for (history_bytes, expected) in [(500, None), (600, None), (601, Some(100))] {
            full = sized(full, 1000, history_bytes);
            full.note_fullness(BY_SIZE);
            assert_eq!(due(&full, BY_SIZE), expected, "{history_bytes}");
        }
    }

    /// A store at revision 100, whose last revision has deleted all keys.
    fn emptied(live_bytes: u64, history_bytes: u64) -> History {
        let mut history = sized(history(Some(20), 100), 0, history_bytes);
        history.deletes.follow(
            Revision(99),
            Usage { live_bytes, history_bytes: 0 },
            Revision(100),
            history.usage,
        );
        history
    }

    fn early(revision: u64) -> Option<Compaction> {
        Some(Compaction { revision: Revision(revision), is_early: true })
    }

    #[test]
    fn a_delete_shortens_the_history_only_near_the_quota() {
        assert_eq!(due(&emptied(800, 900), BY_SIZE), None);
        assert_eq!(emptied(800, 901).due(BY_SIZE, Duration::ZERO), early(60));
        let full = emptied(800, 1000);
        assert_eq!(full.due(BY_SIZE, Duration::ZERO), early(99), "the delete goes last");
        let alone = History { compacted: Some(Revision(99)), swept: Some(Revision(99)), ..full };
        assert_eq!(alone.due(BY_SIZE, Duration::ZERO), early(100));
    }

    #[test]
    fn later_writes_push_a_delete_out() {
        assert_eq!(due(&sized(emptied(400, 400), 0, 650), BY_SIZE), None);
        let usual = Compaction { revision: Revision(60), is_early: false };
        assert_eq!(sized(emptied(400, 400), 0, 651).due(BY_SIZE, Duration::ZERO), Some(usual));
    }

    #[test]
    fn a_limit_on_age_holds_until_the_quota_is_nearly_reached() {
        let promised = Retention { bytes: Some((1000, 1000)), keep: Some(Keep::Revisions(500)) };
        assert_eq!(due(&sized(history(Some(20), 100), 400, 540), promised), None);
        assert_eq!(sized(history(Some(20), 100), 400, 541).due(promised, Duration::ZERO), early(60));
    }

    #[test]
    fn a_member_keeps_the_large_history_that_it_finds_when_it_first_leads() {
        let mut found = sized(history(Some(20), 100), 0, 400);
        found.lead(BY_SIZE);
        assert_eq!(due(&found, BY_SIZE), None);
        let mut grown = sized(found, 0, 651);
        grown.lead(BY_SIZE);
        assert_eq!(due(&grown, BY_SIZE), Some(60));
    }

    #[test]
    fn a_delete_below_the_limit_stays_exempt_after_a_restart() {
        let deletes = Deletes::resume(emptied(240, 240).deleted_bytes(BY_SIZE));
        let mut restarted = History { deletes, ..sized(history(Some(20), 100), 0, 240) };
        restarted.lead(BY_SIZE);
        assert_eq!(
            [490, 491].map(|bytes| due(&sized(restarted.clone(), 0, bytes), BY_SIZE)),
            [None, Some(60)]
        );
    }

    #[test]
    fn a_number_of_revisions_is_kept_with_a_tenth_to_spare() {
        let hundred = keeping(Keep::Revisions(100));
        assert_eq!(due(&history(None, 50), hundred), None);
        assert_eq!(due(&history(Some(20), 130), hundred), None);
        assert_eq!(due(&history(Some(20), 131), hundred), Some(31));
        assert_eq!(due(&history(Some(20), 21), keeping(Keep::Revisions(0))), Some(21));
        assert_eq!(due(&history(Some(20), 131), keeping(Keep::Revisions(u64::MAX))), None);
    }

    #[test]
    fn a_period_is_kept_with_a_tenth_to_spare() {
        let period = Duration::from_secs(100);
        let mut history = history(None, 1);
        // There is one revision per second, until the writes stop.
        for second in 2..=500 {
            let now = Duration::from_secs(second);
            history.revision = Revision(second.min(300));
            history.sample(period, now);
            if let Some(Compaction { revision, .. }) = history.due(keeping(Keep::Period(period)), now) {
                assert!(revision.0 + 100 <= second, "{revision:?} at second {second}");
                history.compacted = Some(revision);
                history.swept = Some(revision);
            }
            let oldest = history.compacted.unwrap_or(Revision::FIRST);
            assert!(oldest.0 + 110 >= second || oldest == history.revision, "{oldest:?} at second {second}");
            assert!(history.samples.len() <= 11);
        }
        assert_eq!(history.compacted, Some(Revision(300)));
    }

    #[test]
    fn the_stricter_limit_wins() {
        let both = |count| Retention { keep: Some(Keep::Revisions(count)), ..BY_SIZE };
        let history = sized(history(Some(20), 100), 0, 251);
        assert_eq!((due(&history, both(10)), due(&history, both(60))), (Some(90), Some(60)));
    }

    /// If compactions by age followed each other without a pause, the size would never be checked.
    #[test]
    fn every_limit_waits_for_the_previous_sweep() {
        let unswept = History { swept: None, ..sized(history(Some(20), 100), 0, 251) };
        assert_eq!((due(&unswept, BY_SIZE), due(&unswept, keeping(Keep::Revisions(10)))), (None, None));
    }

    #[test]
    fn a_sweep_starts_late_and_then_goes_on_step_by_step() {
        let mut history = History { swept: None, ..history(Some(20), 100) };
        assert_eq!((sweep(&mut history, Duration::ZERO).0, history.deadline()), (None, Some(DELAY)));
        assert_eq!(sweep(&mut history, DELAY).0, Some(20));
        assert_eq!((sweep(&mut history, DELAY).0, history.deadline()), (None, None), "one step at a time");
        history.take_swept(false, DELAY);
        assert_eq!(sweep(&mut history, DELAY).0, Some(20));
        history.take_swept(true, DELAY);
        assert_eq!((sweep(&mut history, 9 * DELAY).0, history.deadline()), (None, None));
    }

    #[test]
    fn a_later_first_event_and_a_copy_are_swept_although_the_compacted_revision_stays() {
        let report = |first_event, lists_all_leases| {
            let meta =
                Meta { compacted: Some(Revision(20)), first_event, ..Meta::without_history(Revision(20)) };
            Report {
                is_mirror: false,
                is_counting: false,
                meta,
                settings: Settings::default(),
                revision: Revision(20),
                usage: Usage::default(),
                leases: Vec::new(),
                lists_all_leases,
            }
        };
        for (is_running, is_copy) in [(false, false), (true, false), (false, true), (true, true)] {
            let mut history = History::default();
            history.follow(&report(Revision(20), true), BY_SIZE);
            assert_eq!([Duration::ZERO, DELAY].map(|now| sweep(&mut history, now).0), [None, Some(20)]);
            if !is_running {
                history.take_swept(true, DELAY);
            }
            history.follow(&report(Revision(if is_copy { 20 } else { 21 }), is_copy), BY_SIZE);
            history.take_swept(true, DELAY);
            assert!([DELAY, 2 * DELAY].iter().any(|now| sweep(&mut history, *now).0 == Some(20)));
        }
    }

    #[test]
    fn a_request_waits_for_the_sweep_of_its_own_compaction() {
        let mut history = history(None, 100);
        history.await_sweep(1);
        assert_eq!(sweep(&mut history, Duration::ZERO), (None, vec![1]));
        history.compacted = Some(Revision(20));
        history.await_sweep(2);
        assert_eq!(sweep(&mut history, Duration::ZERO), (None, vec![]));
        history.compacted = Some(Revision(30));
        history.await_sweep(3);
        assert_eq!(sweep(&mut history, DELAY), (Some(20), vec![]));
        history.take_swept(true, DELAY);
        assert_eq!(sweep(&mut history, DELAY), (None, vec![2]));
        assert_eq!(sweep(&mut history, 2 * DELAY), (Some(30), vec![]));
        history.take_swept(true, 2 * DELAY);
        assert_eq!(sweep(&mut history, 2 * DELAY), (None, vec![3]));
    }
}
