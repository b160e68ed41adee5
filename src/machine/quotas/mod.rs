//! Quotas on the live keys under a prefix. A key counts with the length of its name and of its value.
//!
//! | file | job |
//! |---|---|
//! | this one | the types, and the commands that set, remove and count a quota |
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
use super::tables::{RowChange, TableEngine, Tables, commit_rows};
use crate::codec::kv::{wire_fields, wire_variants};
use crate::codec::{DecodeError, Reader, Wire, Writer};
use crate::kv::{EngineError, KeyRange, after_prefix};
use crate::raft::Bytes;

/// What a quota or a rate limit does with a request that exceeds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Mode {
    /// The request is counted and refused.
    Enforce,
    /// The request is counted, and goes on.
    LogOnly,
}

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Resource {
    /// The number of live keys.
    Keys,
    /// The total length of their names and values.
    Bytes,
}

/// The limits of one prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Quota {
    /// The empty prefix covers all keys.
    pub prefix: Bytes,
    /// The most keys, if that is limited.
    pub keys_max: Option<u64>,
    /// The most bytes, if that is limited.
    pub bytes_max: Option<u64>,
    /// Whether the limits are enforced.
    pub mode: Mode,
}

/// What a quota has counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct QuotaUsage {
    /// See [`Resource::Keys`].
    pub keys: u64,
    /// See [`Resource::Bytes`].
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

/// Why a quota has refused a write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Excess {
    /// The last prefix whose quota refuses the write. Among nested prefixes, that is the innermost one.
    pub prefix: Bytes,
    /// The unit of the numbers below.
    pub resource: Resource,
    /// The quota's limit.
    pub limit: u64,
    /// The counted usage before the write.
    pub used: u64,
    /// What the write would add.
    pub added: u64,
}

wire_variants! {
    Mode, 1, {
        0 => Enforce {};
        1 => LogOnly {};
    }
    Resource, 1, {
        0 => Keys {};
        1 => Bytes {};
    }
}

wire_fields! {
    Quota<>, 7, { prefix, keys_max, bytes_max, mode };
    Excess<>, 29, { prefix, resource, limit, used, added };
}

impl Quota {
    /// A quota with these values.
    #[must_use]
    pub fn new(prefix: Bytes, keys_max: Option<u64>, bytes_max: Option<u64>, mode: Mode) -> Quota {
        Quota { prefix, keys_max, bytes_max, mode }
    }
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
