//! Serves `Pull`: sends batch after batch without waiting for an answer. HTTP/2's flow control paces the stream.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::Status;

use super::remote::SILENCE_MAX;
use super::{GeoService, refused};
use crate::core::auth::Need;
use crate::core::codec::{from_bytes, to_bytes};
use crate::core::geo::{LINKS_MAX, PREFIXES_MAX, Pull, Refusal, Shipped, read_batch};
use crate::core::kv::View;
use crate::server::api::errors;
use crate::server::api::grpc::budget::Held;
use crate::server::api::grpc::stream::Writer;
use crate::server::api::member::caller;
use crate::server::node::client::clock_micros;
use crate::server::node::metrics::pullers::HEARTBEAT;
use crate::server::proto::dkv::{PullRequest, Pulled};

/// How many streams a member serves. Each may hold two batches, and that of a cut link stays until a ping fails.
pub(crate) const PULLS_MAX: usize = 4 * LINKS_MAX * PREFIXES_MAX;

/// How long changes gather after a batch. Each batch costs the other cluster a log entry.
const COALESCE: Duration = Duration::from_millis(10);

impl GeoService {
    pub(crate) async fn pull(
        self: Arc<Self>,
        request: PullRequest,
        memory: Held,
        writer: Writer,
    ) -> Result<(), Status> {
        let _slot = self.pulls.try_acquire().map_err(|_| errors::too_many())?;
        let pull = from_bytes(&request.pull).map_err(|error| errors::malformed(&error.to_string()))?;
        drop((request, memory));
        self.confirm_current().await?;
        let confirming = async {
            loop {
                sleep(HEARTBEAT).await;
                self.confirm_current().await?;
            }
        };
        tokio::select! {
            outcome = self.send_batches(pull, &writer) => outcome,
            outcome = confirming => outcome,
        }
    }

    /// Fails if this member is cut off or lags behind its cluster. Its heartbeats would hide that changes are missing.
    async fn confirm_current(&self) -> Result<(), Status> {
        self.member.client.raft_status().leader.ok_or_else(errors::no_leader)?;
        let read = timeout(SILENCE_MAX, self.member.client.read()).await.map_err(|_| errors::no_leader())?;
        read.map(drop).map_err(errors::failed)
    }

    async fn send_batches(&self, mut pull: Pull, writer: &Writer) -> Result<(), Status> {
        let mut heartbeat = Instant::now();
        while self.member.client.role().knows_leader {
            let view = self.member.client.view();
            let clock = clock_micros();
            caller::require(&view, Need::Root)?;
            let applied = view.position().applied;
            let read = writer.share().walk(&view, true, move |view| {
                read_batch::<Shipped>(view, &pull)?.map_err(|refusal| explain(&refusal))
            });
            let batch = read.await?;
            drop(view);
            pull = batch.next_pull();
            if pull != batch.pull || Instant::now() >= heartbeat {
                writer.send(&Pulled { batch: to_bytes(&batch), clock }).await?;
                heartbeat = Instant::now() + HEARTBEAT;
            }
            if batch.is_complete {
                sleep(COALESCE).await;
                drop(
                    timeout_at(
                        heartbeat,
                        self.member.client.view_where(|view| view.position().applied != applied),
                    )
                    .await,
                );
            } else {
                yield_now().await;
            }
        }
        Err(errors::no_leader())
    }
}

/// The error for the operator of the cluster that pulls.
fn explain(refusal: &Refusal) -> Status {
    match refusal {
        Refusal::NotLinked => Status::failed_precondition(
            "the other cluster has not linked this prefix to this cluster: run `dkv geo link` there",
        ),
        _ => refused(refusal),
    }
}
