//! Counts what the stores on disk did during a run, from the members' logs.

use std::fmt;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;

use serde::Serialize;

use crate::server::node::monitor::event_log::CHECKPOINT;

/// The sums over all members. They are lower bounds, because a member may be killed before it logs.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct StoreActivity {
    checkpoints: u64,
    /// Copies of a leader's store that a member began, and those that it completed.
    copies_begun: u64,
    copies: u64,
}

impl StoreActivity {
    pub(super) fn of(logs: impl Iterator<Item = PathBuf>) -> StoreActivity {
        let mut activity = StoreActivity::default();
        let files = logs.filter_map(|log| File::open(log).ok());
        for line in files.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok)) {
            activity.checkpoints += u64::from(line.contains(CHECKPOINT));
            activity.copies_begun += u64::from(line.contains("copying the store of member "));
            activity.copies += u64::from(line.contains("copied ") && line.contains(" keys, "));
        }
        activity
    }
}

impl fmt::Display for StoreActivity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let StoreActivity { checkpoints, copies_begun, copies } = self;
        write!(f, "{checkpoints} checkpoints, {copies_begun} copies of a store begun and {copies} completed")
    }
}
