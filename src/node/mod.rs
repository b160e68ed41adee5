//! The server: it runs a [`Host`](crate::host::Host) with real disks, sockets and clocks.
//!
//! | part | job |
//! |---|---|
//! | [`server`], [`client`] | start and stop a server; send requests to it |
//! | `group` | one Raft group: its event loop and worker threads |
//! | `runtime` | the runtime of a thread, and the batching of its wake-ups |
//! | `shards` | the replicas and the routed requests of a sharded cluster |
//! | `storage` | the write-ahead log, the engines, snapshots and other files of a data directory |
//! | [`transport`] | packets, RPCs and gossip between members |
//! | [`membership`] | membership calls and the admission of peers |
//! | `monitor` | metrics, status, log events and the quota |
//!
//! The host decides about requests, timers, membership and snapshots. This module carries out its effects, and itself
//! decides only local matters such as the quota, queue limits, reconnects and when the server stops. Threads and tasks
//! exchange work through [`handoff`](crate::handoff). `docs/internals/storage.md` describes the data directory.
//!
//! # Invariants
//!
//! * The disk holds the [`Durable`](crate::raft::Durable) state after a prefix of the writes that includes every
//!   acknowledged one. Otherwise the server refuses to start.
//! * After a failed write or sync the server writes nothing more and stops. Only an unfinished snapshot file is
//!   discarded and written again.
//! * A client that learns that an entry is applied finds it in the view.
//!
//! Left out: authentication of peers, unless they use [`tls`](crate::tls).

pub mod client;
mod error;
mod group;
pub mod membership;
pub mod metrics;
pub(crate) mod monitor;
mod process;
pub mod quota;
pub mod recorder;
pub(crate) mod runtime;
pub mod server;
mod settings;
pub(crate) mod shards;
pub mod status;
pub(crate) mod storage;
pub mod transport;

/// Member metadata: names and URLs, which etcd calls attributes.
pub mod notes {
    pub use crate::host::metadata::{Listed, Metadata, Metadata as Note, Roster};
}

pub(crate) use self::membership::admission::PeerRefusal;
pub(crate) use self::membership::liveness::Liveness;
pub use self::storage::engine::{EngineKind, SharedEngine};
#[doc(hidden)]
pub use self::storage::engine::{Options as EngineOptions, StoredEngine};
pub use self::storage::member_file as member;
pub use self::storage::{backup, disk};
pub use self::transport::{links, tcp};
pub(crate) use crate::host::address::Address;
pub use crate::host::{Timeouts, Timeouts as Pace};
// Public in release 0.1.0 by accident. They keep working, but are not part of the supported library.
#[doc(hidden)]
pub use self::{
    membership::admission as roll,
    monitor::digest,
    storage::{applied_hint as committed, bootstrap as founding, corruption as damage, snapshots, wal},
    transport::{handshake::OTHER_CLUSTER, rpc as questions},
};
