//! Faults that operators meet, one module for each kind.

mod addresses;
mod blocked_io;
mod etcd_clients;
mod foreign_files;
mod handshakes;
mod limits;
mod lost_directory;
mod refused_starts;
mod replies;
mod restarts;
mod restore;
mod settings;
mod silent_members;
mod snapshots;
mod space;
mod stalls;
mod strangers;
