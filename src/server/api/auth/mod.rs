//! etcd's `Auth` service, and the identification of callers. [`caller`](super::member::caller) checks their permissions.
//!
//! | file | job |
//! |---|---|
//! | this one | finds out who makes a call |
//! | `service` | logins, and the calls for users and roles |
//! | `passwords`, `turns` | check passwords within limits, and in a fair order |
//! | `tokens`, `jwt` | sign and verify tokens |

mod jwt;
mod passwords;
mod service;
mod tokens;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, header};

pub(crate) use self::jwt::Jwt;
use self::passwords::Passwords;
pub(super) use self::tokens::Tokens;
use super::backend::Backend;
use super::grpc::Remote;
use super::headers::TOKEN;
use super::member::{Member, caller};
use crate::core::auth::{Caller, Summary};
use crate::server::node::client::clock_micros;

pub(crate) struct AuthService {
    member: Arc<Member>,
    backend: Backend,
    passwords: Passwords,
    tokens: Arc<Tokens>,
}

impl AuthService {
    pub(super) fn new(member: Arc<Member>, backend: Backend, tokens: Tokens) -> AuthService {
        AuthService { member, backend, passwords: Passwords::default(), tokens: Arc::new(tokens) }
    }

    /// Identifies the caller. As in etcd, a token takes precedence over a certificate.
    pub(super) async fn identify(
        &self,
        path: &str,
        headers: &HeaderMap,
        remote: &Remote,
    ) -> Option<Arc<Caller>> {
        let Some(token) = token_of(headers) else { return remote.caller.clone() };
        if let Some(caller) = self.tokens.recall(token, now()) {
            return Some(caller);
        }
        // Most tokens are remembered, so the box keeps the state of this wait out of the future of every call.
        Some(Box::pin(self.verify(path, token)).await)
    }

    async fn verify(&self, path: &str, token: &[u8]) -> Arc<Caller> {
        // Another member may have issued the token from a state that this member has yet to apply.
        if let Some(issued) = self.tokens.issued(token)
            && issued > self.member.client.accounts().version
        {
            // The call is going to wait for the end of a replay. A valid token must not be judged before that.
            if !caller::is_served_behind(path) {
                drop(self.member.local_view().await);
            }
            self.member.catch_up().await;
        }
        let Summary { token_key, .. } = self.member.client.accounts();
        self.tokens.verify(token, &token_key, now()).unwrap_or_else(|| Arc::new(Caller::InvalidToken))
    }
}

/// The token of a request. An empty one counts as none.
fn token_of(headers: &HeaderMap) -> Option<&[u8]> {
    let value = headers.get(&TOKEN).or_else(|| headers.get(header::AUTHORIZATION))?;
    if value.is_empty() { None } else { Some(value.as_bytes()) }
}

/// The time since 1970.
fn now() -> Duration {
    Duration::from_micros(clock_micros())
}
