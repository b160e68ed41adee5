//! Sharding: several Raft groups share one key space, and transactions span them.
//!
//! The hash of a key picks one of 4,096 [slots](slot_of). Each slot belongs to one data group. The meta group holds the
//! [`Map`], which is only a hint: a data group checks every request against its own replicated state.
//!
//! This module is deterministic and performs no I/O. The server, the simulation and the stateright model run it.
//!
//! | file | content |
//! |---|---|
//! | `slots`, `map`, `change` | slots; the state of the meta group; how that state changes |
//! | `balance` | where slots, replicas and leaders should be |
//! | `message`, `codec` | the requests that a group answers, and their encoding |
//! | `evaluate`, `state`, `scope`, `locks` | what a group stores, and how it evaluates a command |
//! | `participant`, `transfer`, `handover`, `reads` | a group's part in transactions, in moves and in reads |
//! | `procedure` | the interface of work that takes several rounds of requests |
//! | `plan`, `coordinator`, `outcome` | splits a transaction by group; runs it; its result |
//! | `recovery`, `mover`, `replicas` | ends abandoned transactions; moves slots; moves replicas |
//! | `control`, `admin` | what each member does by itself; what an operator may ask for |
//! | `rules` | the decisions that a checker overrides one at a time |
//!
//! # Two-phase commit
//!
//! ```text
//!   coordinator        home group                     other groups
//!   Prepare ─────────► lock, evaluate the compares
//!   Prepare ─────────────────────────────────────────► lock, evaluate the compares
//!   Decide  ─────────► write the record, run the operations, unlock
//!   Finish  ─────────────────────────────────────────► run the operations, unlock
//!   Forget  ─────────► delete the record
//! ```
//!
//! The lock at the home group is the pending state of the transaction. It exists before any other lock, and the record
//! outlives every `Finish`. So a transaction that has neither at its home can never commit again.
//!
//! # Invariants
//!
//! * At most one group serves a slot.
//! * A transaction takes effect in all its groups or in none.
//! * Requests are strictly serializable.
//! * The `mod_revision` of a key only grows, across moves too.

pub(crate) mod admin;
mod balance;
mod change;
mod codec;
mod compat;
pub(crate) mod control;
mod coordinator;
mod evaluate;
mod handover;
mod locks;
mod map;
mod message;
mod mover;
mod outcome;
mod participant;
mod plan;
mod procedure;
mod reads;
mod recovery;
mod replicas;
mod rules;
mod scope;
mod slots;
mod state;
#[cfg(test)]
mod tests;
mod transfer;

pub use self::codec::is_command;
pub use self::compat::{apply, apply_entry};
pub use self::control::Job;
pub use self::coordinator::Coordinator;
pub(crate) use self::evaluate::{evaluate, removal_of};
pub use self::locks::{Footprint, LOCKS_MAX, blockers};
pub use self::map::{
    Cancellation, Cause, Change, ChangeError, GROUPS_MAX, GROUPS_PER_MEMBER_MAX, GroupId, Leader, Map, Move,
    Placement, REPLICAS,
};
pub use self::message::{
    Command, Cursor, Page, Part, Query, Reply, Request, Scope, Summary, TxnId, Verdict, Vote,
};
pub use self::mover::Mover;
pub use self::outcome::{Answer, TxnError};
pub use self::plan::REQUEST_BYTES_MAX;
pub use self::procedure::{Call, Next, Pause, Procedure, Step};
pub use self::reads::answer;
pub use self::recovery::Recovery;
pub use self::replicas::{Replica, ReplicaChange, next_replica_change};
pub use self::rules::{Rules, Shipped};
pub use self::slots::{InvalidSlots, SLOTS, Slots, slot_of, slot_of_range};
pub(crate) use self::state::oldest_lock;
pub use self::state::{has_lock, is_lock_row, open_transactions, read_map, served_slots};
