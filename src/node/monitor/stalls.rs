//! Logs worker threads that have stalled.

use std::future::pending;

use tracing::Level;

use crate::host::Thread;
use crate::node::client::Client;

/// A thread that makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the {0} thread has made no progress for two election timeouts; the disk may be hung")]
pub(crate) struct Stall(pub(crate) Thread);

impl Client {
    /// The threads that are stalled now.
    pub(crate) fn stalls(&self) -> Vec<Stall> {
        self.stalls.latest().value
    }
}

/// Logs each stall when it begins and when it ends.
pub(crate) async fn watch<N>(client: &Client, log: &impl Fn(Level, &str)) -> N {
    let (mut version, mut known) = (0, Vec::new());
    while let Ok(now) = client.stalls.reached(version + 1).await {
        for stall in now.value.iter().filter(|stall| !known.contains(*stall)) {
            log(
                Level::WARN,
                &format!("{stall}. Until it recovers, this member gives up leadership and fails /livez"),
            );
        }
        for Stall(thread) in known.iter().filter(|stall| !now.value.contains(stall)) {
            log(Level::INFO, &format!("the {thread} thread is making progress again"));
        }
        (version, known) = (now.version, now.value);
    }
    // The event loop has ended, and the server reports why.
    pending().await
}
