//! What operators see of a sharded cluster. The same types serve gRPC, the peer port and JSON output.

use prost::Message;
use serde::{Serialize, Serializer};

/// The map, and the state of every replica.
#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct ClusterReport {
    /// The map's version.
    #[prost(uint64, tag = "1")]
    pub(crate) version: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) groups: Vec<GroupReport>,
    /// The moves of slots that are not complete. The first one is under way.
    #[prost(message, repeated, tag = "3")]
    pub(crate) moves: Vec<MoveReport>,
}

/// One data group.
#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct GroupReport {
    #[prost(uint32, tag = "1")]
    pub(crate) group: u32,
    /// Its slots according to the map, such as `0-1023,2048`.
    #[prost(string, tag = "2")]
    pub(crate) slots: String,
    #[prost(uint32, tag = "3")]
    pub(crate) slot_count: u32,
    #[prost(message, repeated, tag = "4")]
    pub(crate) replicas: Vec<ReplicaReport>,
    /// Whether a move of its replicas is not complete.
    #[prost(bool, tag = "5")]
    pub(crate) is_moving_replicas: bool,
    /// Whether it is being removed.
    #[prost(bool, tag = "6")]
    pub(crate) is_retiring: bool,
}

/// A member that holds a replica, or should.
#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct ReplicaReport {
    /// The member's id and name in the member list.
    #[prost(uint64, tag = "1")]
    #[serde(serialize_with = "hexadecimal")]
    pub(crate) member_id: u64,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    /// Whether the member gives this replica up.
    #[prost(bool, tag = "3")]
    pub(crate) is_leaving: bool,
    /// Missing if the member does not answer, or does not run the replica.
    #[prost(message, optional, tag = "4")]
    pub(crate) state: Option<ReplicaState>,
}

/// JSON has member ids as strings, because not every program can read all 64 bits of a number.
fn hexadecimal<S: Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{id:x}"))
}

/// A running replica, as it sees itself.
#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct ReplicaState {
    #[prost(uint32, tag = "1")]
    pub(crate) group: u32,
    #[prost(bool, tag = "2")]
    pub(crate) is_leader: bool,
    #[prost(bool, tag = "3")]
    pub(crate) is_voter: bool,
    #[prost(uint64, tag = "4")]
    pub(crate) term: u64,
    /// The index of its last applied entry.
    #[prost(uint64, tag = "5")]
    pub(crate) applied: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) revision: u64,
    /// During a move this includes the copy at the target, and at the source until it is purged.
    #[prost(uint64, tag = "7")]
    pub(crate) keys: u64,
    /// The size of its store, as its quota counts it.
    #[prost(uint64, tag = "8")]
    pub(crate) size_bytes: u64,
    #[prost(uint64, tag = "9")]
    pub(crate) quota_bytes: u64,
    /// The transactions that hold a lock.
    #[prost(uint64, tag = "10")]
    pub(crate) locks: u64,
    /// The committed transactions that are not finished in all their groups.
    #[prost(uint64, tag = "11")]
    pub(crate) records: u64,
    /// The keys that it has received in the current move of slots.
    #[prost(uint64, tag = "12")]
    pub(crate) received_keys: u64,
    /// Whether its disk is full, or its store has reached its quota.
    #[prost(bool, tag = "13")]
    pub(crate) lacks_space: bool,
    /// Stalled threads, snapshot faults and refused peers, for people.
    #[prost(string, repeated, tag = "14")]
    pub(crate) problems: Vec<String>,
}

/// A move of slots.
#[derive(Clone, PartialEq, Message, Serialize)]
pub(crate) struct MoveReport {
    #[prost(uint64, tag = "1")]
    pub(crate) epoch: u64,
    #[prost(string, tag = "2")]
    pub(crate) slots: String,
    #[prost(uint32, tag = "3")]
    pub(crate) slot_count: u32,
    #[prost(uint32, tag = "4")]
    pub(crate) from: u32,
    #[prost(uint32, tag = "5")]
    pub(crate) to: u32,
    /// Whether the target serves the slots already. The source then deletes its copy.
    #[prost(bool, tag = "6")]
    pub(crate) is_switched: bool,
}
