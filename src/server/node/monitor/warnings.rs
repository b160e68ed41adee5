//! Logs the conditions that keep a member from serving: a stalled thread, a slow disk or link, a full quota and
//! a full disk.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use tracing::Level;

use crate::server::node::client::Client;
use crate::server::node::metrics::slowness::Part;
use crate::server::node::quota::QuotaUsage;
use crate::server::node::runtime::next_tick;
use crate::server::node::status::Stall;

/// How often the usage and the slow parts are checked for a warning.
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
                &format!(
                    "{stall}. Until it recovers, this member fails /livez, and leaves leadership to a faster voter"
                ),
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

/// Logs when the disk or a link becomes slow, and when it is fast again.
pub(crate) async fn log_slowness<N>(client: &Client, log: &impl Fn(Level, &str)) -> N {
    let mut logged = BTreeMap::new();
    loop {
        next_tick(client.poll_interval(QUOTA_POLL_INTERVAL)).await;
        let slow = client.slow_parts();
        for (part, took) in slow.iter().filter(|(part, _)| !logged.contains_key(*part)) {
            let millis = took.as_millis();
            let line = match part {
                Part::Disk => format!("the disk is slow: syncs of the log take {millis} ms"),
                Part::Link(peer) => {
                    let peer = client.label(*peer);
                    format!("the link with member {peer} is slow: heartbeats or entries take {millis} ms")
                }
            };
            log(Level::WARN, &line);
        }
        for part in logged.keys().filter(|part| !slow.contains_key(*part)) {
            let line = match part {
                Part::Disk => "the disk is no longer slow".to_owned(),
                Part::Link(peer) => format!("the link with member {} is no longer slow", client.label(*peer)),
            };
            log(Level::INFO, &line);
        }
        logged = slow;
    }
}

/// Logs when the store is nearly full, when it is full, and when it has space again.
pub(crate) async fn log_quota<N>(client: &Client, log: &impl Fn(Level, &str)) -> N {
    let mut logged = QuotaUsage::Low;
    loop {
        // The member with the smallest quota may be down, so the others must explain their refusals too.
        let quota_bytes = client.cluster_quota_bytes();
        let usage = QuotaUsage::of(client.used_bytes(&client.latest()), quota_bytes);
        // A usage that oscillates around the quota is logged once.
        if usage > logged || (usage == QuotaUsage::Low && logged != QuotaUsage::Low) {
            let (quota, remedy) = if quota_bytes < client.quota_bytes() {
                ("the quota of a smaller member", "give that member a larger quota")
            } else if client.holds_history() {
                (
                    "the quota of a memory limit that has fallen",
                    "raise that limit again, or set a --quota-backend-bytes that fits",
                )
            } else {
                ("--quota-backend-bytes", "raise the quota, which in memory follows --memory-limit")
            };
            let warn = |line: String| log(Level::WARN, &line);
            match (usage, logged) {
                (QuotaUsage::Low, QuotaUsage::Full) => {
                    warn(format!("the store is below {quota} again: puts are accepted"))
                }
                (QuotaUsage::Low, _) => {}
                (QuotaUsage::High, _) => {
                    warn(format!("the store has reached 90% of {quota}: puts will be refused at 100%"))
                }
                (QuotaUsage::Full, _) => warn(format!(
                    "the store has reached {quota}: puts are refused, deletes and reads still work. Delete keys, \
                     compact the history, or {remedy}"
                )),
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
