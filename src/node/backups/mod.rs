//! Scheduled backups: when one is due, and how it is stored, verified and pruned. Every function here may block.
//!
//! The names at the target are the only state, so a new leader continues the schedule.
//!
//! # Invariants
//!
//! * A name appears at the target only when its backup is complete.
//! * A backup is removed only after a newer one has been read back and verified, or if it fails that check itself.
//! * Only backups of this cluster are removed. Two clusters may have the same id, so the name must also have the id of a
//!   data directory that this member has met.

mod credentials;
mod name;
mod s3;
mod target;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

pub(crate) use self::name::Name;
pub(crate) use self::target::{Location, Target};
use super::instruments::Counter;
use super::storage::disk::Directory;
use super::storage::snapshots::Put;
use crate::host::admission::Record;

/// How far the clock of another member may be ahead. A backup with a later time does not postpone the next one.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// The scheduled backups of one member.
pub(crate) struct Backups {
    pub(crate) location: Location,
    pub(crate) interval: Duration,
    keep: usize,
    data_directory: PathBuf,
    is_stopping: Arc<AtomicBool>,
    /// The time of the latest backup that this member has verified.
    last_good: Mutex<Option<SystemTime>>,
    /// Why the latest attempt failed.
    failure: Mutex<Option<String>>,
    pub(crate) failures: Counter,
}

impl Backups {
    pub(crate) fn new(
        location: Location,
        interval: Duration,
        keep: usize,
        data_directory: PathBuf,
    ) -> Backups {
        let (is_stopping, last_good, failure, failures) = Default::default();
        Backups { location, interval, keep, data_directory, is_stopping, last_good, failure, failures }
    }

    pub(crate) fn last_good(&self) -> Option<SystemTime> {
        *self.last_good.lock().expect("no holder panics")
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().expect("no holder panics").clone()
    }

    /// Logs and counts a failure, or forgets the last one.
    pub(crate) fn set_failure(&self, failure: Option<String>) {
        if let Some(failure) = &failure {
            tracing::warn!("{failure}");
            self.failures.add(1);
        }
        *self.failure.lock().expect("no holder panics") = failure;
    }

    /// Makes a backup in progress fail soon.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// How long to wait for the next backup. The latest one counts only once this member has verified it.
    pub(crate) fn time_until_due(&self) -> io::Result<Duration> {
        let (target, record) = self.open()?;
        let Some((latest, wait)) = pending(&own(&target, &record)?, SystemTime::now(), self.interval) else {
            return Ok(Duration::ZERO);
        };
        if self.last_good() != Some(latest.time) {
            if let Err(error) = target.verify(&latest.to_string()) {
                tracing::warn!("cannot verify the backup {}: {error}", self.location.join(&latest));
                return Ok(Duration::ZERO);
            }
            *self.last_good.lock().expect("no holder panics") = Some(latest.time);
        }
        Ok(wait)
    }

    /// Stores what `write` produces, verifies it, and prunes older backups.
    pub(crate) fn take(
        &self,
        revision: u64,
        write: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let (target, record) = self.open()?;
        let name = Name::new(SystemTime::now(), record.identity.cluster, record.start.directory, revision);
        let file = name.to_string();
        target.remove_unfinished(|name| name.is_of(&record))?;
        let length_bytes = target.put(&file, &self.data_directory, |put| {
            write(&mut |chunk| {
                if self.is_stopping.load(Ordering::Relaxed) { Err(stopping()) } else { put(chunk) }
            })
        })?;
        if let Err(error) = target.verify(&file) {
            drop(target.remove(&file));
            return Err(io::Error::other(format!("cannot verify what was stored: {error}")));
        }
        *self.last_good.lock().expect("no holder panics") = Some(name.time);
        tracing::info!("saved and verified the backup {} ({length_bytes} bytes)", self.location.join(&name));
        let pruned = own(&target, &record).and_then(|all| {
            expired(&all, &name, self.keep).iter().try_for_each(|old| target.remove(&old.to_string()))
        });
        let failed = |error| format!("cannot remove old backups from {}: {error}", self.location);
        self.set_failure(pruned.err().map(failed));
        Ok(())
    }

    /// The credentials and the peers may change, so each attempt reads them again.
    fn open(&self) -> io::Result<(Target, Record)> {
        let record = Record::read(&Directory::look_at(&self.data_directory)?)?;
        let record = record.ok_or_else(|| io::Error::other("the data directory has no member file"))?;
        Ok((self.location.open(Arc::clone(&self.is_stopping))?, record))
    }
}

fn stopping() -> io::Error {
    io::Error::other("the member is stopping")
}

/// The backups of this cluster, the oldest first.
fn own(target: &Target, record: &Record) -> io::Result<Vec<Name>> {
    Ok(target.list()?.into_iter().map(|(name, _)| name).filter(|name| name.is_of(record)).collect())
}

/// The latest backup and the time until the next one, unless that is due.
fn pending(all: &[Name], now: SystemTime, interval: Duration) -> Option<(Name, Duration)> {
    let latest = all.iter().rfind(|name| name.time <= now + CLOCK_SKEW_MAX)?;
    Some((*latest, (latest.time + interval).duration_since(now).ok()?))
}

/// The backups to remove once `verified` is stored. Later ones neither count nor expire.
fn expired<'a>(all: &'a [Name], verified: &Name, keep: usize) -> &'a [Name] {
    &all[..all.partition_point(|name| name < verified).saturating_sub(keep - 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn a_backup_from_a_wrong_clock_neither_stops_the_schedule_nor_displaces_good_ones() {
        let all = [100, 200, 300, 9000].map(|seconds| Name::new(at(seconds), 1, 2, 3));
        let wait = |now| pending(&all, at(now), Duration::from_secs(100)).map(|(_, wait)| wait.as_secs());
        assert_eq!([wait(0), wait(290), wait(350), wait(401)], [None, Some(110), Some(50), None]);
        assert_eq!(expired(&all, &all[2], 1), &all[..2]);
        assert_eq!(expired(&all, &all[2], 2), &all[..1]);
        assert_eq!(expired(&all, &all[2], 3), []);
        assert_eq!(expired(&all, &all[0], 1), []);
    }
}
