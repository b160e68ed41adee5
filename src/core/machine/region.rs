//! The name of a region: a set of machines that may fail, or be cut off, together.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use crate::core::codec::{DecodeError, Reader, Wire, Writer};

const LENGTH_MAX: usize = 32;

/// The name of a region: 1 to 32 characters from `a-z`, `0-9` and `-`. The name `none` is reserved.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Region(Arc<str>);

/// A text is not the name of a [`Region`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidRegion;

impl Region {
    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Region {
    type Err = InvalidRegion;

    fn from_str(name: &str) -> Result<Region, InvalidRegion> {
        let is_valid = (1..=LENGTH_MAX).contains(&name.len())
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
            && name != "none";
        is_valid.then(|| Region(name.into())).ok_or(InvalidRegion)
    }
}

impl fmt::Display for Region {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl Wire for Region {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_bytes(self.0.as_bytes());
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Region, DecodeError> {
        let region = str::from_utf8(reader.bytes()?).ok().and_then(|name| name.parse().ok());
        region.ok_or_else(|| reader.error("invalid region name"))
    }
}

impl fmt::Display for InvalidRegion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a region's name has 1 to {LENGTH_MAX} characters from a-z, 0-9 and '-', and is not \"none\""
        )
    }
}

impl core::error::Error for InvalidRegion {}
