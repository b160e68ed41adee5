//! Configurations for leadership transfer.

use super::*;

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([
        basic_transfers(),
        changing_targets(),
        lagging_members(),
        competing_elections(),
        transfers_with_faults(),
    ])
}

/// A transfer completes or times out, even with an unsuitable target or a lost message.
fn basic_transfers() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Transfers, 2), (TransferTimers, 1)]),
            witnesses: &[TransferCompleted],
            ..base("quick-transfer", "a leadership transfer completes or times out")
        },
        Configuration {
            replicas: 3,
            any_successor: true,
            budgets: Counts::of(&[(Proposals, 2), (Transfers, 2), (TransferTimers, 1), (Changes, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(2))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[TransferCompleted, ClientIsAnswered],
            ..pair("quick-odd-successor", "leadership transfers to the leader itself and to a learner")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 1), (Reads, 1), (Transfers, 1), (GiveUps, 1)]),
            witnesses: &[TransferCompleted, CommittedThoughGivenUp],
            ..pair("quick-transfer-given-up", "a client gives up during a leadership transfer")
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 1),
                (Transfers, 1),
                (TransferTimers, 1),
                (Partitions, 1),
                (Heartbeats, 1),
            ]),
            witnesses: &[TransferCompleted],
            ..pair("quick-lost-transfer", "the TimeoutNow message of a leadership transfer is lost")
        },
    ]
}

/// A membership change removes, demotes or promotes the target of a transfer.
fn changing_targets() -> Vec<Configuration> {
    vec![
        Configuration {
            network: Network::Unordered,
            budgets: Counts::of(&[(Proposals, 1), (Transfers, 2), (TransferTimers, 1), (Changes, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[TransferCompleted],
            ..pair("quick-late-transfer", "the transfer target is removed before TimeoutNow arrives")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Transfers, 1), (TransferTimers, 1), (Changes, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[TransferCompleted, VoterDemoted],
            ..pair("quick-demoted-target", "the transfer target is being demoted to a learner")
        },
        Configuration {
            network: Network::Unordered,
            budgets: Counts::of(&[(Proposals, 1), (Transfers, 1), (TransferTimers, 1), (Changes, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[TransferCompleted, VoterDemoted],
            ..pair("quick-late-demotion", "the transfer target is already a learner when TimeoutNow arrives")
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            initial_voters: 1,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Transfers, 1),
                (TransferTimers, 1),
                (Changes, 2),
                (Drops, 1),
            ]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))], &[MemberChange::Promote(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[TransferCompleted, LearnerPromoted],
            converge_every: 1,
            ..base(
                "quick-idle-change",
                "a membership change during a failed transfer, with no later proposal",
            )
        },
    ]
}

/// A transfer while a member lags or is cut off, or while forwarded requests and reads are pending.
fn lagging_members() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            late_work: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Partitions, 1),
                (Compactions, 1),
                (Heartbeats, 1),
                (Transfers, 1),
                (TransferTimers, 1),
            ]),
            prelude: actions("partition n2\n propose at n0\n compact n0\n heal"),
            witnesses: &[TransferCompleted, SnapshotInstalled],
            converge_every: 1,
            ..base("quick-heir-behind", "a leadership transfer to a member that needs a snapshot")
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 1),
                (Partitions, 1),
                (QuorumChecks, 2),
                (Transfers, 1),
                (TransferTimers, 1),
            ]),
            witnesses: &[TransferCompleted, DeposedByCheckQuorum],
            ..pair("quick-unheard-transfer", "a partitioned leader starts a leadership transfer")
        },
        Configuration {
            network: Network::Unordered,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 1), (Transfers, 1), (TransferTimers, 1)]),
            witnesses: &[TransferCompleted, ClientIsAnswered],
            ..pair("quick-doubled-transfer", "a duplicated request during a leadership transfer")
        },
        Configuration {
            set: Set::Quick,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (Reads, 1), (Transfers, 1), (TransferTimers, 1)]),
            // The target becomes leader before it has learned the commit index.
            limits: Limits { eager_commit: false, ..Limits::default() },
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[
                TransferCompleted,
                ReadServed,
                ReadServedAtFollower,
                ReadServedInALaterTerm,
                StaleReadRefused,
            ],
            ..base("quick-transfer-reads", "reads at any member during a leadership transfer")
        },
    ]
}

/// An ordinary election competes with a transfer.
fn competing_elections() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Transfers, 1), (Staleness, 1), (Elections, 1)]),
            witnesses: &[TransferCompleted, TwoLeadersOfDifferentTerms],
            converge_every: 1,
            ..base("quick-other-successor", "a member other than the transfer target wins the election")
        },
        Configuration {
            network: Network::Unordered,
            budgets: Counts::of(&[(Transfers, 1), (Duplicates, 1), (Staleness, 1), (Elections, 1)]),
            witnesses: &[TransferCompleted],
            ..pair("quick-late-call", "TimeoutNow reaches the transfer target in a later term")
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 2),
                (Reads, 1),
                (Transfers, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            prelude: vec![Action::Propose { at: 0 }],
            opening: n1_is_elected(),
            witnesses: &[ReadServed, StaleReadRefused],
            ..base("deposed-transfer", "a read at a deposed leader that starts a leadership transfer")
        },
    ]
}

/// A partition, a crash or a removal at any point of a transfer among three voters.
fn transfers_with_faults() -> Vec<Configuration> {
    vec![
        Configuration {
            budgets: Counts::of(&[(Proposals, 2), (Transfers, 1), (TransferTimers, 1), (Partitions, 1)]),
            witnesses: &[TransferCompleted, TwoLeadersOfDifferentTerms, SuffixOverwritten],
            ..base("transfer", "a leadership transfer with proposals and a partition")
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Transfers, 1), (TransferTimers, 1), (Crashes, 1)]),
            witnesses: &[TransferCompleted, UnsyncedWritesLost],
            ..base("transfer-crash", "a crash between any two writes of a leadership transfer")
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 1), (Changes, 1), (Transfers, 1), (TransferTimers, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(1))]],
            witnesses: &[TransferCompleted],
            ..base(
                "change-transfer",
                "a leadership transfer during a membership change, possibly to the member being removed",
            )
        },
    ]
}
