//! Configurations for joint consensus, in which old and new voters decide together (Raft paper §6).

use super::*;

/// Adds a learner, then promotes it and removes a follower in one change.
const REPLACE_FOLLOWER: &[&[MemberChange]] = &[
    &[MemberChange::AddLearner(NodeId(3))],
    &[MemberChange::Promote(NodeId(3)), MemberChange::Remove(NodeId(2))],
];

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([
        replacements(),
        replacements_with_a_deaf_member(),
        rival_leaders(),
        interrupted_changes(),
        first_changes(),
        superseded_leaders(),
    ])
}

/// One change promotes a learner and removes one or two voters.
fn replacements() -> Vec<Configuration> {
    vec![
        Configuration {
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Staleness, 1), (Elections, 1)]),
            changes: &[
                &[MemberChange::AddLearner(NodeId(3))],
                &[MemberChange::Promote(NodeId(3)), MemberChange::Remove(NodeId(0))],
            ],
            // The commit index travels with the next append, which saves messages.
            limits: Limits { eager_commit: false, ..Limits::default() },
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[JointLeaderOutside, LearnerPromoted, LeaderRemoved, LeaderElected],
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
            witnesses: &[LeaderElected, TwoLeadersOfDifferentTerms],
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
            witnesses: &[LearnerPromoted],
            ..base("quick-joint-in-flight", "an entry is being replicated when a change removes most voters")
        },
    ]
}

/// A voter is replaced, and the cluster must converge although one member receives nothing.
fn replacements_with_a_deaf_member() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2)]),
            changes: REPLACE_FOLLOWER,
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[LearnerPromoted],
            checks_deaf_member: true,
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
            changes: REPLACE_FOLLOWER,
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
            witnesses: &[CutOffLeaderHasUncommittedTail],
            checks_deaf_member: true,
            converge_every: 1,
            ..base(
                "quick-heir-leaves",
                "only the outgoing voter has the last entry of a leader that fails permanently",
            )
        },
    ]
}

/// The outgoing voters elect their own leader while the first leader is in the joint phase.
fn rival_leaders() -> Vec<Configuration> {
    vec![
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
            // The search starts with two leaders. One is in the joint phase, and the other was elected without the
            // joint entry.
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
            witnesses: &[LeaderElected, TwoLeadersOfDifferentTerms],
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
            // The incoming voter has the joint entry, while the outgoing voters have elected another leader.
            opening: actions(
                "change members at n0
                 deliver AppendEntries n0→n3
                 fire Election of n1
                 deliver PreVote n1→n2
                 deliver PreVoteResponse n2→n1
                 deliver RequestVote n1→n2
                 deliver RequestVoteResponse n2→n1",
            ),
            witnesses: &[StaleReadRefused, TwoLeadersOfDifferentTerms],
            ..base(
                "quick-joint-read",
                "a read at a leader in a joint phase whose outgoing majority has another leader",
            )
        },
        Configuration {
            // The only proposal precedes the change. A second one would multiply the states by more than thirty.
            replicas: 4,
            budgets: Counts::of(&[(Proposals, 1), (Changes, 2), (Staleness, 1), (Elections, 1)]),
            changes: REPLACEMENT,
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Change { at: 0 },
                Action::Fire { id: 2, timer: Timer::LeaderFresh },
            ],
            witnesses: &[LeaderElected, TwoLeadersOfDifferentTerms],
            ..base(
                "replacement",
                "one change removes most voters, so only the joint phase links the old and new quorums",
            )
        },
    ]
}

/// The leader crashes or loses its quorum in the middle of a change.
fn interrupted_changes() -> Vec<Configuration> {
    vec![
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
            // The entry that ends the joint phase is lost, but a heartbeat tells n1 that the joint entry is committed.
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
            witnesses: &[LeaderElected],
            ..pair(
                "quick-inherited-change",
                "the next leader already knows that the joint entry is committed",
            )
        },
        Configuration {
            set: Set::Quick,
            initial_voters: 2,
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
            witnesses: &[DeposedByCheckQuorum],
            ..base(
                "quick-joint-quorum",
                "a leader hears from the incoming voters, but not from an outgoing majority",
            )
        },
        two_join("two-come", "two voters join a single voter, which crashes before syncing the change", ""),
        Configuration {
            set: Set::Quick,
            ..two_join(
                "quick-two-come",
                "like two-come, starting after the original voter has been re-elected",
                "restart n0\n fire Election of n0\n sync 1 of n0",
            )
        },
    ]
}

/// Membership changes at a leader that has not committed in its term yet.
fn first_changes() -> Vec<Configuration> {
    vec![Configuration {
        set: Set::Quick,
        replicas: 2,
        initial_voters: 1,
        budgets: Counts::of(&[(Changes, 3), (Transfers, 1)]),
        changes: &[
            &[MemberChange::AddLearner(NodeId(1))],
            &[MemberChange::AddLearner(NodeId(1))],
            &[MemberChange::Promote(NodeId(1))],
        ],
        // The leader refuses the first change, but then commits an entry in its term, which allows the later
        // changes.
        prelude: vec![
            Action::Change { at: 0 },
            Action::Change { at: 0 },
            Action::Change { at: 0 },
            Action::Transfer { from: 0, to: 1 },
        ],
        converge_every: 1,
        ..base("quick-first-change", "membership changes before the first proposal")
    }]
}

/// Another member takes over while the leader that began a change still believes that it leads.
fn superseded_leaders() -> Vec<Configuration> {
    vec![
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Reads, 1), (Changes, 1), (Elections, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(0))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[LeaderRemoved, ReadServed],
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
            witnesses: &[TwoLeadersOfDifferentTerms, StaleReadRefused],
            ..base(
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
                cut_between(&[0, 3], &[1, 2]),
                actions("change members at n0\n fire LeaderFresh of n2"),
            ]
            .concat(),
            witnesses: &[TwoLeadersOfDifferentTerms, SuffixOverwritten],
            ..base(
                "quick-swap",
                "a voter is replaced while the old and the new majority are partitioned from each other",
            )
        },
    ]
}

/// The only voter promotes two learners and crashes before it syncs that change. One of the new voters starts to
/// campaign, and the setup steps in `then` follow.
fn two_join(name: &'static str, reason: &'static str, then: &str) -> Configuration {
    Configuration {
        initial_voters: 1,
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
        ..base(name, reason)
    }
}
