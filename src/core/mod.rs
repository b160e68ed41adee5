//! Everything that a server decides, without I/O. The server, the simulators and the models all run this code.
//!
//! | module | decides |
//! |---|---|
//! | [`health`] | whether a member is healthy, and what an operator should do if it is not |
//! | [`requests`] | who may call a method, which replica and which view answer it, and whether it is within the limits |
//! | [`storage`] | what a member starts from, when a store counts as durable, and which files it keeps |
//! | [`apply`] | in which order entries, flushes, checkpoints and reports reach the state machine |
//! | [`host`] | all that needs a clock: timers, retries, lease expiry and changes of the membership |
//! | [`state_machine`] | whether an entry is authorized, and which of the next five modules evaluates it |
//! | [`takeover`], [`auth`], [`geo`], [`shard`] | following etcd; users and roles; links between clusters; shards |
//! | [`machine`] | keys with their history, leases, quotas, watches and locks |
//! | [`checkpoint`] | what the engines on disk write, and how they are copied |
//! | [`replica`], [`codec`] | pending requests and snapshots; the canonical encodings |
//! | [`kv`] | the sorted store of feature level 1 |
//! | [`raft`] | elections, replication, and what must be synced before a message leaves |

#[doc(hidden)]
pub mod apply;
#[doc(hidden)]
pub mod auth;
#[doc(hidden)]
pub mod checkpoint;
pub mod codec;
#[doc(hidden)]
pub mod geo;
#[doc(hidden)]
pub mod health;
#[doc(hidden)]
pub mod host;
pub mod kv;
#[doc(hidden)]
pub mod machine;
pub mod raft;
pub(crate) mod random;
pub mod replica;
#[doc(hidden)]
pub(crate) mod requests;
#[doc(hidden)]
pub mod shard;
#[doc(hidden)]
pub mod state_machine;
#[doc(hidden)]
pub(crate) mod storage;
#[doc(hidden)]
pub mod takeover;
