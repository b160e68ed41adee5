//! Injected bugs of disks and links.
//!
//! Each is deterministic, so a run can be repeated. Left out: bit flips and missing files, which checksums
//! must detect and no rule can.

use std::collections::VecDeque;

use dkv::cluster::disk::{DiskRules, FaithfulDisk};
use dkv::cluster::links::{FaithfulLinks, LinkRules};
use dkv::raft::{Command, Durable, Entry, Write};

use super::{Bug, Injected, is};

/// A swallowed write error hits every entry whose index is a multiple of this.
const LOST_EVERY: u64 = 8;

impl DiskRules for Injected {
    fn enqueue<C>(pending: &mut VecDeque<Write<C>>, write: Write<C>) {
        if is(Bug::WritesReordered) {
            pending.insert(pending.len().saturating_sub(1), write);
        } else {
            FaithfulDisk::enqueue(pending, write);
        }
    }

    /// After a swallowed error the log ends at the first missing entry, so all later entries are lost too.
    fn persist<C: Command>(synced: &mut Durable<C>, mut write: Write<C>) {
        if is(Bug::WriteErrorSwallowed) {
            let end = synced.last().index;
            let is_lost = |entry: &Entry<C>| entry.id.index.0.is_multiple_of(LOST_EVERY);
            let follows_a_gap = write.entries.first().is_some_and(|first| first.id.index > end.next());
            let kept = write.entries.iter().position(is_lost).unwrap_or(write.entries.len());
            write.entries.truncate(if follows_a_gap { 0 } else { kept });
        }
        FaithfulDisk::persist(synced, write);
    }

    fn survivors(pending: usize, wanted: usize) -> usize {
        FaithfulDisk::survivors(pending, wanted)
    }

    fn tear<C: Command>(surviving: &mut Durable<C>, write: Write<C>) {
        if is(Bug::TruncatesAfterAppending) {
            // The new entries overwrite the old ones in place, and the old entries after them survive.
            let written_to = write.entries.last().map_or(surviving.last().index, |last| last.id.index);
            let old: Vec<Entry<C>> =
                surviving.entries.iter().filter(|entry| entry.id.index > written_to).cloned().collect();
            surviving.apply(write);
            surviving.entries.extend(old);
        } else if is(Bug::EntriesBeforeTheirTerm) {
            surviving.apply(Write { hard_state: None, ..write });
        } else {
            FaithfulDisk::tear(surviving, write);
        }
    }

    fn admits(known: u64, found: u64) -> bool {
        is(Bug::DirectoryUnchecked) || FaithfulDisk::admits(known, found)
    }

    fn keeps_synced<C: Clone>(synced: &Durable<C>) -> Durable<C> {
        let mut kept = FaithfulDisk::keeps_synced(synced);
        if is(Bug::SyncedEntryLost) {
            kept.entries.pop_back();
        }
        kept
    }
}

impl LinkRules for Injected {
    fn carries(is_cut: bool) -> bool {
        is(Bug::CutLinksCarry) || FaithfulLinks::carries(is_cut)
    }
}
