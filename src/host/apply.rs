//! Applies a log entry to a store. The server and the simulation share this.

use crate::codec::kv::{ApplyError, apply};
use crate::kv::{Engine, Response, Rules, Store};
use crate::raft::{Bytes, Entry, Payload};

/// Applies the command of an entry and returns the response. An entry of Raft's own only advances the store.
///
/// # Errors
/// The entry cannot be decoded, or the engine failed.
pub(crate) fn apply_entry<E: Engine, R: Rules>(
    store: &mut Store<E, R>,
    entry: &Entry<Bytes>,
) -> Result<Option<Response>, ApplyError> {
    match &entry.payload {
        Payload::Command(command) => apply(store, entry.id, command).map(Some),
        Payload::Noop | Payload::Configuration(_) => {
            store.advance(entry.id).map(|()| None).map_err(ApplyError::Engine)
        }
    }
}
