//! The Raft consensus protocol as a deterministic state machine without I/O.
//!
//! The protocol follows Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (cited as
//! §n or Figure n), and Ongaro's dissertation (cited as "dissertation"). A [`Node`] is plain data, and
//! [`Node::step`] is the only method that changes it:
//!
//! ```text
//!                    ┌────────────────────── Node ──────────────────────┐
//!   Input ── step ─► │ term, vote · log · durability · role · leader    │ ─► Ready
//!                    └──────────────────────────────────────────────────┘
//!   message, timeout, receipt,                        write, messages, snapshot work,
//!   proposal, read, applied, …                        committed range, answers, timers
//! ```
//!
//! A node has no clock, thread, socket, disk or random number generator. The caller, here called the
//! *environment*, delivers messages and timeouts and carries out each [`Ready`], field by field. The same
//! code therefore runs in production, in a simulated cluster and under an exhaustive model checker.
//!
//! # Durability
//!
//! Everything that a step must persist goes into one atomic [`Write`]. The environment confirms durable
//! writes with [`Input::Persisted`], called a *receipt*. The node holds back the messages that depend on a
//! write until its receipt arrives, so the environment cannot send them before the sync by mistake.
//!
//! A receipt gives a count of writes, oldest first. It never gives an index, because after a truncation two
//! outstanding writes may hold different entries for one index. The leader replicates entries while it syncs
//! them, and counts itself towards a quorum only after the receipt. See [`durable`].
//!
//! # Elections
//!
//! An [`Election`](Timer::Election) timeout starts a pre-vote, which changes no other node's state. If a
//! quorum grants the pre-vote, the node campaigns in the next term. A node that has heard from its leader
//! within the minimum election timeout T considers the leader *fresh* and refuses to vote. A leader steps
//! down if no quorum has answered it for T. The target of a leadership transfer skips the pre-vote. See
//! `node/election.rs`.
//!
//! # Replication
//!
//! A leader probes a follower with one append at a time until their logs match, then pipelines appends within
//! the [`Limits`]. A rejected append returns it to probing. The rejection identifies the conflicting term, so
//! the leader can skip that whole term.
//!
//! Every elected leader appends a no-op, which commits the entries of earlier terms. The bootstrap leader of
//! a new cluster needs none, because it cannot lack a committed entry. It appends one only if a read or a
//! membership change arrives before the first proposal. See `node/replication.rs` and `node/follower.rs`.
//!
//! # Reads, membership and snapshots
//!
//! Linearizable reads use ReadIndex and are confirmed in rounds of heartbeats (`node/read.rs`). Changes to
//! the voters use joint consensus, and the leader leaves the joint configuration automatically. Learners
//! receive the log but do not count towards quorums (`node/membership.rs`). A follower that is behind the
//! compaction point receives the snapshot in chunks. The node sees only the snapshot's metadata
//! (`node/snapshot.rs`).
//!
//! # Rules and invariants
//!
//! Every safety decision is a function of the [`Rules`] trait and cites its source. [`Raft`] is the only
//! production implementation. Each safety property has one name and one definition in [`invariants`]. A node
//! asserts its own consistency after every step, in release builds too.
//!
//! No decision breaks a tie by node id, so states that differ only by a permutation of ids behave alike.
//!
//! # Not implemented
//!
//! Lease reads (though [`Ready::confirmed_round`] provides a basis for them), single-server membership
//! changes, witnesses, time-based batching of proposals (one proposal may carry several commands), election
//! priorities, and Byzantine fault tolerance.

mod display;
pub mod durable;
pub mod invariants;
pub mod log;
pub mod message;
pub mod node;
pub mod progress;
pub mod quorum;
pub mod ready;
pub mod rules;
pub mod types;

// These items have their pages in the modules above. Rustdoc would copy them, because `core` is private.
#[doc(no_inline)]
pub use durable::{Durable, Purge, Write};
#[doc(no_inline)]
pub use invariants::{Invariant, Violation, Vitals};
#[doc(no_inline)]
pub use message::{Envelope, Message, MessageKind};
#[doc(no_inline)]
pub use node::{Node, Role};
#[doc(no_inline)]
pub use ready::{
    Accepted, Committed, Input, Leadership, Limits, MemberChange, Ready, Refusal, Timer, TimerSet,
};
#[doc(no_inline)]
pub use rules::{Raft, Rules};
#[doc(no_inline)]
pub use types::{
    Bytes, Command, Configuration, Entry, EntryId, HardState, Index, NodeId, Payload, RequestId,
    SnapshotMeta, Term,
};
