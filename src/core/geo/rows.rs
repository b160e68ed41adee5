//! The two tables of replicated keys. Each key or tombstone has one row in each.
//!
//! | table | key | words | bytes |
//! |---|---|---|---|
//! | `Stamps` | the key | time, origin, sequence, is deleted | the unsettled stamps, if any |
//! | `Feed` | first origin, sequence | sequence, sender, is deleted | the key |
//!
//! Terms:
//!
//! * A *stamp* identifies and orders the writes of one key. Its *origin* names the writer.
//! * A *frontier* is a version vector: the latest write of each writer that a cluster has seen.
//! * The *feed* lists a cluster's changed keys in order, for linked clusters to pull.
//! * A key's *unsettled* stamps are those of replaced values that the frontier did not cover.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;

use super::message::Change;
use super::rules::Rules;
use super::stamp::{Frontier, Stamp, Version};
use super::state::Space;
use crate::core::codec::{from_bytes, to_bytes};
use crate::core::kv::{EngineError, Key, after_prefix};
use crate::core::machine::{Row, RowChange, Table, Tables};
use crate::core::raft::Bytes;

/// The sender of a change that no other cluster is known to have.
pub(super) const NO_SENDER: u64 = 0;

/// A row of the `Stamps` table.
#[derive(Clone, Debug)]
pub(super) struct Stamped {
    pub(super) stamp: Stamp,
    pub(super) sequence: u64,
    pub(super) is_deleted: bool,
    /// Earlier values of the key that the frontier did not cover. They came in batches that were not complete. Only
    /// this row shows that they were replaced.
    pub(super) unsettled: Frontier,
}

impl Stamped {
    fn of_row(Row { words: [time, origin, sequence, is_deleted], bytes }: Row) -> Stamped {
        let unsettled = from_bytes(&bytes).unwrap_or_default();
        Stamped { stamp: Stamp { time, origin }, sequence, is_deleted: is_deleted != 0, unsettled }
    }

    pub(super) fn get(view: &impl Tables, key: &[u8]) -> Result<Option<Stamped>, EngineError> {
        Ok(view.row(Table::Stamps, key)?.map(Stamped::of_row))
    }

    /// The version of the key that this row belongs to, with its value from the store.
    pub(super) fn version(&self, view: &impl Tables, key: &[u8]) -> Result<Version, EngineError> {
        let found = if self.is_deleted { None } else { view.get(key)? };
        Ok(Version { stamp: self.stamp, value: found.map(|found| found.record.value) })
    }
}

/// The stamps of a prefix in key order, from the key `from` on.
pub(super) fn stamps(
    view: &impl Tables,
    prefix: Key,
    from: Key,
) -> impl Iterator<Item = Result<(Key, Stamped), EngineError>> {
    view.rows_before(Table::Stamps, from.max(prefix.clone()), after_prefix(&prefix))
        .map(|found| found.map(|(key, row)| (key, Stamped::of_row(row))))
}

/// The values and tombstones of a replicated prefix in key order, from the key `from` on.
pub fn versions(
    view: &impl Tables,
    prefix: Key,
    from: Key,
) -> impl Iterator<Item = Result<Change, EngineError>> {
    stamps(view, prefix, from).map(move |found| {
        let (key, stamped) = found?;
        Ok(Change { version: stamped.version(view, &key)?, key })
    })
}

/// A row of the `Feed` table.
pub(super) struct Listed {
    pub(super) key: Key,
    pub(super) sequence: u64,
    /// The origin of the cluster that sent this version, and so does not need it.
    pub(super) sender: u64,
    pub(super) is_deleted: bool,
}

/// The key of a row of the `Feed` table. It is big-endian, so that the rows of a feed are in the order of their places.
fn feed_key(feed: u64, sequence: u64) -> Key {
    (u128::from(feed) << 64 | u128::from(sequence)).to_be_bytes()[..].into()
}

/// The changes of a feed after the sequence number `after`.
pub(super) fn feed(
    view: &impl Tables,
    feed: u64,
    after: u64,
) -> impl Iterator<Item = Result<Listed, EngineError>> {
    view.rows_before(Table::Feed, feed_key(feed, after.saturating_add(1)), after_prefix(&feed.to_be_bytes()))
        .map(|found| {
            let (_, Row { words: [sequence, sender, is_deleted, _], bytes }) = found?;
            Ok(Listed { key: (&bytes).into(), sequence, sender, is_deleted: is_deleted != 0 })
        })
}

/// A new version of a key, without its value.
pub(super) struct Update {
    pub(super) key: Key,
    pub(super) stamp: Stamp,
    pub(super) is_deleted: bool,
    pub(super) sender: u64,
}

impl Space {
    /// Replaces the key's row `old`, and moves the key to the end of the feed.
    pub(super) fn record(&mut self, update: Update, old: Option<Stamped>, rows: &mut Vec<RowChange>) {
        let Update { key, stamp, is_deleted, sender } = update;

        // A replaced value that the frontier does not cover could arrive again, and would look new. The row remembers
        // such values, so that a tombstone is not collected too early.
        let mut unsettled = Frontier::default();
        if let Some(old) = old {
            self.unlist(&old, rows);
            unsettled = old.unsettled;
            if !old.is_deleted {
                unsettled.advance(old.stamp);
            }
            unsettled.stamps.retain(|stamp| !self.frontier.covers(*stamp));
        }

        // The feed has no tombstone so far, so a collection need not search it.
        if self.tombstones == 0 {
            self.swept = self.sequence;
        }
        self.sequence += 1;
        self.tombstones += u64::from(is_deleted);

        let listed =
            Row { words: [self.sequence, sender, is_deleted.into(), 0], bytes: key.as_slice().into() };
        let feed_key = feed_key(self.first_origin, self.sequence);
        rows.push(RowChange::new(Table::Feed, feed_key, Some(listed)));
        let bytes = if unsettled.stamps.is_empty() { Bytes::default() } else { to_bytes(&unsettled).into() };
        let stamped = Row { words: [stamp.time, stamp.origin, self.sequence, is_deleted.into()], bytes };
        rows.push(RowChange::new(Table::Stamps, key, Some(stamped)));
    }

    /// Whether the frontier covers every value that a tombstone has replaced.
    pub(super) fn is_settled<R: Rules>(&self, tombstone: &Stamped) -> bool {
        self.frontier.covers_all(&tombstone.unsettled) || !R::keeps_unsettled_tombstones()
    }

    /// Removes both rows of a key.
    pub(super) fn erase(&mut self, key: Key, old: &Stamped, rows: &mut Vec<RowChange>) {
        self.unlist(old, rows);
        rows.push(RowChange::new(Table::Stamps, key, None));
    }

    /// Removes a key's row from the feed, which lists each key only at its latest change.
    fn unlist(&mut self, old: &Stamped, rows: &mut Vec<RowChange>) {
        self.tombstones -= u64::from(old.is_deleted);
        rows.push(RowChange::new(Table::Feed, feed_key(self.first_origin, old.sequence), None));
    }
}
