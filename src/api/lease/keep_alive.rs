//! Serves `LeaseKeepAlive`, and batches the renewals of all streams into few log entries.
//!
//! A stream takes the requests that have arrived as one group, and answers them before it takes more. That keeps
//! its answers in order. Later requests wait in its [`Reader`], which bounds their memory.

use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use super::{FEATURE, LeaseService};
use crate::api::errors;
use crate::api::grpc::stream::{Reader, Writer};
use crate::api::member::caller;
use crate::auth::{Access, Caller, Need};
use crate::kv::{LeaseId, Revision};
use crate::machine::{Command, Outcome, Refusal};
use crate::node::client::Client;
use crate::proto::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use crate::raft;
use crate::replica::Failure;

/// The least time between two entries of one member, unless the first one was full.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// The most requests in a group. An entry takes no further group once it has this many.
const BATCH_LEASES: usize = 4096;

/// The groups that may wait for an entry. Further streams wait for a place.
const QUEUED_GROUPS_MAX: usize = BATCH_LEASES;

/// The revision at the renewal, and the time to live of each lease in seconds.
type Renewed = Result<(Revision, Vec<u64>), Status>;

/// The keep-alives of one stream.
struct Group {
    ids: Vec<LeaseId>,
    reply: oneshot::Sender<Renewed>,
}

/// The queue of a member's renewals. Its task starts with the first renewal, and ends when this is dropped.
#[derive(Default)]
pub(super) struct Renewals(OnceLock<mpsc::Sender<Group>>);

impl Renewals {
    async fn renew(&self, client: &Client, ids: Vec<LeaseId>) -> Renewed {
        let queue = self.0.get_or_init(|| {
            let (queue, groups) = mpsc::channel(QUEUED_GROUPS_MAX);
            tokio::spawn(propose_batches(client.clone(), groups));
            queue
        });
        let (reply, renewed) = oneshot::channel();
        queue.send(Group { ids, reply }).await.map_err(|_| errors::stopped())?;
        renewed.await.map_err(|_| errors::stopped())?
    }
}

impl LeaseService {
    pub(in crate::api) async fn keep_alive(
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
            let view = self.member.client.view();
            ids.iter().try_for_each(|id| caller::require(&view, Need::Lease(Access::Write, *id)))?;
            drop(view);
            let (revision, ttls) = self.renewals.renew(&self.member.client, ids.clone()).await?;
            let mut response =
                LeaseKeepAliveResponse { header: Some(self.member.header(revision)), id: 0, ttl: 0 };
            for (id, ttl) in ids.into_iter().zip(ttls) {
                (response.id, response.ttl) = (id.0, ttl.cast_signed());
                writer.send(&response).await?;
            }
        }
        Ok(())
    }
}

/// Proposes one entry at a time, with the groups that have arrived since the previous one.
async fn propose_batches(client: Client, mut queue: mpsc::Receiver<Group>) {
    while let Some(first) = queue.recv().await {
        let next_batch = Instant::now() + BATCH_INTERVAL;
        let (mut ids, mut replies) = (Vec::new(), Vec::new());
        for group in std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok())) {
            replies.push((group.ids.len(), group.reply));
            ids.extend(group.ids);
            if ids.len() >= BATCH_LEASES {
                break;
            }
        }
        let is_full = ids.len() >= BATCH_LEASES;
        let mut renewed = propose(&client, ids).await.map(|(revision, ttls)| (revision, ttls.into_iter()));
        for (count, reply) in replies {
            drop(reply.send(match &mut renewed {
                Ok((revision, ttls)) => Ok((*revision, ttls.take(count).collect())),
                Err(status) => Err(status.clone()),
            }));
        }
        if !is_full {
            sleep_until(next_batch).await;
        }
    }
}

/// Renews leases. A renewal may be applied twice, so it is repeated until the request timeout if its leader is lost.
async fn propose(client: &Client, ids: Vec<LeaseId>) -> Renewed {
    let (command, timeouts) = (Command::Renew(ids), client.timeouts());
    let deadline = Instant::now() + timeouts.patience;
    loop {
        // A proposal that went to a dead leader fails only an election timeout after the next one is elected. A
        // short lease cannot wait for that.
        let term = client.raft_status().term;
        let replaced = async {
            while client.raft_status().term == term {
                sleep(timeouts.heartbeat).await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = client.submit(&command, &Caller::Anonymous) => outcome.map(|(response, _)| response),
            () = replaced => Err(Failure::Unknown),
        };
        match outcome.map(|response| (response.revision, response.outcome)) {
            Ok((revision, Outcome::Renewed(ttls))) => return Ok((revision, ttls)),
            // A renewal has no other reason to be refused.
            Ok(_) => return Err(Refusal::LevelTooLow.into()),
            Err(Failure::Unknown | Failure::Lost | Failure::Refused(raft::Refusal::NotLeader { .. }))
                if Instant::now() < deadline =>
            {
                sleep(BATCH_INTERVAL).await
            }
            Err(failure) => return Err(errors::failed(failure)),
        }
    }
}
