//! Replays the models' saved counterexamples and reports which guard each injected bug violates.
//!
//! The specification rejects the first step that leaves the protocol, often long before a model property fails.

use dkv_models::bugs::{Bug, Injected, with_bug};
use dkv_models::explorer::saved_path_of;

use crate::spec_step::Finding;
use crate::tracker::Tracker;

/// The result of replaying a bug's saved counterexample.
#[derive(Clone, Debug)]
pub struct Replay {
    /// The replayed steps, with their specification actions.
    pub path: Vec<String>,
    /// Why the last step failed, or `None` if the specification allows the whole path.
    pub finding: Option<Finding>,
}

/// Replays a bug's saved counterexample. Returns `None` if there is none that the specification can check.
#[must_use]
pub fn play(bug: Bug) -> Option<Replay> {
    let trace = saved_path_of(bug)?;
    let replay = || {
        let mut changes = Vec::new();
        let mut tracker = Tracker::<Injected>::new(&trace.configuration, &changes).ok()?;
        loop {
            let mut actions = trace.actions.iter().copied();
            let (path, finding) =
                tracker.replay(|possible| actions.next().filter(|action| possible.contains(action)));
            let Some(Finding::UnknownChange { node, change }) = finding else {
                return Some(Replay { path, finding });
            };
            match Tracker::with_changes(&trace.configuration, &mut changes, [(node, change)]) {
                Ok(extended) => tracker = extended,
                Err(finding) => return Some(Replay { path, finding: Some(finding) }),
            }
        }
    };
    with_bug(Some(bug), replay)
}
