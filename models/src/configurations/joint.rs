//! Configurations for joint consensus, in which old and new voters decide together (Raft paper §6).

use super::*;

/// A follower gives way to somebody new.
const ONE_FOR_ANOTHER: &[&[MemberChange]] = &[
    &[MemberChange::AddLearner(NodeId(3))],
    &[MemberChange::Promote(NodeId(3)), MemberChange::Remove(NodeId(2))],
];

/// One voter for another, or most of them, and whoever leads meanwhile.
pub(super) fn joint() -> Vec<Configuration> {
    let base = Configuration::base;
    let pair = Configuration::pair;
    vec![
        Configuration {
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Staleness, 1), (Elections, 1)]),
            changes: &[
                &[MemberChange::AddLearner(NodeId(3))],
                &[MemberChange::Promote(NodeId(3)), MemberChange::Remove(NodeId(0))],
            ],
            // Fewer messages: a commit index is told with the next append.
            limits: Limits { eager_commit: false, ..Limits::default() },
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            shows: &[JointLeaderOutside, LearnerPromoted, LeaderRemoved, LeaderElected],
            ..base("joint", "one change replaces a voter, with an election during the joint phase")
        },
        Configuration {
            set: Set::Quick,
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Staleness, 1), (Elections, 1)]),
            changes: REPLACEMENT,
            limits: Limits { eager_commit: false, ..Limits::default() },
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
            ],
            shows: &[LeaderElected, TwoLeadersOfDifferentTerms],
            ..base(
                "quick-replacement",
                "one change removes most voters, and the outgoing voters may elect a leader",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 2), (Changes, 2)]),
            changes: REPLACEMENT,
            limits: Limits { eager_commit: false, ..Limits::default() },
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            shows: &[LearnerPromoted],
            ..base("quick-joint-in-flight", "an entry is being replicated when a change removes most voters")
        },
        Configuration {
            set: Set::Quick,
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2)]),
            changes: ONE_FOR_ANOTHER,
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            shows: &[LearnerPromoted],
            one_stays_deaf: true,
            converge_every: 1,
            ..base(
                "quick-joint-and-deaf",
                "a voter is replaced while any one of the four members stops receiving",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 2), (Changes, 2), (Partitions, 1), (Elections, 1)]),
            limits: Limits { append_entries_max: 1, inflight_appends_max: 1, ..Limits::default() },
            changes: ONE_FOR_ANOTHER,
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            opening: actions(
                "change members at n0
                 propose at n0
                 deliver AppendEntries n0→n3
                 deliver AppendAccepted n3→n0
                 deliver AppendEntries n0→n2
                 deliver AppendAccepted n2→n0
                 deliver Heartbeat n0→n2
                 deliver AppendEntries n0→n2
                 partition n0",
            ),
            shows: &[CutOffLeaderHasUncommittedTail],
            one_stays_deaf: true,
            converge_every: 1,
            ..base(
                "quick-heir-leaves",
                "only the outgoing voter has the last entry of a leader that fails permanently",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 4,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 2),
                (Partitions, 2),
                (Heartbeats, 1),
                (Staleness, 3),
                (Elections, 2),
            ]),
            changes: REPLACEMENT,
            // Both leaders are there when it begins: one knows of the joint phase, the other was elected without it.
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Partition { id: 0 },
                Action::Partition { id: 3 },
                Action::Change { at: 0 },
                Action::Fire { id: 1, timer: Timer::LeaderFresh },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
                Action::Fire { id: 2, timer: Timer::Election },
                Action::Heal,
            ],
            shows: &[LeaderElected, TwoLeadersOfDifferentTerms],
            ..base("quick-rivals", "outgoing and incoming voters hold elections in the same term")
        },
        Configuration {
            set: Set::Quick,
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Reads, 1), (Staleness, 1), (Elections, 1)]),
            changes: REPLACEMENT,
            limits: Limits { eager_commit: false, ..Limits::default() },
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
            ],
            // Who stays has heard of the change, and those who leave have another leader.
            opening: actions(
                "change members at n0
                 deliver AppendEntries n0→n3
                 fire Election of n1
                 deliver PreVote n1→n2
                 deliver PreVoteResponse n2→n1
                 deliver RequestVote n1→n2
                 deliver RequestVoteResponse n2→n1",
            ),
            shows: &[StaleReadRefused, TwoLeadersOfDifferentTerms],
            ..base(
                "quick-joint-read",
                "a read at a leader in a joint phase whose outgoing majority has another leader",
            )
        },
        Configuration {
            // One proposal, before the change: with a second there are more than thirty times as many states.
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Staleness, 1), (Elections, 1)]),
            changes: REPLACEMENT,
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
            ],
            shows: &[LeaderElected, TwoLeadersOfDifferentTerms],
            ..base(
                "replacement",
                "one change removes most voters, so only the joint phase links the old and new quorums",
            )
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 1),
                (Partitions, 1),
                (Heartbeats, 1),
                (Crashes, 1),
                (Compactions, 1),
                (Elections, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            // The end of the joint phase is lost, and before that a heartbeat tells that its beginning is committed.
            opening: actions(
                "change members at n0
                 sync 1 of n0
                 deliver AppendEntries n0→n1
                 sync 1 of n1
                 deliver AppendAccepted n1→n0
                 partition n0
                 heal
                 fire Heartbeat of n0
                 deliver Heartbeat n0→n1
                 crash n0 keeping 0
                 restart n0",
            ),
            shows: &[LeaderElected],
            ..pair(
                "quick-inherited-change",
                "the next leader already knows that the joint entry is committed",
            )
        },
        Configuration {
            set: Set::Quick,
            founders: 2,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 2),
                (QuorumChecks, 2),
                (Cuts, 2),
                (Heartbeats, 1),
            ]),
            changes: &[
                &[MemberChange::AddLearner(NodeId(2))],
                &[MemberChange::Promote(NodeId(2)), MemberChange::Remove(NodeId(1))],
            ],
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Cut { from: 0, to: 1 },
                Action::Cut { from: 1, to: 0 },
            ],
            shows: &[DeposedByCheckQuorum],
            ..base(
                "quick-joint-quorum",
                "a leader hears from the incoming voters, but not from an outgoing majority",
            )
        },
        two_come("two-come", "two voters join a single voter, which crashes before syncing the change", ""),
        Configuration {
            set: Set::Quick,
            ..two_come(
                "quick-two-come",
                "like two-come, starting after the original voter has been re-elected",
                "restart n0\n fire Election of n0\n sync 1 of n0",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            founders: 1,
            budgets: Counts::of(&[(Changes, 3), (Transfers, 1)]),
            changes: &[
                &[MemberChange::AddLearner(NodeId(1))],
                &[MemberChange::AddLearner(NodeId(1))],
                &[MemberChange::Promote(NodeId(1))],
            ],
            // The first is refused, and lets the leader commit something, on which the others can build.
            prelude: vec![
                Action::Change { at: 0 },
                Action::Change { at: 0 },
                Action::Change { at: 0 },
                Action::Transfer { from: 0, to: 1 },
            ],
            converge_every: 1,
            ..base("quick-first-change", "membership changes before the first proposal")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Reads, 1), (Changes, 1), (Elections, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            shows: &[LeaderRemoved, ReadServed],
            ..pair(
                "quick-last-leader-reads",
                "a read at a leader that removes itself, when the remaining voter already leads",
            )
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Changes, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
                (Reads, 1),
            ]),
            changes: &[&[MemberChange::Remove(NodeId(1)), MemberChange::Remove(NodeId(2))]],
            prelude: actions("propose at n0\n partition n0\n change members at n0\n fire LeaderFresh of n2"),
            shows: &[TwoLeadersOfDifferentTerms, StaleReadRefused],
            ..Configuration::base(
                "quick-sole-voter-reads",
                "a read at a leader that is becoming the only voter, while the others elect a new leader",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Cuts, 8), (Staleness, 1), (Elections, 1)]),
            changes: &[
                &[MemberChange::AddLearner(NodeId(3))],
                &[MemberChange::Promote(NodeId(3)), MemberChange::Remove(NodeId(2))],
            ],
            prelude: [
                actions("propose at n0\n change members at n0"),
                divided(&[0, 3], &[1, 2]),
                actions("change members at n0\n fire LeaderFresh of n2"),
            ]
            .concat(),
            shows: &[TwoLeadersOfDifferentTerms, SuffixOverwritten],
            ..Configuration::base(
                "quick-swap",
                "a voter is replaced while the old and the new majority are partitioned from each other",
            )
        },
    ]
}

/// Two voters join the only one, and elect one of them while that has crashed; then this happens.
fn two_come(name: &'static str, reason: &'static str, then: &str) -> Configuration {
    Configuration {
        founders: 1,
        sync: DiskSync::Explicit,
        budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Crashes, 1), (Staleness, 1), (Elections, 2)]),
        changes: &[
            &[MemberChange::AddLearner(NodeId(1)), MemberChange::AddLearner(NodeId(2))],
            &[MemberChange::Promote(NodeId(1)), MemberChange::Promote(NodeId(2))],
        ],
        prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
        opening: [
            actions(
                "change members at n0
                 deliver AppendEntries n0→n1
                 deliver AppendEntries n0→n2
                 crash n0 keeping 0
                 sync 1 of n1
                 sync 1 of n2
                 fire LeaderFresh of n2
                 fire Election of n1",
            ),
            actions(then),
        ]
        .concat(),
        ..Configuration::base(name, reason)
    }
}
