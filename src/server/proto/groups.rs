//! Looks things up in the report of a sharded cluster.

use super::dkv::{ClusterReport, GroupReport, ReplicaReport, ReplicaState};

impl ClusterReport {
    pub(crate) fn group(&self, number: u32) -> Option<&GroupReport> {
        self.groups.iter().find(|group| group.group == number)
    }

    /// The state of a group's leader.
    pub(crate) fn state_of(&self, number: u32) -> Option<&ReplicaState> {
        self.group(number)?.leader().map(|(_, state)| state)
    }
}

impl GroupReport {
    /// The replica that a member holds and is to keep.
    pub(crate) fn kept_by(&self, member_id: u64) -> Option<&ReplicaReport> {
        self.replicas.iter().find(|replica| replica.member_id == member_id && !replica.is_leaving)
    }

    /// The replicas that answer, with their states.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&ReplicaReport, &ReplicaState)> {
        self.replicas.iter().filter_map(|replica| Some((replica, replica.state.as_ref()?)))
    }

    /// The leader of the latest term that has one.
    pub(crate) fn leader(&self) -> Option<(&ReplicaReport, &ReplicaState)> {
        self.running().filter(|(_, state)| state.is_leader).max_by_key(|(_, state)| state.term)
    }
}

impl ReplicaReport {
    /// The member's name, or its id if it has never started.
    pub(crate) fn label(&self) -> String {
        if self.name.is_empty() {
            format!("{:x}", self.member_id)
        } else {
            self.name.escape_debug().to_string()
        }
    }
}
