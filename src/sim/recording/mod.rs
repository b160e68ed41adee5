//! Records a replica's inputs in a file, and replays them with the production code.
//!
//! A replica is deterministic, so its initial state and its inputs determine every later state.
//! `dkv serve --record` writes them, with checksums of each step's effects. A replay reconstructs every state
//! and can check the [invariants](crate::sim::cluster::invariants) on it.
//!
//! ```text
//!   server:   Start, Input ─► Replica ─► Effects          file:  magic  disk…  start  steps…  end
//!                       └───── recorder ─────┘                              │
//!   later:    Start, Input ─► Replica ─► Effects = recorded?  ◄─────────────┘
//! ```
//!
//! [`mod@format`] defines the file and [`output`] the checksums. [`replay`] replays one member. [`order`]
//! merges the recordings of several members into a causal order, and [`together`] replays and checks that
//! order.
//!
//! A truncated file is read up to its last complete record. A corrupt file is rejected at the corrupt record.
//! A recording is self-contained and needs no data directory.
//!
//! Recording must begin when the replica starts, because its in-memory state is not serialised. The work of
//! other threads, such as applying entries, appears only as the reports that the replica receives.

pub mod order;
pub mod replay;
pub mod together;

pub use crate::core::codec::recording::{Effects, Input, format, output};
