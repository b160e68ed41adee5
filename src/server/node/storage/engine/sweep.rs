//! Frees compacted history before the host asks for it.
//!
//! The host's sweep takes small steps between batches. A member that applies a long run of deletes, at a start or after a
//! lag, would hold the history of them all, although the same run has compacted it.

use super::SharedEngine;
use crate::core::kv::EngineError;
use crate::core::machine::Meta;
use crate::core::state_machine::StateMachine;

/// The sweep removes up to this many changes for each one that was applied, so that it gains on the entries.
const CHANGES_PER_CHANGE: u64 = 4;

/// Sweeps a store in memory in proportion to the changes that have been `applied` since the previous call.
pub(crate) fn sweep_ahead(machine: &mut StateMachine<SharedEngine>, applied: u64) -> Result<(), EngineError> {
    // On disk, history takes no memory.
    if applied == 0 || machine.engine().is_on_disk() {
        return Ok(());
    }
    let Some(compacted) = Meta::of(machine.engine())?.compacted else { return Ok(()) };
    machine.sweep(compacted, (CHANGES_PER_CHANGE * applied) as usize).map(drop)
}
