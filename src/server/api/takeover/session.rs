//! Proposes the leader's steps. Any error ends the session, because a step without a reply may still be applied.

use std::collections::VecDeque;
use std::future::pending;
use std::pin::Pin;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tonic::Status;

use super::oversized::Oversized;
use crate::core::takeover::{Command, Step};
use crate::server::api::errors;
use crate::server::api::source::POLL_INTERVAL;
use crate::server::node::client::Client;
use crate::server::node::runtime::random;

/// How many batches may be on their way through the log. Each has at most 1 MiB and one more change.
const BATCHES_IN_FLIGHT_MAX: usize = 4;

type Reply = Pin<Box<dyn Future<Output = Result<(), Status>> + Send + Sync>>;

/// Proposes a command at once. The future waits until it is applied.
pub(super) fn propose(client: &Client, command: &Command) -> Reply {
    let reply = client.submit_in_order(command);
    Box::pin(async move { Ok(reply.await.map_err(errors::failed)??) })
}

/// Runs work that may wait for a disk.
pub(super) async fn blocking<T: Send + 'static, E: Into<Status> + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, Status> {
    spawn_blocking(work).await.map_err(|_| errors::stopped())?.map_err(Into::into)
}

/// Whether the store is too large to take more of etcd's changes. The margin lets deletes arrive after puts have stopped.
pub(super) fn exceeds_quota(client: &Client) -> bool {
    let quota_bytes = client.cluster_quota_bytes();
    client.latest().size_bytes() > quota_bytes.saturating_add(quota_bytes / 4)
}

pub(super) struct Session {
    pub(super) client: Client,
    id: u64,
}

impl Session {
    pub(super) async fn open(client: &Client) -> Result<Session, Status> {
        let id = random()?;
        propose(client, &Command::Open(id)).await?;
        Ok(Session { client: client.clone(), id })
    }

    pub(super) fn propose(&self, step: Step) -> Reply {
        propose(&self.client, &Command::Step { session: self.id, step })
    }

    /// Fails once a deposed leader has opened a session after this one.
    pub(super) fn check_open(&self) -> Result<(), Status> {
        let is_open = self.client.takeover().session == Some(self.id);
        if is_open { Ok(()) } else { Err(crate::core::takeover::TakeoverError::Outdated.into()) }
    }
}

/// The batches that are proposed and not yet applied.
#[derive(Default)]
pub(super) struct Pipeline(VecDeque<Reply>);

impl Pipeline {
    /// Proposes a batch, and returns when there is room for the next.
    pub(super) async fn send(&mut self, session: &Session, batch: Step) -> Result<(), Status> {
        Oversized::check(&batch)?;
        // Each member's status names this wait.
        while exceeds_quota(&session.client) {
            sleep(POLL_INTERVAL).await;
        }
        self.0.push_back(session.propose(batch));
        if self.0.len() >= BATCHES_IN_FLIGHT_MAX {
            self.next_reply().await?;
        }
        Ok(())
    }

    /// Waits for the oldest batch, or for ever if there is none. It may be cancelled.
    pub(super) async fn next_reply(&mut self) -> Result<(), Status> {
        let Some(oldest) = self.0.front_mut() else { return pending().await };
        let reply = oldest.await;
        self.0.pop_front();
        reply
    }

    pub(super) async fn drain(&mut self) -> Result<(), Status> {
        while !self.0.is_empty() {
            self.next_reply().await?;
        }
        Ok(())
    }
}
