//! Scheduled backups: when one is due, and how it is stored, verified and pruned. Every function here may block, but each
//! wait for the target has a deadline.
//!
//! The files at the target are the only durable state, so a new leader continues the schedule.
//!
//! # Invariants
//!
//! * A name appears at the target only when its backup is complete.
//! * A verified backup is removed only if enough newer ones have been read back and verified. A marker beside each backup
//!   records its check, because the removal of a bad one may fail too.
//! * Only backups of this cluster are removed. A [`Series`] decides which those are.

mod marker;
mod name;
mod s3;
mod target;
mod volume;

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use self::name::since_epoch;
use self::target::Target;
pub(crate) use self::target::{Location, lookalike_warning};
use super::metrics::backups::{BackupHealth, Moment};
use super::storage::disk::Directory;
use super::storage::snapshots::Put;
use crate::core::host::admission::Record;
use crate::core::storage::backups::{Marker, Name};
pub(crate) use crate::core::storage::backups::{Series, Stored};

/// How often a wait for the target checks whether the member is stopping.
const STOP_POLL: Duration = Duration::from_millis(100);

/// The check of a backup gets this time, and more for its length.
const CHECK_TIME_MIN: Duration = Duration::from_secs(900);
const CHECK_BYTES_PER_SECOND_MIN: u64 = 64 << 10;

/// The settings of one member's scheduled backups.
pub(crate) struct Backups {
    pub(crate) location: Location,
    pub(crate) health: Arc<BackupHealth>,
    keep: usize,
    data_directory: PathBuf,
    is_stopping: Arc<AtomicBool>,
}

impl Backups {
    pub(crate) fn new(
        location: Location,
        interval: Duration,
        keep: usize,
        data_directory: PathBuf,
    ) -> Backups {
        let health = Arc::new(BackupHealth::new(interval));
        Backups { location, health, keep, data_directory, is_stopping: Arc::default() }
    }

    /// Makes a backup in progress fail soon.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    fn open(&self) -> io::Result<Target> {
        self.location.open(Arc::clone(&self.is_stopping))
    }

    fn record(&self) -> io::Result<Record> {
        let record = Record::read(&Directory::look_at(&self.data_directory)?)?;
        record.ok_or_else(|| io::Error::other("the data directory has no member file"))
    }
}

/// A complete backup that has not passed its check yet.
#[derive(Clone)]
struct Upload {
    name: Name,
    began: Moment,
    length_bytes: u64,
    checksum: target::Checksum,
    marker: Marker,
}

/// Takes the backups of one member, and remembers what it has learned between its attempts.
pub(crate) struct Keeper {
    backups: Arc<Backups>,
    /// The previous listing, whose markers need not be read again.
    listed: Vec<Stored>,
    /// The latest backup that this member has verified.
    verified: Option<Name>,
    unchecked: Option<Upload>,
}

impl Keeper {
    pub(crate) fn new(backups: Arc<Backups>) -> Keeper {
        Keeper { backups, listed: Vec::new(), verified: None, unchecked: None }
    }

    /// Notes the data directories of the members. Returns whether one is new.
    pub(crate) fn follow_members(&mut self) -> io::Result<bool> {
        let Record { start, others, .. } = self.backups.record()?;
        // Id 0 stands for the initial store, which two clusters may share.
        let peers = others.iter().filter(|(id, _)| id.0 != 0).map(|(_, peer)| peer);
        Ok(self.backups.health.add_directories(peers.chain([&start]).map(|member| member.directory)))
    }

    /// Learns the age of the latest backup that any member has verified. It reads only the markers, and changes nothing.
    pub(crate) fn look_up_latest(&mut self) -> io::Result<()> {
        let series = self.series(&self.backups.open()?)?;
        if let Some(latest) = series.backups.iter().rfind(|backup| backup.is_verified()) {
            self.backups.health.set_last_good(Moment::of(latest.name.began()));
        }
        Ok(())
    }

    /// How long to wait for the next backup. The latest one counts only once this member has verified it.
    pub(crate) fn time_until_due(&mut self) -> io::Result<Duration> {
        let target = self.backups.open()?;
        // The target may have failed only during the check, and a second check costs less than a second upload.
        if let Some(upload) = self.unchecked.clone()
            && let Err(error) = self.finish(&target, &upload)
        {
            tracing::warn!("{}: {error}", self.backups.location.join(&upload.name));
        }

        let series = self.series(&target)?;
        let health = &self.backups.health;
        let Some((latest, wait)) = series.pending(since_epoch(SystemTime::now()), health.interval) else {
            return Ok(Duration::ZERO);
        };
        let name = latest.name;
        if self.verified != Some(name) {
            // Only the target knows the length of this backup. After one interval, a new one is due anyway.
            if let Err(error) = target.verify(&name.to_string(), None, health.interval.max(CHECK_TIME_MIN)) {
                let place = self.backups.location.join(&name);
                health.set_failure(Some(format!("cannot verify the backup {place}: {error}")));
                if error.kind() == ErrorKind::InvalidData {
                    drop(target.remove(&name.marker()));
                }
                return Ok(Duration::ZERO);
            }
            self.verified = Some(name);
            health.set_last_good(Moment::of(name.began()));
        }

        // All members may be replaced before the next backup. The new ones find this one by their directories.
        let mut marker = latest.marker.clone().expect("only a verified backup postpones the next");
        let directories = health.directories();
        if !marker.directories.is_superset(&directories) {
            marker.directories.extend(directories);
            self.mark(&target, &name, &marker)?;
        }
        self.prune(&target, &name);
        Ok(wait)
    }

    /// Stores what `write` produces, verifies it, and prunes older backups. The store has about `size_bytes`.
    pub(crate) fn take(
        &mut self,
        revision: u64,
        size_bytes: u64,
        write: impl FnOnce(Put<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let target = self.backups.open()?;
        let Record { identity, start, .. } = self.backups.record()?;
        let series = self.series(&target)?;
        let now = since_epoch(SystemTime::now());
        let name = series.unused_name(Name::new(now, identity.cluster, start.directory, revision));
        let began = Moment::of(name.began());
        // The number is chosen now, so that the slow backup of a deposed leader does not pass newer ones.
        let marker = series.next_marker(&self.backups.health.directories());

        target.remove_unfinished(|name| series.owns(name))?;
        let Backups { data_directory, is_stopping, .. } = &*self.backups;
        let mut checksum = target::Checksum::default();
        let length_bytes = target.put(&name.to_string(), size_bytes, data_directory, |put| {
            write(&mut |chunk| {
                keep_end(&mut checksum, chunk);
                if is_stopping.load(Ordering::Relaxed) { Err(stopping()) } else { put(chunk) }
            })
        })?;

        let upload = Upload { name, began, length_bytes, checksum, marker };
        // A target that never allows the check must not fill up.
        if let Some(previous) = self.unchecked.replace(upload.clone())
            && series.is_unchecked(&previous.name)
        {
            // If this fails, the upload expires like any other.
            drop(target.remove(&previous.name.to_string()));
        }
        self.finish(&target, &upload)?;
        self.prune(&target, &name);
        Ok(())
    }

    /// Checks and marks an upload.
    fn finish(&mut self, target: &Target, upload: &Upload) -> io::Result<()> {
        let Upload { name, began, length_bytes, checksum, marker } = upload;
        let time_max = CHECK_TIME_MIN + Duration::from_secs(length_bytes / CHECK_BYTES_PER_SECOND_MIN);
        if let Err(error) = target.verify(&name.to_string(), Some(*checksum), time_max) {
            // After any other error the target may still have an intact backup, so that stays for another check.
            if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound) {
                self.unchecked = None;
                drop(target.remove(&name.to_string()));
            }
            return Err(io::Error::other(format!("cannot verify what was stored: {error}")));
        }
        self.mark(target, name, marker)?;
        self.unchecked = None;
        self.verified = Some(*name);
        self.backups.health.set_last_good(*began);
        tracing::info!(
            "saved and verified the backup {} ({length_bytes} bytes)",
            self.backups.location.join(name)
        );
        Ok(())
    }

    fn mark(&self, target: &Target, name: &Name, marker: &Marker) -> io::Result<()> {
        target.put(&name.marker(), 0, &self.backups.data_directory, |put| put(&marker.to_bytes())).map(drop)
    }

    /// Removes the expired backups. A failure is reported, but does not call for another backup.
    fn prune(&mut self, target: &Target, latest: &Name) {
        let failure = match self.remove_expired(target, latest) {
            Ok(()) => None,
            Err(error) => Some(format!("cannot remove old backups from {}: {error}", self.backups.location)),
        };
        self.backups.health.set_failure(failure);
    }

    fn remove_expired(&mut self, target: &Target, latest: &Name) -> io::Result<()> {
        let series = self.series(target)?;
        // The list decides which backups expire. One that lacks a backup which is known to exist cannot be trusted.
        if !series.backups.iter().any(|backup| backup.name == *latest) {
            return Err(io::Error::other("its list lacks the latest backup"));
        }
        let mut outcome = Ok(());
        for old in series.expired(latest, self.backups.keep) {
            match remove_backup(target, old) {
                Ok(()) => {}
                // One protected backup must not keep all later ones.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => outcome = Err(error),
                Err(error) => return Err(error),
            }
        }
        outcome
    }

    /// Lists the backups of this cluster.
    fn series(&mut self, target: &Target) -> io::Result<Series> {
        let Record { identity, .. } = self.backups.record()?;
        self.listed = target.list(Some(identity.cluster), &self.listed)?;
        Ok(Series::take(&mut self.listed.clone(), identity.cluster, self.backups.health.directories()))
    }
}

/// Keeps the last bytes of a sequence of chunks in `end`.
fn keep_end(end: &mut [u8], chunk: &[u8]) {
    let count = chunk.len().min(end.len());
    end.rotate_left(count);
    let start = end.len() - count;
    end[start..].copy_from_slice(&chunk[chunk.len() - count..]);
}

fn remove_backup(target: &Target, backup: &Stored) -> io::Result<()> {
    // A marker is found only through its backup. One that outlived the backup would stay for ever, so it goes first.
    if backup.is_verified() {
        target.remove(&backup.name.marker())?;
    }
    target.remove(&backup.name.to_string())
}

fn stopping() -> io::Error {
    io::Error::other("the member is stopping")
}
