//! Decides whether a data directory resumes its member, bootstraps a cluster, joins one, or forces a new one.
//!
//! A start takes these steps, and may crash after any write:
//!
//! 1. [`prepare`] completes or undoes what an earlier start has left, and chooses the [`Entry`].
//! 2. The member gets its identity: from its `member` file ([`resume`]), from its flags, or from the other members.
//! 3. [`mark_sharded`] records whether the cluster is sharded.
//! 4. A new member creates its log ([`genesis`]), and then its `member` file.
//! 5. The peers admit the member. Only then does it vote or serve.
//!
//! # `--force-new-cluster`
//!
//! A forgotten flag must not split the cluster after members have joined again. So the first start with the flag leaves
//! a marker, which names the cluster to leave. A recovery is due only while the directory belongs to that cluster, so a
//! crash at any point is harmless. A start without the flag removes the marker.

use alloc::sync::Arc;

use crate::core::host::admission::{Identity, Record};
use crate::core::raft::{Bytes, Configuration, Durable, EntryId, HardState, NodeId, SnapshotMeta};

/// What the flags of a start ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Flags {
    /// Whether they describe an initial member of a new cluster. The defaults do.
    pub bootstraps: bool,
    /// Whether they have `--initial-cluster`.
    pub lists_members: bool,
    /// Whether they describe the only member of a new cluster.
    pub is_alone: bool,
    /// Whether they have `--force-new-cluster`.
    pub forces: bool,
    /// Whether they were read as those of a restart, because the directory had a member then.
    pub is_restart: bool,
    /// Whether a distribution runs the program as `etcd`.
    pub stands_in_for_etcd: bool,
}

/// The marker of `--force-new-cluster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ForceMarker {
    /// The member leaves the cluster with this id.
    Leaves(u64),
    /// The flag has nothing left to do.
    Spent,
}

/// Why `--force-new-cluster` has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ignored {
    /// The previous start had it too.
    Repeated,
    /// The directory lists no other member.
    Alone,
}

/// The I/O of a start. Each change is durable when its function returns.
pub trait Files {
    /// The state of a member after all entries of its log.
    type Survivor;
    /// A failure of the disk, or corruption.
    type Error;

    /// Completes a recovery that has passed its commit point, and removes a member that [is unused](is_unused).
    fn finish(&mut self) -> Result<(), Self::Error>;
    /// The content of the `member` file.
    fn record(&self) -> Result<Option<Record>, Self::Error>;
    /// Whether the directory has a member's data, which may be corrupt.
    fn has_member(&self) -> bool;
    /// The latest configuration in the log.
    fn configuration(&self) -> Result<Configuration, Self::Error>;
    /// Whether the directory is marked as that of a sharded cluster.
    fn is_sharded(&self) -> bool;
    /// Changes that mark. A directory with replicas of data groups cannot lose it.
    fn set_sharded(&mut self, is_sharded: bool) -> Result<(), Self::Error>;
    /// Whether a start has begun to join a cluster.
    fn is_joining(&self) -> Result<bool, Self::Error>;
    /// Changes that mark.
    fn set_joining(&mut self, is_joining: bool) -> Result<(), Self::Error>;
    /// The marker of `--force-new-cluster`.
    fn force_marker(&self) -> Result<Option<ForceMarker>, Self::Error>;
    /// Replaces that marker atomically.
    fn set_force_marker(&mut self, marker: Option<ForceMarker>) -> Result<(), Self::Error>;
    /// Reads the member, and the latest configuration in its log.
    fn read_survivor(&self) -> Result<(Self::Survivor, Configuration), Self::Error>;
    /// Atomically makes the survivor the only member of a cluster with a new id.
    fn recover(&mut self, survivor: Self::Survivor) -> Result<(), Self::Error>;
    /// Tells the operator.
    fn warn(&mut self, reason: Ignored);
}

/// How a member gets its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// From its `member` file.
    Resume(Record),
    /// From its flags, as an initial member.
    Bootstrap,
    /// From the other members.
    Join,
}

/// Why a member does not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal<E> {
    /// The disk has failed.
    Failed(E),
    /// One member of a sharded cluster does not have all its data.
    ForcesShards,
    /// The directory has lost its member since the flags were read.
    Emptied,
    /// An earlier start began to join a cluster, and the flags no longer say which.
    UnfinishedJoin,
    /// The directory has a log, but no `member` file that says of which cluster.
    UnknownLog,
    /// The flags ask for shards, and the cluster has none.
    NotSharded,
}

impl<E> From<E> for Refusal<E> {
    fn from(error: E) -> Self {
        Refusal::Failed(error)
    }
}

/// Whether a member was never admitted and has an empty log. It has promised nothing, so it may start afresh with other
/// flags. `log` returns `None` for a log that is missing or corrupt, which the start must report.
pub fn is_unused(record: Option<&Record>, log: impl FnOnce() -> Option<Durable<Bytes>>) -> bool {
    let was_admitted = record.is_some_and(|record| record.start.generation > 0);
    let is_empty =
        |log: Durable<Bytes>| log.hard_state == HardState::default() && log.last() == EntryId::ZERO;
    !was_admitted && log().is_some_and(is_empty)
}

/// The first step of a start, in a directory that this process has locked.
pub fn prepare<F: Files>(files: &mut F, flags: Flags) -> Result<Entry, Refusal<F::Error>> {
    files.finish()?;
    // Without its `member` file, a log may be of any cluster. A leader would take its entries for its own, wherever their
    // ids are equal. Only a member that has been alone and stays so meets no other log.
    if files.record()?.is_none() && files.has_member() {
        let stays_alone = flags.is_alone && files.configuration()?.members().eq([NodeId(1)]);
        if !stays_alone {
            return Err(Refusal::UnknownLog);
        }
    }
    force(files, flags.forces)?;
    if let Some(record) = files.record()? {
        files.set_joining(false)?;
        return Ok(Entry::Resume(record));
    }

    // The flags of a restart were not checked for bootstrapping a cluster.
    if flags.is_restart && !files.has_member() {
        return Err(Refusal::Emptied);
    }
    if !flags.bootstraps {
        files.set_joining(flags.stands_in_for_etcd)?;
        return Ok(Entry::Join);
    }
    // Talos omits the `--initial-*` flags once the directory is not empty. Their defaults would bootstrap a second cluster.
    if !flags.lists_members && files.is_joining()? {
        return Err(Refusal::UnfinishedJoin);
    }
    files.set_joining(false)?;
    Ok(Entry::Bootstrap)
}

/// Carries out `--force-new-cluster`, at most once while the flag stays set.
fn force<F: Files>(files: &mut F, is_set: bool) -> Result<(), Refusal<F::Error>> {
    if !is_set {
        return Ok(files.set_force_marker(None)?);
    }
    let found = files.force_marker()?;
    let identity = files.record()?.map(|record| record.identity);
    let leaves = identity.map(|identity| ForceMarker::Leaves(identity.cluster));
    if found.is_some() && found != leaves {
        // The marker outlasts `rm -r DIRECTORY/*`, after which the member may join the cluster that it has left.
        files.set_force_marker(Some(ForceMarker::Spent))?;
        files.warn(Ignored::Repeated);
        return Ok(());
    }
    if files.is_sharded() {
        return Err(Refusal::ForcesShards);
    }

    if let Some(Identity { member, .. }) = identity {
        let (survivor, configuration) = files.read_survivor()?;
        if found.is_some() || !configuration.members().eq([member]) {
            files.set_force_marker(leaves)?;
            return Ok(files.recover(survivor)?);
        }
    }
    // The flag must not act after other members have joined.
    files.set_force_marker(Some(ForceMarker::Spent))?;
    files.warn(Ignored::Alone);
    Ok(())
}

/// Where a member that resumes finds its peers, until its log has their addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peers {
    /// In the flags, which are still those that bootstrapped the cluster.
    Initial,
    /// In the list that the directory has stored.
    Stored,
    /// By their positions in the flags. A member that an earlier release has restored knows nothing else.
    Positions,
    /// Only in its log.
    Logged,
}

/// Compares a `member` file with the identity that the flags give. `stored_count` is the length of the stored list of
/// this cluster's members. Returns `None` if the member would advertise an address that its peers cannot reach.
#[must_use]
pub fn resume(
    record: &Record,
    flagged: Identity,
    bootstraps: bool,
    lacks_address: bool,
    stored_count: usize,
) -> Option<Peers> {
    let has_others = record.others.keys().any(|other| *other != record.identity.member);
    if lacks_address && has_others && record.identity != flagged {
        return None;
    }
    // The flags may now list other members than those with which the cluster began.
    Some(if bootstraps && record.identity == flagged {
        Peers::Initial
    } else if stored_count > 1 {
        Peers::Stored
    } else if record.identity.member == flagged.member {
        Peers::Positions
    } else {
        Peers::Logged
    })
}

/// Marks a directory as sharded or not, before its member is created. A restart then needs no flag.
pub fn mark_sharded<F: Files>(
    files: &mut F,
    is_sharded: bool,
    has_flag: bool,
) -> Result<(), Refusal<F::Error>> {
    if has_flag && !is_sharded {
        return Err(Refusal::NotSharded);
    }
    if files.is_sharded() != is_sharded {
        files.set_sharded(is_sharded)?;
    }
    Ok(())
}

/// The first log of a directory that has none. Returns `None` if the directory has a `member` file: with an empty log,
/// that member would forget its votes and acknowledgements.
pub fn genesis(
    has_record: bool,
    is_founder: bool,
    members: impl Iterator<Item = NodeId>,
) -> Option<Durable<Bytes>> {
    // Only an initial member knows the voters. A member that joins learns them from the leader.
    let configuration = Arc::new(Configuration::of_voters(members.filter(|_| is_founder)));
    let snapshot = SnapshotMeta { configuration, ..SnapshotMeta::default() };
    (!has_record).then(|| Durable { snapshot, ..Durable::empty() })
}
