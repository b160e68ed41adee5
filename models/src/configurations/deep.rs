//! Large configurations that run only in the deep set.

use super::*;

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([cuts_and_reads(), slow_disks(), leader_removals(), snapshots_and_crashes()])
}

/// The defaults, in the deep set.
fn large(name: &'static str, reason: &'static str) -> Configuration {
    Configuration { set: Set::Deep, ..base(name, reason) }
}

/// More link failures, and reads during partitions, leader changes and membership changes.
fn cuts_and_reads() -> Vec<Configuration> {
    vec![
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Cuts, 3), (Heartbeats, 2)]),
            witnesses: AFTER_A_CUT_WITH_TWO,
            converge_every: 1,
            ..large("deep-one-way", "three one-way link failures")
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Reads, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            witnesses: &[ReadServed, ReadServedAtFollower, ReadServedInALaterTerm, StaleReadRefused],
            ..large("deep-reads", "reads and a write at a deposed leader, at its successor and at followers")
        },
        Configuration {
            late_work: true,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 1), (Partitions, 1), (Heartbeats, 1)]),
            witnesses: &[ReadServed, ReadServedAtFollower],
            ..large("deep-late-reads", "reads that wait for their index to be applied, with lost responses")
        },
        Configuration {
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 1), (Changes, 2), (Staleness, 1), (Elections, 1)]),
            changes: REPLACEMENT,
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
            ],
            witnesses: &[ReadServed, LeaderElected, TwoLeadersOfDifferentTerms],
            ..large("deep-joint-reads", "a read while most voters are removed and may follow another leader")
        },
    ]
}

/// Slow disks together with partitions, crashes and leadership transfers.
fn slow_disks() -> Vec<Configuration> {
    vec![
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 2), (Heartbeats, 2)]),
            witnesses: AFTER_A_CUT_WITH_TWO_ON_DISKS,
            converge_every: 1,
            ..large("deep-disk", "overlapping partitions with slow disks")
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 2), (Crashes, 1), (Staleness, 1), (Elections, 1)]),
            witnesses: &[UnsyncedWritesLost, LeaderElected, EarlierTermCommitted, SuffixOverwritten],
            ..large("deep-crash", "a leader crashes with unsynced entries, and a successor is elected")
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Transfers, 1),
                (Crashes, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            witnesses: &[TransferCompleted, UnsyncedWritesLost, SuffixOverwritten],
            ..large("deep-transfer-crash", "a crash and a competing election during a leadership transfer")
        },
    ]
}

/// A leader removes itself during partitions or a crash.
fn leader_removals() -> Vec<Configuration> {
    vec![
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 2),
                (Changes, 1),
                (Partitions, 2),
                (Staleness, 1),
                (Elections, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            witnesses: &[JointLeaderOutside, LeaderRemoved, LeaderElected, SuffixOverwritten],
            ..large("deep-removal", "a leader removes itself with proposals in flight, under two partitions")
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 1),
                (Crashes, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[JointLeaderOutside, LeaderRemoved, LeaderElected, UnsyncedWritesLost],
            ..large(
                "deep-removal-crash",
                "a crash and a competing election while the first leader removes itself",
            )
        },
    ]
}

/// A crash around a snapshot that holds a session or a membership change.
fn snapshots_and_crashes() -> Vec<Configuration> {
    vec![
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 2),
                (Retries, 1),
                (Compactions, 1),
                (Crashes, 1),
                (Heartbeats, 1),
            ]),
            commands: SESSION,
            limits: Limits { chunk_bytes_max: CHUNK_BYTES, ..Limits::default() },
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[RetryAnswered, UnsyncedWritesLost, RestartedFromSnapshot],
            ..large("deep-session-crash", "a session whose requests are in a snapshot, and a crash")
        },
        Configuration {
            replicas: 4,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 1), (Compactions, 1), (Crashes, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(3)), MemberChange::Remove(NodeId(2))]],
            limits: Limits { chunk_bytes_max: CHUNK_BYTES, ..Limits::default() },
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[RestartedFromSnapshot, SnapshotInstalled, UnsyncedWritesLost],
            ..large(
                "deep-snapshot-joint",
                "a snapshot during a membership change, and a crash before or after it is durable",
            )
        },
    ]
}
