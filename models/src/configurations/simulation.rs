//! Configurations for random walks. They have five members or many features at once, and are too large to
//! exhaust.

use super::*;

/// Opens a session, then alternates two requests of the session with two plain puts.
const SESSION: &[Command] = &[OPEN_SESSION, tagged(1), 1, tagged(2), 2];

/// Adds two voters and removes the first leader. When the list repeats, the two are demoted and promoted again. At
/// least two voters always remain; `quick-last-voter` covers a single one.
const GROW_AND_SHRINK: &[&[MemberChange]] = &[
    &[MemberChange::AddLearner(NodeId(3)), MemberChange::AddLearner(NodeId(4))],
    &[MemberChange::Promote(NodeId(3)), MemberChange::Promote(NodeId(4))],
    &[MemberChange::Remove(NodeId(0))],
];

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([leader_changes(), members_and_clients(), snapshot_transfers(), unordered_links()])
}

/// Five voters, in the simulation set.
fn five(name: &'static str, reason: &'static str) -> Configuration {
    Configuration {
        set: Set::Simulation,
        replicas: 5,
        initial_voters: 5,
        converge_every: 1024,
        ..base(name, reason)
    }
}

/// Many terms, caused by crashes or by link failures.
fn leader_changes() -> Vec<Configuration> {
    vec![
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 4),
                (Elections, 6),
                (Staleness, 4),
                (Heartbeats, 3),
                (QuorumChecks, 2),
                (Crashes, 11),
            ]),
            prelude: all_restarted(5),
            witnesses: &[
                LeaderElected,
                SplitVote,
                TwoLeadersOfDifferentTerms,
                UnsyncedWritesLost,
                VoteKeptOverACrash,
                SuffixOverwritten,
                EarlierTermCommitted,
            ],
            ..five("five-elections", "successive leaders crash with unsynced entries")
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 6),
                (Partitions, 4),
                (Cuts, 4),
                (Heartbeats, 6),
                (Elections, 5),
                (Staleness, 6),
                (QuorumChecks, 3),
            ]),
            witnesses: &[
                LeaderElected,
                TwoLeadersOfDifferentTerms,
                SuffixOverwritten,
                EarlierTermCommitted,
                AppendRefused,
                DeposedByCheckQuorum,
                PreVoteIgnored,
            ],
            ..five("five-cuts", "several isolated members, and one-way link failures")
        },
    ]
}

/// Membership changes, or reads and retries, during crashes and partitions.
fn members_and_clients() -> Vec<Configuration> {
    vec![
        Configuration {
            initial_voters: 3,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 4),
                (Changes, 8),
                (Compactions, 2),
                (Partitions, 2),
                (Crashes, 2),
                (Heartbeats, 4),
                (Elections, 5),
                (Staleness, 6),
                (QuorumChecks, 2),
            ]),
            changes: GROW_AND_SHRINK,
            witnesses: &[
                LearnerPromoted,
                JointLeaderOutside,
                LeaderRemoved,
                LeaderElected,
                TwoLeadersOfDifferentTerms,
                SuffixOverwritten,
            ],
            ..five(
                "five-members",
                "a cluster grows from three voters to five and shrinks again, with crashes and partitions",
            )
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 5),
                (Retries, 3),
                (Reads, 4),
                (Partitions, 3),
                (Crashes, 2),
                (Heartbeats, 3),
                (Elections, 4),
                (Staleness, 6),
                (QuorumChecks, 2),
            ]),
            commands: SESSION,
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[
                ReadServed,
                ReadServedAtFollower,
                ReadServedInALaterTerm,
                StaleReadRefused,
                RetryAnswered,
                ProposalLost,
            ],
            ..five("five-clients", "reads and retries at any member, across leader changes")
        },
    ]
}

/// Snapshots across several terms, with slow disks or slow state machines.
fn snapshot_transfers() -> Vec<Configuration> {
    vec![
        Configuration {
            sync: DiskSync::Explicit,
            limits: Limits { chunk_bytes_max: CHUNK_BYTES, ..Limits::default() },
            budgets: Counts::of(&[
                (Proposals, 5),
                (Compactions, 4),
                (Partitions, 3),
                (Crashes, 3),
                (Heartbeats, 4),
                (Elections, 4),
                (Staleness, 6),
                (QuorumChecks, 2),
            ]),
            witnesses: &[ChunkStaged, SnapshotInstalled, RestartedFromSnapshot, SuffixOverwritten],
            ..five("five-snapshots", "followers need snapshots, across several terms and crashes")
        },
        Configuration {
            late_work: true,
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 5),
                (Reads, 2),
                (Compactions, 4),
                (Partitions, 4),
                (Heartbeats, 6),
                (Elections, 3),
                (Staleness, 4),
            ]),
            witnesses: &[SnapshotInstalled, SnapshotBeforeWork, LedBeforeApplied, ReadServedInALaterTerm],
            ..five("five-late-work", "slow state machines and snapshot files, across several terms")
        },
    ]
}

/// Duplicated, lost and reordered messages, alone and together with most other faults.
fn unordered_links() -> Vec<Configuration> {
    vec![
        Configuration {
            network: Network::Unordered,
            budgets: Counts::of(&[
                (Proposals, 4),
                (Duplicates, 6),
                (Drops, 6),
                (Heartbeats, 4),
                (Elections, 5),
                (Staleness, 6),
                (QuorumChecks, 2),
                (Transfers, 1),
                (TransferTimers, 1),
            ]),
            witnesses: &[LeaderElected, StaleMessage, SuffixOverwritten, AppendRefused, TransferCompleted],
            ..five("five-disorder", "duplicated, lost and reordered messages, across several terms")
        },
        Configuration {
            replicas: 4,
            initial_voters: 3,
            sync: DiskSync::Explicit,
            network: Network::Unordered,
            late_work: true,
            ask_followers: true,
            limits: Limits { chunk_bytes_max: CHUNK_BYTES, ..Limits::default() },
            budgets: Counts::of(&[
                (Proposals, 6),
                (Reads, 4),
                (GiveUps, 1),
                (Changes, 2),
                (Transfers, 2),
                (TransferTimers, 1),
                (Compactions, 4),
                (Damages, 1),
                (Duplicates, 6),
                (Drops, 2),
                (Partitions, 1),
                (Crashes, 2),
                (Heartbeats, 3),
                (Elections, 4),
                (Staleness, 4),
                (QuorumChecks, 1),
            ]),
            changes: &[
                &[MemberChange::AddLearner(NodeId(3))],
                &[MemberChange::Promote(NodeId(3)), MemberChange::Remove(NodeId(0))],
            ],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[
                ReadServedInALaterTerm,
                SnapshotInstalled,
                TransferCompleted,
                LearnerPromoted,
                UnsyncedWritesLost,
            ],
            ..five("all-at-once", "most features and faults together, to find unexpected interactions")
        },
    ]
}
