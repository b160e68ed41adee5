//! What a member sees of the cluster and of its own replicas. Any of it may be stale.
//!
//! A move's *epoch* is its number. Moves of slots run one at a time, in that order. The *founders* of a group are its
//! initial voters.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::work::Share;
use crate::kv::EngineError;
use crate::machine::{Level, Meta, Tables};
use crate::raft::{Index, NodeId};
use crate::shard::admin::Survey;
use crate::shard::map::{GroupId, Map, Placement};
use crate::shard::message::TxnId;
use crate::shard::replicas::Replica;
use crate::shard::state::{self, Ownership, RECORD};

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

    /// Whether the store may have keys of slots that the group does not own.
    pub(crate) fn has_copy(&self) -> bool {
        self.ownership.as_ref().is_some_and(|it| it.incoming.is_some() || it.purge.is_some())
    }
}

/// Finds out which of `members` holds each of a group's `replicas`.
pub(crate) fn replicas_of(placement: &Placement, replicas: &[Member], members: &[Member]) -> Vec<Replica> {
    let replica = |&Member { id, ref name, ref addresses, is_voter }: &Member| {
        // Each group has its own ids, so a replica is matched by its name. Until it has started, it has only addresses.
        let is_holder = |member: &&Member| match name.as_str() {
            "" => member.addresses.iter().any(|address| addresses.contains(address)),
            name => member.name == name,
        };
        // A founder has the id of its member. After a restore, that member has no name until it starts.
        let founder = placement.founders.contains(&id).then_some(id);
        let member = founder.or_else(|| members.iter().find(is_holder).map(|member| member.id));
        Replica { id, member, is_voter, is_lost: placement.lost.contains(&id) }
    };
    replicas.iter().map(replica).collect()
}
