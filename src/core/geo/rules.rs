//! The decisions that a checker can replace to inject a bug. The default bodies are what ships.
//!
//! A *frontier* is a version vector: the latest write of each writer that a cluster has seen. The *feed* lists a
//! cluster's changed keys in order, for linked clusters to pull.

use core::fmt::Debug;
use core::hash::Hash;

use super::message::Cursor;
use super::stamp::Version;

/// The rules of the replication between clusters. Implementations have zero size.
pub trait Rules: Clone + Copy + Debug + Default + Eq + Ord + Hash {
    /// Whether a merged version replaces the local one. The order is total, and includes tombstones.
    fn outranks(remote: &Version, local: &Version) -> bool {
        (remote.stamp, remote.value.is_none()) > (local.stamp, local.value.is_none())
    }

    /// Whether a value is deleted if the other cluster has seen it and lacks it. Otherwise a backup revives keys.
    fn drops_replaced_values() -> bool {
        true
    }

    /// Whether a merge advances the clock, so that a later write outranks what was merged.
    fn clock_follows_merges() -> bool {
        true
    }

    /// Whether a merged write gets a new stamp. It would then travel back as a new write.
    fn restamps_merged_writes() -> bool {
        false
    }

    /// Whether a batch is merged only if it starts at the stored cursor.
    fn checks_cursor() -> bool {
        true
    }

    /// Where the cursor stands after a batch that ends before the feed does.
    fn cursor_after(last_in_batch: u64, _last_in_feed: u64) -> u64 {
        last_in_batch
    }

    /// How far a view's feed must reach to continue from a cursor. An older view may list a key before the cursor that
    /// the last batch did not have, because it had moved to the end.
    fn least_head(cursor: &Cursor) -> u64 {
        cursor.head
    }

    /// Whether a merge of whole states includes tombstones.
    fn copies_tombstones() -> bool {
        true
    }

    /// How far in the feed tombstones may be collected. Every linked cluster must have merged them.
    fn collects_up_to(acknowledged: u64, _last_in_feed: u64) -> u64 {
        acknowledged
    }

    /// Whether a tombstone stays while the frontier does not cover a value that it has replaced.
    fn keeps_unsettled_tombstones() -> bool {
        true
    }

    /// Whether a tombstone that defeats a merged value enters the feed again. The sender may have collected it.
    fn repeats_winning_tombstones() -> bool {
        true
    }

    /// Whether a restored cluster writes under a new origin. It has lost writes of its old one.
    fn restore_changes_origin() -> bool {
        true
    }

    /// Whether a prefix takes a new origin in each Raft term. The cluster may have started from an old copy.
    fn changes_origin_in_each_term() -> bool {
        true
    }

    /// Whether a cursor beyond the end of its epoch gets a merge of whole states.
    fn checks_end_of_epoch() -> bool {
        true
    }

    /// Whether an origin that a write without a clock has chosen serves only for that write.
    fn epoch_needs_clock() -> bool {
        true
    }

    /// Whether `Identify` makes the origins of later prefixes depend on its random number.
    fn identify_skips_origins() -> bool {
        true
    }
}

/// The rules that ship.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Shipped;

impl Rules for Shipped {}
