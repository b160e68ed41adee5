//! The JSON output of commands and tools.

use serde::Serialize;

use super::escape;
use crate::core::raft::EntryId;

/// Encodes `value` as one line, with the keys of each object in alphabetical order.
pub(crate) fn line(value: &impl Serialize) -> String {
    escape::line(serde_json::to_value(value).expect("output types have only string keys")) + "\n"
}

/// The position of a log entry.
#[derive(Serialize)]
pub(crate) struct EntryJson {
    index: u64,
    term: u64,
}

impl From<EntryId> for EntryJson {
    fn from(entry: EntryId) -> EntryJson {
        EntryJson { index: entry.index.0, term: entry.term.0 }
    }
}
