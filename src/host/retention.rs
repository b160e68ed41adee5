//! Decides when history is compacted automatically, and when its rows are swept.
//!
//! The leader proposes a `Compact` for whichever limit of its [`Retention`] is exceeded. Every member then sweeps the
//! obsolete rows in small steps between its entries. The sweep starts one heartbeat interval late, so that synced watchers
//! get the last events first.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use super::{ApplyWork, Effect, Host, Output, Reply, Rules, Ticket};
use crate::kv::Revision;
use crate::machine::{Command, Report, Usage};
use crate::replica;

/// How much history a leader keeps. By default it keeps everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Retention {
    /// The limits on memory: for the history, and for the whole store.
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
    usage: Usage,
    /// The revision at earlier times, oldest first.
    samples: VecDeque<(Duration, Revision)>,
    /// The compacted revision whose sweep is complete.
    swept: Option<Revision>,
    sweep: Option<Sweep>,
    /// The requests that wait for the sweep, each with its compacted revision.
    waiting: Vec<(Ticket, Option<Revision>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Sweep {
    Due(Revision, Duration),
    Running(Revision),
}

impl History {
    pub(super) fn follow(&mut self, report: &Report) {
        (self.revision, self.compacted, self.usage) = (report.revision, report.meta.compacted, report.usage);
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        if let Some(Sweep::Due(_, at)) = self.sweep { Some(at) } else { None }
    }

    pub(super) fn await_sweep(&mut self, ticket: Ticket) {
        self.waiting.push((ticket, self.compacted));
    }

    pub(super) fn take_swept(&mut self, is_complete: bool, now: Duration) {
        if let Some(Sweep::Running(compacted)) = self.sweep {
            self.sweep = (!is_complete).then_some(Sweep::Due(compacted, now));
            self.swept = if is_complete { Some(compacted) } else { self.swept };
        }
    }

    /// The revision to compact at if the history takes too much memory. Each round halves the number of revisions.
    fn over_size(&self, (history_bytes_max, quota_bytes): (u64, u64)) -> Option<Revision> {
        let Usage { live_bytes, history_bytes, .. } = self.usage;
        // The usage is too high until the previous compaction is swept.
        if self.swept != self.compacted
            || history_bytes <= history_bytes_max.min(quota_bytes.saturating_sub(live_bytes) / 2)
        {
            return None;
        }
        let half = (self.revision.0 - self.compacted.unwrap_or(Revision(0)).0) / 2;
        Some(Revision(self.revision.0 - if self.usage.total_bytes() >= quota_bytes { 0 } else { half }))
    }

    fn over_age(&self, keep: Keep, now: Duration) -> Option<Revision> {
        match keep {
            Keep::Period(period) => {
                self.samples.front().filter(|(at, _)| now - *at >= period).map(|(_, revision)| *revision)
            }
            Keep::Revisions(count) => {
                let oldest = self.revision.0.checked_sub(count)?;
                (oldest > self.compacted.unwrap_or(Revision::FIRST).0.saturating_add(count / 10))
                    .then_some(Revision(oldest))
            }
        }
    }

    /// Samples the revision ten times per period, and keeps one sample that is older than the period.
    fn sample(&mut self, period: Duration, now: Duration) {
        if self
            .samples
            .back()
            .is_none_or(|(at, revision)| now - *at >= period / 10 && *revision < self.revision)
        {
            self.samples.push_back((now, self.revision));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now - *at >= period) {
            self.samples.pop_front();
        }
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    pub(super) fn due_compaction(&self) -> Option<Command> {
        let (Retention { bytes, keep }, history) = (self.config.retention, &self.history);
        let by_size = bytes.and_then(|limits| history.over_size(limits));
        let revision = by_size.max(keep.and_then(|keep| history.over_age(keep, self.now)));
        revision
            .filter(|revision| *revision > history.compacted.unwrap_or(Revision::FIRST))
            .map(Command::Compact)
    }

    pub(super) fn advance_sweep(&mut self, out: &mut Output) {
        let (history, now) = (&mut self.history, self.now);
        if let Some(Keep::Period(period)) = self.config.retention.keep {
            history.sample(period, now);
        }
        match history.sweep {
            None if history.swept != history.compacted => {
                history.sweep = history
                    .compacted
                    .map(|compacted| Sweep::Due(compacted, now + self.config.timeouts.heartbeat));
            }
            Some(Sweep::Due(compacted, at)) if at <= now => {
                history.sweep = Some(Sweep::Running(compacted));
                out.effects.push(Effect::Apply(ApplyWork::Sweep(compacted)));
            }
            None | Some(_) => {}
        }
        let done = history.waiting.extract_if(.., |(_, compacted)| *compacted <= history.swept);
        out.effects.extend(done.map(|(ticket, _)| Effect::Reply(ticket, Ok(Reply::Done))));
    }
}
