//! Replicated member metadata, such as addresses. The API calls one member's metadata a *note*.
//!
//! Notes are replicated through the log and included in every snapshot. They are not keys: clients cannot
//! read them, and changing one does not increment the revision. The server defines their content
//! (`host/metadata.rs`). The membership itself is Raft's [`Configuration`](crate::core::raft::Configuration).
//!
//! A note is never deleted, because it also records a member's removal and prevents the reuse of its id.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use crate::core::raft::types::{Bytes, NodeId};

/// The metadata of all members. It is copy-on-write and allocates nothing while empty, because the models
/// hold millions of stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Members(Option<Arc<BTreeMap<NodeId, Bytes>>>);

/// A compare-and-swap of one member's metadata, so that a writer cannot overwrite an update that it has not
/// seen. The response does not say whether the swap happened: read the metadata afterwards.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberNote {
    /// The member.
    pub member: NodeId,
    /// The expected current metadata, or `None` if the member is expected to have none.
    pub known: Option<Bytes>,
    /// The new metadata.
    pub note: Bytes,
}

impl Members {
    /// Whether no member has metadata.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The metadata of `member`.
    #[must_use]
    pub fn get(&self, member: NodeId) -> Option<&Bytes> {
        self.0.as_ref()?.get(&member)
    }

    /// The metadata of all members, in ascending order of id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Bytes)> {
        self.0.iter().flat_map(|notes| notes.iter()).map(|(member, note)| (*member, note))
    }

    /// Sets the metadata of `member`, replacing any previous value.
    pub fn set(&mut self, member: NodeId, note: Bytes) {
        Arc::make_mut(self.0.get_or_insert_default()).insert(member, note);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::fixture::Log;
    use crate::core::kv::{Op, Outcome, Revision, Shipped};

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
