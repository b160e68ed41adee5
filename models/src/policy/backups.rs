//! Two leaders take backups at once, with clocks that jump, beside the backups of other clusters. Either may crash, and
//! the members are replaced.

use std::collections::BTreeSet;
use std::time::Duration;

use dkv::policy::backups::{Marker, Name, Series, Stored, sorted};

use super::choices::{Checked, Choices, Counted, explore};

const CLUSTER: u64 = 1;
const BACKUPS_MAX: u64 = 4;
const INTERVAL: u64 = 100;
const CLOCKS: [u64; 2] = [1000, 9000];

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Backup {
    name: Name,
    marker: Marker,
    is_verified: bool,
    /// Counts the backups in the order in which they began.
    serial: u64,
    /// The serials of those that were verified when it began.
    follows: BTreeSet<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    keep: usize,
    is_sharded: bool,
    target: Vec<Backup>,
    /// The data directory of each member, and the backup that it has yet to verify or to prune for.
    directories: [u64; 2],
    working: [Option<Name>; 2],
    begun: u64,
}

/// The backups of another cluster with the same id, and of one that was recovered from the first member's directory.
fn foreign() -> [Stored; 2] {
    [(CLUSTER, 90), (CLUSTER + 1, 1)].map(|(cluster, directory)| Stored {
        name: Name::new(Duration::ZERO, cluster, directory, 0),
        length_bytes: 0,
        marker: Some(Marker { number: 1, directories: [directory, 90].into() }),
    })
}

impl State {
    fn listing(&self) -> Vec<Stored> {
        let own = self.target.iter().map(|backup| Stored {
            name: backup.name,
            length_bytes: 0,
            marker: backup.is_verified.then(|| backup.marker.clone()),
        });
        let mut all = Vec::from_iter(own.chain(foreign()));
        all.sort_by_key(|stored| stored.name);
        all
    }

    fn series(&self) -> Series {
        Series::take(&mut self.listing(), CLUSTER, self.directories.into())
    }

    fn verified(&self) -> impl Iterator<Item = &Backup> {
        self.target.iter().filter(|backup| backup.is_verified)
    }

    /// The verified backup that follows all others, if there is one.
    fn latest(&self) -> Option<&Backup> {
        self.verified()
            .find(|it| self.verified().all(|other| other == *it || it.follows.contains(&other.serial)))
    }

    fn upload(&mut self, member: usize, seconds: u64) -> Checked {
        self.begun += 1;
        let series = self.series();
        let revision = if self.is_sharded { 0 } else { self.begun };
        let name = series.unused_name(Name::new(
            Duration::from_secs(seconds),
            CLUSTER,
            self.directories[member],
            revision,
        ));
        ensure!(self.target.iter().all(|backup| backup.name != name), "a backup replaces another");
        self.working[member] = Some(name);
        let marker = series.next_marker(&self.directories.into());
        let follows = self.verified().map(|backup| backup.serial).collect();
        self.target.push(Backup { name, marker, is_verified: false, serial: self.begun, follows });
        Ok(())
    }

    fn prune(&mut self, name: Name) -> Checked {
        let own = self.target.iter().find(|backup| backup.name == name).cloned();
        let is_latest = own.is_some() && own.as_ref() == self.latest();
        let expired =
            Vec::from_iter(self.series().expired(&name, self.keep).iter().map(|stored| stored.name));
        let removed = Vec::from_iter(self.target.extract_if(.., |backup| expired.contains(&backup.name)));
        ensure!(removed.len() == expired.len(), "a backup of another cluster is removed");
        for backup in removed {
            let newer = self.verified().filter(|it| !backup.follows.contains(&it.serial)).count();
            ensure!(
                !backup.is_verified || newer >= self.keep,
                "{backup:?} is removed for {newer} newer ones"
            );
            // Without revisions only the clocks show which upload is newer.
            let is_newer = own
                .as_ref()
                .is_none_or(|own| backup.serial > own.serial && (!self.is_sharded || backup.name > own.name));
            ensure!(backup.is_verified || !is_newer, "the upload of a later leader is removed");
        }
        let count = self.verified().count();
        ensure!(!is_latest || count <= self.keep, "{count} backups stay");
        Ok(())
    }

    fn step(&mut self, choices: &mut Choices) -> Checked {
        let member = choices.pick("member", &[0, 1]);
        let Some(name) = self.working[member] else {
            // A member is replaced only while the latest marker names the other one, which the server sees to.
            let is_linked =
                self.latest().is_some_and(|it| it.marker.directories.contains(&self.directories[1 - member]));
            if is_linked
                && self.working == [None; 2]
                && self.directories[member] < 3
                && choices.flip("is replaced")
            {
                self.directories[member] += 2;
            } else if self.begun < BACKUPS_MAX {
                self.upload(member, choices.pick("uploads at", &CLOCKS))?;
            }
            return Ok(());
        };
        self.working[member] = None;
        if choices.flip("crashes") {
            return Ok(());
        }
        match self.target.iter_mut().find(|backup| backup.name == name && !backup.is_verified) {
            Some(backup) => backup.is_verified = true,
            None => return self.prune(name),
        }
        self.working[member] = Some(name);
        Ok(())
    }

    fn check(&self) -> Checked {
        let series = self.series();
        ensure!(
            foreign().iter().all(|stored| !series.owns(&stored.name)),
            "another cluster's upload may be removed"
        );
        for backup in self.target.iter().filter(|it| it.is_verified || self.working.contains(&Some(it.name)))
        {
            ensure!(series.owns(&backup.name), "{backup:?} is orphaned");
            ensure!(series.is_unchecked(&backup.name) != backup.is_verified, "{backup:?} is misjudged");
        }
        let pending = |now| series.pending(Duration::from_secs(now), Duration::from_secs(INTERVAL));
        ensure!(
            self.verified().count() > 0 || pending(CLOCKS[0]).is_none(),
            "an unverified backup postpones the next"
        );
        let Some(latest) = self.latest() else { return Ok(()) };

        let began = latest.name.time.as_secs();
        let waits = [began - 61, began - 60, began + 10, began + INTERVAL + 1]
            .map(|now| pending(now).map(|(_, wait)| wait.as_secs()));
        ensure!(waits == [None, Some(INTERVAL + 60), Some(INTERVAL - 10), None], "the waits are {waits:?}");
        let listed = sorted(self.listing()).into_iter().rfind(Stored::is_verified).map(|stored| stored.name);
        ensure!(listed == Some(latest.name), "a list ends with {listed:?}");
        Ok(())
    }
}

pub(super) fn leaders_and_clocks() -> Counted {
    let initial = [(1, false), (1, true), (2, false), (2, true)].map(|(keep, is_sharded)| State {
        keep,
        is_sharded,
        target: Vec::new(),
        directories: [1, 2],
        working: [None; 2],
        begun: 0,
    });
    explore(initial, 9, |state, choices| {
        state.step(choices)?;
        state.check()
    })
}
