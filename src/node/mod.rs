//! The shell: what runs a replica on a real machine. It moves bytes and time around a
//! [`Replica`](crate::replica::Replica) and decides nothing.
//!
//! ```text
//!   clients ──► client ──► consensus ──► persist (thread) ──► wal        term, vote, entries
//!                              │    ──► apply   (thread) ──► engine     the store, and views of it
//!                              │    ──► files   (thread) ──► snapshots
//!                              │        spare   (thread)      the log's next segment
//!                              │    ──► recorder (thread)     what the replica is given, if that is asked for
//!   members ◄── tcp ◄── peers ◄┘         each reports back what it has done
//!     greeting ──► roll    (thread)      who may take part
//!     questions ─► membership            who joins, and who leaves
//!                  observer              what its log says of the cluster
//! ```
//!
//! `consensus` is a task that owns the replica and waits for nothing else. Whatever goes from one thread or task to
//! another does so through [`handoff`](crate::handoff).
//!
//! A member keeps all it has in one directory:
//!
//! ```text
//! lock                        held while somebody works in the directory
//! member                      whose it is, how often it has started, and with what the others came
//! committed                   how much of the log was applied
//! told                        what the others have told of their terms and logs
//! log-00000000000000000001    segments of the write-ahead log, in order
//! spare                       a segment that was written full and waits to be used (again)
//! next, spare-writing         segments on their way to their names
//! snapshot-TERM-INDEX         the state machine up to an entry
//! arriving                    a snapshot that a leader is sending
//! before-recovery             what was there before the member began a cluster of its own
//! ```
//!
//! [`disk`] is all that these know of a disk, with a twin that breaks on purpose. `docs/storage.md` draws every byte.
//!
//! # Invariants
//!
//! * What is on disk is [`Durable`](crate::raft::Durable) after some prefix of the writes, no shorter than what was
//!   acknowledged; or it is refused.
//! * After a write or a sync that failed, nothing is written any more: the server stops, and what the disk holds is found
//!   out when it starts again.
//! * Whoever is told that an entry is applied finds it in the view.
//!
//! Left out: who a member is beyond what it says of itself, where members speak without certificates ([`tls`](crate::tls)).

pub mod client;
pub(crate) mod group;
pub mod membership;
pub(crate) mod monitor;
pub mod server;
pub(crate) mod storage;
pub mod transport;

pub use self::group::driver::Pace;
pub use self::group::recorder;
pub use self::membership::{member_file as member, metadata as notes};
pub use self::monitor::{metrics, quota, status};
pub use self::storage::engine::SharedEngine;
pub use self::storage::{backup, disk};
pub use self::transport::{links, tcp};
// Public in release 0.1.0 by accident. They keep working, but are not part of the supported library.
#[doc(hidden)]
pub use self::{
    membership::admission as roll,
    monitor::digest,
    storage::{applied_hint as committed, bootstrap as founding, corruption as damage, snapshots, wal},
    transport::{handshake::OTHER_CLUSTER, rpc as questions},
};
