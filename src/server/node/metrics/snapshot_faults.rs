//! Counts the failures of snapshots, and keeps the reasons of those that last, for metrics, probes and `dkv doctor`.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use crate::core::host::SnapshotFault;
use crate::server::node::storage::corruption::{NO_SPACE, mentions, system_remedy};

/// Each fault with its label in the metrics.
const OPERATIONS: [(SnapshotFault, &str); 4] = [
    (SnapshotFault::Write, "write"),
    (SnapshotFault::Read, "read"),
    (SnapshotFault::Receive, "receive"),
    (SnapshotFault::Send, "send"),
];

/// The history of one fault.
#[derive(Debug, Default)]
struct Record {
    count: u64,
    /// The description of the latest failure, until the member recovers.
    current: Option<String>,
}

/// The snapshot faults of one member.
#[derive(Debug, Default)]
pub(crate) struct SnapshotFaults(Mutex<BTreeMap<SnapshotFault, Record>>);

impl SnapshotFaults {
    fn records(&self) -> MutexGuard<'_, BTreeMap<SnapshotFault, Record>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Records a failure, and returns the line to log.
    pub(crate) fn failed(&self, fault: SnapshotFault, reason: &str) -> String {
        let (what, next) = match fault {
            SnapshotFault::Write => ("cannot write a snapshot", "The log grows until a retry succeeds"),
            SnapshotFault::Read if system_remedy(reason).is_some() => {
                ("cannot read the snapshot file", "A new snapshot will replace it")
            }
            SnapshotFault::Read => ("the snapshot file is damaged", "A new snapshot will replace it"),
            SnapshotFault::Receive => {
                ("cannot receive the leader's snapshot", "The transfer restarts after a pause")
            }
            SnapshotFault::Send => {
                ("a snapshot transfer failed", "See that member's log output for the cause")
            }
        };
        let mut records = self.records();
        let record = records.entry(fault).or_default();
        record.count += 1;
        record.current = (fault != SnapshotFault::Send).then(|| format!("{what}: {reason}"));
        format!("{what}: {reason}. {next}")
    }

    /// Records the end of a fault, and returns the line to log.
    pub(crate) fn recovered(&self, fault: SnapshotFault) -> &'static str {
        let reason = self.records().entry(fault).or_default().current.take().unwrap_or_default();
        match fault {
            SnapshotFault::Write => "snapshots can be written again",
            SnapshotFault::Read if system_remedy(&reason).is_some() => {
                "a new snapshot has replaced the unreadable one"
            }
            SnapshotFault::Read => "a new snapshot has replaced the damaged one",
            SnapshotFault::Receive | SnapshotFault::Send => "the snapshot transfer has succeeded",
        }
    }

    /// The number of failures, by operation.
    pub(crate) fn counts(&self) -> [(&'static str, u64); 4] {
        let records = self.records();
        OPERATIONS.map(|(fault, label)| (label, records.get(&fault).map_or(0, |record| record.count)))
    }

    /// The descriptions of the faults that last.
    pub(crate) fn current(&self) -> Vec<String> {
        self.records().values().filter_map(|record| record.current.clone()).collect()
    }

    /// Whether a snapshot or a copy of the leader's store does not fit on the disk.
    pub(crate) fn lacks_space(&self) -> bool {
        self.records().values().flat_map(|record| &record.current).any(|reason| mentions(reason, NO_SPACE))
    }

    /// Why this member cannot write a snapshot, if it cannot.
    pub(crate) fn of_writing(&self) -> Option<String> {
        self.records().get(&SnapshotFault::Write)?.current.clone()
    }

    /// Why this member cannot send or receive a snapshot, if it cannot.
    pub(crate) fn of_transfer(&self) -> Option<String> {
        let records = self.records();
        [SnapshotFault::Read, SnapshotFault::Receive]
            .iter()
            .find_map(|fault| records.get(fault)?.current.clone())
    }
}
