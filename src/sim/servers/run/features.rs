//! The part of a run above level 1: upgrades and rollbacks, leases, watches and compaction.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::{OPEN_REQUESTS_MAX, Run, TIMEOUTS};
use crate::apply::Flushable;
use crate::host::{Keep, Retention, Rules};
use crate::kv::LeaseId;
use crate::machine::{Level, TICK};
use crate::raft::NodeId;
use crate::random::Random;
use crate::sim::servers::{Action, Call, Property, Release, Settings, Situation, WatchClient};
use crate::state_machine;

/// The step in which long times pass. It is short enough for a leader to stay.
const STRIDE: Duration = Duration::from_millis(300);

/// How late a lease may expire in a healthy cluster.
const EXPIRY_SLACK: Duration = Duration::from_secs(1);

/// The most times that a client reads its stream before it must have caught up.
const CATCH_UP_READS_MAX: usize = 20;

const WATCH_CLIENTS: u64 = 4;

/// Clients use this many of the latest leases.
const LEASES_IN_USE: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Upgrade,
    Rollback,
    Txn,
    Grant,
    Attach,
    Renew,
    Revoke,
    Wait,
    Watch,
    ReadStream,
    RequestProgress,
}

/// Each event with its highest rate, per thousand steps.
pub(super) const RATES: [(Event, u64); 11] = [
    (Event::Upgrade, 25),
    (Event::Rollback, 12),
    (Event::Txn, 30),
    (Event::Grant, 30),
    (Event::Attach, 30),
    (Event::Renew, 40),
    (Event::Revoke, 6),
    (Event::Wait, 10),
    (Event::Watch, 40),
    (Event::ReadStream, 80),
    (Event::RequestProgress, 20),
];

/// Draws the releases and the retention. Half of the clusters are new, and the others are amid an upgrade.
pub(super) fn draw_settings(random: &mut Random, settings: &mut Settings) {
    settings.release = Release::Latest;
    if random.chance(500) {
        let mut release = || *random.pick(&[Release::Old, Release::Old, Release::Held, Release::Latest]);
        settings.release = release();
        settings.initial_releases = (0..settings.members).map(|_| release()).collect();
    }
    let period = Keep::Period(Duration::from_millis(700));
    settings.retention = Retention {
        bytes: *random.pick(&[None, Some((2_000, 1 << 20)), Some((1 << 20, 4_000))]),
        keep: *random.pick(&[None, Some(Keep::Revisions(2)), Some(Keep::Revisions(10)), Some(period)]),
    };
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Run<E, H, M> {
    pub(super) fn use_feature(&mut self, event: Event) {
        let members: Vec<NodeId> = self.cluster.members().collect();
        let Some(id) = self.pick(&members) else { return };
        let client = self.random.below(WATCH_CLIENTS) as WatchClient;
        let lease = self.pick(&self.leases.clone());
        let has_history = self.cluster.level_at(id) >= Some(Level::HISTORY);
        match (event, lease) {
            (Event::Upgrade, _) => self.upgrade(id),
            // A rollback that comes too late only keeps the member down.
            (Event::Rollback, _) if has_history && self.random.chance(900) => {}
            (Event::Rollback, _) => {
                let release = *self.random.pick(&[Release::Old, Release::Old, Release::Held]);
                self.restart_as(id, release);
            }
            _ if !has_history => {}
            (Event::Wait, _) => (0..self.random.between(1, 8)).for_each(|_| self.pass(STRIDE)),
            (Event::Watch, _) => self.perform(Action::Watch(client, id)),
            (Event::ReadStream, _) => self.perform(Action::ReadStream(client)),
            (Event::RequestProgress, _) => self.perform(Action::RequestProgress(client)),
            _ if self.cluster.open_requests() >= OPEN_REQUESTS_MAX => {}
            (Event::Txn, _) => self.call(id, Call::Txn),
            (Event::Grant, _) | (_, None) => {
                let ttl_seconds = *self.random.pick(&[1, 1, 1, 1, 1, 2, 2, 3, 7]);
                self.call(id, Call::Grant(ttl_seconds));
                self.leases.insert(0, self.next_ticket);
                self.leases.truncate(LEASES_IN_USE);
            }
            (Event::Attach, Some(lease)) => self.call(id, Call::Attach(lease)),
            (Event::Renew, Some(lease)) => self.call(id, Call::Renew(lease)),
            (Event::Revoke, Some(lease)) => {
                self.leases.retain(|other| *other != lease);
                self.call(id, Call::Revoke(lease));
            }
        }
    }

    fn restart_as(&mut self, id: NodeId, release: Release) {
        self.crash(id);
        self.perform(Action::Install(id, release));
        self.start(id);
    }

    fn upgrade(&mut self, id: NodeId) {
        if self.cluster.release_at(id) != Some(Release::Latest) {
            self.restart_as(id, Release::Latest);
        }
    }

    /// Upgrades every member, and starts those that were only added. The next recovery must then raise the level.
    pub(super) fn upgrade_all(&mut self) {
        let members: Vec<NodeId> = self.cluster.members().chain(self.added.clone()).collect();
        members.into_iter().for_each(|id| self.upgrade(id));
    }

    /// Upgrades the members whose release has stopped at level 2.
    pub(super) fn upgrade_stopped(&mut self) {
        let stopped: Vec<NodeId> =
            self.cluster.members().filter(|id| self.cluster.host(*id).is_none()).collect();
        stopped.into_iter().for_each(|id| self.upgrade(id));
    }

    /// Checks the liveness of leases and watches in a healthy cluster.
    pub(super) fn probe_features(&mut self) {
        let Some(leader) = self.cluster.leader() else { return };
        if let Some(longest) =
            self.cluster.leases().map(|(_, ttl)| ttl).max().filter(|_| self.random.chance(500))
        {
            self.await_expiry(longest, Property::Progress);
        } else if self.cluster.level_at(leader) >= Some(Level::HISTORY) && self.random.chance(60) {
            self.age_lease(leader);
        }
        // The leader may have just proposed an expiry or a compaction.
        self.await_quiescence(0);
        self.catch_up_watches();
    }

    /// Requires all leases to end within `limit`.
    fn await_expiry(&mut self, limit: Duration, property: Property) {
        let mut waited = Duration::ZERO;
        while let Some((LeaseId(id), ttl)) = { self.cluster.leases().next() } {
            if waited > limit + EXPIRY_SLACK {
                let detail =
                    format!("lease {id} of {ttl:?} had at most {limit:?} left, but outlasts {waited:?}");
                return self.cluster.fail(property, detail);
            }
            self.pass(STRIDE);
            waited += STRIDE;
        }
    }

    /// Lets a lease grow old, and then replaces the leader or restarts all members. The lease must keep its age.
    fn age_lease(&mut self, leader: NodeId) {
        let (ttl, age) = (Duration::from_secs(14), 2 * TICK + 3 * STRIDE);
        self.call(leader, Call::Grant(ttl.as_secs()));
        self.drain();
        (0..age.div_duration_f32(STRIDE) as u64).for_each(|_| self.pass(STRIDE));
        let others: Vec<NodeId> = self.cluster.configured().filter(|id| *id != leader).collect();
        let is_restart = others.is_empty() || self.random.chance(400);
        if is_restart {
            self.cluster.members().collect::<Vec<_>>().into_iter().for_each(|id| self.crash(id));
        } else if self.random.chance(500) {
            let successor = *self.random.pick(&others);
            self.call(leader, Call::Transfer(successor));
        } else {
            for link in others.into_iter().flat_map(|id| [(id, leader), (leader, id)]) {
                self.perform(Action::Cut(link, true));
            }
            (0..4).for_each(|_| self.pass(STRIDE));
        }
        self.recover();
        if is_restart {
            // Two ticks have passed, and the first one does not count.
            self.await_expiry(ttl - TICK, Property::LeaseKeepsItsAge);
            self.count(Situation::LeaseAgedOverRestart);
        } else if self.cluster.leader() != Some(leader) {
            // The time in which the old leader was silent does not count.
            self.await_expiry(ttl - age + 2 * TIMEOUTS.election, Property::LeaseKeepsItsAge);
            self.count(Situation::LeaseAgedOverLeaderChange);
        }
    }

    /// Requires every watch to reach the latest revision.
    fn catch_up_watches(&mut self) {
        let members: Vec<NodeId> = self.cluster.configured().collect();
        for _ in 0..CATCH_UP_READS_MAX {
            for client in self.cluster.lagging_watches() {
                let is_connected =
                    self.cluster.watched_member(client).is_some_and(|at| members.contains(&at));
                if let Some(at) = self.pick(&members).filter(|_| !is_connected) {
                    self.perform(Action::Watch(client, at));
                }
                self.perform(Action::RequestProgress(client));
                self.drain();
                self.perform(Action::ReadStream(client));
            }
        }
        if let Some(client) = self.cluster.lagging_watches().pop() {
            self.cluster.fail_progress(format!("watch {client} does not catch up in a healthy cluster"));
        }
    }
}
