//! The caller of the current call, and the checks of its permissions.
//!
//! The caller is a task-local value for the whole call, so a handler cannot forget to pass it on. A task without one is
//! anonymous. The code that serves every call enforces the method's row in the [table](super::methods):
//!
//! 1. [`admit`] waits until this member has accounts that may decide, and checks that the caller may use the method.
//! 2. [`recheck`] checks the caller again before each reply.
//! 3. [`while_allowed`] ends a stream when a change of the accounts denies it.
//!
//! A read [requires](require) its keys in the view that it reads, and a stream [holds](hold) them. A write carries the
//! caller into the log, and the state machine checks it.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::timeout;
use tonic::Status;

use super::Member;
use crate::core::auth::{Caller, Need, Shipped, permits};
use crate::core::kv::View;
use crate::core::machine::Tables;
pub(crate) use crate::core::requests::access::HeldKeys;
use crate::core::requests::access::{Policy, Span, is_in_doubt};
use crate::core::requests::reads::Wait;
use crate::server::api::errors;
use crate::server::client::needs_login;
use crate::server::node::SharedEngine;

/// How long a member tries to catch up before it denies a call from its own state.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

/// The running handler of a stream. It is boxed so that the code around it is compiled once.
pub(crate) type Handler = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;

/// What is known about the call that a task serves.
#[derive(Clone)]
pub(crate) struct Context {
    member: Arc<Member>,
    /// `None` saves an allocation for an anonymous call.
    caller: Option<Arc<Caller>>,
    policy: Policy,
    held: OnceLock<Arc<HeldKeys>>,
}

tokio::task_local! {
    static CONTEXT: Option<Context>;
}

impl Context {
    pub(crate) fn new(member: Arc<Member>, caller: Option<Arc<Caller>>, path: &str) -> Context {
        Context { member, caller, policy: Policy::of(path), held: OnceLock::new() }
    }

    /// Runs `work` as this call.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CONTEXT.scope(Some(self), work)
    }

    /// Fails unless this member's latest accounts allow the method and the held keys.
    fn check(&self) -> Result<(), Status> {
        let view = self.member.client.latest();
        let caller = self.caller.as_deref().unwrap_or(&Caller::Anonymous);
        Ok(self.policy.check(&*view, caller, self.held.get().map(Arc::as_ref))?)
    }

    fn recheck(&self) -> Result<(), Status> {
        if self.policy.lasts() { self.check() } else { Ok(()) }
    }
}

/// Looks at the context of the current call, if the task serves one.
fn with_context<T>(look: impl FnOnce(&Context) -> T) -> Option<T> {
    CONTEXT.try_with(|context| context.as_ref().map(look)).ok().flatten()
}

/// The member and the policy of the current call.
fn member_and_policy() -> Result<(Arc<Member>, Policy), Status> {
    with_context(|context| (Arc::clone(&context.member), context.policy)).ok_or_else(no_context)
}

/// The member that serves the current call.
pub(crate) fn member() -> Result<Arc<Member>, Status> {
    with_context(|context| Arc::clone(&context.member)).ok_or_else(no_context)
}

/// Looks at the member that serves the current call.
pub(crate) fn with_member<T>(look: impl FnOnce(&Member) -> T) -> Result<T, Status> {
    with_context(|context| look(&context.member)).ok_or_else(no_context)
}

fn no_context() -> Status {
    Status::internal("the call has no caller")
}

/// Lets another task do `work` as the current call.
pub(crate) fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CONTEXT.scope(with_context(Context::clone), work)
}

/// Lets another thread do `work` as the current call.
pub(crate) fn inherit_blocking<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let context = with_context(Context::clone);
    move || CONTEXT.sync_scope(context, work)
}

/// The caller of the current call.
pub(crate) fn current() -> Arc<Caller> {
    identified().unwrap_or_default()
}

/// The same, unless the call is anonymous.
pub(crate) fn identified() -> Option<Arc<Caller>> {
    with_context(|context| context.caller.clone()).flatten()
}

/// Fails unless `view` allows the current caller what it needs.
pub(crate) fn require(view: &impl Tables, need: Need<'_>) -> Result<(), Status> {
    Ok(permits::<Shipped>(view, identified().as_deref().unwrap_or(&Caller::Anonymous), need)?)
}

/// Whether a member serves the method at this path while it catches up.
pub(crate) fn is_served_behind(path: &str) -> bool {
    Policy::of(path).is_served_behind()
}

/// Checks that the caller may use the method at all. For a call with one request, this runs when the request has arrived
/// in full, so a client cannot hold a call open across a revocation.
pub(crate) async fn admit() -> Result<(), Status> {
    let (member, policy) = member_and_policy()?;
    if let Some(wait) = policy.wait(|| member.client.is_replaying()) {
        Box::pin(member.view_after(wait)).await?;
    }
    match policy.need() {
        Some(need) => member.authorize(need).await,
        None => Ok(()),
    }
}

/// Fails if the caller has lost its rights since it was admitted, and the method needs them until its last reply.
pub(crate) fn recheck() -> Result<(), Status> {
    with_context(Context::recheck).unwrap_or(Ok(()))
}

/// Fails if the caller has lost its rights since it was admitted. A handler calls this between a long wait and a change
/// whose log entry names no caller.
pub(crate) fn confirm() -> Result<(), Status> {
    with_context(Context::check).ok_or_else(no_context)?
}

/// Makes the rest of a stream depend on these keys. Fails if the caller may not use them now.
pub(crate) fn hold(keys: HeldKeys) -> Result<(), Status> {
    let hold = |context: &Context| {
        assert!(context.policy.lasts(), "nothing would check the keys");
        assert!(context.held.set(Arc::new(keys)).is_ok(), "a stream holds its keys once");
        context.check()
    };
    with_context(hold).ok_or_else(no_context)?
}

/// Runs the handler of a stream that was admitted, until it ends or the caller loses its rights.
pub(crate) async fn while_allowed(handler: Handler) -> Result<(), Status> {
    let (member, policy) = member_and_policy()?;
    let mut versions = member.client.account_versions();
    let denied = async {
        loop {
            recheck()?;
            versions.changed().await.map_err(|_| errors::stopped())?;
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = handler => outcome,
        outcome = denied, if policy.lasts() => outcome,
    };
    match outcome {
        Err(error) if policy.span == Span::ResumableCall && needs_login(&error) => {
            Err(errors::login_outdated())
        }
        outcome => outcome,
    }
}

impl Member {
    /// The view that ends a wait.
    pub(crate) async fn view_after(&self, wait: Wait) -> Result<Arc<SharedEngine>, Status> {
        let client = &self.client;
        match wait {
            Wait::CaughtUp => client.catch_up().await.map_err(errors::failed)?,
            Wait::Revision(least) => {
                let behind = || errors::behind(client.view().position().revision.0, least.0);
                Box::pin(client.view_after(least)).await.ok_or_else(behind)?;
            }
            Wait::Servable => return self.local_view().await,
        }
        Ok(client.latest())
    }

    /// The view for an answer that needs no quorum. While this member catches up with its leader, the call waits, for at
    /// most the request timeout.
    pub(crate) async fn local_view(&self) -> Result<Arc<SharedEngine>, Status> {
        if let Some(view) = self.client.servable_view() {
            return Ok(view);
        }
        match Box::pin(timeout(self.client.timeouts().patience, self.client.await_servable_view())).await {
            Ok(view) => view.ok_or_else(errors::stopped),
            Err(_) if self.client.role().knows_leader => Err(errors::catching_up()),
            Err(_) => Err(errors::no_leader()),
        }
    }

    /// Fails unless this member's accounts allow the current caller what it needs.
    pub(crate) async fn authorize(&self, need: Need<'_>) -> Result<(), Status> {
        if require(&*self.client.latest(), need).is_ok() {
            return Ok(());
        }
        // Another member may have acknowledged a grant that this one has yet to apply.
        Box::pin(self.catch_up()).await;
        require(&*self.client.latest(), need)
    }

    /// Whether this member's accounts accept the current caller as a user.
    pub(crate) fn knows_caller(&self) -> bool {
        require(&*self.client.latest(), Need::User).is_ok()
    }

    /// Fails if this member may deny the caller only because it lags. Clients do not retry a denied watcher.
    pub(crate) async fn catch_up_with_caller(&self) -> Result<(), Status> {
        let is_in_doubt = is_in_doubt(&*self.client.latest(), &current());
        if is_in_doubt { self.client.catch_up().await.map_err(errors::failed) } else { Ok(()) }
    }

    /// Returns whether the member has caught up.
    pub(crate) async fn catch_up(&self) -> bool {
        matches!(timeout(CATCH_UP_WAIT, self.client.catch_up()).await, Ok(Ok(())))
    }
}
