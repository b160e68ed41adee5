//! The life of one replica on this member: it bootstraps or joins its group, runs, and is deleted when it has moved away.
//!
//! A directory is created or deleted only on a linearizable read of the map. With a stale map, two founders that had
//! moved away could bootstrap a second, empty group.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::Level;

use super::Shards;
use crate::host::address::Address;
use crate::host::admission::Identity;
use crate::node::error::ServerError;
use crate::node::server::{Extras, Server, Settings};
use crate::node::storage::bootstrap;
use crate::node::storage::disk::{Directory, sync_parent};
use crate::node::storage::layout::GROUPS;
use crate::node::storage::member_file::{Record, group_cluster};
use crate::node::transport::rpc;
use crate::node::transport::tcp::PeerPort;
use crate::raft::NodeId;
use crate::shard::{Change, GroupId, Map, Placement, Reply};

/// The smallest log segment of a replica. Each log has two, and a start fills them with zeros.
const SEGMENT_BYTES_MIN: usize = 1 << 20;

/// A member with more replicas sends heartbeats half as often. They are most of what an idle replica costs.
const CROWDED_REPLICAS: u64 = 32;

/// How often a replica looks whether the map still lists it.
const MAP_POLL: Duration = Duration::from_secs(1);

/// The pause before a replica tries again to start, for example because its leader has not added it yet.
const START_PAUSE: Duration = Duration::from_millis(100);

/// A directory gets this extension before it is deleted, so that no replica starts from a part of it.
const DELETED: &str = "deleted";

/// Why a replica has stopped its member.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", directory.display())]
pub(crate) struct GroupError {
    directory: PathBuf,
    source: ServerError,
}

/// What a member needs to start replicas.
pub(crate) struct Launcher {
    /// The settings of the meta group. The replicas share its quota, its cache and its segment size.
    pub(crate) settings: Settings,
    pub(crate) extras: Extras,
    pub(crate) port: PeerPort,
    /// The number of data groups, if this member bootstraps the cluster.
    pub(crate) initial_groups: Option<u16>,
    pub(crate) log: fn(Level, &str),
    /// Becomes true when the member stops.
    pub(crate) stop: watch::Receiver<bool>,
}

impl Launcher {
    fn directory(&self, group: GroupId) -> PathBuf {
        self.settings.directory.join(GROUPS).join(group.to_string())
    }

    pub(super) async fn stopped(&self) {
        drop(self.stop.clone().wait_for(|stops| *stops).await);
    }

    /// The groups that have a directory. Completes interrupted deletions.
    pub(super) async fn stored_groups(&self) -> Result<BTreeSet<GroupId>, GroupError> {
        let directory = self.settings.directory.join(GROUPS);
        let list = |directory: &Path| {
            let mut groups = BTreeSet::new();
            for entry in fs::read_dir(directory)? {
                let name = entry?.file_name().to_string_lossy().into_owned();
                let (number, extension) = name.split_once('.').unwrap_or((&name, ""));
                match number.parse().ok().map(GroupId).filter(|group| group.to_string() == number) {
                    Some(_) if extension == DELETED => fs::remove_dir_all(directory.join(&name))?,
                    Some(group) if name == number && group != GroupId::META => _ = groups.insert(group),
                    _ => {}
                }
            }
            Ok(groups)
        };
        blocking(&directory, list).await.map_err(|source| GroupError { directory, source })
    }
}

async fn blocking<T: Send + 'static>(
    directory: &Path,
    work: fn(&Path) -> io::Result<T>,
) -> Result<T, ServerError> {
    let directory = directory.to_owned();
    Ok(spawn_blocking(move || work(&directory)).await.map_err(|_| ServerError::WorkerEnded)??)
}

/// Whose directory this is, if a replica has been admitted with it.
fn stored_identity(directory: &Path) -> io::Result<Option<Identity>> {
    match Directory::look_at(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
        Ok(disk) if bootstrap::is_unused(&disk)? => Ok(None),
        Ok(disk) => Ok(Record::read(&disk)?.map(|record| record.identity)),
    }
}

fn delete(directory: &Path) -> io::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    let deleted = directory.with_extension(DELETED);
    if deleted.exists() {
        fs::remove_dir_all(&deleted)?;
    }
    fs::rename(directory, &deleted)?;
    sync_parent(&deleted)?;
    // A worker of the stopped replica may still be creating a file. The next start deletes what remains.
    drop(fs::remove_dir_all(&deleted));
    Ok(())
}

/// One replica of this member.
pub(super) struct Holder {
    pub(super) shards: Arc<Shards>,
    pub(super) launcher: Arc<Launcher>,
    pub(super) group: GroupId,
}

impl Holder {
    /// Runs the replica until the member stops or the replica has moved away.
    pub(super) async fn run(self) -> Result<(), GroupError> {
        let directory = self.launcher.directory(self.group);
        self.hold(&directory).await.map_err(|source| GroupError { directory, source })
    }

    fn log(&self, level: Level, line: &str) {
        (self.launcher.log)(level, &format!("group {}: {line}", self.group));
    }

    fn own(&self) -> NodeId {
        self.launcher.settings.identity.member
    }

    fn is_listed(&self, map: &Map) -> bool {
        map.groups_at(self.own()).any(|group| group == self.group)
    }

    async fn hold(&self, directory: &Path) -> Result<(), ServerError> {
        let stored = blocking(directory, stored_identity).await?;
        let settings = async {
            loop {
                match self.settings(directory, stored).await {
                    Some(settings) => return settings,
                    None => sleep(START_PAUSE).await,
                }
            }
        };
        let started = tokio::select! {
            settings = settings => Some(self.start(settings).await),
            () = self.moved_away() => None,
            () = self.launcher.stopped() => return Ok(()),
        };
        let ended = match started {
            Some(Ok(server)) => self.serve(server).await,
            Some(Err(error)) => Err(error),
            None => Ok(()),
        };
        match ended {
            Ok(()) | Err(ServerError::Removed | ServerError::RemovedAtPeer(_)) => {}
            // The other groups are not affected, and the operator needs this member to move the replica.
            Err(ServerError::Refused { peer, reason }) => {
                let remedy = "Restore its directory, or stop this member and delete the directory. The group then replaces the replica";
                self.log(Level::WARN, &format!("replica {peer:x} refused this replica: {reason}. {remedy}"));
                tokio::select! {
                    () = self.moved_away() => {}
                    () = self.launcher.stopped() => {}
                }
            }
            Err(error) => return Err(error),
        }
        if !*self.launcher.stop.borrow() && blocking(directory, |directory| Ok(directory.exists())).await? {
            self.log(Level::INFO, "deleting this replica, which the group no longer has");
            blocking(directory, delete).await?;
        }
        Ok(())
    }

    async fn serve(&self, server: Server) -> Result<(), ServerError> {
        tokio::select! {
            () = self.record_start() => {}
            () = self.launcher.stopped() => return Ok(()),
        }
        let replicas = || self.shards.replicas.write().expect("no holder panics");
        replicas().insert(self.group, Arc::new(server.client.clone()));
        let shutdown = async {
            tokio::select! {
                () = self.moved_away() => {}
                () = self.launcher.stopped() => {}
            }
        };
        let ended =
            server.with_consensus_thread().try_run(|level, line| self.log(level, line), shutdown).await;
        replicas().remove(&self.group);
        ended
    }

    /// Gives up the right to bootstrap the group, before the replica makes any promise.
    async fn record_start(&self) {
        let (group, member) = (self.group, self.own());
        let is_unstarted =
            |map: Arc<Map>| map.groups.get(&group).is_some_and(|found| found.unstarted.contains(&member));
        while self.shards.map().is_some_and(is_unstarted)
            && self.shards.change_map(Change::Start { group, member }).await != Reply::Done
        {
            sleep(START_PAUSE).await;
        }
    }

    /// Completes when a linearizable read shows that the group has no replica on this member.
    async fn moved_away(&self) {
        let is_gone = |map: Option<Arc<Map>>| map.is_some_and(|map| !self.is_listed(&map));
        while !(is_gone(self.shards.map()) && self.shards.current_map().await.is_ok_and(is_gone)) {
            sleep(MAP_POLL).await;
        }
    }

    /// Opening a directory blocks, so it has a thread of its own. The server's tasks run on the member's thread.
    async fn start(&self, (settings, extras): (Settings, Extras)) -> Result<Server, ServerError> {
        let (runtime, transport) = (Handle::current(), self.launcher.port.transport());
        let start = move || runtime.block_on(Server::start_with(&settings, &extras, transport));
        let started = spawn_blocking(start).await.map_err(|_| ServerError::WorkerEnded)?;
        started.map_err(|error| error.downcast().unwrap_or_else(ServerError::Storage))
    }

    /// The settings of the replica, or `None` if it must be tried again later. A stored one needs no quorum in the meta group.
    async fn settings(&self, directory: &Path, stored: Option<Identity>) -> Option<(Settings, Extras)> {
        let map = if stored.is_some() { self.shards.map() } else { self.shards.current_map().await.ok()? }?;
        let (base, placement, own) = (&self.launcher.settings, map.groups.get(&self.group)?, self.own());
        let (cluster, listed) = (group_cluster(self.shards.cluster, self.group), self.shards.meta.members());
        let addresses = listed.iter().filter_map(|member| {
            Some((member.note.name.clone(), Address::of(member.note.peer_urls.first()?).to_string()))
        });
        let is_founder = match stored {
            Some(stored) => stored.member == own && placement.founders.contains(&own),
            None => placement.unstarted.contains(&own),
        };
        let (member, members) = match stored {
            _ if is_founder => {
                // After a restore, only --initial-cluster names the members until they have started.
                let note = |id: NodeId| {
                    let found = listed.iter().find(|member| member.id == id && !member.note.name.is_empty());
                    found.map(|found| &found.note).or_else(|| base.members.get(&id)).cloned()
                };
                (own, placement.founders.iter().map(|id| (*id, note(*id).unwrap_or_default())).collect())
            }
            Some(identity) => (identity.member, BTreeMap::new()),
            None if placement.replicas.contains(&own) => {
                let introduction = self.join(cluster, placement).await?;
                (introduction.identity.member, introduction.members)
            }
            None => return None,
        };
        let share = map.groups_at(own).count().max(1) as u64;
        let mut settings = Settings {
            identity: Identity { cluster, member },
            members,
            is_founder,
            addresses: base.addresses.clone().into_iter().chain(addresses).collect(),
            directory: directory.to_owned(),
            segment_bytes: (base.segment_bytes / share as usize).max(SEGMENT_BYTES_MIN),
            quota_bytes: base.quota_bytes / share,
            ..base.clone()
        };
        if share > CROWDED_REPLICAS {
            // As for the flags, an election timeout stays at least five heartbeats long.
            settings.pace.heartbeat = (2 * base.pace.heartbeat).min(base.pace.election / 5);
        }
        if let Some(recording) = &mut settings.recording {
            recording.file.set_extension(format!("group-{}.rec", self.group));
        }
        let mut extras = self.launcher.extras.clone().spare(false);
        extras.engine = extras.engine.shared_among(share);
        Some((settings, extras))
    }

    /// Asks the group which id its leader has given this member. An id that has run before belongs to a lost directory.
    async fn join(&self, cluster: u64, placement: &Placement) -> Option<rpc::Introduction> {
        let (own, meta) = (self.own(), &self.shards.meta);
        let is_peer = |id: NodeId| id != own && placement.holders().any(|holder| holder == id);
        let listed = meta.members();
        let peers = listed.iter().filter(|member| is_peer(member.id));
        let peers: Vec<String> = peers.flat_map(|member| member.note.peer_urls.clone()).collect();
        let url = listed.iter().find(|member| member.id == own)?.note.peer_urls.first()?;
        let asked = rpc::introduce(&self.shards.links, Some(cluster), url, &peers, meta.timeouts().patience);
        let (introduction, _) = asked.await.ok()?;
        let replica = introduction.identity.member;
        if introduction.members.get(&replica).is_some_and(|note| note.name.is_empty() && note.is_to_vote) {
            return Some(introduction);
        } else if !placement.lost.contains(&replica) {
            self.log(Level::WARN, "the directory of this replica is lost: asking the group to replace it");
            self.shards.change_map(Change::Lose { group: self.group, replica }).await;
        }
        None
    }
}
