//! The keys and the history of a store or a backup, by prefix.

use super::tally::{Figures, Tally};
use crate::core::kv::{EngineError, KeyRange};
use crate::core::machine::{Item, QuotaState, Table, Tables, key_of_past, old_versions};
use crate::server::proto::dkv::{Grouping, QuotaReport, SpaceResponse, SpaceRow};

impl Figures for SpaceRow {
    fn add(&mut self, other: &SpaceRow) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.versions += other.versions;
        self.history_bytes += other.history_bytes;
    }

    fn measures(&self) -> [u64; 3] {
        [self.keys, self.bytes, self.history_bytes]
    }
}

pub(crate) struct Space {
    grouping: Grouping,
    tally: Tally<SpaceRow>,
    quotas: Vec<QuotaReport>,
}

impl Space {
    pub(crate) fn new(grouping: Grouping) -> Space {
        Space { grouping, tally: Tally::default(), quotas: Vec::new() }
    }

    /// Adds a store. It reads no value that is stored apart from its key.
    pub(crate) fn add_store(&mut self, view: &impl Tables) -> Result<(), EngineError> {
        let base = self.grouping.base.clone();
        let keys = KeyRange::prefix(&base);
        for found in view.index_range(&keys) {
            let (key, row) = found?;
            self.add(&key, row.value_bytes(), false);
        }
        for found in old_versions(view, &base)? {
            let (key, row) = found?;
            self.add(&key, row.value_bytes(), true);
        }
        self.add_quotas(view)
    }

    /// Adds the quotas that cover any key with the base. `add_store` does this itself.
    pub(crate) fn add_quotas(&mut self, view: &impl Tables) -> Result<(), EngineError> {
        let base = &self.grouping.base;
        let overlaps = |state: &QuotaState| {
            state.quota.prefix.starts_with(base) || base.starts_with(&state.quota.prefix)
        };
        self.quotas.extend(QuotaState::all(view)?.into_iter().filter(overlaps).map(QuotaReport::from));
        Ok(())
    }

    /// Adds a part of a backup.
    pub(crate) fn add_item(&mut self, item: &Item) {
        match item {
            Item::Key(kv) => self.add(&kv.key, kv.record.value.len(), false),
            Item::Row(Table::Past, key, row) => self.add(&key_of_past(key), row.bytes.len(), true),
            Item::Head(_) | Item::Row(..) => {}
        }
    }

    /// Adds the result of another member.
    pub(crate) fn add_response(&mut self, response: &SpaceResponse) {
        response.total.iter().for_each(|total| self.tally.total.add(total));
        response.prefixes.iter().for_each(|row| self.tally.add_row(&row.prefix, row));
        self.tally.is_approximate |= response.is_approximate;
        self.quotas.extend_from_slice(&response.quotas);
    }

    fn add(&mut self, key: &[u8], value_bytes: usize, is_old: bool) {
        let bytes = (key.len() + value_bytes) as u64;
        let none = SpaceRow::default();
        let row = if is_old {
            SpaceRow { versions: 1, history_bytes: bytes, ..none }
        } else {
            SpaceRow { keys: 1, bytes, ..none }
        };
        if key.starts_with(&self.grouping.base) {
            self.tally.add(self.grouping.prefixes(key), &row);
        }
    }

    pub(crate) fn finish(mut self) -> SpaceResponse {
        let rows = self.tally.take_largest(usize::MAX).into_iter();
        SpaceResponse {
            prefixes: rows.map(|(prefix, row)| SpaceRow { prefix: prefix.into(), ..row }).collect(),
            total: Some(self.tally.total),
            is_approximate: self.tally.is_approximate,
            quotas: self.quotas,
            ..SpaceResponse::default()
        }
    }
}
