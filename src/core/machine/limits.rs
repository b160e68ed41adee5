//! Quotas and rate limits as commands and responses carry them. `quotas` and `rate_limits` store them.

use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv6Addr};

use crate::core::codec::kv::{wire_fields, wire_variants};
use crate::core::codec::{DecodeError, Reader, Wire, Writer};
use crate::core::raft::Bytes;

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
}
