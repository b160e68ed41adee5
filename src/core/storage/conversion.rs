//! Pauses the [conversion](crate::core::checkpoint::values) of an old store while the disk is short of space.

const MIB: u64 = 1 << 20;

/// How a store treats the space of a value that has moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Tree {
    /// redb uses it again.
    BTree,
    /// fjall keeps it until a rewrite, and the input of each compaction for a while.
    Lsm,
}

/// The state of a conversion between two steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Conversion {
    is_running: bool,
}

impl Conversion {
    /// Whether the latest step was allowed.
    #[must_use]
    pub fn is_running(self) -> bool {
        self.is_running
    }

    /// Allows the next step in a store of this size. A conversion begins or resumes only with enough space to end.
    ///
    /// # Errors
    /// The conversion pauses until this many bytes are free.
    pub fn admit_step(&mut self, tree: Tree, size_bytes: u64, free_bytes: u64) -> Result<(), u64> {
        let (growth_bytes, copies) = match tree {
            Tree::BTree => ((2 * size_bytes).min(256 * MIB), 1),
            Tree::Lsm => (size_bytes + (3 * size_bytes).min(512 * MIB), 3),
        };
        // This much must stay free for other writes.
        let reserve_bytes = (copies * size_bytes + 32 * MIB).min(1024 * MIB);
        let wanted_bytes = growth_bytes + reserve_bytes;

        // A running conversion has already taken some of its growth, so it only has to leave the reserve.
        let required_bytes = if self.is_running { reserve_bytes } else { wanted_bytes };
        self.is_running = free_bytes >= required_bytes;
        if self.is_running { Ok(()) } else { Err(wanted_bytes) }
    }
}
