//! Deterministic simulation of whole servers: each runs the shipped [`Host`](crate::core::host::Host),
//! [`ApplyLoop`](crate::core::apply::ApplyLoop), [`Admission`](crate::core::host::admission::Admission) and
//! the decisions in `core/storage` and `core/requests` over a simulated disk, network and clock.
//!
//! The rest of [`sim`](super) checks Raft's invariants on bare replicas. This module checks what clients and operators
//! see of a server.
//!
//! | layer | job | used by |
//! |---|---|---|
//! | `server`, `start`, `applier`, `stores`, `copier`, `segments` | one server: its directory, its process and its workers | the actor model, through [`Member`] |
//! | [`ValueStore`] | one store with its values apart | the engine model |
//! | [`Cluster`] | the servers of one Raft group and their network. It carries out [`Action`]s and checks each [`Property`], and draws no random numbers. | the model of the host, which enumerates the actions |
//! | [`Run`] | draws a [`Plan`] and the actions of one or more groups from a seed | `dkv sim servers` |
//!
//! The cluster is generic over the engine in memory. `dkv sim` gives it the server's own, and compares every response
//! with that of the reference engine. Both run the same state machine, so only a property can detect a bug in that.
//!
//! Left out: sockets and gRPC. `dkv sim stores` covers redb, fjall and the write-ahead log's bytes.

mod accounts;
mod action;
mod applier;
mod audit;
mod call;
mod checker;
mod cluster;
mod commands;
mod copier;
mod coverage;
mod engine;
mod events;
mod leases;
mod limits;
mod member;
mod obligations;
mod properties;
mod recount;
mod repairs;
mod responses;
mod run;
mod segments;
mod server;
mod settings;
mod snapshots;
mod start;
mod stores;
#[cfg(test)]
mod tests;
mod values;

pub use self::action::{Action, Interval, WatchClient};
pub use self::audit::Audit;
pub use self::call::Call;
pub use self::cluster::Cluster;
pub use self::commands::COMMANDS;
pub use self::coverage::Situation;
pub use self::engine::Engine;
pub use self::member::{Member, Message, command_name};
pub use self::properties::{Property, Violation};
pub use self::run::{Feature, Features, InvalidPlan, PRESET_ROUNDS, Plan, Report, Run, Turns, shrink};
pub use self::segments::Segments;
pub use self::server::Worker;
pub use self::settings::{Release, Settings};
pub use self::values::{Step, ValueStore, Write};
