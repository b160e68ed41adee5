//! Brings the state that a member starts from up to the last entry that the member had applied.

use std::sync::Arc;

use super::sweep_ahead;
use super::{SharedEngine, StoredEngine, Stores, Writer, start};
use crate::core::apply::{Flushable, replay};
use crate::core::codec::kv::ApplyError;
use crate::core::host::metadata::Roster;
use crate::core::raft::{Bytes, Durable, EntryId};
use crate::core::state_machine::StateMachine;
use crate::server::node::error::ServerError;
use crate::server::node::storage::disk::{Disk, free_bytes};

/// A start flushes only if the disk has this much space beyond the flush. fjall keeps it free for a compaction.
const REPLAY_RESERVE_BYTES: u64 = 512 << 20;

/// The state of a member at its start.
pub(crate) struct Replayed {
    pub(crate) store: StateMachine<SharedEngine>,
    /// `None` for an engine in memory.
    pub(crate) writer: Option<Writer>,
    pub(crate) roster: Roster,
}

/// A start frees compacted history whenever it has replayed so many changes.
const SWEPT_AFTER_CHANGES: u64 = 64;

/// Opens the configured engine, and applies the entries of the log up to `applied`.
///
/// # Errors
/// As for [`start::open`], or an entry cannot be applied.
pub(crate) fn replay_log(
    stores: &Arc<Stores>,
    log: &Durable<Bytes>,
    applied: EntryId,
    quota_bytes: u64,
) -> Result<Replayed, ServerError> {
    let StoredEngine { engine, mut writer, .. } = start::open(stores, log, quota_bytes)?;
    let mut store = StateMachine::open(engine);
    let mut swept_at = store.engine().changed.count();
    let roster = replay(&mut store, log, applied, |machine| -> Result<(), ServerError> {
        let changes = machine.engine().changed.count() - swept_at;
        if changes >= SWEPT_AFTER_CHANGES {
            sweep_ahead(machine, changes).map_err(ApplyError::Engine)?;
            swept_at += changes;
        }
        let engine = machine.engine_mut();
        // The flush thread does not run yet.
        if let Some(writer) = &mut writer
            && flushes_during_replay(engine, stores)
        {
            stores.monitor.check_running()?;
            writer.flush(engine, true)?;
        }
        Ok(())
    })?;
    Ok(Replayed { store, writer, roster })
}

/// Whether a start writes the changes of the entries that it has replayed so far.
fn flushes_during_replay(engine: &SharedEngine, stores: &Stores) -> bool {
    // Only a change of engine replays more than fitted into memory before. A conversion needs small flushes.
    let options = &stores.options;
    let due_bytes =
        if engine.awaits_conversion() { options.flush_bytes() } else { 4 * options.unflushed_bytes_max() };
    let size_bytes = engine.unflushed_bytes();
    if size_bytes < due_bytes {
        return false;
    }
    // A flush that does not fit would fail the start. The flush thread waits for space instead, while reads are served.
    let free_bytes = stores.disk.path().and_then(|path| free_bytes(&path));
    free_bytes.is_none_or(|free_bytes| free_bytes >= 4 * size_bytes + REPLAY_RESERVE_BYTES)
}
