//! Drills in which members give space back: in time, and without dropping history that they must keep.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Drill, ELECTION, REQUEST_TIMEOUT, Result, SECOND, beats_in};
use crate::core::apply::Flushable;
use crate::core::host::{Keep, Reply, Retention, Rules, SnapshotFault, Thresholds};
use crate::core::kv::{Revision, View};
use crate::core::machine::{Level, Tables, Usage};
use crate::core::raft::{NodeId, Refusal};
use crate::core::replica::Failure;
use crate::core::state_machine;
use crate::sim::servers::engine::meta;
use crate::sim::servers::obligations::Alert;
use crate::sim::servers::{Action, Call, Worker};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    fn is_on_disk(&self, id: NodeId) -> bool {
        self.cluster.view(id).is_some_and(|view| view.backlog_bytes().is_some())
    }

    pub(super) fn usage(&self) -> Result<Usage> {
        Ok(self.cluster.view(self.leader()?).expect("the leader runs").usage())
    }

    pub(super) fn revision(&self) -> Revision {
        self.cluster.reference().position().revision
    }

    pub(super) fn compacted(&self) -> Revision {
        meta(self.cluster.reference()).compacted.unwrap_or(Revision::FIRST)
    }

    pub(super) fn compact(&mut self) -> Result {
        self.call(self.leader()?, Call::Compact(self.revision()))?;
        self.settle()
    }

    /// A defragment is answered once its snapshot is the only one, and fails if that cannot be written.
    pub(super) fn defragment(&mut self) -> Result {
        let at = self.any_voter();

        // Above level 1, a member on disk takes checkpoints, which the fault does not affect.
        let writes_files = !self.is_on_disk(at) || self.cluster.level_at(at) == Some(Level::FIRST);
        if writes_files && self.random.chance(500) {
            self.perform(Action::FailSnapshotWrites(at, true));
            self.call(at, Call::Write)?;
            self.expect(at, Call::Defragment, 20 * ELECTION, Err(Failure::Refused(Refusal::NoRoom)))?;
            require!(
                self.cluster.has_alert(at, Alert::Snapshot(SnapshotFault::Write)),
                "{at} reports no failure"
            );
            self.perform(Action::FailSnapshotWrites(at, false));
            self.settle()?;
        }
        self.call(at, Call::Write)?;
        let applied = self.node(at)?.applied_index();
        let ticket = self.send(at, Call::Defragment);
        // The files are inspected as they are at the moment of the reply.
        while let Some(action) = self.cluster.next_in_order().filter(|_| !self.outcomes.contains_key(&ticket))
        {
            self.perform(action);
        }
        if self.outcomes.contains_key(&ticket) {
            self.stalled.push((at, Worker::Snapshots));
        }
        self.expect_success(2 * REQUEST_TIMEOUT, ticket)?;
        let latest = self.node(at)?.log().snapshot().last;
        let oldest = self.cluster.oldest_snapshot(at);
        let is_done = oldest.unwrap_or(latest).min(latest).index >= applied;
        require!(is_done, "{at} has defragmented at entry {applied}, and keeps {oldest:?} and {latest}");
        Ok(())
    }

    /// A leader keeps its log for a follower that lags, until that has caught up, has not advanced for ten election
    /// timeouts, or has let the log grow too much.
    pub(super) fn keep_log_for_follower(&mut self) -> Result {
        const GROWTH_BYTES: u64 = 20_000;
        self.restart(|settings| {
            settings.snapshots = Default::default();
            settings.thresholds = Thresholds {
                withheld_log_bytes: 2 * GROWTH_BYTES,
                withheld_log_bytes_on_disk: GROWTH_BYTES,
                ..Thresholds::default()
            };
        })?;
        let (leader, id) = self.leader_and_follower()?;
        self.stalled.push((id, Worker::Log));
        self.call(leader, Call::Write)?;
        let ticket = self.send(leader, Call::Defragment);
        let has_purged = |drill: &Self| drill.outcomes.contains_key(&ticket);
        require!(!self.holds_within(ELECTION, has_purged), "{leader} drops the entries that {id} needs");
        match self.random.below(3) {
            // The follower catches up.
            0 => self.stalled.clear(),
            // The log grows to its limit, in three writes.
            1 => {
                let least = if self.is_on_disk(leader) { GROWTH_BYTES } else { 2 * GROWTH_BYTES };
                let limit = least.max(2 * self.node(leader)?.log().snapshot().size_bytes);
                for _ in 0..3 {
                    require!(
                        !has_purged(self),
                        "{leader} drops a log that has grown by less than {limit} bytes"
                    );
                    self.call(leader, Call::Resize(limit.div_ceil(3)))?;
                }
            }
            // The follower stays stalled. One of the ten election timeouts has passed above.
            _ => {
                require!(
                    !self.holds_within(9 * ELECTION - 1, has_purged),
                    "{leader} gives {id} up too early"
                );
            }
        }
        self.expect_success(1, ticket).map(drop)
    }

    /// A member takes a snapshot five election timeouts after its store has lost half of its size, and not otherwise.
    pub(super) fn shrink_store(&mut self) -> Result {
        const SMALL: u64 = 1500;
        self.revoke_leases()?;
        self.compact()?;
        // A compaction keeps what its own revision has deleted. That may be most of a small store.
        self.call(self.leader()?, Call::Resize(0))?;
        self.compact()?;
        let at = self.any_voter();
        // A member that starts takes the size of its snapshot for that of its store.
        self.expect(at, Call::Defragment, 2 * REQUEST_TIMEOUT, Ok(Reply::Done))?;
        let size_bytes = self.usage()?.total_bytes();
        let [shrunk_bytes, kept_bytes] = [(); 2].map(|()| *self.random.pick(&[SMALL, SMALL, 1 << 20]));
        let keep_entries = *self.random.pick(&[0, 8, 8]);
        self.restart(|settings| {
            // No other reason for a snapshot or a compaction may remain.
            settings.retention = Default::default();
            settings.snapshots = Default::default();
            settings.snapshots.keep_entries = keep_entries;
            settings.thresholds = Thresholds {
                size_step_bytes: 100,
                shrunk_bytes,
                kept_bytes,
                log_bytes: u64::MAX,
                ..settings.thresholds
            };
        })?;

        // Write a value, overwrite it and compact it away. Only a large one makes up half of the store.
        let before = self.node(at)?.log().snapshot().last;
        let is_large = self.random.chance(800);
        self.call(at, Call::Resize(if is_large { 2 * size_bytes + 2000 } else { size_bytes / 4 }))?;
        let written = self.node(at)?.applied_index();
        self.call(at, Call::Resize(0))?;
        self.call(self.leader()?, Call::Compact(self.revision()))?;
        // All members must begin to wait at once, although the leader may hold the commit back.
        for id in self.cluster.configured().collect::<Vec<_>>() {
            self.call(id, Call::Read)?;
        }
        self.settle()?;

        let has_snapshot =
            |drill: &Self| drill.node(at).is_ok_and(|node| node.log().snapshot().last != before);
        require!(!self.holds_within(5 * ELECTION - 2, has_snapshot), "{at} takes a snapshot too early");
        let has_shrunk = is_large && shrunk_bytes == SMALL;
        require!(
            self.holds_within(SECOND, has_snapshot) == has_shrunk,
            "{at} should take a snapshot: {has_shrunk}"
        );
        // No-ops push a large entry out of the log of a member in memory.
        let must_purge = has_shrunk && (keep_entries == 0 || (kept_bytes == SMALL && !self.is_on_disk(at)));
        let has_purged = self.node(at)?.log().purged().index >= written;
        let others_may_push = has_shrunk && kept_bytes == SMALL && self.cluster.configured().count() > 1;
        require!(
            if has_purged { must_purge || others_may_push } else { !must_purge },
            "{at} should purge entry {written}: {must_purge}"
        );

        self.settle()?;

        // The no-ops must end.
        let last = self.node(at)?.log().last();
        self.wait(6 * ELECTION);
        require!(self.node(at)?.log().last() == last, "an idle cluster appends entries after {last}");
        Ok(())
    }

    /// The leader compacts what exceeds its retention, and nothing else.
    pub(super) fn limit_history(&mut self) -> Result {
        self.revoke_leases()?;
        self.restart(|settings| settings.retention = Retention::default())?;
        self.compact()?;
        match self.random.below(3) {
            0 => self.keep_revisions(),
            1 => self.keep_period(),
            _ => self.keep_bytes(),
        }
    }

    /// The leader compacts once the history exceeds its count of revisions by a tenth, and then keeps exactly that
    /// count.
    fn keep_revisions(&mut self) -> Result {
        let count = *self.random.pick(&[0, 3, 10]);
        let mut expected = self.compacted().0;
        self.restart(|settings| settings.retention.keep = Some(Keep::Revisions(count)))?;
        for _ in 0..count + 5 {
            self.call(self.leader()?, Call::Write)?;
            self.wait(2);
            let Revision(latest) = self.revision();
            let Revision(compacted) = self.compacted();
            if latest - expected > count + count / 10 {
                expected = latest - count;
            }
            require!(
                compacted == expected,
                "{count} revisions before {latest} must stay, not those from {compacted}"
            );
        }
        Ok(())
    }

    /// A revision is compacted no earlier than one period after its write, and not much later. The members may restart
    /// within the period. They then lose up to a second, and the time without a leader.
    fn keep_period(&mut self) -> Result {
        const PERIOD: Duration = Duration::from_secs(3);
        let mut written: Vec<(Revision, u64)> = vec![];
        self.restart(|settings| settings.retention.keep = Some(Keep::Period(PERIOD)))?;
        let period = beats_in(PERIOD);
        let restarts = self.random.chance(500);
        let mut slack = period / 10 + 2;
        for beat in 0..2 * period {
            if beat < SECOND {
                self.call(self.leader()?, Call::Write)?;
                written.push((self.revision(), self.now));
            } else if beat == period - 2 && restarts {
                let stopped = self.now;
                self.restart(|_| {})?;
                slack += SECOND.max(self.now - stopped);
            }
            self.wait(1);
            for &(revision, at) in &written {
                let age = self.now - at;
                let is_compacted = revision <= self.compacted();
                let is_right = if is_compacted { age >= period } else { age <= period + slack };
                require!(
                    is_right,
                    "{revision:?} is {age} of {period} heartbeat intervals old; compacted: {is_compacted}"
                );
            }
        }
        Ok(())
    }

    /// The history may take its own limit, and half of what the live keys leave of the quota.
    fn keep_bytes(&mut self) -> Result {
        let start = self.usage()?;
        let room = start.history_bytes + 3000;
        let (history_bytes_max, quota_bytes) =
            *self.random.pick(&[(room, 1 << 20), (1 << 20, start.live_bytes + 2 * room)]);
        self.restart(|settings| settings.retention.bytes = Some((history_bytes_max, quota_bytes)))?;
        let fits = |usage: Usage| {
            usage.history_bytes <= history_bytes_max
                && usage.live_bytes + 2 * usage.history_bytes <= quota_bytes
        };
        for _ in 0..16 {
            let before = meta(self.cluster.reference()).compacted.unwrap_or(Revision(0));
            self.call(self.leader()?, Call::Write)?;
            // The sweep begins later, so this is the usage that the leader has decided on.
            let usage = self.usage()?;
            let latest = self.revision();
            let compacted = self.compacted();

            // A history that is too large loses the older half of its revisions.
            let expected = if fits(usage) {
                before.max(Revision::FIRST)
            } else {
                Revision((before.0 + latest.0).div_ceil(2))
            };
            require!(
                compacted == expected,
                "{usage:?} at {latest:?} is compacted at {compacted:?}, not {expected:?}"
            );
            self.settle()?;
            self.wait(1);
        }
        Ok(())
    }
}
