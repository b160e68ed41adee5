//! Decides who may call a method while authentication is on, which accounts decide that, and for how long.
//!
//! The API has a [`Policy`] for each method. The handlers and the state machine check the keys.

use super::reads::Wait;
use crate::core::auth::{Caller, Need, Shipped, Summary, permits};
use crate::core::kv::{KeyRange, LeaseId};
use crate::core::machine::{Halt, Tables};
use crate::core::raft::Bytes;

/// The callers that a method admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Every caller.
    Anyone,
    /// Every user who has logged in.
    Users,
    /// Users with the role `root`.
    Root,
}

/// The accounts that admit a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// Whichever this member has. The method shows only the member's condition, which operators need while it catches up.
    Any,
    /// This member's, for a first check. The call is checked again when its entry is applied, or in the view that it reads.
    Provisional,
    /// Those of a [servable view](super::freshness). The method works without a quorum.
    Local,
    /// Those of a linearizable read.
    Current,
}

/// For how long the caller must keep its rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span {
    /// Until the call is admitted. A change must not be reported as denied after it has taken effect, and a read of keys is
    /// checked in the view that answers it.
    Admission,
    /// Until the last reply. The call is checked before each reply, and a stream ends when the accounts deny it.
    Call,
    /// The same, but if a new login may help, the stream ends with an error after which clients open it again.
    ResumableCall,
}

/// The rules for one method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Who may call it.
    pub audience: Audience,
    /// Which accounts decide that.
    pub basis: Basis,
    /// For how long.
    pub span: Span,
}

/// The keys that a stream uses for as long as it lasts.
#[derive(Debug)]
pub struct HeldKeys {
    /// Those that it reads.
    pub read: KeyRange,
    /// The one that it has written.
    pub written: Option<Bytes>,
}

impl Policy {
    /// The policy of a method that has no other.
    pub const STRICTEST: Policy =
        Policy { audience: Audience::Root, basis: Basis::Current, span: Span::Call };

    /// Whether a member serves the method while it catches up.
    #[must_use]
    pub fn is_served_behind(self) -> bool {
        self.basis == Basis::Any
    }

    /// What a member waits for, before its accounts may admit a call.
    pub fn wait(self, is_replaying: impl FnOnce() -> bool) -> Option<Wait> {
        match self.basis {
            Basis::Any => None,
            // A replay passes through old feature levels too, and they decide how a write is encoded.
            Basis::Provisional => is_replaying().then_some(Wait::Servable),
            Basis::Local => Some(Wait::Servable),
            Basis::Current => Some(Wait::CaughtUp),
        }
    }

    /// What a caller needs to be admitted.
    #[must_use]
    pub fn need(self) -> Option<Need<'static>> {
        match self.audience {
            Audience::Anyone => None,
            Audience::Users => Some(Need::User),
            Audience::Root => Some(Need::Root),
        }
    }

    /// Whether the caller must keep its rights after the admission.
    #[must_use]
    pub fn lasts(self) -> bool {
        self.span != Span::Admission
    }

    /// Fails unless the accounts of a view allow the method and the held keys.
    pub fn check(self, view: &impl Tables, caller: &Caller, held: Option<&HeldKeys>) -> Result<(), Halt> {
        let written = held.and_then(|held| held.written.as_ref());
        let needs = [
            self.need(),
            held.map(|held| Need::Read(&held.read)),
            written.map(|key| Need::Put { key, lease: LeaseId::NONE, prev_kv: false }),
        ];
        needs.into_iter().flatten().try_for_each(|need| permits::<Shipped>(view, caller, need))
    }
}

/// Whether a member with this view might deny a caller only because it lags.
pub fn is_in_doubt(view: &impl Tables, caller: &Caller) -> bool {
    let version = Summary::of(view).map_or(0, |summary| summary.version);
    let is_ahead = matches!(caller, Caller::Token { issued, .. } if *issued > version);
    is_ahead || permits::<Shipped>(view, caller, Need::User).is_err()
}
