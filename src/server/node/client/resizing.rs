//! Changes the limits of a running replica, when its member's memory limit or its share of that changes.

use std::time::Duration;

use tokio::time::sleep;
use tracing::Level;

use super::Client;
use crate::core::host::Input;
use crate::core::host::metadata::advertised_capacity;
use crate::core::machine::Tables;
use crate::server::node::quota::Sizing;
use crate::server::node::runtime::next_tick;
use crate::server::node::storage::engine::Options;

/// How often a replica looks at its member's memory limit.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a store could not be rewritten with a smaller cache.
const REWRITE_PAUSE: Duration = Duration::from_secs(600);

impl Client {
    /// Changes what the limits depend on, and tells the host. Returns false if the server is stopping or overloaded.
    pub(in crate::server::node) fn resize(&self, change: impl FnOnce(&mut Sizing)) -> bool {
        let sizing = self.config.quota.resize(change);
        self.notify(Input::MemoryBounds(sizing.bounds().into()))
    }

    /// Keeps the quota and the host's limits in step with the memory limit.
    pub(in crate::server::node) async fn follow_memory_limit<N>(&self) -> N {
        let mut is_told = true;
        loop {
            let plan = self.memory();
            if !is_told || plan != self.config.quota.sizing().plan {
                is_told = self.resize(|sizing| sizing.follow(plan));
            }
            if self.config.quota.sizing().must_inherit() && self.catch_up().await.is_ok() {
                is_told = self.inherit_history_limits();
            }
            // A member that is behind does not know how much history there is.
            if self.may_lower_history() && self.catch_up().await.is_ok() && self.may_lower_history() {
                is_told = self.resize(|sizing| sizing.history_plan = sizing.plan);
            }
            next_tick(self.poll_interval(POLL_INTERVAL)).await;
        }
    }

    fn inherit_history_limits(&self) -> bool {
        let roster = self.published.roster.latest().value;
        let members = roster.configuration.members();
        let advertised = members.filter_map(|id| advertised_capacity(roster.members.get(id)?));
        self.resize(|sizing| sizing.inherit(advertised))
    }

    fn may_lower_history(&self) -> bool {
        self.config.quota.sizing().may_lower_history(self.latest().usage())
    }

    /// The cache that this replica's share of the memory allows. `member_bytes` is the cache of the whole member at its start.
    pub(in crate::server::node) fn fitting_cache_bytes(&self, member_bytes: u64) -> u64 {
        let sizing = self.config.quota.sizing();
        let allowed_bytes = if self.config.has_default_cache { sizing.plan.cache_bytes() } else { u64::MAX };
        (member_bytes.min(allowed_bytes) / sizing.replicas).max(Options::CACHE_BYTES_MIN)
    }

    /// Shrinks a default cache that a lower memory limit has left far too large.
    pub(in crate::server::node) async fn follow_with_cache<N>(&self, log: &impl Fn(Level, &str)) -> N {
        let engine = self.config.engine;
        if !engine.is_on_disk() || !self.config.has_default_cache {
            return std::future::pending().await;
        }
        let planned_bytes = self.memory().cache_bytes();
        loop {
            next_tick(self.poll_interval(POLL_INTERVAL)).await;
            let fitting_bytes = self.fitting_cache_bytes(u64::MAX);
            let has_fallen = self.memory().cache_bytes() < planned_bytes;
            // A rewrite is expensive, and the plan allows for two caches of the fitting size.
            if !has_fallen || self.cache_bytes() <= 2 * fitting_bytes {
                continue;
            }
            let turn = self.config.memory.rewrite.lock().await;
            let size = format!("a cache of {} MiB", fitting_bytes >> 20);
            log(Level::INFO, &format!("rewriting the store with {size}, which fits the memory limit"));
            let outcome = self.resize_cache(fitting_bytes).await;
            drop(turn);
            if outcome.is_err() {
                log(Level::WARN, &format!("cannot rewrite the store: restart the member to give it {size}"));
                sleep(REWRITE_PAUSE).await;
            }
        }
    }
}
