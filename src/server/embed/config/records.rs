//! The flags for what a member records for its operator: slow requests, the audit log, traces and backups.

use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::traces::{TraceError, TraceFlags};
use crate::server::api::{Audit, Observers};
use crate::server::node::backups::{Backups, Location, lookalike_warning};
use crate::server::node::durations::parse_duration;

const BACKUP_INTERVAL: Duration = Duration::from_secs(3600);
const BACKUP_KEEP: u16 = 24;

#[derive(clap::Args, Debug, Clone)]
pub(crate) struct RecordFlags {
    /// Log a request that takes longer than this; 0 means the default [default: 300ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    warning_unary_request_duration: Option<Duration>,
    /// Append a JSON line for each request to this file, or write it to stdout or stderr
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
    /// Which requests --audit-log has: changes and security events, or all
    #[arg(long, value_name = "KIND", default_value = "changes", value_parser = ["changes", "all"])]
    audit_requests: String,
    #[command(flatten)]
    traces: TraceFlags,
    /// Save backups to this directory or to s3://BUCKET/PREFIX while this member leads; pass it to all members
    #[arg(long, value_name = "LOCATION")]
    backup_to: Option<Location>,
    /// Time between scheduled backups, from 1s to 365d [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = interval)]
    backup_interval: Option<Duration>,
    /// Number of scheduled backups to keep, from 1 to 65535 [default: 24]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    backup_keep: Option<u16>,
    /// Format of the file that `etcdctl snapshot save` gets; etcd's tools can read and restore only etcd's
    #[arg(long, value_name = "FORMAT", default_value = "dkv", value_parser = ["dkv", "etcd"])]
    snapshot_format: String,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error("--audit-log {}: {source}", path.display())]
    Audit { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Traces(#[from] TraceError),
    #[error("{0} must be outside the data directory")]
    InsideDataDirectory(&'static str),
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |time: &Duration| (1..=365 * 86_400).contains(&time.as_secs());
    parse_duration(text).ok().filter(is_valid).ok_or("expected a duration from 1s to 365d")
}

fn require_outside(flag: &'static str, path: &Path, directory: &Path) -> Result<(), RecordError> {
    let (Ok(path), Ok(directory)) = (path::absolute(path), path::absolute(directory)) else { return Ok(()) };
    // `absolute` does not resolve `..`, so a path with one may begin in the directory and end outside it.
    let may_lead_out = path.iter().any(|part| part == "..");
    if path.starts_with(&directory) && !may_lead_out {
        return Err(RecordError::InsideDataDirectory(flag));
    }
    Ok(())
}

impl RecordFlags {
    /// Opens the audit log of the member with this name and data directory, and starts the export of spans.
    pub(crate) fn observers(&self, name: &str, directory: &Path) -> Result<Arc<Observers>, RecordError> {
        let audit = self.open_audit_log(name, directory)?;
        let slow = self.warning_unary_request_duration.filter(|time| !time.is_zero());
        Ok(Arc::new(Observers::new(slow, audit, self.traces.start()?)))
    }

    fn open_audit_log(&self, name: &str, directory: &Path) -> Result<Option<Audit>, RecordError> {
        let Some(path) = &self.audit_log else { return Ok(None) };
        let is_file = !matches!(path.to_str(), Some("stdout" | "stderr"));
        if is_file {
            require_outside("--audit-log", path, directory)?;
        }
        let audit = Audit::open(path, name, self.audit_requests == "all")
            .map_err(|source| RecordError::Audit { path: path.clone(), source })?;
        Ok(Some(audit))
    }

    pub(crate) fn backups(&self, directory: PathBuf) -> Result<Option<Arc<Backups>>, RecordError> {
        let Some(location) = self.backup_to.clone() else { return Ok(None) };
        if let Location::Directory(path) = &location {
            require_outside("--backup-to", path, &directory)?;
        }
        let interval = self.backup_interval.unwrap_or(BACKUP_INTERVAL);
        let keep = self.backup_keep.unwrap_or(BACKUP_KEEP);
        Ok(Some(Arc::new(Backups::new(location, interval, keep.into(), directory))))
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let of_backups = match &self.backup_to {
            Some(Location::Directory(path)) => lookalike_warning("--backup-to", path),
            _ => None,
        };
        let of_audit_log = self.audit_log.as_ref().and_then(|path| lookalike_warning("--audit-log", path));
        [self.backup_warning(), self.traces.warning(), of_backups, of_audit_log].into_iter().flatten()
    }

    pub(crate) fn sends_etcd_snapshots(&self) -> bool {
        self.snapshot_format == "etcd"
    }

    /// A follower takes no backups, so it would not show this mistake before it leads.
    fn backup_warning(&self) -> Option<String> {
        let Some(location) = &self.backup_to else {
            let has_schedule = self.backup_interval.is_some() || self.backup_keep.is_some();
            let warning =
                "this member takes no backups: --backup-interval and --backup-keep need --backup-to";
            return has_schedule.then(|| warning.to_owned());
        };
        let error = location.open(Arc::default()).err()?;
        Some(format!("scheduled backups will fail: {error}"))
    }
}
