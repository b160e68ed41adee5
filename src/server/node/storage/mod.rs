//! The files in a data directory, and the engines that they restore. `docs/internals/storage.md` has the formats.

pub mod applied_hint;
pub mod backup;
pub(crate) mod bootstrap;
pub(crate) mod contents;
pub(crate) mod corruption;
pub mod disk;
pub(crate) mod engine;
pub(crate) mod fetch;
pub(crate) mod files;
pub(crate) mod layout;
pub mod member_file;
pub(crate) mod preallocator;
pub(crate) mod pulse;
pub(crate) mod restore;
pub(crate) mod salvage;
pub mod snapshots;
pub(crate) mod two_slot;
pub(crate) mod unfinished;
pub mod wal;
