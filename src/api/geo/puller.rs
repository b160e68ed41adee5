//! Pulls one prefix from one cluster, and proposes the merges.
//!
//! The batches that arrive during one commit are proposed together, so a slow commit does not limit the throughput. If
//! one of them is lost, the later ones are refused, and the stream is opened again at the stored cursor.

use std::future::ready;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tonic::Streaming;

use super::remote::{LinkAccess, Remote, RemoteError, in_time};
use crate::api::errors;
use crate::codec::{DecodeError, from_bytes, to_bytes};
use crate::geo::{Batch, CLOCK_AHEAD_MAX, Command, Conflict, Peer, Refusal, Reply};
use crate::kv::Key;
use crate::node::client::{Client, clock_micros};
use crate::node::metrics::pullers::{Activity, SharedProgress};
use crate::proto::dkv::{PullRequest, Pulled};
use crate::replica::Failure;

/// The pause after a failure. It doubles each time that all URLs have failed.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The pause after a batch that is held back.
const HOLD: Duration = Duration::from_secs(1);

/// No further batch joins a round of this size.
const ROUND_BYTES: usize = 1 << 20;
const ROUND_BATCHES: usize = 256;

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
    /// The failures since the last batch.
    failures: usize,
    next_log: Instant,
}

impl Puller {
    pub(super) fn new(client: Client, access: LinkAccess, peer: Peer, prefix: Key) -> Puller {
        let progress = client.metrics().pullers.register(peer.id, prefix.clone());
        Puller { client, access, peer, prefix, progress, failures: 0, next_log: Instant::now() }
    }

    /// Tries the URLs in turn, until the link is removed.
    pub(super) async fn run(mut self) {
        let urls = self.peer.urls.clone();
        for url in urls.iter().cycle() {
            let Err(error) = self.pull_from(url).await else { return };
            self.failures += 1;
            let rounds = u32::try_from(self.failures / urls.len()).unwrap_or(u32::MAX);
            self.publish(if rounds == 0 {
                Activity::Connecting
            } else {
                Activity::Broken(format!("{url}: {error}"))
            });
            sleep((BACKOFF_MIN * 2u32.saturating_pow(rounds)).min(BACKOFF_MAX)).await;
        }
    }

    async fn pull_from(&mut self, url: &str) -> Result<(), PullError> {
        if self.client.geo().space(&self.prefix).is_some_and(|space| space.is_rolled_back) {
            return Err(PullError::Refused(Refusal::RolledBack));
        }
        let mut remote = Remote::connect(url, &self.access).await?;
        while let Some(mut expected) = self.client.geo().pull(self.peer.id, &self.prefix) {
            let mut stream = remote.pull(PullRequest { pull: to_bytes(&expected) }).await?;
            while self.client.geo().pull(self.peer.id, &self.prefix).as_ref() == Some(&expected) {
                let mut round = Vec::new();
                for Pulled { batch, clock } in receive(&mut stream).await? {
                    let batch: Batch = from_bytes(&batch).map_err(PullError::Undecodable)?;
                    if mem::replace(&mut expected, batch.next_pull()) != batch.pull {
                        return Err(PullError::Refused(Refusal::Stale));
                    }
                    round.push((batch, clock));
                }
                let held = round
                    .iter()
                    .enumerate()
                    .find_map(|(at, (batch, _))| Some((at, self.reason_to_hold(batch)?)));
                round.truncate(held.as_ref().map_or(usize::MAX, |(at, _)| *at));
                self.merge(round).await?;
                self.failures = 0;
                if let Some((_, reason)) = held {
                    // The batch is pulled again, because the other cluster may remove the cause.
                    drop(stream);
                    self.publish(Activity::Held(reason));
                    sleep(HOLD).await;
                    break;
                }
            }
        }
        Ok(())
    }

    /// Merges consecutive batches. Each comes with the time at which the other cluster read it.
    async fn merge(&mut self, round: Vec<(Batch, u64)>) -> Result<(), PullError> {
        let (state, mut proposed) = (self.client.geo(), Vec::new());
        for (batch, clock) in round {
            let complete_at = batch.is_complete.then_some(clock);
            proposed.push((
                state.has_news(&batch).then(|| self.client.submit_in_order(&Command::Merge(batch))),
                complete_at,
            ));
        }
        for (reply, complete_at) in proposed {
            if let Some(reply) = reply {
                match reply.await.map_err(PullError::NotCommitted)? {
                    Reply::Merged(conflicts) => conflicts.iter().for_each(|conflict| self.log(conflict)),
                    Reply::Refused(refusal @ (Refusal::Malformed | Refusal::RolledBack)) => {
                        return Err(PullError::Refused(refusal));
                    }
                    // The cursor has moved, or the link is gone.
                    _ => break,
                }
            }
            if let Some(clock) = complete_at {
                let age = Duration::from_micros(clock_micros().saturating_sub(clock));
                self.progress.lock().caught_up = Some((Instant::now(), age));
            }
            self.publish(if complete_at.is_some() { Activity::Streaming } else { Activity::Syncing });
        }
        Ok(())
    }

    /// Merges may exceed the quota by a quarter, so that two clusters that are full can still exchange their deletes.
    fn reason_to_hold(&self, batch: &Batch) -> Option<String> {
        let (now, quota) = (clock_micros(), self.client.quota_bytes());
        if batch.is_too_far_ahead(now) {
            let ahead = Duration::from_micros(batch.clock - now);
            return Some(format!(
                "the other cluster's stamps are {ahead:.1?} ahead of this member's clock, and the limit is \
                 {CLOCK_AHEAD_MAX:?}: synchronize the clocks"
            ));
        }
        let is_full = self.client.used_bytes(&self.client.view()) >= quota.saturating_add(quota / 4);
        (is_full && batch.changes.iter().any(|change| change.version.value.is_some())).then(|| {
            "this cluster exceeds --quota-backend-bytes by a quarter: delete keys here, or raise the quota".to_owned()
        })
    }

    /// Logs when a problem begins or ends.
    fn publish(&self, activity: Activity) {
        let before = mem::replace(&mut self.progress.lock().activity, activity.clone());
        let (name, prefix, state) = (&self.peer.name, self.prefix.escape_ascii(), activity.name());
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
            let (name, key) = (&self.peer.name, key[..key.len().min(LOGGED_KEY_BYTES)].escape_ascii());
            let side = if *is_overwritten { "local" } else { "remote" };
            tracing::warn!("link {name}: conflict on \"{key}\": the {side} write {loser} lost to {winner}");
        }
    }
}

/// Waits for a message, and adds those that have arrived behind it.
async fn receive(stream: &mut Streaming<Pulled>) -> Result<Vec<Pulled>, PullError> {
    let first = in_time(stream.message()).await?.ok_or(PullError::Ended)?;
    let (mut size_bytes, mut round) = (first.batch.len(), vec![first]);
    while size_bytes < ROUND_BYTES && round.len() < ROUND_BATCHES {
        let next = tokio::select! {
            biased;
            next = stream.message() => next.map_err(RemoteError::from)?,
            () = ready(()) => None,
        };
        let Some(next) = next else { break };
        size_bytes += next.batch.len();
        round.push(next);
    }
    Ok(round)
}
