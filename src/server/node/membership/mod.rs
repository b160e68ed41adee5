//! Membership: the thread that admits peers, and the verdicts on their liveness.
//!
//! The steps of each change and the admission rule are in [`host`](crate::core::host).

#[doc(hidden)]
pub mod admission;
pub(crate) mod liveness;

use std::future::pending;

pub use super::storage::member_file;
pub use crate::core::host::MembershipError;
/// The name in release 0.1.0.
#[doc(hidden)]
pub use crate::core::host::MembershipError as Denial;
use crate::core::host::metadata::Roster;
use crate::core::raft::{Index, NodeId};
use crate::server::handoff::Watch;

/// The name and the id of a member for the log, as in `b (2)`. A member that has never started has only an id.
pub(crate) fn label(roster: &Roster, member: NodeId) -> String {
    match roster.note(member) {
        Some(note) if !note.name.is_empty() => format!("{} ({member:x})", note.name.escape_debug()),
        _ => format!("{member:x}"),
    }
}

/// Completes when this server has applied the removal of `member`.
pub(crate) async fn wait_for_removal(roster: &Watch<Index, Roster>, member: NodeId) {
    let mut seen = roster.latest();
    while !seen.value.has_lost(member) {
        seen = match roster.reached(seen.version.next()).await {
            Ok(next) => next,
            // The server is stopping, which says nothing about the member.
            Err(_) => return pending().await,
        };
    }
}
