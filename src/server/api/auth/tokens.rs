//! Signs and verifies tokens. The key is replicated, so a token works at every member.
//!
//! ```text
//! token   base64url of: version of the accounts u64  expiry in ms since 1970 u64  user  HMAC-SHA-256 of all that
//! ```
//!
//! A member remembers the tokens that it has verified, and each use extends a token there, as with etcd's simple tokens.
//! A [JWT](super::jwt) carries the same facts as [`Claims`], and is never extended.
//! Whether the user and its password are still current is decided for every request.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde::{Deserialize, Serialize};

use super::Jwt;
use crate::core::auth::{Caller, Secret, Summary};

const TAG_BYTES: usize = 32;

/// How many tokens a member remembers. Further tokens are verified at each use, and are not extended.
const REMEMBERED_MAX: usize = 1 << 14;

/// What a token with a valid signature stands for.
struct Login {
    caller: Arc<Caller>,
    expiry: Duration,
}

/// The content of a JWT. The first three claims are etcd's.
#[derive(Serialize, Deserialize)]
struct Claims {
    username: String,
    revision: u64,
    exp: u64,
    dkv_cluster: String,
    /// The version of the accounts.
    dkv_version: u64,
    /// A digest of the replicated key. Two clusters from one backup can have the same id, version and key files.
    dkv_key: String,
}

/// The tokens of one member. All times count from 1970.
pub(in crate::server::api) struct Tokens {
    ttl: Duration,
    jwt: Option<Arc<Jwt>>,
    cluster: String,
    remembered: Mutex<HashMap<Box<[u8]>, Login>>,
}

fn without_scheme(token: &[u8]) -> &[u8] {
    token.strip_prefix(b"Bearer ").unwrap_or(token)
}

fn key_digest(key: &Secret) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, &key.bytes);
    URL_SAFE_NO_PAD.encode(&digest.as_ref()[..12])
}

fn hmac_key(key: &Secret) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &key.bytes)
}

/// Reads a simple token, if `key` has signed it.
fn open_simple(token: &[u8], key: &Secret) -> Option<Login> {
    let bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
    let (claims, tag) = bytes.split_last_chunk::<TAG_BYTES>()?;
    hmac::verify(&hmac_key(key), claims, tag).ok()?;

    let (issued, rest) = claims.split_first_chunk()?;
    let (expiry, user) = rest.split_first_chunk()?;
    let user = str::from_utf8(user).ok()?.to_owned();
    let caller = Caller::Token { user, issued: u64::from_le_bytes(*issued) };
    Some(Login { caller: Arc::new(caller), expiry: Duration::from_millis(u64::from_le_bytes(*expiry)) })
}

impl Tokens {
    pub(crate) fn new(ttl: Duration, jwt: Option<Arc<Jwt>>, cluster: u64) -> Tokens {
        Tokens { ttl, jwt, cluster: format!("{cluster:x}"), remembered: Mutex::default() }
    }

    /// The version that a token claims. Nothing is verified.
    pub(super) fn issued(&self, token: &[u8]) -> Option<u64> {
        if self.jwt.is_some() {
            let encoded = token.split(|byte| *byte == b'.').nth(1)?;
            let json = URL_SAFE_NO_PAD.decode(encoded).ok()?;
            let claims: Claims = serde_json::from_slice(&json).ok()?;
            return Some(claims.dkv_version);
        }
        let bytes = URL_SAFE_NO_PAD.decode(without_scheme(token)).ok()?;
        Some(u64::from_le_bytes(*bytes.first_chunk()?))
    }

    /// Returns `None` if the member has only the public key for JWTs.
    pub(super) fn sign(&self, user: &str, accounts: &Summary, now: Duration) -> Option<String> {
        if let Some(jwt) = &self.jwt {
            let claims = Claims {
                username: user.to_owned(),
                revision: accounts.revision + 1,
                exp: now.saturating_add(jwt.ttl).as_secs(),
                dkv_cluster: self.cluster.clone(),
                dkv_version: accounts.version,
                dkv_key: key_digest(&accounts.token_key),
            };
            return jwt.sign(&serde_json::to_vec(&claims).expect("the claims are valid JSON"));
        }
        let expiry = u64::try_from(now.saturating_add(self.ttl).as_millis()).unwrap_or(u64::MAX);
        let claims = [&accounts.version.to_le_bytes()[..], &expiry.to_le_bytes(), user.as_bytes()].concat();
        let tag = hmac::sign(&hmac_key(&accounts.token_key), &claims);
        Some(URL_SAFE_NO_PAD.encode([&claims, tag.as_ref()].concat()))
    }

    /// The caller of a token that was verified before and has not expired.
    pub(super) fn recall(&self, token: &[u8], now: Duration) -> Option<Arc<Caller>> {
        let mut remembered = self.remembered.lock().expect("no holder panics");
        let login = remembered.get_mut(token)?;
        if now >= login.expiry {
            return None;
        }
        login.expiry = self.after_use(login.expiry, now);
        Some(Arc::clone(&login.caller))
    }

    fn after_use(&self, expiry: Duration, now: Duration) -> Duration {
        if self.jwt.is_some() { expiry } else { now.saturating_add(self.ttl) }
    }

    /// The caller of a token that this cluster has signed and that has not expired.
    pub(super) fn verify(&self, token: &[u8], key: &Secret, now: Duration) -> Option<Arc<Caller>> {
        // The key is empty until the cluster has created it, and any client could sign with an empty key.
        if key.bytes.is_empty() {
            return None;
        }
        let Login { caller, expiry } = match &self.jwt {
            Some(jwt) => self.open_jwt(jwt, without_scheme(token), key)?,
            None => open_simple(without_scheme(token), key)?,
        };
        if now >= expiry {
            return None;
        }
        self.remember(token, Login { caller: Arc::clone(&caller), expiry: self.after_use(expiry, now) }, now);
        Some(caller)
    }

    /// Reads a JWT, if this cluster has signed it.
    fn open_jwt(&self, jwt: &Jwt, token: &[u8], key: &Secret) -> Option<Login> {
        let claims: Claims = serde_json::from_slice(&jwt.verify(token)?).ok()?;
        // Clusters may share their key files, so a valid signature does not show which one issued the token.
        let is_own = claims.dkv_cluster == self.cluster && claims.dkv_key == key_digest(key);
        if !is_own {
            return None;
        }
        let caller = Caller::Token { user: claims.username, issued: claims.dkv_version };
        Some(Login { caller: Arc::new(caller), expiry: Duration::from_secs(claims.exp) })
    }

    fn remember(&self, token: &[u8], login: Login, now: Duration) {
        let mut remembered = self.remembered.lock().expect("no holder panics");
        if remembered.len() >= REMEMBERED_MAX {
            remembered.retain(|_, other| now < other.expiry);
        }
        if remembered.len() < REMEMBERED_MAX {
            remembered.insert(token.into(), login);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A token of the user `app`, issued at version 7 and time 0.
    fn sign(tokens: &Tokens, key: &Secret) -> Vec<u8> {
        let accounts = Summary { version: 7, token_key: key.clone(), ..Summary::default() };
        tokens.sign("app", &accounts, Duration::ZERO).expect("it has a key").into_bytes()
    }

    #[test]
    fn a_token_needs_its_key_and_every_byte() {
        let tokens = Tokens::new(Duration::from_secs(300), None, 0);
        let key = Secret::from(&b"key"[..]);
        let now = Duration::ZERO;
        let token = sign(&tokens, &key);
        let caller = Caller::Token { user: "app".to_owned(), issued: 7 };
        assert_eq!(
            (tokens.verify(&token, &key, now).as_deref(), tokens.issued(&token)),
            (Some(&caller), Some(7))
        );
        assert_eq!(tokens.verify(&token, &Secret::from(&b"other"[..]), now), None);
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed[at] ^= 1;
            assert_eq!(tokens.verify(&changed, &key, now).or(tokens.verify(&token[..at], &key, now)), None);
        }
        let empty = Secret::default();
        assert_eq!(tokens.verify(&sign(&tokens, &empty), &empty, now), None);
    }

    #[test]
    fn use_extends_a_token_at_one_member() {
        let tokens = Tokens::new(Duration::from_secs(300), None, 0);
        let key = Secret::from(&b"key"[..]);
        let at = Duration::from_secs;
        let token = sign(&tokens, &key);
        assert!(
            tokens.verify(&token, &key, at(299)).is_some() && tokens.verify(&token, &key, at(300)).is_none()
        );
        assert_eq!([500, 700, 1000].map(|now| tokens.recall(&token, at(now)).is_some()), [true, true, false]);
    }
}
