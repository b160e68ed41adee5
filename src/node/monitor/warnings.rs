//! Logs the conditions that keep a member from serving: a stalled thread, a full quota and a full disk.

use std::future::pending;
use std::time::Duration;

use tracing::Level;

use crate::node::client::Client;
use crate::node::quota::QuotaUsage;
use crate::node::runtime::next_tick;
use crate::node::status::Stall;

/// How often the usage is checked for a warning.
const QUOTA_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often the disk's state is checked for a log message.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Logs each stall when it begins and when it ends.
pub(crate) async fn log_stalls<N>(client: &Client, log: &impl Fn(Level, &str)) -> N {
    let mut version = 0;
    let mut known = Vec::new();
    while let Ok(now) = client.published.stalls.reached(version + 1).await {
        for stall in now.value.iter().filter(|stall| !known.contains(*stall)) {
            log(
                Level::WARN,
                &format!("{stall}. Until it recovers, this member gives up leadership and fails /livez"),
            );
        }
        for Stall(thread) in known.iter().filter(|stall| !now.value.contains(stall)) {
            log(Level::INFO, &format!("the {thread} thread is making progress again"));
        }
        version = now.version;
        known = now.value;
    }
    // The event loop has ended, and the server reports why.
    pending().await
}

/// Logs when the store is nearly full, when it is full, and when it has space again.
pub(crate) async fn log_quota<N>(client: &Client, log: &impl Fn(Level, &str)) -> N {
    let mut logged = QuotaUsage::Low;
    loop {
        let usage = client.quota_usage();
        // A usage that oscillates around the quota is logged once.
        if usage > logged || (usage == QuotaUsage::Low && logged != QuotaUsage::Low) {
            let warn = |line| log(Level::WARN, line);
            match (usage, logged) {
                (QuotaUsage::Low, QuotaUsage::Full) => {
                    warn("the store is below --quota-backend-bytes again: puts are accepted")
                }
                (QuotaUsage::Low, _) => {}
                (QuotaUsage::High, _) => {
                    warn("the store has reached 90% of --quota-backend-bytes: puts will be refused at 100%")
                }
                (QuotaUsage::Full, _) => warn(
                    "the store has reached --quota-backend-bytes: puts are refused, deletes and reads \
                     still work. Delete keys, compact the history, or raise the quota",
                ),
            }
            logged = usage;
        }
        next_tick(client.poll_interval(QUOTA_POLL_INTERVAL)).await;
    }
}

/// Logs when the disk becomes full, and when it has space again.
pub(crate) async fn log_disk_space<N>(client: &Client, log: &impl Fn(Level, &str)) -> N {
    let mut has_space = true;
    loop {
        while client.has_space_for_writes() == has_space {
            next_tick(client.poll_interval(DISK_POLL_INTERVAL)).await;
        }
        has_space = !has_space;
        let line = if has_space {
            "the disk has free space again"
        } else {
            "the disk is full: this member leaves leadership to a voter with free space. If there is \
             none, writes are refused until space is freed"
        };
        log(Level::WARN, line);
    }
}
