//! The flags for the feature level, automatic compaction and watches.

use std::time::Duration;

use crate::server::node::durations::parse_duration;
use crate::server::node::server::{Extras, Keep};

/// The shortest interval between progress notifications, as in etcd.
pub(crate) const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

#[derive(clap::Args, Debug, Clone)]
pub(crate) struct HistoryFlags {
    /// Keep the cluster from rising above this feature level; 1 keeps a rollback to 0.1.0 possible, without
    /// history, watches and leases, 2 one to 0.1.1, and 3 one to 0.1.2 [default: the latest level]
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u8).range(1..))]
    max_level: Option<u8>,
    /// Compact the history when it takes too much of the quota or the memory (size), or never for its size (off)
    #[arg(long, value_name = "POLICY", default_value = "size", value_parser = ["size", "off"])]
    auto_compaction: String,
    /// Whether --auto-compaction-retention is a time (periodic) or a number of revisions (revision)
    #[arg(long, value_name = "MODE", default_value = "periodic", value_parser = ["periodic", "revision"])]
    auto_compaction_mode: String,
    /// Compact the history that is older than this: a duration such as 30m, or a number of hours or revisions;
    /// 0 means no limit
    #[arg(long, value_name = "RETENTION", default_value = "0", value_parser = retention)]
    auto_compaction_retention: Retention,
    /// Time between progress notifications to an idle watcher that asked for them; at least 100ms [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = progress_interval)]
    watch_progress_notify_interval: Option<Duration>,
    /// The name of --watch-progress-notify-interval before etcd 3.6
    #[arg(long, value_name = "DURATION", value_parser = progress_interval)]
    experimental_watch_progress_notify_interval: Option<Duration>,
}

/// A value of `--auto-compaction-retention`. The mode gives a bare number its unit.
#[derive(Clone, Copy, Debug)]
enum Retention {
    Number(u64),
    Time(Duration),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "--auto-compaction-retention is {}, but --auto-compaction-mode revision needs a number of revisions",
    humantime::format_duration(*.0)
)]
pub(crate) struct RetentionIsTime(Duration);

fn retention(text: &str) -> Result<Retention, &'static str> {
    let number = text.parse().map(Retention::Number);
    number
        .or_else(|_| parse_duration(text).map(Retention::Time))
        .map_err(|_| "expected a duration such as 30m or 1h30m, or a whole number of hours or revisions")
}

fn progress_interval(text: &str) -> Result<Duration, &'static str> {
    let interval = parse_duration(text).ok();
    interval
        .filter(|interval| interval.is_zero() || *interval >= PROGRESS_INTERVAL_MIN)
        .ok_or("expected a duration of at least 100ms, such as 5s")
}

impl HistoryFlags {
    /// The settings for the server.
    pub(crate) fn extras(&self) -> Result<Extras, RetentionIsTime> {
        let extras = Extras::default().max_level(self.max_level.unwrap_or(u8::MAX));
        Ok(extras.compact_by_size(self.auto_compaction == "size").keep(self.keep()?))
    }

    /// The interval between progress notifications, unless it is the default. As in etcd, 0 asks for the default.
    pub(crate) fn progress_interval(&self) -> Option<Duration> {
        let intervals =
            [self.watch_progress_notify_interval, self.experimental_watch_progress_notify_interval];
        intervals.into_iter().flatten().find(|interval| !interval.is_zero())
    }

    fn keep(&self) -> Result<Option<Keep>, RetentionIsTime> {
        let counts_revisions = self.auto_compaction_mode == "revision";
        Ok(Some(match self.auto_compaction_retention {
            Retention::Number(0) | Retention::Time(Duration::ZERO) => return Ok(None),
            Retention::Number(count) if counts_revisions => Keep::Revisions(count),
            Retention::Number(hours) => Keep::Period(Duration::from_secs(hours.saturating_mul(3600))),
            Retention::Time(time) if counts_revisions => return Err(RetentionIsTime(time)),
            Retention::Time(time) => Keep::Period(time),
        }))
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    fn flags(line: &str) -> Result<HistoryFlags, clap::Error> {
        let command = HistoryFlags::augment_args(clap::Command::new("dkv").no_binary_name(true));
        HistoryFlags::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)
    }

    #[test]
    fn the_retention_has_the_syntax_of_etcd() {
        let keep = |mode, retention| {
            let line = format!("--auto-compaction-mode={mode} --auto-compaction-retention={retention}");
            flags(&line).ok().map(|flags| flags.keep())
        };
        let minutes = |count: u64| Some(Ok(Some(Keep::Period(Duration::from_secs(60 * count)))));
        assert_eq!(keep("periodic", "2"), minutes(120));
        assert_eq!(keep("periodic", "5m"), minutes(5));
        assert_eq!(keep("periodic", "1h30m"), minutes(90));
        assert_eq!(keep("periodic", "1.5h"), minutes(90));
        assert_eq!(keep("revision", "1000"), Some(Ok(Some(Keep::Revisions(1000)))));
        assert_eq!(keep("revision", "1s"), Some(Err(RetentionIsTime(Duration::from_secs(1)))));
        for mode in ["periodic", "revision"] {
            assert_eq!([keep(mode, "0"), keep(mode, "0s")], [Some(Ok(None)), Some(Ok(None))]);
            assert_eq!([keep(mode, "-1"), keep(mode, "1.5"), keep(mode, "soon")], [None, None, None]);
        }
    }

    #[test]
    fn the_progress_interval_has_two_names_and_a_minimum() {
        let millis =
            |line| flags(line).ok().map(|flags| flags.progress_interval().map(|time| time.as_millis()));
        assert_eq!(millis("--watch-progress-notify-interval=100ms"), Some(Some(100)));
        assert_eq!(millis("--experimental-watch-progress-notify-interval=5s"), Some(Some(5000)));
        assert_eq!(millis("--watch-progress-notify-interval=0s"), Some(None));
        assert_eq!(millis("--watch-progress-notify-interval=99ms"), None);
    }
}
