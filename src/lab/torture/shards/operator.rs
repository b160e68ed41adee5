//! Changes the map during the faults: moves slots and replicas, adds and removes groups, and cancels changes. It also
//! compacts groups, and fills those with a small quota.
//!
//! Any call may fail, so the operator counts only the changes that a later list of the groups shows as complete.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;
use tokio::time::sleep;

use super::ballast::Ballast;
use super::{Load, call_at, lock};
use crate::core::shard::SLOTS;
use crate::server::proto::dkv::{
    Action, ChangeRequest, ChangeResponse, ClusterReport, GroupReport, MoveReplica, MoveSlots,
};
use crate::server::proto::{
    CompactionRequest, CompactionResponse, MemberListRequest, MemberListResponse, method,
};
use crate::sim::cluster::random::Random;

/// The pause between two looks at the groups.
const INTERVAL: Duration = Duration::from_millis(200);

/// The changes that were complete before the faults ended.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Changes {
    pub(super) slot_moves: u64,
    cancelled_moves: u64,
    /// The cancelled moves whose target had no space.
    full_targets: u64,
    replica_moves: u64,
    added_groups: u64,
    removed_groups: u64,
}

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Changes {
            slot_moves,
            cancelled_moves,
            full_targets,
            replica_moves,
            added_groups,
            removed_groups,
        } = self;
        write!(f, "{slot_moves} moves of slots, {replica_moves} of replicas; ")?;
        write!(f, "{cancelled_moves} cancelled, {full_targets} of them for lack of space; ")?;
        write!(f, "{added_groups} groups added, {removed_groups} removed")
    }
}

pub(super) struct Operator {
    load: Arc<Load>,
    random: Random,
    initial_groups: u16,
    /// The latest version of the map, switched move and cancellation that a list has shown.
    version: u64,
    epoch: u64,
    cancelled: u64,
    ballast: Option<Ballast>,
    /// The members of each group when its replicas last stood still.
    holders: BTreeMap<u32, BTreeSet<u64>>,
}

impl Operator {
    pub(super) fn new(load: Arc<Load>, initial_groups: u16, seed: u64) -> Operator {
        Operator {
            load,
            random: Random::new(seed),
            initial_groups,
            version: 0,
            epoch: 0,
            cancelled: 0,
            ballast: None,
            holders: BTreeMap::new(),
        }
    }

    pub(super) async fn run(mut self, stop: watch::Receiver<bool>) {
        while !*stop.borrow() {
            sleep(INTERVAL).await;
            let address = self.random.pick(&self.load.addresses).clone();
            let listed = call_at::<(), ClusterReport>(&address, method::shards::LIST, None, ()).await.ok();
            let Some(report) = listed.filter(|report| report.version >= self.version && !*stop.borrow())
            else {
                continue;
            };
            self.count(&report);
            let method = method::cluster::MEMBER_LIST;
            let list = MemberListRequest { linearizable: false };
            let listed =
                call_at::<_, MemberListResponse>(&address, method, None, list).await.unwrap_or_default();
            let names = listed.members.into_iter().map(|member| member.name).collect();
            let cancel = self
                .random
                .chance(if report.moves.is_empty() { 150 } else { 20 })
                .then_some(Action::Cancel(()));
            for action in
                [self.change_slots(&report), self.move_replica(&report, names), cancel].into_iter().flatten()
            {
                let request = ChangeRequest { action: Some(action) };
                call_at::<_, ChangeResponse>(&address, method::shards::CHANGE, None, request).await.ok();
            }
            self.ballast =
                match (self.ballast.take(), report.moves.get(1).and_then(|next| report.group(next.to))) {
                    (Some(ballast), _) => ballast.expire(&address).await,
                    (None, Some(target)) if self.random.chance(100) => Ballast::add(&address, target).await,
                    (None, _) => None,
                };
            let group = self.random.pick(&report.groups);
            let state = group.replicas.iter().find_map(|replica| replica.state.as_ref());
            if let Some(state) = state.filter(|_| self.random.chance(200)) {
                let request =
                    CompactionRequest { revision: state.revision.cast_signed(), ..Default::default() };
                call_at::<_, CompactionResponse>(&address, method::kv::COMPACT, Some(group.group), request)
                    .await
                    .ok();
            }
        }
    }

    fn count(&mut self, report: &ClusterReport) {
        let mut changes = lock(&self.load.changes);
        self.version = report.version;
        if let Some(current) = report.moves.first().filter(|it| it.is_switched && it.epoch > self.epoch) {
            self.epoch = current.epoch;
            changes.slot_moves += 1;
        }
        if let Some(it) =
            report.cancellation.as_ref().filter(|it| report.moves.is_empty() && it.version > self.cancelled)
        {
            self.cancelled = it.version;
            changes.cancelled_moves += 1;
            changes.full_targets += u64::from(it.reason.contains("no space"));
        }
        for group in report.groups.iter().filter(|group| !group.is_moving_replicas) {
            let holders: BTreeSet<u64> = group.replicas.iter().map(|replica| replica.member_id).collect();
            let moved = self.holders.get(&group.group).map_or(0, |before| holders.difference(before).count());
            changes.replica_moves += moved as u64;
            self.holders.insert(group.group, holders);
        }
        // Groups are numbered from 1, and no number is used twice.
        let initial = u64::from(self.initial_groups);
        let last = report.groups.iter().map(|group| u64::from(group.group)).max().unwrap_or(0);
        changes.added_groups = changes.added_groups.max(last.saturating_sub(initial));
        changes.removed_groups = (initial + changes.added_groups).saturating_sub(report.groups.len() as u64);
    }

    /// The number of groups stays within one of the initial number, and reaches at least two.
    fn change_slots(&mut self, report: &ClusterReport) -> Option<Action> {
        if !report.moves.is_empty() || report.groups.iter().any(|group| group.is_retiring) {
            return None;
        }
        let count = report.groups.len();
        let initial = usize::from(self.initial_groups);
        let group = self.random.pick(&report.groups).group;
        Some(match if count == 1 { 0 } else { self.random.below(8) } {
            0 if count <= initial => Action::Add(()),
            1 if count >= initial && count > 2 => Action::Remove(group),
            2 => Action::RebalanceWithout(String::new()),
            _ => {
                let length = self.random.between(1, u64::from(SLOTS) / 4);
                let first = self.random.between(0, u64::from(SLOTS) - length);
                Action::MoveSlots(MoveSlots { slots: format!("{first}-{}", first + length - 1), to: group })
            }
        })
    }

    /// Moves a replica between two of the members with these names. Seldom redirects a move that is under way.
    fn move_replica(&mut self, report: &ClusterReport, names: Vec<String>) -> Option<Action> {
        let is_moving = report.groups.iter().any(|group| group.is_moving_replicas);
        if !self.random.chance(if is_moving { 20 } else { 400 }) {
            return None;
        }
        let GroupReport { group, replicas, .. } = self.random.pick(&report.groups);
        let is_holder =
            |name: &String| replicas.iter().any(|replica| replica.name == *name && !replica.is_leaving);
        let (holders, others): (Vec<_>, Vec<_>) = names.into_iter().partition(is_holder);
        let mut pick = |names: &[String]| (!names.is_empty()).then(|| self.random.pick(names).clone());
        Some(Action::MoveReplica(MoveReplica { group: *group, from: pick(&holders)?, to: pick(&others)? }))
    }
}
