//! The faults `damage-snapshot`, `block-snapshot` and `interrupt-copy`.
//!
//! All keep a member down until it needs the leader's snapshot or store, and then disturb the transfer. The first two
//! undo their changes at the end, because a member rightly refuses to restart from a corrupt snapshot. They leave stores
//! and images alone, because a member rightly stops if its only copy of the keys is damaged.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::error::Error;
use super::nemesis::{Nemesis, slow};
use super::requests::endpoint;
use crate::server::client::call;
use crate::server::node::storage::layout::is_snapshot;
use crate::server::node::storage::snapshots::{ARRIVING, WRITING};
use crate::server::proto::{DeleteRangeRequest, DeleteRangeResponse, method};

/// How many entries a member falls behind beyond those that the others may still have.
const MARGIN_ENTRIES: u64 = 200;

/// How long a member stays down at most. On a slow machine it may then catch up from the log.
const DOWN_MAX: Duration = Duration::from_secs(10);

/// How many entries [`pad_log`] adds, and how long it may take.
const PADDING_ENTRIES: usize = 1000;
const PADDING_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest delay of a packet during `interrupt-copy`.
const COPY_DELAY_MS: u64 = 50;

/// How often a disturbance is applied to new files.
const INTERVAL: Duration = Duration::from_millis(10);

/// Changes to data directories. Dropping this undoes them.
#[derive(Default)]
struct Disturbance {
    /// The snapshots with an inverted byte. An open file stays the same file if the member replaces it.
    damaged: BTreeMap<PathBuf, File>,
    /// Directories that stand where the member wants to create a file.
    obstacles: Vec<PathBuf>,
}

/// Inverts the byte in the middle of a file.
fn invert_byte(file: &File) -> std::io::Result<()> {
    let offset = file.metadata()?.len() / 2;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[!byte[0]], offset)
}

impl Disturbance {
    /// Damages each snapshot in the directory once.
    fn damage(&mut self, directory: &Path) {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            if entry.file_name().to_str().is_some_and(is_snapshot)
                && !self.damaged.contains_key(&entry.path())
                && let Ok(file) = File::options().read(true).write(true).open(entry.path())
                && invert_byte(&file).is_ok()
            {
                self.damaged.insert(entry.path(), file);
            }
        }
    }

    /// Keeps the member from writing or receiving a snapshot. A name that is in use is left for the next call.
    fn block(&mut self, directory: &Path) {
        let paths = [WRITING, ARRIVING].map(|name| directory.join(name));
        self.obstacles.extend(paths.into_iter().filter(|path| fs::create_dir(path).is_ok()));
    }
}

impl Drop for Disturbance {
    fn drop(&mut self) {
        self.damaged.values().for_each(|file| drop(invert_byte(file)));
        self.obstacles.iter().for_each(|path| drop(fs::remove_dir(path)));
    }
}

/// Adds entries that change nothing: they delete a key that no client writes.
async fn pad_log(address: &str) {
    let Ok(channel) = endpoint(address).connect().await else { return };
    let delete = |_| {
        let request =
            DeleteRangeRequest { key: b"padding".as_slice().into(), ..DeleteRangeRequest::default() };
        call::<_, DeleteRangeResponse>(channel.clone(), method::kv::DELETE_RANGE, request)
    };
    (0..PADDING_ENTRIES).map(delete).collect::<JoinSet<_>>().join_all().await;
}

impl Nemesis<'_> {
    /// Damages the snapshots of all other members while one member needs a snapshot.
    pub(super) async fn damage_snapshots(&mut self) -> Result<String, Error> {
        let victim = self.random_member();
        let what = self.announce(format!(
            "{} falls behind, and the other members' snapshot files are damaged",
            self.name(victim)
        ));
        let others = self.members.occupied().into_iter().filter(|slot| *slot != victim).collect();
        self.disturb_transfer(victim, others, Disturbance::damage).await.map(|()| what)
    }

    /// Keeps the member that needs a snapshot, or all members, from storing snapshots.
    pub(super) async fn block_snapshots(&mut self) -> Result<String, Error> {
        let victim = self.random_member();
        let are_all_blocked = self.random.chance(500);
        let (slots, effect) = match are_all_blocked {
            true => (self.members.occupied(), "no member can"),
            false => (vec![victim], "cannot"),
        };
        let what =
            self.announce(format!("{} falls behind, and {effect} store a snapshot", self.name(victim)));
        self.disturb_transfer(victim, slots, Disturbance::block).await.map(|()| what)
    }

    /// Restarts a member that has fallen behind, and kills it or the leader a few times. A slow network prolongs the copy.
    pub(super) async fn interrupt_copy(&mut self) -> Result<String, Error> {
        let victim = self.random_member();
        let kills = self.random.between(1, 3);
        let what = self.announce(format!(
            "{} falls behind, and it or the leader is killed while it catches up",
            self.name(victim)
        ));
        let kills: Vec<_> = (0..kills).map(|_| (self.between(0, 1000), self.random.chance(300))).collect();
        self.fall_behind(victim).await?;
        self.proxy.set(|from, to| (from == victim || to == victim).then(|| slow(COPY_DELAY_MS)));
        for (pause, kills_leader) in kills {
            self.members.revive().await?;
            self.wait(pause).await?;
            let leader = if kills_leader { self.leader().await } else { None };
            self.members.process(leader.unwrap_or(victim)).kill().await;
        }
        Ok(what)
    }

    /// Lets `victim` fall behind, restarts it, and disturbs the directories of `slots` for some seconds.
    async fn disturb_transfer(
        &mut self,
        victim: usize,
        slots: Vec<usize>,
        disturb: fn(&mut Disturbance, &Path),
    ) -> Result<(), Error> {
        let duration = self.between(1000, 4000);
        self.fall_behind(victim).await?;
        let directories: Vec<_> = slots.into_iter().map(|slot| self.members.data_dir(slot)).collect();
        let mut disturbance = Disturbance::default();
        let mut apply = || directories.iter().for_each(|directory| disturb(&mut disturbance, directory));
        apply();
        self.members.spawn(victim)?;
        let end = Instant::now() + duration;
        while Instant::now() < end && !self.is_stopped() {
            self.wait(INTERVAL).await?;
            apply();
        }
        Ok(())
    }

    /// Kills a member, and waits until the others have compacted the entries that it needs next.
    async fn fall_behind(&mut self, victim: usize) -> Result<(), Error> {
        let missed = self.last_index().await;
        self.members.process(victim).kill().await;
        self.wait_for_purge(missed).await
    }

    /// Waits until the members have purged an entry from their logs. With engines on disk it adds entries to get there,
    /// because only a member that the log no longer reaches copies a store.
    pub(super) async fn wait_for_purge(&mut self, index: u64) -> Result<(), Error> {
        let needed = index + self.members.log_entries_max() + MARGIN_ENTRIES;
        let end = Instant::now() + DOWN_MAX;
        while Instant::now() < end && !self.is_stopped() && self.last_index().await < needed {
            if self.members.any_on_disk()
                && let Some(leader) = self.leader().await
            {
                timeout(PADDING_TIMEOUT, pad_log(&self.members.slots[leader].client_address)).await.ok();
            }
            self.wait(Duration::from_millis(100)).await?;
        }
        Ok(())
    }

    async fn last_index(&self) -> u64 {
        self.statuses().await.iter().map(|status| status.raft_index).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disturbance_is_undone() {
        let directory = std::env::temp_dir().join(format!("dkv-disturbance-{}", std::process::id()));
        fs::create_dir_all(&directory).expect("the directory can be made");
        let snapshot = directory.join(format!("snapshot-{:020}-{:020}", 1, 2));
        fs::write(&snapshot, [1, 2, 3]).expect("the directory is writable");
        let mut disturbance = Disturbance::default();
        for _ in 0..2 {
            disturbance.damage(&directory);
            disturbance.block(&directory);
        }
        assert_eq!(fs::read(&snapshot).ok(), Some(vec![1, !2, 3]));
        assert!(File::create(directory.join(WRITING)).is_err());
        drop(disturbance);
        assert_eq!(fs::read(&snapshot).ok(), Some(vec![1, 2, 3]));
        fs::remove_file(snapshot).and_then(|()| fs::remove_dir(directory)).expect("nothing else is left");
    }
}
