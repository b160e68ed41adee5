//! What a member sees of the cluster and of its own replicas. Any of it may be stale.
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order. The *founders* of a group are its
//! initial voters.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::work::Share;
use crate::core::kv::EngineError;
use crate::core::machine::{Level, Meta, Tables};
use crate::core::raft::{Index, NodeId};
use crate::core::shard::admin::Survey;
use crate::core::shard::map::{GroupId, Map, Placement};
use crate::core::shard::message::TxnId;
use crate::core::shard::replicas::Replica;
use crate::core::shard::state::{self, Ownership, RECORD};

/// A member of the meta group or of a data group.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: NodeId,
    /// Empty until the member has started.
    pub(crate) name: String,
    /// Its peer addresses, in one spelling.
    pub(crate) addresses: Vec<String>,
    pub(crate) is_voter: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Observation {
    pub(crate) map: Option<Arc<Map>>,
    /// The members of the meta group, no older than the map.
    pub(crate) members: Vec<Member>,
    pub(crate) leads_meta: bool,
    /// The members that gossip reports as alive.
    pub(crate) alive: BTreeSet<NodeId>,
    /// The members that the leader of the meta group is about to remove, and the spares that will get their votes.
    pub(crate) dead: BTreeSet<NodeId>,
    pub(crate) successors: BTreeSet<NodeId>,
    /// The members that the host of the meta group knows to hold no replica.
    pub(crate) released: BTreeSet<NodeId>,
    /// The replicas that serve on this member.
    pub(crate) replicas: BTreeMap<GroupId, ReplicaStatus>,
    /// What the members have answered. It comes with [`Outcome::Surveyed`](super::Outcome::Surveyed).
    pub(crate) survey: Option<Survey>,
}

impl Observation {
    pub(super) fn is_member(&self, id: NodeId) -> bool {
        self.members.iter().any(|member| member.id == id)
    }
}

/// A replica on this member.
#[derive(Debug)]
pub(crate) struct ReplicaStatus {
    pub(crate) id: NodeId,
    pub(crate) is_leader: bool,
    /// The members of its group. Only a leader needs to list them.
    pub(crate) members: Vec<Member>,
    pub(crate) has_old_accounts: bool,
    pub(crate) share: Share,
    /// For how many replicas its cache was sized, if its store is on disk.
    pub(crate) cache_share: Option<u64>,
    pub(crate) store: StoreStatus,
}

/// The open work in the store of a replica.
#[derive(Debug)]
pub(crate) struct StoreStatus {
    /// `None` until the group has got its initial slots.
    pub(super) ownership: Option<Ownership>,
    /// The transactions with a lock or a record, each with the entry of its last renewal.
    pub(super) open: Vec<(TxnId, Option<Index>)>,
    pub(super) level: Level,
}

impl StoreStatus {
    pub(crate) fn of(view: &impl Tables) -> Result<StoreStatus, EngineError> {
        let locks =
            state::locks(view).map(|found| found.map(|(txn, lock)| (txn, lock.queued.map(|it| it.renewed))));
        let records = state::rows_of(view, RECORD).map(|found| found.map(|(txn, _)| (txn, None)));
        Ok(StoreStatus {
            ownership: Ownership::of(view)?,
            open: locks.chain(records).collect::<Result<_, _>>()?,
            level: Meta::of(view)?.level,
        })
    }

    /// The move that keeps requests from some slots, and has not committed.
    pub(crate) fn suspended(&self) -> Option<u64> {
        let ownership = self.ownership.as_ref()?;
        Some(ownership.outgoing.as_ref()?.epoch).filter(|epoch| !ownership.has_committed(*epoch))
    }

    /// The revision at which slots last arrived. Their history begins there.
    #[cfg(feature = "server")]
    pub(crate) fn last_arrival(&self) -> Option<crate::core::kv::Revision> {
        self.ownership.as_ref().and_then(|it| it.arrival(&it.slots))
    }

    /// Whether the store may have keys of slots that the group does not own.
    pub(crate) fn has_copy(&self) -> bool {
        self.ownership.as_ref().is_some_and(|it| it.incoming.is_some() || it.purge.is_some())
    }
}

impl Member {
    fn shares_address_with(&self, other: &Member) -> bool {
        self.addresses.iter().any(|address| other.addresses.contains(address))
    }
}

/// Finds out which of `members` holds each of a group's `replicas`.
pub(crate) fn replicas_of(placement: &Placement, replicas: &[Member], members: &[Member]) -> Vec<Replica> {
    let by_name = |replica: &Member| {
        // A founder has the id of its member. After a restore, that member has no name until it starts.
        if placement.founders.contains(&replica.id) {
            return Some(replica.id);
        }
        // Each group has its own ids, so any other replica is matched by its name.
        let holder = members.iter().find(|member| !replica.name.is_empty() && member.name == replica.name);
        holder.map(|member| member.id)
    };
    // Until a replica has started, it has only addresses. They may have passed to a member that has a replica already.
    let by_address = |replica: &Member| {
        let is_free = |member: &Member| replicas.iter().all(|other| by_name(other) != Some(member.id));
        let is_holder = |member: &&Member| member.shares_address_with(replica) && is_free(member);
        members.iter().find(is_holder).filter(|_| replica.name.is_empty()).map(|member| member.id)
    };
    let replica = |replica: &Member| Replica {
        id: replica.id,
        member: by_name(replica).or_else(|| by_address(replica)),
        is_voter: replica.is_voter,
        is_lost: placement.lost.contains(&replica.id),
    };
    replicas.iter().map(replica).collect()
}

/// The id that a group has for the member `own`, whose address may have changed since it got that id.
#[cfg(any(test, feature = "server"))]
pub(crate) fn own_replica(
    own: NodeId,
    placement: &Placement,
    replicas: &[Member],
    members: &[Member],
) -> Option<NodeId> {
    let held = replicas_of(placement, replicas, members);
    if let Some(replica) = held.iter().rfind(|replica| replica.member == Some(own)) {
        return Some(replica.id);
    }
    // The replica of a removed member keeps its successor from being added at the same address, so the successor reports
    // it as lost. The replica of a member that has only moved away from this address is not lost.
    let own = members.iter().find(|member| member.id == own)?;
    let is_orphan = |held: &Replica| members.iter().all(|member| Some(member.id) != held.member);
    let mut pairs = replicas.iter().zip(&held);
    pairs.find(|(replica, held)| is_orphan(held) && own.shares_address_with(replica)).map(|(_, held)| held.id)
}

#[cfg(test)]
mod tests {
    use alloc::borrow::ToOwned;
    use alloc::vec;

    use super::*;

    fn listed(id: u64, name: &str, address: &str) -> Member {
        Member { id: NodeId(id), name: name.to_owned(), addresses: vec![address.to_owned()], is_voter: true }
    }

    /// A group that the members 1, 2 and 3 have founded.
    fn placement() -> Placement {
        let map = Map::new(1, &[1, 2, 3].map(NodeId)).expect("three members can hold a group");
        map.groups[&GroupId(1)].clone()
    }

    #[test]
    fn a_member_finds_its_replica_whatever_its_address() {
        let replicas = [listed(1, "a", "x"), listed(3, "c", "z"), listed(7, "b", "y")];
        let find = |own, members: &[Member]| own_replica(NodeId(own), &placement(), &replicas, members);
        let swapped = [listed(1, "a", "y"), listed(2, "b", "x"), listed(3, "c", "new")];
        assert_eq!([1, 2, 3].map(|own| find(own, &swapped)), [1, 7, 3].map(|id| Some(NodeId(id))));
        assert_eq!(find(4, &[listed(3, "c", "new"), listed(4, "d", "z")]), None, "`c` has only moved");
        assert_eq!(find(4, &[listed(4, "d", "z")]), Some(NodeId(3)), "`c` was removed");
    }

    #[test]
    fn an_unstarted_replica_is_not_given_to_a_member_that_has_one() {
        let replicas = [listed(1, "a", "x"), listed(7, "", "y")];
        let holder = |members: &[Member]| replicas_of(&placement(), &replicas, members)[1].member;
        assert_eq!(holder(&[listed(1, "a", "x"), listed(4, "d", "y")]), Some(NodeId(4)));
        assert_eq!(holder(&[listed(1, "a", "y"), listed(4, "d", "new")]), None);
    }
}
