//! Serves `LeaseKeepAlive`, and batches the renewals of all streams into few log entries.
//!
//! A stream takes the requests that have arrived as one group, and answers them before it takes more. That keeps
//! its answers in order. Later requests wait in its [`Reader`], which bounds their memory.

use std::future::ready;
use std::iter;
use std::sync::{Arc, OnceLock};

use tokio::sync::{mpsc, oneshot};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::{FEATURE, LeaseService, require_leases};
use crate::core::auth::{Access, Caller};
use crate::core::kv::{LeaseId, Revision, View};
use crate::core::machine::{Refusal, Response};
use crate::core::replica::Failure;
use crate::server::api::errors;
use crate::server::api::grpc::stream::{Reader, Writer};
use crate::server::api::grpc::throttle::pay_for_renewals;
use crate::server::node::client::Client;
use crate::server::node::client::renewals::{BATCH_LEASES, Next, Renewal, RenewalError, Renewed};
use crate::server::proto::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};

/// The groups that may wait for an entry. Further streams wait for a place.
const QUEUED_GROUPS_MAX: usize = BATCH_LEASES;

/// The keep-alives of one stream.
type Group = (Vec<LeaseId>, oneshot::Sender<Renewed>);

/// The queue of a member's renewals. Its task starts with the first renewal, and ends when this is dropped.
#[derive(Default)]
pub(super) struct Renewals(OnceLock<mpsc::Sender<Group>>);

impl Renewals {
    async fn renew(&self, client: &Client, ids: Vec<LeaseId>) -> Result<(Revision, Vec<u64>), Status> {
        let queue = self.0.get_or_init(|| {
            let (queue, groups) = mpsc::channel(QUEUED_GROUPS_MAX);
            tokio::spawn(propose_batches(client.clone(), groups));
            queue
        });
        let (reply, renewed) = oneshot::channel();
        queue.send((ids, reply)).await.map_err(|_| errors::stopped())?;
        renewed.await.map_err(|_| errors::stopped())?.map_err(|error| match error {
            RenewalError::Failed(failure) => errors::failed(failure),
            RenewalError::LevelTooLow => Refusal::LevelTooLow.into(),
        })
    }
}

impl LeaseService {
    /// Renews leases in the store that ends them.
    async fn renew(&self, ids: &[LeaseId]) -> Result<(Revision, Vec<u64>), Status> {
        let client = &self.member.client;
        if client.phase().is_mirror() {
            let revision = self.member.read().await?.position().revision;
            let renewed = self.member.ask_etcd(|etcd| async move { etcd.renew(ids).await });
            if let Some(ttls) = Box::pin(renewed).await? {
                return Ok((revision, ttls));
            }
        }
        self.renewals.renew(client, ids.to_vec()).await
    }

    pub(in crate::server::api) async fn keep_alive(
        self: Arc<Self>,
        mut reader: Reader<LeaseKeepAliveRequest>,
        writer: Writer,
    ) -> Result<(), Status> {
        self.member.require_history(FEATURE).await?;
        while let Some(first) = reader.next().await? {
            let mut ids = vec![LeaseId(first.id)];
            while ids.len() < BATCH_LEASES {
                // Tokio's budget would otherwise report an empty queue after 128 requests.
                let next = tokio::select! {
                    biased;
                    next = unconstrained(reader.next()) => next?,
                    () = ready(()) => None,
                };
                let Some(request) = next else { break };
                ids.push(LeaseId(request.id));
            }
            pay_for_renewals(&writer.trace)?;
            let client = &self.member.client;
            let checked_version = client.accounts().version;
            require_leases(&client.view(), Access::Write, &ids, writer.share()).await?;
            let (revision, ttls) = self.renew(&ids).await?;
            // Unless it lags, this member has now applied all entries before the renewal. They may include a revocation.
            if client.accounts().version != checked_version {
                require_leases(&client.view(), Access::Write, &ids, writer.share()).await?;
            }
            let mut response =
                LeaseKeepAliveResponse { header: Some(self.member.header(revision)), id: 0, ttl: 0 };
            for (id, ttl) in ids.into_iter().zip(ttls) {
                response.id = id.0;
                response.ttl = ttl.cast_signed();
                writer.send(&response).await?;
            }
        }
        Ok(())
    }
}

/// Drives one [`Renewal`] at a time.
async fn propose_batches(client: Client, mut queue: mpsc::Receiver<Group>) {
    let epoch = Instant::now();
    let patience = client.timeouts().patience;
    while let Some(first) = queue.recv().await {
        let waiting = iter::once(first).chain(iter::from_fn(|| queue.try_recv().ok()));
        let mut renewal = Renewal::new(waiting, BATCH_LEASES, epoch.elapsed(), patience);
        let (answers, next_batch) = loop {
            let outcome = attempt(&client, &mut renewal).await;
            match renewal.take_outcome(outcome, epoch.elapsed()) {
                Next::Repeat(repeated, at) => {
                    renewal = repeated;
                    sleep_until(epoch + at).await;
                }
                Next::Done(answers, next_batch) => break (answers, next_batch),
            }
        };
        answers.into_iter().for_each(|(reply, renewed)| drop(reply.send(renewed)));
        if epoch.elapsed() < next_batch {
            sleep_until(epoch + next_batch).await;
        }
    }
}

async fn attempt(
    client: &Client,
    renewal: &mut Renewal<oneshot::Sender<Renewed>>,
) -> Result<Response, Failure> {
    let command = renewal.attempt(client.raft_status().term);
    let overtaken = async {
        while !renewal.is_overtaken(client.raft_status().term) {
            sleep(client.timeouts().heartbeat).await;
        }
    };
    tokio::select! {
        biased;
        outcome = client.submit(&command, &Caller::Anonymous) => outcome.map(|(response, _)| response),
        () = overtaken => Err(Failure::Unknown),
    }
}
