//! Decides whether a transaction is a read, and which view of the store answers a read.

use crate::core::kv::Revision;
use crate::core::machine::{KeyUse, Op, Txn, for_each_op};

/// What a member must know of a transaction before it runs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Shape {
    /// Whether any branch writes. Only the log may then choose the branch. Otherwise a view answers.
    pub writes: bool,
    /// Whether it is nested more than once, which level 1 cannot express.
    pub is_deep: bool,
}

impl Shape {
    /// Looks at all branches.
    #[must_use]
    pub fn of(txn: &Txn) -> Shape {
        let mut shape = Shape::default();
        for_each_op(txn, &mut |op| match op.key_use() {
            KeyUse::Reads(_) => {}
            KeyUse::Sets(_) | KeyUse::Deletes(_) => shape.writes = true,
            KeyUse::Nested(Txn { then, otherwise, .. }) => {
                shape.is_deep |= then.iter().chain(otherwise).any(|op| matches!(op, Op::Txn(_)));
            }
        });
        shape
    }
}

/// Something that a read waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Wait {
    /// The member has applied all that was committed when the wait began.
    CaughtUp,
    /// The member has applied this revision.
    Revision(Revision),
    /// The member [may answer](super::freshness) without asking its leader.
    Servable,
}

/// The waits of a read that needs at least the revision `least`, in order. The view that ends the last one answers.
pub fn waits(is_serializable: bool, least: Option<Revision>) -> impl Iterator<Item = Wait> {
    let first = (!is_serializable).then_some(Wait::CaughtUp);
    // This comes last, because a replay may begin during the wait for a revision.
    let last = is_serializable.then_some(Wait::Servable);
    [first, least.map(Wait::Revision), last].into_iter().flatten()
}
