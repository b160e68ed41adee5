//! A cache of the convergence runs that succeeded.

/// Maps the fingerprints of healed states to the number of rounds in which they converged. The cache is direct-mapped,
/// so a new entry evicts the previous one in its slot. As in the [visited set](crate::search::visited), a fingerprint
/// identifies a state.
#[derive(Default)]
pub(crate) struct ConvergenceCache {
    /// Each slot holds the high bits of a fingerprint. The low bits, which the slot's index implies, hold the rounds
    /// plus one. An empty slot is 0.
    slots: Vec<u64>,
}

impl ConvergenceCache {
    /// A larger table misses the CPU cache, and a smaller one evicts too much.
    const SLOTS: usize = 1 << 18;

    pub(crate) fn rounds(&self, fingerprint: u64, rounds_max: u32) -> Option<u32> {
        let (slot, rest) = ConvergenceCache::split(fingerprint);
        let rounds = (self.slots.get(slot)? ^ rest).checked_sub(1)?;
        u32::try_from(rounds).ok().filter(|rounds| *rounds <= rounds_max)
    }

    pub(crate) fn note(&mut self, fingerprint: u64, rounds: u32) {
        if self.slots.is_empty() {
            self.slots = vec![0; ConvergenceCache::SLOTS];
        }
        let (slot, rest) = ConvergenceCache::split(fingerprint);
        self.slots[slot] = rest | u64::from(rounds + 1);
    }

    #[allow(clippy::cast_possible_truncation)] // it is below the number of slots
    fn split(fingerprint: u64) -> (usize, u64) {
        let slot = fingerprint as usize % ConvergenceCache::SLOTS;
        (slot, fingerprint - slot as u64)
    }
}
