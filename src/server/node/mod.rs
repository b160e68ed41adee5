//! The server: it runs a [`Host`](crate::core::host::Host) with real disks, sockets and clocks.
//!
//! Its parts form layers. A part uses only the parts in the rows below its own, which the `tidy` test enforces.
//!
//! | part | job |
//! |---|---|
//! | `compat` | released names that dkv no longer uses |
//! | `integrity` | compares the member's replicas with their peers |
//! | `backups`, `breakdown`, `etcd`, `output` | scheduled backups; space and load by prefix; etcd's files; the thread that writes a log |
//! | `shards` | the replicas and the routed requests of a sharded cluster |
//! | [`server`] | starts and stops one replica |
//! | `group` | the event loop and the worker threads of one replica |
//! | [`transport`] | packets, RPCs and gossip between members |
//! | `monitor` | the verdict, log events, status reports and hashes |
//! | [`client`], `settings` | the handle for requests to a server; what a server is started with |
//! | [`membership`], [`recorder`] | the threads that admit peers and that record inputs |
//! | `process` | starts threads, and carries their errors to the server |
//! | `limits`, [`metrics`], [`quota`], [`status`] | the figures that a server reports |
//! | `storage` | the write-ahead log, the engines, snapshots and other files of a data directory |
//! | `durations`, `error`, `instruments`, `runtime` | the parser of durations; why a server stops; counters and histograms; the runtime of a thread |
//!
//! The host decides about requests, timers, membership and snapshots. This module carries out its effects, and itself
//! decides only local matters such as the quota, queue limits, reconnects and when the server stops. Threads and tasks
//! exchange work through [`handoff`](crate::server::handoff). `docs/internals/storage.md` describes the data directory.
//!
//! # Invariants
//!
//! * The disk holds the [`Durable`](crate::core::raft::Durable) state after a prefix of the writes that includes every
//!   acknowledged one. Otherwise the server refuses to start.
//! * After a failed write or sync the server writes nothing more and stops. Only an unfinished snapshot file is
//!   discarded and written again.
//! * A client that learns that an entry is applied finds it in the view.
//!
//! Left out: authentication of peers, unless they use [`tls`](crate::server::tls).

pub(crate) mod backups;
pub(crate) mod breakdown;
pub mod client;
mod compat;
pub(crate) mod durations;
mod error;
pub(crate) mod etcd;
mod group;
mod instruments;
pub(crate) mod integrity;
mod limits;
pub mod membership;
pub mod metrics;
pub(crate) mod monitor;
pub(crate) mod output;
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

pub use self::compat::*;
pub(crate) use self::membership::admission::PeerRefusal;
pub(crate) use self::membership::liveness::Liveness;
pub use self::storage::engine::{EngineKind, SharedEngine};
#[doc(hidden)]
pub use self::storage::engine::{Options as EngineOptions, StoredEngine};
pub use self::storage::member_file as member;
pub use self::storage::{backup, disk};
#[doc(no_inline)]
pub use self::transport::{links, tcp};
pub use crate::core::host::Timeouts;
pub(crate) use crate::core::host::address::Address;
pub(crate) use crate::core::host::metadata;
