//! The quota at every small size, and a conversion on a disk whose free space changes.

use dkv::kv::Revision;
use dkv::machine::Usage;
use dkv::policy::conversion::{Conversion, Tree};
use dkv::policy::quota::{Quota, Verdict};

use super::choices::{Counted, for_all};

const MIB: u64 = 1 << 20;

pub(super) fn quotas() -> Counted {
    for_all(|choices| {
        let [own_bytes, smallest_bytes] =
            ["own quota", "smallest quota"].map(|it| choices.pick(it, &[2, 4, u64::MAX]));
        let compacts_history = choices.flip("compacts history");
        let mut usage = Usage::default();
        usage.live_bytes = choices.pick("live", &[0, 1, 2, 3, 4, 5]);
        usage.history_bytes = choices.pick("history", &[0, 1, 2, 5]);
        let compacted = choices.pick("compacted", &[None, Some(Revision(8)), Some(Revision(9))]);
        let verdict =
            Quota { own_bytes, smallest_bytes, compacts_history }.decide(usage, Revision(9), || compacted);

        let fits = |bytes| bytes < own_bytes && bytes < smallest_bytes;
        let fits_later = compacts_history && fits(usage.live_bytes);
        let can_compact = compacted < Some(Revision(9));
        let is_right = match verdict {
            Verdict::Admit => fits(usage.total_bytes()) || (fits_later && !can_compact),
            Verdict::Wait => !fits(usage.total_bytes()) && fits_later && can_compact,
            Verdict::Refuse => !fits(usage.total_bytes()) && !fits_later,
        };
        ensure!(is_right, "the verdict is {verdict:?}");
        Ok(())
    })
}

/// A conversion begins or resumes only if it can end, never takes the reserve, and is not stopped by its own growth.
pub(super) fn conversions() -> Counted {
    // A store's size, its growth and the reserve, in MiB.
    let stores = [
        (Tree::BTree, [10, 20, 42]),
        (Tree::BTree, [4096, 256, 1024]),
        (Tree::Lsm, [10, 40, 62]),
        (Tree::Lsm, [4096, 4608, 1024]),
    ];
    for_all(|choices| {
        let (tree, sizes) = choices.pick("store", &stores);
        let [size_bytes, growth_bytes, reserve_bytes] = sizes.map(|size| size * MIB);
        let enough_bytes = growth_bytes + reserve_bytes;
        let mut conversion = Conversion::default();
        let mut runs = false;
        for _ in 0..4 {
            let free_bytes =
                choices.pick("free", &[reserve_bytes - 1, reserve_bytes, enough_bytes - 1, enough_bytes]);
            runs = free_bytes == enough_bytes || (runs && free_bytes >= reserve_bytes);
            let admitted = conversion.admit_step(tree, size_bytes, free_bytes);
            let is_right =
                admitted.err() == (!runs).then_some(enough_bytes) && conversion.is_running() == runs;
            ensure!(is_right, "the step ends with {admitted:?}");
        }
        Ok(())
    })
}
