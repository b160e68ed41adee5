//! Configurations for client requests: reads, retries, forwarding, cancellation and limits.

use super::*;

/// The tightest flow-control limits.
const NARROW: Limits = Limits {
    append_entries_max: 1,
    append_bytes_max: 1,
    inflight_appends_max: 1,
    inflight_bytes_max: 1,
    unapplied_entries_max: 1,
    waiting_reads_max: 1,
    remembered_forwards_max: 1,
    chunk_bytes_max: CHUNK_BYTES,
    eager_commit: true,
};

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([
        reads_across_terms(),
        exactly_once(),
        sessions_in_snapshots(),
        reads_and_crashes(),
        overwritten_proposals(),
        delayed_answers(),
        abandoned_requests(),
        batches(),
        waiting_reads(),
        unapplied_limit(),
    ])
}

/// Linearizable reads at leaders and followers, while a partition may depose the leader.
fn reads_across_terms() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 1), (Heartbeats, 1), (Partitions, 1)]),
            witnesses: &[ReadServed],
            ..base("quick-read", "a read at the first leader, which may be partitioned")
        },
        Configuration {
            budgets: Counts::of(&[
                (Proposals, 2),
                (Reads, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ReadServed, ReadServedInALaterTerm, StaleReadRefused, TwoLeadersOfDifferentTerms],
            ..base("reads", "reads and a write at a deposed leader and at its successor")
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Reads, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ReadServed, ReadServedAtFollower, ReadServedInALaterTerm, StaleReadRefused],
            ..base("follower-reads", "reads at followers, forwarded to a deposed leader or to its successor")
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Reads, 2),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ReadServed, ReadServedAtFollower, ReadServedInALaterTerm, StaleReadRefused],
            ..base("two-reads", "two reads anywhere, forwarded to a deposed leader or to its successor")
        },
    ]
}

/// Commands apply once and as written: retries in a session, a nested transaction and a duplicated forward.
fn exactly_once() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Deep,
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 2),
                (Retries, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            commands: SESSION,
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[RetryAnswered, LeaderElected, ProposalLost],
            ..base("sessions", "a retried request takes effect once, even across a leader change")
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1)]),
            commands: &[NESTED, 1],
            witnesses: &[ClientIsAnswered],
            ..base(
                "quick-transaction",
                "a nested transaction, whose compares must not see earlier operations",
            )
        },
        Configuration {
            set: Set::Quick,
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Duplicates, 1),
                (QuorumChecks, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            witnesses: &[ClientIsAnswered, LeaderElected, DeposedByCheckQuorum],
            ..base("stale-forwards", "a duplicate of a forwarded request reaches a deposed leader")
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 3), (Retries, 1), (Partitions, 1)]),
            commands: SESSION,
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[RetryAnswered],
            converge_every: 1,
            ..base("quick-session", "a request retried before or after the next request takes effect once")
        },
    ]
}

/// Retries at a member that has restored the session from a snapshot.
fn sessions_in_snapshots() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Deep,
            budgets: Counts::of(&[
                (Proposals, 2),
                (Retries, 1),
                (Compactions, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            commands: SESSION,
            limits: Limits { chunk_bytes_max: CHUNK_BYTES, ..Limits::default() },
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[RetryAnswered, SnapshotInstalled, LeaderElected],
            ..base("session-snapshot", "a retry reaches a member that restored the session from a snapshot")
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[
                (Proposals, 2),
                (Partitions, 1),
                (Heartbeats, 1),
                (Compactions, 1),
                (Retries, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            commands: SESSION,
            // n2 misses a request, and learns of it only from a snapshot.
            prelude: vec![
                Action::Propose { at: 0 },
                Action::Partition { id: 2 },
                Action::Propose { at: 0 },
                Action::Compact { id: 0 },
                Action::Heal,
                Action::Fire { id: 0, timer: Timer::Heartbeat },
            ],
            witnesses: &[RetryAnswered, LeaderElected],
            ..base(
                "quick-session-snapshot",
                "a retry reaches a member that knows the request only from a snapshot",
            )
        },
    ]
}

/// Reads at a leader that has unsynced entries, or that crashes and restarts.
fn reads_and_crashes() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 1), (Heartbeats, 1)]),
            witnesses: &[ReadServed, CommittedBeforeTheLeaderSynced],
            ..base("read-disk", "reads while the leader has committed entries that it has not synced")
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 1), (Staleness, 1), (Elections, 1), (Crashes, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ReadServed, ReadServedInALaterTerm],
            ..base("quick-read-crash", "reads at a leader that crashes, and at its successor")
        },
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 2), (Staleness, 3), (Elections, 2), (Crashes, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            opening: actions(
                "read at n0
                 deliver Heartbeat n0→n2
                 deliver Heartbeat n0→n1
                 deliver HeartbeatResponse n1→n0
                 crash n0 keeping 0
                 restart n0
                 fire LeaderFresh of n1
                 fire Election of n0
                 deliver PreVote n0→n1
                 deliver PreVoteResponse n1→n0
                 deliver RequestVote n0→n1
                 deliver RequestVoteResponse n1→n0
                 deliver AppendEntries n0→n1
                 deliver AppendAccepted n1→n0",
            ),
            witnesses: &[ReadServed, LeaderElected],
            ..base(
                "quick-late-round",
                "a re-elected leader receives read confirmations from its earlier term",
            )
        },
        Configuration {
            set: Set::Quick,
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (Reads, 2),
                (Partitions, 1),
                (Crashes, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            // n1 misses the election of n2, so it still sends its reads to the former leader.
            prelude: [
                &[Action::Partition { id: 1 }, Action::Crash { id: 0, keep: 0 }, Action::Restart { id: 0 }],
                &[
                    Action::Fire { id: 2, timer: Timer::LeaderFresh },
                    Action::Fire { id: 2, timer: Timer::Election },
                    Action::Heal,
                ][..],
            ]
            .concat(),
            witnesses: &[ReadServed, ReadServedAtFollower, ReadServedInALaterTerm],
            converge_every: 1,
            ..base("quick-late-asker", "a follower and local clients send reads to the former leader")
        },
    ]
}

/// Proposals that are still pending when leadership moves away and comes back.
fn overwritten_proposals() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            batch_size: 4,
            budgets: Counts::of(&[
                (Proposals, 5),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 2),
                (Heartbeats, 1),
            ]),
            prelude: vec![Action::Partition { id: 0 }, Action::Propose { at: 0 }],
            opening: actions(
                "fire LeaderFresh of n2
                 fire Election of n1
                 deliver PreVote n1→n2
                 deliver PreVoteResponse n2→n1
                 deliver RequestVote n1→n2
                 heal
                 deliver RequestVoteResponse n2→n1
                 deliver AppendEntries n1→n0
                 fire Election of n0
                 deliver PreVote n0→n2
                 deliver PreVoteResponse n2→n0
                 deliver RequestVote n0→n2
                 deliver RequestVoteResponse n2→n0",
            ),
            witnesses: &[ClientIsAnswered, ProposalLost],
            converge_every: 1,
            ..base(
                "quick-led-again",
                "a re-elected leader has pending requests from its earlier term, and new ones",
            )
        },
        Configuration {
            set: Set::Quick,
            batch_size: 2,
            budgets: Counts::of(&[
                (Proposals, 3),
                (Partitions, 2),
                (Staleness, 1),
                (Elections, 2),
                (Heartbeats, 2),
            ]),
            prelude: vec![Action::Partition { id: 0 }, Action::Propose { at: 0 }],
            opening: [n1_is_elected(), actions("propose at n1\nheal\npartition n1")].concat(),
            witnesses: &[ClientIsAnswered, ProposalLost, LeaderElected],
            converge_every: 1,
            ..base("quick-older-entry", "an entry of an older term overwrites one of a newer term")
        },
    ]
}

/// Requests that wait for a disk, a state machine or a quorum, possibly until the leader has stepped down.
fn delayed_answers() -> Vec<Configuration> {
    vec![
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (QuorumChecks, 2), (Elections, 1), (Heartbeats, 1)]),
            witnesses: &[DeposedByCheckQuorum, ClientIsAnswered],
            ..pair("quick-late-forward", "a forwarded request arrives after the leader has stepped down")
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Reads, 3), (QuorumChecks, 2), (Heartbeats, 1)]),
            prelude: vec![Action::Read { at: 0 }],
            witnesses: &[DeposedByCheckQuorum, ReadServed, ReadServedAtFollower],
            ..pair(
                "quick-unconfirmed-reads",
                "a leader is deposed while reads wait for the current and the next ReadIndex round",
            )
        },
        Configuration {
            set: Set::Quick,
            ask_followers: true,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 2)]),
            witnesses: &[ClientIsAnswered, CommittedBeforeTheLeaderSynced],
            ..base("quick-own-writes", "a follower answers a forwarded write only after applying it locally")
        },
        Configuration {
            ask_followers: true,
            late_work: true,
            budgets: Counts::of(&[(Proposals, 2), (Transfers, 1)]),
            witnesses: &[ClientIsAnswered, TransferCompleted],
            ..pair(
                "quick-late-handover",
                "a leader transfers leadership before applying the entries that its clients wait for",
            )
        },
        Configuration {
            set: Set::Quick,
            replicas: 2,
            initial_voters: 1,
            ask_followers: true,
            late_work: true,
            budgets: Counts::of(&[
                (Proposals, 2),
                (Reads, 1),
                (Changes, 1),
                (Compactions, 1),
                (Partitions, 1),
                (Heartbeats, 1),
            ]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }, Action::Change { at: 0 }],
            witnesses: &[ClientIsAnswered, ReadServedAtFollower, SnapshotInstalled],
            converge_every: 1,
            ..base(
                "quick-late-follower",
                "a follower's clients wait for its state machine, or for a snapshot",
            )
        },
    ]
}

/// Clients that give up on a request, which may still commit.
fn abandoned_requests() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 1), (GiveUps, 1), (Partitions, 1)]),
            witnesses: &[ClientIsAnswered, ReadServedAtFollower],
            ..base("quick-give-up", "a client gives up on its request, at the leader or at a follower")
        },
        Configuration {
            set: Set::Quick,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (GiveUps, 1)]),
            witnesses: &[ClientIsAnswered, CommittedThoughGivenUp],
            ..base(
                "quick-equal-numbers",
                "a client gives up on a request whose id equals one at another member",
            )
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[
                (Proposals, 1),
                (GiveUps, 1),
                (Partitions, 1),
                (Staleness, 1),
                (Elections, 1),
            ]),
            witnesses: &[CommittedThoughGivenUp, ProposalLost, LeaderElected],
            ..base("give-up", "clients give up during a leader change")
        },
    ]
}

/// Several commands proposed in one batch.
fn batches() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            ask_followers: true,
            batch_size: 2,
            budgets: Counts::of(&[(Proposals, 2), (Partitions, 1), (Heartbeats, 1)]),
            witnesses: &[SeveralInOneAppend, CommitsWhileOneIsCutOff],
            ..base(
                "quick-together",
                "a batch of two commands, proposed together at the leader or forwarded one by one",
            )
        },
        Configuration {
            batch_size: 2,
            budgets: Counts::of(&[(Proposals, 4), (Partitions, 1), (Staleness, 1), (Elections, 1)]),
            witnesses: &[SeveralInOneAppend, SuffixOverwritten, ProposalLost, TwoLeadersOfDifferentTerms],
            ..base("together", "batches of two commands at a deposed leader and at its successor")
        },
    ]
}

/// Reads that meet the limit of pending reads, or that wait across a leadership transfer.
fn waiting_reads() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 2), (Reads, 2)]),
            limits: NARROW,
            witnesses: &[RefusedAsBusy, ReadServed],
            ..base(
                "quick-narrow",
                "minimal limits: one entry per append, one append in flight, one pending proposal and read",
            )
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 2), (Heartbeats, 1)]),
            limits: Limits { waiting_reads_max: 1, ..Limits::default() },
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[RefusedAsBusy, ReadServedAtFollower],
            ..pair(
                "quick-busy-reads",
                "a follower's read reaches a leader that is at its limit of pending reads",
            )
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Reads, 2), (Transfers, 1), (TransferTimers, 1)]),
            witnesses: &[ReadServedAtFollower, TransferCompleted],
            ..pair("quick-askers", "a follower's clients are answered across a leadership transfer")
        },
        Configuration {
            ask_followers: true,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Reads, 1), (Staleness, 1), (Elections, 1), (Transfers, 1)]),
            opening: actions(
                "fire LeaderFresh of n2
                 fire Election of n1
                 deliver PreVote n1→n2
                 deliver PreVoteResponse n2→n1
                 sync 1 of n1
                 deliver RequestVote n1→n2
                 sync 1 of n2
                 deliver RequestVoteResponse n2→n1
                 deliver PreVote n1→n0
                 deliver RequestVote n1→n0
                 deliver AppendEntries n1→n0",
            ),
            witnesses: &[ReadServedAtFollower, TransferCompleted],
            converge_every: 1,
            ..base(
                "late-question",
                "a follower's ReadIndex request waits for a disk sync while the term changes",
            )
        },
    ]
}

/// Proposals that meet the limit of unapplied entries.
fn unapplied_limit() -> Vec<Configuration> {
    vec![
        Configuration {
            late_work: true,
            budgets: Counts::of(&[(Proposals, 3)]),
            limits: Limits { unapplied_entries_max: 1, ..Limits::default() },
            witnesses: &[RefusedAsBusy],
            ..pair("quick-busy-machine", "a leader whose state machine lags behind the commit index")
        },
        Configuration {
            batch_size: 2,
            budgets: Counts::of(&[(Proposals, 2)]),
            limits: Limits { unapplied_entries_max: 1, ..Limits::default() },
            ..pair(
                "quick-refused-together",
                "a batch of two commands that exceeds the leader's limit of unapplied entries",
            )
        },
        Configuration {
            budgets: Counts::of(&[(Proposals, 3), (Partitions, 1), (Staleness, 1), (Elections, 1)]),
            limits: Limits { unapplied_entries_max: 3, ..NARROW },
            witnesses: &[SuffixOverwritten, LeaderElected, AppendRefused],
            ..base("narrow", "a log replicated one entry at a time, including to a deposed leader")
        },
    ]
}
