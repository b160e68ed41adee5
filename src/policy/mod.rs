//! The decisions of a server beside its [host](crate::host), without I/O.
//!
//! Each is a value, or a procedure over a trait that has only the I/O. The server implements those traits with files and
//! sockets, and the simulation and the models implement them with maps.
//!
//! | file | decides |
//! |---|---|
//! | [`directory`] | whether a directory resumes, bootstraps, joins or forces a cluster |
//! | [`store`] | which store a member starts from, and which it removes |
//! | [`flusher`] | when a flush counts as durable, and when a store is rewritten or retired |
//! | [`copier`] | when a copy of the leader's store counts as durable, and when it is discarded |
//! | [`conversion`] | whether the disk has space to convert a store |
//! | `archive` | which log segments are kept, and which of their entries are served |
//! | [`backups`] | when a backup is due, and which ones are deleted |
//! | [`routing`] | which replica of a group gets a request, as whom, and whether it is sent again |
//! | [`reads`] | whether a request is a read, and which view answers it |
//! | [`freshness`] | whether a member may answer without asking its leader |
//! | [`access`] | who may call a method, and which accounts decide that |
//! | [`quota`] | whether a put fits |
//! | [`rates`] | whether a request is within the rate limit of its client |

pub mod access;
pub(crate) mod archive;
pub mod backups;
pub mod conversion;
pub mod copier;
pub mod directory;
pub mod flusher;
pub mod freshness;
pub mod quota;
pub mod rates;
pub mod reads;
pub mod routing;
pub mod store;
