//! The version of etcd that a member reports. It changes nothing in what the member serves.

use core::fmt;
use core::str::FromStr;

/// A version of etcd 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EtcdVersion {
    minor: u16,
    patch: u16,
}

impl Default for EtcdVersion {
    /// The version whose API dkv follows.
    fn default() -> EtcdVersion {
        EtcdVersion { minor: 7, patch: 1 }
    }
}

impl EtcdVersion {
    pub(crate) const fn new(minor: u16, patch: u16) -> EtcdVersion {
        EtcdVersion { minor, patch }
    }

    /// The version of the cluster and of its storage, such as 3.7.0.
    pub(crate) fn without_patch(self) -> EtcdVersion {
        EtcdVersion { patch: 0, ..self }
    }

    /// The first two numbers, such as `3.7`.
    pub(crate) fn major_minor(self) -> String {
        format!("3.{}", self.minor)
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}

impl FromStr for EtcdVersion {
    type Err = &'static str;

    /// Also takes the `v` with which etcd's tags begin.
    fn from_str(text: &str) -> Result<EtcdVersion, &'static str> {
        let parse = |text: &str| {
            let (minor, patch) = text.strip_prefix("3.")?.split_once('.')?;
            Some(EtcdVersion { minor: minor.parse().ok()?, patch: patch.parse().ok()? })
        };
        parse(text.strip_prefix('v').unwrap_or(text)).ok_or("expected 3.MINOR.PATCH, such as 3.5.30")
    }
}
