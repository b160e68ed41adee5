//! Keeps the pods of one StatefulSet from serving two clusters.
//!
//! Pods with new volumes create a cluster if they find none, and the old cluster may return later on other volumes. Only
//! the operator knows which data counts. So a pod does not run beside another cluster that has a quorum, and keeps its data.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::core::raft::NodeId;
use crate::server::node::links::Links;
use crate::server::node::member::Identity;
use crate::server::node::transport::discovery;
use crate::server::node::transport::presence::Presence;

/// How long a pod may take to list the members of its cluster.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// A cluster that some pods run.
#[derive(Debug, PartialEq, Eq)]
struct Cluster {
    id: u64,
    /// The names of those pods.
    pods: Vec<String>,
    /// How many members it has, running or not.
    members: usize,
}

impl Cluster {
    fn has_quorum(&self) -> bool {
        2 * self.pods.len() > self.members
    }
}

/// The cluster that the pods serve. All pods choose the same one, even if two clusters have started at once.
fn serving(clusters: &[Cluster]) -> Option<&Cluster> {
    clusters
        .iter()
        .filter(|cluster| cluster.has_quorum())
        .max_by_key(|cluster| (cluster.pods.len(), cluster.id))
}

/// The names of the pods that serve another cluster than `own`, if any do. `addresses` has the peer address of each pod.
pub(super) async fn find(
    links: &Links,
    own: u64,
    addresses: BTreeMap<String, String>,
) -> Option<Vec<String>> {
    let mut calls = JoinSet::new();
    for (pod, address) in addresses {
        let links = links.clone();
        calls.spawn(async move { (Presence::at(&links, &address, &[]).await, pod, address) });
    }
    let mut running: BTreeMap<u64, BTreeMap<String, String>> = BTreeMap::new();
    for (presence, pod, address) in calls.join_all().await {
        if let Presence::Member(cluster) = presence {
            running.entry(cluster).or_default().insert(pod, address);
        }
    }
    if running.keys().all(|id| *id == own) {
        return None;
    }

    let mut clusters = Vec::new();
    for (id, pods) in running {
        let addresses = Vec::from_iter(pods.values().cloned());
        let stranger = Identity { cluster: id, member: NodeId(0) };
        // Without the size of each cluster nothing is decided. The next round asks again.
        let members = discovery::members(links, &addresses, stranger, LIST_TIMEOUT).await?;
        clusters.push(Cluster { id, pods: pods.into_keys().collect(), members: members.len() });
    }
    serving(&clusters).filter(|cluster| cluster.id != own).map(|cluster| cluster.pods.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id of the serving cluster. Each is given by its running pods and its members, and the ids count from 0.
    fn choose(clusters: &[(usize, usize)]) -> Option<u64> {
        let mut all = Vec::new();
        for (id, &(pods, members)) in (0..).zip(clusters) {
            all.push(Cluster { id, pods: vec![String::new(); pods], members });
        }
        serving(&all).map(|cluster| cluster.id)
    }

    #[test]
    fn only_a_cluster_with_a_quorum_stops_another() {
        assert_eq!(choose(&[(1, 1), (1, 3)]), Some(0));
        assert_eq!(choose(&[(1, 1), (2, 5)]), Some(0));
        assert_eq!(choose(&[(1, 2), (2, 4)]), None);
    }

    #[test]
    fn of_two_clusters_with_a_quorum_exactly_one_stays() {
        assert_eq!(choose(&[(2, 3), (1, 1)]), Some(0));
        assert_eq!(choose(&[(2, 3), (2, 2)]), Some(1));
    }
}
