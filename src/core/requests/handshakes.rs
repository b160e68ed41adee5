//! Decides which peers a group accepts, and which of their requests it serves.
//!
//! A *stranger* is a process that is not a current member of the group with its true data directory. A connection to the
//! peer port passes these checks, in this order:
//!
//! 1. [`receiver`] chooses the group that answers it.
//! 2. [`accept`] answers its handshake.
//! 3. The handshake must [cover](Callee::covers) its request, or [its packets](Callee::takes_packet). A request without a
//!    handshake must be one that [an earlier release sends](Callee::admits_unproven).
//! 4. The group that gets the request [serves](Callee::serves) it only if it is the one that was meant.

use core::ops::RangeInclusive;

use crate::core::host::admission::{Answer, Claim, Identity, Permit, Refusal};
use crate::core::machine::Level;
use crate::core::raft::{MemberChange, NodeId};

/// The versions of the peer protocol that this build speaks.
pub const VERSIONS: RangeInclusive<u16> = 2..=8;

/// For each feature level, the version from which a member can read its entries.
const LEVELS_SINCE: [u16; Level::LATEST.0 as usize] = [0, 4, 6, 7];

/// From this version on, a request follows a handshake on the same connection.
pub const REQUESTS_SINCE: u16 = 7;

/// From this feature level on, every member speaks [`REQUESTS_SINCE`], so a request without a handshake is a stranger's.
pub const PROOF_LEVEL: Level = Level::EPOCHS;

// `accept` refuses every version below the level's, and only that makes a request without a handshake a stranger's.
const _: () = assert!(LEVELS_SINCE[PROOF_LEVEL.0 as usize - 1] >= REQUESTS_SINCE);

/// The highest feature level that a peer with this protocol version can read, among those of this build.
#[must_use]
pub fn readable_level(version: u16) -> Level {
    Level(LEVELS_SINCE.partition_point(|since| *since <= version) as u8)
}

/// Whether the members with this protocol version can read the log of a cluster at `level`.
#[must_use]
pub fn can_read(version: u16, level: Level) -> bool {
    readable_level(version) >= level
}

/// The highest version that both this build and a peer speak.
fn common_version(theirs: &RangeInclusive<u16>) -> Option<u16> {
    let lowest = *theirs.start().max(VERSIONS.start());
    let highest = *theirs.end().min(VERSIONS.end());
    (lowest <= highest).then_some(highest)
}

/// The cluster id of the group that answers a connection for `cluster`. The `first` group answers for foreign clusters.
#[must_use]
pub fn receiver(cluster: u64, first: u64, is_sharded: bool) -> u64 {
    // The cluster id of a data group differs from that of the meta group only in the low 16 bits.
    let is_own_group = is_sharded && u16::try_from(cluster ^ first).is_ok();
    if is_own_group { cluster } else { first }
}

/// The place of a group in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The cluster has no shards.
    Only,
    /// It has the members of a sharded cluster.
    Meta,
    /// It has keys of a sharded cluster.
    Data,
}

/// The member of a group that a peer calls.
#[derive(Clone, Copy, Debug)]
pub struct Callee {
    /// The ids of the group and of this member in it.
    pub identity: Identity,
    /// The group's place.
    pub role: Role,
}

/// A peer that calls, as its handshake describes it.
#[derive(Clone, Debug)]
pub struct Caller<'a> {
    /// Whether it uses TLS as this member requires.
    pub fits_tls: bool,
    /// The group and the member that it means.
    pub to: Identity,
    /// Its protocol versions.
    pub versions: RangeInclusive<u16>,
    /// Its claim in that group.
    pub claim: &'a Claim,
    /// In a data group, the claim of its member in the meta group. An earlier release sends none.
    pub holder: Option<&'a Claim>,
}

/// A running group at the callee.
pub trait Group {
    /// Its feature level.
    fn level(&self) -> Level;

    /// What its [`Admission`](crate::core::host::admission::Admission) answers. Returns nothing if the group stops.
    fn answer(&self, claim: &Claim) -> impl Future<Output = Option<Answer>>;
}

/// Why a handshake is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The caller's use of TLS does not fit.
    Tls,
    /// The caller belongs to another cluster.
    OtherCluster,
    /// The caller means another member.
    OtherMember,
    /// The two builds have no version in common.
    NoCommonVersion,
    /// The caller cannot read this feature level.
    Outdated(Level),
    /// The callee stops.
    Stopping,
    /// The meta group does not admit the member that holds the calling replica.
    Holder {
        /// Whether that member seems to belong to another cluster.
        is_foreign: bool,
    },
    /// The caller knows the callee by another directory.
    WrongReceiver,
    /// The caller's directory is not admitted.
    Refused {
        /// Why not.
        refusal: Refusal,
        /// Whether both are known to belong to one cluster.
        is_proven: bool,
    },
    /// The caller was removed.
    Removed {
        /// Whether both are known to belong to one cluster.
        is_proven: bool,
    },
}

/// Answers a handshake with the protocol version and a permit, and records nothing. A data group passes its member's `meta`
/// group, unless that has stopped.
///
/// An unknown member is not refused: it may have joined while this one was down.
///
/// # Errors
/// The caller is not accepted.
pub async fn accept<G: Group>(
    callee: Callee,
    group: &G,
    meta: Option<&G>,
    caller: &Caller<'_>,
) -> Result<(u16, Permit), Rejection> {
    if !caller.fits_tls {
        return Err(Rejection::Tls);
    }
    if !callee.is_of(caller.to.cluster) {
        return Err(Rejection::OtherCluster);
    }
    if caller.to.member != callee.identity.member {
        return Err(Rejection::OtherMember);
    }
    let version = common_version(&caller.versions).ok_or(Rejection::NoCommonVersion)?;
    check_level(version, group)?;
    if callee.role == Role::Data {
        check_holder(meta.ok_or(Rejection::Stopping)?, version, caller.holder).await?;
    }

    match group.answer(caller.claim).await.ok_or(Rejection::Stopping)? {
        Answer::Accepted(permit) => Ok((version, permit)),
        Answer::Stranger => Err(Rejection::OtherCluster),
        Answer::WrongReceiver => Err(Rejection::WrongReceiver),
        Answer::Refused { refusal, is_proven } => Err(Rejection::Refused { refusal, is_proven }),
        Answer::Removed { is_proven } => Err(Rejection::Removed { is_proven }),
    }
}

fn check_level(version: u16, group: &impl Group) -> Result<(), Rejection> {
    let level = group.level();
    if can_read(version, level) { Ok(()) } else { Err(Rejection::Outdated(level)) }
}

/// Checks the member that holds the calling replica. A new replica has met no peer, so its own claim cannot tell it from a
/// replica of another cluster with the same ids.
async fn check_holder(meta: &impl Group, version: u16, holder: Option<&Claim>) -> Result<(), Rejection> {
    // A data group's own level may be below its cluster's.
    check_level(version, meta)?;
    let Some(holder) = holder else { return Ok(()) };
    // Any other rejection could end the replica. The meta group decides whether its member goes on.
    match meta.answer(holder).await.ok_or(Rejection::Stopping)? {
        Answer::Accepted(_) => Ok(()),
        Answer::Stranger | Answer::WrongReceiver => Err(Rejection::Holder { is_foreign: true }),
        Answer::Refused { .. } | Answer::Removed { .. } => Err(Rejection::Holder { is_foreign: false }),
    }
}

/// What a peer asks of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Change the configuration.
    Change(&'a [MemberChange]),
    /// Report the status or the hash of this member.
    Inspect(NodeId),
    /// Send a piece of the store to this member.
    Fetch(NodeId),
    /// List the replicas of a data group.
    List,
    /// Carry the routed requests of a sharded cluster.
    Calls,
}

/// A request between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand<'a> {
    /// The cluster id of the group that it is for.
    pub cluster: u64,
    /// What it asks.
    pub action: Action<'a>,
}

impl Callee {
    /// Whether this is the group with a cluster id. An inquiry that names another is not answered.
    #[must_use]
    pub fn is_of(self, cluster: u64) -> bool {
        cluster == self.identity.cluster
    }

    /// Whether a packet may arrive on the connection of the accepted `caller`.
    #[must_use]
    pub fn takes_packet(self, caller: NodeId, from: NodeId, to: NodeId) -> bool {
        from == caller && to == self.identity.member
    }

    /// Whether a request may follow the handshake of `caller`. That has proven one member of one group, so the request must
    /// not speak for another.
    #[must_use]
    pub fn covers(self, caller: NodeId, demand: Demand<'_>) -> bool {
        match demand.action {
            Action::Fetch(to) => self.is_of(demand.cluster) && to == caller,
            // The caller has no replica of that group yet, so it proves itself as a member of the meta group.
            Action::List => self.role != Role::Data,
            Action::Calls => self.opens_calls(demand),
            Action::Change(_) | Action::Inspect(_) => self.is_of(demand.cluster),
        }
    }

    /// Whether a request may come without a handshake. That is so while a member may run a release that makes none.
    #[must_use]
    pub fn admits_unproven(self, level: Level, demand: Demand<'_>) -> bool {
        assert!(self.role != Role::Data, "only the first group knows the level of the whole cluster");
        // Release 0.1.0 is promised an answer to this at every level. Such a learner has no address and no vote. That
        // release has no shards.
        let adds_learner = matches!(demand.action, Action::Change([MemberChange::AddLearner(_)]));
        level < PROOF_LEVEL || (adds_learner && self.role == Role::Only)
    }

    /// Whether a request that this group has admitted turns its connection into one for routed requests.
    #[must_use]
    pub fn opens_calls(self, demand: Demand<'_>) -> bool {
        demand.action == Action::Calls && self.role == Role::Meta && self.is_of(demand.cluster)
    }

    /// Whether this group answers an admitted request.
    #[must_use]
    pub fn serves(self, demand: Demand<'_>) -> bool {
        match demand.action {
            // A connection for routed requests goes to no group.
            Action::Calls => false,
            Action::Inspect(member) => self.is_of(demand.cluster) && member == self.identity.member,
            Action::Change(_) | Action::Fetch(_) | Action::List => self.is_of(demand.cluster),
        }
    }
}
