//! What a server decides about its files.
//!
//! Each decision is a value, or a procedure over a trait that has only the I/O. The server implements those traits with
//! files, and the simulation and the models implement them with maps. The log is not here: `server/node/storage/wal`
//! writes and syncs it.
//!
//! | file | decides |
//! |---|---|
//! | [`directory`] | whether a directory resumes, bootstraps, joins or forces a cluster |
//! | [`store`] | which store a member starts from, and which it removes |
//! | [`flusher`] | when a flush counts as durable, and when a store is rewritten or retired |
//! | [`copier`] | when a copy of the leader's store counts as durable, and when it is discarded |
//! | [`conversion`] | whether the disk has space to convert a store |
//! | [`archive`] | which log segments are kept, and which of their entries are served |
//! | `salvage` | which entries of a damaged log continue a committed state |
//! | [`backups`] | when a backup is due, and which ones are deleted |

pub(crate) mod archive;
pub mod backups;
pub mod conversion;
pub mod copier;
pub mod directory;
pub mod flusher;
#[cfg(feature = "server")]
pub(crate) mod salvage;
pub mod store;
