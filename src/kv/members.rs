//! What the cluster notes of its members: where they are, for example.
//!
//! Notes are replicated as keys are and part of every snapshot, so whoever has the log, or a snapshot and what follows it,
//! knows them. They are no keys: no client sees them, and a change of them takes no revision. What a note says is for the
//! server to know (`node/membership/metadata.rs`); who takes part is in the configuration of [consensus](crate::raft) and not here.
//!
//! A note is never removed: it also says that a member is gone for good, and keeps its id from being given again.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use crate::raft::types::{Bytes, NodeId};

/// The notes, by member. Shared until one changes, and nothing at all while there are none: models hold millions of stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Members(Option<Arc<BTreeMap<NodeId, Bytes>>>);

/// Changes the note of a member, if it still is what whoever asks for that takes it for. So nobody undoes what he has not
/// seen; whether it was changed, the notes say afterwards.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberNote {
    /// Of whom.
    pub member: NodeId,
    /// What is noted so far; nothing if there is no note.
    pub known: Option<Bytes>,
    /// What is to be noted.
    pub note: Bytes,
}

impl Members {
    /// Whether nothing is noted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The note of a member.
    #[must_use]
    pub fn get(&self, member: NodeId) -> Option<&Bytes> {
        self.0.as_ref()?.get(&member)
    }

    /// All notes, by member, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Bytes)> {
        self.0.iter().flat_map(|notes| notes.iter()).map(|(member, note)| (*member, note))
    }

    /// Notes this of a member, in place of what was noted.
    pub fn set(&mut self, member: NodeId, note: Bytes) {
        Arc::make_mut(self.0.get_or_insert_default()).insert(member, note);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::fixture::Log;
    use crate::kv::{Op, Outcome, Revision, Shipped};

    #[test]
    fn a_note_is_changed_only_by_who_knows_it_and_takes_no_revision() {
        let mut log = Log::<Shipped>::new(5);
        let mut note = |known: Option<&str>, note: &str| {
            let change = MemberNote { member: NodeId(7), known: known.map(Bytes::from), note: note.into() };
            let response = log.run(Op::Note(change));
            assert_eq!((response.revision, response.outcome), (Revision::FIRST, Outcome::NoOp));
            log.store.members().get(NodeId(7)).map(|note| note.to_vec())
        };
        assert_eq!(note(Some("here"), "there"), None, "nothing is noted yet");
        assert_eq!(note(None, "here"), Some(b"here".to_vec()));
        assert_eq!(note(None, "there"), Some(b"here".to_vec()), "something is noted already");
        assert_eq!(note(Some("here"), "there"), Some(b"there".to_vec()));
        assert_eq!(log.store.members().iter().count(), 1);
    }
}
