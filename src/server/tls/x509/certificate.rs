//! The fields of a certificate that the rules read.

use tokio_rustls::rustls::pki_types::UnixTime;
use x509_parser::certificate::{X509Certificate, X509CertificateParser};
use x509_parser::nom::Parser;
use x509_parser::x509::X509Version;

use super::der::{self, Element};
use super::extensions::Extensions;
use super::refusal::quoted;
use super::signature::{Method, PublicKey};
use super::{Flaw, Purpose, Refusal};

/// The object identifier of the Common Name, 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

/// Formatting a larger subject can take long, and a stranger chooses it.
const LABELLED_BYTES_MAX: usize = 1024;

/// The tag of the version, which the first version lacks.
const VERSION: u8 = 0xa0;

/// The type and the value of one attribute of a distinguished name.
pub(super) type Attribute<'a> = (&'a [u8], Element<'a>);

/// The parts of an encoded distinguished name, from the most general one. A part usually has one attribute.
pub(super) fn name_parts(name: &[u8]) -> Result<Vec<Vec<Attribute<'_>>>, Flaw> {
    let mut parts = Vec::new();
    for set in der::single(name)?.fields()? {
        let mut part = Vec::new();
        for attribute in der::elements(set.of_type(der::SET)?)? {
            let [kind, value] = attribute.fields()?[..] else { return Err(Flaw::Malformed) };
            part.push((kind.of_type(der::OID)?, value));
        }
        parts.push(part);
    }
    Ok(parts)
}

/// A certificate with a valid outline. Its extensions are read when a rule needs them.
pub(crate) struct Certificate<'a> {
    pub(super) der: &'a [u8],
    pub(super) fields: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    pub(crate) fn parse(der: &'a [u8]) -> Result<Certificate<'a>, Refusal> {
        match X509CertificateParser::new().with_deep_parse_extensions(false).parse(der) {
            Ok(([], fields)) => Ok(Certificate { der, fields }),
            _ => Err(Refusal::unreadable()),
        }
    }

    pub(crate) fn subject(&self) -> &[u8] {
        self.fields.subject().as_raw()
    }

    pub(super) fn issuer(&self) -> &[u8] {
        self.fields.issuer().as_raw()
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.subject() == self.issuer()
    }

    /// The serial number, as revocation lists have it.
    pub(crate) fn serial(&self) -> Vec<u8> {
        self.fields.serial.to_bytes_be()
    }

    /// The encoded public key with its algorithm.
    pub(crate) fn key_info(&self) -> &'a [u8] {
        self.fields.tbs_certificate.subject_pki.raw
    }

    /// The Common Name. Of several, the last one counts, as in etcd.
    pub(crate) fn common_name(&self) -> Option<String> {
        let attributes = name_parts(self.subject()).ok()?.concat();
        let (_, value) = attributes.into_iter().rfind(|(kind, _)| *kind == COMMON_NAME)?;
        value.text()
    }

    /// The subject as a message shows it.
    pub(crate) fn label(&self) -> String {
        if self.subject().len() > LABELLED_BYTES_MAX {
            return "with a huge subject".to_owned();
        }
        quoted(&self.fields.subject().to_string())
    }

    pub(super) fn refusal(&self, is_issuer: bool, flaw: Flaw) -> Refusal {
        Refusal { subject: self.label(), is_issuer, is_signed: false, flaw }
    }

    pub(super) fn has_extensions_version(&self) -> bool {
        self.fields.version() == X509Version::V3
    }

    pub(super) fn extensions(&self) -> Result<Extensions<'a>, Flaw> {
        let is_early_version = matches!(self.fields.version(), X509Version::V1 | X509Version::V2);
        let extensions = self.fields.extensions();
        if self.has_extensions_version() || (is_early_version && extensions.is_empty()) {
            Extensions::read(extensions)
        } else {
            Err(Flaw::Malformed)
        }
    }

    /// Whether the certificate itself allows a purpose. Its CAs may still forbid it.
    pub(crate) fn allows(&self, purpose: Purpose) -> bool {
        self.extensions().is_ok_and(|extensions| extensions.allows(purpose))
    }

    pub(super) fn check_dates(&self, now: UnixTime) -> Result<(), Flaw> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let validity = self.fields.validity();
        if now < validity.not_before.timestamp() {
            return Err(Flaw::NotYetValid(validity.not_before));
        }
        if now > validity.not_after.timestamp() {
            return Err(Flaw::Expired(validity.not_after));
        }
        Ok(())
    }

    /// Checks that this certificate was signed with `key`.
    pub(super) fn check_signature(&self, key: &PublicKey<'_>) -> Result<(), Flaw> {
        let signed = &self.fields.tbs_certificate;
        // `x509-parser` ignores some tags, and what follows the signature.
        let [content, outer_algorithm, bits] = der::single(self.der)?.fields()?[..] else {
            return Err(Flaw::Malformed);
        };
        let mut fields = content.fields()?;
        der::optional(&mut fields, VERSION);
        // Only the copy of the algorithm after the serial number is signed.
        if fields.get(1) != Some(&outer_algorithm) {
            return Err(Flaw::Malformed);
        }
        let [0, signature @ ..] = bits.of_type(der::BIT_STRING)? else { return Err(Flaw::Malformed) };
        let method = Method::of_certificate(&signed.signature)?;
        if key.has_signed(method, signed.as_ref(), signature) { Ok(()) } else { Err(Flaw::BadSignature) }
    }
}
