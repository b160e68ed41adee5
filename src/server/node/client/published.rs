//! The state that a group publishes, and the calls that read it without the event loop.
//!
//! Each value has one writer and is replaced as a whole. Two values may be of different moments.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::timeout;

use super::freshness::Freshness;
use super::{Client, meta};
use crate::core::host::metadata::Roster;
use crate::core::kv::{Revision, View};
use crate::core::machine::{self, Level};
use crate::core::raft::{Index, NodeId};
use crate::server::handoff::Watch;
use crate::server::node::membership::admission::Refusals;
use crate::server::node::membership::liveness::SharedVerdicts;
use crate::server::node::status::{RaftStatus, Stall};
use crate::server::node::storage::engine::SharedEngine;

/// The reading ends of what the threads of a group publish.
pub(crate) struct Published {
    /// The store and the members, by applied index.
    pub(crate) view: Watch<Index, Arc<SharedEngine>>,
    pub(crate) roster: Watch<Index, Roster>,
    /// The version of the accounts. It follows the view that has it.
    pub(crate) account_versions: watch::Receiver<u64>,
    pub(crate) freshness: Arc<Freshness>,
    /// It closes when the event loop ends.
    pub(crate) status: Watch<u64, Arc<RaftStatus>>,
    pub(crate) stalls: Watch<u64, Vec<Stall>>,
    /// Whether the disk had space for the next segment of the log.
    pub(crate) has_space: Watch<u64, bool>,
    pub(crate) refusals: Watch<u64, Refusals>,
    pub(crate) verdicts: SharedVerdicts,
}

/// What a member is in its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Role {
    pub(crate) is_leader: bool,
    pub(crate) is_voter: bool,
    pub(crate) knows_leader: bool,
}

impl Client {
    /// Returns a view of this member's store without contacting the leader. The view may be stale.
    #[must_use]
    pub fn view(&self) -> SharedEngine {
        Arc::unwrap_or_clone(self.latest())
    }

    /// As [`view`](Client::view), with one reference count to update instead of eight.
    pub(crate) fn latest(&self) -> Arc<SharedEngine> {
        self.published.view.latest().value
    }

    /// Waits for a view that meets a condition, which is checked again when entries are applied. Returns `None` if the server stops.
    pub(crate) async fn view_where(&self, holds: impl Fn(&SharedEngine) -> bool) -> Option<SharedEngine> {
        let mut seen = self.published.view.latest();
        while !holds(&seen.value) {
            let next = seen.version.next();
            // An old view would keep replaced values alive.
            drop(seen);
            seen = self.published.view.reached(next).await.ok()?;
        }
        Some(Arc::unwrap_or_clone(seen.value))
    }

    /// Waits until this member's store has reached revision `least`, and returns a view of it. Returns `None`
    /// after the request timeout, or if the server stops.
    pub async fn view_after(&self, least: Revision) -> Option<SharedEngine> {
        timeout(self.config.timeouts.patience, self.view_where(|view| view.position().revision >= least))
            .await
            .ok()?
    }

    /// Reports the changes of the accounts. Unlike [`view_where`](Client::view_where), it wakes no task for other entries.
    pub(crate) fn account_versions(&self) -> watch::Receiver<u64> {
        self.published.account_versions.clone()
    }

    /// The cluster's feature level, as far as this member has applied it.
    pub(crate) fn level(&self) -> Level {
        meta(&self.latest()).level
    }

    /// Waits until this member has applied at least `level`, and returns its level. Returns `None` if the server stops.
    pub(crate) async fn reached_level(&self, level: Level) -> Option<Level> {
        self.view_where(|view| meta(view).level >= level).await.map(|view| meta(&view).level)
    }

    /// The replicated settings, as far as this member has applied them.
    pub(crate) fn settings(&self) -> machine::Settings {
        machine::Settings::of(&*self.latest()).expect("the Meta table is in memory")
    }

    /// A summary of this member's Raft state.
    #[must_use]
    pub fn raft_status(&self) -> Arc<RaftStatus> {
        self.published.status.latest().value
    }

    /// What this member is in its group.
    pub(crate) fn role(&self) -> Role {
        let RaftStatus { id, leader, ref configuration, .. } = *self.raft_status();
        Role {
            is_leader: leader == Some(id),
            is_voter: configuration.is_voter(id),
            knows_leader: leader.is_some(),
        }
    }

    /// Waits until this member knows a leader. Returns `None` if the server stops.
    pub(crate) async fn await_leader(&self) -> Option<NodeId> {
        let mut seen = self.published.status.latest();
        while seen.value.leader.is_none() {
            seen = self.published.status.reached(seen.version + 1).await.ok()?;
        }
        seen.value.leader
    }

    /// Completes when the server has stopped.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let status = self.published.status.clone();
        async move { drop(status.reached(u64::MAX).await) }
    }

    /// The threads that are stalled now.
    pub(crate) fn stalls(&self) -> Vec<Stall> {
        self.published.stalls.latest().value
    }

    /// Whether this member's disk has free space for writes and snapshots.
    #[must_use]
    pub fn has_space(&self) -> bool {
        self.has_space_for_writes() && !self.metrics.snapshot_faults.lacks_space()
    }

    /// Whether the log and the store can be written. If not, a leader transfers leadership.
    pub(crate) fn has_space_for_writes(&self) -> bool {
        self.published.has_space.latest().value && !self.store.monitor.is_full()
    }
}
