//! The rate limits of clients. The state machine only stores them, and each member [enforces](crate::core::requests::rates) them.
//!
//! ```text
//! state/rates  bytes: list(limit), in the order of the principals
//! limit        principal  reads:option(8)  writes:option(8)  bytes:option(8)  mode:1
//! principal    0 user:text | 1 certificate:text | 2 address:16, as in IPv6 | 3 default
//! ```

use alloc::format;
use alloc::vec::Vec;

use super::command::Refusal;
use super::evaluate::Halt;
use super::limits::{Principal, RateLimit};
use super::tables::{Row, RowChange, Table, Tables};
use crate::core::codec::{from_bytes, to_bytes};
use crate::core::kv::EngineError;

/// The row of the `Meta` table. It is absent while there are no limits.
pub(crate) const RATE_LIMITS_ROW: &[u8] = b"state/rates";

impl RateLimit {
    /// All limits of a view, in the order of their principals.
    pub fn all(view: &impl Tables) -> Result<Vec<RateLimit>, EngineError> {
        let Some(row) = view.row(Table::Meta, RATE_LIMITS_ROW)? else { return Ok(Vec::new()) };
        let malformed =
            |error| EngineError { reason: format!("the stored rate limits are malformed: {error}") };
        from_bytes(&row.bytes).map_err(malformed)
    }
}

/// Adds a limit, or replaces that of the same principal.
pub(super) fn set(view: &impl Tables, limit: &RateLimit) -> Result<RowChange, Halt> {
    let mut limits = RateLimit::all(view)?;
    match limits.binary_search_by(|other| other.principal.cmp(&limit.principal)) {
        Ok(at) => limits[at] = limit.clone(),
        Err(_) if limits.len() >= view.sizes().rules_max => return Err(Refusal::TooManyRules.into()),
        Err(at) => limits.insert(at, limit.clone()),
    }
    Ok(to_change(limits))
}

pub(super) fn remove(view: &impl Tables, principal: &Principal) -> Result<RowChange, Halt> {
    let mut limits = RateLimit::all(view)?;
    let at = limits.iter().position(|limit| limit.principal == *principal).ok_or(Refusal::RuleNotFound)?;
    limits.remove(at);
    Ok(to_change(limits))
}

fn to_change(limits: Vec<RateLimit>) -> RowChange {
    let row = (!limits.is_empty()).then(|| Row { bytes: to_bytes(&limits).into(), ..Row::default() });
    RowChange::new(Table::Meta, RATE_LIMITS_ROW.into(), row)
}
