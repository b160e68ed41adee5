//! dkv is a replicated key-value store with etcd's API. Its consensus code is model-checked as it ships.
//!
//! This crate is both the `dkv` command and a library. Most programs need only [`embed`], which runs a member of a
//! cluster inside the program:
//!
//! ```
//! # #[cfg(not(feature = "server"))]
//! # fn main() {}
//! # #[cfg(feature = "server")]
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     use dkv::embed::Builder;
//!     use dkv::kv::KeyRange;
//!
//!     let directory = std::env::temp_dir().join(format!("dkv-greeting-{}", std::process::id()));
//!     let member = Builder::new(&directory).start().await?;
//!     member.ready().await?;
//!
//!     let client = member.client();
//!     let mut watcher = client.watch(KeyRange::prefix("greetings/")).await?;
//!     let revision = client.put("greetings/english", "hello").await?;
//!
//!     let found = client.get("greetings/english").await?.ok_or("the key is missing")?;
//!     assert_eq!(found.record.value.as_slice(), b"hello");
//!     assert_eq!(watcher.next().await?[0].revision, revision);
//!
//!     member.stop().await?;
//!     std::fs::remove_dir_all(directory)?;
//!     Ok(())
//! }
//! ```
//!
//! The [client](embed::Client) has transactions and leases too. Any etcd client can connect to the same member, and
//! [other members can join it](embed::Builder::join).
//!
//! # Modules by layer
//!
//! | layer | modules | use it to | feature |
//! |---|---|---|---|
//! | whole server | [`embed`] | run a member with etcd's API, watches, leases, users and shards | `server` |
//! | durable member | [`node`], [`tls`] | replicate a store over real disks and sockets, without that API | `server` |
//! | test cluster | [`cluster`] | test your own state machine deterministically, with partitions and crashes | none |
//! | replica | [`replica`], [`codec`] | add client requests, a snapshot policy and an encoding to Raft | none |
//! | store | [`kv`] | apply puts, deletes and transactions to a sorted map | none |
//! | consensus | [`raft`] | run Raft: a node takes an input, and returns what to write, send and apply | none |
//!
//! The modules that need no feature perform no I/O. The model checker, the simulator and the server all run them.
//!
//! # Features
//!
//! | feature | what it builds |
//! |---|---|
//! | none | the modules without I/O; the crate is then `no_std` and has no dependencies |
//! | `server` | also the server as a library |
//! | `traces` | also the export of spans to an OpenTelemetry collector |
//! | `std` (default) | also the `dkv` command, with its benchmarks, its torture tests and its allocator |
//!
//! A program that embeds a member builds faster with `default-features = false` and `features = ["server"]`.
//!
//! # Compatibility
//!
//! A program that works with one 0.1 release works with every later one. Hidden modules are public only for the command,
//! the tests and the models, so new programs should not use them. `docs/reference/library.md` states the promise.
#![cfg_attr(not(feature = "server"), no_std)]
#![cfg_attr(
    all(feature = "server", not(feature = "std")),
    allow(
        dead_code,
        unused_imports,
        reason = "only the commands use some items, and the default build checks those"
    )
)]

extern crate alloc;

// The layers follow from the top down. `docs/internals/architecture.md` says what each module may use.

// The test tools: torture, benchmarks and campaigns of simulations.
#[cfg(feature = "std")]
mod lab;

// The `dkv` command.
#[cfg(feature = "std")]
#[doc(hidden)]
pub mod cli;

// Disks, sockets, clocks and threads. No module below this one performs I/O.
#[cfg(feature = "server")]
mod server;

// The deterministic simulators, which test the core.
#[doc(hidden)]
pub mod sim;

// Raft, the store, and every other decision of a server.
mod core;

// Other crates reach the modules by the following paths. This crate names them by their folders.

#[doc(hidden)]
pub use self::core::{apply, auth, checkpoint, geo, host, machine, shard, state_machine, takeover};
#[doc(inline)]
pub use self::core::{codec, kv, raft, replica};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use self::server::{api, handoff};
#[cfg(feature = "server")]
#[doc(inline)]
pub use self::server::{embed, node, tls};
#[doc(inline)]
pub use self::sim::cluster;
#[doc(hidden)]
pub use self::sim::recording;

/// What only the models and the tests need. No promise of compatibility covers it.
#[doc(hidden)]
pub mod policy {
    pub use crate::core::health;
    pub use crate::core::requests::*;
    pub use crate::core::storage::*;
    #[cfg(feature = "server")]
    pub use crate::server::node::etcd::trial::EtcdReadings;
}

/// The name in release 0.1.1.
#[doc(hidden)]
pub use self::checkpoint as engine;
