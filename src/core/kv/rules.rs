//! The state machine's safety decisions, each a small function that cites its source.
//!
//! As in [`raft`](crate::core::raft), the default methods are the production code. The checkers override one method
//! at a time to show that they detect the resulting bug.

use core::cmp::Ordering;
use core::fmt::Debug;
use core::hash::Hash;

use super::command::Revision;
use super::engine::{EngineError, Snapshot, View};
use super::session::Sessions;
use super::store::SESSION_TTL_ENTRIES;
use crate::core::raft::types::Index;

/// The classification of a request by its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// A new request, which is executed.
    New,
    /// A retry of the last request, which gets the cached response and is not executed.
    Retry,
    /// A request older than the last one. It is refused, because its response is no longer cached.
    Old,
}

/// The safety decisions of the state machine. Implementations are zero-sized types.
pub trait Rules: Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash {
    /// Classifies a request by its sequence number. Only a number above the last answered one is executed, so
    /// a request takes effect at most once in its session (dissertation §6.3).
    fn judge(answered: Option<u64>, sequence: u64) -> Verdict {
        match answered.map(|last| sequence.cmp(&last)) {
            Some(Ordering::Less) => Verdict::Old,
            Some(Ordering::Equal) => Verdict::Retry,
            Some(Ordering::Greater) | None => Verdict::New,
        }
    }

    /// Whether a session has been unused for more than `ttl_entries` entries at index `now`. Later requests
    /// in an expired session are refused, because they may already have taken effect (dissertation §6.3).
    fn is_expired(last_used: Index, now: Index, ttl_entries: u64) -> bool {
        last_used.0.saturating_add(ttl_entries) < now.0
    }

    /// The session time to live of a new store, in entries. All replicas of a cluster must agree on it.
    fn session_ttl_entries() -> u64 {
        SESSION_TTL_ENTRIES
    }

    /// Only a command that changes a key increments the revision, as in etcd.
    fn revision_after(revision: Revision, changed: bool) -> Revision {
        if changed { revision.next() } else { revision }
    }

    /// Whether the compares of a nested transaction see the effects of earlier operations. As in etcd they do
    /// not: all compares see the state before the request.
    fn compares_see_earlier_steps() -> bool {
        false
    }

    /// A snapshot includes all sessions with their cached responses (dissertation §6.3). Otherwise a restored
    /// replica would execute a retry that the other replicas answer from their caches.
    fn snapshot_sessions(sessions: &Sessions) -> Sessions {
        sessions.clone()
    }

    /// The store's content after a restore. The snapshot replaces the previous state entirely (§7), because a
    /// merge would bring deleted keys back.
    fn restored<V: View>(_before: &V, snapshot: Snapshot) -> Result<Snapshot, EngineError> {
        Ok(snapshot)
    }
}

/// The production rules: the default implementation of every method of [`Rules`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Shipped;

impl Rules for Shipped {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_larger_sequence_is_new() {
        let cases = [
            (None, 0, Verdict::New),
            (None, 9, Verdict::New),
            (Some(4), 5, Verdict::New),
            (Some(4), 40, Verdict::New),
            (Some(4), 4, Verdict::Retry),
            (Some(0), 0, Verdict::Retry),
            (Some(4), 3, Verdict::Old),
            (Some(u64::MAX), 0, Verdict::Old),
        ];
        for (answered, sequence, expected) in cases {
            assert_eq!(Shipped::judge(answered, sequence), expected, "{sequence} after {answered:?}");
        }
    }

    #[test]
    fn a_session_lives_for_its_ttl_and_no_longer() {
        assert!(!Shipped::is_expired(Index(10), Index(10), 3));
        assert!(!Shipped::is_expired(Index(10), Index(13), 3));
        assert!(Shipped::is_expired(Index(10), Index(14), 3));
        assert!(!Shipped::is_expired(Index(10), Index(u64::MAX), u64::MAX));
    }
}
