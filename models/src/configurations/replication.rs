//! Configurations for log replication within one term.

use super::*;

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([propose_partition_heal(), split_appends(), more_faults()])
}

/// The defaults, with a convergence check from every state, because convergence is the point of replication.
fn converging(name: &'static str, reason: &'static str) -> Configuration {
    Configuration { converge_every: 1, ..base(name, reason) }
}

/// The basic cycle: the leader takes proposals, one member is cut off, and the links heal.
fn propose_partition_heal() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1), (Heartbeats, 1)]),
            witnesses: AFTER_A_CUT_WITH_TWO,
            checks_deaf_member: true,
            ..converging("quick", "propose, partition and heal, with a convergence check from every state")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Heartbeats, 1)]),
            witnesses: AFTER_A_CUT_ON_DISKS,
            ..converging("quick-disk", "propose, partition and heal with slow disks")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 3), (Partitions, 1), (Heartbeats, 1)]),
            // A leader sends one append at a time until the follower has responded once.
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: AFTER_A_CUT_WITH_TWO_ON_DISKS,
            ..converging("quick-pipeline", "several appends in flight, some of them lost")
        },
    ]
}

/// A follower catches up through several appends, because of the limits on their size.
fn split_appends() -> Vec<Configuration> {
    vec![
        Configuration {
            limits: Limits { append_entries_max: 1, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 4), (Cuts, 2), (Heartbeats, 2)]),
            // The cut loses three appends at once.
            prelude: [
                &[Action::Propose { at: 0 }, Action::Cut { from: 0, to: 1 }],
                &[Action::Propose { at: 0 }; 3][..],
            ]
            .concat(),
            witnesses: &[AppendRefused, ClientIsAnswered],
            ..pair("quick-lost-again", "retransmitted appends are lost again")
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            initial_voters: 1,
            // One byte less than a command and a membership change together.
            limits: Limits { append_bytes_max: 50, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 3), (Changes, 1), (Partitions, 1), (Heartbeats, 2)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![
                Action::Partition { id: 1 },
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Propose { at: 0 },
                Action::Heal,
            ],
            witnesses: &[ClientIsAnswered],
            ..converging(
                "quick-uneven-entries",
                "a small, a large and a small entry that do not fit into one append",
            )
        },
    ]
}

/// The basic cycle with more partitions, one-way cuts, forwarding, a crash or four voters.
fn more_faults() -> Vec<Configuration> {
    vec![
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 2), (Heartbeats, 2)]),
            witnesses: AFTER_A_CUT_WITH_TWO,
            checks_deaf_member: true,
            ..converging("replication", "overlapping and successive partitions that lose responses")
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1), (Heartbeats, 1)]),
            witnesses: AFTER_A_CUT_WITH_TWO_ON_DISKS,
            ..converging("disk", "acknowledgement and commit under every order of disk syncs")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Cuts, 2), (Heartbeats, 2)]),
            witnesses: AFTER_A_CUT_WITH_TWO,
            ..converging("one-way", "one-way link failures")
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1), (Heartbeats, 1)]),
            witnesses: AFTER_A_CUT_WITH_TWO,
            ..converging("forwarding", "requests forwarded by followers, with lost requests and responses")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Heartbeats, 1), (Crashes, 1)]),
            witnesses: AFTER_A_CUT_ON_DISKS,
            ..converging(
                "quick-cut-crash",
                "a member crashes during a partition and restarts before or after it heals",
            )
        },
        Configuration {
            replicas: 4,
            initial_voters: 4,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Heartbeats, 1)]),
            witnesses: AFTER_A_CUT_ON_DISKS,
            ..converging("four", "an even number of voters: half is not a majority")
        },
    ]
}
