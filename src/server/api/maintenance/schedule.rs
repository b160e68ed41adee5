//! Takes the [scheduled backups](crate::server::node::backups) while this member leads.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::MaintenanceService;
use crate::core::auth::{Caller, ROOT};
use crate::server::api::grpc::budget::Budget;
use crate::server::api::member::caller::Context;
use crate::server::node::backups::{Backups, Keeper};
use crate::server::proto::method;

/// How often the member checks whether it leads, and who its peers are.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The pause after a failure. It doubles with each further one, up to the interval between backups.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A member without a leader looks at the target after this time, which is longer than an election takes.
const LOOKUP_ELECTIONS: u32 = 3;

/// It then looks again after each pause, because a leader elsewhere may go on with the backups.
const LOOKUP_PAUSE: Duration = Duration::from_secs(60);

/// Stops the backup in progress when the task ends, so that its thread releases the store.
struct Running(Arc<Backups>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Runs `work` on a thread that may block.
async fn with_keeper<T: Send + 'static>(
    keeper: &Arc<Mutex<Keeper>>,
    work: impl FnOnce(&mut Keeper) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let keeper = Arc::clone(keeper);
    spawn_blocking(move || work(&mut keeper.lock().expect("no holder panics"))).await?
}

impl MaintenanceService {
    /// Runs until it is dropped.
    pub(crate) async fn run_schedule(&self, backups: Arc<Backups>, budget: &Budget) {
        let Running(backups) = &Running(backups);
        let client = &self.member.client;
        let health = &backups.health;
        let keeper = Arc::new(Mutex::new(Keeper::new(Arc::clone(backups))));
        let mut next = Instant::now();
        let mut pause = RETRY_PAUSE;
        let lookup_delay = LOOKUP_ELECTIONS * client.timeouts().election;
        let mut next_lookup = Instant::now() + lookup_delay;
        loop {
            sleep(POLL_INTERVAL).await;
            // The target must learn of a new member at once. If the record is unreadable, the next attempt says so.
            if with_keeper(&keeper, Keeper::follow_members).await.unwrap_or(false) {
                next = Instant::now();
            }
            let status = client.raft_status();
            let is_leading = status.leader == Some(status.id);
            health.set_leading(is_leading);
            // After a lost quorum, the operator must choose between a restore and a recovery, and only followers may be left.
            if status.leader.is_some() {
                next_lookup = Instant::now() + lookup_delay;
            } else if Instant::now() >= next_lookup {
                if let Err(error) = with_keeper(&keeper, Keeper::look_up_latest).await {
                    tracing::warn!("cannot list the backups in {}: {error}", backups.location);
                }
                next_lookup = Instant::now() + LOOKUP_PAUSE;
            }
            if !is_leading || !client.integrity().is_serving() {
                next = Instant::now();
                pause = RETRY_PAUSE;
            } else if Instant::now() >= next {
                let wait = match self.take_if_due(&keeper, health.interval, budget).await {
                    Ok(wait) => {
                        pause = RETRY_PAUSE;
                        wait
                    }
                    Err(error) => {
                        let wait = pause.min(health.interval);
                        let location = &backups.location;
                        let time = humantime::format_duration(wait);
                        let failure = format!("the backup to {location} failed: {error}. Retrying in {time}");
                        health.set_failure(Some(failure));
                        pause = 2 * wait;
                        wait
                    }
                };
                next = Instant::now() + wait;
            }
        }
    }

    /// Returns how long to wait.
    async fn take_if_due(
        &self,
        keeper: &Arc<Mutex<Keeper>>,
        interval: Duration,
        budget: &Budget,
    ) -> io::Result<Duration> {
        let wait = with_keeper(keeper, Keeper::time_until_due).await?;
        if !wait.is_zero() {
            return Ok(wait);
        }
        let failed = |status: Status| io::Error::other(status.message());
        // A deposed leader must not store an old state as the latest backup.
        self.member.read().await.map_err(failed)?;
        let start = Instant::now();
        // While authentication is on, the user root exists and has the role root.
        let root = Arc::new(Caller::Certificate(ROOT.to_owned()));
        let context = Context::new(Arc::clone(&self.member), Some(root), method::maintenance::SNAPSHOT);
        let (write, revision) = context.scope(async { self.backend.backup(None) }).await.map_err(failed)?;
        let mut read = budget.long_reads.begin(budget.whole_store());
        let size_bytes = self.size_bytes().await;
        with_keeper(keeper, move |keeper| {
            keeper.take(revision.0, size_bytes, |put| {
                write(&mut |chunk, _| {
                    read.check()?;
                    put(chunk).map_err(|error| Status::internal(error.to_string()))
                })
                .map_err(failed)
            })
        })
        .await?;
        Ok(interval.saturating_sub(start.elapsed()))
    }

    /// The size of the store, with all its data groups. A backup takes less.
    async fn size_bytes(&self) -> u64 {
        let Some(shards) = self.backend.shards() else { return self.member.client.view().size_bytes() };
        let groups = shards.report().await.unwrap_or_default().groups;
        groups.iter().filter_map(|group| group.running().map(|(_, state)| state.size_bytes).max()).sum()
    }
}
