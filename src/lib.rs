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

// The commands, and the tools behind them.
#[cfg(feature = "std")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "std")]
mod tools;

// The whole server: its start, and etcd's API with a client of it.
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod api;
#[cfg(feature = "server")]
mod client;
#[cfg(feature = "server")]
pub mod embed;
#[cfg(feature = "server")]
mod proto;

// A durable member: disks, sockets, clocks and threads. No module below this layer performs I/O.
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod handoff;
#[cfg(feature = "server")]
pub mod node;
#[cfg(feature = "server")]
mod threads;
#[cfg(feature = "server")]
pub mod tls;

// Deterministic clusters, which test the layers below.
pub mod cluster;
#[doc(hidden)]
pub mod recording;
#[doc(hidden)]
pub mod sim;

// The decisions of a server: timers, membership, the apply loop, checkpoints, its files and its calls.
#[doc(hidden)]
pub mod apply;
#[doc(hidden)]
pub mod checkpoint;
#[doc(hidden)]
pub mod host;
#[doc(hidden)]
pub mod policy;

// The state machine of a server, and its five parts: keys with history and leases, users, links, shards and takeovers.
#[doc(hidden)]
pub mod auth;
#[doc(hidden)]
pub mod geo;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod shard;
#[doc(hidden)]
pub mod state_machine;
#[doc(hidden)]
pub mod takeover;

// The core: Raft, the sorted store, a replica and their encoding.
pub mod codec;
pub mod kv;
pub mod raft;
mod random;
pub mod replica;

/// The name in release 0.1.1.
#[doc(hidden)]
pub use self::checkpoint as engine;
