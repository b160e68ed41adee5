//! Scheduled backups: when one is due, and how it is stored, verified and pruned. Every function here may block.
//!
//! The names at the target are the only state, so a new leader continues the schedule.
//!
//! # Invariants
//!
//! * A name appears at the target only when its backup is complete.
//! * A backup is removed only if enough newer ones have been read back and verified, or if it fails that check itself.
//!   A marker beside each backup records its check, because the removal of a bad one may fail too.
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
pub(crate) use self::target::{Location, Stored, Target};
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
        Backups {
            location,
            interval,
            keep,
            data_directory,
            is_stopping: Default::default(),
            last_good: Default::default(),
            failure: Default::default(),
            failures: Default::default(),
        }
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
                if error.kind() == io::ErrorKind::InvalidData {
                    drop(target.remove(&latest.marker()));
                }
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
        target.put(&name.marker(), &self.data_directory, |put| put(b"verified\n"))?;
        *self.last_good.lock().expect("no holder panics") = Some(name.time);
        tracing::info!("saved and verified the backup {} ({length_bytes} bytes)", self.location.join(&name));
        let pruned = own(&target, &record).and_then(|all| {
            expired(&all, &name, self.keep).iter().try_for_each(|old| {
                if old.is_verified {
                    target.remove(&old.name.marker())?;
                }
                target.remove(&old.name.to_string())
            })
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
fn own(target: &Target, record: &Record) -> io::Result<Vec<Stored>> {
    Ok(target.list()?.into_iter().filter(|backup| backup.name.is_of(record)).collect())
}

/// The latest verified backup and the time until the next one, unless that is due.
fn pending(all: &[Stored], now: SystemTime, interval: Duration) -> Option<(Name, Duration)> {
    let latest = all.iter().rfind(|it| it.is_verified && it.name.time <= now + CLOCK_SKEW_MAX)?.name;
    Some((latest, (latest.time + interval).duration_since(now).ok()?))
}

/// The backups that are older than `keep` verified ones. Those after the `latest` neither count nor expire.
fn expired<'a>(all: &'a [Stored], latest: &Name, keep: usize) -> &'a [Stored] {
    let mut counted = (0..all.len()).filter(|at| all[*at].is_verified && all[*at].name <= *latest);
    &all[..counted.nth_back(keep - 1).unwrap_or(0)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn stored(seconds: u64, is_verified: bool) -> Stored {
        Stored { name: Name::new(at(seconds), 1, 2, 3), length_bytes: 0, is_verified }
    }

    fn wait(all: &[Stored], now: u64) -> Option<u64> {
        pending(all, at(now), Duration::from_secs(100)).map(|(_, wait)| wait.as_secs())
    }

    #[test]
    fn a_backup_from_a_wrong_clock_neither_stops_the_schedule_nor_displaces_good_ones() {
        let all = [100, 200, 300, 9000].map(|seconds| stored(seconds, true));
        assert_eq!([0, 290, 350, 401].map(|now| wait(&all, now)), [None, Some(110), Some(50), None]);
        assert_eq!([1, 2, 3, 4].map(|keep| expired(&all, &all[2].name, keep).len()), [2, 1, 0, 0]);
        assert_eq!(expired(&all, &all[0].name, 1).len(), 0);
    }

    #[test]
    fn an_unverified_backup_neither_postpones_the_next_nor_displaces_good_ones() {
        let all =
            [(50, false), (100, true), (200, false), (300, false), (400, true)].map(|it| stored(it.0, it.1));
        assert_eq!(wait(&all[..4], 310), None);
        assert_eq!([1, 2, 3].map(|keep| expired(&all, &all[4].name, keep).len()), [4, 1, 0]);
    }
}
