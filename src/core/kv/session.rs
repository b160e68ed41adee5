//! The session table, which makes a retried request take effect only once (dissertation §6.3).
//!
//! A session caches its last response. It ends when the client closes it or leaves it unused for a number of
//! log entries. The log index serves as the clock, so all replicas expire a session at the same entry. The
//! table is indexed by client and by last use, so an entry that expires nothing checks only the oldest
//! session.

use alloc::collections::{BTreeMap, BTreeSet};

use super::command::ClientId;
use super::response::Response;
use crate::core::raft::types::Index;

/// The state of one client session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Session {
    /// The index of the last entry that opened or used the session.
    pub last_used: Index,
    /// The last request executed or refused in the session, or `None` before the first.
    pub answered: Option<Answer>,
}

/// The cached response to a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    /// The request's sequence number.
    pub sequence: u64,
    /// The response, which a retry receives again.
    pub response: Response,
}

/// A change to the session table. It takes effect at the position of its batch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SessionChange {
    /// Opens a session.
    Open {
        /// The session's id.
        client: ClientId,
    },
    /// Records a use of a session without changing its cached response.
    Use {
        /// The session's id.
        client: ClientId,
    },
    /// Records a use of a session and replaces its cached response.
    Answer {
        /// The session's id.
        client: ClientId,
        /// The response to cache.
        answer: Answer,
    },
    /// Closes a session.
    Close {
        /// The session's id.
        client: ClientId,
    },
}

impl SessionChange {
    /// The session that changes.
    #[must_use]
    pub fn client(&self) -> ClientId {
        match self {
            SessionChange::Open { client }
            | SessionChange::Use { client }
            | SessionChange::Answer { client, .. }
            | SessionChange::Close { client } => *client,
        }
    }
}

/// The open sessions and their time to live.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sessions {
    ttl_entries: u64,
    by_client: BTreeMap<ClientId, Session>,
    /// Exactly the pairs (last use, client) of `by_client`.
    by_last_use: BTreeSet<(Index, ClientId)>,
}

impl Sessions {
    /// Creates an empty table. A session expires when it is unused for more than `ttl_entries` entries. This
    /// number is part of the replicated state and must be equal on all replicas. Panics if it is 0.
    #[must_use]
    pub fn new(ttl_entries: u64) -> Sessions {
        assert!(ttl_entries > 0, "session time to live must be at least one entry");
        Sessions { ttl_entries, by_client: BTreeMap::new(), by_last_use: BTreeSet::new() }
    }

    /// The number of entries for which an unused session stays open.
    #[must_use]
    pub fn ttl_entries(&self) -> u64 {
        self.ttl_entries
    }

    /// The number of open sessions. It is at most `ttl_entries + 1`, because an entry opens at most one.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_client.len()
    }

    /// Whether no session is open.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_client.is_empty()
    }

    /// The session of `client`.
    #[must_use]
    pub fn get(&self, client: ClientId) -> Option<&Session> {
        self.by_client.get(&client)
    }

    /// All sessions in ascending order of id.
    pub fn iter(&self) -> impl Iterator<Item = (ClientId, &Session)> {
        self.by_client.iter().map(|(client, session)| (*client, session))
    }

    /// The last use and id of each session, least recently used first.
    pub fn by_last_use(&self) -> impl Iterator<Item = (Index, ClientId)> {
        self.by_last_use.iter().copied()
    }

    /// Adds a session from a snapshot. Returns false and changes nothing if `client` already has one.
    pub fn insert(&mut self, client: ClientId, session: Session) -> bool {
        if self.by_client.contains_key(&client) {
            return false;
        }
        self.by_last_use.insert((session.last_used, client));
        self.by_client.insert(client, session);
        true
    }

    /// Applies `change` at index `at`. Only engines call this, as part of a batch. Panics if the change opens
    /// a session that is already open, or uses or closes one that is not. The store never produces such a
    /// change.
    pub fn apply(&mut self, change: SessionChange, at: Index) {
        match change {
            SessionChange::Open { client } => {
                let is_new = self.insert(client, Session { last_used: at, answered: None });
                assert!(is_new, "session {client:?} is already open");
            }
            SessionChange::Use { client } => {
                self.touch(client, at);
            }
            SessionChange::Answer { client, answer } => self.touch(client, at).answered = Some(answer),
            SessionChange::Close { client } => {
                let session = self.by_client.remove(&client).expect("a session to close must be open");
                self.by_last_use.remove(&(session.last_used, client));
            }
        }
        assert_eq!(self.by_client.len(), self.by_last_use.len(), "session indexes differ in size");
    }

    fn touch(&mut self, client: ClientId, at: Index) -> &mut Session {
        let session = self.by_client.get_mut(&client).expect("a session to use must be open");
        assert!(session.last_used <= at, "{client:?} was last used at {}, after {at}", session.last_used);
        self.by_last_use.remove(&(session.last_used, client));
        self.by_last_use.insert((at, client));
        session.last_used = at;
        session
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::{Outcome, Revision};
    use alloc::vec;
    use alloc::vec::Vec;

    #[test]
    fn both_orders_follow_every_change() {
        let mut sessions = Sessions::new(5);
        let a = ClientId(1);
        let b = ClientId(2);
        let response = Response { revision: Revision(2), outcome: Outcome::NoOp };
        let answer = Answer { sequence: 7, response };
        let steps = [
            (1, SessionChange::Open { client: a }, vec![(1, a)]),
            (2, SessionChange::Open { client: b }, vec![(1, a), (2, b)]),
            (3, SessionChange::Use { client: a }, vec![(2, b), (3, a)]),
            (4, SessionChange::Answer { client: b, answer: answer.clone() }, vec![(3, a), (4, b)]),
            (5, SessionChange::Close { client: a }, vec![(4, b)]),
        ];
        for (at, change, expected) in steps {
            sessions.apply(change, Index(at));
            let order: Vec<(u64, ClientId)> =
                sessions.by_last_use().map(|(index, client)| (index.0, client)).collect();
            assert_eq!(order, expected, "after entry {at}");
        }
        assert_eq!(sessions.get(b), Some(&Session { last_used: Index(4), answered: Some(answer) }));
        assert_eq!(sessions.len(), 1);
        assert!(!sessions.insert(b, Session { last_used: Index(9), answered: None }));
    }
}
