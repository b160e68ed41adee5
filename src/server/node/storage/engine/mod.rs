//! The server's storage engines. [`checkpoint`](crate::core::checkpoint) has their decisions, and `docs/internals/storage.md` their formats.
//!
//! ```text
//! SharedEngine = layers in memory ──flush──► Writer ──► Store ──► btree (redb) ──► blocks ──► one file
//!                over a Base ◄──────────────────────────┘    └──► lsm (fjall) ─────────────► a directory
//! ```
//!
//! | file | content |
//! |---|---|
//! | `shared`, `layer`, `head` | the engine that the state machine and all readers use |
//! | `maps`, `index`, `map` | the rows of a layer: its two copies, its keys with their history, and the tree beneath |
//! | `store` | what redb and fjall have in common: an ordered map of rows with atomic, durable writes |
//! | `btree`, `blocks`, `lsm` | the two libraries, and the checksums beneath redb |
//! | `versions`, `compactor`, `block_size` | the files of fjall's tree, the thread that merges them, and their memory |
//! | `base`, `reclaimer` | a view of a store, and the disk space that old views may keep |
//! | `stores`, `start`, `replay` | the stores of a directory, which one a member starts from, and the entries after it |
//! | `writer`, `stored` | write flushes; fill a new engine |
//! | `copy` | the messages and the donor of a copy to another member |
//! | `monitor` | counters, and what a store tells the server |

mod base;
mod block_size;
mod blocks;
mod btree;
mod compactor;
pub(crate) mod copy;
mod head;
mod index;
mod layer;
pub(crate) mod lsm;
#[cfg(test)]
mod lsm_tests;
mod map;
mod maps;
mod monitor;
mod options;
mod reclaimer;
mod replay;
mod shared;
pub(crate) mod start;
mod store;
mod stored;
mod stores;
mod sweep;
mod versions;
mod writer;

pub(crate) use self::base::{Base, forbid_reads_on_this_thread, report_reads_on_this_thread};
pub(crate) use self::monitor::Monitor;
pub use self::options::{EngineKind, Options};
pub(crate) use self::reclaimer::is_ended_read;
pub(crate) use self::replay::{Replayed, replay_log};
pub(crate) use self::shared::Flush;
pub use self::shared::SharedEngine;
pub(crate) use self::store::{Store, Write};
pub use self::stored::StoredEngine;
pub(crate) use self::stores::Stores;
pub(crate) use self::sweep::sweep_ahead;
pub(crate) use self::writer::Writer;
