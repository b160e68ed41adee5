//! Says in words what a change waits for, and why one was cancelled.

use crate::core::shard::Cause;
use crate::server::proto::dkv::{ClusterReport, GroupReport, MoveReport, ReplicaReport};

pub(super) const META_QUORUM: &str = "a quorum in the meta group";

pub(super) fn reason(cause: Cause) -> String {
    match cause {
        Cause::Operator => "an operator cancelled it".to_owned(),
        Cause::NoRoom(group) => format!("group {group} had no space for the keys"),
        Cause::TooSlow(group) => {
            format!("the slots of group {group} stayed locked, or changed faster than they could be copied")
        }
    }
}

fn names<'a>(replicas: impl Iterator<Item = &'a ReplicaReport>) -> Option<String> {
    Some(replicas.map(ReplicaReport::label).collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
}

/// What a group waits for.
pub(super) fn of_group(group: &GroupReport) -> Option<String> {
    let down = || group.replicas.iter().filter(|replica| replica.state.is_none());
    let Some((_, leader)) = group.leader() else {
        return Some(
            names(down())
                .map_or("an election".to_owned(), |names| format!("a quorum: no replica runs on {names}")),
        );
    };
    if group.vacancies > 0 && !group.is_moving_replicas {
        return Some(match group.expects_member {
            true => "the new member to start and take its missing replica".to_owned(),
            false => "another running voter with space for its missing replica".to_owned(),
        });
    }
    let learner = group.running().find(|(replica, state)| !state.is_voter && !replica.is_leaving);
    let catch_up = learner.map(|(replica, state)| match state.lacks_space {
        true => format!("space on {}", replica.label()),
        false if state.applied >= leader.applied => format!("{} to become a voter", replica.label()),
        false => format!(
            "{} to catch up: it has applied {} of {} entries",
            replica.label(),
            state.applied,
            leader.applied
        ),
    });
    let start = names(down().filter(|replica| !replica.is_leaving))
        .map(|names| format!("the replica on {names} to start"));
    start.or(catch_up).filter(|_| group.is_moving_replicas)
}

/// What the current move waits for.
pub(super) fn of_move(
    report: &ClusterReport,
    &MoveReport { from, to, is_switched, .. }: &MoveReport,
) -> Option<String> {
    let Some(source) = report.state_of(from) else { return Some(format!("a leader in group {from}")) };
    let Some(target) = report.state_of(to) else {
        // A cancelled move needs its target only if it has committed.
        let condition = if report.cancellation.is_some() { ", if the move has committed" } else { "" };
        return Some(format!("a leader in group {to}{condition}"));
    };
    // The next page may be what no longer fits.
    let is_full = target.lacks_space || target.size_bytes + (1 << 20) > target.quota_bytes / 10 * 9;
    if source.has_suspended_slots && source.locks > 0 {
        Some(format!("the transactions that hold locks in group {from}"))
    } else if is_full && !is_switched && report.cancellation.is_none() {
        Some(format!("space in group {to}, which uses {} of {} bytes", target.size_bytes, target.quota_bytes))
    } else {
        None
    }
}
