//! dkv: a replicated key-value store whose consensus code is model-checked as it ships.
//!
//! The core is [`raft`] (consensus), [`kv`] (the state machine) and [`codec`] (their encoding). [`replica`]
//! adds client requests and a snapshot policy to a Raft node, and [`cluster`] runs several replicas in one
//! process, deterministically. None of these modules performs I/O.
//!
//! Without the `std` feature the crate is `no_std` and has no dependencies. With it, `embed` runs a whole
//! server with etcd's API, `node` runs a durable member without that API, and `tls` encrypts connections.
//!
//! Modules marked `#[doc(hidden)]` are public only for the binary, the tests and the models.
//! `docs/reference/library.md` lists the supported modules and states the compatibility promise.
//!
//! ```
//! use dkv::cluster::{Cluster, Outcome};
//! use dkv::codec::to_bytes;
//! use dkv::kv::{Command, Op, Put, Store};
//! use dkv::raft::{Bytes, NodeId};
//!
//! let mut cluster = Cluster::<Store>::new(3);
//! cluster.partition([NodeId(2)]);
//! let put = Command::new(Op::Put(Put::new("a", "1")));
//! let request = cluster.propose(Bytes::from(to_bytes(&put)));
//! assert!(matches!(cluster.outcome(request), Some(Outcome::Applied { .. })));
//! cluster.heal();
//! assert!(cluster.check_convergence().is_ok());
//! ```
#![cfg_attr(not(feature = "std"), no_std)]

extern crate alloc;

#[cfg(feature = "std")]
#[doc(hidden)]
pub mod api;
#[doc(hidden)]
pub mod apply;
#[doc(hidden)]
pub mod auth;
#[doc(hidden)]
pub mod checkpoint;
#[cfg(feature = "std")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "std")]
mod client;
pub mod cluster;
pub mod codec;
#[cfg(feature = "std")]
pub mod embed;
#[doc(hidden)]
pub mod geo;
#[cfg(feature = "std")]
#[doc(hidden)]
pub mod handoff;
#[doc(hidden)]
pub mod host;
pub mod kv;
#[doc(hidden)]
pub mod machine;
#[cfg(feature = "std")]
pub mod node;
#[cfg(feature = "std")]
mod proto;
pub mod raft;
mod random;
#[doc(hidden)]
pub mod recording;
pub mod replica;
#[doc(hidden)]
pub mod shard;
#[doc(hidden)]
pub mod sim;
#[doc(hidden)]
pub mod state_machine;
#[cfg(feature = "std")]
mod threads;
#[cfg(feature = "std")]
pub mod tls;
#[cfg(feature = "std")]
mod tools;

/// The name in release 0.1.1.
#[doc(hidden)]
pub use self::checkpoint as engine;
