//! The rows of the `Meta` table that hold the quotas.
//!
//! ```text
//! state/quotas          word 0: whether a count is incomplete
//!                       bytes: list(quota  uncounted:option(bytes)), in the order of the prefixes
//! state/quotas/ page:2  bytes: (keys:8 bytes:8 exceeded:8)…, for the quotas of that page in the same order
//! quota                 prefix:bytes  keys:option(8)  bytes:option(8)  mode:1
//! ```
//!
//! A write replaces one page for each quota that it changes. A row for each quota would instead slow down every lookup
//! in the `Meta` table, of which each request makes several.

use alloc::format;
use alloc::vec::Vec;
use core::fmt::Display;

use super::{QuotaState, QuotaUsage};
use crate::core::codec::kv::wire_fields;
use crate::core::codec::{DecodeError, Reader, Wire, from_bytes, to_bytes};
use crate::core::kv::{EngineError, Key};
use crate::core::machine::limits::Quota;
use crate::core::machine::tables::{Row, RowChange, Table, Tables};
use crate::core::raft::Bytes;

pub(super) const LIST: &[u8] = b"state/quotas";

/// The encoded size of a [`QuotaUsage`].
const USAGE_BYTES: usize = 24;

/// The part of a [`QuotaState`] that writes do not change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Listed {
    pub(super) quota: Quota,
    pub(super) uncounted: Option<Bytes>,
}

wire_fields! {
    Listed<>, 8, { quota, uncounted };
    QuotaUsage<>, USAGE_BYTES, { keys, bytes, exceeded };
}

/// Whether a row of the `Meta` table belongs to the quotas.
#[cfg(feature = "server")]
pub(crate) fn is_quota_row(key: &[u8]) -> bool {
    key.starts_with(LIST)
}

/// Whether any quota has keys left to count.
pub(in crate::core::machine) fn is_counting(view: &impl Tables) -> Result<bool, EngineError> {
    Ok(view.row(Table::Meta, LIST)?.is_some_and(|row| row.words[0] == 1))
}

fn malformed(reason: impl Display) -> EngineError {
    EngineError { reason: format!("the stored quotas are malformed: {reason}") }
}

pub(super) fn decode_list(bytes: &[u8]) -> Result<Vec<Listed>, EngineError> {
    from_bytes(bytes).map_err(malformed)
}

fn page_key(number: usize) -> Key {
    let number = u16::try_from(number).expect("the number of quotas is limited");
    let mut key = *b"state/quotas/..";
    key[LIST.len() + 1..].copy_from_slice(&number.to_be_bytes());
    key[..].into()
}

/// The usage of some consecutive quotas. A *position* is that of a quota in the whole list.
pub(super) struct Page {
    key: Key,
    first_position: usize,
    bytes: Vec<u8>,
}

impl Page {
    /// Reads the page of the quota at `position`.
    pub(super) fn read(view: &impl Tables, position: usize) -> Result<Page, EngineError> {
        let per_page = view.sizes().quotas_per_page;
        let number = position / per_page;
        let key = page_key(number);
        let row = view.row(Table::Meta, &key)?.ok_or_else(|| malformed("a page is missing"))?;
        Ok(Page { key, first_position: number * per_page, bytes: row.bytes.to_vec() })
    }

    fn offset(&self, position: usize) -> usize {
        (position - self.first_position) * USAGE_BYTES
    }

    pub(super) fn get(&self, position: usize) -> Result<QuotaUsage, EngineError> {
        let rest = self.bytes.get(self.offset(position)..).unwrap_or_default();
        QuotaUsage::decode(&mut Reader::new(rest)).map_err(malformed)
    }

    /// Replaces a usage that [`get`](Page::get) has returned.
    pub(super) fn set(&mut self, position: usize, usage: QuotaUsage) {
        let offset = self.offset(position);
        let words = [usage.keys, usage.bytes, usage.exceeded].map(u64::to_le_bytes);
        self.bytes[offset..][..USAGE_BYTES].copy_from_slice(words.as_flattened());
    }

    pub(super) fn into_change(self) -> RowChange {
        RowChange::new(Table::Meta, self.key, Some(Row { words: [0; 4], bytes: self.bytes.into() }))
    }
}

pub(super) fn read(view: &impl Tables) -> Result<Vec<QuotaState>, EngineError> {
    let Some(row) = view.row(Table::Meta, LIST)? else { return Ok(Vec::new()) };
    let mut states = Vec::new();
    for (position, Listed { quota, uncounted }) in decode_list(&row.bytes)?.into_iter().enumerate() {
        let usage = Page::read(view, position)?.get(position)?;
        states.push(QuotaState { quota, uncounted, usage });
    }
    Ok(states)
}

/// The changes that replace all quotas of `view`, which has at most one quota more. Without quotas, no row is left.
pub(super) fn write(view: &impl Tables, states: &[QuotaState]) -> Vec<RowChange> {
    let mut changes = Vec::new();
    for (number, page) in states.chunks(view.sizes().quotas_per_page).enumerate() {
        let bytes = Vec::from_iter(page.iter().flat_map(|state| to_bytes(&state.usage)));
        changes.push(RowChange::new(
            Table::Meta,
            page_key(number),
            Some(Row { words: [0; 4], bytes: bytes.into() }),
        ));
    }
    // A removal may have emptied the last page.
    changes.push(RowChange::new(Table::Meta, page_key(changes.len()), None));

    let listed =
        |state: &QuotaState| Listed { quota: state.quota.clone(), uncounted: state.uncounted.clone() };
    let list = Vec::from_iter(states.iter().map(listed));
    let is_counting = states.iter().any(|state| state.uncounted.is_some());
    let row = Row { words: [is_counting.into(), 0, 0, 0], bytes: to_bytes(&list).into() };
    changes.push(RowChange::new(Table::Meta, LIST.into(), (!list.is_empty()).then_some(row)));
    changes
}
