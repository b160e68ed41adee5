//! The choice of an engine, and its sizes.

use std::fmt;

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
}

impl Options {
    /// The default of `cache_bytes`.
    pub const CACHE_BYTES: u64 = 128 << 20;

    /// The default settings of an engine.
    #[must_use]
    pub fn new(kind: EngineKind) -> Options {
        Options { kind, cache_bytes: Options::CACHE_BYTES, direct_io: false }
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.kind != EngineKind::Memory
    }

    /// The size of the changes at which a flush begins, unless another is under way.
    pub(crate) fn flush_bytes(&self) -> u64 {
        (self.cache_bytes / 16).clamp(1 << 10, 16 << 20)
    }

    /// The size of the changes at which entries wait for the flush that is under way.
    pub(crate) fn unflushed_bytes_max(&self) -> u64 {
        4 * self.flush_bytes()
    }
}
