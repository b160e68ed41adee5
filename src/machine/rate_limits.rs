//! The rate limits of clients. The state machine only stores them, and each member [enforces](crate::policy::rates) them.
//!
//! ```text
//! state/rates  bytes: list(limit), in the order of the principals
//! limit        principal  reads:option(8)  writes:option(8)  bytes:option(8)  mode:1
//! principal    0 user:text | 1 certificate:text | 2 address:16, as in IPv6 | 3 default
//! ```

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv6Addr};

use super::command::Refusal;
use super::evaluate::Halt;
use super::quotas::Mode;
use super::tables::{Row, RowChange, Table, Tables};
use crate::codec::kv::{wire_fields, wire_variants};
use crate::codec::{DecodeError, Reader, Wire, Writer, from_bytes, to_bytes};
use crate::kv::EngineError;

/// The row of the `Meta` table. It is absent while there are no limits.
pub(crate) const RATE_LIMITS_ROW: &[u8] = b"state/rates";

/// The clients to which a rate limit applies. The variants are in the order of their precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Principal {
    /// The clients that act as this user.
    User(String),
    /// The clients whose certificate has this common name.
    Certificate(String),
    /// The clients at this address, which is in its [canonical](IpAddr::to_canonical) form.
    Address(IpAddr),
    /// Each other client by itself.
    Default,
}

/// What a principal may use of one member in a second. `None` is no limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct RateLimit {
    /// The clients that share the rates.
    pub principal: Principal,
    /// Requests that only read.
    pub reads: Option<u64>,
    /// Requests that may write.
    pub writes: Option<u64>,
    /// Bytes of requests and of their replies.
    pub bytes: Option<u64>,
    /// Whether the rates are enforced.
    pub mode: Mode,
}

wire_variants! {
    Principal, 1, {
        0 => User { 0: name };
        1 => Certificate { 0: name };
        2 => Address { 0: address };
        3 => Default {};
    }
}

wire_fields! {
    RateLimit<>, 5, { principal, reads, writes, bytes, mode };
}

impl Wire for IpAddr {
    const MIN_BYTES: usize = 16;

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(match self {
            IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
            IpAddr::V6(address) => address.octets(),
        });
    }

    fn decode(reader: &mut Reader<'_>) -> Result<IpAddr, DecodeError> {
        let mut octets = [0; 16];
        for octet in &mut octets {
            *octet = reader.u8()?;
        }
        Ok(Ipv6Addr::from(octets).to_canonical())
    }
}

impl RateLimit {
    /// A limit that allows everything, until the caller sets its rates.
    #[must_use]
    pub fn new(principal: Principal, mode: Mode) -> RateLimit {
        RateLimit { principal, reads: None, writes: None, bytes: None, mode }
    }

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
