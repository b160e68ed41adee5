//! Takes the [scheduled backups](crate::node::backups) while this member leads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::MaintenanceService;
use crate::api::member::caller::Context;
use crate::auth::{Caller, ROOT};
use crate::node::backups::Backups;
use crate::proto::method;

/// How often the member checks whether it leads.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The pause after a failure. It doubles with each further one, up to the interval between backups.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Stops the backup in progress when the task ends, so that its thread releases the store.
struct Running(Arc<Backups>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl MaintenanceService {
    /// Runs until it is dropped.
    pub(crate) async fn run_schedule(&self, backups: Arc<Backups>) {
        let Running(backups) = &Running(backups);
        let client = &self.member.client;
        let mut next = Instant::now();
        let mut pause = RETRY_PAUSE;
        loop {
            sleep(POLL_INTERVAL).await;
            let status = client.raft_status();
            if status.leader != Some(status.id) || !client.integrity().is_serving() {
                backups.set_failure(None);
                next = Instant::now();
                pause = RETRY_PAUSE;
            } else if Instant::now() >= next {
                let wait = match self.take_if_due(backups).await {
                    Ok(wait) => {
                        pause = RETRY_PAUSE;
                        wait
                    }
                    Err(error) => {
                        let wait = pause.min(backups.interval);
                        let location = &backups.location;
                        let time = humantime::format_duration(wait);
                        let failure = format!("the backup to {location} failed: {error}. Retrying in {time}");
                        backups.set_failure(Some(failure));
                        pause = 2 * wait;
                        wait
                    }
                };
                next = Instant::now() + wait;
            }
        }
    }

    /// Returns how long to wait.
    async fn take_if_due(&self, backups: &Arc<Backups>) -> io::Result<Duration> {
        let checking = Arc::clone(backups);
        let taking = Arc::clone(backups);
        let wait = spawn_blocking(move || checking.time_until_due()).await??;
        if !wait.is_zero() {
            backups.set_failure(None);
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
        spawn_blocking(move || {
            taking.take(revision.0, |put| {
                write(&mut |chunk, _| put(chunk).map_err(|error| Status::internal(error.to_string())))
                    .map_err(failed)
            })
        })
        .await??;
        Ok(backups.interval.saturating_sub(start.elapsed()))
    }
}
