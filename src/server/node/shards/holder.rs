//! Opens, serves and deletes the replicas of this member. The [control plane](crate::core::shard::control) says when.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tracing::Level;

use super::{Shards, local};
use crate::core::host::address::Address;
use crate::core::host::admission::Identity;
use crate::core::host::metadata::{Listed, Metadata};
use crate::core::machine;
use crate::core::raft::NodeId;
use crate::core::shard::GroupId;
use crate::core::shard::control::{Exit, Share, own_replica, replicas_of};
use crate::server::node::client::Client;
use crate::server::node::error::ServerError;
use crate::server::node::server::{Extras, Server, Settings};
use crate::server::node::storage::bootstrap;
use crate::server::node::storage::disk::{Directory, free_bytes, sync_parent};
use crate::server::node::storage::layout::GROUPS;
use crate::server::node::storage::member_file::{Record, group_cluster};
use crate::server::node::transport::requests;
use crate::server::node::transport::rpc::Introduction;
use crate::server::node::transport::tcp::PeerPort;

/// The smallest log segment of a replica. Each log has two, and a start fills them with zeros.
const SEGMENT_BYTES_MIN: usize = 1 << 20;

/// A member with more replicas sends heartbeats half as often. They are most of what an idle replica costs.
const CROWDED_REPLICAS: u64 = 32;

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
    /// The settings of the meta group. The replicas share its quota, cache, archive and segment size.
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

    pub(super) fn log(&self, group: GroupId, level: Level, line: &str) {
        (self.log)(level, &format!("group {group}: {line}"));
    }

    pub(super) async fn stopped(&self) {
        drop(self.stop.clone().wait_for(|stops| *stops).await);
    }

    /// The groups that have a directory, with the ids of their replicas. Completes interrupted deletions.
    pub(super) async fn stored_groups(&self) -> Result<BTreeMap<GroupId, Option<NodeId>>, GroupError> {
        let directory = self.settings.directory.join(GROUPS);
        let list = |directory: &Path| {
            let mut groups = Vec::new();
            for entry in fs::read_dir(directory)? {
                let name = entry?.file_name().to_string_lossy().into_owned();
                let (number, extension) = name.split_once('.').unwrap_or((&name, ""));
                match number.parse().ok().map(GroupId).filter(|group| group.to_string() == number) {
                    Some(_) if extension == DELETED => fs::remove_dir_all(directory.join(&name))?,
                    Some(group) if name == number && group != GroupId::META => groups.push(group),
                    _ => {}
                }
            }
            Ok(groups)
        };
        let mut stored = BTreeMap::new();
        for group in blocking(directory, list).await? {
            stored.insert(group, blocking(self.directory(group), stored_identity).await?.map(|it| it.member));
        }
        Ok(stored)
    }

    /// The settings of the replica with this id. Only a founder has `founders`.
    pub(super) fn settings(
        &self,
        shards: &Shards,
        group: GroupId,
        member: NodeId,
        founders: &[NodeId],
        held: &Held,
    ) -> (Settings, Extras) {
        let base = &self.settings;
        let listed = shards.meta.members();
        let share = held.share.map_or(1, |it| it.replicas);
        let addresses = listed.iter().filter_map(|member| {
            Some((member.note.name.clone(), Address::of(member.note.peer_urls.first()?).to_string()))
        });
        // After a restore, only --initial-cluster names the members until they have started.
        let founder = |id: &NodeId| {
            let found = listed.iter().find(|member| member.id == *id && !member.note.name.is_empty());
            (
                *id,
                found.map(|found| &found.note).or_else(|| base.members.get(id)).cloned().unwrap_or_default(),
            )
        };
        let mut settings = Settings {
            identity: Identity { cluster: group_cluster(shards.cluster, group), member },
            members: if founders.is_empty() {
                held.peers.clone()
            } else {
                founders.iter().map(founder).collect()
            },
            is_founder: !founders.is_empty(),
            addresses: base.addresses.clone().into_iter().chain(addresses).collect(),
            directory: self.directory(group),
            segment_bytes: (base.segment_bytes / share as usize).max(SEGMENT_BYTES_MIN),
            quota_bytes: base.quota_bytes / share,
            ..base.clone()
        };
        if share > CROWDED_REPLICAS {
            // As for the flags, an election timeout stays at least five heartbeats long.
            settings.pace.heartbeat = (2 * base.pace.heartbeat).min(base.pace.election / 5);
        }
        if let Some(recording) = &mut settings.recording {
            recording.file.set_extension(format!("group-{group}.rec"));
        }
        // A data group that rose by itself could no longer move to a member with an older release.
        let mut extras = self.extras.clone().spare(false).max_level(machine::Level::HISTORY.number());
        assert!(
            extras.quota.is_some(),
            "a replica divides the quota of its member, not that of its settings"
        );
        if extras.has_default_cache {
            extras.engine.cache_bytes = extras.engine.cache_bytes.min(extras.memory.plan().cache_bytes());
        }
        extras.engine = extras.engine.shared_among(share);
        extras.archive_bytes = extras.archive_bytes.div_ceil(share);
        let plan = extras.memory.plan().shared_among(share);
        extras.engine.kept_flush_bytes = plan.kept_flush_bytes();
        plan.limit_log(&mut settings.snapshots, extras.engine.is_on_disk());
        (settings, extras)
    }

    /// Opening a directory blocks, so it has a thread of its own. The server's tasks run on the member's thread.
    pub(super) async fn open(&self, settings: Settings, extras: Extras) -> Result<Server, ServerError> {
        let runtime = Handle::current();
        let transport = self.port.transport();
        let start = move || runtime.block_on(Server::start_with(&settings, &extras, transport));
        let started = spawn_blocking(start).await.map_err(|_| ServerError::WorkerEnded)?;
        started.map_err(|error| error.downcast().unwrap_or_else(ServerError::Storage))
    }

    /// Returns whether the replica has taken its new share.
    pub(super) fn set_share(&self, client: &Client, share: Share) -> bool {
        let free_disk_bytes = || free_bytes(&self.settings.directory).unwrap_or(0);
        let free_disk_bytes = self.extras.engine.is_on_disk().then(free_disk_bytes);
        client.resize(|sizing| {
            sizing.replicas = share.replicas;
            sizing.keeps_history = share.keeps_history;
            sizing.free_disk_bytes = free_disk_bytes;
        })
    }
}

async fn blocking<T: Send + 'static>(
    directory: PathBuf,
    work: fn(&Path) -> io::Result<T>,
) -> Result<T, GroupError> {
    let path = directory.clone();
    let done = spawn_blocking(move || Ok(work(&path)?)).await.unwrap_or(Err(ServerError::WorkerEnded));
    done.map_err(|source| GroupError { directory, source })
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

/// Returns whether the directory existed.
fn delete(directory: &Path) -> io::Result<bool> {
    if !directory.exists() {
        return Ok(false);
    }
    let deleted = directory.with_extension(DELETED);
    if deleted.exists() {
        fs::remove_dir_all(&deleted)?;
    }
    fs::rename(directory, &deleted)?;
    sync_parent(&deleted)?;
    // A worker of the stopped replica may still be creating a file. The next start deletes what remains.
    drop(fs::remove_dir_all(&deleted));
    Ok(true)
}

/// What this member has of one replica. Dropping it stops the replica.
#[derive(Default)]
pub(super) struct Held {
    /// The members of the group that it is about to join.
    pub(super) peers: BTreeMap<NodeId, Metadata>,
    /// The server, until it serves.
    pub(super) opened: Option<Box<Server>>,
    pub(super) share: Option<Share>,
    pub(super) cache_share: Option<u64>,
    stop: watch::Sender<()>,
}

impl Held {
    /// Makes the opened replica available to requests, and returns the future that runs it.
    pub(super) fn serve(
        &mut self,
        shards: Arc<Shards>,
        launcher: Arc<Launcher>,
        group: GroupId,
    ) -> Option<impl Future<Output = (GroupId, Result<(), ServerError>)> + use<>> {
        let server = self.opened.take()?;
        let mut stop = self.stop.subscribe();
        launcher.set_share(&server.client, self.share?);
        shards.replicas.write().expect("no holder panics").insert(group, Arc::new(server.client.clone()));
        Some(async move {
            let log = |level, line: &str| launcher.log(group, level, line);
            let shutdown = async { drop(stop.changed().await) };
            let ended = server.with_own_task().without_verdict().try_run(log, shutdown).await;
            shards.replicas.write().expect("no holder panics").remove(&group);
            (group, ended)
        })
    }

    pub(super) async fn delete(self, launcher: Arc<Launcher>, group: GroupId) -> Result<(), GroupError> {
        drop(self.opened);
        self.stop.send_replace(());
        self.stop.closed().await;
        if blocking(launcher.directory(group), delete).await? {
            launcher.log(group, Level::INFO, "deleted this replica, which the group no longer has");
        }
        Ok(())
    }
}

/// Tells the errors that concern only one replica from those that stop the member.
pub(super) fn exit_of(launcher: &Launcher, group: GroupId, error: ServerError) -> Result<Exit, GroupError> {
    match error {
        ServerError::Removed | ServerError::RemovedAtPeer(_) => Ok(Exit::Removed),
        ServerError::Refused { peer, reason } => {
            launcher.log(group, Level::WARN, &format!("replica {peer:x} refused this replica: {reason}"));
            Ok(Exit::Refused)
        }
        source => Err(GroupError { directory: launcher.directory(group), source }),
    }
}

impl Shards {
    /// Asks a group which id its leader has given this member.
    pub(super) async fn identify(&self, group: GroupId) -> Option<Introduction> {
        let own = self.meta.raft_status().id;
        let map = self.map()?;
        let placement = map.groups.get(&group)?;
        let listed = self.meta.members();
        let url = listed.iter().find(|member| member.id == own)?.note.peer_urls.first()?;
        let cluster = group_cluster(self.cluster, group);
        let ask = |member| {
            let dialers = self.dialers.clone();
            let holder = Identity { cluster: self.cluster, member };
            let url = url.clone();
            let replicas = async move { requests::replicas(&dialers, holder, cluster, url).await };
            timeout(self.meta.timeouts().patience, replicas)
        };
        let mut answers: JoinSet<_> = placement.holders().filter(|member| *member != own).map(ask).collect();
        while let Some(answer) = answers.join_next().await {
            let Ok(Ok(Some(members))) = answer else { continue };
            // The answer does not say which replicas vote, and that does not matter here.
            let replica = |(id, note): (&NodeId, &Metadata)| {
                local::member(Listed { id: *id, note: note.clone(), is_learner: false })
            };
            let replicas = Vec::from_iter(members.iter().map(replica));
            if let Some(member) = own_replica(own, placement, &replicas, &local::members(&self.meta)) {
                return Some(Introduction { identity: Identity { cluster, member }, members });
            }
        }
        None
    }

    /// Gives the replicas of a group the peer URLs that their members have now. `member update` changes only the meta
    /// group, and a new replica cannot be added at an address that the group still lists.
    pub(super) async fn update_addresses(&self, group: GroupId) -> Option<()> {
        let client = self.replica(group)?;
        let map = self.map()?;
        let members = self.meta.members();
        let listed = client.members();
        let replicas = Vec::from_iter(listed.iter().cloned().map(local::member));
        let held = replicas_of(map.groups.get(&group)?, &replicas, &local::members(&self.meta));
        for (replica, held) in listed.iter().zip(held) {
            let Some(holder) = members.iter().find(|member| Some(member.id) == held.member) else { continue };
            let urls = &holder.note.peer_urls;
            if !urls.is_empty() && *urls != replica.note.peer_urls {
                // If this fails and the address is needed, the addition fails too, and both are tried again.
                client.update_member(replica.id, urls.clone()).await.ok();
            }
        }
        Some(())
    }
}
