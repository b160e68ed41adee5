//! Asks a cluster for its shards, and reads the [report](ClusterReport), for the commands and `dkv doctor`.

use std::fmt;

use tonic::{Code, Request};

use crate::client::{ClientError, Endpoints, submit};
use crate::proto::dkv::{ClusterReport, GroupReport, MoveReport, ReplicaReport, ReplicaState};
use crate::proto::{metadata, method};

/// The report of the first member that answers. `None` means that the cluster is not sharded.
pub(crate) async fn list(members: &Endpoints) -> Result<Option<ClusterReport>, ClientError> {
    unless_unsharded(submit(members, method::shards::LIST, ()).await)
}

/// Turns the refusal of an unsharded cluster, of release 0.1.0 or of etcd into `None`.
pub(crate) fn unless_unsharded(
    answer: Result<ClusterReport, ClientError>,
) -> Result<Option<ClusterReport>, ClientError> {
    match answer {
        Err(ClientError::Rejected(status))
            if matches!(status.code(), Code::FailedPrecondition | Code::Unimplemented) =>
        {
            Ok(None)
        }
        answer => answer.map(Some),
    }
}

/// Limits a request to one group, if there is one.
pub(crate) fn pinned<T>(mut request: Request<T>, group: Option<u32>) -> Request<T> {
    if let Some(group) = group {
        request.metadata_mut().insert(metadata::SHARD, group.into());
    }
    request
}

impl ClusterReport {
    pub(crate) fn group(&self, number: u32) -> Option<&GroupReport> {
        self.groups.iter().find(|group| group.group == number)
    }

    /// The state of a group's leader.
    pub(crate) fn state_of(&self, number: u32) -> Option<&ReplicaState> {
        self.group(number)?.leader().map(|(_, state)| state)
    }

    /// One sentence for each part of a change that is under way. Empty if all changes are complete.
    pub(crate) fn changes(&self) -> Vec<String> {
        let mut changes = Vec::from_iter(self.moves.first().map(|current| self.describe_move(current)));
        for group in &self.groups {
            if group.is_moving_replicas {
                changes.push(group.describe_replica_move());
            }
            if group.is_retiring && self.moves.is_empty() {
                changes.push(format!("removing group {}", group.group));
            }
        }
        changes
    }

    fn describe_move(&self, &MoveReport { slot_count, from, to, is_switched, .. }: &MoveReport) -> String {
        let step = match [from, to].into_iter().find(|group| self.state_of(*group).is_none()) {
            Some(group) => format!("group {group} has no leader"),
            None if is_switched => "deleting the old copy".to_owned(),
            None => format!("{} keys copied", self.state_of(to).map_or(0, |state| state.received_keys)),
        };
        let queue = match self.moves.len() - 1 {
            0 => String::new(),
            1 => "; 1 more move follows".to_owned(),
            count => format!("; {count} more moves follow"),
        };
        let noun = if slot_count == 1 { "slot" } else { "slots" };
        format!("moving {slot_count} {noun} from group {from} to group {to}: {step}{queue}")
    }
}

impl GroupReport {
    /// The replicas that answer, with their states.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&ReplicaReport, &ReplicaState)> {
        self.replicas.iter().filter_map(|replica| Some((replica, replica.state.as_ref()?)))
    }

    /// The leader of the latest term that has one.
    pub(crate) fn leader(&self) -> Option<(&ReplicaReport, &ReplicaState)> {
        self.running().filter(|(_, state)| state.is_leader).max_by_key(|(_, state)| state.term)
    }

    fn describe_replica_move(&self) -> String {
        let leader = self.leader().map(|(_, state)| state.applied);
        let step = |replica: &ReplicaReport| match (&replica.state, leader) {
            _ if replica.is_leaving => None,
            (None, _) => Some(format!("{} does not run its replica", replica.label())),
            (Some(state), Some(last)) if !state.is_voter => {
                Some(format!("{} has applied {} of {last} entries", replica.label(), state.applied))
            }
            _ => None,
        };
        let step = match (leader, self.replicas.iter().find_map(step)) {
            (None, _) => "the group has no leader".to_owned(),
            (_, step) => step.unwrap_or_else(|| "changing its voters".to_owned()),
        };
        format!("moving replicas of group {}: {step}", self.group)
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

    fn remark(&self) -> &'static str {
        match &self.state {
            _ if self.is_leaving => " (leaving)",
            None => " (down)",
            Some(state) if state.lacks_space => " (no space)",
            Some(state) if !state.is_voter => " (learner)",
            Some(_) => "",
        }
    }
}

/// A table of the groups, followed by the changes that are under way.
impl fmt::Display for ClusterReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let heading = ["group", "leader", "term", "revision", "keys", "MiB", "locks", "replicas", "slots"];
        let rows: Vec<_> =
            [heading.map(str::to_owned)].into_iter().chain(self.groups.iter().map(row)).collect();
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: [usize; 8] = std::array::from_fn(width);
        for [cells @ .., slots] in &rows {
            cells.iter().zip(widths).try_for_each(|(cell, width)| write!(f, "{cell:<width$}  "))?;
            writeln!(f, "{slots}")?;
        }
        self.changes().iter().try_for_each(|change| writeln!(f, "{change}"))
    }
}

/// The figures are those of the leader, or else of the replica that has applied the most.
fn row(group: &GroupReport) -> [String; 9] {
    let shown = group.leader().or_else(|| group.running().max_by_key(|(_, state)| state.applied));
    let figure = |of: fn(&ReplicaState) -> String| shown.map_or("-".to_owned(), |(_, state)| of(state));
    let replicas: Vec<_> = group.replicas.iter().map(|replica| replica.label() + replica.remark()).collect();
    [
        group.group.to_string(),
        group.leader().map_or("none".to_owned(), |(leader, _)| leader.label()),
        figure(|state| state.term.to_string()),
        figure(|state| state.revision.to_string()),
        figure(|state| state.keys.to_string()),
        figure(|state| format!("{:.1}", state.size_bytes as f64 / f64::from(1 << 20))),
        figure(|state| state.locks.to_string()),
        replicas.join(", "),
        group.slots.clone(),
    ]
}
