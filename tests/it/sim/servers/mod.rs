//! Simulated servers that a test drives one action at a time.

mod resets;
mod timers;

use std::time::Duration;

use dkv::host::Shipped;
use dkv::machine::ReferenceEngine;
use dkv::raft::NodeId;
use dkv::sim::servers::{Action, Cluster, Release, Settings};

const STEP: Duration = Duration::from_millis(100);

/// Simulated servers at the latest feature level. Member 1 leads at first.
struct Servers(Cluster<ReferenceEngine, Shipped>);

impl Servers {
    fn start(mut settings: Settings) -> Servers {
        settings.release = Release::Latest;
        let mut servers = Servers(Cluster::new(settings, ReferenceEngine::default(), 1));
        servers.pass(15);
        servers
    }

    /// Performs an action, and all work that follows from it.
    fn perform(&mut self, action: Action) {
        self.0.perform(action);
        while self.0.next_in_order().is_some_and(|next| self.0.perform(next)) {}
        assert_eq!(self.0.violation(), None);
    }

    /// Advances the time by tenths of a second.
    fn pass(&mut self, steps: u64) {
        (0..steps).for_each(|_| self.on_all(|id| Action::Elapse(id, STEP)));
    }

    fn on_all(&mut self, action: impl Fn(NodeId) -> Action) {
        Vec::from_iter(self.0.members()).into_iter().for_each(|id| self.perform(action(id)));
    }
}
