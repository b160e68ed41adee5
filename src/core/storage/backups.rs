//! Decides which backups at a target belong to one cluster, in which order they were taken, and which have expired.
//!
//! A name alone cannot say that. Clocks jump, members are replaced, and two clusters may have the same id. So the
//! [`Marker`] of each backup has its number, and the ids of the cluster's data directories.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

/// How far the clock of another member may be ahead. A backup with a later time does not postpone the next one.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// What the name of a scheduled backup says. Names sort by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    /// When the backup began, in whole seconds since 1970.
    pub time: Duration,
    /// It is 0 for a sharded cluster.
    pub revision: u64,
    /// The id of its cluster.
    pub cluster: u64,
    /// The random id of the data directory of the member that took it.
    pub directory: u64,
}

impl Name {
    /// The name of a backup that begins at this time since 1970.
    #[must_use]
    pub fn new(time: Duration, cluster: u64, directory: u64, revision: u64) -> Name {
        Name { time: Duration::from_secs(time.as_secs()), revision, cluster, directory }
    }
}

/// The content of the file that says that a backup has been verified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Marker {
    /// Counts the backups of a cluster from 1. It is 0 if unknown.
    pub number: u64,
    /// The random ids of the members' data directories, and of the former ones whose backups remain.
    pub directories: BTreeSet<u64>,
}

/// A scheduled backup at a target.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Stored {
    /// Its name.
    pub name: Name,
    /// Its size.
    pub length_bytes: u64,
    /// Its marker, once it has been verified.
    pub marker: Option<Marker>,
}

impl Stored {
    /// Whether a member has read it back.
    pub fn is_verified(&self) -> bool {
        self.marker.is_some()
    }

    fn number(&self) -> Option<u64> {
        self.marker.as_ref().map(|marker| marker.number).filter(|number| *number > 0)
    }

    fn directories(&self) -> impl Iterator<Item = u64> {
        self.marker.iter().flat_map(|marker| &marker.directories).copied().chain([self.name.directory])
    }
}

/// The backups of one cluster.
pub struct Series {
    /// The oldest comes first.
    pub backups: Vec<Stored>,
    cluster: u64,
    directories: BTreeSet<u64>,
}

impl Series {
    /// Takes from `all` the backups of the cluster that has had these data directories.
    pub fn take(all: &mut Vec<Stored>, cluster: u64, mut directories: BTreeSet<u64>) -> Series {
        let mut backups = Vec::new();
        // A directory belongs to one cluster only. So a backup that names a known one makes its others known too.
        loop {
            let is_own = |backup: &mut Stored| {
                backup.name.cluster == cluster && backup.directories().any(|id| directories.contains(&id))
            };
            let found = Vec::from_iter(all.extract_if(.., is_own));
            if found.is_empty() {
                break;
            }
            directories.extend(found.iter().flat_map(Stored::directories));
            backups.extend(found);
        }

        let numbered = Vec::from_iter(backups.iter().filter_map(|it| Some((it.name.revision, it.number()?))));
        backups.sort_by_cached_key(|backup| {
            // A backup without a number follows those of earlier revisions.
            let earlier = numbered.iter().filter(|(revision, _)| *revision < backup.name.revision);
            let number = backup.number().or_else(|| earlier.map(|(_, number)| *number).max());
            (number, backup.name.revision, backup.name)
        });
        Series { backups, cluster, directories }
    }

    /// Divides backups among their clusters. Those of release 0.1.2 form one series for each data directory.
    fn divide(mut all: Vec<Stored>) -> Vec<Series> {
        let mut series = Vec::new();
        while let Some(name) = all.first().map(|backup| backup.name) {
            series.push(Series::take(&mut all, name.cluster, [name.directory].into()));
        }
        series
    }

    /// Whether this cluster has begun the backup with this name.
    pub fn owns(&self, name: &Name) -> bool {
        name.cluster == self.cluster && self.directories.contains(&name.directory)
    }

    /// The name for the next backup. A clock that has gone back must not make it replace a good one.
    pub fn unused_name(&self, mut name: Name) -> Name {
        while self.backups.iter().any(|backup| backup.name == name) {
            name.time += Duration::from_secs(1);
        }
        name
    }

    /// Whether a member may remove its own upload whose check has failed, once it has a newer one. The marker may have
    /// arrived although its write failed.
    pub fn is_unchecked(&self, name: &Name) -> bool {
        self.backups.iter().any(|backup| backup.name == *name && !backup.is_verified())
    }

    /// The marker of the next backup, given the directories of the members.
    pub fn next_marker(&self, members: &BTreeSet<u64>) -> Marker {
        let highest = self.backups.iter().filter_map(Stored::number).max().unwrap_or(0);
        let takers = self.backups.iter().map(|backup| backup.name.directory);
        Marker {
            number: highest.saturating_add(1),
            directories: takers.chain(members.iter().copied()).collect(),
        }
    }

    /// The latest verified backup and the time until the next one, unless that is due.
    pub fn pending(&self, now: Duration, interval: Duration) -> Option<(&Stored, Duration)> {
        let latest = self.backups.iter().rfind(|backup| backup.is_verified())?;
        // One of the clocks is wrong, so the age of the backup is unknown.
        if latest.name.time > now + CLOCK_SKEW_MAX {
            return None;
        }
        Some((latest, (latest.name.time + interval).checked_sub(now)?))
    }

    /// The backups that are older than `keep` verified ones. Those after `latest` neither count nor expire.
    pub fn expired(&self, latest: &Name, keep: usize) -> Vec<&Stored> {
        assert!(keep > 0, "the last good backup always stays");
        // If `latest` is gone, another leader has pruned it, or the target loses what it is given.
        let Some(end) = self.backups.iter().position(|it| it.name == *latest) else { return Vec::new() };
        let mut counted = (0..=end).filter(|at| self.backups[*at].is_verified());
        let older = &self.backups[..counted.nth_back(keep - 1).unwrap_or(0)];
        // A new leader may be checking its backup, which has no number until then.
        let may_be_newer =
            |it: &Stored| !it.is_verified() && (it.name.revision, it.name) > (latest.revision, *latest);
        older.iter().filter(|backup| !may_be_newer(backup)).collect()
    }
}

/// Sorts the backups of any clusters by time, but those of each cluster in the order in which they were taken.
pub fn sorted(all: Vec<Stored>) -> Vec<Stored> {
    let mut placed = Vec::new();
    for Series { backups, .. } in Series::divide(all) {
        let by_time = BTreeSet::from_iter(backups.iter().map(|backup| backup.name));
        placed.extend(by_time.into_iter().zip(backups));
    }
    placed.sort_by_key(|(place, _)| *place);
    placed.into_iter().map(|(_, backup)| backup).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: u64 = 1;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// A backup of the first of these directories. Like that of a sharded cluster, it has no revision.
    fn numbered(number: u64, seconds: u64, directories: &[u64]) -> Stored {
        let marker = Marker { number, directories: directories.iter().copied().collect() };
        Stored {
            name: Name::new(at(seconds), CLUSTER, directories[0], 0),
            length_bytes: 0,
            marker: Some(marker),
        }
    }

    /// A backup of release 0.1.2.
    fn plain(seconds: u64, is_verified: bool) -> Stored {
        Stored { marker: is_verified.then(Marker::default), ..numbered(0, seconds, &[7]) }
    }

    fn series(all: &[Stored]) -> Series {
        Series::take(&mut all.iter().rev().cloned().collect(), CLUSTER, [7].into())
    }

    fn wait(all: &[Stored], now: u64) -> Option<u64> {
        series(all).pending(at(now), Duration::from_secs(100)).map(|(_, wait)| wait.as_secs())
    }

    fn expired(all: &[Stored], latest: usize, keep: usize) -> Vec<Stored> {
        series(all).expired(&all[latest].name, keep).into_iter().cloned().collect()
    }

    #[test]
    fn jumps_of_the_clock_change_neither_the_order_nor_the_schedule() {
        let all =
            Vec::from_iter([100, 9000, 5, 300].into_iter().zip(1..).map(|it| numbered(it.1, it.0, &[7])));
        assert_eq!(sorted(all.iter().rev().cloned().collect()), all);
        assert_eq!([0, 290, 350, 401].map(|now| wait(&all, now)), [None, Some(110), Some(50), None]);
        assert_eq!([wait(&all[..2], 150), wait(&all[..3], 150)], [None, None]);
        for keep in 1..=4 {
            assert_eq!(expired(&all, 3, keep), all[..4 - keep]);
        }
        assert_eq!(expired(&all, 0, 1), []);
    }

    #[test]
    fn a_future_backup_of_the_previous_release_expires() {
        let all = [plain(9000, true), numbered(1, 100, &[7])];
        assert_eq!(expired(&all, 1, 1), all[..1]);
    }

    #[test]
    fn an_unverified_backup_neither_postpones_the_next_nor_displaces_good_ones() {
        let all =
            [(50, false), (100, true), (200, false), (300, false), (400, true)].map(|it| plain(it.0, it.1));
        assert_eq!(wait(&all[..4], 310), None);
        assert_eq!([1, 2, 3].map(|keep| expired(&all, 4, keep).len()), [4, 1, 0]);
    }

    #[test]
    fn two_leaders_do_not_remove_each_others_backups() {
        let both = [numbered(1, 100, &[8, 7]), numbered(1, 101, &[7, 8])];
        assert_eq!([0, 1].map(|latest| expired(&both, latest, 1).len()), [0, 1]);
        assert_eq!(expired(&[both[0].clone(), plain(101, false)], 0, 1), []);
        assert!(series(&both[..1]).expired(&both[1].name, 1).is_empty(), "the own backup is gone");
    }

    #[test]
    fn markers_lead_to_the_backups_of_replaced_members_and_to_no_others() {
        let own = [numbered(1, 100, &[1, 2]), numbered(2, 200, &[3, 2]), numbered(3, 300, &[3, 7])];
        let twin = numbered(1, 50, &[4, 5]);
        let recovered = Stored { name: Name::new(at(60), CLUSTER + 1, 7, 0), ..numbered(1, 60, &[7, 4]) };
        let all = [&own[..], &[twin, recovered]].concat();
        assert_eq!(series(&all).backups, own);
        let marker = series(&all).next_marker(&[7, 8].into());
        assert_eq!(marker, Marker { number: 4, directories: [1, 3, 7, 8].into() });
        assert_eq!(Series::divide(all).len(), 3);
    }
}
