//! Configurations with lost, duplicated and reordered messages.

use super::*;

/// Each message has a way of its own.
pub(super) fn disorder() -> Vec<Configuration> {
    let unordered = |world| Configuration { network: Network::Unordered, ..world };
    let base = |name, reason| unordered(Configuration::base(name, reason));
    let pair = |name, reason| unordered(Configuration::pair(name, reason));
    vec![
        Configuration {
            set: Set::Quick,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 1), (Drops, 1), (Heartbeats, 1)]),
            shows: &[ClientIsAnswered],
            converge_every: 16,
            ..base("quick-duplicates", "one duplicated message and one lost message")
        },
        Configuration {
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1), (Heartbeats, 1)]),
            shows: &[ClientIsAnswered],
            ..pair("quick-late-answers", "append responses reach the leader duplicated and out of order")
        },
        Configuration {
            set: Set::Quick,
            sync: DiskSync::Explicit,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 1), (Crashes, 1)]),
            shows: &[ClientIsAnswered, UnsyncedWritesLost],
            ..base("quick-disorderly-crash", "messages sent before a crash arrive after it, possibly twice")
        },
        Configuration {
            together: 2,
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1), (Compactions, 1)]),
            shows: &[PurgedSentAgain],
            ..pair(
                "quick-late-append",
                "a duplicate append reaches a follower that has compacted its entries",
            )
        },
        Configuration {
            set: Set::Quick,
            // Nobody is told at once what is committed, so that a snapshot looks newer than the log.
            limits: Limits { eager_commit: false, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 3), (Duplicates, 1), (Compactions, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            shows: &[SnapshotInstalled, AppendRefused],
            ..base("quick-needless-snapshot", "a snapshot reaches a follower whose log is already past it")
        },
        Configuration {
            ask_anybody: true,
            budgets: Counts::of(&[(Proposals, 2), (Reads, 1), (Duplicates, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            shows: &[ReadServed, ReadServedAtFollower],
            ..base("disorderly-reads", "read confirmations that are duplicated, delayed or reordered")
        },
        Configuration {
            set: Set::Deep,
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1), (Drops, 1), (Heartbeats, 1)]),
            shows: &[ClientIsAnswered, AppendRefused],
            ..base("duplicates", "appends and responses that are duplicated, lost and reordered")
        },
        Configuration {
            set: Set::Quick,
            ask_anybody: true,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 2), (Heartbeats, 1)]),
            shows: &[ClientIsAnswered],
            ..base("doubled-forwards", "a duplicated forwarded request is proposed once")
        },
        Configuration {
            ask_anybody: true,
            limits: Limits { remembered_forwards_max: 1, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 2)]),
            shows: &[ClientIsAnswered],
            ..pair(
                "quick-forgotten-forwards",
                "a duplicate of a forwarded request that the leader no longer remembers",
            )
        },
        Configuration {
            ask_anybody: true,
            together: 3,
            limits: Limits { remembered_forwards_max: 1, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 3), (Duplicates, 1)]),
            opening: actions(
                "propose at n1
                 deliver Forward n1→n0 position 2
                 duplicate Forward n1→n0",
            ),
            shows: &[ClientIsAnswered],
            ..pair(
                "quick-three-forwards",
                "a duplicate of one of three forwarded requests, when the leader remembers one",
            )
        },
        Configuration {
            ask_anybody: true,
            budgets: Counts::of(&[(Proposals, 1), (Duplicates, 1), (Crashes, 1), (Elections, 1)]),
            shows: &[ClientIsAnswered, LeaderElected],
            ..pair(
                "quick-forward-and-crash",
                "a duplicate of a forwarded request reaches a leader that has restarted",
            )
        },
        Configuration {
            ask_anybody: true,
            limits: Limits { unapplied_entries_max: 1, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1)]),
            shows: &[RefusedAsBusy, ClientIsAnswered],
            ..pair("quick-busy-forwards", "a duplicate of a forwarded request that a busy leader has refused")
        },
        Configuration {
            limits: Limits { append_entries_max: 1, inflight_appends_max: 2, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 4), (Drops, 1), (Heartbeats, 1)]),
            // Until a follower has answered once it is sent one append at a time.
            prelude: vec![Action::Propose { at: 0 }],
            shows: &[ClientIsAnswered],
            ..Configuration::pair(
                "quick-window",
                "an append response is lost, and the next one acknowledges two appends",
            )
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
            shows: &[SnapshotInstalled],
            converge_every: 1,
            ..Configuration::base(
                "quick-compacted-window",
                "the next entries to send are compacted while an append is unacknowledged",
            )
        },
        Configuration {
            // Two entries have 36 bytes.
            limits: Limits { append_bytes_max: 40, ..Limits::default() },
            together: 3,
            budgets: Counts::of(&[(Proposals, 6), (Drops, 1), (Heartbeats, 1)]),
            prelude: vec![Action::Propose { at: 0 }],
            shows: &[SeveralInOneAppend, ClientIsAnswered],
            ..Configuration::pair("quick-two-of-three", "three entries, of which two fit into an append")
        },
        Configuration {
            limits: Limits { append_entries_max: 1, inflight_bytes_max: 20, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 2), (Changes, 1), (Drops, 1), (Heartbeats, 1)]),
            changes: &[&[MemberChange::AddLearner(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            shows: &[ClientIsAnswered],
            ..Configuration::pair(
                "quick-byte-window",
                "a small and a large append against the limit of bytes in flight, with one loss",
            )
        },
        Configuration {
            set: Set::Deep,
            budgets: Counts::of(&[(Crashes, 3), (Elections, 2)]),
            prelude: all_restarted(3),
            shows: &[LeaderElected, SplitVote, StaleMessage],
            ..base("late-votes", "votes that arrive in a later term")
        },
        Configuration {
            set: Set::Deep,
            replicas: 4,
            founders: 4,
            network: Network::Fifo,
            symmetry: true,
            budgets: Counts::of(&[(Crashes, 4), (Elections, 2), (Duplicates, 2)]),
            prelude: all_restarted(4),
            shows: &[LeaderElected, SplitVote],
            ..base("double-votes", "two duplicated messages in elections among four voters")
        },
        Configuration {
            ask_anybody: true,
            together: 3,
            limits: Limits { remembered_forwards_max: 2, eager_commit: false, ..Limits::default() },
            budgets: Counts::of(&[(Proposals, 3), (Duplicates, 1)]),
            opening: actions(
                "propose at n1
                 duplicate Forward n1→n0",
            ),
            shows: &[ClientIsAnswered],
            ..pair(
                "quick-two-remembered",
                "a duplicate of one of three forwarded requests, when the leader remembers two",
            )
        },
        Configuration {
            together: 3,
            budgets: Counts::of(&[(Proposals, 3), (Duplicates, 1), (Compactions, 1)]),
            shows: &[PurgedSentAgain, SeveralInOneAppend],
            ..pair(
                "quick-late-long-append",
                "a duplicate append of three entries reaches a follower that has compacted them",
            )
        },
        Configuration {
            ask_anybody: true,
            budgets: Counts::of(&[(Proposals, 2), (Duplicates, 1), (Changes, 1)]),
            changes: &[&[MemberChange::Remove(NodeId(1))]],
            prelude: vec![Action::Propose { at: 0 }],
            shows: &[ClientIsAnswered],
            ..pair(
                "quick-farewell-copy",
                "a duplicate of a request forwarded by a member that has since been removed",
            )
        },
    ]
}
