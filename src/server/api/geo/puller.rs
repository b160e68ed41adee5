//! Drives the [puller](crate::core::geo::puller) of one prefix and one cluster, and reports its progress.

use std::collections::VecDeque;
use std::future::ready;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::remote::{Remote, RemoteError, in_time};
use crate::core::codec::{DecodeError, from_bytes, to_bytes};
use crate::core::geo::puller::{self, Backoff, Conditions, Hold, Next, RoundLimits};
use crate::core::geo::{Batch, CLOCK_AHEAD_MAX, Conflict, Peer, Refusal};
use crate::core::kv::Key;
use crate::core::replica::Failure;
use crate::server::api::errors;
use crate::server::client::LinkAccess;
use crate::server::node::client::{Client, clock_micros};
use crate::server::node::metrics::pullers::{Activity, SharedProgress};
use crate::server::outside::Responses;
use crate::server::proto::dkv::{PullRequest, Pulled};

/// The least time between two log lines about lost writes, and how much of a key they show.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
const LOGGED_KEY_BYTES: usize = 256;

/// Why a stream ends.
#[derive(Debug, thiserror::Error)]
enum PullError {
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error("the stream has ended")]
    Ended,
    #[error("cannot decode a batch: {0}")]
    Undecodable(DecodeError),
    #[error("{0}")]
    Refused(Refusal),
    #[error("this cluster cannot commit a merge: {}", errors::failed(*.0).message())]
    NotCommitted(Failure),
}

pub(super) struct Puller {
    client: Client,
    access: LinkAccess,
    peer: Peer,
    prefix: Key,
    progress: Arc<SharedProgress>,
    next_log: Instant,
}

impl Puller {
    pub(super) fn new(client: Client, access: LinkAccess, peer: Peer, prefix: Key) -> Puller {
        let progress = client.metrics().pullers.register(peer.id, prefix.clone());
        Puller { client, access, peer, prefix, progress, next_log: Instant::now() }
    }

    /// Runs until the link is removed.
    pub(super) async fn run(mut self) {
        let mut puller = puller::Puller::new(self.peer.id, self.prefix.clone(), self.peer.urls.len());
        loop {
            let url = self.peer.urls.get(puller.url()).cloned().unwrap_or_default();
            let Err(error) = self.pull_from(&url, &mut puller).await else { return };
            let Backoff { pause, is_broken } = puller.fail();
            self.publish(if is_broken {
                Activity::Broken(format!("{url}: {error}"))
            } else {
                Activity::Connecting
            });
            sleep(pause).await;
        }
    }

    /// Steps the puller until it stops or fails.
    async fn pull_from(&mut self, url: &str, puller: &mut puller::Puller) -> Result<(), PullError> {
        let mut remote = None;
        let mut stream = None;
        let mut replies = VecDeque::new();
        loop {
            match puller.step(|| self.client.geo()).map_err(PullError::Refused)? {
                Next::Connect => remote = Some(Remote::connect(url, &self.access).await?),
                Next::Open(pull) => {
                    drop(stream.take());
                    let remote = remote.as_mut().expect("the puller has connected");
                    stream = Some(remote.pull(PullRequest { pull: to_bytes(&pull) }).await?);
                }
                Next::Receive => {
                    let round = receive(stream.as_mut().expect("the puller has opened a stream")).await?;
                    let conditions = Conditions {
                        now_micros: clock_micros(),
                        used_bytes: self.client.used_bytes(&self.client.view()),
                        quota_bytes: self.client.cluster_quota_bytes(),
                    };
                    let merges = puller
                        .take_round(round, &self.client.geo(), conditions)
                        .map_err(PullError::Refused)?;
                    replies = merges.into_iter().map(|merge| self.client.submit_in_order(&merge)).collect();
                }
                Next::AwaitReply => {
                    let reply = replies.pop_front().expect("the merge is proposed");
                    let reply = reply.await.map_err(PullError::NotCommitted)?;
                    let conflicts = puller.take_reply(reply).map_err(PullError::Refused)?;
                    conflicts.iter().for_each(|conflict| self.log(conflict));
                }
                Next::Progress(None) => self.publish(Activity::Syncing),
                Next::Progress(Some(read_at)) => {
                    let age = Duration::from_micros(clock_micros().saturating_sub(read_at));
                    self.progress.lock().caught_up = Some((Instant::now(), age));
                    self.publish(Activity::Streaming);
                }
                Next::Hold(reason, pause) => {
                    stream = None;
                    self.publish(Activity::Held(explain(reason)));
                    sleep(pause).await;
                }
                Next::Stop => return Ok(()),
            }
        }
    }

    /// Logs when a problem begins or ends.
    fn publish(&self, activity: Activity) {
        let before = mem::replace(&mut self.progress.lock().activity, activity.clone());
        let name = &self.peer.name;
        let prefix = self.prefix.escape_ascii();
        let state = activity.name();
        match activity.problem() {
            Some(problem) if before.name() != state => {
                tracing::warn!("link {name} for {prefix} is {state}: {problem}")
            }
            None if before.problem().is_some() => tracing::info!("link {name} for {prefix} is {state}"),
            _ => {}
        }
    }

    fn log(&mut self, Conflict { key, winner, loser, is_overwritten }: &Conflict) {
        if Instant::now() >= self.next_log {
            self.next_log = Instant::now() + LOG_INTERVAL;
            let name = &self.peer.name;
            let key = key[..key.len().min(LOGGED_KEY_BYTES)].escape_ascii();
            let side = if *is_overwritten { "local" } else { "remote" };
            tracing::warn!("link {name}: conflict on \"{key}\": the {side} write {loser} lost to {winner}");
        }
    }
}

fn explain(reason: Hold) -> String {
    match reason {
        Hold::Ahead(ahead) => format!(
            "the other cluster's stamps are {ahead:.1?} ahead of this member's clock, and the limit is \
             {CLOCK_AHEAD_MAX:?}: synchronize the clocks"
        ),
        Hold::Quota => {
            "this cluster exceeds --quota-backend-bytes by a quarter: delete keys here, or raise the quota"
                .to_owned()
        }
    }
}

/// Waits for a batch, and adds those that have arrived behind it. Each comes with the time at which it was read.
async fn receive(stream: &mut Responses<Pulled>) -> Result<Vec<(Batch, u64)>, PullError> {
    let first = in_time(stream.message()).await?.ok_or(PullError::Ended)?;
    let mut size_bytes = first.batch.len();
    let mut round = vec![first];
    while RoundLimits::default().admits_more(round.len(), size_bytes) {
        let next = tokio::select! {
            biased;
            next = stream.message() => next.map_err(RemoteError::from)?,
            () = ready(()) => None,
        };
        let Some(next) = next else { break };
        size_bytes += next.batch.len();
        round.push(next);
    }
    let decode = |Pulled { batch, clock }| Ok((from_bytes(&batch).map_err(PullError::Undecodable)?, clock));
    round.into_iter().map(decode).collect()
}
