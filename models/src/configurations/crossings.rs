//! Configurations that combine two features. A shortcut that is correct for one feature is often wrong for
//! the other.

use super::*;

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([duplicates(), reads(), slow_disks()])
}

/// The defaults, in the quick set.
fn quick(name: &'static str, reason: &'static str) -> Configuration {
    Configuration { set: Set::Quick, ..base(name, reason) }
}

/// A duplicated message meets an unsynced vote or a compaction.
fn duplicates() -> Vec<Configuration> {
    vec![
        Configuration {
            sync: DiskSync::Explicit,
            network: Network::Unordered,
            budgets: Counts::of(&[(Crashes, 2), (Elections, 2), (Duplicates, 1)]),
            prelude: all_restarted(2),
            opening: actions("fire Election of n0\n deliver PreVote n0→n1\n deliver PreVoteResponse n1→n0"),
            witnesses: &[LeaderElected],
            ..pair("quick-doubled-vote", "a duplicate vote request arrives while the vote is being synced")
        },
        Configuration {
            network: Network::Unordered,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 1), (Compactions, 1)]),
            witnesses: &[ClientIsAnswered],
            ..pair(
                "quick-compacted-forward",
                "a duplicate of a forwarded request arrives after its entry is compacted",
            )
        },
    ]
}

/// Reads meet a leader change, a snapshot or a slow state machine.
fn reads() -> Vec<Configuration> {
    vec![
        Configuration {
            replicas: 4,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 1), (Cuts, 4), (Reads, 3), (Staleness, 1), (Elections, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(3))]],
            prelude: [actions("propose at n0\n change members at n0"), cut_between(&[0], &[2]), cut_between(&[1], &[3])].concat(),
            // n1 commits as leader while the heartbeat response that it sent as a follower is still in flight.
            opening: [
                actions("read at n0\n read at n1\n deliver Heartbeat n0→n1"),
                n1_is_elected(),
                actions("deliver AppendEntries n1→n2\n deliver AppendAccepted n2→n1"),
            ]
            .concat(),
            witnesses: &[TwoLeadersOfDifferentTerms, ReadServed, StaleReadRefused],
            ..quick("quick-deposed-round", "new reads reach a deposed leader whose last ReadIndex round is about to be confirmed")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Compactions, 1), (Partitions, 1), (Reads, 1), (Staleness, 1), (Elections, 1)]),
            prelude: actions("propose at n0\n compact n1"),
            opening: [
                actions("propose at n0\n deliver AppendEntries n0→n1\n deliver AppendAccepted n1→n0\n partition n0"),
                n1_is_elected(),
            ]
            .concat(),
            witnesses: &[EarlierTermCommitted, ReadServedInALaterTerm],
            ..quick("quick-read-at-snapshot", "a read at a new leader whose commit index is still at its snapshot")
        },
        Configuration {
            late_work: true,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (Reads, 2)]),
            opening: actions("propose at n0\n deliver AppendEntries n0→n1\n deliver AppendAccepted n1→n0\n read at n1"),
            witnesses: &[ReadServedAtFollower],
            ..pair("quick-read-behind-read", "a write between two reads at a follower whose state machine lags")
        },
    ]
}

/// A slow disk meets an abandoned request or a membership change.
fn slow_disks() -> Vec<Configuration> {
    vec![
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
                (GiveUps, 1),
            ]),
            prelude: actions("partition n0\n propose at n0\n heal\n fire LeaderFresh of n2"),
            opening: actions("fire Election of n1"),
            witnesses: &[SuffixOverwritten, ProposalLost],
            ..quick(
                "quick-replaced-given-up",
                "a client gives up on an entry that is overwritten in memory but still on disk",
            )
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 1), (QuorumChecks, 2)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: actions("propose at n0"),
            witnesses: &[DeposedByCheckQuorum, VoterDemoted],
            ..pair("quick-unsynced-change", "a leader is deposed before it has synced a membership change")
        },
    ]
}
