//! Signs and verifies tokens. The key is replicated, so a token works at every member.
//!
//! ```text
//! token   base64url of: version of the accounts u64  expiry in ms since 1970 u64  user  HMAC-SHA-256 of all that
//! ```
//!
//! A member remembers the tokens that it has verified, and each use extends a token there, as with etcd's simple tokens.
//! Whether the user and its password are still current is decided for every request.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;

use crate::auth::{Caller, Secret};

const TAG_BYTES: usize = 32;

/// How many tokens a member remembers. Further tokens are verified at each use, and are not extended.
const REMEMBERED_MAX: usize = 1 << 14;

/// The caller and the expiry of each token.
type Remembered = HashMap<Box<[u8]>, (Arc<Caller>, Duration)>;

/// The tokens of one member. All times count from 1970.
pub(in crate::api) struct Tokens {
    ttl: Duration,
    remembered: Mutex<Remembered>,
}

impl Default for Tokens {
    fn default() -> Tokens {
        Tokens::new(Duration::from_secs(300))
    }
}

fn decode(token: &[u8]) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(token.strip_prefix(b"Bearer ").unwrap_or(token)).ok()
}

/// The version that a token claims. Nothing is verified.
pub(super) fn issued(token: &[u8]) -> Option<u64> {
    decode(token)?.first_chunk().copied().map(u64::from_le_bytes)
}

impl Tokens {
    pub(super) fn new(ttl: Duration) -> Tokens {
        Tokens { ttl, remembered: Mutex::default() }
    }

    pub(super) fn sign(&self, user: &str, issued: u64, key: &Secret, now: Duration) -> String {
        let expiry = u64::try_from(now.saturating_add(self.ttl).as_millis()).unwrap_or(u64::MAX);
        let claims = [&issued.to_le_bytes()[..], &expiry.to_le_bytes(), user.as_bytes()].concat();
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key.bytes), &claims);
        URL_SAFE_NO_PAD.encode([&claims, tag.as_ref()].concat())
    }

    /// The caller of a token that was verified before and has not expired.
    pub(super) fn recall(&self, token: &[u8], now: Duration) -> Option<Arc<Caller>> {
        let mut remembered = self.remembered.lock().expect("no holder panics");
        let (caller, expiry) = remembered.get_mut(token).filter(|(_, expiry)| now < *expiry)?;
        *expiry = now.saturating_add(self.ttl);
        Some(Arc::clone(caller))
    }

    pub(super) fn verify(&self, token: &[u8], key: &Secret, now: Duration) -> Option<Arc<Caller>> {
        // Any client could sign with an empty key.
        let bytes = decode(token).filter(|_| !key.bytes.is_empty())?;
        let (claims, tag) = bytes.split_last_chunk::<TAG_BYTES>()?;
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, &key.bytes), claims, tag).ok()?;
        let (issued, rest) = claims.split_first_chunk()?;
        let (expiry, user) = rest.split_first_chunk()?;
        if now >= Duration::from_millis(u64::from_le_bytes(*expiry)) {
            return None;
        }
        let user = str::from_utf8(user).ok()?.to_owned();
        let caller = Arc::new(Caller::Token { user, issued: u64::from_le_bytes(*issued) });
        let mut remembered = self.remembered.lock().expect("no holder panics");
        if remembered.len() >= REMEMBERED_MAX {
            remembered.retain(|_, (_, expiry)| now < *expiry);
        }
        if remembered.len() < REMEMBERED_MAX {
            remembered.insert(token.into(), (Arc::clone(&caller), now.saturating_add(self.ttl)));
        }
        Some(caller)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_needs_its_key_and_every_byte() {
        let (tokens, key, now) = (Tokens::default(), Secret::from(&b"key"[..]), Duration::ZERO);
        let token = tokens.sign("app", 7, &key, now).into_bytes();
        let caller = Caller::Token { user: "app".to_owned(), issued: 7 };
        assert_eq!((tokens.verify(&token, &key, now).as_deref(), issued(&token)), (Some(&caller), Some(7)));
        assert_eq!(tokens.verify(&token, &Secret::from(&b"other"[..]), now), None);
        for at in 0..token.len() {
            let mut changed = token.clone();
            changed[at] ^= 1;
            assert_eq!(tokens.verify(&changed, &key, now).or(tokens.verify(&token[..at], &key, now)), None);
        }
        let empty = Secret::default();
        assert_eq!(tokens.verify(tokens.sign("root", 7, &empty, now).as_bytes(), &empty, now), None);
    }

    #[test]
    fn use_extends_a_token_at_one_member() {
        let (tokens, key, at) = (Tokens::default(), Secret::from(&b"key"[..]), Duration::from_secs);
        let token = tokens.sign("app", 7, &key, at(0)).into_bytes();
        assert!(
            tokens.verify(&token, &key, at(299)).is_some() && tokens.verify(&token, &key, at(300)).is_none()
        );
        assert_eq!([500, 700, 1000].map(|now| tokens.recall(&token, at(now)).is_some()), [true, true, false]);
    }
}
