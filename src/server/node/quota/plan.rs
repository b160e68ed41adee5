//! Divides a member's memory among everything that can grow.
//!
//! The store in memory and the log since its snapshot are parts of the whole limit. Every other budget is a part of what
//! remains after a fixed overhead, up to a size beyond which more would not help. The budgets add up to more than the
//! limit, because ordinary loads fill only a few at once. A member that nears the limit all the same comes under
//! [pressure](super::pressure). `tests/memory` measures the result.

use std::fmt;

use crate::core::host::Thresholds;
use crate::core::machine::{EntryLimits, Sizes};
use crate::core::replica::SnapshotPolicy;
use crate::server::node::storage::engine::Options;

const MIB: u64 = 1 << 20;

/// The memory that one entry takes for each key that it deletes, until the store has absorbed the entry.
const REMOVED_KEY_BYTES: u64 = 1 << 10;

/// The memory that no budget gets: the threads, the buffers, and what the allocator has yet to return.
const OVERHEAD_BYTES: u64 = 128 * MIB;

/// The least memory that the budgets of a member divide. With less, nothing would work at all.
const DIVIDED_BYTES_MIN: u64 = 64 * MIB;

/// What one member may use of each kind of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryPlan {
    limit_bytes: u64,
    /// What the budgets divide.
    divided_bytes: u64,
}

impl MemoryPlan {
    /// The least memory in which a member runs.
    pub(crate) const LIMIT_BYTES_MIN: u64 = 128 * MIB;

    /// The plan in which every budget has its highest value.
    #[cfg(test)]
    pub(crate) const AMPLE: MemoryPlan = MemoryPlan::new(1 << 40);

    pub(crate) const fn new(limit_bytes: u64) -> MemoryPlan {
        MemoryPlan { limit_bytes, divided_bytes: limit_bytes.saturating_sub(OVERHEAD_BYTES) }
    }

    /// The least limit that holds the copies of a few requests of this size.
    pub(crate) fn limit_bytes_for(request_bytes: u64) -> u64 {
        OVERHEAD_BYTES + 32 * request_bytes
    }

    /// The least limit whose plan has these limits on one entry, or 0 if the smallest plan has them.
    pub(super) fn limit_bytes_with(entry: EntryLimits) -> u64 {
        let divided_bytes = entry.removed_keys * 4 * REMOVED_KEY_BYTES;
        if divided_bytes > DIVIDED_BYTES_MIN { OVERHEAD_BYTES + divided_bytes } else { 0 }
    }

    /// The plan of each of so many Raft groups.
    pub(crate) fn shared_among(self, groups: u64) -> MemoryPlan {
        MemoryPlan { limit_bytes: self.limit_bytes / groups, divided_bytes: self.divided_bytes / groups }
    }

    pub(crate) fn limit_bytes(self) -> u64 {
        self.limit_bytes
    }

    /// One in `parts` of the divided memory, but at most `highest`.
    fn part(self, parts: u64, highest: u64) -> u64 {
        (self.divided_bytes.max(DIVIDED_BYTES_MIN) / parts).min(highest)
    }

    /// The default quota of a store in memory. A member briefly holds two stores while it installs a snapshot.
    pub(crate) fn default_quota_bytes(self) -> u64 {
        self.limit_bytes / 3
    }

    /// The highest quota of a store in memory.
    pub(crate) fn quota_bytes_max(self) -> u64 {
        self.limit_bytes / 2
    }

    /// The default cache of a store on disk. The changes that wait for a flush follow from it.
    pub(crate) fn cache_bytes(self) -> u64 {
        self.part(8, Options::CACHE_BYTES)
    }

    /// Sets how many bytes of entries cause a snapshot if the store is small, and how many stay behind a snapshot.
    pub(crate) fn limit_log(self, policy: &mut SnapshotPolicy, is_on_disk: bool) {
        // The checkpoints of an engine on disk are cheap.
        policy.log_bytes = self.part(32, if is_on_disk { 32 * MIB } else { 64 * MIB });
        // The policy counts only the commands, and a small entry takes more than its command.
        policy.keep_entries = policy.keep_entries.min(self.part(8 << 10, u64::MAX));
    }

    /// How many bytes of entries cause a snapshot, however large the store is.
    fn log_bytes_max(self) -> u64 {
        self.limit_bytes.max(DIVIDED_BYTES_MIN) / 10
    }

    /// The host's limits on the log and on the writes that wait.
    pub(crate) fn thresholds(self) -> Thresholds {
        let highest = Thresholds::default();
        Thresholds {
            held_bytes: self.part(8, highest.held_bytes),
            backlog_bytes: self.part(32, highest.backlog_bytes),
            log_bytes: self.log_bytes_max(),
            ..highest
        }
    }

    /// The changes after which a store in memory ends a batch of entries, so that it can free what they replace.
    /// A member that `is_short` of memory pauses after each batch, so its batches are small.
    pub(crate) fn batch_bytes(self, is_short: bool) -> u64 {
        self.part(if is_short { 512 } else { 32 }, u64::MAX)
    }

    /// The forwarded writes and their responses in one queue to a peer.
    pub(crate) fn queue_bytes(self) -> u64 {
        self.part(8, 512 * MIB)
    }

    /// The flushes that a member keeps for those that copy its store.
    pub(crate) fn kept_flush_bytes(self) -> u64 {
        self.part(8, Options::KEPT_FLUSH_BYTES)
    }

    /// What one entry may cost this member.
    pub(crate) fn entry_limits(self) -> EntryLimits {
        let highest = EntryLimits::HIGHEST;
        // A write may copy or return the largest value, whatever limit on requests has let it in.
        let loaded_bytes = self.part(32, highest.loaded_bytes).max(16 * MIB);
        EntryLimits::new(self.part(4 * REMOVED_KEY_BYTES, highest.removed_keys), loaded_bytes)
    }

    /// The most leases in a cluster with these limits on one entry. Every member has a timer for each lease, on disk too.
    ///
    /// The limit on deletes is that of the smallest member, so this allows one lease for each KiB that it divides.
    pub(crate) fn leases(entry: EntryLimits) -> u64 {
        4 * entry.removed_keys
    }

    /// The requests that clients have sent, until they are answered.
    pub(crate) fn request_bytes(self) -> usize {
        self.part(16, 256 * MIB) as usize
    }

    /// The replies that must be built whole. The lines of the JSON gateway and the unsent events of watchers may each
    /// take as much again.
    pub(crate) fn reply_bytes(self) -> usize {
        self.part(16, 256 * MIB) as usize
    }

    /// The connections of clients.
    pub(crate) fn connections(self) -> u64 {
        self.part(128 << 10, 20_000)
    }

    /// The size to which the receive buffer of a new connection is fixed, if so many are open. The kernel doubles it.
    ///
    /// Otherwise the kernel lets the buffer grow to several MiB, which fill whenever the member is slower than its clients.
    /// The first connections keep that, because a distant client needs it for large requests.
    pub(crate) fn receive_buffer_bytes(self, open: u64) -> Option<usize> {
        let growing = self.buffered_bytes() / (8 * MIB);
        match open {
            _ if open < growing => None,
            _ if open < 16 * growing => Some(64 << 10),
            _ => Some(32 << 10),
        }
    }

    /// The calls that wait for their request or for their result.
    pub(crate) fn calls(self) -> usize {
        self.part(16 << 10, u64::MAX) as usize
    }

    /// The bytes in the buffers of all connections and their sockets, which wait for a client or for a handler.
    pub(crate) fn buffered_bytes(self) -> u64 {
        self.part(2, u64::MAX)
    }

    /// The replaced keys and values that long reads keep. One read can keep a whole store.
    pub(crate) fn kept_bytes(self) -> u64 {
        self.default_quota_bytes()
    }

    /// What remains of each of those two budgets under pressure.
    pub(crate) fn pressed_bytes(self) -> u64 {
        self.limit_bytes.max(MemoryPlan::LIMIT_BYTES_MIN) / 32
    }

    /// The long-lived streams of all connections.
    pub(crate) fn streams(self) -> usize {
        self.part(32 << 10, 32_768) as usize
    }

    /// The watchers of all streams, and the bytes of their keys.
    pub(crate) fn watchers(self) -> (usize, usize) {
        let count = self.part(8 << 10, Sizes::PRODUCTION.watchers_max as u64);
        (count as usize, self.part(64, Sizes::PRODUCTION.watched_key_bytes_max as u64) as usize)
    }
}

/// The budgets that an operator may meet, for the log and for `dkv doctor`.
impl fmt::Display for MemoryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (watchers, _) = self.watchers();
        write!(
            f,
            "limit {} MiB, log {} MiB, requests {} MiB, replies {} MiB, {} connections, {watchers} watchers, {} keys \
             per delete",
            self.limit_bytes / MIB,
            self.log_bytes_max() / MIB,
            self.request_bytes() as u64 / MIB,
            self.reply_bytes() as u64 / MIB,
            self.connections(),
            self.entry_limits().removed_keys,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_container_gets_small_budgets() {
        let plan = MemoryPlan::new(256 * MIB);
        assert_eq!(
            plan.to_string(),
            "limit 256 MiB, log 25 MiB, requests 8 MiB, replies 8 MiB, 1024 connections, 16384 watchers, 32768 \
             keys per delete"
        );
        assert_eq!((plan.cache_bytes(), plan.default_quota_bytes() / MIB), (16 * MIB, 85));
    }

    /// Earlier releases had these budgets on every machine.
    #[test]
    fn five_gibibytes_reach_the_highest_budgets_of_clients() {
        let budgets = |plan: MemoryPlan| {
            let clients = (plan.connections(), plan.streams(), plan.watchers());
            (clients, plan.request_bytes(), plan.reply_bytes(), plan.cache_bytes())
        };
        assert_eq!(budgets(MemoryPlan::new(5 << 30)), budgets(MemoryPlan::AMPLE));
        assert_eq!(MemoryPlan::new(12 << 30).entry_limits(), EntryLimits::HIGHEST);
    }
}
