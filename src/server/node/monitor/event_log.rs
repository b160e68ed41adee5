//! Logs changes of the cluster: the leader, the members, and the followers that need a snapshot. Also logs checkpoints.
//! A leader also notes here which followers are silent, for its metrics and its verdict.
//!
//! A change of the leader is logged at once. The rest is polled, so a change that is undone between two polls is not
//! logged.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tracing::Level;

use crate::core::host::metadata::Listed;
use crate::core::machine::Level as FeatureLevel;
use crate::core::raft::{Index, NodeId, Term};
use crate::server::node::EngineKind;
use crate::server::node::client::{Client, RaftStatus};
use crate::server::node::runtime::next_tick;
use crate::server::node::status::Follower;

/// The time between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A follower counts as silent after this time.
const SILENCE: Duration = Duration::from_secs(3);

/// The line for a new checkpoint, up to its index. `dkv torture` counts these lines.
pub(crate) const CHECKPOINT: &str = "checkpoint at entry ";

/// The state of a follower, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Healthy,
    Silent,
    ReceivingSnapshot,
}

/// A cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ClusterState {
    own: NodeId,
    term: Term,
    leader: Option<NodeId>,
    /// Each member's name, and whether it votes.
    members: BTreeMap<NodeId, (String, bool)>,
    /// The followers, if this member leads.
    links: BTreeMap<NodeId, Link>,
    /// The index of the latest checkpoint, if this member writes checkpoints.
    checkpoint: Option<Index>,
}

/// When each follower was last seen, and the time of the last poll.
struct LastContact {
    members: BTreeMap<NodeId, Instant>,
    polled: Instant,
}

/// Logs the changes in this server's cluster.
pub(crate) async fn watch<N>(client: &Client, log: &impl Fn(Level, &str)) -> N {
    let mut heard = LastContact { members: BTreeMap::new(), polled: Instant::now() };
    let mut before = ClusterState::default();
    let mut contact = client.contact_changes();
    loop {
        let now = poll(client, &mut heard).await;
        now.changes_since(&before).into_iter().for_each(|(level, line)| log(level, &line));
        before = now;
        // A task that ends with a peer's removal may count once more, so one pass at the removal would not do.
        let roster = client.published.roster.latest().value;
        client.metrics().forget_peers(|peer| roster.has_lost(peer));
        tokio::select! {
            () = next_tick(client.poll_interval(POLL_INTERVAL)) => {}
            // Operators compare the time of an election with other logs, and a poll may be over a second late.
            Ok(()) = contact.changed() => {}
        }
    }
}

async fn poll(client: &Client, heard: &mut LastContact) -> ClusterState {
    let RaftStatus { id: own, term, leader, .. } = *client.raft_status();
    let now = Instant::now();
    // Whoever was paused himself has missed everybody, and nobody is to blame.
    let was_paused = now - heard.polled > SILENCE / 2;
    heard.polled = now;
    let name = |Listed { id, note, is_learner }| {
        let name = if note.name.is_empty() { format!("member {id:x}") } else { note.name };
        (id, (name, !is_learner))
    };
    let has_checkpoints =
        client.engine().kind != EngineKind::Memory && client.level() >= FeatureLevel::HISTORY;
    let status = if leader == Some(own) || has_checkpoints { client.status().await } else { None };
    let checkpoint = status.as_ref().filter(|_| has_checkpoints).map(|status| status.snapshot);
    let followers = status.map(|status| status.followers).unwrap_or_default();
    // Whoever begins to lead gives everybody time to answer.
    heard.members.retain(|member, _| followers.contains_key(member) && !was_paused);
    let links = followers.into_iter().map(|(member, Follower { heard: is_heard, takes_snapshot, .. })| {
        let last = heard.members.entry(member).or_insert(now);
        if is_heard {
            *last = now;
        }
        let is_silent = last.elapsed() >= SILENCE;
        client.metrics().traffic_with(member).is_silent.store(is_silent, Ordering::Relaxed);
        let link = match (is_silent, takes_snapshot) {
            (true, _) => Link::Silent,
            (false, true) => Link::ReceivingSnapshot,
            (false, false) => Link::Healthy,
        };
        (member, link)
    });
    ClusterState {
        own,
        term,
        leader,
        links: links.collect(),
        checkpoint,
        members: client.members().into_iter().map(name).collect(),
    }
}

impl ClusterState {
    /// The log lines for the changes since `before`.
    fn changes_since(&self, before: &ClusterState) -> Vec<(Level, String)> {
        let name = |id: &NodeId| match self.members.get(id).or_else(|| before.members.get(id)) {
            Some((name, _)) => name.clone(),
            None => format!("member {id:x}"),
        };
        let mut lines = Vec::new();
        let term = self.term;
        match &self.leader {
            Some(_) if (self.leader, term) == (before.leader, before.term) => {}
            Some(leader) if *leader == self.own => {
                lines.push((Level::INFO, format!("became leader in term {term}")))
            }
            Some(leader) => {
                lines.push((Level::INFO, format!("following leader {} in term {term}", name(leader))))
            }
            None if before.leader.is_some() => {
                lines.push((Level::INFO, format!("lost the leader in term {term}")));
            }
            None => {}
        }
        for (id, (_, votes)) in &self.members {
            let change = match before.members.get(id) {
                // What there is in the beginning is no change.
                None if before.members.is_empty() => continue,
                None if *votes => "was added as a voter",
                None => "was added as a learner",
                Some((_, voted)) if votes == voted => continue,
                Some(_) if *votes => "was promoted to voter",
                Some(_) => "is no longer a voter",
            };
            lines.push((Level::INFO, format!("{} {change}", name(id))));
        }
        let gone = before.members.keys().filter(|id| !self.members.contains_key(id));
        lines.extend(gone.map(|id| (Level::INFO, format!("{} was removed", name(id)))));
        for (id, link) in &self.links {
            let change = match (before.links.get(id).unwrap_or(&Link::Healthy), link) {
                (before, link) if before == link => continue,
                (_, Link::ReceivingSnapshot) => {
                    "is behind the start of the log; sending it a snapshot or archived entries"
                }
                (Link::ReceivingSnapshot, Link::Healthy) => "has reached the log again",
                // A silent follower is a finding, which the verdict logs.
                _ => continue,
            };
            lines.push((Level::INFO, format!("{} {change}", name(id))));
        }
        if let Some((_, index)) = before.checkpoint.zip(self.checkpoint).filter(|(old, new)| old < new) {
            lines.push((Level::INFO, format!("{CHECKPOINT}{index}")));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(leader: Option<u64>, term: u64, members: &[(u64, bool)]) -> ClusterState {
        let members = members.iter().map(|(id, votes)| (NodeId(*id), (format!("n{id}"), *votes)));
        let own = NodeId(1);
        let leader = leader.map(NodeId);
        ClusterState { own, term: Term(term), leader, members: members.collect(), ..ClusterState::default() }
    }

    #[test]
    fn changes_are_logged_once() {
        let with = |state: ClusterState, link| ClusterState { links: [(NodeId(2), link)].into(), ..state };
        let both = [(1, true), (2, true)];
        let story = [
            (state(None, 0, &both), vec![]),
            (state(Some(2), 1, &both), vec!["following leader n2 in term 1"]),
            (state(Some(2), 1, &both), vec![]),
            (state(None, 2, &both), vec!["lost the leader in term 2"]),
            (with(state(Some(1), 10, &both), Link::Healthy), vec!["became leader in term 10"]),
            (with(state(Some(1), 10, &both), Link::Silent), vec![]),
            (
                with(state(Some(1), 10, &[(1, true), (2, true), (3, false)]), Link::ReceivingSnapshot),
                vec![
                    "n3 was added as a learner",
                    "n2 is behind the start of the log; sending it a snapshot or archived entries",
                ],
            ),
            (
                with(state(Some(1), 10, &[(1, true), (3, true)]), Link::Healthy),
                vec!["n3 was promoted to voter", "n2 was removed", "n2 has reached the log again"],
            ),
            (state(Some(1), 12, &[(1, true), (3, true)]), vec!["became leader in term 12"]),
        ];
        let mut before = ClusterState::default();
        for (now, lines) in story {
            let logged: Vec<_> = now.changes_since(&before).into_iter().map(|(_, line)| line).collect();
            assert_eq!(logged, lines);
            before = now;
        }
    }
}
