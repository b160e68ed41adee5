//! Configurations for elections and crash recovery across several terms.

use super::*;

/// The leader is cut off with an entry that the others lack. Both followers stop trusting it, and it checks its quorum.
fn isolated_leader() -> Vec<Action> {
    vec![
        Action::Partition { id: 0 },
        Action::Propose { at: 0 },
        Action::Fire { id: 1, timer: Timer::LeaderFresh },
        Action::Fire { id: 2, timer: Timer::LeaderFresh },
        Action::Fire { id: 0, timer: Timer::CheckQuorum },
    ]
}

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([campaigns(), durable_state(), five_members(), figure_8(), slow_disks(), symmetric()])
}

/// Competing campaigns after a cold start, and the election that replaces a partitioned leader.
fn campaigns() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Crashes, 3), (Elections, 2)]),
            prelude: all_restarted(3),
            witnesses: &[LeaderElected, SplitVote, TwoLeadersOfDifferentTerms],
            converge_every: 16,
            ..base("quick-election", "two campaigns after a cold start")
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Partitions, 1), (Staleness, 1), (Elections, 1), (QuorumChecks, 1)]),
            witnesses: &[PreVoteIgnored, DeposedByCheckQuorum, TwoLeadersOfDifferentTerms],
            converge_every: 16,
            checks_deaf_member: true,
            ..base("quick-pre-vote", "a partitioned leader and its successor")
        },
        Configuration {
            set: Set::Deep,
            budgets: Counts::of(&[(Crashes, 3), (Elections, 3), (Proposals, 1)]),
            prelude: all_restarted(3),
            witnesses: &[LeaderElected, SplitVote, TwoLeadersOfDifferentTerms, ClientIsAnswered],
            ..base("deep-election", "three campaigns and a proposal after a cold start")
        },
        Configuration {
            budgets: Counts::of(&[(Crashes, 3), (Elections, 3)]),
            prelude: all_restarted(3),
            witnesses: &[LeaderElected, SplitVote, TwoLeadersOfDifferentTerms, StaleMessage],
            ..base("election-3", "three campaigns after a cold start: split votes, a leader deposed")
        },
        Configuration {
            replicas: 4,
            initial_voters: 4,
            budgets: Counts::of(&[(Crashes, 4), (Elections, 2)]),
            prelude: all_restarted(4),
            witnesses: &[LeaderElected, SplitVote],
            ..base("election-4", "elections among an even number of voters")
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
                (QuorumChecks, 1),
                (Heartbeats, 1),
            ]),
            witnesses: &[
                PreVoteIgnored,
                DeposedByCheckQuorum,
                TwoLeadersOfDifferentTerms,
                SuffixOverwritten,
                EarlierTermCommitted,
            ],
            checks_deaf_member: true,
            ..base("pre-vote", "a partitioned leader and its successor, with pre-vote and check-quorum")
        },
    ]
}

/// Elections that depend on what each member has kept: its term, vote, log and commit index.
fn durable_state() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Crashes, 4), (Elections, 1), (Proposals, 1)]),
            prelude: all_restarted(3),
            witnesses: &[LeaderElected, UnsyncedWritesLost, VoteKeptOverACrash],
            ..base("crash", "a crash between any two writes of an election and a commit")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            keeps_commit: true,
            budgets: Counts::of(&[(Crashes, 4), (Elections, 1), (Proposals, 2)]),
            prelude: [vec![Action::Propose { at: 0 }], all_restarted(3)].concat(),
            witnesses: &[LeaderElected, UnsyncedWritesLost, RestartedWithCommitted],
            ..base("quick-kept-commit", "members restart with a persisted commit index")
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 1),
                (Staleness, 1),
                (Elections, 2),
                (QuorumChecks, 1),
                (Cuts, 1),
            ]),
            witnesses: &[LeaderElected, DeposedByCheckQuorum],
            ..pair("two", "two voters: one has the longer log, the other the higher term")
        },
    ]
}

/// Five members, whose partitions can leave a minority with its own leader or candidate.
fn five_members() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            replicas: 5,
            initial_voters: 5,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Cuts, 12),
                (Staleness, 2),
                (Elections, 1),
                (Duplicates, 2),
            ]),
            prelude: [
                cut_between(&[0, 1, 2], &[3, 4]),
                vec![
                    Action::Propose { at: 0 },
                    Action::Fire { id: 3, timer: Timer::LeaderFresh },
                    Action::Fire { id: 4, timer: Timer::LeaderFresh },
                ],
            ]
            .concat(),
            witnesses: &[PreVoteIgnored],
            ..base(
                "quick-minority",
                "two of five members lag after a partition; one election, with duplicated messages",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 5,
            initial_voters: 5,
            sync: DiskSync::Explicit,
            batch_size: 2,
            limits: Limits { eager_commit: false, ..Limits::default() },
            budgets: Counts::of(&[
                (Proposals, 2),
                (Cuts, 12),
                (Staleness, 2),
                (Elections, 1),
                (Heartbeats, 1),
            ]),
            prelude: [
                cut_between(&[0, 1], &[2, 3, 4]),
                vec![
                    Action::Fire { id: 2, timer: Timer::LeaderFresh },
                    Action::Fire { id: 3, timer: Timer::LeaderFresh },
                    Action::Fire { id: 4, timer: Timer::Election },
                ],
            ]
            .concat(),
            witnesses: &[TwoLeadersOfDifferentTerms, SuffixOverwritten],
            ..base("quick-parts", "five members in two partitions, each with a leader, until the links heal")
        },
        Configuration {
            replicas: 5,
            initial_voters: 5,
            sync: DiskSync::Explicit,
            batch_size: 2,
            limits: Limits { eager_commit: false, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 2), (Cuts, 6), (Staleness, 2), (Elections, 1)]),
            prelude: [
                cut_between(&[0], &[2, 3, 4]),
                vec![
                    Action::Fire { id: 2, timer: Timer::LeaderFresh },
                    Action::Fire { id: 3, timer: Timer::LeaderFresh },
                ],
            ]
            .concat(),
            witnesses: &[TwoLeadersOfDifferentTerms, SuffixOverwritten],
            ..base("bridge", "five members, one of which hears both the old leader and its successor")
        },
    ]
}

/// Figure 8 of the Raft paper: a leader must not commit an earlier term's entry by counting replicas.
fn figure_8() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Partitions, 2),
                (Staleness, 3),
                (Elections, 2),
                (QuorumChecks, 1),
            ]),
            limits: Limits { append_entries_max: 1, ..Limits::default() },
            prelude: isolated_leader(),
            witnesses: &[SuffixOverwritten, EarlierTermCommitted, TwoLeadersOfDifferentTerms],
            ..base(
                "figure-8",
                "Raft's Figure 8: two successive leaders, each with an entry that the others lack",
            )
        },
        Configuration {
            set: Set::Deep,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Partitions, 2),
                (Staleness, 3),
                (Elections, 3),
                (QuorumChecks, 1),
            ]),
            limits: Limits { append_entries_max: 1, ..Limits::default() },
            prelude: isolated_leader(),
            witnesses: &[SuffixOverwritten, EarlierTermCommitted, TwoLeadersOfDifferentTerms],
            ..base("deep-figure-8", "Raft's Figure 8 with a third election")
        },
    ]
}

/// Votes and conflicting logs on slow disks, where a crash can lose the latest writes.
fn slow_disks() -> Vec<Configuration> {
    vec![
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Crashes, 4), (Elections, 2)]),
            prelude: all_restarted(3),
            witnesses: &[LeaderElected, SplitVote, UnsyncedWritesLost, VoteKeptOverACrash],
            ..base("vote-crash", "two campaigns, with a crash between any two of their writes")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 3),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
                (Heartbeats, 1),
                (Crashes, 1),
            ]),
            prelude: vec![
                Action::Partition { id: 0 },
                Action::Propose { at: 0 },
                Action::Propose { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
                Action::Fire { id: 1, timer: Timer::Election },
                Action::Heal,
            ],
            witnesses: &[SuffixOverwritten, UnsyncedWritesLost],
            ..base("quick-overwrite", "a crash while a deposed leader's suffix is overwritten")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 3),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
                (QuorumChecks, 1),
                (Heartbeats, 2),
            ]),
            // The new leader's quorum check finds n0 silent, so it probes n0 again from the first entry.
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Partition { id: 0 },
                Action::Propose { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
                Action::Fire { id: 1, timer: Timer::Election },
                Action::Fire { id: 1, timer: Timer::CheckQuorum },
                Action::Heal,
            ],
            witnesses: &[SuffixOverwritten],
            converge_every: 1,
            ..base(
                "quick-overlap",
                "one append holds entries that match a deposed leader's log and entries that conflict",
            )
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Partitions, 1), (Elections, 1), (Crashes, 1)]),
            witnesses: &[UnsyncedWritesLost],
            checks_deaf_member: true,
            converge_every: 1,
            ..base(
                "quick-odd-pair",
                "of the two reachable voters, one has the longer log and the other the higher term",
            )
        },
    ]
}

/// Cold starts, explored up to a permutation of member ids.
fn symmetric() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            symmetry: true,
            budgets: Counts::of(&[(Crashes, 3), (Elections, 2)]),
            prelude: all_restarted(3),
            witnesses: &[LeaderElected, SplitVote, TwoLeadersOfDifferentTerms],
            converge_every: 16,
            ..base("quick-symmetry", "two campaigns after a cold start, with symmetry reduction")
        },
        Configuration {
            set: Set::Deep,
            symmetry: true,
            budgets: Counts::of(&[(Crashes, 3), (Elections, 3), (Proposals, 1)]),
            prelude: all_restarted(3),
            witnesses: &[LeaderElected, SplitVote, TwoLeadersOfDifferentTerms, ClientIsAnswered],
            ..base(
                "symmetric-election",
                "three campaigns and a proposal after a cold start, with symmetry reduction",
            )
        },
        Configuration {
            set: Set::Deep,
            replicas: 4,
            initial_voters: 4,
            symmetry: true,
            budgets: Counts::of(&[(Crashes, 4), (Elections, 2), (Proposals, 1)]),
            prelude: all_restarted(4),
            witnesses: &[LeaderElected, SplitVote, TwoLeadersOfDifferentTerms],
            ..base(
                "deep-election-4",
                "two campaigns and a proposal among four voters, with symmetry reduction",
            )
        },
    ]
}
