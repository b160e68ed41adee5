//! Configurations in which a snapshot races with another snapshot, lost responses or a membership change.

use super::snapshots::chunked;
use super::*;

/// A learner receives an entry, but its responses are lost.
fn silent_learner() -> Vec<Action> {
    vec![
        Action::Propose { at: 0 },
        Action::Change { at: 0 },
        Action::Cut { from: 1, to: 0 },
        Action::Propose { at: 0 },
    ]
}

/// The learner stays silent between two quorum checks, so the leader probes it again. Then the link heals.
fn probed_again_and_healed() -> Vec<Action> {
    let check = Action::Fire { id: 0, timer: Timer::CheckQuorum };
    vec![check, check, Action::Heal]
}

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([lost_responses(), disturbed_snapshots(), overlapping_snapshots(), elections_during_transfers()])
}

/// One voter and the learner that it adds, with snapshots of several chunks.
fn with_learner(name: &'static str, reason: &'static str) -> Configuration {
    Configuration {
        replicas: 2,
        initial_voters: 1,
        changes: &[&[MemberChange::AddLearner(NodeId(1))]],
        witnesses: &[ClientIsAnswered],
        converge_every: 1,
        ..chunked(name, reason)
    }
}

/// The learner's responses are lost, so the leader sends data that the learner has already compacted.
fn lost_responses() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[
                (Proposals, 5),
                (Changes, 1),
                (Cuts, 1),
                (Compactions, 2),
                (QuorumChecks, 2),
                (Heartbeats, 1),
            ]),
            prelude: [
                silent_learner(),
                vec![
                    Action::Compact { id: 0 },
                    Action::Propose { at: 0 },
                    Action::Propose { at: 0 },
                    Action::Compact { id: 1 },
                ],
                probed_again_and_healed(),
            ]
            .concat(),
            ..with_learner(
                "quick-newer-snapshot",
                "a snapshot for a learner that has a newer one, but whose responses were lost",
            )
        },
        Configuration {
            set: Set::Quick,
            limits: Limits { append_entries_max: 1, ..Limits::default() },
            budgets: Counts::of(&[
                (Proposals, 5),
                (Changes, 1),
                (Cuts, 1),
                (Compactions, 1),
                (QuorumChecks, 2),
                (Heartbeats, 1),
            ]),
            prelude: [
                silent_learner(),
                vec![Action::Propose { at: 0 }, Action::Propose { at: 0 }, Action::Compact { id: 1 }],
                probed_again_and_healed(),
            ]
            .concat(),
            ..with_learner(
                "quick-purged-again",
                "entries for a learner that has compacted them, but whose responses were lost",
            )
        },
    ]
}

/// A membership change, a crash or a link failure disturbs a snapshot that is being taken or sent.
fn disturbed_snapshots() -> Vec<Configuration> {
    vec![
        Configuration {
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 1), (Compactions, 1), (Crashes, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(3)), MemberChange::Remove(NodeId(2))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[RestartedFromSnapshot, SnapshotInstalled],
            ..chunked("snapshot-joint", "a snapshot during a membership change, followed by a crash")
        },
        Configuration {
            set: Set::Quick,
            limits: Limits { chunk_bytes_max: 40, ..Limits::default() },
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 1),
                (Compactions, 1),
                (QuorumChecks, 2),
                (Partitions, 1),
                (Heartbeats, 1),
            ]),
            prelude: vec![Action::Propose { at: 0 }, Action::Compact { id: 0 }],
            witnesses: &[SnapshotInstalled, ChunkStaged],
            ..with_learner(
                "quick-many-chunks",
                "a snapshot transfer restarts after the receiver has staged some chunks",
            )
        },
        Configuration {
            set: Set::Quick,
            checks_deaf_member: true,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Compactions, 1), (Heartbeats, 1)]),
            prelude: vec![
                Action::Partition { id: 2 },
                Action::Propose { at: 0 },
                Action::Compact { id: 0 },
                Action::Heal,
            ],
            witnesses: &[SnapshotInstalled],
            converge_every: 1,
            ..chunked("quick-snapshot-and-deaf", "any one member stops receiving during a snapshot transfer")
        },
        Configuration {
            set: Set::Quick,
            late_work: true,
            budgets: Counts::of(&[(Proposals, 1), (Compactions, 1), (Changes, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[SnapshotInstalled],
            ..with_learner(
                "quick-members-of-then",
                "the membership changes while a snapshot of the earlier state is being taken",
            )
        },
    ]
}

/// A newer snapshot arrives while the receiver still works on an older one.
fn overlapping_snapshots() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            late_work: true,
            budgets: Counts::of(&[
                (Proposals, 2),
                (Changes, 1),
                (Compactions, 2),
                (Partitions, 1),
                (Heartbeats, 2),
            ]),
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Partition { id: 1 },
                Action::Propose { at: 0 },
                Action::Compact { id: 0 },
                Action::Heal,
            ],
            witnesses: &[SnapshotInstalled],
            ..with_learner(
                "quick-overtaken-snapshot",
                "a newer snapshot arrives while the receiver writes its own",
            )
        },
        Configuration {
            set: Set::Quick,
            late_work: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 1),
                (Compactions, 2),
                (QuorumChecks, 2),
                (Heartbeats, 1),
                (Damages, 1),
            ]),
            prelude: vec![Action::Propose { at: 0 }, Action::Compact { id: 0 }],
            witnesses: &[SnapshotInstalled, SnapshotRejected],
            ..with_learner("quick-late-rejection", "a snapshot is found corrupt while a newer one arrives")
        },
    ]
}

/// The leader changes while a snapshot is being transferred or verified.
fn elections_during_transfers() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            late_work: true,
            limits: Limits { eager_commit: false, chunk_bytes_max: CHUNK_BYTES, ..Limits::default() },
            budgets: Counts::of(&[
                (Proposals, 1),
                (Compactions, 1),
                (Cuts, 1),
                (Heartbeats, 1),
                (Damages, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            opening: actions(
                "cut n2→n0
                 propose at n0
                 deliver AppendEntries n0→n1
                 deliver AppendEntries n0→n2
                 deliver AppendAccepted n1→n0
                 heal
                 work of n0's machine
                 compact n0
                 work of n0's machine
                 work of n0's files
                 fire Heartbeat of n0
                 deliver Heartbeat n0→n2
                 deliver HeartbeatResponse n2→n0",
            ),
            witnesses: &[SnapshotInstalled, SnapshotRejected, LeaderElected],
            converge_every: 1,
            ..chunked("quick-leader-installs", "a member is elected while it verifies a received snapshot")
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[
                (Proposals, 2),
                (Compactions, 2),
                (Partitions, 2),
                (Heartbeats, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            prelude: actions("partition n2\n propose at n0\n compact n1\n propose at n0\n compact n0"),
            opening: actions("heal\n fire Heartbeat of n0"),
            witnesses: &[SnapshotInstalled, ChunkStaged, LeaderElected],
            converge_every: 1,
            ..chunked(
                "quick-older-snapshot",
                "the next leader has an older snapshot than the one being transferred",
            )
        },
    ]
}
