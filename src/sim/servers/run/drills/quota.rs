//! Drills in which the store reaches a quota, or the limit on its history.

use alloc::vec::Vec;
use core::time::Duration;

use super::memory::lift_limits;
use super::{Drill, ELECTION, REQUEST_TIMEOUT, Result, SECOND};
use crate::core::apply::Flushable;
use crate::core::host::metadata::{Capacity, Fit};
use crate::core::host::{Keep, MembershipError, Reply, Retention, Rules};
use crate::core::machine::EntryLimits;
use crate::core::raft::{NodeId, Refusal};
use crate::core::replica::Failure;
use crate::core::state_machine;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::plan::QUOTA_BYTES;
use crate::sim::servers::{Action, Call, Interval, Release, Situation};

impl<E: Flushable, H: Rules, M: state_machine::Rules> Drill<E, H, M> {
    /// Restarts all members without history, and with this retention.
    fn begin_history(&mut self, retention: Retention) -> Result {
        self.revoke_leases()?;
        self.restart(|settings| {
            lift_limits(settings);
            settings.retention = retention;
        })?;
        self.call(self.leader()?, Call::Fill(1))?;
        self.compact()
    }

    fn set_capacity(&mut self, id: NodeId, quota_bytes: u64, entry: EntryLimits) -> Result {
        self.cluster.settings_mut().capacities.insert(id, Capacity { quota_bytes, entry, fit: None });
        self.perform(Action::Crash(id, usize::MAX));
        self.start(id);
        self.settle()?;
        self.wait(2);
        self.settle()
    }

    /// All members follow the smallest limits, whichever members have them, and whether they fall or rise.
    pub(super) fn change_quota(&mut self) -> Result {
        self.begin_history(Retention::default())?;
        // A learner applies every entry too.
        let members: Vec<NodeId> = self.cluster.configured().collect();
        let [small, other] = [(); 2].map(|()| *self.random.pick(&members));
        let full_bytes = self.usage()?.total_bytes();
        self.set_capacity(other, QUOTA_BYTES, EntryLimits::new(50, 2 << 20))?;
        self.set_capacity(small, full_bytes, EntryLimits::new(60, 1 << 20))?;
        self.expect_limits(EntryLimits::new(if small == other { 60 } else { 50 }, 1 << 20))?;
        for at in members.clone() {
            self.expect(at, Call::Write, 0, Err(Failure::Refused(Refusal::NoRoom)))?;
            self.call(at, Call::Read)?;
            self.call(at, Call::Touch)?;
        }
        self.call(small, Call::Clear)?;

        if self.voters.len() > 2 && small != self.leader()? && self.random.chance(300) {
            let removal = self.send(self.leader()?, Call::Remove(small));
            self.expect_success(SECOND, removal)?;
        } else {
            self.set_capacity(small, QUOTA_BYTES, EntryLimits::HIGHEST)?;
        }
        self.set_capacity(other, QUOTA_BYTES, EntryLimits::HIGHEST)?;
        self.expect_limits(EntryLimits::HIGHEST)?;
        self.cluster
            .configured()
            .collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|at| self.call(at, Call::Write).map(drop))
    }

    fn expect_limits(&self, expected: EntryLimits) -> Result {
        let found = EntryLimits::of(self.cluster.reference()).expect(IN_MEMORY);
        require!(found == expected, "the limits on entries are {found:?}, not {expected:?}");
        Ok(())
    }

    /// A new member whose quota cannot hold the store refuses no put of the others, costs no history and gets no vote.
    /// With a quota that can, it joins, and binds the others from then on.
    pub(super) fn join_with_small_quota(&mut self) -> Result {
        let keep = *self.random.pick(&[None, Some(Keep::Revisions(1000))]);
        self.begin_history(Retention { bytes: Some((QUOTA_BYTES, QUOTA_BYTES)), keep })?;
        for _ in 0..4 {
            self.call(self.leader()?, Call::Fill(800))?;
        }
        let start = self.compacted();
        let at = self.any_voter();
        let is_learner = self.random.chance(500);
        let addition = self.send(at, Call::Add { url: "http://small:7", is_learner });
        let Reply::Added(new) = self.expect_success(ELECTION, addition)? else {
            return Err("an addition names no member".into());
        };
        // Either the live keys do not fit, or only their history does not. A replica of a shard need not hold that.
        let lacks_only_history = !self.cluster.settings_mut().is_sharded && self.random.chance(500);
        let quota_bytes = if lacks_only_history { self.usage()?.total_bytes() - 1000 } else { 1 };
        let capacity = Capacity { quota_bytes, entry: EntryLimits::HIGHEST, fit: None };
        self.cluster.settings_mut().capacities.insert(new, capacity);
        self.perform(Action::Install(new, Release::Latest));

        // The second start finds the member's own announcement in its store.
        for _ in 0..2 {
            self.start(new);
            self.wait(3 * ELECTION);
            for voter in self.voters.clone() {
                self.call(voter, Call::Write)?;
            }
            require!(self.compacted() == start, "{new} has cost the history before {:?}", self.compacted());
            self.expect(at, Call::Promote(new), ELECTION, Ok(Reply::Rejected(MembershipError::NotInSync)))?;
            self.perform(Action::Crash(new, usize::MAX));
        }

        self.set_capacity(new, QUOTA_BYTES, EntryLimits::HIGHEST)?;
        let votes = self.node(at)?.configuration().is_voter(new);
        require!(votes != is_learner, "{new} holds the store, and votes: {votes}");
        self.set_capacity(new, 1, EntryLimits::HIGHEST)?;
        self.expect(at, Call::Write, 0, Err(Failure::Refused(Refusal::NoRoom)))?;
        self.wait(ELECTION);
        require!(self.compacted() == start, "a quota below the live keys has cost the history");
        Ok(())
    }

    /// A memory limit that falls at one running member refuses the puts of all, and costs no history.
    pub(super) fn lower_memory_limit(&mut self) -> Result {
        let keep = *self.random.pick(&[None, Some(Keep::Revisions(1000))]);
        self.begin_history(Retention { bytes: Some((QUOTA_BYTES, QUOTA_BYTES)), keep })?;
        for _ in 0..4 {
            self.call(self.leader()?, Call::Fill(800))?;
        }
        let start = self.compacted();
        let members: Vec<NodeId> = self.cluster.configured().collect();
        let small = *self.random.pick(&members);
        // The live keys fit, and their history does not.
        self.resize(small, self.usage()?.total_bytes() - 1000)?;
        for at in members.clone() {
            self.expect(at, Call::Write, 0, Err(Failure::Refused(Refusal::NoRoom)))?;
            self.call(at, Call::Read)?;
        }
        self.wait(ELECTION);
        require!(
            self.compacted() == start,
            "the limit of {small} has cost the history before {:?}",
            self.compacted()
        );

        self.resize(small, QUOTA_BYTES)?;
        members.into_iter().try_for_each(|at| self.call(at, Call::Write).map(drop))
    }

    /// Makes a running member refuse puts at this size.
    fn resize(&mut self, id: NodeId, quota_bytes: u64) -> Result {
        let fit = Some(Fit { quota_bytes, history_memory_bytes: 3 * QUOTA_BYTES });
        self.cluster.resize(id, Capacity { quota_bytes: QUOTA_BYTES, entry: EntryLimits::HIGHEST, fit });
        self.wait(2);
        self.settle()
    }

    /// History never keeps a put out. It is compacted in time, and early if a limit on age would keep it.
    pub(super) fn overwrite_at_quota(&mut self) -> Result {
        const ROOM_BYTES: u64 = 12_000;
        let keep = *self.random.pick(&[None, Some(Keep::Revisions(1000))]);
        self.begin_history(Retention { bytes: Some((QUOTA_BYTES, QUOTA_BYTES)), keep })?;
        let small = self.any_voter();
        let quota_bytes = self.usage()?.total_bytes() + ROOM_BYTES;
        self.set_capacity(small, quota_bytes, EntryLimits::HIGHEST)?;
        let start = self.compacted();
        self.cluster.take_situations();

        let at = self.any_voter();
        let pause = self.random.below(3);
        for written in 1..=30 {
            let put = self.send(at, Call::Fill(800));
            self.expect_success(2 * ELECTION, put)?;
            self.wait(pause);
            let size_bytes = self.usage()?.total_bytes();
            require!(size_bytes <= quota_bytes + 1500, "{size_bytes} bytes exceed a quota of {quota_bytes}");
            let is_promised = keep.is_some() && written <= 7;
            require!(!is_promised || self.compacted() == start, "{written} puts cost history that fits");
        }
        let early = if keep.is_some() { 1..=30 } else { 0..=0 };
        self.expect_count(Situation::CompactedEarly, early)
    }

    /// A put that reaches the quota costs the older history first, and the latest delete only if that does not fit.
    pub(super) fn reach_quota_after_delete(&mut self) -> Result {
        self.begin_history(Retention {
            bytes: Some((QUOTA_BYTES, QUOTA_BYTES)),
            keep: Some(Keep::Revisions(1000)),
        })?;
        let small = self.any_voter();
        self.set_capacity(small, self.usage()?.total_bytes() + 50_000, EntryLimits::HIGHEST)?;
        for size_bytes in [20_000, 20_000, 1] {
            self.call(self.leader()?, Call::Fill(size_bytes))?;
            self.wait(2);
        }
        let deleted = self.revision();
        let fits = self.random.chance(700);
        self.call(self.leader()?, Call::Fill(if fits { 15_000 } else { 40_000 }))?;
        self.wait(SECOND);
        let compacted = self.compacted();
        let is_right = if fits { compacted.next() == deleted } else { compacted >= deleted };
        require!(is_right, "a delete at {deleted:?} fits: {fits}; the history is compacted at {compacted:?}");
        self.call(small, Call::Write).map(drop)
    }

    /// The history of a large delete stays beyond the usual limit, under any leader. Later writes get no such exemption.
    pub(super) fn keep_deleted_history(&mut self) -> Result {
        const LIMIT_BYTES: u64 = 4000;
        const DELETED_BYTES: u64 = 20_000;
        self.begin_history(Retention { bytes: Some((LIMIT_BYTES, QUOTA_BYTES)), keep: None })?;
        self.call(self.leader()?, Call::Fill(DELETED_BYTES))?;
        self.wait(2);
        let before = self.revision();
        // The value goes in one step or in two.
        if self.random.chance(300) {
            self.call(self.leader()?, Call::Fill(DELETED_BYTES / 4))?;
            self.wait(2);
        }
        self.call(self.leader()?, Call::Fill(1))?;
        for _ in 0..3 {
            self.wait(2);
            let successor = self.any_voter();
            match self.random.below(3) {
                0 => self.restart(|_| {})?,
                1 => drop(self.call(self.leader()?, Call::Transfer(successor))?),
                _ => {}
            }
            self.call(successor, Call::Fill(1))?;
        }
        // An undo writes the value again.
        let size_bytes = *self.random.pick(&[400, DELETED_BYTES]);
        self.call(self.leader()?, Call::Fill(size_bytes))?;
        self.wait(ELECTION);
        require!(self.compacted() <= before, "the history before a delete at {before:?} is compacted");

        self.call(self.leader()?, Call::Fill(400))?;
        self.compact()?;
        for round in 0..24 {
            // A queue deletes as much as it writes.
            self.call(self.leader()?, Call::Fill(if round % 2 == 0 { 1 } else { 400 }))?;
            self.wait(2);
        }
        self.wait(ELECTION);
        let history_bytes = self.usage()?.history_bytes;
        require!(history_bytes <= LIMIT_BYTES + 800, "a queue keeps {history_bytes} bytes of history");
        self.expect_delete_to_age(DELETED_BYTES)
    }

    /// The history of a large delete stays for one day, and is gone after two.
    fn expect_delete_to_age(&mut self, deleted_bytes: u64) -> Result {
        const DAY: Duration = Duration::from_secs(24 * 3600);
        self.call(self.leader()?, Call::Fill(deleted_bytes))?;
        self.wait(2);
        let before = self.revision();
        self.call(self.leader()?, Call::Fill(1))?;
        self.wait(2);
        for (days, is_kept) in [(1, true), (2, false)] {
            self.perform(Action::Pass(Interval::new(DAY, 0, 0)));
            self.wait(REQUEST_TIMEOUT);
            self.settle()?;
            let compacted = self.compacted();
            require!(
                (compacted <= before) == is_kept,
                "{days} days after a delete at {before:?}, the history begins at {compacted:?}"
            );
        }
        Ok(())
    }
}
