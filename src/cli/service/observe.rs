//! Collects the facts from which [`readiness`](super::readiness) decides, and words them for the operator.

use std::collections::BTreeMap;

use tokio::task::JoinSet;

use super::readiness::{Group, Readiness, Start};
use crate::core::raft::Configuration;
use crate::server::embed::Replicas;
use crate::server::node::client::Client;
use crate::server::node::links::Links;
use crate::server::node::transport::presence::Presence;

/// A decision, and the line that explains it.
pub(super) struct Outlook {
    pub(super) readiness: Readiness,
    pub(super) status: String,
}

/// The groups that a member must serve, its first one first.
pub(super) async fn groups(replicas: &Replicas) -> Vec<Group> {
    let status = replicas.first.raft_status();
    let mut groups = vec![group(Some(&replicas.first), status.configuration.clone()).await];
    let Some(shards) = &replicas.shards else { return groups };
    let Some(map) = shards.map() else { return groups };
    for (id, placed) in &map.groups {
        // As in `/readyz`, a group that is new or whose replicas are moving does not count.
        if placed.replicas.contains(&status.id) && placed.unsettled.is_none() && !placed.slots.is_empty() {
            let configuration = Configuration::of_voters(placed.replicas.iter().copied());
            groups.push(group(shards.replica(*id).as_deref(), configuration).await);
        }
    }
    groups
}

async fn group(replica: Option<&Client>, configuration: Configuration) -> Group {
    match replica.filter(|replica| replica.role().knows_leader) {
        Some(replica) => Group { serves: replica.catch_up().await.is_ok(), has_leader: true, configuration },
        None => Group { serves: false, has_leader: false, configuration },
    }
}

/// The outlook of a member that waits for its seeds.
pub(super) async fn among_seeds(start: Start, links: &Links, seeds: Vec<String>) -> Outlook {
    let mut calls = JoinSet::new();
    for seed in seeds {
        let links = links.clone();
        calls.spawn(async move { (seed.clone(), Presence::at(&links, &seed, &[]).await) });
    }
    let seeds = BTreeMap::from_iter(calls.join_all().await);
    let parts = Vec::from_iter(seeds.iter().map(|(seed, presence)| format!("{seed} {presence}")));
    Outlook {
        readiness: start.among_seeds(&Vec::from_iter(seeds.into_values())),
        status: format!("waiting for all seeds to form a cluster: {}", parts.join("; ")),
    }
}

/// The outlook of a member that has loaded its store.
pub(super) async fn in_cluster(
    start: Start,
    links: &Links,
    replicas: &Replicas,
    groups: &[Group],
) -> Outlook {
    let own = replicas.first.raft_status().id;
    let mut calls = JoinSet::new();
    for member in replicas.first.members().into_iter().filter(|member| member.id != own) {
        let note = &member.note;
        let Some(url) = replicas.addresses.get(&note.name).or(note.peer_urls.first()).cloned() else {
            continue;
        };
        let links = links.clone();
        calls.spawn(async move { (Presence::at(&links, &url, &member.note.client_urls).await, member, url) });
    }

    let mut peers = BTreeMap::new();
    let mut parts = Vec::new();
    for (presence, member, url) in calls.join_all().await {
        let name = if member.note.name.is_empty() { url } else { member.note.name };
        parts.push(match presence {
            Presence::Member(cluster) if cluster != replicas.cluster => {
                format!("{name} runs another cluster")
            }
            _ => format!("{name} {presence}"),
        });
        peers.insert(member.id, presence);
    }
    parts.sort();

    let readiness = start.in_cluster(own, groups, &peers);
    let cause = match readiness {
        Readiness::Serves => "serving",
        Readiness::AwaitsOthers => "waiting for a quorum",
        Readiness::Pending if groups.iter().all(|group| group.has_leader) => "catching up with the leader",
        Readiness::Pending => "cannot serve without a leader",
    };
    let status = if parts.is_empty() { cause.to_owned() } else { format!("{cause}: {}", parts.join("; ")) };
    Outlook { readiness, status }
}
