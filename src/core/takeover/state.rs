//! The replicated progress of a takeover. It is the row `state/takeover` of the `Meta` table.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::rules::Rules;
use crate::core::auth::Summary;
use crate::core::codec::{DecodeError, from_bytes, to_bytes};
use crate::core::kv::{EngineError, Key, Revision};
use crate::core::machine::{Row, RowChange, Table, Tables};

pub(super) const KEY: &[u8] = b"state/takeover";

/// How far a takeover has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Phase {
    /// No takeover was started.
    #[default]
    None,
    /// The leader copies a snapshot. The store may be incomplete.
    Copying,
    /// The leader follows etcd's changes.
    Following,
    /// Writes wait, and the leader fences etcd.
    Switching,
    /// The cluster has taken over.
    Finished,
    /// The cluster no longer follows, so its store is out of date.
    Aborted,
}

impl Phase {
    /// Reads the phase of a view. Every request asks, so this decodes only the first byte of the row.
    pub fn of(view: &impl Tables) -> Result<Phase, EngineError> {
        let Some(row) = view.row(Table::Meta, KEY)? else { return Ok(Phase::None) };
        from_bytes(row.bytes.get(..1).unwrap_or_default()).map_err(malformed)
    }

    /// Whether the store is a copy of etcd's, which only etcd's changes may change.
    #[must_use]
    pub fn is_mirror(self) -> bool {
        !matches!(self, Phase::None | Phase::Finished)
    }

    /// Whether the cluster copies or follows etcd.
    #[must_use]
    pub fn is_running(self) -> bool {
        matches!(self, Phase::Copying | Phase::Following | Phase::Switching)
    }

    /// Whether clients may use the store.
    #[must_use]
    pub fn serves_clients(self) -> bool {
        !matches!(self, Phase::Copying | Phase::Aborted)
    }

    /// The name in a status.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Phase::None => "none",
            Phase::Copying => "copying",
            Phase::Following => "following",
            Phase::Switching => "switching",
            Phase::Finished => "finished",
            Phase::Aborted => "aborted",
        }
    }
}

/// An etcd cluster. The credentials for it are files of each member, and are never replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Source {
    /// etcd's cluster id.
    pub cluster: u64,
    /// The client URLs of its members.
    pub urls: Vec<String>,
}

/// An alarm of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Alarm {
    /// The member that the alarm names. etcd accepts any number, so a fence has its own id here.
    pub member: u64,
    /// Whether it is `CORRUPT`, and not `NOSPACE`.
    pub is_corrupt: bool,
}

/// Identifies a state of etcd's users and roles. A later state has a higher mark: each change raises the revision,
/// except the one that turns authentication on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AccountsMark {
    /// The number of changes, as in [`Summary::revision`].
    pub revision: u64,
    /// Whether authentication is on.
    pub is_enabled: bool,
}

impl AccountsMark {
    /// The mark of the accounts that a view has copied.
    pub fn of(view: &impl Tables) -> Result<AccountsMark, EngineError> {
        let Summary { revision, is_enabled, .. } = Summary::of(view)?;
        Ok(AccountsMark { revision, is_enabled })
    }

    /// Whether accounts with this mark may decide requests while etcd is at `source`.
    #[must_use]
    pub fn may_decide(self, source: AccountsMark) -> bool {
        // Users and roles have no effect while authentication is off.
        self >= source || !(self.is_enabled || source.is_enabled)
    }
}

/// The progress of a takeover.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct State {
    /// The phase.
    pub phase: Phase,
    /// The etcd cluster.
    pub source: Source,
    /// The upper half of the id of each fence. It tells this cluster's fences from other alarms.
    pub fence_tag: u32,
    /// The number of switches that were attempted, which is also the number of the latest attempt.
    pub attempts: u32,
    /// For how long the latest attempt may hold writes.
    pub hold_millis: u64,
    /// Why the latest attempt was cancelled.
    pub cancelled: Option<String>,
    /// The open session.
    pub session: Option<u64>,
    /// The number of batches that the session has logged.
    pub batches: u64,
    /// The revision at which the latest full copy was compacted. Earlier changes leave no history, and the keys are
    /// incomplete until the store has reached it.
    pub floor: Revision,
    /// The next key of an outdated copy that must be removed.
    pub clearing: Option<Key>,
    /// etcd's last revision, once the cluster has taken over.
    pub switched_at: Option<Revision>,
}

impl State {
    /// Reads the state of a view.
    pub fn of(view: &impl Tables) -> Result<State, EngineError> {
        let Some(row) = view.row(Table::Meta, KEY)? else { return Ok(State::default()) };
        from_bytes(&row.bytes).map_err(malformed)
    }

    pub(super) fn to_change(&self) -> RowChange {
        let row = Row { bytes: to_bytes(self).into(), ..Row::default() };
        RowChange::new(Table::Meta, KEY.into(), Some(row))
    }

    /// Whether this attempt to switch is under way.
    #[must_use]
    pub fn is_attempting(&self, attempt: u32) -> bool {
        self.phase == Phase::Switching && self.attempts == attempt
    }

    /// The fence of the latest attempt.
    #[must_use]
    pub fn fence<R: Rules>(&self) -> Alarm {
        let member = u64::from(self.fence_tag) << 32 | u64::from(R::fence_number(self.attempts));
        Alarm { member, is_corrupt: true }
    }

    /// Whether an alarm is the fence of an attempt that this state knows.
    #[must_use]
    pub fn is_own_fence(&self, alarm: Alarm) -> bool {
        let attempt = alarm.member as u32;
        let has_tag = alarm.member >> 32 == u64::from(self.fence_tag);
        alarm.is_corrupt && has_tag && (1..=self.attempts).contains(&attempt)
    }

    /// Whether an alarm is the fence of an attempt that has failed. A failed attempt never succeeds later, so even a
    /// stale state may decide this.
    #[must_use]
    pub fn may_lift<R: Rules>(&self, alarm: Alarm) -> bool {
        let is_needed = alarm == self.fence::<R>() && R::needs_fence(self.phase);
        self.is_own_fence(alarm) && !is_needed
    }
}

pub(super) fn malformed(error: DecodeError) -> EngineError {
    EngineError { reason: format!("the state of the takeover is malformed: {error}") }
}
