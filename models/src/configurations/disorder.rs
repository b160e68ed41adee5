//! Configurations with lost, duplicated and reordered messages.

use super::*;

/// The configurations of this module, in order.
pub(super) fn all() -> Vec<Configuration> {
    flatten([appends_and_reads(), duplicated_forwards(), flow_control(), votes(), late_duplicates()])
}

/// The defaults, on links that reorder packets.
fn unordered(name: &'static str, reason: &'static str) -> Configuration {
    Configuration { network: Network::Unordered, ..base(name, reason) }
}

/// Two voters, on links that reorder packets.
fn unordered_pair(name: &'static str, reason: &'static str) -> Configuration {
    Configuration { network: Network::Unordered, ..pair(name, reason) }
}

/// Appends, read confirmations and their responses arrive late, twice or never.
fn appends_and_reads() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 1), (Drops, 1), (Heartbeats, 1)]),
            witnesses: &[ClientIsAnswered],
            converge_every: 16,
            ..unordered("quick-duplicates", "one duplicated message and one lost message")
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1), (Heartbeats, 1)]),
            witnesses: &[ClientIsAnswered],
            ..unordered_pair(
                "quick-late-answers",
                "append responses reach the leader duplicated and out of order",
            )
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 1), (Crashes, 1)]),
            witnesses: &[ClientIsAnswered, UnsyncedWritesLost],
            ..unordered(
                "quick-disorderly-crash",
                "messages sent before a crash arrive after it, possibly twice",
            )
        },
        Configuration {
            batch_size: 2,
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1), (Compactions, 1)]),
            witnesses: &[PurgedSentAgain],
            ..unordered_pair(
                "quick-late-append",
                "a duplicate append reaches a follower that has compacted its entries",
            )
        },
        Configuration {
            set: Set::Quick,
            // Followers learn the commit index late, so a snapshot can look newer than their log.
            limits: Limits { eager_commit: false, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 3), (Duplicates, 1), (Compactions, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[SnapshotInstalled, AppendRefused],
            ..unordered(
                "quick-needless-snapshot",
                "a snapshot reaches a follower whose log is already past it",
            )
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (Reads, 1), (Duplicates, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ReadServed, ReadServedAtFollower],
            ..unordered("disorderly-reads", "read confirmations that are duplicated, delayed or reordered")
        },
        Configuration {
            set: Set::Deep,
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1), (Drops, 1), (Heartbeats, 1)]),
            witnesses: &[ClientIsAnswered, AppendRefused],
            ..unordered("duplicates", "appends and responses that are duplicated, lost and reordered")
        },
    ]
}

/// A forwarded request arrives twice, and the leader must not propose it twice.
fn duplicated_forwards() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Quick,
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 2), (Heartbeats, 1)]),
            witnesses: &[ClientIsAnswered],
            ..unordered("doubled-forwards", "a duplicated forwarded request is proposed once")
        },
        Configuration {
            ask_followers: true,
            limits: Limits { remembered_forwards_max: 1, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 2)]),
            witnesses: &[ClientIsAnswered],
            ..unordered_pair(
                "quick-forgotten-forwards",
                "a duplicate of a forwarded request that the leader no longer remembers",
            )
        },
        Configuration {
            ask_followers: true,
            batch_size: 3,
            limits: Limits { remembered_forwards_max: 1, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 3), (Duplicates, 1)]),
            opening: actions(
                "propose at n1
                 deliver Forward n1→n0 position 2
                 duplicate Forward n1→n0",
            ),
            witnesses: &[ClientIsAnswered],
            ..unordered_pair(
                "quick-three-forwards",
                "a duplicate of one of three forwarded requests, when the leader remembers one",
            )
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 1), (Crashes, 1), (Elections, 1)]),
            witnesses: &[ClientIsAnswered, LeaderElected],
            ..unordered_pair(
                "quick-forward-and-crash",
                "a duplicate of a forwarded request reaches a leader that has restarted",
            )
        },
        Configuration {
            ask_followers: true,
            limits: Limits { unapplied_entries_max: 1, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1)]),
            witnesses: &[RefusedAsBusy, ClientIsAnswered],
            ..unordered_pair(
                "quick-busy-forwards",
                "a duplicate of a forwarded request that a busy leader has refused",
            )
        },
    ]
}

/// The limits on the size of appends and on appends in flight, with lost messages. These links keep their order.
fn flow_control() -> Vec<Configuration> {
    vec![
        Configuration {
            limits: Limits { append_entries_max: 1, inflight_appends_max: 2, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 4), (Drops, 1), (Heartbeats, 1)]),
            // A leader sends one append at a time until the follower has responded once.
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ClientIsAnswered],
            ..pair("quick-window", "an append response is lost, and the next one acknowledges two appends")
        },
        Configuration {
            set: Set::Quick,
            limits: Limits { append_entries_max: 1, inflight_appends_max: 1, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 4), (Partitions, 1), (Compactions, 1), (Heartbeats, 2)]),
            prelude: actions(
                "propose at n0
                 partition n2
                 propose at n0
                 propose at n0
                 propose at n0
                 compact n0
                 heal",
            ),
            witnesses: &[SnapshotInstalled],
            converge_every: 1,
            ..base(
                "quick-compacted-window",
                "the next entries to send are compacted while an append is unacknowledged",
            )
        },
        Configuration {
            // Two entries take 36 bytes.
            limits: Limits { append_bytes_max: 40, ..Limits::default() },
            batch_size: 3,
            budgets: Counts::of(&[(Proposals, 6), (Drops, 1), (Heartbeats, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[SeveralInOneAppend, ClientIsAnswered],
            ..pair("quick-two-of-three", "three entries, of which two fit into an append")
        },
        Configuration {
            limits: Limits { append_entries_max: 1, inflight_bytes_max: 20, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 2), (Changes, 1), (Drops, 1), (Heartbeats, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ClientIsAnswered],
            ..pair(
                "quick-byte-window",
                "a small and a large append against the limit of bytes in flight, with one loss",
            )
        },
    ]
}

/// Votes arrive late or twice.
fn votes() -> Vec<Configuration> {
    vec![
        Configuration {
            set: Set::Deep,
            budgets: Counts::of(&[(Crashes, 3), (Elections, 2)]),
            prelude: all_restarted(3),
            witnesses: &[LeaderElected, SplitVote, StaleMessage],
            ..unordered("late-votes", "votes that arrive in a later term")
        },
        Configuration {
            set: Set::Deep,
            replicas: 4,
            initial_voters: 4,
            network: Network::Fifo,
            symmetry: true,
            budgets: Counts::of(&[(Crashes, 4), (Elections, 2), (Duplicates, 2)]),
            prelude: all_restarted(4),
            witnesses: &[LeaderElected, SplitVote],
            ..unordered("double-votes", "two duplicated messages in elections among four voters")
        },
    ]
}

/// A duplicate arrives after its receiver has moved on: after other forwards, a compaction or a removal.
fn late_duplicates() -> Vec<Configuration> {
    vec![
        Configuration {
            ask_followers: true,
            batch_size: 3,
            limits: Limits { remembered_forwards_max: 2, eager_commit: false, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 3), (Duplicates, 1)]),
            opening: actions(
                "propose at n1
                 duplicate Forward n1→n0",
            ),
            witnesses: &[ClientIsAnswered],
            ..unordered_pair(
                "quick-two-remembered",
                "a duplicate of one of three forwarded requests, when the leader remembers two",
            )
        },
        Configuration {
            batch_size: 3,
            budgets: Counts::of(&[(Proposals, 3), (Duplicates, 1), (Compactions, 1)]),
            witnesses: &[PurgedSentAgain, SeveralInOneAppend],
            ..unordered_pair(
                "quick-late-long-append",
                "a duplicate append of three entries reaches a follower that has compacted them",
            )
        },
        Configuration {
            ask_followers: true,
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1), (Changes, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            witnesses: &[ClientIsAnswered],
            ..unordered_pair(
                "quick-farewell-copy",
                "a duplicate of a request forwarded by a member that has since been removed",
            )
        },
    ]
}
