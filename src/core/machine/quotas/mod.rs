//! Quotas on the live keys under a prefix. A key counts with the length of its name and of its value.
//!
//! | file | job |
//! |---|---|
//! | this one | the state of a quota, and the commands that set, remove and count it |
//! | `rows` | how the `Meta` table stores quotas |
//! | `charge` | adds the changes of an entry to the quotas, and finds the quota that they exceed |
//!
//! A new quota counts the existing keys in ascending order, in bounded steps that the leader proposes. Meanwhile a
//! change counts only if the count has passed its key. The usage is then a lower bound, so no refusal is ever wrong.
//!
//! # Invariant
//!
//! The usage of a quota equals the sum over its live keys before [`QuotaState::uncounted`].

mod charge;
mod rows;

use alloc::vec::Vec;

pub(super) use self::charge::QuotaIndex;
pub(super) use self::rows::is_counting;
#[cfg(feature = "server")]
pub(crate) use self::rows::is_quota_row;
use super::command::Refusal;
use super::evaluate::Halt;
use super::limits::Quota;
use super::tables::{RowChange, TableEngine, Tables, commit_rows};
use crate::core::kv::{EngineError, KeyRange, after_prefix};
use crate::core::raft::Bytes;

/// What a quota has counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct QuotaUsage {
    /// The number of live keys.
    pub keys: u64,
    /// The total length of their names and values.
    pub bytes: u64,
    /// How many writes of clients have exceeded the quota since it was last changed, in either mode.
    pub exceeded: u64,
}

/// A quota in a store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct QuotaState {
    /// The prefix and its limits.
    pub quota: Quota,
    /// The key at which the count goes on, unless it is complete.
    pub uncounted: Option<Bytes>,
    /// The usage of the counted keys.
    pub usage: QuotaUsage,
}

impl QuotaState {
    /// All quotas of a view, in the order of their prefixes.
    pub fn all(view: &impl Tables) -> Result<Vec<QuotaState>, EngineError> {
        rows::read(view)
    }

    /// A quota that has counted nothing yet.
    fn new(quota: Quota) -> QuotaState {
        QuotaState { uncounted: Some(quota.prefix.clone()), quota, usage: QuotaUsage::default() }
    }

    /// Counts the next keys, if any are left.
    fn count_step(&mut self, view: &impl Tables) -> Result<(), EngineError> {
        let Some(from) = self.uncounted.take() else { return Ok(()) };
        let keys = match after_prefix(&self.quota.prefix) {
            Some(until) => KeyRange::Between(from, until.as_slice().into()),
            None => KeyRange::From(from),
        };
        let sizes = view.sizes();
        let bytes_before = self.usage.bytes;
        for (visited, found) in view.index_range(&keys).enumerate() {
            let (key, row) = found?;
            // The bytes end a step too, because a store that is not converted yet reads each value with its key.
            let visited_bytes = self.usage.bytes - bytes_before;
            if visited == sizes.counted_keys_per_step || visited_bytes >= sizes.counted_bytes_per_step {
                self.uncounted = Some(key.as_slice().into());
                break;
            }
            self.usage.keys += 1;
            self.usage.bytes += (key.len() + row.value_bytes()) as u64;
        }
        Ok(())
    }
}

/// Adds a quota, or replaces the one with the same prefix.
pub(super) fn set(view: &impl Tables, quota: &Quota) -> Result<Vec<RowChange>, Halt> {
    let mut states = rows::read(view)?;
    match states.binary_search_by(|state| state.quota.prefix.cmp(&quota.prefix)) {
        // A tool that applies its configuration regularly must not reset the count of excesses.
        Ok(at) if states[at].quota == *quota => return Ok(Vec::new()),
        Ok(at) => {
            states[at].quota = quota.clone();
            states[at].usage.exceeded = 0;
        }
        Err(_) if states.len() >= view.sizes().rules_max => return Err(Refusal::TooManyRules.into()),
        Err(at) => {
            // One step covers most prefixes, whose quota is then exact from this entry on.
            let mut state = QuotaState::new(quota.clone());
            state.count_step(view)?;
            states.insert(at, state);
        }
    }
    Ok(rows::write(view, &states))
}

pub(super) fn remove(view: &impl Tables, prefix: &Bytes) -> Result<Vec<RowChange>, Halt> {
    let mut states = rows::read(view)?;
    let at = states.iter().position(|state| state.quota.prefix == *prefix).ok_or(Refusal::RuleNotFound)?;
    states.remove(at);
    Ok(rows::write(view, &states))
}

/// Takes a step of the first incomplete count. The state says where, so a late or repeated entry does no harm.
pub(super) fn count(view: &impl Tables) -> Result<Vec<RowChange>, EngineError> {
    let mut states = rows::read(view)?;
    let Some(state) = states.iter_mut().find(|state| state.uncounted.is_some()) else {
        return Ok(Vec::new());
    };
    state.count_step(view)?;
    Ok(rows::write(view, &states))
}

/// Counts all quotas anew and completely, in a store whose keys have changed outside the log.
pub fn recount_quotas(engine: &mut impl TableEngine) -> Result<(), EngineError> {
    let mut states = rows::read(engine)?;
    for state in &mut states {
        *state = QuotaState::new(state.quota.clone());
        while state.uncounted.is_some() {
            state.count_step(engine)?;
        }
    }
    let changes = rows::write(engine, &states);
    commit_rows(engine, changes)
}
