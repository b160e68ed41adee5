//! Finds out who makes a call, and asks [`permits()`] on that caller's behalf.
//!
//! The caller is a task-local value for the whole call. A task without one is anonymous.
//!
//! | file | job |
//! |---|---|
//! | this one | the caller, and the check that follows the arrival of a request |
//! | `methods` | who may call each method |
//! | `service`, `errors` | etcd's `Auth` service, and its error texts |
//! | `passwords`, `tokens`, `jwt` | check passwords within limits; sign and verify tokens |

mod jwt;
mod passwords;
mod service;
mod tokens;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::{Extensions, HeaderMap, header};
use tokio::time::timeout;
use tonic::Status;

pub(crate) use self::jwt::Jwt;
pub(super) use self::passwords::Passwords;
pub(super) use self::service::SERVICE;
pub(super) use self::tokens::Tokens;
use super::Api;
use super::member::methods::{self, Audience};
use crate::auth::{Caller, Need, Shipped, Summary, permits};
use crate::machine::Tables;
use crate::node::client::clock_micros;
use crate::tls::ClientName;

/// How long a member tries to catch up before it denies a call from its own state.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

/// What is known about the call that a task serves.
#[derive(Clone)]
pub(super) struct Context {
    api: Arc<Api>,
    /// `None` saves an allocation for an anonymous call.
    caller: Option<Arc<Caller>>,
    audience: Audience,
    shows_condition: bool,
}

tokio::task_local! {
    static CONTEXT: Option<Context>;
}

impl Context {
    /// Runs `work` as this call.
    pub(super) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CONTEXT.scope(Some(self), work)
    }
}

/// Lets another task do `work` as the current call.
pub(super) fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CONTEXT.scope(CONTEXT.try_with(Clone::clone).ok().flatten(), work)
}

/// The caller of the current call.
pub(super) fn caller() -> Arc<Caller> {
    CONTEXT.try_with(|context| context.as_ref()?.caller.clone()).ok().flatten().unwrap_or_default()
}

/// Fails unless `view` allows the current caller what it needs.
pub(super) fn require(view: &impl Tables, need: Need<'_>) -> Result<(), Status> {
    let caller = CONTEXT.try_with(|context| context.as_ref()?.caller.clone()).ok().flatten();
    Ok(permits::<Shipped>(view, caller.as_deref().unwrap_or(&Caller::Anonymous), need)?)
}

/// Checks that the caller may use the method at all. This runs when the request has arrived in full, so a client cannot
/// hold a call open across a revocation.
pub(super) async fn admit() -> Result<(), Status> {
    let context = CONTEXT.try_with(|context| {
        context.as_ref().map(|it| (Arc::clone(&it.api), it.audience, it.shows_condition))
    });
    let (api, audience, shows_condition) =
        context.ok().flatten().ok_or_else(|| Status::internal("the call has no caller"))?;
    let need = match audience {
        Audience::Anyone => return Ok(()),
        Audience::Users => Need::User,
        Audience::Root => Need::Root,
        Audience::CurrentRoot => {
            return require(&Box::pin(api.client.read()).await.map_err(super::errors::failed)?, Need::Root);
        }
    };
    if !shows_condition {
        api.await_first_catch_up().await?;
    }
    if require(&*api.client.latest(), need).is_ok() {
        return Ok(());
    }
    Box::pin(api.catch_up()).await;
    require(&*api.client.latest(), need)
}

impl Api {
    /// Sets the kind of tokens. `ttl` is the lifetime of those that are not JWTs.
    #[must_use]
    pub(crate) fn with_tokens(self, ttl: Duration, jwt: Option<Arc<Jwt>>) -> Api {
        Api { tokens: Arc::new(Tokens::new(ttl, jwt, self.cluster)), ..self }
    }

    /// Identifies the caller. As in etcd, a token takes precedence over a certificate.
    pub(super) async fn context(
        self: &Arc<Api>,
        path: &str,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Context {
        let token = headers.get("token").or_else(|| headers.get(header::AUTHORIZATION));
        let caller = match token.map(|token| token.as_bytes()).filter(|token| !token.is_empty()) {
            Some(token) => Some(match self.tokens.recall(token, now()) {
                Some(caller) => caller,
                None => Box::pin(self.verify(token)).await,
            }),
            None => extensions.get().map(|ClientName(name)| Arc::new(Caller::Certificate(name.to_string()))),
        };
        Context {
            api: Arc::clone(self),
            caller,
            audience: Audience::of(path),
            shows_condition: methods::shows_condition(path),
        }
    }

    async fn verify(&self, token: &[u8]) -> Arc<Caller> {
        // Another member may have issued it from a state that this member has yet to apply.
        if self.tokens.issued(token) > Some(self.client.accounts().version) {
            self.catch_up().await;
        }
        let Summary { token_key, .. } = self.client.accounts();
        self.tokens.verify(token, &token_key, now()).unwrap_or_else(|| Arc::new(Caller::InvalidToken))
    }

    /// Holds calls back while a new member replays the log. It passes through old accounts then, and through the time before
    /// authentication was on. A member that has applied its own announcement is past that, even after a restart.
    pub(super) async fn await_first_catch_up(&self) -> Result<(), Status> {
        if self.has_caught_up.load(Ordering::Acquire) {
            return Ok(());
        }
        let (announced, status) = (self.client.announced_members(), self.client.raft_status());
        if announced.is_empty() && status.configuration.is_voter(status.id) {
            // This is an initial member that has replayed nothing yet.
            return Ok(());
        } else if !announced.contains(&status.id) {
            Box::pin(self.client.catch_up()).await.map_err(super::errors::failed)?;
        }
        self.has_caught_up.store(true, Ordering::Release);
        Ok(())
    }

    /// Fails if this member may deny the caller only because it lags. Clients do not retry a denied watcher.
    pub(super) async fn catch_up_with_caller(&self) -> Result<(), Status> {
        let is_ahead =
            matches!(*caller(), Caller::Token { issued, .. } if issued > self.client.accounts().version);
        let is_in_doubt = is_ahead || require(&*self.client.latest(), Need::User).is_err();
        if is_in_doubt { self.client.catch_up().await.map_err(super::errors::failed) } else { Ok(()) }
    }

    /// Returns whether the member has caught up.
    async fn catch_up(&self) -> bool {
        matches!(timeout(CATCH_UP_WAIT, self.client.catch_up()).await, Ok(Ok(())))
    }
}

/// The time since 1970.
fn now() -> Duration {
    Duration::from_micros(clock_micros())
}
