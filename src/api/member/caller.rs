//! The caller of the current call, and the checks of its permissions.
//!
//! The caller is a task-local value for the whole call, so a handler cannot forget to pass it on. A task without one is
//! anonymous. [`admit`] checks that the caller may use the method. A read then [requires](require) its keys in the view
//! that it reads. A write carries the caller into the log, and the state machine checks it.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;

use super::Member;
use super::methods::{self, Audience};
use crate::api::errors;
use crate::auth::{Caller, Need, Shipped, permits};
use crate::machine::Tables;

/// How long a member tries to catch up before it denies a call from its own state.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

/// What is known about the call that a task serves.
#[derive(Clone)]
pub(crate) struct Context {
    member: Arc<Member>,
    /// `None` saves an allocation for an anonymous call.
    caller: Option<Arc<Caller>>,
    audience: Audience,
    shows_condition: bool,
}

tokio::task_local! {
    static CONTEXT: Option<Context>;
}

impl Context {
    pub(crate) fn new(member: Arc<Member>, caller: Option<Arc<Caller>>, path: &str) -> Context {
        Context {
            member,
            caller,
            audience: Audience::of(path),
            shows_condition: methods::shows_condition(path),
        }
    }

    /// Runs `work` as this call.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CONTEXT.scope(Some(self), work)
    }
}

/// Lets another task do `work` as the current call.
pub(crate) fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CONTEXT.scope(CONTEXT.try_with(Clone::clone).ok().flatten(), work)
}

/// The caller of the current call.
pub(crate) fn current() -> Arc<Caller> {
    identified().unwrap_or_default()
}

/// The same, unless the call is anonymous.
pub(crate) fn identified() -> Option<Arc<Caller>> {
    CONTEXT.try_with(|context| context.as_ref()?.caller.clone()).ok().flatten()
}

/// Fails unless `view` allows the current caller what it needs.
pub(crate) fn require(view: &impl Tables, need: Need<'_>) -> Result<(), Status> {
    Ok(permits::<Shipped>(view, identified().as_deref().unwrap_or(&Caller::Anonymous), need)?)
}

/// Checks that the caller may use the method at all. This runs when the request has arrived in full, so a client cannot
/// hold a call open across a revocation.
pub(crate) async fn admit() -> Result<(), Status> {
    let context = CONTEXT.try_with(|context| {
        context.as_ref().map(|it| (Arc::clone(&it.member), it.audience, it.shows_condition))
    });
    let (member, audience, shows_condition) =
        context.ok().flatten().ok_or_else(|| Status::internal("the call has no caller"))?;
    let need = match audience {
        Audience::Anyone => return Ok(()),
        Audience::Users => Need::User,
        Audience::Root => Need::Root,
        Audience::CurrentRoot => {
            return require(&Box::pin(member.read()).await?, Need::Root);
        }
    };
    if !shows_condition {
        member.await_first_catch_up().await?;
    }
    if require(&*member.client.latest(), need).is_ok() {
        return Ok(());
    }
    Box::pin(member.catch_up()).await;
    require(&*member.client.latest(), need)
}

impl Member {
    /// Holds calls back while a new member replays the log. It passes through old accounts then, and through the time before
    /// authentication was on. A member that has applied its own announcement is past that, even after a restart.
    pub(crate) async fn await_first_catch_up(&self) -> Result<(), Status> {
        if self.has_caught_up.load(Ordering::Acquire) {
            return Ok(());
        }
        let announced = self.client.announced_members();
        let status = self.client.raft_status();
        if announced.is_empty() && status.configuration.is_voter(status.id) {
            // This is an initial member that has replayed nothing yet.
            return Ok(());
        } else if !announced.contains(&status.id) {
            Box::pin(self.client.catch_up()).await.map_err(errors::failed)?;
        }
        self.has_caught_up.store(true, Ordering::Release);
        Ok(())
    }

    /// Fails if this member may deny the caller only because it lags. Clients do not retry a denied watcher.
    pub(crate) async fn catch_up_with_caller(&self) -> Result<(), Status> {
        let is_ahead =
            matches!(*current(), Caller::Token { issued, .. } if issued > self.client.accounts().version);
        let is_in_doubt = is_ahead || require(&*self.client.latest(), Need::User).is_err();
        if is_in_doubt { self.client.catch_up().await.map_err(errors::failed) } else { Ok(()) }
    }

    /// Returns whether the member has caught up.
    pub(crate) async fn catch_up(&self) -> bool {
        matches!(timeout(CATCH_UP_WAIT, self.client.catch_up()).await, Ok(Ok(())))
    }
}
