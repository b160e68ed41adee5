//! Asynchronous replication of key prefixes between clusters, without I/O.
//!
//! A replicated prefix is a last-writer-wins map. Each write gets a [`Stamp`] from a hybrid logical clock, and a delete
//! leaves a tombstone. A cluster lists its changed keys in a *feed*. A linked cluster pulls [`Batch`]es from that feed,
//! and merges them through its own log. The feed includes merged changes, so writes also travel around a cut link.
//!
//! | file | content |
//! |---|---|
//! | `stamp` | stamps, frontiers, and which of two versions wins |
//! | `state`, `rows` | the links and prefixes; the tables of stamps and the feed |
//! | `epoch` | a new origin for each Raft term, so that a cluster may start from an old copy |
//! | `message`, `codec` | commands, replies, batches and their encodings |
//! | `evaluate` | evaluates commands, and stamps local writes |
//! | `source`, `merge` | reads a batch, and merges one |
//! | `puller` | decides what the leader pulls, holds back and proposes |
//! | `tidy` | stamps existing keys, collects tombstones, and forgets a prefix |
//! | `revisit` | returns to the tombstones that a collection had to keep |
//! | `rules` | the decisions that a checker overrides one at a time |
//!
//! A *frontier* is a version vector: the latest write of each writer that a cluster has seen.
//!
//! # What an executor does
//!
//! * While [`State::is_replicating`], it wraps writes in [`Command::Write`].
//!   It refuses a command for which [`State::leased_prefix`] finds a prefix.
//! * To link, it proposes [`Command::Identify`] on both clusters, and then [`Command::Link`] with the other's id.
//! * The leader sends [`State::pull`] to each linked cluster. The source answers with [`read_batch`], and may go on
//!   from [`Batch::next_pull`] without waiting. Any member of the source may answer.
//! * The leader proposes [`Command::Merge`] for each batch that [has news](State::has_news) and
//!   [is not too far ahead](Batch::is_too_far_ahead).
//!   If its own pull then differs from the batch's next, it pulls anew.
//! * From time to time the leader proposes [`Command::Tidy`] if that [is due](State::is_tidy_due), and at once after
//!   its election, a link or a [`Reply::More`]. It also proposes what `revisit` finds.
//!
//! # Guarantees
//!
//! * Clusters that are connected by links hold the same values once no batch has news. Each key has the write with the
//!   highest stamp.
//! * A write outranks every write that its cluster has merged, whatever the clocks show.
//! * A value that a cluster has overwritten or deleted never returns there, not even from a backup with stamps.
//! * A merge removes only a value that some write has replaced. From feature level 4 on, that holds even if clusters
//!   start from old copies of their data.
//! * A lost, repeated or late batch has no effect on the cursor or the keys.
//!
//! Left out: a tombstone waits only for the clusters that are linked. A cluster that is linked after its collection may
//! bring a concurrent write with a lower stamp, and that write survives.

mod codec;
mod compat;
mod epoch;
mod evaluate;
mod merge;
mod message;
pub(crate) mod puller;
mod revisit;
mod rows;
mod rules;
mod source;
mod stamp;
mod state;
mod tidy;

pub use self::codec::is_command;
pub(crate) use self::codec::is_write;
pub use self::compat::{apply_entry, unwrap};
pub use self::evaluate::detach;
pub(crate) use self::evaluate::{evaluate, stamp_changes};
pub use self::message::{Batch, Change, Command, Conflict, Cursor, Pull, Refusal, Reply};
pub(crate) use self::revisit::revisit;
pub use self::rows::versions;
pub use self::rules::{Rules, Shipped};
pub use self::source::read_batch;
pub use self::stamp::{CLOCK_AHEAD_MAX, Frontier, Gap, Stamp, Version};
pub use self::state::{LINKS_MAX, Link, PREFIX_BYTES_MAX, PREFIXES_MAX, Peer, Phase, Space, State};
