//! The programs around the server: they start clusters, test them, measure them and diagnose them.
//!
//! `cli` parses the arguments, calls a tool and prints its result. No tool imports `cli`.

pub(crate) mod backups;
pub(crate) mod bench;
pub(crate) mod campaign;
pub(crate) mod certificates;
pub(crate) mod doctor;
pub(crate) mod escape;
pub(crate) mod import;
pub(crate) mod inspect;
pub(crate) mod json;
pub(crate) mod keyspace;
pub(crate) mod mesh;
mod proxy;
pub(crate) mod shards;
pub(crate) mod supervisor;
pub(crate) mod torture;
pub(crate) mod undo;
pub(crate) mod up;
