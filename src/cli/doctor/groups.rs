//! Checks the data groups of a running sharded cluster.
//!
//! The checks compare reports over a few seconds. A finding counts only if it lasts for all that time.

use std::collections::BTreeMap;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::Request;

use super::members::{DIVERGENCE_REMEDY, PAUSE, SETTLE_TIMEOUT, TIMEOUT};
use super::{Finding, Problem};
use crate::cli::findings;
use crate::cli::shards::{list, pinned};
use crate::core::health::{Group, Observations, Peer, Replica, Shards, Store};
use crate::core::raft::NodeId;
use crate::server::client::{Endpoints, submit};
use crate::server::node::monitor::digest::is_too_large_to_hash;
use crate::server::proto::dkv::{ClusterReport, GroupReport, ReplicaReport, ReplicaState};
use crate::server::proto::{HashKvRequest, HashKvResponse, method};

/// A running member of the meta group.
pub(super) struct Host {
    pub(super) endpoint: Endpoints,
    pub(super) is_on_disk: bool,
}

/// Adds the findings for all groups, and returns the last report. `hosts` has the members that answer, by id.
pub(super) async fn examine(
    asked: &Endpoints,
    hosts: &BTreeMap<u64, Host>,
    findings: &mut Vec<Finding>,
) -> Option<ClusterReport> {
    let end = Instant::now() + SETTLE_TIMEOUT;
    let mut first = None;
    let last = loop {
        let (report, found) = match list(asked).await {
            Ok(report) => {
                let report = report?;
                let found = diagnose(first.get_or_insert_with(|| report.clone()), &report);
                (Some(report), found)
            }
            Err(error) => {
                let reason = format!("cannot list the data groups: {error}");
                let remedy = "Start a majority of the members, and run `dkv doctor` again";
                (None, vec![Finding::new("the cluster", Problem::LostQuorum, reason, remedy)])
            }
        };
        if found.iter().all(Finding::is_harmless) || Instant::now() >= end {
            findings.extend(found);
            break report?;
        }
        sleep(PAUSE).await;
    };
    let hashes = hashes(&last, hosts).await;
    if let Ok(Some(after)) = list(asked).await {
        findings.extend(last.groups.iter().filter_map(|group| differences(group, &after, &hashes)));
    }
    Some(last)
}

/// The findings of the report `now`. `first` is the earliest report.
fn diagnose(first: &ClusterReport, now: &ClusterReport) -> Vec<Finding> {
    let mut findings = Vec::new();
    for group in &now.groups {
        let before = first.state_of(group.group);
        findings.extend(quorum(group));
        for replica in &group.replicas {
            findings.extend(check_replica(group, replica, before));
            findings.extend(diagnose_report(&observe_replica(group, replica)));
        }
        findings.extend(before.and_then(|before| stuck_transactions(group, before)));
    }
    findings.extend(diagnose_report(&observe_vacancies(now)));
    findings.extend(stuck_move(first, now));
    findings
}

/// What the members of an older release would find in a report. Later ones find it themselves.
fn diagnose_report(observations: &Observations) -> impl Iterator<Item = Finding> + use<> {
    findings::diagnose(observations).into_iter().map(|body| Finding { place: body.subject.clone(), body })
}

fn observe_vacancies(report: &ClusterReport) -> Observations {
    let mut shards = Shards::default();
    for group in &report.groups {
        shards.groups.insert(group.group, Group { vacancies: group.vacancies as usize, ..Group::default() });
    }
    Observations { shards: Some(shards), ..Observations::default() }
}

fn observe_replica(group: &GroupReport, replica: &ReplicaReport) -> Observations {
    let own = NodeId(replica.member_id);
    let mut shards = Shards::default();
    if let Some(state) = &replica.state {
        // A report has one flag for a full store and a full disk.
        let is_full = state.lacks_space && state.size_bytes >= state.quota_bytes;
        let store = Store {
            used_bytes: state.size_bytes,
            quota_bytes: Some(state.quota_bytes),
            is_full,
            ..Store::default()
        };
        let is_disk_full = state.lacks_space && !is_full;
        shards.replicas.insert(
            group.group,
            Replica { store, is_disk_full, problems: state.problems.clone(), ..Replica::default() },
        );
    }
    let members = [(own, Peer { name: replica.name.clone(), ..Peer::default() })].into();
    Observations { own, members, shards: Some(shards), ..Observations::default() }
}

fn quorum(group: &GroupReport) -> Option<Finding> {
    let running = group.running().count();
    let all = group.replicas.len();
    // A leader that has lost its quorum takes a while to step down. During a move, not every replica votes.
    if group.leader().is_some() && (running > all / 2 || group.is_moving_replicas) {
        return None;
    }
    let (state, remedy) = if running > all / 2 {
        ("no leader", "Check that the members can reach each other's peer addresses (see `dkv member list`)")
    } else {
        (
            "no quorum",
            "Start the members with the missing replicas. If they are permanently lost, restore a backup",
        )
    };
    let reason =
        format!("{state}: {running} of {all} replicas answer, and slots {} are unavailable", group.slots);
    Some(Finding::new(format_args!("group {}", group.group), Problem::LostQuorum, reason, remedy))
}

/// `before` is the state of the group's leader in the first report.
fn check_replica(
    group: &GroupReport,
    replica: &ReplicaReport,
    before: Option<&ReplicaState>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let place = format!("group {} on {}", group.group, replica.label());
    let mut find = |problem, reason: String, remedy: &str| {
        findings.push(Finding::new(&place, problem, reason, remedy));
    };
    let Some(ReplicaState { applied, is_voter, .. }) = &replica.state else {
        if !replica.is_leaving {
            let remedy = "Start the member, or read its log. If its data is lost, start it with --replace \
                          and an empty data directory";
            find(
                Problem::SilentReplica,
                "the member does not answer, or does not run the replica".into(),
                remedy,
            );
        }
        return findings;
    };
    if let Some(reached) = before.map(|leader| leader.applied)
        && *applied < reached
        && *is_voter
        && !replica.is_leaving
    {
        let reason = format!("the applied index is {applied}, and the group has reached {reached}");
        let remedy = "Check that this member and its peers can reach each other's peer addresses (see \
                      `dkv member list`). If they can, wait for it to catch up";
        find(Problem::StaleMember, reason, remedy);
    }
    findings
}

/// Reports only count locks. So they are known to be the same ones only in a group that has applied nothing.
fn stuck_transactions(group: &GroupReport, before: &ReplicaState) -> Option<Finding> {
    let (_, ReplicaState { applied, locks, records, .. }) = group.leader()?;
    (*applied == before.applied && locks + records > 0).then(|| {
        let reason = format!(
            "for {} seconds, {locks} transactions have held locks and {records} committed ones have not finished",
            SETTLE_TIMEOUT.as_secs()
        );
        let remedy = "A transaction needs a leader in each of its groups. Repair those groups; the members then \
                      finish or abort it by themselves";
        Finding::new(format_args!("group {}", group.group), Problem::StuckTransaction, reason, remedy)
    })
}

fn stuck_move(first: &ClusterReport, now: &ClusterReport) -> Option<Finding> {
    let current = now.moves.first().filter(|current| {
        first
            .moves
            .first()
            .is_some_and(|it| (it.epoch, it.is_switched) == (current.epoch, current.is_switched))
    })?;
    let is_blocked = |group| now.state_of(group).is_none_or(|state| state.lacks_space);
    // Each step is an entry in the source or the target, but the writes of clients are too.
    let progress = |report: &ClusterReport| {
        let received = report.state_of(current.to).map(|state| state.received_keys);
        let acting = if current.is_switched { current.from } else { current.to };
        let applied = report.state_of(acting).map(|state| state.applied);
        (received, applied.filter(|_| !is_blocked(current.from) && !is_blocked(current.to)))
    };
    (progress(first) == progress(now)).then(|| {
        let reason = format!("no progress for {} seconds in {}", SETTLE_TIMEOUT.as_secs(), now.changes()[0]);
        let remedy = "A move needs leaders in the meta group, the source and the target, and space in the target. \
                      It resumes by itself once it has them, and `dkv shard cancel` undoes it";
        Finding::new("the cluster", Problem::StuckMove, reason, remedy)
    })
}

/// The hash of each replica that is small enough, by group and member. Each member has [`TIMEOUT`] for all its hashes.
async fn hashes(report: &ClusterReport, hosts: &BTreeMap<u64, Host>) -> BTreeMap<(u32, u64), u32> {
    let mut tasks = JoinSet::new();
    for (&member, host) in hosts {
        let replicas = report.groups.iter().flat_map(GroupReport::running);
        let groups: Vec<_> = replicas
            .filter(|(replica, state)| {
                replica.member_id == member && !is_too_large_to_hash(host.is_on_disk, state.size_bytes)
            })
            .map(|(_, state)| state.group)
            .collect();
        let endpoint = host.endpoint.only(&host.endpoint.endpoints[0]);
        tasks.spawn(async move {
            let mut hashes = Vec::new();
            let all = async {
                for group in groups {
                    let request = pinned(Request::new(HashKvRequest::default()), Some(group));
                    let found = submit::<HashKvRequest, HashKvResponse>(
                        &endpoint,
                        method::maintenance::HASH_KV,
                        request,
                    )
                    .await;
                    hashes.extend(found.map(|found| ((group, member), found.hash)));
                }
            };
            drop(timeout(crate::server::client::command_timeout().unwrap_or(TIMEOUT), all).await);
            hashes
        });
    }
    tasks.join_all().await.into_iter().flatten().collect()
}

/// A move changes keys without a new revision. So hashes are compared between replicas that had the same applied index
/// both before and `after` they were computed.
fn differences(
    group: &GroupReport,
    after: &ClusterReport,
    hashes: &BTreeMap<(u32, u64), u32>,
) -> Option<Finding> {
    let later = after.group(group.group)?;
    let still = group.running().filter_map(|(replica, state)| {
        let (_, then) = later.running().find(|(other, _)| other.member_id == replica.member_id)?;
        let hash = hashes.get(&(group.group, replica.member_id)).filter(|_| then.applied == state.applied)?;
        Some((replica.label(), state.applied, *hash))
    });
    let still: Vec<_> = still.collect();
    still.iter().find_map(|(one, applied, hash)| {
        let (other, ..) = still.iter().find(|other| other.1 == *applied && other.2 != *hash)?;
        let reason = format!("{one} and {other} have different data at applied index {applied}");
        let place = format!("group {}", group.group);
        Some(Finding::new(place, Problem::ReplicasDiffer, reason, DIVERGENCE_REMEDY))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::proto::dkv::MoveReport;

    /// Two groups on three members. The first member leads both.
    fn healthy() -> ClusterReport {
        let group = |group| {
            let replica = |member_id| {
                let state = ReplicaState {
                    group,
                    is_leader: member_id == 1,
                    is_voter: true,
                    applied: 10,
                    quota_bytes: 100,
                    ..ReplicaState::default()
                };
                ReplicaReport { member_id, state: Some(state), ..ReplicaReport::default() }
            };
            GroupReport { group, replicas: (1..=3).map(replica).collect(), ..GroupReport::default() }
        };
        ClusterReport { groups: vec![group(1), group(2)], ..ClusterReport::default() }
    }

    fn state(report: &mut ClusterReport, group: usize, member: usize) -> &mut ReplicaState {
        report.groups[group - 1].replicas[member - 1].state.as_mut().expect("it runs")
    }

    fn problems(first: &ClusterReport, change: fn(&mut ClusterReport)) -> Vec<Problem> {
        let mut now = first.clone();
        change(&mut now);
        let kind = |finding: Finding| Problem::ALL.iter().copied().find(|kind| finding.is(*kind));
        diagnose(first, &now).into_iter().filter_map(kind).collect()
    }

    #[test]
    fn each_fault_of_a_group_is_named() {
        let found = |change| problems(&healthy(), change);
        assert_eq!(found(|_| ()), []);
        assert_eq!(found(|now| now.groups[0].replicas[2].state = None), [Problem::SilentReplica]);
        assert_eq!(found(|now| now.groups[0].vacancies = 1), [Problem::MissingReplica]);
        assert_eq!(found(|now| state(now, 1, 1).is_leader = false), [Problem::LostQuorum]);
        assert_eq!(
            found(|now| now.groups[0].replicas[1..].iter_mut().for_each(|replica| replica.state = None)),
            [Problem::LostQuorum, Problem::SilentReplica, Problem::SilentReplica]
        );
        assert_eq!(found(|now| state(now, 2, 2).applied = 9), [Problem::StaleMember]);
        assert_eq!(found(|now| state(now, 2, 2).lacks_space = true), [Problem::FullDisk]);
        assert_eq!(found(|now| state(now, 2, 2).size_bytes = 95), [Problem::NearlyFullStore]);
        let fill = |now: &mut ClusterReport| {
            let full = state(now, 2, 2);
            full.size_bytes = 100;
            full.lacks_space = true;
        };
        assert_eq!(found(fill), [Problem::FullStore]);
    }

    #[test]
    fn locks_and_moves_are_stuck_only_without_progress() {
        let mut locked = healthy();
        state(&mut locked, 1, 1).locks = 1;
        assert_eq!(problems(&locked, |_| ()), [Problem::StuckTransaction]);
        assert_eq!(problems(&locked, |now| state(now, 1, 1).applied += 1), []);

        let moving = ClusterReport {
            moves: vec![MoveReport { from: 1, to: 2, ..MoveReport::default() }],
            ..healthy()
        };
        assert_eq!(problems(&moving, |_| ()), [Problem::StuckMove]);
        assert_eq!(problems(&moving, |now| now.moves[0].is_switched = true), []);
        assert_eq!(problems(&moving, |now| state(now, 2, 1).applied += 1), []);
        let busy_without_source = |now: &mut ClusterReport| {
            state(now, 2, 1).applied += 1;
            state(now, 1, 1).is_leader = false;
        };
        assert_eq!(problems(&moving, busy_without_source), [Problem::LostQuorum, Problem::StuckMove]);
    }

    #[test]
    fn hashes_count_only_at_one_applied_index() {
        let before = healthy();
        let hashes = [((1, 1), 7), ((1, 2), 7), ((1, 3), 8)].into();
        let mut after = healthy();
        assert!(differences(&before.groups[0], &after, &hashes).is_some());
        state(&mut after, 1, 3).applied += 1;
        assert!(differences(&before.groups[0], &after, &hashes).is_none());
    }
}
