//! Faults that operators meet, one module for each kind.

mod etcd_clients;
mod foreign_files;
mod lost_directory;
mod replies;
mod restarts;
mod restore;
mod stalls;
