//! Serves clients while the cluster follows etcd. [`takeover`](crate::core::takeover) decides the routes.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Status};

use super::Member;
use crate::core::auth::{self, Caller, Need, permits};
use crate::core::geo::Stamp;
use crate::core::kv::{Revision, View};
use crate::core::machine::{Command, Halt, Outcome, Refusal, Response};
use crate::core::raft;
use crate::core::replica::Failure;
use crate::core::state_machine::{Proposal, authorize_entry};
use crate::core::takeover::{self, Forwarded, Phase, Read, Shipped, TakeoverError, Write, is_read_ready};
use crate::server::api::errors;
use crate::server::api::errors::takeover::{not_serving, of_etcd, timed_out};
use crate::server::api::source::{Etcd, RETRY_PAUSE, is_fenced};
use crate::server::node::SharedEngine;
use crate::server::node::client::OVERSIZED;
use crate::server::proto::method;

/// How long the reply to a forwarded write waits until this member has the write too.
const ECHO_WAIT: Duration = Duration::from_secs(1);

/// The prefixes of the methods that use the keys or the leases.
const FOR_CLIENTS: &[&str] = &[
    method::kv::PREFIX,
    method::watch::PREFIX,
    method::lease::PREFIX,
    method::lock::PREFIX,
    method::election::PREFIX,
];

impl Member {
    /// The error for a method that the phase of the takeover rules out.
    pub(crate) async fn takeover_error(&self, method: &str) -> Option<Status> {
        if [method::geo::LINK, method::geo::HELLO].contains(&method) {
            return Some(TakeoverError::IsMirror.into());
        }
        if self.client.phase().serves_clients()
            || !FOR_CLIENTS.iter().any(|prefix| method.starts_with(prefix))
        {
            return None;
        }
        // Another member may have reported the end of the copy already.
        self.catch_up().await;
        let phase = self.client.phase();
        (!phase.serves_clients()).then(|| not_serving(phase))
    }

    /// Completes when the cluster stops serving clients. A watcher would otherwise wait for events that never come.
    pub(crate) async fn out_of_service(&self) -> Status {
        let mut phases = self.phase.subscribe();
        let phase = phases.wait_for(|phase| !phase.serves_clients()).await;
        not_serving(*phase.expect("`self` has the sender"))
    }

    /// Runs a command as `caller` in the store that takes the writes. A refusal of this cluster is a response.
    pub(crate) async fn submit_as(
        &self,
        command: &Command,
        caller: &Caller,
    ) -> Result<(Response, Option<Stamp>), Status> {
        // The settings and the limits are this cluster's own.
        let is_local = matches!(command, Command::Configure(_) | Command::Limit(_));
        loop {
            if !is_local
                && self.client.phase().is_mirror()
                && let Some(response) = Box::pin(self.submit_to_etcd(command, caller)).await?
            {
                return Ok((response, None));
            }
            let (response, stamp) =
                self.client.submit_of_client(command, caller).await.map_err(|failure| match failure {
                    OVERSIZED => errors::entry_too_large(Some(self.client.entry_bytes(command, caller))),
                    _ => errors::failed(failure),
                })?;
            if !matches!(response.outcome, Outcome::Refused(Refusal::Takeover(TakeoverError::IsMirror))) {
                return Ok((response, stamp));
            }
            // The start of the takeover has overtaken the write. That happens once in the life of a cluster.
            Box::pin(self.client.catch_up()).await.map_err(errors::failed)?;
        }
    }

    /// Forwards a write. Returns `None` if it has had no effect, and the cluster has taken over.
    async fn submit_to_etcd(&self, command: &Command, caller: &Caller) -> Result<Option<Response>, Status> {
        let deadline = Instant::now() + self.client.timeouts().patience;
        let routed = async {
            loop {
                self.client.catch_up().await.map_err(errors::failed)?;
                let phase = self.client.phase();
                let route = Write::route(phase);
                let etcd = match route {
                    Write::Propose => return Ok(None),
                    Write::Refuse => return Err(not_serving(phase)),
                    Write::Forward | Write::Hold => tokio::select! {
                        etcd = self.source.trusted(&self.client), if route == Write::Forward => etcd,
                        () = self.client.phase_where(|next| next != phase) => continue,
                    },
                };
                if let Some(refused) = self.check_forward(command, caller).await? {
                    return Ok(Some(refused));
                }
                let error = match etcd.forward(command).await {
                    Ok(response) => return Ok(Some(response)),
                    Err(error) => error,
                };
                let failure = if is_fenced(&error) { Forwarded::Fenced } else { Forwarded::Failed };
                if !failure.is_routed_again::<Shipped>() {
                    return Err(self.failed_in_etcd(&error));
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        let response = timeout_at(deadline, routed).await.map_err(|_| timed_out())??;
        if let Some(response) = response.as_ref().filter(|it| !matches!(it.outcome, Outcome::Refused(_))) {
            // The write has taken effect, so it succeeds even if this member is late.
            _ = timeout(ECHO_WAIT, self.echo(command, response.revision)).await;
        }
        Ok(response)
    }

    /// Checks what the log would check. etcd cannot, because it sees only this member's user.
    async fn check_forward(&self, command: &Command, caller: &Caller) -> Result<Option<Response>, Status> {
        let client = &self.client;
        if command.may_grow() && client.used_bytes(&client.latest()) >= client.cluster_quota_bytes() {
            return Err(errors::failed(Failure::Refused(raft::Refusal::NoRoom)));
        }
        if permits::<auth::Shipped>(&*client.latest(), caller, Need::Root).is_ok() {
            return Ok(None);
        }
        // The right to use a lease depends on its keys, so the view must have etcd's latest writes.
        let view = self.with_writes_of_etcd().await?;
        let revision = view.position().revision;
        let entry = command.entry(&view, caller, || 0)?.into();
        let checked = spawn_blocking(move || authorize_entry::<auth::Shipped>(&view, &entry)).await;
        match checked.map_err(|_| errors::stopped())? {
            Ok(()) => Ok(None),
            Err(Halt::Refused(refusal)) => {
                Ok(Some(Response { revision, outcome: Outcome::Refused(refusal) }))
            }
            Err(Halt::Engine(error)) => Err(error.into()),
        }
    }

    /// Waits until this member has a forwarded write. As in etcd, even a serializable read then sees it.
    async fn echo(&self, command: &Command, revision: Revision) {
        self.client.view_after(revision).await;
        if let Command::Compact(compacted) = command {
            // If this fails, the leader's poll finds the compaction.
            _ = self.client.submit_in_order(&takeover::Command::Compact(*compacted)).await;
        }
    }

    /// Returns a view with every write that either store has acknowledged before the call.
    pub(crate) async fn read_keys(&self) -> Result<SharedEngine, Status> {
        let view = self.read().await?;
        if Phase::of(&view)?.is_mirror() { Box::pin(self.with_writes_of_etcd()).await } else { Ok(view) }
    }

    /// The same, for a caller that has just made a linearizable read of this cluster.
    pub(crate) async fn with_writes_of_etcd(&self) -> Result<SharedEngine, Status> {
        let read = |etcd: Arc<Etcd>| async move {
            let revision = etcd.revision().await?;
            let is_ready = |view: &SharedEngine| is_read_ready::<Shipped>(view, revision) == Ok(true);
            self.client.view_where(is_ready).await.ok_or_else(errors::stopped)
        };
        Ok(self.ask_etcd(read).await?.unwrap_or_else(|| self.client.view()))
    }

    /// Makes a call that is safe to repeat. Returns `None` if this cluster must answer instead. The caller has just made
    /// a linearizable read of this cluster.
    pub(crate) async fn ask_etcd<T, F: Future<Output = Result<T, Status>>>(
        &self,
        ask: impl Fn(Arc<Etcd>) -> F,
    ) -> Result<Option<T>, Status> {
        let deadline = Instant::now() + self.client.timeouts().patience;
        loop {
            let phase = self.client.phase();
            match Read::route(phase) {
                Read::Local => return Ok(None),
                Read::Refuse => return Err(not_serving(phase)),
                Read::AskSource => {}
            }
            let asked = async {
                let etcd = self.source.trusted(&self.client).await;
                tokio::select! {
                    answer = ask(Arc::clone(&etcd)) => answer.map_err(|error| self.failed_in_etcd(&error)),
                    () = self.source.lost(&etcd) => Err(timed_out()),
                }
            };
            let answer = tokio::select! {
                answer = timeout_at(deadline, Box::pin(asked)) => answer.map_err(|_| timed_out())?,
                () = self.client.phase_where(|next| Read::route(next) != Read::AskSource) => continue,
            };
            match answer {
                Err(error) if error.code() == Code::Unavailable && Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                answer => return answer.map(Some),
            }
        }
    }

    fn failed_in_etcd(&self, error: &Status) -> Status {
        let error = of_etcd(error);
        if error.code() == Code::Unavailable {
            self.source.doubt();
        } else if error.message().ends_with("database space exceeded") {
            self.source.writes_without_space.add(1);
        }
        error
    }
}
