//! The progress that the puller of each link to another cluster publishes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use crate::core::kv::Key;

/// The time between two batches of an idle link.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);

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
    pub(crate) fn lag(&self) -> Option<Duration> {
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
        let mut all = self.0.lock().expect("the lock is not poisoned");
        let progress = Arc::default();
        all.retain(|_, progress| progress.strong_count() > 0);
        all.insert((peer, prefix), Arc::downgrade(&progress));
        progress
    }

    pub(crate) fn get(&self, peer: u64, prefix: Key) -> Option<Arc<SharedProgress>> {
        self.0.lock().expect("the lock is not poisoned").get(&(peer, prefix))?.upgrade()
    }
}
