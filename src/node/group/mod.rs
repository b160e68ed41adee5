//! One Raft group on this machine: its event loop and worker threads.

pub(crate) mod apply;
pub(crate) mod driver;
pub(crate) mod log_writer;
pub mod recorder;
pub(crate) mod snapshot_worker;
