//! The choice of an engine, and its sizes.

use std::fmt;
use std::time::Duration;

use crate::core::apply::BACKLOG_FLUSHES;
use crate::server::node::storage::disk::FULL_DISK_PAUSE;

/// Where a member keeps its keys. The members of one cluster may differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum EngineKind {
    /// In memory, with a file for each snapshot.
    #[default]
    Memory,
    /// On disk, in a B-tree.
    Redb,
    /// On disk, in an LSM tree.
    Fjall,
}

impl fmt::Display for EngineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            EngineKind::Memory => "memory",
            EngineKind::Redb => "redb",
            EngineKind::Fjall => "fjall",
        })
    }
}

/// fjall divides its cache of open files into up to this many parts, and rounds each part up.
const CACHED_FILES_STEP: u64 = 16;
const CACHED_FILES_MAX: u64 = 896;

/// The file descriptors of a group apart from its store: the log, the small files, snapshots and peers.
const GROUP_DESCRIPTORS: u64 = 16;

/// The file descriptors of a store apart from fjall's cache of open files.
const STORE_DESCRIPTORS: u64 = 5;

/// The settings of an engine.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The engine.
    pub kind: EngineKind,
    /// The size of the cache of a store on disk.
    pub cache_bytes: u64,
    /// Whether redb bypasses the page cache of the operating system.
    pub direct_io: bool,
    /// The number of groups that share the process's open files.
    pub(crate) groups: u64,
    /// The memory for flushes that members which copy the store still need. One that falls further behind starts over.
    pub(crate) kept_flush_bytes: u64,
    /// The time between two attempts to write a flush to a full disk.
    pub(crate) full_disk_pause: Duration,
}

impl Options {
    /// The default of `cache_bytes`.
    pub const CACHE_BYTES: u64 = 128 << 20;

    /// The default of `kept_flush_bytes`, and its highest value.
    pub(crate) const KEPT_FLUSH_BYTES: u64 = 128 << 20;

    /// The smallest cache of a server.
    pub(crate) const CACHE_BYTES_MIN: u64 = 1 << 20;

    /// The default settings of an engine.
    #[must_use]
    pub fn new(kind: EngineKind) -> Options {
        Options {
            kind,
            cache_bytes: Options::CACHE_BYTES,
            direct_io: false,
            groups: 1,
            kept_flush_bytes: Options::KEPT_FLUSH_BYTES,
            full_disk_pause: FULL_DISK_PAUSE,
        }
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.kind != EngineKind::Memory
    }

    /// The settings of each of so many groups, which share the cache and the open files.
    pub(crate) fn shared_among(self, groups: u64) -> Options {
        Options { cache_bytes: (self.cache_bytes / groups).max(Options::CACHE_BYTES_MIN), groups, ..self }
    }

    /// How many tables fjall keeps open under this open-file limit.
    pub(super) fn cached_files(&self, limit: u64) -> u64 {
        ((limit / 16).min(CACHED_FILES_MAX) / self.groups).max(1).next_multiple_of(CACHED_FILES_STEP)
    }

    /// The file descriptors that a group needs under this open-file limit. It has two stores during a rewrite or a copy.
    pub(crate) fn descriptors(&self, limit: u64) -> u64 {
        let store = match self.kind {
            EngineKind::Memory => 0,
            EngineKind::Redb => STORE_DESCRIPTORS,
            EngineKind::Fjall => STORE_DESCRIPTORS + self.cached_files(limit),
        };
        GROUP_DESCRIPTORS + 2 * store
    }

    /// The size of the changes at which a flush begins, unless another is under way.
    pub(crate) fn flush_bytes(&self) -> u64 {
        (self.cache_bytes / 8).clamp(1 << 10, 16 << 20)
    }

    /// The size of the changes at which entries wait for the flush that is under way.
    pub(crate) fn unflushed_bytes_max(&self) -> u64 {
        BACKLOG_FLUSHES * self.flush_bytes()
    }
}
