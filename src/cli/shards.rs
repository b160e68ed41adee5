//! Asks a cluster for its shards, and reads the [report](ClusterReport), for the commands and `dkv doctor`.

use std::fmt;

use tonic::{Code, Request};

use crate::server::client::{ClientError, Endpoints, submit};
use crate::server::proto::dkv::{ClusterReport, GroupReport, MoveReport, ReplicaReport, ReplicaState};
use crate::server::proto::{metadata, method};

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

/// What a change waits for, or else what it does.
fn step(waits_for: &str, progress: &str) -> String {
    if waits_for.is_empty() { progress.to_owned() } else { format!("waiting for {waits_for}") }
}

impl ClusterReport {
    /// One sentence for each part of a change that is under way. Empty if all changes are complete.
    pub(crate) fn changes(&self) -> Vec<String> {
        let mut changes = Vec::from_iter(self.moves.first().map(|current| self.describe_move(current)));
        for group in &self.groups {
            let number = group.group;
            let has_copy = group.leader().is_some_and(|(_, state)| state.has_copy);
            if group.is_moving_replicas {
                let step = step(&group.waits_for, "changing its voters or its leader");
                changes.push(format!("moving replicas of group {number}: {step}"));
            }
            if group.is_retiring && self.moves.is_empty() {
                changes.push(format!(
                    "removing group {number}: {}",
                    step(&group.waits_for, "ending its transactions")
                ));
            } else if has_copy && self.moves.is_empty() {
                changes.push(format!("deleting the copy of a cancelled move in group {number}"));
            }
        }
        changes
    }

    /// One sentence for each group that waits for something without being part of a change.
    pub(crate) fn notes(&self) -> Vec<String> {
        self.notes_since(None)
    }

    /// As [`notes`](ClusterReport::notes). A replica must also have applied what its leader had in the `earlier` report.
    pub(crate) fn notes_since(&self, earlier: Option<&ClusterReport>) -> Vec<String> {
        let note = |group: &GroupReport| {
            let reached = earlier.and_then(|report| report.state_of(group.group)).map_or(0, |it| it.applied);
            let stated = Some(group.waits_for.clone()).filter(|reason| !reason.is_empty());
            Some(format!("group {} waits for {}", group.group, stated.or_else(|| group.lacks(reached))?))
        };
        self.groups.iter().filter(|group| !group.is_moving_replicas).filter_map(note).collect()
    }

    fn describe_move(
        &self,
        &MoveReport { slot_count, from, to, is_switched, ref waits_for, .. }: &MoveReport,
    ) -> String {
        let copied = format!("{} keys copied", self.state_of(to).map_or(0, |state| state.received_keys));
        let step = match self.cancellation {
            _ if is_switched => step(waits_for, "deleting the old copy"),
            Some(_) => format!("cancelled; {}", step(waits_for, "undoing it, unless it has committed")),
            None => step(waits_for, &copied),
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
    /// The first replica that the group cannot count on, and why. Each must have applied the entry `reached`.
    fn lacks(&self, reached: u64) -> Option<String> {
        let (_, leader) = self.leader()?;
        // A replica may not know yet that it was removed. A leader of an earlier release may list no voters.
        let votes = |member_id| leader.voters.is_empty() || leader.voters.contains(&member_id);
        self.replicas.iter().filter(|replica| !replica.is_leaving).find_map(|replica| {
            let name = replica.label();
            match &replica.state {
                None => Some(format!("the replica on {name}, which does not run or does not answer")),
                Some(state) if !state.is_voter || !votes(replica.member_id) => {
                    Some(format!("{name} to become a voter"))
                }
                Some(state) if state.applied < reached => {
                    Some(format!("{name} to catch up: it has applied {} of {reached} entries", state.applied))
                }
                Some(_) => None,
            }
        })
    }
}

impl ReplicaReport {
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
        let heading =
            ["group", "leader", "term", "revision", "keys", "MiB", "locks", "oldest", "replicas", "slots"];
        let rows: Vec<_> =
            [heading.map(str::to_owned)].into_iter().chain(self.groups.iter().map(row)).collect();
        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: [usize; 9] = std::array::from_fn(width);
        for [cells @ .., slots] in &rows {
            cells.iter().zip(widths).try_for_each(|(cell, width)| write!(f, "{cell:<width$}  "))?;
            writeln!(f, "{slots}")?;
        }
        self.changes().iter().chain(&self.notes()).try_for_each(|line| writeln!(f, "{line}"))?;
        let mut cancelled = self.cancellation.iter().filter(|_| self.moves.is_empty());
        cancelled.try_for_each(|it| writeln!(f, "the latest move of slots was not completed: {}", it.reason))
    }
}

/// The figures are those of the leader, or else of the replica that has applied the most.
fn row(group: &GroupReport) -> [String; 10] {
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
        figure(|state| state.oldest_revision.map_or("-".to_owned(), |oldest| oldest.to_string())),
        replicas.join(", "),
        group.slots.clone(),
    ]
}
