//! Decides whether a process has the token of a cluster, and whether a member adds it.
//!
//! The process itself checks its token before it applies, so that a wrong address changes nothing. The token is no secret.
//! What keeps other processes out is the setting `open-join`, or the certificates of the peers.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::core::host::address::Address;
use crate::core::host::admission::PEERS_MAX;
use crate::core::host::metadata::Listed;
use crate::core::raft::NodeId;
use crate::core::shard::GROUPS_MAX;

/// The default of `--initial-cluster-token`. The ids of existing clusters depend on it.
pub const DEFAULT_TOKEN: &str = "dkv";

/// How many members a cluster can have, learners included.
pub const MEMBERS_MAX: usize = PEERS_MAX + 1;

/// The longest name. With it, the list of a bootstrap fits into its file.
pub const NAME_BYTES_MAX: usize = 96;

/// The longest peer URL, for the same reason.
pub const URL_BYTES_MAX: usize = 270;

/// Whether a token is the cluster's. Of the answers of several members, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    /// The member knows no token.
    Unknown = 0,
    /// It knows only other tokens.
    Other = 1,
    /// It knows this one.
    Same = 2,
}

impl Match {
    /// The answer of a seed that waits for a cluster, and was started with the token `own`.
    #[must_use]
    pub fn at_seed(own: Option<&str>, token: &str) -> Match {
        match own {
            None => Match::Unknown,
            Some(own) if own == token => Match::Same,
            Some(_) => Match::Other,
        }
    }

    /// Whether a process goes on after this answer. To stop at [`Match::Unknown`] would keep the right token out of a
    /// cluster that an earlier release has restored or bootstrapped.
    #[must_use]
    pub fn lets_join(self) -> bool {
        self != Match::Other
    }
}

/// Hashes a token, a number of groups and the names of the initial members to the id of a cluster. The hash of a token
/// alone is its digest.
pub type Derive = fn(&str, Option<u16>, &[String]) -> u64;

/// What a cluster's id may have been derived from.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The id.
    pub cluster: u64,
    /// Whether the cluster has shards.
    pub is_sharded: bool,
    /// The names of the members 1, 2, 3 and so on, as far as they are known.
    pub names: Vec<String>,
}

impl Origin {
    /// Compares a token with the cluster's id, and with the digests that a member has `recorded`.
    #[must_use]
    pub fn judge(&self, token: &str, recorded: &BTreeSet<u64>, derive: Derive) -> Match {
        if recorded.contains(&derive(token, None, &[])) || self.is_derived_from(token, derive) {
            return Match::Same;
        }
        // An id that does not follow from the token proves nothing: a restore and `--bootstrap-expect` choose other ids.
        if recorded.is_empty() && !self.is_derived_from(DEFAULT_TOKEN, derive) {
            return Match::Unknown;
        }
        Match::Other
    }

    /// Nothing records how many members and groups the cluster began with, so this tries all that are possible.
    fn is_derived_from(&self, token: &str, derive: Derive) -> bool {
        let groups_max = if self.is_sharded { GROUPS_MAX } else { 0 };
        for count in 1..=self.names.len() {
            let founders = &self.names[..count];
            // The ids of initial members follow the order of their names, so a name out of order joined later.
            if !founders.is_sorted_by(|earlier, later| earlier < later) {
                return false;
            }
            let mut group_counts = (1..=groups_max).map(Some).chain([None]);
            if group_counts.any(|groups| derive(token, groups, founders) == self.cluster) {
                return true;
            }
        }
        false
    }
}

/// A request to be added to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Application {
    /// Whether the process stays a learner.
    pub is_learner: bool,
    /// Whether a lost member with this name is removed first.
    pub replaces: bool,
    /// Empty if the member will be named after its id.
    pub name: String,
    /// Its peer URL.
    pub url: String,
}

/// Why a member does not add a newcomer. The texts are the names of members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection<E> {
    /// The list of members is not confirmed.
    NoLeader,
    /// The cluster did not complete the addition.
    Unfinished,
    /// Only a process at an address that the operator has added may join.
    Closed,
    /// Another member has run at that address.
    AddressTaken(String),
    /// Another member has that name.
    NameTaken(String),
    /// One more voter would put the quorum at risk, because this one does not answer.
    SilentVoter(String),
    /// The member that is to be replaced still runs.
    NotLost(String),
    /// The cluster did not remove the lost member.
    NotRemoved(E),
    /// The name or the URL is invalid.
    Malformed,
    /// The cluster has [`MEMBERS_MAX`] members.
    Full,
}

impl<E> Rejection<E> {
    /// Whether the same application may succeed later.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        use self::Rejection::{NoLeader, NotRemoved, SilentVoter, Unfinished};
        matches!(self, NoLeader | Unfinished | SilentVoter(_) | NotRemoved(_))
    }
}

/// The cluster, as the member that gets an application reaches it.
pub trait Cluster {
    /// Why a member is not removed.
    type NotRemoved;

    /// The members, if a leader confirms them.
    fn members(&self) -> impl Future<Output = Option<Vec<Listed>>>;

    /// Whether every caller has shown a trusted certificate.
    fn authenticates_peers(&self) -> bool;

    /// The setting `open-join`.
    fn is_open(&self) -> bool;

    /// Whether a member answers now. Gossip would be too late for a process that was wiped and restarted.
    fn answers(&self, member: NodeId) -> impl Future<Output = bool>;

    /// Removes a member.
    fn remove(&self, member: &Listed) -> impl Future<Output = Result<(), Self::NotRemoved>>;

    /// Adds a member. Returns nothing if the change has not completed.
    fn add(&self, url: String, is_learner: bool) -> impl Future<Output = Option<NodeId>>;
}

impl Application {
    fn is_well_formed(&self) -> bool {
        let is_short = self.name.len() <= NAME_BYTES_MAX && self.url.len() <= URL_BYTES_MAX;
        let is_printable = self.url.chars().all(|letter| letter.is_ascii_graphic());
        is_short && is_printable && Address::of(&self.url).is_complete()
    }

    fn has_address_of(&self, member: &Listed) -> bool {
        member.note.peer_urls.iter().any(|known| Address::of(known) == Address::of(&self.url))
    }

    fn has_name_of(&self, member: &Listed) -> bool {
        !self.name.is_empty() && member.note.name == self.name
    }

    /// Adds the newcomer, unless it is a member that has yet to start. A repeated application adds no second member.
    ///
    /// # Errors
    /// The newcomer is not added.
    pub async fn admit<C: Cluster>(self, cluster: &C) -> Result<NodeId, Rejection<C::NotRemoved>> {
        if !self.is_well_formed() {
            return Err(Rejection::Malformed);
        }
        let members = cluster.members().await.ok_or(Rejection::NoLeader)?;
        let at_address = members.iter().find(|member| self.has_address_of(member));
        let is_open = cluster.authenticates_peers() || cluster.is_open();
        if at_address.is_none() && !is_open {
            return Err(Rejection::Closed);
        }
        if let Some(member) = at_address.filter(|member| !member.note.name.is_empty())
            && !(self.replaces && self.has_name_of(member))
        {
            return Err(Rejection::AddressTaken(member.note.name.clone()));
        }

        if self.replaces {
            // A member without a name at this address may have lost its directory before it announced itself.
            let (lost, others): (Vec<Listed>, Vec<Listed>) = members
                .into_iter()
                .partition(|member| self.has_name_of(member) || self.has_address_of(member));
            if others.len() >= MEMBERS_MAX {
                return Err(Rejection::Full);
            }
            // Other silent voters are no obstacle here. Each loss of a directory removes a voter, so they cannot pile up.
            remove_lost(&lost, cluster).await?;
        } else if members.iter().any(|member| self.has_name_of(member)) {
            return Err(Rejection::NameTaken(self.name));
        } else if let Some(member) = at_address {
            return Ok(member.id);
        } else if members.len() >= MEMBERS_MAX {
            return Err(Rejection::Full);
        } else if !self.is_learner
            && let Some(name) = silent_voter(&members, cluster).await
        {
            return Err(Rejection::SilentVoter(name));
        }
        cluster.add(self.url, self.is_learner).await.ok_or(Rejection::Unfinished)
    }
}

/// The name of a voter that does not answer.
async fn silent_voter(members: &[Listed], cluster: &impl Cluster) -> Option<String> {
    for voter in members {
        if !voter.is_learner && !cluster.answers(voter.id).await {
            return Some(voter.note.name.clone());
        }
    }
    None
}

/// Removes these members, unless one of them runs.
///
/// A member that is only cut off may be removed by mistake. That is as safe as `dkv member remove`, because its successor
/// gets a new id, and so inherits no vote and no acknowledgement.
async fn remove_lost<C: Cluster>(lost: &[Listed], cluster: &C) -> Result<(), Rejection<C::NotRemoved>> {
    for member in lost {
        if cluster.answers(member.id).await {
            return Err(Rejection::NotLost(member.note.name.clone()));
        }
    }
    for member in lost {
        cluster.remove(member).await.map_err(Rejection::NotRemoved)?;
    }
    Ok(())
}
