//! How many bytes of each kind of write a leader may still append, as its voters' [lag](super::lag) allows.

use core::ops::{Index, IndexMut};

use super::{Rules, Thresholds};
use crate::core::state_machine;

/// Small and large writes count apart, so that neither waits for the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Small,
    Large,
}

impl Kind {
    pub(super) const ALL: [Kind; 2] = [Kind::Small, Kind::Large];

    pub(super) fn of<H: Rules>(command: &[u8], thresholds: &Thresholds) -> Kind {
        let is_small = command.len() as u64 <= thresholds.small_write_bytes && H::small_writes_pass();
        // A small write passes the large ones, which some commands must not.
        if is_small && !state_machine::keeps_order(command) { Kind::Small } else { Kind::Large }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PerKind<T>(pub(super) [T; 2]);

impl<T> Index<Kind> for PerKind<T> {
    type Output = T;

    fn index(&self, kind: Kind) -> &T {
        &self.0[kind as usize]
    }
}

impl<T> IndexMut<Kind> for PerKind<T> {
    fn index_mut(&mut self, kind: Kind) -> &mut T {
        &mut self.0[kind as usize]
    }
}

/// How many more bytes of one kind may be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Room {
    pub(super) free_bytes: u64,
    /// No bound voter lacks a write of this kind. The next one passes whatever its size, or the largest never would.
    pub(super) is_drained: bool,
}

impl Room {
    pub(super) const UNLIMITED: Room = Room { free_bytes: u64::MAX, is_drained: true };
    pub(super) const NONE: Room = Room { free_bytes: 0, is_drained: false };

    pub(super) fn fits(self, size_bytes: u64) -> bool {
        self.is_drained || size_bytes <= self.free_bytes
    }

    pub(super) fn without(self, size_bytes: u64) -> Room {
        let free_bytes = self.free_bytes.saturating_sub(size_bytes);
        Room { free_bytes, is_drained: self.is_drained && size_bytes == 0 }
    }
}
