//! The events above level 1: upgrades and rollbacks, leases, watches and compaction.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Group, OPEN_REQUESTS_MAX};
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::kv::{LeaseId, Revision, View};
use crate::core::machine::{Level, TICK};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::engine::meta;
use crate::sim::servers::run::plan::{Feature, TIMEOUTS};
use crate::sim::servers::{Action, Call, Property, Release, Situation};

/// The step in which long times pass. It is short enough for a leader to stay.
const STRIDE: Duration = Duration::from_millis(300);

/// How late a lease may expire in a healthy cluster.
const EXPIRY_SLACK: Duration = Duration::from_secs(1);

/// The most times that a client reads its stream before it must have caught up, besides once for each revision.
const CATCH_UP_READS_MAX: u64 = 20;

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
    KeepAlive,
    TimeToLive,
    ListLeases,
    Compact,
    Sweep,
}

impl Event {
    /// The feature that the event needs, unless every cluster at level 2 has it.
    fn feature(self) -> Option<Feature> {
        use Event::*;
        match self {
            Upgrade | Rollback => Some(Feature::Upgrades),
            Grant | Attach | Renew | Revoke | KeepAlive | TimeToLive | ListLeases => Some(Feature::Leases),
            Watch | ReadStream | RequestProgress => Some(Feature::Watches),
            Txn | Wait | Compact | Sweep => None,
        }
    }
}

/// Each event with its highest rate, per thousand turns.
pub(super) const RATES: [(Event, u64); 16] = [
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
    (Event::KeepAlive, 40),
    (Event::TimeToLive, 10),
    (Event::ListLeases, 5),
    (Event::Compact, 8),
    (Event::Sweep, 8),
];

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Carries out one event at a random member. The order of the arms matters: each guard also covers the arms below
    /// it.
    pub(super) fn use_feature(&mut self, event: Event) {
        let members: Vec<NodeId> = self.cluster.members().collect();
        let Some(id) = self.pick(&members) else { return };
        let client = *self.random.pick(&self.watch_clients);
        let lease = self.pick(&self.leases.clone());
        let has_history = self.cluster.level_at(id) >= Some(Level::HISTORY);
        match (event, lease) {
            _ if event.feature().is_some_and(|feature| !self.has(feature)) => {}
            (Event::Upgrade, _) => self.upgrade(id),
            // A rollback that comes too late only keeps the member down.
            (Event::Rollback, _) if has_history && self.random.chance(900) => {}
            (Event::Rollback, _) => {
                let release = *self.random.pick(&[Release::Old, Release::Old, Release::Held]);
                self.restart_as(id, release);
            }
            // The remaining events need level 2.
            _ if !has_history => {}
            (Event::Wait, _) => (0..self.random.between(1, 8)).for_each(|_| self.pass(STRIDE)),
            (Event::Watch, _) => self.watch(client, id),
            (Event::ReadStream, _) => self.perform(Action::ReadStream(client)),
            (Event::RequestProgress, _) => self.perform(Action::RequestProgress(client)),
            // The remaining events make requests.
            _ if self.cluster.open_requests() >= OPEN_REQUESTS_MAX => {}
            (Event::Sweep, _) => self.call(id, Call::Sweep),
            // The groups of a sharded cluster take only its own commands.
            _ if self.has(Feature::Shards) => {}
            (Event::Txn, _) => self.call(id, Call::Txn),
            (Event::Compact, _) => {
                let latest = self.cluster.reference().position().revision;

                // The revision may be in the future or compacted already, so refusals occur too.
                let revision = Revision((latest.0 + 1).saturating_sub(self.random.below(8)));
                self.call(id, Call::Compact(revision));
            }
            (Event::ListLeases, _) => self.call(id, Call::ListLeases),
            // An event that needs a lease grants one if there is none.
            (Event::Grant, _) | (_, None) => {
                let ttl_seconds = *self.random.pick(&[1, 1, 1, 1, 1, 2, 2, 3, 7]);
                self.call(id, Call::Grant(ttl_seconds));
                self.leases.insert(0, self.next_ticket);
                self.leases.truncate(LEASES_IN_USE);
            }
            (Event::Attach, Some(lease)) => self.call(id, Call::Attach(lease)),
            (Event::Renew, Some(lease)) => self.call(id, Call::Renew(lease)),
            (Event::KeepAlive, Some(_)) => self.keep_alive(id),
            (Event::TimeToLive, Some(lease)) => self.call(id, Call::TimeToLive(lease)),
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
        // An addition with an unknown outcome shows only in the configuration.
        let configured = self.configuration().unwrap_or_default();
        let members: Vec<NodeId> =
            self.cluster.members().chain(self.added.clone()).chain(configured.members()).collect();
        members.into_iter().for_each(|id| self.upgrade(id));
    }

    /// Upgrades the members whose release has stopped at level 2, or is kept out.
    pub(super) fn upgrade_stopped(&mut self) {
        let leader = self.cluster.leader().and_then(|id| self.cluster.host(id));
        let is_kept_out = |id| {
            let is_older = matches!(self.cluster.release_at(id), Some(Release::Old | Release::Second));
            is_older && leader.is_some_and(|host| host.keeps_out(id))
        };
        let stopped: Vec<NodeId> = self
            .cluster
            .members()
            .filter(|id| self.cluster.host(*id).is_none() || is_kept_out(*id))
            .collect();
        stopped.into_iter().for_each(|id| self.upgrade(id));
    }

    /// Checks the liveness of leases and watches in a healthy cluster.
    pub(super) fn probe_features(&mut self, is_thorough: bool) {
        let Some(leader) = self.cluster.leader() else { return };
        let longest_ttl = self.cluster.leases().map(|(_, ttl)| ttl).max();
        if let Some(longest) = longest_ttl
            && is_thorough
            && self.random.chance(500)
        {
            self.await_expiry(longest, Property::Progress);
        } else if is_thorough && self.has(Feature::Leases) && self.has_history() && self.random.chance(60) {
            self.age_lease(leader);
        }
        // The leader may have just proposed an expiry or a compaction.
        self.await_quiescence(0);
        if self.has(Feature::Watches)
            && !self.has(Feature::Shards)
            && self.has_history()
            && self.random.chance(300)
        {
            self.probe_crowd(leader);
        }
        self.catch_up_watches();
    }

    /// Requires all leases to end within `limit`.
    fn await_expiry(&mut self, limit: Duration, property: Property) {
        // The leader pauses after each `Expire` entry, so each further entry takes a stride.
        let per_entry = self.cluster.settings().thresholds.expired_per_entry;
        let further_entries = self.cluster.leases().count().saturating_sub(1) / per_entry;
        let slack = EXPIRY_SLACK + STRIDE * further_entries as u32;
        let mut waited = Duration::ZERO;
        while let Some((LeaseId(id), ttl)) = { self.cluster.leases().next() } {
            if waited > limit + slack || self.journal.has_failed() {
                let detail =
                    format!("lease {id} of {ttl:?} had at most {limit:?} left, but outlasts {waited:?}");
                return self.fail(property, detail);
            }
            self.pass(STRIDE);
            waited += STRIDE;
        }
    }

    /// Lets a lease grow old, and then replaces the leader or restarts all members. The lease must keep its age.
    fn age_lease(&mut self, leader: NodeId) {
        let ttl = Duration::from_secs(14);
        let age = 2 * TICK + 3 * STRIDE;
        self.call(leader, Call::Grant(ttl.as_secs()));
        self.drain();
        (0..age.div_duration_f32(STRIDE) as u64).for_each(|_| self.pass(STRIDE));

        // Restart all members, transfer leadership, or cut the leader off.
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
        self.await_announcements();
        let members: Vec<NodeId> = self.cluster.configured().collect();
        let view = self.cluster.reference();
        // Under tiny limits, one read may bring only one revision.
        let revisions = (view.position().revision.0 + 1).saturating_sub(meta(view).first_event.0);
        for _ in 0..CATCH_UP_READS_MAX + revisions {
            for client in self.cluster.lagging_watches() {
                // A watch whose member has crashed or left the cluster resumes at another member.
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
            self.fail_progress(format!("watch {client} does not catch up in a healthy cluster"));
        }
    }
}
