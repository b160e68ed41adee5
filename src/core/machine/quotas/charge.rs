//! Adds the changes of an entry to the quotas. Every entry that changes a key comes this way, whichever part of the
//! state machine has evaluated it.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::{iter, ptr};

use super::QuotaUsage;
use super::rows::{self, Listed, Page};
use crate::core::kv::{EngineError, Key};
use crate::core::machine::effects::Effects;
use crate::core::machine::limits::{Excess, Mode, Quota, Resource};
use crate::core::machine::rules::Rules;
use crate::core::machine::tables::{RowChange, Table, Tables};
use crate::core::raft::Bytes;

/// The decoded list of quotas, which finds the quotas of a key.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::core::machine) struct QuotaIndex {
    /// The bytes of the row from which the list was decoded.
    source: Bytes,
    list: Vec<Listed>,
    /// One node for each quota of the list.
    tree: Vec<Node>,
}

/// What a search reads of a quota. It is small, because a search spends most of its time on cache misses.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Node {
    prefix: Key,
    /// The position of the innermost quota that encloses this one.
    parent: Option<usize>,
}

/// A change of usage.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Growth {
    keys: i64,
    bytes: i64,
}

impl Growth {
    /// Of a key whose value changes its length. `None` means that the key does not exist.
    fn of_key(key: &[u8], old: Option<usize>, new: Option<usize>) -> Growth {
        let size = |value_bytes: Option<usize>| value_bytes.map_or(0, |bytes| (key.len() + bytes) as i64);
        Growth { keys: i64::from(new.is_some()) - i64::from(old.is_some()), bytes: size(new) - size(old) }
    }

    fn add(&mut self, other: Growth) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

/// What one entry does to one quota.
#[derive(Default)]
struct Charge {
    /// The quota's position in the list.
    position: usize,
    /// The net growth of all keys under the prefix, and of those that the count has passed.
    whole: Growth,
    counted: Growth,
}

impl QuotaIndex {
    /// Makes `cached` the index of `view`, or `None` if the view has no quotas.
    pub(in crate::core::machine) fn refresh(
        cached: &mut Option<Arc<QuotaIndex>>,
        view: &impl Tables,
    ) -> Result<(), EngineError> {
        match (view.row(Table::Meta, rows::LIST)?, &*cached) {
            (None, _) => *cached = None,
            // The index keeps its source alive, so no other bytes can have that address.
            (Some(row), Some(index)) if ptr::eq(row.bytes.as_slice(), index.source.as_slice()) => {}
            (Some(row), _) => *cached = Some(Arc::new(QuotaIndex::decode(row.bytes)?)),
        }
        Ok(())
    }

    fn decode(source: Bytes) -> Result<QuotaIndex, EngineError> {
        let mut index = QuotaIndex { list: Vec::new(), tree: Vec::new(), source };
        for listed in rows::decode_list(&index.source)? {
            let prefix = Key::from(&listed.quota.prefix);
            // The list is sorted, so the index already has every quota that encloses this one.
            let parent = index.positions_of(&prefix).next();
            index.tree.push(Node { prefix, parent });
            index.list.push(listed);
        }
        Ok(index)
    }

    /// The positions of the quotas of a key, from the innermost one on.
    fn positions_of(&self, key: &Key) -> impl Iterator<Item = usize> {
        // Each prefix of the key is also a prefix of the last quota that does not follow the key.
        let last = self.tree.partition_point(|node| node.prefix <= *key).checked_sub(1);
        iter::successors(last, |position| self.tree[*position].parent)
            .skip_while(|position| !key.starts_with(&self.tree[*position].prefix))
    }

    /// Adds the new usage to the effects of an entry. If a quota refuses the entry, its effects are replaced by those
    /// that count the refusal.
    pub(in crate::core::machine) fn charge<R: Rules>(
        &self,
        view: &impl Tables,
        effects: &mut Effects,
    ) -> Result<Option<Excess>, EngineError> {
        let charges = self.charges::<R>(view, effects)?;
        let is_limited = R::quota_limits(effects.is_of_client);
        let mut refusal = None;
        update_pages(view, &charges, &mut effects.rows, |charge, usage| {
            let quota = &self.list[charge.position].quota;
            if is_limited && let Some(excess) = excess_of::<R>(quota, usage, charge.whole) {
                usage.exceeded += 1;
                if quota.mode == Mode::Enforce {
                    refusal = Some(excess);
                }
            }
            usage.keys = usage.keys.saturating_add_signed(charge.counted.keys);
            usage.bytes = usage.bytes.saturating_add_signed(charge.counted.bytes);
        })?;

        if refusal.is_some() {
            *effects = Effects::of_rows(view, []);
            update_pages(view, &charges, &mut effects.rows, |charge, usage| {
                let excess = excess_of::<R>(&self.list[charge.position].quota, usage, charge.whole);
                usage.exceeded += u64::from(excess.is_some());
            })?;
        }
        Ok(refusal)
    }

    /// What the entry does to each quota that it changes, in the order of the list.
    fn charges<R: Rules>(&self, view: &impl Tables, effects: &Effects) -> Result<Vec<Charge>, EngineError> {
        let mut charges: Vec<Charge> = Vec::new();
        for (key, record) in effects.keys() {
            let mut positions = self.positions_of(key).peekable();
            // Only a key under a quota costs a look at its old value.
            if positions.peek().is_none() {
                continue;
            }
            let old = effects.replaced_value_bytes(view, key)?;
            let growth = Growth::of_key(key, old, record.map(|record| record.value.len()));
            if growth == Growth::default() {
                continue;
            }
            for position in positions {
                let at =
                    charges.binary_search_by_key(&position, |charge| charge.position).unwrap_or_else(|at| {
                        charges.insert(at, Charge { position, ..Charge::default() });
                        at
                    });
                charges[at].whole.add(growth);
                if self.list[position].uncounted.as_ref().is_none_or(|next| R::quota_has_counted(key, next)) {
                    charges[at].counted.add(growth);
                }
            }
        }
        Ok(charges)
    }
}

/// The first limit of a quota that a growth exceeds.
fn excess_of<R: Rules>(quota: &Quota, usage: &QuotaUsage, growth: Growth) -> Option<Excess> {
    let check = |resource: Resource, limit: Option<u64>, used: u64, added: i64| {
        let limit = limit.filter(|limit| R::exceeds_quota(*limit, used, added))?;
        Some(Excess { prefix: quota.prefix.clone(), resource, limit, used, added: added.unsigned_abs() })
    };
    check(Resource::Keys, quota.keys_max, usage.keys, growth.keys)
        .or_else(|| check(Resource::Bytes, quota.bytes_max, usage.bytes, growth.bytes))
}

/// Lets `update` change the usage of each charged quota, and appends each changed page once.
fn update_pages(
    view: &impl Tables,
    charges: &[Charge],
    rows: &mut Vec<RowChange>,
    mut update: impl FnMut(&Charge, &mut QuotaUsage),
) -> Result<(), EngineError> {
    let per_page = view.sizes().quotas_per_page;
    for of_page in charges.chunk_by(|one, next| one.position / per_page == next.position / per_page) {
        let mut page = Page::read(view, of_page[0].position)?;
        for charge in of_page {
            let mut usage = page.get(charge.position)?;
            update(charge, &mut usage);
            page.set(charge.position, usage);
        }
        rows.push(page.into_change());
    }
    Ok(())
}
