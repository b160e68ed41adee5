//! The status of the links to other clusters. The counters are replicated. Only the leader knows the state and the lag.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use prost::Message;
use serde::{Deserialize, Serialize};

use crate::kv::Key;
use crate::node::client::Client;

/// The time between two batches of an idle link.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);

/// One prefix of one link, in gRPC and in JSON.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
pub(crate) struct LinkStatus {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) prefix: String,
    #[prost(string, repeated, tag = "3")]
    pub(crate) urls: Vec<String>,
    /// `connecting`, `syncing`, `streaming`, `held`, `broken`, or `unknown` if the leader did not answer.
    #[prost(string, tag = "4")]
    pub(crate) state: String,
    /// Why no data flows, for people.
    #[prost(string, optional, tag = "5")]
    pub(crate) problem: Option<String>,
    /// How far this cluster is behind the other one.
    #[prost(uint64, optional, tag = "6")]
    pub(crate) lag_ms: Option<u64>,
    /// The changes that were applied here.
    #[prost(uint64, tag = "7")]
    pub(crate) merged: u64,
    /// The pairs of concurrent writes to one key.
    #[prost(uint64, tag = "8")]
    pub(crate) conflicts: u64,
    /// The conflicts that the value in this cluster lost.
    #[prost(uint64, tag = "9")]
    pub(crate) overwritten: u64,
    /// The merges of whole states that have begun.
    #[prost(uint64, tag = "10")]
    pub(crate) state_merges: u64,
}

/// What the puller of a link is doing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    #[default]
    Connecting,
    /// It has not reached the end of the other cluster's feed.
    Syncing,
    Streaming,
    /// A batch has arrived, and must wait for this reason.
    Held(String),
    /// Every URL has failed.
    Broken(String),
}

impl Activity {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Activity::Connecting => "connecting",
            Activity::Syncing => "syncing",
            Activity::Streaming => "streaming",
            Activity::Held(_) => "held",
            Activity::Broken(_) => "broken",
        }
    }

    pub(crate) fn problem(&self) -> Option<&String> {
        if let Activity::Held(problem) | Activity::Broken(problem) = self { Some(problem) } else { None }
    }
}

/// What a puller publishes.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) activity: Activity,
    /// When the last batch that reached the end of the feed was merged, and its age at that time.
    pub(crate) caught_up: Option<(Instant, Duration)>,
}

impl Progress {
    /// The wait for the next heartbeat is no lag, because a change would have been sent at once.
    fn lag(&self) -> Option<Duration> {
        let (merged, age) = self.caught_up?;
        let is_current = self.activity == Activity::Streaming && merged.elapsed() < 2 * HEARTBEAT;
        Some(if is_current { age } else { age + merged.elapsed() })
    }
}

/// The progress of one puller. It is listed until it is dropped.
#[derive(Debug, Default)]
pub(crate) struct SharedProgress(Mutex<Progress>);

impl SharedProgress {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Progress> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

/// The running pullers, by the other cluster's id and the prefix.
#[derive(Debug, Default)]
pub(crate) struct Pullers(Mutex<BTreeMap<(u64, Key), Weak<SharedProgress>>>);

impl Pullers {
    pub(crate) fn register(&self, peer: u64, prefix: Key) -> Arc<SharedProgress> {
        let (mut all, progress) = (self.0.lock().expect("the lock is not poisoned"), Arc::default());
        all.retain(|_, progress| progress.strong_count() > 0);
        all.insert((peer, prefix), Arc::downgrade(&progress));
        progress
    }

    fn get(&self, peer: u64, prefix: Key) -> Option<Arc<SharedProgress>> {
        self.0.lock().expect("the lock is not poisoned").get(&(peer, prefix))?.upgrade()
    }
}

impl Client {
    /// What this member knows of each link and prefix.
    pub(crate) fn link_statuses(&self) -> Vec<LinkStatus> {
        let (state, is_leader, mut statuses) = (self.geo(), self.role().is_leader, Vec::new());
        for peer in &state.peers {
            for (space, link) in state.spaces.iter().filter_map(|space| Some((space, space.link(peer.id)?))) {
                let progress = self.metrics().pullers.get(peer.id, space.prefix.clone());
                let progress = progress.filter(|_| is_leader).unwrap_or_default();
                let progress = progress.lock();
                statuses.push(LinkStatus {
                    name: peer.name.clone(),
                    prefix: String::from_utf8_lossy(&space.prefix).into_owned(),
                    urls: peer.urls.clone(),
                    state: if is_leader { progress.activity.name() } else { "unknown" }.to_owned(),
                    problem: progress.activity.problem().cloned(),
                    lag_ms: progress.lag().map(|lag| lag.as_millis() as u64),
                    merged: link.merged,
                    conflicts: link.conflicts,
                    overwritten: link.overwritten,
                    state_merges: link.state_merges,
                });
            }
        }
        statuses
    }
}
