//! Released items that dkv itself does not use.

use super::evaluate::evaluate;
use super::message::{Command, Reply};
use super::rules::Rules;
use crate::core::kv::EngineError;
use crate::core::machine::{self, Machine, TableEngine};
use crate::core::raft::EntryId;
pub use crate::core::state_machine::compat::shard_apply_entry as apply_entry;

/// Applies a command as entry `id`, without checking permissions.
pub fn apply<R: Rules, E: TableEngine, M: machine::Rules>(
    machine: &mut Machine<E, M>,
    id: EntryId,
    command: &Command,
) -> Result<Reply, EngineError> {
    let (reply, effects) = evaluate::<R>(machine.engine(), id, command)?;
    machine.commit(id, effects).map(|_| reply)
}
