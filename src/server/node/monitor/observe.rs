//! Gathers the [`Observations`] of a group from what it has published. Nothing here waits for a thread or a disk, because
//! a member must be able to say that those hang.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use crate::core::health::{
    BrokenLink, Log, Memory, Observations, Peer, PrefixQuota, Refusal, Replica, Store,
};
use crate::core::kv::View;
use crate::core::machine::{Mode, QuotaState};
use crate::core::raft::NodeId;
use crate::server::node::client::Client;
use crate::server::node::metrics::slowness::Part;
use crate::server::node::quota::{Pressure, QuotaUsage, UNLIMITED_BYTES};
use crate::server::node::{Liveness, PeerRefusal};
use crate::server::tls::expiry;

fn real_quota(bytes: u64) -> Option<u64> {
    (bytes < UNLIMITED_BYTES).then_some(bytes)
}

impl Client {
    /// What the first group of a member knows.
    pub(super) fn observe(&self) -> Observations {
        let settings = self.settings();
        let backups = self.metrics().backups.get();
        let mut observations = Observations {
            own: self.raft_status().id,
            members: self.observe_members(),
            is_new: self.raft_status().term.0 == 0,
            log: self.observe_log(),
            stalls: self.stalls().iter().map(ToString::to_string).collect(),
            snapshot_faults: self.metrics().snapshot_faults.current(),
            corruption: self.integrity().alarm().map(|alarm| alarm.to_string()),
            is_disk_full: !self.has_space(),
            store: self.observe_store(),
            memory: self.observe_memory(),
            auto_replace: settings.auto_replace,
            open_join: settings.open_join,
            has_only_outgoing_connections: self.metrics().has_only_outgoing_connections(),
            backup_failure: backups.and_then(|health| health.status().problem),
            broken_links: self.observe_links(),
            quotas: self.observe_quotas(),
            certificates: expiry::observe(),
            ..Observations::default()
        };
        self.observe_shared_parts(&mut observations);
        observations
    }

    /// What the replica of a data group knows.
    pub(crate) fn observe_replica(&self) -> Replica {
        Replica {
            log: self.observe_log(),
            store: self.observe_store(),
            is_disk_full: !self.has_space(),
            problems: self.replica_problems(),
        }
    }

    /// The stalled threads, the snapshot faults and the refused peers of a data group's replica.
    pub(crate) fn replica_problems(&self) -> Vec<String> {
        let mut problems = Vec::from_iter(self.stalls().iter().map(ToString::to_string));
        problems.extend(self.metrics().snapshot_faults.current());
        problems.extend(
            self.refusals().into_iter().map(|(peer, why)| format!("replica {peer:x} is refused: {why}")),
        );
        problems
    }

    /// Adds what this group knows of the disk and the links, which all groups of a member share.
    pub(crate) fn observe_shared_parts(&self, observations: &mut Observations) {
        let needs_bytes = self.engine_monitor().conversion_needs_bytes();
        observations.conversion_needs_bytes = observations.conversion_needs_bytes.max(needs_bytes);
        for (part, took) in self.slow_parts() {
            match part {
                Part::Disk => observations.slow_sync = observations.slow_sync.max(Some(took)),
                Part::Link(id) => {
                    let Some(peer) = observations.members.get_mut(&id) else { continue };
                    peer.slow_link = peer.slow_link.max(Some(took));
                    peer.is_blocked |= self.metrics().peer_progress.lock().blocked.contains_key(&id);
                }
            }
        }
    }

    fn observe_members(&self) -> BTreeMap<NodeId, Peer> {
        let own = self.raft_status().id;
        let is_leader = self.role().is_leader;
        let liveness = self.liveness();
        let refusals = self.refusals();
        let traffic = self.metrics().traffic();
        let quotas = self.binding_quotas();
        let too_small = self.too_small_members();
        let mut members = BTreeMap::new();
        for member in self.members() {
            let id = member.id;
            let is_dead = liveness.get(&id) == Some(&Liveness::Dead);
            // The flag stays as it was when this member stops leading.
            let is_unheard =
                is_leader && traffic.get(&id).is_some_and(|it| it.is_silent.load(Ordering::Relaxed));
            let refusal = refusals.get(&id).map(|refusal| match refusal {
                PeerRefusal::OtherCluster => Refusal::OtherCluster,
                PeerRefusal::Admission(reason) => Refusal::NotAdmitted(reason.to_string()),
            });
            let peer = Peer {
                name: member.note.name,
                is_voter: !member.is_learner,
                is_spare: self.is_spare(id),
                region: self.region(id),
                urls: member.note.peer_urls,
                quota_bytes: quotas.get(&id).copied().and_then(real_quota),
                insufficient_quota_bytes: too_small.get(&id).copied(),
                is_silent: id != own && (is_dead || is_unheard),
                connection_failure: self.metrics().connection_to(id).failure,
                refusal,
                ..Peer::default()
            };
            members.insert(id, peer);
        }
        members
    }

    fn observe_log(&self) -> Log {
        let status = self.raft_status();
        let applied = self.latest().position().applied.index;
        Log { lacks_leader: status.leader.is_none(), last: status.last, commit: status.commit, applied }
    }

    fn observe_store(&self) -> Store {
        let own_bytes = self.quota_bytes();
        Store {
            used_bytes: self.used_bytes(&self.latest()),
            quota_bytes: real_quota(own_bytes),
            is_full: self.quota_usage() == QuotaUsage::Full,
            smallest_quota_bytes: Some(self.cluster_quota_bytes()).filter(|bytes| *bytes < own_bytes),
            is_on_disk: self.engine().is_on_disk(),
            holds_history: self.holds_history(),
        }
    }

    fn observe_memory(&self) -> Memory {
        let latest = self.memory_gauge().latest();
        Memory {
            limit_bytes: self.memory().limit_bytes(),
            used_bytes: latest.used_bytes,
            is_tight: latest.pressure >= Pressure::Tight,
            is_short: latest.pressure == Pressure::Short,
            refused_watchers: self.metrics().activity.refused_watchers.get(),
            reached_leases_max: self.reached_leases_max(),
            ..Memory::default()
        }
    }

    fn observe_links(&self) -> Vec<BrokenLink> {
        let mut broken = Vec::new();
        for link in self.link_statuses() {
            if let Some(problem) = link.problem {
                broken.push(BrokenLink { name: link.name, prefix: link.prefix, problem });
            }
        }
        broken
    }

    fn observe_quotas(&self) -> Option<Vec<PrefixQuota>> {
        // A member that catches up applies old refusals.
        let states = QuotaState::all(&*self.servable_view()?).ok()?;
        let observe = |QuotaState { quota, usage, .. }| PrefixQuota {
            prefix: String::from_utf8_lossy(&quota.prefix).into_owned(),
            is_enforced: quota.mode == Mode::Enforce,
            keys: quota.keys_max.map(|limit| (usage.keys, limit)),
            bytes: quota.bytes_max.map(|limit| (usage.bytes, limit)),
            exceeded: usage.exceeded,
        };
        Some(states.into_iter().map(observe).collect())
    }
}
