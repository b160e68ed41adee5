//! Injected bugs of the replication between clusters. Each replaces one of the [`Rules`], or the feature level.

use dkv::geo::{Cursor, Rules, Shipped, Version};

use crate::checker::injection::{active_bug, bugs};

bugs! {
    /// A bug of the replication between clusters.
    GeoBug:
    NoTieBreak "no-tie-break"
        "Of two writes with the same time, each region keeps its own."
        in "geo-conflict", breaks no_write_lost | no_outranked_value | healed_regions_converge;
    TombstoneKeepsOlderStamp "tombstone-keeps-older-stamp"
        "A tombstone is not replaced by a later one."
        in "geo-chain", breaks no_outranked_value | healed_regions_converge;
    TombstonesCollectedByAge "tombstones-collected-by-age"
        "A tombstone is collected although a linked region has not merged it."
        in "geo-delete", breaks no_outranked_value | no_value_returns | healed_regions_converge;
    ClockIgnoresMerges "clock-ignores-merges"
        "A merge does not advance the clock."
        in "geo-conflict", breaks writes_outrank_what_they_saw;
    CursorOutsideBatch "cursor-outside-batch"
        "The cursor moves to the end of the feed, although the batch ends earlier."
        in "geo-batches", breaks no_write_lost | no_outranked_value;
    CursorUnchecked "cursor-unchecked"
        "A batch is merged although the one before it was lost."
        in "geo-batches", breaks no_write_lost | no_outranked_value;
    OlderViewContinues "older-view-continues"
        "A member that lags continues the feed after a batch from a later view."
        in "geo-lagging-member", breaks no_outranked_value;
    MergedWritesRestamped "merged-writes-restamped"
        "A merged write gets a new stamp, and travels on as a new write."
        in "geo-conflict", breaks only_clients_write;
    StateMergeWithoutTombstones "state-merge-without-tombstones"
        "A merge of whole states leaves out tombstones."
        in "geo-first-link", breaks no_outranked_value;
    BackupRevivesKeys "backup-revives-keys"
        "A merge keeps a value that the other region has seen and deleted."
        in "geo-restore", breaks no_value_returns | healed_regions_converge;
    RestoreKeepsOrigin "restore-keeps-origin"
        "A restored region goes on writing under its old origin."
        in "geo-restore", breaks no_write_lost | healed_regions_converge;
    UnsettledTombstoneCollected "unsettled-tombstone-collected"
        "A tombstone is collected although the frontier does not cover the value that it replaced."
        in "geo-lost-region", breaks no_value_returns;
    WinningTombstoneNotRepeated "winning-tombstone-not-repeated"
        "A region does not tell the sender of a value that a tombstone has defeated it."
        in "geo-relink", breaks healed_regions_converge;
    NoEpochs "no-epochs"
        "A region starts from an old copy below feature level 4, as in release 0.1.2."
        in "geo-old-feed", breaks no_write_lost;
    OriginOutlastsTerm "origin-outlasts-term"
        "A region keeps its origin in a new term."
        in "geo-old-feed", breaks no_write_lost;
    EndOfEpochUnchecked "end-of-epoch-unchecked"
        "A cursor from the lost part of an epoch goes on in the next one."
        in "geo-old-feed", breaks no_write_lost;
    EpochWithoutClock "epoch-without-clock"
        "The end of a lease chooses the origin for the rest of a term."
        in "geo-old-leases", breaks no_write_lost | work_makes_progress;
    LinkRepeatsOrigin "link-repeats-origin"
        "A copy from before a link derives the same origin for the prefix again."
        in "geo-old-before-link", breaks no_write_lost | work_makes_progress;
}

active_bug!(GeoBug);

/// The rules that ship, except for the active bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Injected;

impl Rules for Injected {
    fn outranks(remote: &Version, local: &Version) -> bool {
        match ACTIVE.get() {
            Some(GeoBug::NoTieBreak) => remote.stamp.time > local.stamp.time,
            Some(GeoBug::TombstoneKeepsOlderStamp) if remote.value.is_none() && local.value.is_none() => {
                false
            }
            _ => Shipped::outranks(remote, local),
        }
    }

    fn drops_replaced_values() -> bool {
        !is(GeoBug::BackupRevivesKeys) && Shipped::drops_replaced_values()
    }

    fn clock_follows_merges() -> bool {
        !is(GeoBug::ClockIgnoresMerges) && Shipped::clock_follows_merges()
    }

    fn restamps_merged_writes() -> bool {
        is(GeoBug::MergedWritesRestamped) || Shipped::restamps_merged_writes()
    }

    fn checks_cursor() -> bool {
        !is(GeoBug::CursorUnchecked) && Shipped::checks_cursor()
    }

    fn cursor_after(last_in_batch: u64, last_in_feed: u64) -> u64 {
        if is(GeoBug::CursorOutsideBatch) {
            last_in_feed
        } else {
            Shipped::cursor_after(last_in_batch, last_in_feed)
        }
    }

    fn least_head(cursor: &Cursor) -> u64 {
        if is(GeoBug::OlderViewContinues) { cursor.sequence } else { Shipped::least_head(cursor) }
    }

    fn copies_tombstones() -> bool {
        !is(GeoBug::StateMergeWithoutTombstones) && Shipped::copies_tombstones()
    }

    fn collects_up_to(acknowledged: u64, last_in_feed: u64) -> u64 {
        if is(GeoBug::TombstonesCollectedByAge) {
            last_in_feed
        } else {
            Shipped::collects_up_to(acknowledged, last_in_feed)
        }
    }

    fn keeps_unsettled_tombstones() -> bool {
        !is(GeoBug::UnsettledTombstoneCollected) && Shipped::keeps_unsettled_tombstones()
    }

    fn repeats_winning_tombstones() -> bool {
        !is(GeoBug::WinningTombstoneNotRepeated) && Shipped::repeats_winning_tombstones()
    }

    fn restore_changes_origin() -> bool {
        !is(GeoBug::RestoreKeepsOrigin) && Shipped::restore_changes_origin()
    }

    fn changes_origin_in_each_term() -> bool {
        !is(GeoBug::OriginOutlastsTerm) && Shipped::changes_origin_in_each_term()
    }

    fn checks_end_of_epoch() -> bool {
        !is(GeoBug::EndOfEpochUnchecked) && Shipped::checks_end_of_epoch()
    }

    fn epoch_needs_clock() -> bool {
        !is(GeoBug::EpochWithoutClock) && Shipped::epoch_needs_clock()
    }

    fn identify_skips_origins() -> bool {
        !is(GeoBug::LinkRepeatsOrigin) && Shipped::identify_skips_origins()
    }
}
