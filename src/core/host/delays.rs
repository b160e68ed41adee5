//! Measures how slow the disks and the members are, so that other decisions can tell slow from dead.
//!
//! Each member times the syncs of its own log. A leader also times how long each follower takes to acknowledge a new
//! entry.
//!
//! A time below one heartbeat interval counts as zero. A healthy cluster therefore decides as if nothing were measured.

use alloc::collections::BTreeMap;
use core::mem::take;
use core::time::Duration;

use super::compaction::payload_bytes;
use super::{Host, Rules};
use crate::core::raft::{Index, NodeId};
use crate::core::replica;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Delays {
    /// When the running sync began, and the last entry that was durable then.
    running_sync: Option<(Duration, Index)>,
    /// How long the latest sync took.
    pub(super) sync: Duration,
    /// How long the latest sync of few bytes took. Smaller writes would not shorten it.
    pub(super) small_sync: Duration,
    /// The members that are slow, or have yet to get an entry. It is empty unless this member leads.
    members: BTreeMap<NodeId, Member>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Member {
    /// The leader's last entry when the latest wait began.
    goal: Index,
    /// For how long the member has been short of `goal`, if it still is.
    waited: Option<Duration>,
    /// How long the previous wait took.
    latest: Duration,
}

impl Member {
    /// The member has `reached` this entry of a log that ends at `last`. The previous sample was `gap` ago.
    fn sample(&mut self, reached: Index, last: Index, gap: Duration) {
        match &mut self.waited {
            Some(waited) if reached < self.goal => return *waited += gap,
            Some(waited) => self.latest = take(waited),
            // Entries came and went between two samples.
            None if reached > self.goal => self.latest = Duration::ZERO,
            None => {}
        }
        self.goal = last;
        self.waited = (reached < last).then_some(Duration::ZERO);
    }

    fn delay(&self) -> Duration {
        self.latest.max(self.waited.unwrap_or_default())
    }
}

impl<R: replica::Rules, H: Rules> Host<R, H> {
    /// Times the syncs of the log. `has_synced` says that the replica has just got a receipt.
    pub(super) fn time_syncs(&mut self, has_synced: bool) {
        if has_synced && let Some((began, durable_before)) = self.delays.running_sync.take() {
            let took = self.significant(self.now - began);
            self.delays.sync = took;
            // Only a slow sync is worth the count of its bytes.
            if took < self.delays.small_sync || (!took.is_zero() && self.has_synced_little(durable_before)) {
                self.delays.small_sync = took;
            }
        }
        let node = self.replica.node();
        if node.outstanding_writes() > 0 {
            self.delays.running_sync.get_or_insert((self.now, node.durable_index()));
        }
    }

    /// Whether the entries that have become durable since `durable_before` are few bytes.
    fn has_synced_little(&self, durable_before: Index) -> bool {
        let log = self.node().log();
        let last = self.node().durable_index().min(log.last().index);
        let synced = log.range(durable_before.max(log.purged().index), last.max(log.purged().index));
        synced.map(payload_bytes).sum::<u64>() <= self.config.thresholds.window_bytes_min / 2
    }

    /// A measured time as the decisions use it. The cap keeps a hung disk or a paused process from having a lasting
    /// effect.
    pub(super) fn significant(&self, time: Duration) -> Duration {
        let timeouts = self.config.timeouts;
        if time < timeouts.heartbeat { Duration::ZERO } else { time.min(timeouts.patience) }
    }

    /// Samples how far each member has come. The previous sample was `gap` ago.
    pub(super) fn sample_members(&mut self, gap: Duration) {
        let node = self.replica.node();
        let mut known = take(&mut self.delays.members);
        let Some(followers) = node.progress() else { return };

        for (&id, progress) in followers.iter().filter(|(id, _)| **id != node.id()) {
            let mut member = known.remove(&id).unwrap_or_default();
            member.sample(progress.match_index, node.log().last().index, gap);
            if member.waited.is_some() || !member.latest.is_zero() {
                self.delays.members.insert(id, member);
            }
        }
    }

    /// How long a member currently takes for an entry, as far as this member knows as its leader.
    pub(super) fn delay_of(&self, id: NodeId) -> Duration {
        self.delays.members.get(&id).map_or(Duration::ZERO, |member| self.significant(member.delay()))
    }
}
