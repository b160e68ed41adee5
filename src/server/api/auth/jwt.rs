//! The keys of `--auth-token jwt,…`, and the signed form of a JSON Web Token (RFC 7515).
//!
//! The configured algorithm alone decides how a token is verified. ring does the cryptography, as it does for TLS. The JWT
//! libraries would each bring a second implementation of it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};
use serde_json::{Value, json};
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use x509_parser::der_parser::asn1_rs::FromDer;
use x509_parser::pem::Pem;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::server::node::durations::parse_duration;
use crate::server::tls::{complete_curve_key, read_file, read_pem};

const METHODS: &str = "HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA";

/// The lifetime of a token without the option `ttl`, as in etcd.
const DEFAULT_TTL: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
pub(crate) enum JwtError {
    #[error("expected `simple`, or `jwt,sign-method=METHOD,priv-key=FILE`")]
    Kind,
    #[error("unknown or repeated option {0:?}: the options are sign-method=, priv-key=, pub-key= and ttl=")]
    Option(String),
    #[error("sign-method must be {METHODS}")]
    Method,
    #[error("ttl must be a duration of at least 1s, such as 5m")]
    Ttl,
    #[error("priv-key must name the file of the signing key")]
    NoKey,
    #[error("{0}: {1}")]
    Read(String, io::Error),
    #[error("{0} is empty")]
    Empty(String),
    #[error(
        "{0} has no unencrypted private key in PEM for this sign-method; an RSA key needs 2048, 3072 or 4096 bits"
    )]
    PrivateKey(String),
    #[error("{0} has no public key or certificate in PEM for this sign-method")]
    PublicKey(String),
    #[error("pub-key does not belong to priv-key")]
    Mismatch,
}

/// How an algorithm with a key pair signs.
#[derive(Clone, Copy)]
enum Scheme {
    Rsa(&'static dyn RsaEncoding),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

enum Keys {
    Shared(hmac::Key),
    /// A member without the private key only verifies.
    Pair(UnparsedPublicKey<Vec<u8>>, Option<Box<PrivateKey>>),
}

/// An algorithm, its keys, and the lifetime of its tokens.
pub(crate) struct Jwt {
    method: String,
    keys: Keys,
    pub(super) ttl: Duration,
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt").field("method", &self.method).finish_non_exhaustive()
    }
}

impl Jwt {
    /// Parses the value of `--auth-token`, and reads its files. Returns `None` for `simple`.
    pub(crate) fn parse(text: &str) -> Result<Option<Jwt>, JwtError> {
        let mut parts = text.split(',').map(str::trim);
        match parts.next() {
            Some("simple" | "") => return Ok(None),
            Some("jwt") => {}
            _ => return Err(JwtError::Kind),
        }
        let options = parse_options(parts)?;
        let ttl = match options.get("ttl") {
            Some(text) => parse_duration(text).map_err(|_| JwtError::Ttl)?,
            None => DEFAULT_TTL,
        };
        if ttl < Duration::from_secs(1) {
            return Err(JwtError::Ttl);
        }
        let method = *options.get("sign-method").ok_or(JwtError::Method)?;
        let keys = Keys::read(method, options.get("priv-key").copied(), options.get("pub-key").copied())?;
        Ok(Some(Jwt { method: method.to_owned(), keys, ttl }))
    }

    /// The token for these claims. Returns `None` if the member has no private key.
    pub(super) fn sign(&self, claims: &[u8]) -> Option<String> {
        let header = json!({ "alg": self.method, "typ": "JWT" }).to_string();
        let message = [header.as_bytes(), claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        let signature = match &self.keys {
            Keys::Shared(key) => hmac::sign(key, message.as_bytes()).as_ref().to_vec(),
            Keys::Pair(_, private) => private.as_ref()?.sign(message.as_bytes())?,
        };
        Some(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// The claims of a token with a valid signature.
    pub(super) fn verify(&self, token: &[u8]) -> Option<Vec<u8>> {
        let (message, signature) = str::from_utf8(token).ok()?.rsplit_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        match &self.keys {
            Keys::Shared(key) => hmac::verify(key, message.as_bytes(), &signature).ok()?,
            Keys::Pair(public, _) => public.verify(message.as_bytes(), &signature).ok()?,
        }
        let (header, claims) = message.split_once('.')?;
        let header = URL_SAFE_NO_PAD.decode(header).ok()?;
        let header: Value = serde_json::from_slice(&header).ok()?;
        if header["alg"] != self.method {
            return None;
        }
        URL_SAFE_NO_PAD.decode(claims).ok()
    }
}

/// The value of each `NAME=VALUE` option, by its name. An empty value counts as none.
fn parse_options<'a>(parts: impl Iterator<Item = &'a str>) -> Result<BTreeMap<&'a str, &'a str>, JwtError> {
    let mut options = BTreeMap::new();
    for part in parts {
        let (name, value) = part.split_once('=').unwrap_or_default();
        let is_known = ["sign-method", "priv-key", "pub-key", "ttl"].contains(&name);
        if !is_known || options.contains_key(name) {
            return Err(JwtError::Option(part.to_owned()));
        }
        options.insert(name, value);
    }
    options.retain(|_, value| !value.is_empty());
    Ok(options)
}

fn read_key_file(path: &str) -> Result<String, JwtError> {
    read_pem(Path::new(path)).map_err(|error| JwtError::Read(path.to_owned(), error))
}

fn read_private_key(scheme: Scheme, path: &str) -> Result<PrivateKey, JwtError> {
    let pem = read_key_file(path)?;
    PrivateKey::parse(scheme, &pem).ok_or_else(|| JwtError::PrivateKey(path.to_owned()))
}

fn read_public_key(method: &str, path: &str) -> Result<Vec<u8>, JwtError> {
    let pem = read_key_file(path)?;
    match public_key(&pem) {
        Some(key) if suits(method, &key) => Ok(key),
        _ => Err(JwtError::PublicKey(path.to_owned())),
    }
}

impl Keys {
    fn read(method: &str, private: Option<&str>, public: Option<&str>) -> Result<Keys, JwtError> {
        use Scheme::{Ecdsa, Ed25519, Rsa};
        let (scheme, verification): (Scheme, &'static dyn VerificationAlgorithm) = match method {
            "HS256" => return Keys::shared(hmac::HMAC_SHA256, private),
            "HS384" => return Keys::shared(hmac::HMAC_SHA384, private),
            "HS512" => return Keys::shared(hmac::HMAC_SHA512, private),
            "RS256" => (Rsa(&signature::RSA_PKCS1_SHA256), &signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => (Rsa(&signature::RSA_PKCS1_SHA384), &signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => (Rsa(&signature::RSA_PKCS1_SHA512), &signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => (Rsa(&signature::RSA_PSS_SHA256), &signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => (Rsa(&signature::RSA_PSS_SHA384), &signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => (Rsa(&signature::RSA_PSS_SHA512), &signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => {
                (Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING), &signature::ECDSA_P256_SHA256_FIXED)
            }
            "ES384" => {
                (Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING), &signature::ECDSA_P384_SHA384_FIXED)
            }
            "EdDSA" => (Ed25519, &signature::ED25519),
            _ => return Err(JwtError::Method),
        };
        let private = private.map(|path| read_private_key(scheme, path)).transpose()?;
        let given = public.map(|path| read_public_key(method, path)).transpose()?;
        let derived = private.as_ref().map(PrivateKey::public_key);
        let public = match (given, derived) {
            (Some(given), Some(derived)) if given != derived => return Err(JwtError::Mismatch),
            (Some(key), _) | (None, Some(key)) => key,
            (None, None) => return Err(JwtError::NoKey),
        };
        Ok(Keys::Pair(UnparsedPublicKey::new(verification, public), private.map(Box::new)))
    }

    /// As in etcd, the secret is the whole file.
    fn shared(algorithm: hmac::Algorithm, path: Option<&str>) -> Result<Keys, JwtError> {
        let path = path.ok_or(JwtError::NoKey)?;
        let secret = read_file(Path::new(path)).map_err(|error| JwtError::Read(path.to_owned(), error))?;
        if secret.trim_ascii().is_empty() {
            return Err(JwtError::Empty(path.to_owned()));
        }
        Ok(Keys::Shared(hmac::Key::new(algorithm, &secret)))
    }
}

impl PrivateKey {
    fn parse(scheme: Scheme, pem: &str) -> Option<PrivateKey> {
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?;
        let random = SystemRandom::new();
        let der = key.secret_der();
        Some(match (scheme, matches!(key, PrivateKeyDer::Pkcs8(_))) {
            (Scheme::Rsa(padding), true) => PrivateKey::Rsa(RsaKeyPair::from_pkcs8(der).ok()?, padding),
            (Scheme::Rsa(padding), false) => PrivateKey::Rsa(RsaKeyPair::from_der(der).ok()?, padding),
            (Scheme::Ecdsa(curve), _) => {
                let complete = complete_curve_key(der)?;
                PrivateKey::Ecdsa(EcdsaKeyPair::from_pkcs8(curve, complete.secret_pkcs8_der(), &random).ok()?)
            }
            (Scheme::Ed25519, _) => {
                PrivateKey::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?)
            }
        })
    }

    fn public_key(&self) -> Vec<u8> {
        match self {
            PrivateKey::Rsa(pair, _) => pair.public_key().as_ref().to_vec(),
            PrivateKey::Ecdsa(pair) => pair.public_key().as_ref().to_vec(),
            PrivateKey::Ed25519(pair) => pair.public_key().as_ref().to_vec(),
        }
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            PrivateKey::Rsa(pair, padding) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(*padding, &SystemRandom::new(), message, &mut signature).ok()?;
                Some(signature)
            }
            PrivateKey::Ecdsa(pair) => Some(pair.sign(&SystemRandom::new(), message).ok()?.as_ref().to_vec()),
            PrivateKey::Ed25519(pair) => Some(pair.sign(message).as_ref().to_vec()),
        }
    }
}

/// Whether a public key has the size that an algorithm needs. ring looks at the key only when it verifies a token.
fn suits(method: &str, key: &[u8]) -> bool {
    match method {
        "EdDSA" => key.len() == 32,
        "ES256" => key.len() == 65,
        "ES384" => key.len() == 97,
        _ => key.len() > 2048 / 8,
    }
}

/// The first public key in a PEM file.
fn public_key(pem: &str) -> Option<Vec<u8>> {
    Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok).find_map(public_key_of_block)
}

fn public_key_of_block(block: Pem) -> Option<Vec<u8>> {
    match block.label.as_str() {
        "RSA PUBLIC KEY" => Some(block.contents),
        "PUBLIC KEY" => {
            let (_, info) = SubjectPublicKeyInfo::from_der(&block.contents).ok()?;
            Some(info.subject_public_key.data.to_vec())
        }
        _ => {
            let certificate = block.parse_x509().ok()?;
            Some(certificate.public_key().subject_public_key.data.to_vec())
        }
    }
}
