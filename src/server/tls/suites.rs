//! The TLS versions and cipher suites that a member offers, under the names that etcd uses.

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::{ALL_VERSIONS, CipherSuite, SupportedCipherSuite, SupportedProtocolVersion};

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Version {
    Tls12,
    Tls13,
}

/// Why versions and cipher suites cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SuitesError {
    #[error("--tls-min-version is above --tls-max-version")]
    NoVersion,
    #[error("--cipher-suites: {0:?} is unknown. Choose from {all}", all = supported())]
    Unknown(String),
    #[error(
        "--cipher-suites has no supported suite for the allowed TLS versions. Omit it, or choose from {}",
        supported()
    )]
    NoSuite,
}

/// The enabled cipher suites. A version of TLS is enabled if one of its suites is.
#[derive(Clone, Debug)]
pub(crate) struct Suites(Vec<SupportedCipherSuite>);

#[expect(deprecated, reason = "the replacement needs build tools beyond a compiler")]
pub(crate) fn provider() -> CryptoProvider {
    ring::default_provider()
}

fn name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

fn version(suite: &SupportedCipherSuite) -> Version {
    if suite.tls13().is_some() { Version::Tls13 } else { Version::Tls12 }
}

fn supported() -> String {
    Suites::default().0.iter().map(name).collect::<Vec<_>>().join(", ")
}

/// Whether this names a suite without forward secrecy or without AEAD. etcd has those, and rustls does not.
pub(crate) fn is_weak(name: &str) -> bool {
    name.starts_with("TLS_") && ["TLS_RSA_", "_CBC_", "_RC4_"].iter().any(|part| name.contains(part))
}

/// The supported suite with this name.
fn find(wanted: &str) -> Result<SupportedCipherSuite, SuitesError> {
    // Go also knows the ChaCha20 suites without their hash.
    let suffix = if wanted.ends_with("_POLY1305") { "_SHA256" } else { "" };
    let full_name = format!("{wanted}{suffix}");
    let found = provider().cipher_suites.into_iter().find(|suite| name(suite) == full_name);
    found.ok_or_else(|| SuitesError::Unknown(wanted.to_owned()))
}

impl Default for Suites {
    fn default() -> Suites {
        Suites(provider().cipher_suites)
    }
}

impl Suites {
    /// The named suites of the versions from `min` to `max`. As in etcd, a list of TLS 1.2 suites leaves TLS 1.3 alone.
    pub(crate) fn select(min: Version, max: Version, names: &[String]) -> Result<Suites, SuitesError> {
        if min > max {
            return Err(SuitesError::NoVersion);
        }
        let Suites(mut enabled) = Suites::default();
        enabled.retain(|suite| (min..=max).contains(&version(suite)));
        if names.is_empty() {
            return Ok(Suites(enabled));
        }

        let mut named = Vec::new();
        for wanted in names.iter().filter(|name| !is_weak(name)) {
            named.push(find(wanted)?);
        }
        if !named.iter().any(|suite| enabled.contains(suite)) {
            return Err(SuitesError::NoSuite);
        }
        let keeps_tls13 = named.iter().all(|suite| version(suite) == Version::Tls12);
        enabled.retain(|suite| named.contains(suite) || (keeps_tls13 && version(suite) == Version::Tls13));
        Ok(Suites(enabled))
    }

    /// QUIC protects its first packets with one fixed suite of TLS 1.3 (RFC 9001 §5.2).
    pub(crate) fn allow_quic(&self) -> bool {
        self.0.iter().any(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256)
    }

    pub(crate) fn is_restricted(&self) -> bool {
        self.0 != Suites::default().0
    }

    /// The versions of TLS that have an enabled suite.
    pub(super) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let mut versions = ALL_VERSIONS.to_vec();
        versions.retain(|version| self.0.iter().any(|suite| suite.version() == *version));
        versions
    }

    pub(super) fn provider(&self) -> CryptoProvider {
        CryptoProvider { cipher_suites: self.0.clone(), ..provider() }
    }
}
