//! Remembers the latest slow operations of the disk and of each link, so that a member can name what holds it up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use crate::core::raft::NodeId;

/// No shorter operation is slow, whatever the election timeout is.
const SLOW_MIN: Duration = Duration::from_millis(300);

/// A part is slow while this many of its operations in one period were. A single one may be a pause of the process.
const OPERATIONS_MIN: usize = 3;
const PERIOD: Duration = Duration::from_secs(30);

/// How many operations of one part are remembered.
const OPERATIONS_MAX: usize = 16;

/// Something that can be slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    /// Its operations are the syncs of the log.
    Disk,
    /// Its operations are the round trips of heartbeats to this peer, and the transfers of appends from it.
    Link(NodeId),
}

/// When each operation ended, and how long it took.
type Operations = BTreeMap<Part, VecDeque<(Instant, Duration)>>;

#[derive(Debug, Default)]
pub(crate) struct Slowness(Mutex<Operations>);

impl Slowness {
    fn operations(&self) -> MutexGuard<'_, Operations> {
        self.0.lock().expect("no holder panics")
    }

    /// Notes an operation that has just ended. A quick one costs only a comparison.
    pub(crate) fn add(&self, part: Part, took: Duration) {
        if took < SLOW_MIN {
            return;
        }
        let mut all = self.operations();
        let operations = all.entry(part).or_default();
        operations.push_front((Instant::now(), took));
        operations.truncate(OPERATIONS_MAX);
    }

    pub(super) fn forget_links(&self, is_removed: impl Fn(NodeId) -> bool) {
        self.operations().retain(|part, _| !matches!(part, Part::Link(peer) if is_removed(*peer)));
    }

    /// The parts that are slow for this election timeout, each with the median time of its slow operations.
    pub(crate) fn at(&self, now: Instant, election: Duration) -> BTreeMap<Part, Duration> {
        let slow = SLOW_MIN.max(election * 3 / 10);
        let median = |operations: &VecDeque<(Instant, Duration)>| {
            let recent = operations.iter().filter(|(ended, took)| now - *ended < PERIOD && *took >= slow);
            let mut times: Vec<Duration> = recent.map(|(_, took)| *took).collect();
            times.sort_unstable();
            (times.len() >= OPERATIONS_MIN).then(|| times[times.len() / 2])
        };
        self.operations().iter().filter_map(|(part, operations)| Some((*part, median(operations)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_slow_after_three_slow_operations_and_until_they_are_old() {
        let slowness = Slowness::default();
        let second = Duration::from_secs(1);
        for millis in [400, 10, 2000] {
            slowness.add(Part::Disk, Duration::from_millis(millis));
        }
        assert_eq!(slowness.at(Instant::now(), second), BTreeMap::new());
        slowness.add(Part::Disk, second);
        assert_eq!(slowness.at(Instant::now(), second), [(Part::Disk, second)].into());
        assert_eq!(slowness.at(Instant::now(), 2 * second), BTreeMap::new(), "a longer timeout allows more");
        assert_eq!(slowness.at(Instant::now() + PERIOD, second), BTreeMap::new());
    }
}
