//! Configurations in which a snapshot races with another snapshot, lost responses or a membership change.

use super::snapshots::in_chunks;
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

/// The leader hears nothing from it between two quorum checks and probes again. Then the link heals.
fn given_up_and_healed() -> Vec<Action> {
    let check = Action::Fire { id: 0, timer: Timer::CheckQuorum };
    vec![check, check, Action::Heal]
}

pub(super) fn snapshot_races() -> Vec<Configuration> {
    let base = |name, reason| in_chunks(Configuration::base(name, reason));
    let unheard = |name, reason| Configuration {
        replicas: 2,
        founders: 1,
        changes: &[&[MemberChange::AddLearner(NodeId(1))]],
        shows: &[ClientIsAnswered],
        converge_every: 1,
        ..base(name, reason)
    };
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
                given_up_and_healed(),
            ]
            .concat(),
            ..unheard(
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
                given_up_and_healed(),
            ]
            .concat(),
            ..unheard(
                "quick-purged-again",
                "entries for a learner that has compacted them, but whose responses were lost",
            )
        },
        Configuration {
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 1), (Compactions, 1), (Crashes, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(3)), MemberChange::Remove(NodeId(2))]],
            prelude: vec![Action::Propose { at: 0 }],
            shows: &[RestartedFromSnapshot, SnapshotInstalled],
            ..base("snapshot-joint", "a snapshot during a membership change, followed by a crash")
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
            shows: &[SnapshotInstalled, ChunkStaged],
            ..unheard(
                "quick-many-chunks",
                "a snapshot transfer restarts after the receiver has staged some chunks",
            )
        },
        Configuration {
            set: Set::Quick,
            one_stays_deaf: true,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Compactions, 1), (Heartbeats, 1)]),
            prelude: vec![
                Action::Partition { id: 2 },
                Action::Propose { at: 0 },
                Action::Compact { id: 0 },
                Action::Heal,
            ],
            shows: &[SnapshotInstalled],
            converge_every: 1,
            ..base("quick-snapshot-and-deaf", "any one member stops receiving during a snapshot transfer")
        },
        Configuration {
            set: Set::Quick,
            late_work: true,
            budgets: Counts::of(&[(Proposals, 1), (Compactions, 1), (Changes, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            shows: &[SnapshotInstalled],
            ..unheard(
                "quick-members-of-then",
                "the membership changes while a snapshot of the earlier state is being taken",
            )
        },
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
            shows: &[SnapshotInstalled],
            ..unheard(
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
            shows: &[SnapshotInstalled, SnapshotRejected],
            ..unheard("quick-late-rejection", "a snapshot is found corrupt while a newer one arrives")
        },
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
            shows: &[SnapshotInstalled, SnapshotRejected, LeaderElected],
            converge_every: 1,
            ..base("quick-leader-installs", "a member is elected while it verifies a received snapshot")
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
            shows: &[SnapshotInstalled, ChunkStaged, LeaderElected],
            converge_every: 1,
            ..base(
                "quick-older-snapshot",
                "the next leader has an older snapshot than the one being transferred",
            )
        },
    ]
}
