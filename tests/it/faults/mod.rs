//! Faults that operators meet, one module for each kind.

mod addresses;
mod blocked_io;
mod bursts;
mod config_files;
mod escapes;
pub(crate) mod etcd_clients;
mod etcd_flags;
mod foreign_files;
mod gateway_chunks;
mod handshakes;
mod large_store;
pub(crate) mod limits;
pub(crate) mod lost_directory;
mod passing_conditions;
mod refused_starts;
pub(crate) mod replies;
mod resets;
mod restarts;
pub(crate) mod restore;
mod settings;
mod silent_members;
pub(crate) mod snapshots;
mod space;
mod stalls;
mod strangers;
mod threads;
mod timers;
