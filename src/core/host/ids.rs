//! Request ids, which ascend across restarts (decision 0017).
//!
//! A leader remembers the latest forwards of each follower, and answers every lower id with "unknown". A follower
//! whose ids fell after a restart could therefore not write until the term ended. Each generation of a data
//! directory owns a block of ids. A host that has used half of its block reserves the next generation.
//!
//! A *generation* is a counter in the data directory. It rises with each start, and when more request ids are needed.
//!
//! `H` holds the rules that a checker replaces to inject a bug.

use super::{Config, Rules};
use crate::core::raft::RequestId;

/// The size of a generation's block of request ids.
pub const IDS_PER_GENERATION: u64 = 1 << 26;

/// How many ids there are. They lie at the top of the 64-bit range, above the random ids of release 0.1.0 that a
/// leader may remember from before an upgrade.
const SPAN: u64 = 1 << 48;
const FLOOR: u64 = SPAN.wrapping_neg();

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct RequestIds {
    next: u64,
    /// How many more ids the durable generation covers.
    reserved: i64,
    block: u64,
    /// The latest generation that is durable or being made durable.
    generation: u64,
    is_reserving: bool,
}

impl RequestIds {
    pub(super) fn new<H: Rules>(config: &Config) -> RequestIds {
        let Config { generation, seed, ids_per_generation: block, .. } = *config;
        // A start that a peer refused repeats its generation. The random skip keeps the two from sharing ids.
        let skipped = seed % block.div_ceil(4);
        let next = H::first_request_id(FLOOR, generation % (SPAN / block) * block + skipped, seed);
        RequestIds { next, reserved: (block - skipped).cast_signed(), block, generation, is_reserving: false }
    }

    /// Whether [`issue`](RequestIds::issue) may be called. If not, requests wait for the reservation.
    pub(super) fn is_available<H: Rules>(&self) -> bool {
        H::may_issue_id(self.reserved)
    }

    /// The next id. After the highest one, the ids wrap around within their range.
    pub(super) fn issue(&mut self) -> RequestId {
        let id = RequestId(self.next);
        self.next = self.next.checked_add(1).unwrap_or(FLOOR);
        self.reserved -= 1;
        id
    }

    /// The generation to make durable now, if the block runs low.
    pub(super) fn reservation(&mut self) -> Option<u64> {
        // The other half of the block serves requests while the reservation is made durable.
        if self.is_reserving || self.reserved > (self.block / 2).cast_signed() {
            return None;
        }
        self.is_reserving = true;
        self.generation += 1;
        Some(self.generation)
    }

    /// The reservation is durable.
    pub(super) fn reserved(&mut self) {
        assert!(self.is_reserving, "only a requested generation is reported");
        self.is_reserving = false;
        self.reserved += self.block.cast_signed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::host::metadata::Metadata;
    use crate::core::host::{Shipped, Timeouts};

    fn ids(generation: u64, seed: u64) -> RequestIds {
        let mut config = Config::new(Timeouts::default(), generation, seed, Metadata::default());
        config.ids_per_generation = 16;
        RequestIds::new::<Shipped>(&config)
    }

    #[test]
    fn the_next_start_is_above_every_id_that_may_be_issued() {
        for (seed, reservations) in (0..8).flat_map(|seed| (0..3).map(move |count| (seed, count))) {
            let mut life = ids(5, seed);
            let mut durable = 5;
            let mut last = None;
            while life.is_available::<Shipped>() {
                last = Some(life.issue());
                if let Some(generation) = life.reservation().filter(|_| durable < 5 + reservations) {
                    durable = generation;
                    life.reserved();
                }
            }
            assert_eq!(durable, 5 + reservations);
            assert_eq!(last.map(|last| last.0 + 1), Some(ids(durable + 1, 0).issue().0));
        }
    }
}
