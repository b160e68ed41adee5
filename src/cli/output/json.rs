//! The JSON output of commands and tools.

use serde::Serialize;

use super::escape;
use crate::core::raft::EntryId;

/// Encodes `value` as one line, with the keys of each object in alphabetical order.
pub(crate) fn line(value: &impl Serialize) -> String {
    text(value) + "\n"
}

/// As [`line()`], without the line feed.
pub(super) fn text(value: &impl Serialize) -> String {
    escape::line(serde_json::to_value(value).expect("output types have only string keys"))
}

/// As [`text`], for a type that declares its fields in alphabetical order. Use it for the store's values: to sort the
/// keys takes 32 bytes of memory for each byte of a binary value.
pub(crate) fn ordered(value: &impl Serialize) -> String {
    let encoded = escape::line(serde_json::to_string(value).expect("output types have only string keys"));
    debug_assert!(encoded.len() > 1000 || encoded == text(value), "the fields are not in order: {encoded}");
    encoded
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
