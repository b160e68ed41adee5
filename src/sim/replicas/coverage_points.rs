//! Detects [`CoveragePoint`]s by comparing a member's state before and after a step.

use super::action::Action;
use super::coverage::{Coverage, CoveragePoint};
use super::system::StoreOf;
use crate::core::kv;
use crate::core::raft::invariants::Vitals;
use crate::core::raft::progress::Flow;
use crate::core::raft::{Command, EntryId, Message, Node, NodeId, Rules, Timer};
use crate::core::replica::Packet;
use crate::sim::cluster::links::Link;
use crate::sim::cluster::{Cluster, Policies};

/// A member's state before a step, and the facts about the step that cannot be observed afterwards.
pub(super) struct PreState {
    vitals: Vitals,
    snapshot: EntryId,
    leads_outside_voters: bool,
    is_sending_snapshot: bool,
    /// Set if the step delivers entries that conflict with the log. Holds whether one of the overwritten entries is on
    /// a majority.
    overwrites: Option<bool>,
    /// Set if the step delivers a snapshot chunk. Holds the snapshot's last entry, and whether the log conflicts with
    /// it.
    installs: Option<(EntryId, bool)>,
    is_quorum_check: bool,
}

impl PreState {
    /// Captures a member's state before `action`. Returns `None` if the member is down.
    pub(super) fn of<P: Policies, K: kv::Rules>(
        cluster: &Cluster<StoreOf<K>, P>,
        id: NodeId,
        action: &Action,
    ) -> Option<PreState> {
        let node = cluster.replica(id)?.node();
        let mut before = PreState {
            vitals: Vitals::of(node),
            snapshot: node.log().snapshot().last,
            leads_outside_voters: leads_outside(node),
            is_sending_snapshot: false,
            overwrites: None,
            installs: None,
            is_quorum_check: matches!(action, Action::Timeout { timer: Timer::CheckQuorum, .. }),
        };
        before.is_sending_snapshot = node.progress().is_some_and(|progress| {
            progress.values().any(|progress| matches!(progress.flow, Flow::Snapshot { .. }))
        });
        if let Action::Deliver { link, position } = action {
            before.inspect_message(cluster, node, *link, *position as usize);
        }
        Some(before)
    }

    /// Notes whether the message at `position` would overwrite entries of `node` or install a snapshot there. A message
    /// of an older term does neither.
    fn inspect_message<P: Policies, K: kv::Rules>(
        &mut self,
        cluster: &Cluster<StoreOf<K>, P>,
        node: &Node<crate::core::raft::Bytes, P::Rules>,
        link: Link,
        position: usize,
    ) {
        let Some(Packet::Raft { envelope, .. }) = cluster.links().on(link).nth(position) else { return };
        if envelope.term < node.term() {
            return;
        }
        match &envelope.message {
            Message::AppendEntries { prev, entries, .. } => {
                let agrees = node.log().id_at(prev.index) == Some(*prev);
                let conflict = entries.iter().find(|entry| {
                    node.log().term_at(entry.id.index).is_some_and(|term| term != entry.id.term)
                });
                let Some(first) = conflict.filter(|_| agrees) else { return };
                let voters = &node.configuration().voters;
                let lost = node.log().range(first.id.index.prev(), node.log().last().index);
                let was_on_majority = lost.map(|entry| entry.id).any(|lost| {
                    let members = cluster.members().iter().filter(|(id, _)| voters.contains(id));
                    let holders = members.filter(|(_, member)| match member.replica() {
                        Some(replica) => replica.node().log().id_at(lost.index) == Some(lost),
                        None => member.disk().synced().entry(lost.index).is_some_and(|held| held.id == lost),
                    });
                    holders.count() > voters.len() / 2
                });
                self.overwrites = Some(was_on_majority);
            }
            Message::InstallSnapshot { snapshot, .. } => {
                let own_term = node.log().term_at(snapshot.last.index);
                self.installs =
                    Some((snapshot.last, own_term.is_some_and(|term| term != snapshot.last.term)));
            }
            _ => {}
        }
    }

    /// Compares with the member's state after the step, and counts the coverage points that the step reached.
    pub(super) fn compare<P: Policies, K: kv::Rules>(
        &self,
        cluster: &Cluster<StoreOf<K>, P>,
        id: NodeId,
        coverage: &mut Coverage,
    ) {
        let Some(node) = cluster.replica(id).map(|replica| replica.node()) else { return };
        let after = Vitals::of(node);
        let snapshot = node.log().snapshot().last;
        let mut count = |point: CoveragePoint, is_reached: bool| {
            if is_reached {
                coverage.point(point);
            }
        };
        if let Some(was_on_majority) = self.overwrites
            && node.log().id_at(self.vitals.last.index) != Some(self.vitals.last)
        {
            count(CoveragePoint::SuffixOverwritten, true);
            count(CoveragePoint::FigureEight, was_on_majority);
        }
        if let Some((last, conflicts)) = self.installs
            && snapshot == last
            && self.snapshot != last
        {
            count(CoveragePoint::SnapshotInstalled, true);
            count(CoveragePoint::SnapshotOverConflict, conflicts);
        }
        let kept_leading = self.vitals.leads.is_some() && after.leads == self.vitals.leads;
        count(
            CoveragePoint::CompactionDuringTransfer,
            kept_leading && self.is_sending_snapshot && snapshot != self.snapshot,
        );
        count(CoveragePoint::JointLeaderOutside, !self.leads_outside_voters && leads_outside(node));
        if self.vitals.leads.is_some() && after.leads.is_none() {
            let is_removed = !node.configuration().is_voter(id) && !node.configuration().is_joint();
            count(
                CoveragePoint::LeaderRemoved,
                is_removed && after.hard_state.term == self.vitals.hard_state.term,
            );
            count(CoveragePoint::QuorumLost, self.is_quorum_check);
        }
        if kept_leading && after.commit > self.vitals.commit {
            let first_new = node.log().term_at(self.vitals.commit.next());
            count(CoveragePoint::CommittedLater, first_new.is_some_and(|term| term < after.hard_state.term));
        }
    }
}

/// Whether the node leads a joint configuration in which it is not an incoming voter.
fn leads_outside<C: Command, R: Rules>(node: &Node<C, R>) -> bool {
    let configuration = node.configuration();
    node.is_leader() && configuration.is_joint() && !configuration.voters.contains(&node.id())
}
