//! What a simulated member knows about its own health. The calls of its clients are left to the caller.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Cluster;
use crate::core::apply::Flushable;
use crate::core::health::{Log, Observations, Peer, PrefixQuota, Store};
use crate::core::host::Rules;
use crate::core::host::metadata::advertised_capacity;
use crate::core::kv::View;
use crate::core::machine::{Mode, QuotaState, Tables};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::obligations::Alert;
use crate::sim::servers::server::Process;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    /// The observations of a running member.
    pub(in crate::sim::servers) fn observations(&self, id: NodeId) -> Option<Observations> {
        let process = self.process(id)?;
        let node = process.host.replica().node();
        let view = process.view();
        let members = process.apply.roster().configuration.members();
        let quotas = QuotaState::all(view).expect(IN_MEMORY);
        let mut observations = Observations {
            own: id,
            members: members.map(|peer| (peer, self.observe_peer(process, id, peer))).collect(),
            log: Log {
                lacks_leader: node.leader().is_none(),
                last: node.log().last().index,
                commit: node.commit_index(),
                applied: view.position().applied.index,
            },
            is_disk_full: process.is_disk_full,
            store: observe_store(process),
            auto_replace: process.observer.auto_replace(),
            quotas: Some(Vec::from_iter(quotas.into_iter().map(observe_quota))),
            ..Observations::default()
        };
        for alert in &process.alerts {
            match alert {
                Alert::Stall(thread) => observations.stalls.push(format!("{thread:?}")),
                Alert::Snapshot(fault) => observations.snapshot_faults.push(format!("{fault:?}")),
            }
        }
        Some(observations)
    }

    /// Whether gossip tells `at` that a peer is dead. Beside its false reports, it knows at once of a stopped process.
    pub(in crate::sim::servers) fn is_reported_dead(&self, at: NodeId, peer: NodeId) -> bool {
        peer != at && (self.process(peer).is_none() || self.hints(at).contains(&peer))
    }

    fn observe_peer(&self, process: &Process<E, H, M>, own: NodeId, peer: NodeId) -> Peer {
        let roster = process.apply.roster();
        let capacity = roster.members.get(peer).and_then(|note| advertised_capacity(note));
        Peer {
            is_voter: roster.configuration.is_voter(peer),
            is_spare: roster.is_spare(peer),
            region: roster.region(peer),
            quota_bytes: capacity.map(|capacity| capacity.quota_bytes),
            is_silent: self.is_reported_dead(own, peer),
            connection_failure: self.cuts.contains(&(own, peer)).then(|| "the link is cut".into()),
            is_blocked: process.host.blocked_peers().any(|blocked| blocked == peer),
            ..Peer::default()
        }
    }
}

fn observe_store<E: Flushable, H: Rules, M: state_machine::Rules>(process: &Process<E, H, M>) -> Store {
    let smallest = process.host.capacity();
    let quota = process.quota.within(smallest);
    let used_bytes = quota.used_bytes(process.view().usage());
    Store {
        used_bytes,
        quota_bytes: Some(quota.own_bytes),
        is_full: used_bytes >= quota.own_bytes,
        smallest_quota_bytes: Some(quota.smallest_bytes).filter(|bytes| *bytes < quota.own_bytes),
        is_on_disk: process.flusher.is_some(),
        holds_history: smallest.is_some_and(|capacity| capacity.holds_history()),
    }
}

fn observe_quota(state: QuotaState) -> PrefixQuota {
    let QuotaState { quota, usage, .. } = state;
    PrefixQuota {
        prefix: String::from_utf8_lossy(&quota.prefix).into_owned(),
        is_enforced: quota.mode == Mode::Enforce,
        keys: quota.keys_max.map(|allowed| (usage.keys, allowed)),
        bytes: quota.bytes_max.map(|allowed| (usage.bytes, allowed)),
        exceeded: usage.exceeded,
    }
}
