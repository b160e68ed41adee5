//! Checks the repairs that a leader makes by itself. The observer sees a host's inputs and the entries that it appends,
//! and shares no code or state with the steward.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use core::time::Duration;

use super::properties::{Checked, Property, Violation};
use crate::core::host::Input;
use crate::core::machine::{Region, Settings};
use crate::core::raft::{Bytes, Index, Node, NodeId, Raft};

/// What one process has been told about the other members. Times are by its own clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Observer {
    settings: Settings,
    /// For each member that gossip reports as dead: since when nothing has contradicted that, and the commit index
    /// then.
    hinted: BTreeMap<NodeId, (Duration, Index)>,
    pub(super) released: BTreeSet<NodeId>,
    /// The members that the host has reported as dead, and as the spares that replace them.
    pub(super) dead: BTreeSet<NodeId>,
    pub(super) successors: BTreeSet<NodeId>,
    replaced_at: Option<Duration>,
    /// The commit index from when this process began to lead with a preferred region.
    prefers_since: Option<Index>,
    pub(super) moved_leader_at: Option<Duration>,
}

impl Observer {
    pub(super) fn hints(&self) -> BTreeSet<NodeId> {
        self.hinted.keys().copied().collect()
    }

    pub(super) fn auto_replace(&self) -> bool {
        self.settings.auto_replace
    }

    /// The preferred region, and the entry that the next leader must have.
    pub(super) fn preference(&self) -> Option<(&Region, Index)> {
        self.settings.leader_region.as_ref().zip(self.prefers_since)
    }

    /// The host is about to take this input.
    pub(super) fn watch(&mut self, now: Duration, node: &Node<Bytes, Raft>, input: &Input) {
        let start = (now, node.commit_index());
        match input {
            Input::Hints(dead) => {
                self.hinted.retain(|id, _| dead.contains(id));
                for id in dead {
                    self.hinted.entry(*id).or_insert(start);
                }
            }
            // A packet shows that its sender is alive, so its silence starts over.
            Input::Packet(packet) => {
                if let Some(since) = self.hinted.get_mut(&packet.from()) {
                    *since = start;
                }
            }
            Input::Released(members) => self.released.clone_from(members),
            Input::Machine(report) => self.settings.clone_from(&report.settings),
            _ => {}
        }
        let prefers = node.is_leader() && self.settings.leader_region.is_some();
        self.prefers_since = prefers.then(|| self.prefers_since.unwrap_or(node.commit_index()));
        if !node.is_leader() {
            self.discount_silence(now, node);
        }
    }

    /// Until now the process could not have heard the others, because it did not lead or was paused.
    pub(super) fn discount_silence(&mut self, now: Duration, node: &Node<Bytes, Raft>) {
        self.hinted.values_mut().for_each(|since| *since = (now, node.commit_index()));
    }

    /// The leader treats a member as dead. Returns the commit index from before the member's silence.
    pub(super) fn check_dead(&self, now: Duration, id: NodeId) -> Result<Index, Violation> {
        let Settings { auto_replace, dead_after, .. } = self.settings;
        let detail = match self.hinted.get(&id) {
            _ if !auto_replace => format!("{id} counts as dead although auto-replace is off"),
            None => format!("{id} counts as dead although gossip does not say so"),
            Some((since, _)) if now - *since < dead_after => {
                format!("{id} counts as dead after {:?} of {dead_after:?}", now - *since)
            }
            Some((_, committed)) => return Ok(*committed),
        };
        Err(Property::DeathConfirmed.violated(detail))
    }

    /// The leader replaces a voter. At least `dead-after` must have passed since its previous replacement.
    pub(super) fn check_pace(&mut self, now: Duration) -> Checked {
        let Some(previous) = self.replaced_at.replace(now) else { return Ok(()) };
        let interval = now - previous;
        Property::OneReplacementAtATime.require(interval >= self.settings.dead_after, || {
            format!("two replacements are {interval:?} apart")
        })
    }
}
