//! The keys and signatures that dkv supports, in certificates and in handshakes.
//!
//! `ring` verifies what it can. It lacks P-521, and ECDSA with SHA-512, so RustCrypto verifies those.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use sha2::{Digest, Sha256, Sha384, Sha512};
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::pki_types::alg_id;
use tokio_rustls::rustls::{
    self, CertificateError, DigitallySignedStruct, PeerMisbehaved, ProtocolVersion, SignatureScheme,
};
use x509_parser::oid_registry as oids;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::AlgorithmIdentifier;

use super::der;
use super::{Certificate, Flaw};

/// The sizes of an RSA modulus that `ring` verifies.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// The object identifier of the mask generation function MGF1.
const MGF1: &str = "1.2.840.113549.1.1.8";

/// The signatures that the other end of a handshake may choose, with the preferred ones first.
pub(in crate::server::tls) const SCHEMES: [SignatureScheme; 10] = [
    SignatureScheme::ECDSA_NISTP384_SHA384,
    SignatureScheme::ECDSA_NISTP256_SHA256,
    SignatureScheme::ECDSA_NISTP521_SHA512,
    SignatureScheme::ED25519,
    SignatureScheme::RSA_PSS_SHA512,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PKCS1_SHA512,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA256,
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    fn digest(self, message: &[u8]) -> Vec<u8> {
        match self {
            Hash::Sha256 => Sha256::digest(message).to_vec(),
            Hash::Sha384 => Sha384::digest(message).to_vec(),
            Hash::Sha512 => Sha512::digest(message).to_vec(),
        }
    }
}

/// How a signature was made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Pkcs1(Hash),
    Pss(Hash),
    Ecdsa(Hash),
    Ed25519,
}

impl Method {
    pub(super) fn of_certificate(algorithm: &AlgorithmIdentifier<'_>) -> Result<Method, Flaw> {
        let methods = [
            (oids::OID_PKCS1_SHA256WITHRSA, Method::Pkcs1(Hash::Sha256)),
            (oids::OID_PKCS1_SHA384WITHRSA, Method::Pkcs1(Hash::Sha384)),
            (oids::OID_PKCS1_SHA512WITHRSA, Method::Pkcs1(Hash::Sha512)),
            (oids::OID_SIG_ECDSA_WITH_SHA256, Method::Ecdsa(Hash::Sha256)),
            (oids::OID_SIG_ECDSA_WITH_SHA384, Method::Ecdsa(Hash::Sha384)),
            (oids::OID_SIG_ECDSA_WITH_SHA512, Method::Ecdsa(Hash::Sha512)),
        ];
        if let Some((_, method)) = methods.iter().find(|(known, _)| *known == algorithm.algorithm) {
            return Ok(*method);
        }
        if algorithm.algorithm == oids::OID_SIG_ED25519 && algorithm.parameters.is_none() {
            return Ok(Method::Ed25519);
        }
        pss_hash(algorithm).map(Method::Pss).ok_or(Flaw::UnsupportedSignature)
    }

    fn of_handshake(scheme: SignatureScheme) -> Option<Method> {
        Some(match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => Method::Ecdsa(Hash::Sha256),
            SignatureScheme::ECDSA_NISTP384_SHA384 => Method::Ecdsa(Hash::Sha384),
            SignatureScheme::ECDSA_NISTP521_SHA512 => Method::Ecdsa(Hash::Sha512),
            SignatureScheme::ED25519 => Method::Ed25519,
            SignatureScheme::RSA_PSS_SHA256 => Method::Pss(Hash::Sha256),
            SignatureScheme::RSA_PSS_SHA384 => Method::Pss(Hash::Sha384),
            SignatureScheme::RSA_PSS_SHA512 => Method::Pss(Hash::Sha512),
            SignatureScheme::RSA_PKCS1_SHA256 => Method::Pkcs1(Hash::Sha256),
            SignatureScheme::RSA_PKCS1_SHA384 => Method::Pkcs1(Hash::Sha384),
            SignatureScheme::RSA_PKCS1_SHA512 => Method::Pkcs1(Hash::Sha512),
            _ => return None,
        })
    }
}

/// The hash of an RSA-PSS signature whose mask uses the same hash, and whose salt has the length of that hash.
fn pss_hash(algorithm: &AlgorithmIdentifier<'_>) -> Option<Hash> {
    if algorithm.algorithm != oids::OID_PKCS1_RSASSAPSS {
        return None;
    }
    let parameters = RsaSsaPssParams::try_from(algorithm.parameters.as_ref()?).ok()?;
    let (hash, identifier) = match parameters.salt_length() {
        32 => (Hash::Sha256, oids::OID_NIST_HASH_SHA256),
        48 => (Hash::Sha384, oids::OID_NIST_HASH_SHA384),
        64 => (Hash::Sha512, oids::OID_NIST_HASH_SHA512),
        _ => return None,
    };
    let mask = parameters.mask_gen_algorithm().ok()?;
    let has_one_hash = *parameters.hash_algorithm_oid() == identifier && mask.hash == identifier;
    let is_standard = mask.mgf.to_id_string() == MGF1 && parameters.trailer_field() == 1;
    if has_one_hash && is_standard { Some(hash) } else { None }
}

#[derive(Clone, Copy)]
enum Kind {
    Rsa,
    P256,
    P384,
    P521,
    Ed25519,
}

/// A public key of a supported kind and size.
pub(super) struct PublicKey<'a> {
    kind: Kind,
    bytes: &'a [u8],
}

impl<'a> PublicKey<'a> {
    pub(super) fn of(certificate: &Certificate<'a>) -> Result<PublicKey<'a>, Flaw> {
        let [algorithm, key] = der::single(certificate.key_info())?.fields()?[..] else {
            return Err(Flaw::Malformed);
        };
        let algorithm = algorithm.of_type(der::SEQUENCE)?;
        let [0, bytes @ ..] = key.of_type(der::BIT_STRING)? else { return Err(Flaw::Malformed) };
        let kinds = [
            (alg_id::RSA_ENCRYPTION, Kind::Rsa),
            (alg_id::ECDSA_P256, Kind::P256),
            (alg_id::ECDSA_P384, Kind::P384),
            (alg_id::ECDSA_P521, Kind::P521),
            (alg_id::ED25519, Kind::Ed25519),
        ];
        let (_, kind) = kinds.iter().find(|(known, _)| **known == *algorithm).ok_or(Flaw::UnsupportedKey)?;
        let is_supported = match kind {
            Kind::Rsa => MODULUS_BYTES.contains(&modulus_bytes(bytes)?),
            // Go and `ring` read only points that are not compressed.
            Kind::P256 | Kind::P384 | Kind::P521 => bytes.first() == Some(&4),
            Kind::Ed25519 => true,
        };
        if is_supported { Ok(PublicKey { kind: *kind, bytes }) } else { Err(Flaw::UnsupportedKey) }
    }

    pub(super) fn has_signed(&self, method: Method, message: &[u8], signature: &[u8]) -> bool {
        let algorithm: &dyn VerificationAlgorithm = match (self.kind, method) {
            (Kind::Rsa, Method::Pkcs1(Hash::Sha256)) => &signature::RSA_PKCS1_2048_8192_SHA256,
            (Kind::Rsa, Method::Pkcs1(Hash::Sha384)) => &signature::RSA_PKCS1_2048_8192_SHA384,
            (Kind::Rsa, Method::Pkcs1(Hash::Sha512)) => &signature::RSA_PKCS1_2048_8192_SHA512,
            (Kind::Rsa, Method::Pss(Hash::Sha256)) => &signature::RSA_PSS_2048_8192_SHA256,
            (Kind::Rsa, Method::Pss(Hash::Sha384)) => &signature::RSA_PSS_2048_8192_SHA384,
            (Kind::Rsa, Method::Pss(Hash::Sha512)) => &signature::RSA_PSS_2048_8192_SHA512,
            (Kind::P256, Method::Ecdsa(Hash::Sha256)) => &signature::ECDSA_P256_SHA256_ASN1,
            (Kind::P256, Method::Ecdsa(Hash::Sha384)) => &signature::ECDSA_P256_SHA384_ASN1,
            (Kind::P384, Method::Ecdsa(Hash::Sha256)) => &signature::ECDSA_P384_SHA256_ASN1,
            (Kind::P384, Method::Ecdsa(Hash::Sha384)) => &signature::ECDSA_P384_SHA384_ASN1,
            (Kind::Ed25519, Method::Ed25519) => &signature::ED25519,
            (_, Method::Ecdsa(hash)) => return self.verify_digest(&hash.digest(message), signature).is_ok(),
            _ => return false,
        };
        UnparsedPublicKey::new(algorithm, self.bytes).verify(message, signature).is_ok()
    }

    /// Verifies an ECDSA signature that `ring` lacks.
    fn verify_digest(&self, digest: &[u8], signature: &[u8]) -> Result<(), p521::ecdsa::Error> {
        match self.kind {
            Kind::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(self.bytes)?
                .verify_prehash(digest, &p256::ecdsa::Signature::from_der(signature)?),
            Kind::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(self.bytes)?
                .verify_prehash(digest, &p384::ecdsa::Signature::from_der(signature)?),
            Kind::P521 => p521::ecdsa::VerifyingKey::from_sec1_bytes(self.bytes)?
                .verify_prehash(digest, &p521::ecdsa::Signature::from_der(signature)?),
            Kind::Rsa | Kind::Ed25519 => Err(p521::ecdsa::Error::new()),
        }
    }

    /// TLS 1.3 ties each curve to one hash, and has RSA only with PSS (RFC 8446 §4.2.3).
    fn may_sign_tls13(&self, method: Method) -> bool {
        match self.kind {
            Kind::Rsa => matches!(method, Method::Pss(_)),
            Kind::P256 => method == Method::Ecdsa(Hash::Sha256),
            Kind::P384 => method == Method::Ecdsa(Hash::Sha384),
            Kind::P521 => method == Method::Ecdsa(Hash::Sha512),
            Kind::Ed25519 => method == Method::Ed25519,
        }
    }
}

fn modulus_bytes(key: &[u8]) -> Result<usize, Flaw> {
    let [modulus, _exponent] = der::single(key)?.fields()?[..] else { return Err(Flaw::Malformed) };
    let digits = modulus.of_type(der::INTEGER)?;
    Ok(digits.strip_prefix(&[0]).unwrap_or(digits).len())
}

/// Checks that the other end of a handshake has the key of its certificate.
///
/// rustls has functions for this, but they refuse a certificate of version 1 or with a critical policy.
pub(in crate::server::tls) fn verify_handshake(
    version: ProtocolVersion,
    certificate: &[u8],
    message: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let certificate = Certificate::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let key = PublicKey::of(&certificate).map_err(|flaw| certificate.refusal(false, flaw).into_other())?;
    let method = Method::of_handshake(signed.scheme)
        .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if version != ProtocolVersion::TLSv1_2 && !key.may_sign_tls13(method) {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    }
    if !key.has_signed(method, message, signed.signature()) {
        return Err(CertificateError::BadSignature.into());
    }
    Ok(HandshakeSignatureValid::assertion())
}
