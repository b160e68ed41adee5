//! The version that a client names in its metadata. It has few values, so that no client can grow the metrics.

use std::fmt;

use http::HeaderMap;

use crate::server::api::headers::CLIENT_API_VERSION;

/// The second number of a version from 3.0 to 3.9, or one of the constants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientVersion(usize);

impl ClientVersion {
    const OTHER: ClientVersion = ClientVersion(10);
    pub(crate) const UNKNOWN: ClientVersion = ClientVersion(11);
    pub(super) const COUNT: usize = 12;

    pub(super) fn of(headers: &HeaderMap) -> ClientVersion {
        match headers.get(&CLIENT_API_VERSION).map(|value| value.as_bytes()) {
            Some([b'3', b'.', minor @ b'0'..=b'9']) => ClientVersion(usize::from(minor - b'0')),
            Some(_) => ClientVersion::OTHER,
            None => ClientVersion::UNKNOWN,
        }
    }

    pub(crate) fn all() -> impl Iterator<Item = ClientVersion> {
        (0..ClientVersion::COUNT).map(ClientVersion)
    }

    pub(super) fn index(self) -> usize {
        self.0
    }
}

impl fmt::Display for ClientVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            ClientVersion::OTHER => f.write_str("other"),
            ClientVersion::UNKNOWN => f.write_str("unknown"),
            ClientVersion(minor) => write!(f, "3.{minor}"),
        }
    }
}
