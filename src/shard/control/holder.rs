//! The life of one replica on this member: it bootstraps or joins its group, serves, and is deleted when it has moved away.
//!
//! A directory is created or deleted only after a linearizable read of the map. With a stale map, founders that had lost
//! their directories could bootstrap a second, empty group. A stored replica needs no quorum in the meta group.

use alloc::vec::Vec;

use super::observation::ReplicaStatus;
use super::work::{Exit, Job, Outcome, Share, Work};
use crate::raft::NodeId;
use crate::shard::map::{Change, GroupId, Map};
use crate::shard::rules::Rules;

/// The state of a replica, with its id in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Holder {
    Absent,
    Stored(NodeId),
    /// It is admitted, and has made no promise yet.
    Opened(NodeId),
    Serving(NodeId),
    /// Its directory stays until the group has replaced the replica.
    Refused(NodeId),
    Removed,
}

impl Holder {
    pub(super) fn exit(&mut self, exit: Exit) {
        if let Holder::Opened(id) | Holder::Serving(id) = *self {
            *self = if exit == Exit::Refused { Holder::Refused(id) } else { Holder::Removed };
        }
    }

    /// The next work. `is_current` says whether the map has just been read linearizably.
    pub(super) fn next<R: Rules>(
        self,
        own: NodeId,
        group: GroupId,
        map: &Map,
        is_current: bool,
    ) -> Option<Work<R>> {
        let placement = map.groups.get(&group);
        let is_listed = placement.is_some_and(|it| it.holders().any(|member| member == own));
        let is_unstarted = placement.is_some_and(|it| it.unstarted.contains(&own));
        Some(match self {
            _ if !is_listed && R::may_delete(is_current) => Work::Delete(group),
            Holder::Stored(id) if placement.is_some() => open(own, group, id, map),
            Holder::Opened(_) | Holder::Refused(_) | Holder::Removed
                if is_unstarted && R::records_start() =>
            {
                Work::change(Change::Start { group, member: own })
            }
            Holder::Opened(_) => Work::Serve(group),
            Holder::Removed => Work::Delete(group),
            Holder::Serving(_) if is_listed => return None,
            Holder::Absent if is_unstarted && R::may_bootstrap(is_current) => open(own, group, own, map),
            _ if !is_listed || is_unstarted => Work::Sync(None),
            _ if !placement?.replicas.contains(&own) => return None,
            _ if is_current => Work::Identify(group),
            _ => Work::Sync(None),
        })
    }

    /// Takes the outcome of its work, and returns what follows at once.
    pub(super) fn follow_up<R: Rules>(
        &mut self,
        own: NodeId,
        group: GroupId,
        map: &Map,
        outcome: Outcome,
    ) -> Option<Work<R>> {
        match (*self, outcome) {
            (_, Outcome::Synced(_)) => return self.next(own, group, map, true),
            (_, Outcome::Identified { id, has_run }) => return self.join(own, group, map, id, has_run),
            (_, Outcome::Opened(id, admitted)) => {
                *self = Holder::Opened(id);
                admitted.unwrap_or_else(|exit| self.exit(exit));
            }
            (Holder::Opened(id), Outcome::Serving) => *self = Holder::Serving(id),
            _ => return None,
        }
        self.next(own, group, map, false)
    }

    /// An id that has run belongs to a lost directory. A group's ids only grow, and it has one for each address.
    fn join<R>(self, own: NodeId, group: GroupId, map: &Map, id: NodeId, has_run: bool) -> Option<Work<R>> {
        let placement = map.groups.get(&group)?;
        match self {
            Holder::Refused(refused) if id > refused => Some(Work::Delete(group)),
            _ if placement.lost.contains(&id) => None,
            Holder::Absent if !has_run => Some(open(own, group, id, map)),
            _ => Some(Work::change(Change::Lose { group, replica: id })),
        }
    }
}

fn open<R>(own: NodeId, group: GroupId, id: NodeId, map: &Map) -> Work<R> {
    let founders = &map.groups[&group].founders;
    let founders = if id == own && founders.contains(&own) { founders.clone() } else { Vec::new() };
    Work::Open { group, id, founders, share: Share::of(own, group, map) }
}

/// Keeps a replica's quota and cache at its part of the member's. A new cache costs a rewrite of the store. So that waits
/// until nothing moves, and until the size is off by more than a fifth.
pub(super) fn resize<R>(
    own: NodeId,
    group: GroupId,
    map: &Map,
    replica: &ReplicaStatus,
) -> Option<(Job, Work<R>)> {
    let share = Share::of(own, group, map);
    if share != replica.share {
        return Some((Job::Share(group), Work::SetShare(group, share)));
    }
    let is_off =
        replica.cache_share.is_some_and(|sized_for| 5 * sized_for.abs_diff(share.replicas) > sized_for);
    let is_still = || !map.is_busy() && map.groups.values().all(|placement| placement.unsettled.is_none());
    (is_off && is_still()).then_some((Job::ResizeCache, Work::ResizeCache(group)))
}
