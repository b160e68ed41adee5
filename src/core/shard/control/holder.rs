//! The life of one replica on this member: it bootstraps or joins its group, serves,
//! and is deleted when it has moved away.
//!
//! A directory is created or deleted only after a linearizable read of the map. With a stale map, founders that had
//! lost their directories could bootstrap a second, empty group. A stored replica needs no quorum in the meta group.
//!
//! The *founders* of a group are its initial voters. A group is *unsettled* from a change of its replicas in the map
//! until it reports that it has those voters.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;

use super::observation::ReplicaStatus;
use super::work::{Exit, Job, Outcome, Share, Work};
use crate::core::raft::NodeId;
use crate::core::shard::map::{Change, GroupId, Map};
use crate::core::shard::rules::Rules;

/// The state of a replica, with its id in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Holder {
    /// The member has no directory for it that was ever admitted.
    Absent,
    /// Its directory is left from an earlier run of this member, and is not open yet.
    Stored(NodeId),
    /// It is admitted, and has made no promise yet.
    Opened(NodeId),
    Serving(NodeId),
    /// Its directory stays until the group has replaced the replica.
    Refused(NodeId),
    /// Its group has removed it, and its directory is still to be deleted.
    Removed,
}

impl Holder {
    /// Notes that the peers have turned the replica away. A replica that is not open has nothing to end.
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

        // The replica has moved away. Only a current map proves that: a stale one may predate its arrival.
        if !is_listed && R::may_delete(is_current) {
            return Some(Work::Delete(group));
        }
        match self {
            // After a restart, any map will do. The group must not depend on a quorum in the meta group.
            Holder::Stored(id) if placement.is_some() => return Some(open(own, group, id, map)),
            // A founder gives up its right to bootstrap before it votes, and before its directory is deleted.
            // Otherwise it could later found a second, empty group.
            Holder::Opened(_) | Holder::Refused(_) | Holder::Removed
                if is_unstarted && R::records_start() =>
            {
                return Some(Work::change(Change::Start { group, member: own }));
            }
            Holder::Opened(_) => return Some(Work::Serve(group)),
            // The group itself has removed the replica, so the map need not confirm it.
            Holder::Removed => return Some(Work::Delete(group)),
            Holder::Serving(_) if is_listed => return None,
            // A stale map may list a founder as unstarted that has voted, and has then lost its directory.
            Holder::Absent if is_unstarted && R::may_bootstrap(is_current) => {
                return Some(open(own, group, own, map));
            }
            _ => {}
        }

        // A deletion or a bootstrap may be due, and both need a current map.
        if !is_listed || is_unstarted {
            return Some(Work::Sync(None));
        }
        // The member has no usable replica. If it is leaving the group anyway, it needs no new one.
        if !placement?.replicas.contains(&own) {
            return None;
        }
        // It must join the group. That creates a directory, so it needs a current map too.
        Some(if is_current { Work::Identify(group) } else { Work::Sync(None) })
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
            // Only now does the map count as current.
            (_, Outcome::Synced(_)) => return self.next(own, group, map, true),
            (_, Outcome::Identified { id, has_run }) => return self.join(own, group, map, id, has_run),
            (_, Outcome::Opened(id, admitted)) => {
                *self = Holder::Opened(id);
                if let Err(exit) = admitted {
                    self.exit(exit);
                }
            }
            (Holder::Opened(id), Outcome::Serving) => *self = Holder::Serving(id),
            // The next tick decides, so that failed work is not repeated at once.
            _ => return None,
        }
        self.next(own, group, map, false)
    }

    /// Decides how to join a group that has the id `id` for this member's address. `has_run` says whether a replica has
    /// run under that id. A group's ids only grow, and it has one for each address.
    fn join<R>(self, own: NodeId, group: GroupId, map: &Map, id: NodeId, has_run: bool) -> Option<Work<R>> {
        let placement = map.groups.get(&group)?;
        match self {
            // The group has replaced the refused replica, so its directory can make way for the new one.
            Holder::Refused(refused) if id > refused => Some(Work::Delete(group)),
            // The loss is reported, and the group has yet to replace the id.
            _ if placement.lost.contains(&id) => None,
            // The id is unused, so an empty directory breaks no promise.
            Holder::Absent if !has_run => Some(open(own, group, id, map)),
            // The id belongs to a directory that is lost or outdated.
            // Its votes are forgotten, so it must not run again.
            _ => Some(Work::change(Change::Lose { group, replica: id })),
        }
    }
}

/// The work that opens or creates the directory of the replica `id`.
fn open<R>(own: NodeId, group: GroupId, id: NodeId, map: &Map) -> Work<R> {
    let founders = &map.groups[&group].founders;
    // Only a founder's first replica has the id of its member. Any other learns the configuration from its group.
    let founders = if id == own && founders.contains(&own) { founders.clone() } else { Vec::new() };
    Work::Open { group, id, founders, share: Share::of(own, group, map) }
}

/// Keeps a replica's quota and cache at its part of the member's. A new cache costs a rewrite of the store. So that
/// waits until nothing moves, and until the size is off by more than a fifth.
pub(super) fn resize<R>(
    own: NodeId,
    group: GroupId,
    map: &Map,
    replica: &ReplicaStatus,
) -> Option<(Job, Work<R>)> {
    let share = Share::of(own, group, map);
    // A new quota costs nothing, so it applies at once.
    if share != replica.share {
        return Some((Job::Share(group), Work::SetShare(group, share)));
    }

    let is_off =
        replica.cache_share.is_some_and(|sized_for| 5 * sized_for.abs_diff(share.replicas) > sized_for);
    let is_still = || !map.is_busy() && map.groups.values().all(|placement| placement.unsettled.is_none());
    (is_off && is_still()).then_some((Job::ResizeCache, Work::ResizeCache(group)))
}
