//! Why a certificate is refused, and what the operator can do about it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::{self, CertificateError, OtherError};
use x509_parser::time::ASN1Time;

use super::Purpose;

/// How much of a name a message shows. The other end of a connection chooses that text.
const NAME_CHARS_MAX: usize = 200;

/// The remedy for a certificate that is outside its dates.
pub(crate) const RENEW: &str = "Renew the certificate, or correct the clock";

/// The rule that a certificate breaks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Flaw {
    #[error("is malformed")]
    Malformed,
    #[error("is from no trusted CA")]
    UnknownIssuer,
    #[error("was not signed by the trusted CA that it names")]
    BadSignature,
    #[error("expired on {0}")]
    Expired(ASN1Time),
    #[error("is not valid before {0}")]
    NotYetValid(ASN1Time),
    #[error("has the critical extension {0}, which dkv does not know")]
    UnknownExtension(String),
    #[error("cannot sign certificates, because it is not a CA")]
    NotAuthority,
    #[error("cannot sign certificates, because it lacks the key usage keyCertSign")]
    NoCertificateSigning,
    #[error("allows at most {0} CAs below it")]
    PathTooLong(usize),
    #[error("does not allow the extended key usage {0}")]
    WrongPurpose(Purpose),
    #[error("has name constraints that do not allow {0}")]
    NameNotAllowed(String),
    #[error("has name constraints that dkv does not support")]
    UnsupportedConstraint,
    #[error("has no certificate policy that all its CAs allow, and the chain requires one")]
    NoPolicy,
    #[error("has an unsupported key")]
    UnsupportedKey,
    #[error("has an unsupported signature algorithm")]
    UnsupportedSignature,
    #[error("needs too many checks")]
    TooComplex,
}

impl Flaw {
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Flaw::Malformed => "Issue the certificate again, for example with `dkv cert`",
            Flaw::UnknownIssuer | Flaw::BadSignature => {
                "Issue the certificate from the trusted CA, or add its CA to the trusted CA file. If an intermediate CA has \
                 signed it, append that CA to the certificate's file"
            }
            Flaw::Expired(_) | Flaw::NotYetValid(_) => RENEW,
            Flaw::UnknownExtension(_) => "Issue it again, and do not mark that extension as critical",
            Flaw::NotAuthority => {
                "If it is meant to sign, issue it again with basicConstraints CA:TRUE, and keep its name and key"
            }
            Flaw::NoCertificateSigning => {
                "If it is meant to sign, issue it again with the key usage keyCertSign, and keep its name and key"
            }
            Flaw::PathTooLong(_) => "Use a shorter chain, or issue that CA again with a larger pathlen",
            Flaw::WrongPurpose(Purpose::Client) => {
                "Issue the certificate with the extended key usage clientAuth"
            }
            Flaw::WrongPurpose(Purpose::Server) => {
                "Issue the certificate with the extended key usage serverAuth"
            }
            Flaw::NameNotAllowed(_) => {
                "Issue the certificate with names that its CA allows, or from another CA"
            }
            Flaw::UnsupportedConstraint => {
                "Issue that CA again without a minimum or maximum in its name constraints. Mark them as critical \
                 only if they list nothing but DNS names, IP addresses, email addresses and URIs"
            }
            Flaw::NoPolicy => "Issue the certificate with a policy that its CAs list",
            Flaw::UnsupportedKey => {
                "Use an RSA key of 2048 to 8192 bits, or a P-256, P-384, P-521 or Ed25519 key"
            }
            Flaw::UnsupportedSignature => {
                "Sign the certificate with SHA-256, SHA-384 or SHA-512. With RSA-PSS, make the salt as long as the hash"
            }
            Flaw::TooComplex => {
                "Send only the certificates of one chain, and use fewer names or CAs of the same name"
            }
        }
    }

    /// Whether the certificate is from another CA than the trusted ones.
    pub(crate) fn is_foreign(&self) -> bool {
        matches!(self, Flaw::UnknownIssuer | Flaw::BadSignature)
    }
}

/// A flaw, and the certificate of a chain that has it.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("the {} {subject} {flaw}", if *.is_issuer { "issuer" } else { "certificate" })]
pub(crate) struct Refusal {
    /// The subject, in quotes.
    pub(super) subject: String,
    /// Whether the flaw is in a CA, and not in the other end's own certificate.
    pub(super) is_issuer: bool,
    /// Whether the chain has valid signatures from a trusted certificate. If not, its contents prove nothing.
    pub(crate) is_signed: bool,
    pub(crate) flaw: Flaw,
}

/// rustls prints a verifier's error in this form, and QUIC keeps only that text.
impl fmt::Debug for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}. {}", self.remedy())
    }
}

impl Refusal {
    /// The refusal of bytes that are no certificate.
    pub(super) fn unreadable() -> Refusal {
        Refusal {
            subject: "of the remote end".to_owned(),
            is_issuer: false,
            is_signed: false,
            flaw: Flaw::Malformed,
        }
    }

    pub(crate) fn remedy(&self) -> &'static str {
        match self.flaw {
            Flaw::Expired(_) | Flaw::NotYetValid(_) if self.is_issuer => {
                "Renew that CA with the same name and key, or correct the clock"
            }
            Flaw::WrongPurpose(_) if self.is_issuer => "Use a CA that allows this usage",
            _ => self.flaw.remedy(),
        }
    }

    /// The refusal that has caused an error of rustls, unless rustls has its own variant for it.
    pub(crate) fn behind(error: &rustls::Error) -> Option<&Refusal> {
        let rustls::Error::InvalidCertificate(CertificateError::Other(cause)) = error else { return None };
        cause.0.downcast_ref()
    }

    /// Whether the certificate itself, and not one of its CAs, is outside its dates.
    pub(crate) fn is_out_of_date(&self) -> bool {
        !self.is_issuer && matches!(self.flaw, Flaw::Expired(_) | Flaw::NotYetValid(_))
    }

    /// The variant decides which alert the other end gets, so the common causes keep their own.
    pub(crate) fn into_error(self, time: UnixTime) -> rustls::Error {
        let error = match self.flaw {
            Flaw::UnknownIssuer => CertificateError::UnknownIssuer,
            Flaw::BadSignature => CertificateError::BadSignature,
            Flaw::Expired(end) if !self.is_issuer => {
                CertificateError::ExpiredContext { time, not_after: unix_time(end) }
            }
            Flaw::NotYetValid(start) if !self.is_issuer => {
                CertificateError::NotValidYetContext { time, not_before: unix_time(start) }
            }
            _ => return self.into_other(),
        };
        error.into()
    }

    pub(super) fn into_other(self) -> rustls::Error {
        CertificateError::Other(OtherError(Arc::new(self))).into()
    }
}

fn unix_time(time: ASN1Time) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
}

/// A name from a certificate as a message shows it: short, in quotes, and without control characters.
pub(super) fn quoted(name: &str) -> String {
    let short: String = name.chars().take(NAME_CHARS_MAX).collect();
    format!("{short:?}")
}
