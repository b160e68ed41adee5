//! The errors of loading certificates and of TLS handshakes.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use tokio_rustls::rustls::{self, AlertDescription, CertificateError, InconsistentKeys, InvalidMessage};

use super::x509::{Flaw, Refusal};

/// Why [`Credentials`](super::Credentials) could not be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CredentialsError {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file holds no certificate, or a malformed one.
    #[error("{} contains no valid PEM certificate", .0.display())]
    NoCertificate(PathBuf),
    /// The file holds no private key.
    #[error("{} contains no PEM private key", .0.display())]
    NoKey(PathBuf),
    /// The certificates in a file cannot be used as certificate authorities.
    #[error("{}: {source}", path.display())]
    InvalidAuthority {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The key does not match the certificate, or one of them is not supported.
    #[error("cannot use certificate {} with key {}: {}", certificate.display(), key.display(), key_problem(.source))]
    InvalidKeyPair {
        /// The certificate file.
        certificate: PathBuf,
        /// The key file.
        key: PathBuf,
        /// The cause.
        source: rustls::Error,
    },
    /// The thread that reloads the files cannot be started.
    #[error("cannot start the thread that reloads certificates: {0}")]
    Thread(#[source] io::Error),
    /// The file holds no revocation list, or a malformed one.
    #[error("{} contains no valid certificate revocation list in PEM or DER", .0.display())]
    NoRevocationList(PathBuf),
}

fn key_problem(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            "the key belongs to another certificate".to_owned()
        }
        rustls::Error::InvalidCertificate(_) => "the certificate is malformed".to_owned(),
        _ => format!("{error}. Use an RSA key of 2048 to 4096 bits, or a P-256, P-384, P-521 or Ed25519 key"),
    }
}

/// The text of a failed handshake, without the remedy.
pub(super) fn describe(error: &rustls::Error) -> String {
    match Refusal::behind(error) {
        Some(refusal) => format!("invalid peer certificate: {refusal}"),
        None => error.to_string(),
    }
}

/// A sentence to append to the error of a failed handshake.
fn advice(error: &rustls::Error) -> String {
    let remedy = match Refusal::behind(error) {
        Some(refusal) => Some(refusal.remedy()),
        None => distrust(error),
    };
    remedy.map_or_else(String::new, |remedy| format!(". {remedy}"))
}

/// The cause if one end does not trust the other's certificate. Two CAs with the same name show as a bad signature.
fn distrust(error: &rustls::Error) -> Option<&'static str> {
    match error {
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => Some(
            "The remote certificate is from another CA than this end trusts: use the CA file of that cluster, and a \
             certificate from that CA. If an intermediate CA has signed it, the remote end must send that CA too",
        ),
        rustls::Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => Some(
            "The local certificate is from another CA than the remote end trusts: issue it from the CA of that cluster",
        ),
        rustls::Error::AlertReceived(
            AlertDescription::CertificateUnknown | AlertDescription::BadCertificate,
        ) => Some("The remote end refuses the local certificate, and its log says why"),
        _ => None,
    }
}

/// The messages of [`HandshakeError::PeerCertificateExpired`] and [`HandshakeError::OwnCertificateExpired`].
pub const EXPIRED: [&str; 2] =
    ["the remote certificate has expired", "the remote end rejected the local certificate as expired"];

/// Why a TLS handshake failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The peer does not use TLS.
    #[error("the remote end uses plain text, not TLS")]
    PlainText,
    /// The peer requires a client certificate and got none.
    #[error("the remote end requires a client certificate")]
    CertificateRequired,
    /// The peer's certificate has expired.
    #[error("{}", EXPIRED[0])]
    PeerCertificateExpired,
    /// The peer rejected this end's certificate as expired.
    #[error("{}", EXPIRED[1])]
    OwnCertificateExpired,
    /// Any other TLS error.
    #[error("{}{}", describe(.0), advice(.0))]
    Other(rustls::Error),
}

impl HandshakeError {
    /// Finds the TLS error among `error` and its sources, if there is one.
    #[must_use]
    pub fn find(error: &(dyn Error + 'static)) -> Option<HandshakeError> {
        let found = std::iter::successors(Some(error), |&error| error.source()).find_map(|error| {
            // The `source` of an `io::Error` skips the error that it wraps.
            let wrapped = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
            wrapped.and_then(|error| error.downcast_ref::<rustls::Error>()).or_else(|| error.downcast_ref())
        });
        Some(match found? {
            rustls::Error::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            ) => HandshakeError::PlainText,
            rustls::Error::AlertReceived(AlertDescription::CertificateRequired) => {
                HandshakeError::CertificateRequired
            }
            rustls::Error::InvalidCertificate(
                CertificateError::Expired | CertificateError::ExpiredContext { .. },
            ) => HandshakeError::PeerCertificateExpired,
            rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => {
                HandshakeError::OwnCertificateExpired
            }
            other => HandshakeError::Other(other.clone()),
        })
    }

    /// Why this end has refused a certificate, unless that is from another CA or outside its own dates.
    pub(crate) fn refusal(&self) -> Option<&Refusal> {
        let HandshakeError::Other(error) = self else { return None };
        Refusal::behind(error)
    }

    /// Whether the certificate of either end has expired.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        matches!(self, HandshakeError::PeerCertificateExpired | HandshakeError::OwnCertificateExpired)
            || matches!(self.refusal(), Some(Refusal { flaw: Flaw::Expired(_), .. }))
    }
}

/// Like [`HandshakeError::find`], but returns the error as a message.
#[must_use]
pub fn explain(error: &(dyn Error + 'static)) -> Option<String> {
    HandshakeError::find(error).map(|error| error.to_string())
}
