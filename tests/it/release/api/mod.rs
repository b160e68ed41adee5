//! A program written against the public Rust API of each release. The test is that it compiles.
//!
//! The files list what each release exported, and they are frozen. A compile error here means that a change breaks
//! programs written for a release: fix the change, not these files.
//!
//! The files `*_0_1_1.rs`, `*_0_1_2.rs` and `*_0_1_3.rs` pin what those releases added to the supported modules of
//! `docs/reference/library.md`, and to the types that their signatures reach. The other files pin every public item of
//! 0.1.0, hidden or not.
//!
//! | function | what it pins |
//! |---|---|
//! | `TYPE_match` | every variant of an enum, with the types of its fields |
//! | `TYPE_literal` | every field of a struct whose fields are all public |
//! | `TYPE_fields` | the public fields of a struct that also has private ones |
//! | `TYPE_traits` | the traits that a type implements, including `Send` and `Sync` |
//! | `TYPE_defaults`, `TYPE_alias` | default type parameters, and the target of an alias |
//! | `TYPE_METHOD`, `call_FUNCTION` | a signature, and whether the function is `const` |
//! | `impl TRAIT for OwnTRAIT` | the required items and the supertraits of a trait |
//!
//! Nothing calls these functions, so the compiler checks their types and generates no code for them.
#![allow(dead_code, deprecated, unused_imports, clippy::all)]

#[rustfmt::skip]
mod cli;
#[rustfmt::skip]
mod cluster;
#[rustfmt::skip]
mod cluster_parts;
#[rustfmt::skip]
mod cluster_scenario;
#[rustfmt::skip]
mod codec;
#[rustfmt::skip]
mod etcd;
#[rustfmt::skip]
mod etcd_messages;
#[rustfmt::skip]
mod handoff;
#[rustfmt::skip]
mod items_0_1_1;
#[rustfmt::skip]
mod items_0_1_2;
#[rustfmt::skip]
mod items_0_1_3;
#[rustfmt::skip]
mod kv_commands;
#[rustfmt::skip]
mod kv_store;
#[rustfmt::skip]
mod node;
#[rustfmt::skip]
mod node_storage;
#[rustfmt::skip]
mod paths;
#[rustfmt::skip]
mod paths_0_1_1;
#[rustfmt::skip]
mod raft_node;
#[rustfmt::skip]
mod raft_ready;
#[rustfmt::skip]
mod raft_rules;
#[rustfmt::skip]
mod raft_types;
#[rustfmt::skip]
mod recording;
#[rustfmt::skip]
mod replica;
#[rustfmt::skip]
mod sim;
#[rustfmt::skip]
mod sim_history;
#[rustfmt::skip]
mod tls;

/// Compiles only if the fields of a variant have the type `T`.
fn has<T>(_fields: T) {}
