//! Loads a private key, in each form that Go reads, and pairs it with its certificate.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::pkcs8::EncodePrivateKey;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer, alg_id,
};
use tokio_rustls::rustls::sign::{CertifiedKey, Signer, SigningKey, SingleCertAndKey, public_key_to_spki};
use tokio_rustls::rustls::{CertificateError, Error, InconsistentKeys, SignatureAlgorithm, SignatureScheme};

use super::suites::provider;
use super::x509::Certificate;

/// What one end presents in a handshake.
pub(crate) type Identity = Arc<SingleCertAndKey>;

/// Checks that `key` belongs to the first certificate of `chain`.
///
/// The check of rustls would refuse a certificate of version 1 or with a critical policy.
pub(super) fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'_>,
) -> Result<Identity, Error> {
    let key = signing_key(key.secret_der())?;
    let own = chain.first().ok_or(Error::NoCertificatesPresented)?;
    let own = Certificate::parse(own).map_err(|_| CertificateError::BadEncoding)?;
    if key.public_key().as_deref() != Some(own.key_info()) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

/// As in Go, the content decides the format of a key, and not the label of its PEM block.
fn signing_key(der: &[u8]) -> Result<Arc<dyn SigningKey>, Error> {
    let loader = provider().key_provider;
    if let Some(complete) = complete_curve_key(der) {
        return loader.load_private_key(complete.into());
    }
    if let Ok(key) = p521::SecretKey::from_der(der) {
        return Ok(Arc::new(P521Key(key.into())));
    }
    let as_pkcs8 = loader.load_private_key(PrivateKeyDer::Pkcs8(der.to_vec().into()));
    as_pkcs8.or_else(|_| loader.load_private_key(PrivateKeyDer::Pkcs1(der.to_vec().into())))
}

/// A P-256 or P-384 key in PKCS #8 with its public part. That part is optional, and Java omits it, but `ring` needs it.
pub(crate) fn complete_curve_key(der: &[u8]) -> Option<PrivatePkcs8KeyDer<'static>> {
    let document = match p256::SecretKey::from_der(der) {
        Ok(key) => key.to_pkcs8_der(),
        Err(_) => p384::SecretKey::from_der(der).ok()?.to_pkcs8_der(),
    };
    Some(document.ok()?.as_bytes().to_vec().into())
}

/// A key on the curve that `ring` lacks.
#[derive(Clone, Debug)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        if offered.contains(&self.scheme()) { Some(Box::new(self.clone())) } else { None }
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed: Result<p521::ecdsa::DerSignature, _> = self.0.try_sign(message);
        let signature = signed.map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
