//! Configurations for log compaction and snapshot transfer.

use super::*;

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([
        catching_up(),
        lagging_state_machines(),
        link_and_disk_faults(),
        overtaken_by_snapshots(),
        conflicting_logs(),
        corruption(),
        retained_entries(),
        automatic_snapshots(),
    ])
}

/// The defaults, with snapshots of several chunks.
pub(super) fn chunked(name: &'static str, reason: &'static str) -> Configuration {
    in_chunks(base(name, reason))
}

/// Two voters, with snapshots of several chunks.
fn chunked_pair(name: &'static str, reason: &'static str) -> Configuration {
    in_chunks(pair(name, reason))
}

fn in_chunks(configuration: Configuration) -> Configuration {
    Configuration { limits: Limits { chunk_bytes_max: CHUNK_BYTES, ..Limits::default() }, ..configuration }
}

/// A partitioned or new member catches up from a snapshot.
fn catching_up() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Compactions, 1), (Heartbeats, 1)]),
            witnesses: &[SnapshotInstalled, ChunkStaged],
            ..chunked("quick-snapshot", "a follower receives a snapshot in chunks after a partition")
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
                (Compactions, 1),
                (Heartbeats, 1),
            ]),
            witnesses: &[SnapshotInstalled, SnapshotOverConflict, ChunkStaged],
            ..chunked("snapshot", "a snapshot for a deposed leader, whose log conflicts with it")
        },
        Configuration {
            set: Set::Quick,
            late_work: true,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Compactions, 1), (Heartbeats, 1)]),
            witnesses: &[SnapshotInstalled, ChunkStaged],
            ..chunked("quick-late-work", "a slow state machine and slow snapshot files")
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            initial_voters: 1,
            limits: Limits { append_entries_max: 1, ..Limits::default() },
            budgets: Counts::of(&[
                (Proposals, 2),
                (Changes, 1),
                (Compactions, 2),
                (Crashes, 1),
                (Elections, 1),
            ]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[RestartedFromSnapshot],
            converge_every: 1,
            ..chunked(
                "quick-early-snapshot",
                "a joining member is asked for a snapshot before it knows the membership",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            initial_voters: 1,
            late_work: true,
            budgets: Counts::of(&[(Proposals, 1), (Compactions, 1), (Changes, 1), (Heartbeats, 3)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Compact { id: 0 }],
            witnesses: &[SnapshotInstalled, ChunkStaged],
            converge_every: 1,
            ..chunked("quick-slow-install", "heartbeats while a snapshot is verified")
        },
    ]
}

/// Reads, elections and snapshots at a member whose state machine is behind.
fn lagging_state_machines() -> Vec<Configuration> {
    vec![
        Configuration {
            late_work: true,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 2), (Heartbeats, 1)]),
            witnesses: &[ReadServed],
            ..chunked_pair("quick-late-reads", "two reads and a write with a slow state machine")
        },
        Configuration {
            set: Set::Quick,
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 3),
                (Reads, 1),
                (Partitions, 1),
                (Compactions, 1),
                (Heartbeats, 1),
            ]),
            commands: &[1, DELETE, 2],
            // n2 holds a key, and learns of its deletion only from a snapshot.
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Partition { id: 2 },
                Action::Propose { at: 0 },
                Action::Compact { id: 0 },
                Action::Heal,
            ],
            witnesses: &[SnapshotInstalled, ReadServedAtFollower],
            ..chunked("quick-snapshot-reads", "reads and a write at a follower that installs a snapshot")
        },
        Configuration {
            set: Set::Deep,
            late_work: true,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1), (Compactions, 2), (Heartbeats, 1)]),
            witnesses: &[SnapshotInstalled, ChunkStaged, SnapshotBeforeWork],
            ..chunked(
                "late-work",
                "a snapshot arrives before earlier entries are applied or an earlier snapshot is loaded",
            )
        },
        Configuration {
            late_work: true,
            budgets: Counts::of(&[(Proposals, 1), (Compactions, 1), (Staleness, 1), (Elections, 1)]),
            witnesses: &[LeaderElected, LedBeforeApplied],
            ..chunked("late-work-election", "a leader is elected before it has applied its log")
        },
        Configuration {
            late_work: true,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 1)]),
            witnesses: &[ReadServed, ReadServedAtFollower],
            ..chunked("late-reads", "reads at any member wait for their index to be applied")
        },
    ]
}

/// Snapshots with unreliable links, slow disks and crashes.
fn link_and_disk_faults() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            network: Network::Unordered,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Compactions, 1),
                (Duplicates, 1),
                (Drops, 1),
                (Heartbeats, 1),
            ]),
            witnesses: &[SnapshotInstalled, ChunkStaged],
            ..chunked("disorderly-snapshot", "snapshot chunks that are lost, duplicated and reordered")
        },
        Configuration {
            sync: DiskSync::Explicit,
            late_work: true,
            budgets: Counts::of(&[(Proposals, 2), (Compactions, 1), (Crashes, 1)]),
            witnesses: &[RestartedFromSnapshot, UnsyncedWritesLost, WorkLost],
            ..chunked(
                "late-work-crash",
                "a crash between taking a snapshot, writing its file and logging its record",
            )
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 2), (Compactions, 1), (Crashes, 1), (Heartbeats, 1)]),
            witnesses: &[RestartedFromSnapshot, UnsyncedWritesLost],
            ..chunked("snapshot-crash", "a crash between a snapshot, its log record and the entries after it")
        },
        Configuration {
            sync: DiskSync::Explicit,
            limits: Limits::default(),
            budgets: Counts::of(&[(Proposals, 2), (Compactions, 1), (QuorumChecks, 1), (Heartbeats, 1)]),
            witnesses: &[SnapshotInstalled, CommittedBeforeLoaded],
            ..chunked(
                "snapshot-slow-disk",
                "a snapshot for a follower that has the entries, but whose slow disk delays its responses",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            initial_voters: 1,
            sync: DiskSync::Explicit,
            limits: Limits::default(),
            budgets: Counts::of(&[
                (Proposals, 3),
                (Changes, 1),
                (Compactions, 1),
                (QuorumChecks, 2),
                (Heartbeats, 1),
            ]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[SnapshotInstalled, CommittedBeforeLoaded],
            ..chunked(
                "quick-slow-learner",
                "a snapshot for a learner that has the entries, but whose slow disk delays its responses",
            )
        },
    ]
}

/// A snapshot overtakes an unanswered proposal, or an earlier snapshot that is not durable yet.
fn overtaken_by_snapshots() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            limits: Limits::default(),
            budgets: Counts::of(&[
                (Proposals, 2),
                (Compactions, 1),
                (Cuts, 2),
                (Staleness, 1),
                (Elections, 1),
                (Heartbeats, 1),
            ]),
            // Every member has n0's entry, but the acknowledgements are lost. The next leader commits and compacts it.
            prelude: vec![
                Action::Cut { from: 1, to: 0 },
                Action::Cut { from: 2, to: 0 },
                Action::Propose { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
                Action::Fire { id: 1, timer: Timer::Election },
                Action::Compact { id: 1 },
                Action::Heal,
            ],
            witnesses: &[SnapshotInstalled],
            converge_every: 1,
            ..chunked(
                "quick-silent-snapshot",
                "a snapshot covers the entry that a client waits for, so the outcome is unknown",
            )
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            limits: Limits::default(),
            batch_size: 4,
            budgets: Counts::of(&[(Proposals, 8), (Partitions, 1), (Heartbeats, 2), (Crashes, 1)]),
            snapshots: SnapshotPolicy { every_entries: 1, ..SnapshotPolicy::default() },
            prelude: vec![Action::Partition { id: 2 }, Action::Propose { at: 0 }, Action::Heal],
            witnesses: &[SnapshotOverSnapshot, RestartedFromSnapshot, UnsyncedWritesLost],
            ..chunked(
                "snapshot-twice",
                "a newer snapshot arrives before the older one's log record is durable, with a crash",
            )
        },
    ]
}

/// A snapshot replaces a deposed leader's conflicting log.
fn conflicting_logs() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            limits: Limits::default(),
            budgets: Counts::of(&[
                (Proposals, 3),
                (Compactions, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            prelude: vec![
                Action::Partition { id: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
                Action::Fire { id: 1, timer: Timer::Election },
                Action::Compact { id: 1 },
            ],
            witnesses: &[SnapshotInstalled, SnapshotOverConflict],
            ..chunked("quick-snapshot-over-tail", "a snapshot replaces a longer log that is not yet synced")
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[
                (Proposals, 3),
                (Changes, 1),
                (Compactions, 1),
                (Partitions, 1),
                (Heartbeats, 1),
                (Staleness, 1),
                (Elections, 1),
                (Crashes, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(2))]],
            prelude: [
                isolated_change(),
                vec![Action::Fire { id: 1, timer: Timer::Election }, Action::Compact { id: 1 }],
            ]
            .concat(),
            witnesses: &[SnapshotInstalled, SnapshotOverConflict],
            converge_every: 1,
            ..chunked(
                "quick-snapshot-over-change",
                "a snapshot replaces a membership change that no other member has",
            )
        },
    ]
}

/// A snapshot is corrupted in transit, and its receiver must reject it.
fn corruption() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Compactions, 1),
                (Partitions, 1),
                (Heartbeats, 2),
                (Crashes, 1),
                (Damages, 1),
            ]),
            prelude: vec![
                Action::Partition { id: 2 },
                Action::Propose { at: 0 },
                Action::Compact { id: 0 },
                Action::Heal,
            ],
            witnesses: &[SnapshotInstalled, ChunkStaged, SnapshotRejected],
            converge_every: 1,
            ..chunked("quick-damage", "a crash or corruption while snapshot chunks arrive")
        },
        Configuration {
            set: Set::Quick,
            late_work: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Compactions, 1),
                (Partitions, 1),
                (Heartbeats, 1),
                (Damages, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            prelude: vec![
                Action::Partition { id: 2 },
                Action::Propose { at: 0 },
                Action::Compact { id: 0 },
                Action::Heal,
            ],
            witnesses: &[SnapshotInstalled, ChunkStaged, SnapshotRejected],
            converge_every: 1,
            ..chunked(
                "quick-late-damage",
                "a snapshot is found corrupt when its receiver no longer has a leader",
            )
        },
    ]
}

/// The snapshot policy retains entries before a snapshot, for followers that lag slightly.
fn retained_entries() -> Vec<Configuration> {
    vec![
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1), (Staleness, 1), (Elections, 1)]),
            snapshots: SnapshotPolicy { every_entries: 1, keep_entries: 1, ..SnapshotPolicy::default() },
            witnesses: &[KeptEntrySent, SnapshotInstalled, LeaderElected],
            ..chunked(
                "kept-entries",
                "the log retains one entry before each snapshot, for followers that lag slightly",
            )
        },
        Configuration {
            set: Set::Quick,
            limits: Limits::default(),
            budgets: Counts::of(&[(Proposals, 6), (Partitions, 1), (Heartbeats, 1)]),
            snapshots: SnapshotPolicy { every_entries: 1, keep_entries: 2, ..SnapshotPolicy::default() },
            prelude: actions(
                "partition n2\n propose at n0\n propose at n0\n propose at n0\n propose at n0\n heal",
            ),
            witnesses: &[SnapshotInstalled],
            ..chunked(
                "quick-own-after-installed",
                "a member takes a snapshot after installing one, and lacks the entries that it should retain",
            )
        },
        Configuration {
            sync: DiskSync::Explicit,
            keeps_commit: true,
            budgets: Counts::of(&[(Proposals, 3), (Crashes, 2), (Elections, 1)]),
            snapshots: SnapshotPolicy { every_entries: 2, keep_entries: 1, ..SnapshotPolicy::default() },
            witnesses: &[RestartedFromSnapshot, RestartedWithCommitted],
            ..chunked_pair(
                "quick-kept-restart",
                "a member restarts with a snapshot, a retained entry and a later commit index",
            )
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 5), (Compactions, 2)]),
            snapshots: SnapshotPolicy { keep_entries: 9, log_bytes: 1, ..SnapshotPolicy::default() },
            witnesses: &[ClientIsAnswered],
            ..chunked_pair(
                "quick-snapshots-near",
                "a second snapshot soon after one whose retained log was limited by bytes",
            )
        },
    ]
}

/// The snapshot policy triggers new snapshots while a follower is cut off and needs one.
fn automatic_snapshots() -> Vec<Configuration> {
    vec![
        Configuration {
            limits: Limits::default(),
            budgets: Counts::of(&[(Proposals, 6), (Partitions, 1), (Heartbeats, 1)]),
            snapshots: SnapshotPolicy { every_entries: 2, by_size: true, log_bytes: 100, keep_entries: 1 },
            witnesses: &[SnapshotInstalled],
            ..chunked_pair(
                "quick-snapshot-by-size",
                "a snapshot is triggered when the log grows as large as the previous snapshot",
            )
        },
        Configuration {
            set: Set::Quick,
            late_work: true,
            limits: Limits::default(),
            budgets: Counts::of(&[(Proposals, 3), (Partitions, 1), (Heartbeats, 1)]),
            snapshots: SnapshotPolicy { every_entries: 1, keep_entries: 1, ..SnapshotPolicy::default() },
            prelude: vec![Action::Partition { id: 2 }, Action::Propose { at: 0 }],
            // The next two snapshots fall due before the leader learns that n2 needs one.
            opening: actions(
                "propose at n0
                 deliver AppendEntries n0→n1
                 deliver AppendAccepted n1→n0
                 work of n0's machine
                 work of n0's machine
                 propose at n0
                 deliver Heartbeat n0→n1
                 deliver HeartbeatResponse n1→n0
                 deliver AppendEntries n0→n1
                 deliver AppendAccepted n1→n0
                 work of n0's machine",
            ),
            witnesses: &[SnapshotInstalled],
            converge_every: 1,
            ..chunked(
                "quick-kept-entry",
                "the leader takes a newer snapshot, retaining an entry, before the older one is acknowledged",
            )
        },
    ]
}
