//! Released items that dkv itself does not use.

use super::{Effects, Machine, Response, Rules, TableEngine};
use crate::core::codec::kv::ApplyError;
use crate::core::raft::{Bytes, Entry, Payload};

impl<E: TableEngine, R: Rules> Machine<E, R> {
    /// As [`apply`](Machine::apply). An entry of Raft's own has no response.
    pub fn apply_entry(&mut self, entry: &Entry<Bytes>) -> Result<Option<Response>, ApplyError> {
        if let Payload::Command(command) = &entry.payload {
            return self.apply(entry.id, command).map(Some);
        }
        self.commit(entry.id, Effects::of_rows(self.engine(), [])).map_err(ApplyError::Engine)
    }
}
