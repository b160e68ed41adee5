//! What a simulated server shows to the checks.

use super::Situation;
use super::properties::Violation;
use crate::core::raft::{Bytes, Configuration, Entry, Index, NodeId};
use crate::core::state_machine::Response;

/// Follows the work of servers. The simulation compares it with a reference store, and a model keeps its own record.
pub trait Audit {
    /// A member has applied an entry under a configuration.
    ///
    /// # Errors
    /// A property does not hold.
    fn apply(
        &mut self,
        member: NodeId,
        entry: &Entry<Bytes>,
        configuration: &Configuration,
        response: Option<&Response>,
    ) -> Result<(), Violation>;

    /// A member has taken a snapshot or a checkpoint of level 2, or has installed a copy. These are its canonical bytes.
    ///
    /// # Errors
    /// A property does not hold.
    fn snapshot(&mut self, member: NodeId, last: Index, bytes: &[u8]) -> Result<(), Violation>;

    /// A member at level 1 has come to an entry or snapshot of level 2.
    ///
    /// # Errors
    /// A property does not hold.
    fn meet_level_2(&self, _member: NodeId) -> Result<(), Violation> {
        Ok(())
    }

    /// Something notable has happened.
    fn see(&mut self, situation: Situation);
}
