//! What a member knows at one moment. The default of each field means that nothing is wrong, or that nothing is known.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::core::raft::{Index, NodeId};
use crate::core::takeover::Phase;

/// Everything from which the findings of one member follow. In a sharded cluster the first group is the meta group.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Observations {
    /// The observer.
    pub own: NodeId,
    /// The peer address that it advertises.
    pub peer_address: String,
    /// All members, including the observer. A new member may know none yet.
    pub members: BTreeMap<NodeId, Peer>,
    /// Whether the observer has never been in a term.
    pub is_new: bool,
    /// The log of the first group.
    pub log: Log,
    /// The writes of clients.
    pub writes: Calls,
    /// The reads of clients.
    pub reads: Calls,

    /// A message for each thread of the first group that has stalled.
    pub stalls: Vec<String>,
    /// Why snapshots of the first group cannot be written, read or received.
    pub snapshot_faults: Vec<String>,
    /// Why the member has the alarm `CORRUPT`.
    pub corruption: Option<String>,
    /// Whether the disk lacks space for the first group.
    pub is_disk_full: bool,
    /// How long the syncs of the log take, if they are slow.
    pub slow_sync: Option<Duration>,
    /// The free disk space that the conversion of an older store waits for.
    pub conversion_needs_bytes: Option<u64>,
    /// The store of the first group.
    pub store: Store,
    /// The member's memory.
    pub memory: Memory,
    /// How many client connections the member has turned away at its limit.
    pub rejected_connections: u64,
    /// How many it has closed for their memory, or at a limit of HTTP/2.
    pub closed_connections: u64,
    /// How many lines the audit log has dropped.
    pub dropped_audit_lines: u64,

    /// The setting `auto-replace`.
    pub auto_replace: bool,
    /// The setting `open-join`.
    pub open_join: bool,
    /// Authentication is on, but the member does not verify the certificates of its peers.
    pub has_open_peer_port: bool,
    /// A peer has accepted a connection, although no peer has ever sent a packet.
    pub has_only_outgoing_connections: bool,

    /// Why the latest scheduled backup failed, or that it is overdue.
    pub backup_failure: Option<String>,
    /// The links from which no changes arrive.
    pub broken_links: Vec<BrokenLink>,
    /// The takeover from etcd.
    pub takeover: Takeover,
    /// The quotas of prefixes. `None` while the member replays its log, whose refusals are past.
    pub quotas: Option<Vec<PrefixQuota>>,
    /// How many calls each enforced rate limit has refused at this member, by its client.
    pub rate_limits: BTreeMap<String, u64>,
    /// The certificates and revocation lists in use.
    pub certificates: Vec<Certificate>,
    /// The rest of a sharded cluster.
    pub shards: Option<Shards>,
}

impl Observations {
    /// The name of a member, or its id if it has never started.
    #[must_use]
    pub fn name(&self, member: NodeId) -> String {
        match self.members.get(&member) {
            Some(peer) if !peer.name.is_empty() => format!("{}", peer.name.escape_debug()),
            _ => format!("{member:x}"),
        }
    }

    /// The name and the id of a member, as in `b (2)`.
    #[must_use]
    pub fn label(&self, member: NodeId) -> String {
        match self.members.get(&member) {
            Some(peer) if !peer.name.is_empty() => format!("{} ({member:x})", peer.name.escape_debug()),
            _ => format!("{member:x}"),
        }
    }
}

/// What the observer knows of one member.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Peer {
    /// Empty until its first start.
    pub name: String,
    /// Whether it votes.
    pub is_voter: bool,
    /// Whether it waits to replace a dead voter.
    pub is_spare: bool,
    /// The region that it has announced.
    pub region: Option<String>,
    /// Its peer URLs.
    pub urls: Vec<String>,
    /// Its quota, if it has one and has joined.
    pub quota_bytes: Option<u64>,
    /// Its quota, if it is new and that quota cannot hold the store.
    pub insufficient_quota_bytes: Option<u64>,
    /// Gossip has declared it dead, or it does not answer the observer, which leads.
    pub is_silent: bool,
    /// Why the observer cannot connect to it.
    pub connection_failure: Option<String>,
    /// Why the observer does not talk to it.
    pub refusal: Option<Refusal>,
    /// How long heartbeats or entries take on the link with it, if that is slow.
    pub slow_link: Option<Duration>,
    /// It answers heartbeats, but no entries or writes get through.
    pub is_blocked: bool,
}

/// Why a peer is refused.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Refusal {
    /// A member of another cluster answers at its address.
    OtherCluster,
    /// It was not admitted, for this reason.
    NotAdmitted(String),
}

/// The observer's replica of one Raft group.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Log {
    /// Whether it knows no leader.
    pub lacks_leader: bool,
    /// The index of its last entry.
    pub last: Index,
    /// Its commit index.
    pub commit: Index,
    /// Its applied index.
    pub applied: Index,
}

/// The writes or the reads of clients, since the member started.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Calls {
    /// How many have succeeded.
    pub succeeded: u64,
    /// How many have failed through no fault of their client. A refusal by a rule of the operator does not count.
    pub failed: u64,
    /// The error of the latest one that has failed.
    pub latest_error: Option<String>,
    /// For how long the oldest one that is in progress has waited.
    pub oldest_wait: Duration,
}

/// A store and its quota.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Store {
    /// The bytes that count for the quota.
    pub used_bytes: u64,
    /// The observer's own quota.
    pub quota_bytes: Option<u64>,
    /// Whether that quota is reached.
    pub is_full: bool,
    /// The quota of a smaller member, at which the observer refuses puts too.
    pub smallest_quota_bytes: Option<u64>,
    /// Whether the engine is on disk.
    pub is_on_disk: bool,
    /// Whether history counts against the quota, because the memory limit of a member has fallen.
    pub holds_history: bool,
}

/// A member's memory.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Memory {
    /// What it may use.
    pub limit_bytes: u64,
    /// What it uses.
    pub used_bytes: u64,
    /// Whether it ends its most expensive readers.
    pub is_tight: bool,
    /// Whether it also refuses new work.
    pub is_short: bool,
    /// How many calls it has refused for that. A shortage may begin and end between two observations.
    pub refused_calls: u64,
    /// How many watchers it has refused at their limit. That ends no call, so it causes no symptom.
    pub refused_watchers: u64,
    /// The limit on leases, if it is reached.
    pub reached_leases_max: Option<u64>,
}

/// A link to another cluster that carries no changes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BrokenLink {
    /// The name of the other cluster.
    pub name: String,
    /// The replicated prefix.
    pub prefix: String,
    /// Why no changes arrive.
    pub problem: String,
}

/// A takeover from etcd.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Takeover {
    /// Its phase.
    pub phase: Phase,
    /// Why no member of etcd answers the observer.
    pub lost_contact: Option<String>,
    /// How many forwarded writes etcd has refused for lack of space.
    pub writes_without_space: u64,
    /// What else holds it up, or what has aborted it.
    pub problems: Vec<String>,
}

/// The quota of one prefix.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct PrefixQuota {
    /// The prefix, as text.
    pub prefix: String,
    /// Whether it refuses writes, and does not only count them.
    pub is_enforced: bool,
    /// The used and the allowed keys, if keys are limited.
    pub keys: Option<(u64, u64)>,
    /// The used and the allowed bytes, if bytes are limited.
    pub bytes: Option<(u64, u64)>,
    /// How many writes have exceeded it in the whole cluster.
    pub exceeded: u64,
}

/// A certificate or a revocation list.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Certificate {
    /// Its file and its subject, as in `a.crt: CN=a`.
    pub name: String,
    /// Whether it is a revocation list.
    pub is_revocation_list: bool,
    /// Whether it is a CA in a file that also has a valid one.
    pub has_alternative: bool,
    /// The date on which it becomes valid, if that is still to come.
    pub future_start: Option<String>,
    /// The date on which it expires.
    pub end: String,
    /// The time until then. It is negative afterwards.
    pub seconds_left: i64,
}

/// The data groups of a sharded cluster.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Shards {
    /// All groups, by number.
    pub groups: BTreeMap<u32, Group>,
    /// The observer's replicas, by the number of their group.
    pub replicas: BTreeMap<u32, Replica>,
}

/// A data group, according to the map.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Group {
    /// Its slots, such as `0-1023`. Empty if it has none.
    pub slots: String,
    /// The members that hold its replicas.
    pub holders: Vec<NodeId>,
    /// How many replicas it lacks a member for.
    pub vacancies: usize,
    /// Whether its replicas are moving. Not all of them vote then.
    pub is_unsettled: bool,
}

/// The observer's replica of a data group.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Replica {
    /// Its log.
    pub log: Log,
    /// Its store.
    pub store: Store,
    /// Whether the disk lacks space for it.
    pub is_disk_full: bool,
    /// Its stalled threads, snapshot faults and refused peers.
    pub problems: Vec<String>,
}
