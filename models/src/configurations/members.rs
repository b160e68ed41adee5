//! Configurations for membership changes: adding, promoting, demoting and removing members.

use super::*;

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([
        basic_changes(),
        lost_changes(),
        last_voter(),
        joining_and_leaving(),
        promotions_with_failures(),
        quorum_sizes(),
        leader_removals(),
        successive_changes(),
        changes_with_clients(),
        removed_members(),
        changes_with_crashes_or_reads(),
    ])
}

/// A learner is promoted, a leader removes itself, and invalid changes are refused.
fn basic_changes() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2)]),
            changes: &[&[MemberChange::AddLearner(NodeId(3))], &[MemberChange::Promote(NodeId(3))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[LearnerPromoted],
            ..base("quick-learner", "a learner catches up and is promoted")
        },
        Configuration {
            set: Set::Deep,
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Partitions, 1), (Heartbeats, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(3))], &[MemberChange::Promote(NodeId(3))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[LearnerPromoted, AppendRefused],
            ..base("learner", "a learner catches up and is promoted, with a partition")
        },
        Configuration {
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Partitions, 1), (Heartbeats, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(3))], &[MemberChange::Promote(NodeId(3))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[LearnerPromoted],
            ..base("learner-cut", "a learner is promoted while one member is partitioned")
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 2), (Changes, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[JointLeaderOutside, LeaderRemoved],
            ..base("quick-removal", "a leader removes itself while a client request is pending")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Changes, 3), (Heartbeats, 1)]),
            // The first change would leave no voter, the second names a non-member, and the third would change nothing.
            changes: &[
                &[MemberChange::Remove(NodeId(0)), MemberChange::Remove(NodeId(1))],
                &[MemberChange::Remove(NodeId(2))],
                &[MemberChange::AddLearner(NodeId(1)), MemberChange::Promote(NodeId(1))],
            ],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ClientIsAnswered],
            ..pair("quick-refused-changes", "invalid membership changes have no effect")
        },
    ]
}

/// A cut-off leader appends a change, which its successor's log overwrites.
fn lost_changes() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[
                (Proposals, 3),
                (Changes, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(2))]],
            // The cut-off leader's change lies beyond the end of the log that replaces its own.
            prelude: isolated_change(),
            witnesses: &[SuffixOverwritten],
            ..base("quick-lost-change", "a membership change that only a deposed leader has in its log")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
                (Crashes, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(2))]],
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Partition { id: 0 },
                Action::Change { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
                Action::Heal,
            ],
            witnesses: &[SuffixOverwritten],
            ..base(
                "quick-overwritten-change",
                "a membership change is overwritten by an entry that may never commit",
            )
        },
    ]
}

/// A removal leaves a single member, which must go on alone.
fn last_voter() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            replicas: 2,
            initial_voters: 1,
            sync: DiskSync::Explicit,
            limits: Limits { append_entries_max: 1, ..Limits::default() },
            budgets: Counts::of(&[
                (Proposals, 2),
                (Changes, 2),
                (Crashes, 1),
                (Elections, 1),
                (Partitions, 1),
                (QuorumChecks, 1),
                (Heartbeats, 1),
            ]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))], &[MemberChange::Remove(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            // The learner holds an entry that the only voter lost in its crash.
            opening: actions(
                "propose at n0
                 deliver AppendEntries n0→n1
                 sync 1 of n1
                 crash n0 keeping 0
                 restart n0
                 fire Election of n0
                 sync 1 of n0",
            ),
            witnesses: &[SuffixOverwritten],
            converge_every: 1,
            ..base(
                "quick-last-word",
                "a removed learner holds entries that no other member has, and learns the commit index",
            )
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Reads, 2), (Changes, 1), (Heartbeats, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(1))]],
            witnesses: &[ReadServed],
            ..pair(
                "quick-last-voter",
                "reads while the only other voter is removed, so no peer is left to confirm them",
            )
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 1), (Crashes, 2), (Elections, 2)]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[LeaderRemoved, LeaderElected, UnsyncedWritesLost],
            ..pair(
                "quick-last-voter-crash",
                "the last voter elects itself and crashes before syncing its vote",
            )
        },
    ]
}

/// The same member joins and leaves, in either order, with crashes.
fn joining_and_leaving() -> Vec<Configuration> {
    vec![
        // This has as many states as `quick-last-voter-crash`, because a member's state does not show whether it
        // bootstrapped the cluster.
        Configuration {
            initial_voters: 1,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 3),
                (Transfers, 1),
                (Crashes, 2),
                (Elections, 2),
            ]),
            changes: &[
                &[MemberChange::AddLearner(NodeId(1))],
                &[MemberChange::Promote(NodeId(1))],
                &[MemberChange::Remove(NodeId(1))],
            ],
            prelude: actions("propose at n0\n change members at n0\n change members at n0\n transfer n0→n1"),
            witnesses: &[LeaderRemoved, LeaderElected, UnsyncedWritesLost],
            ..pair(
                "quick-newcomer-leaves",
                "an added member becomes leader and removes itself, with two crashes",
            )
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 3),
                (Partitions, 1),
                (Crashes, 1),
                (Elections, 1),
            ]),
            changes: &[
                &[MemberChange::Remove(NodeId(1))],
                &[MemberChange::AddLearner(NodeId(1))],
                &[MemberChange::Promote(NodeId(1))],
            ],
            prelude: actions("propose at n0\n change members at n0"),
            witnesses: &[LearnerPromoted, UnsyncedWritesLost],
            ..pair(
                "quick-comes-back",
                "a removed member is added again, and its vote is needed before it knows that",
            )
        },
    ]
}

/// A learner is promoted while other members crash or are cut off.
fn promotions_with_failures() -> Vec<Configuration> {
    vec![
        Configuration {
            replicas: 4,
            initial_voters: 3,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 2),
                (Partitions, 1),
                (Cuts, 1),
                (Staleness, 2),
                (Elections, 1),
            ]),
            changes: &[&[MemberChange::AddLearner(NodeId(3))], &[MemberChange::Promote(NodeId(3))]],
            prelude: actions("propose at n0\n change members at n0"),
            opening: actions(
                "partition n2
                 change members at n0
                 deliver AppendEntries n0→n1
                 deliver AppendEntries n0→n3
                 deliver AppendAccepted n1→n0
                 cut n0→n1
                 deliver AppendAccepted n3→n0
                 deliver Heartbeat n0→n3
                 deliver AppendEntries n0→n3",
            ),
            witnesses: &[LeaderElected],
            checks_deaf_member: true,
            ..pair(
                "quick-unknown-heir",
                "only a new voter has the full log, a needed voter has not seen its promotion, and one member fails",
            )
        },
        Configuration {
            set: Set::Quick,
            initial_voters: 2,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 3),
                (Compactions, 1),
                (Partitions, 1),
                (Crashes, 1),
            ]),
            changes: &[
                &[MemberChange::AddLearner(NodeId(2))],
                &[MemberChange::Promote(NodeId(2)), MemberChange::Remove(NodeId(0))],
            ],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[JointLeaderOutside, LearnerPromoted, LeaderRemoved],
            converge_every: 1,
            ..base("quick-leader-replaced", "the leader of two voters is replaced, with a crash")
        },
        Configuration {
            set: Set::Quick,
            initial_voters: 2,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Partitions, 1), (Crashes, 1)]),
            changes: &[
                &[MemberChange::AddLearner(NodeId(2))],
                &[MemberChange::Promote(NodeId(2)), MemberChange::Remove(NodeId(1))],
            ],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[LearnerPromoted],
            converge_every: 1,
            ..base("quick-follower-replaced", "the follower of two voters is replaced, with a crash")
        },
    ]
}

/// The quorum must follow the voters as their number changes, and must never count learners.
fn quorum_sizes() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 1), (Staleness, 1), (Elections, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(1)), MemberChange::Remove(NodeId(2))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[LeaderElected, TwoLeadersOfDifferentTerms],
            ..base(
                "quick-two-leave",
                "one change removes two of three voters, which may elect one of themselves",
            )
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 2),
                (Changes, 2),
                (Partitions, 1),
                (Crashes, 1),
                (Heartbeats, 1),
            ]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))], &[MemberChange::Promote(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[VoterDemoted, LearnerPromoted],
            ..pair(
                "quick-demotion",
                "one of two voters is demoted and promoted again, with a partition and a crash",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            initial_voters: 1,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Crashes, 2), (Elections, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))], &[MemberChange::Promote(NodeId(1))]],
            witnesses: &[LearnerPromoted, LeaderElected, UnsyncedWritesLost],
            ..base("quick-lone-voter", "a cluster grows from one voter to two, and either may crash")
        },
        Configuration {
            set: Set::Quick,
            replicas: 5,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 1),
                (Cuts, 12),
                (Staleness, 1),
                (Elections, 1),
                (Reads, 1),
            ]),
            changes: &[&[MemberChange::AddLearner(NodeId(3)), MemberChange::AddLearner(NodeId(4))]],
            prelude: [
                vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
                cut_between(&[0, 3, 4], &[1, 2]),
                vec![
                    Action::Fire { id: 2, timer: Timer::LeaderFresh },
                    Action::Fire { id: 1, timer: Timer::Election },
                ],
            ]
            .concat(),
            witnesses: &[TwoLeadersOfDifferentTerms, StaleReadRefused],
            ..base("quick-learners-confirm", "a read at a deposed leader that can reach only learners")
        },
    ]
}

/// A leader removes itself, and a successor finishes the change.
fn leader_removals() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 1),
                (Staleness, 1),
                (Elections, 1),
                (Heartbeats, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            opening: actions(
                "change members at n0
                 deliver AppendEntries n0→n1
                 deliver AppendEntries n0→n2
                 fire LeaderFresh of n2
                 fire Election of n1",
            ),
            witnesses: &[LeaderElected],
            ..base(
                "quick-change-inherited",
                "the member that proposed a membership change learns the outcome from the next leader",
            )
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[JointLeaderOutside, LeaderRemoved, LeaderElected],
            ..base("removal", "a leader removes itself, and a successor is elected during the change")
        },
    ]
}

/// Two changes in a row: two learners are added, or two voters are removed.
fn successive_changes() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            replicas: 4,
            initial_voters: 2,
            budgets: Counts::of(&[(Proposals, 2), (Changes, 2), (Heartbeats, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(2))], &[MemberChange::AddLearner(NodeId(3))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[ClientIsAnswered],
            converge_every: 1,
            ..base(
                "quick-learners",
                "as many learners as voters: their acknowledgements must not commit an entry",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 4,
            initial_voters: 4,
            budgets: Counts::of(&[
                (Partitions, 1),
                (Changes, 2),
                (Staleness, 2),
                (Elections, 1),
                (QuorumChecks, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(3))], &[MemberChange::Remove(NodeId(0))]],
            prelude: vec![
                Action::Partition { id: 0 },
                Action::Change { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
                Action::Fire { id: 3, timer: Timer::LeaderFresh },
                Action::Fire { id: 0, timer: Timer::CheckQuorum },
                Action::Heal,
            ],
            witnesses: &[LeaderElected],
            ..base(
                "two-removals",
                "a removal before the leader's first commit is refused, and the next leader removes another voter",
            )
        },
    ]
}

/// Client requests while members are demoted, added as learners or removed.
fn changes_with_clients() -> Vec<Configuration> {
    vec![
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Reads, 1), (Changes, 1), (GiveUps, 2)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[VoterDemoted],
            ..pair("quick-others-give-up", "a membership change while clients give up")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Changes, 1), (Elections, 1), (Heartbeats, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[VoterDemoted, JointLeaderOutside, LeaderElected],
            ..pair("quick-leader-demoted", "the leader of two voters demotes itself to a learner")
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            initial_voters: 1,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (Reads, 2), (Changes, 1), (Heartbeats, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[ReadServedAtFollower, ClientIsAnswered],
            converge_every: 1,
            ..base("quick-learner-clients", "clients read and write through a learner")
        },
        Configuration {
            set: Set::Quick,
            initial_voters: 2,
            budgets: Counts::of(&[(Proposals, 2), (Changes, 2), (Heartbeats, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(2))], &[MemberChange::Remove(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[ClientIsAnswered],
            converge_every: 1,
            ..base("quick-bystander", "a learner stays in the cluster when a voter is removed")
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (Changes, 1), (Elections, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[LeaderRemoved, LeaderElected],
            ..pair("quick-left-behind", "a leader removes itself while forwarded requests are pending")
        },
    ]
}

/// A removed member goes on campaigning or reading, because it has not learned of its removal.
fn removed_members() -> Vec<Configuration> {
    vec![
        Configuration {
            network: Network::Unordered,
            sync: DiskSync::Explicit,
            late_work: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 2),
                (Compactions, 1),
                (Crashes, 1),
                (Elections, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(1))], &[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            // n1 is added again and receives a snapshot while the entry that removed it is still in flight.
            opening: actions(
                "change members at n0
                 sync 1 of n0
                 deliver AppendEntries n0→n1
                 sync 1 of n1
                 deliver AppendAccepted n1→n0
                 sync 1 of n0
                 work of n0's machine
                 work of n0's machine
                 compact n0
                 work of n0's machine
                 work of n0's files
                 sync 1 of n0
                 change members at n0
                 deliver AppendEntries n0→n1 position 2
                 deliver AppendRefused n1→n0
                 deliver InstallSnapshot n0→n1
                 deliver AppendEntries n0→n1 position 2
                 crash n0 keeping 0
                 restart n0",
            ),
            witnesses: &[SnapshotInstalled, LeaderElected],
            ..pair(
                "quick-late-farewell",
                "a member is removed and added again, and campaigns before it learns of either change",
            )
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (Reads, 1), (Changes, 1), (Heartbeats, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ReadServed, ReadServedAtFollower],
            ..pair(
                "quick-last-read",
                "a read at a removed member waits for entries that the leader will no longer send",
            )
        },
    ]
}

/// A crash or a read at any point of a change, among three or four members.
fn changes_with_crashes_or_reads() -> Vec<Configuration> {
    vec![
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Changes, 1), (Crashes, 1), (Staleness, 1), (Elections, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            witnesses: &[JointLeaderOutside, LeaderRemoved, LeaderElected, UnsyncedWritesLost],
            ..base("removal-crash", "a crash between any two writes while a leader removes itself")
        },
        Configuration {
            replicas: 4,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Crashes, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(3))], &[MemberChange::Promote(NodeId(3))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[LearnerPromoted, UnsyncedWritesLost],
            ..base("learner-crash", "a crash between any two writes while a learner is promoted")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 1), (Reads, 1), (Changes, 1), (Staleness, 1), (Elections, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(2))]],
            ask_followers: true,
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ReadServed, ReadServedAtFollower, LeaderElected],
            ..base(
                "change-reads",
                "reads at any member while a follower is removed and the read quorum changes",
            )
        },
    ]
}
