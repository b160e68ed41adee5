//! What a member does with a client's request.
//!
//! A member may propose a write on a stale phase, because the log checks the phase again. For anything else it first
//! makes a linearizable read of its own cluster. A fenced etcd still answers reads and keep-alives, so only that read
//! shows that the switch has not happened before the request.

use super::rules::Rules;
use super::state::Phase;
use crate::core::kv::{EngineError, Revision};
use crate::core::machine::Tables;

/// Where a write goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Write {
    /// Into this cluster's log. If the log refuses it as a mirror, it is routed again.
    Propose,
    /// To etcd.
    Forward,
    /// Nowhere until the phase changes.
    Hold,
    /// It fails.
    Refuse,
}

impl Write {
    /// Routes a write.
    #[must_use]
    pub fn route(phase: Phase) -> Write {
        match phase {
            Phase::None | Phase::Finished => Write::Propose,
            Phase::Following => Write::Forward,
            Phase::Switching => Write::Hold,
            Phase::Copying | Phase::Aborted => Write::Refuse,
        }
    }
}

/// How a forwarded write has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Forwarded {
    /// etcd has refused it because of a `CORRUPT` alarm.
    Fenced,
    /// It has another error or no reply, so it may still take effect.
    Failed,
}

impl Forwarded {
    /// Whether the write is routed again. Otherwise its client gets the error.
    #[must_use]
    pub fn is_routed_again<R: Rules>(self) -> bool {
        self == Forwarded::Fenced || R::repeats_unanswered_write()
    }
}

/// How a linearizable read is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Read {
    /// From the view.
    Local,
    /// The member asks for etcd's revision, and waits for a view that [is ready](is_read_ready).
    AskSource,
    /// It fails.
    Refuse,
}

impl Read {
    /// Routes a read.
    #[must_use]
    pub fn route(phase: Phase) -> Read {
        match phase {
            Phase::None | Phase::Finished => Read::Local,
            Phase::Following | Phase::Switching => Read::AskSource,
            Phase::Copying | Phase::Aborted => Read::Refuse,
        }
    }
}

/// Whether a view may answer a read for which etcd has reported the revision `source`.
pub fn is_read_ready<R: Rules>(view: &impl Tables, source: Revision) -> Result<bool, EngineError> {
    // A new copy may have begun meanwhile. It raises the revision before it has the keys.
    Ok(Phase::of(view)?.serves_clients() && R::read_is_current(view.position().revision, source))
}
