//! The messages that nodes exchange (Figure 2 and Figure 13; dissertation §3.10, §6.4 and §9.6).

use alloc::vec::Vec;

use super::types::{Entry, EntryId, Index, NodeId, RequestId, SnapshotMeta, Term};

/// A message with its sender, its recipient and the sender's term.
///
/// Every message carries the sender's current term (§5.1). A pre-vote is no exception: the pre-candidate
/// would campaign in the following term. A message is never sent before its term is durable.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Envelope<C> {
    /// The sender.
    pub from: NodeId,
    /// The recipient.
    pub to: NodeId,
    /// The sender's term when it created the message.
    pub term: Term,
    /// The message.
    pub message: Message<C>,
}

/// A Raft message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Message<C> {
    /// Asks whether the receiver would vote for the sender in the next term. Does not change the receiver's
    /// state (dissertation §9.6).
    PreVote {
        /// The last entry of the sender's log.
        last_log: EntryId,
    },
    /// The response to a pre-vote. It does not bind the sender.
    PreVoteResponse {
        /// The pre-candidate's term when it sent the pre-vote.
        asked_in: Term,
        /// Whether the sender would vote for the pre-candidate.
        granted: bool,
    },
    /// A candidate asks for a vote in the envelope's term (§5.2).
    RequestVote {
        /// The last entry of the candidate's log.
        last_log: EntryId,
        /// Whether this election is part of a leadership transfer. If so, a fresh leader is not a reason to
        /// refuse the vote (dissertation §4.2.3).
        transfer: bool,
    },
    /// The response to a vote request. A granted vote is durable before this is sent.
    RequestVoteResponse {
        /// Whether the sender voted for the candidate in the envelope's term.
        granted: bool,
    },
    /// Entries from the leader (§5.3), possibly none.
    AppendEntries {
        /// The entry that must precede `entries` in the receiver's log.
        prev: EntryId,
        /// Consecutive entries after `prev`.
        entries: Vec<Entry<C>>,
        /// The leader's commit index.
        leader_commit: Index,
    },
    /// Acknowledges an append: the follower's durable log matches the leader's up to `matched`.
    AppendAccepted {
        /// The last index known to match: `prev.index` plus the number of entries.
        matched: Index,
    },
    /// Rejects an append: the follower's log does not contain `prev` and is unchanged.
    AppendRefused {
        /// The index of the `prev` that did not match. It identifies the rejected append.
        prev: Index,
        /// The follower's term at that index, or `None` if its log is shorter (§5.3).
        conflict_term: Option<Term>,
        /// The follower's first index in `conflict_term`. Without a conflicting term, its last index plus
        /// one.
        conflict_index: Index,
    },
    /// A heartbeat from the leader (§5.2). It is separate from `AppendEntries` so that the response does not
    /// wait for entries to be synced.
    Heartbeat {
        /// The leader's commit index, capped at what this receiver has acknowledged, so that the
        /// receiver may adopt it without comparing logs.
        commit: Index,
        /// The latest read round of the leader (dissertation §6.4).
        round: u64,
    },
    /// The sender still follows the leader of the envelope's term.
    HeartbeatResponse {
        /// The read round of the heartbeat.
        round: u64,
    },
    /// One chunk of a snapshot (Figure 13). The sender's environment attaches the bytes, and the receiver's
    /// environment stages them.
    InstallSnapshot {
        /// The snapshot that the chunk belongs to.
        snapshot: SnapshotMeta,
        /// The chunk's offset in bytes.
        offset: u64,
        /// The chunk's length in bytes.
        length: u32,
    },
    /// Reports a follower's progress in receiving a snapshot.
    InstallSnapshotResponse {
        /// The last entry of the snapshot, which identifies it.
        last: EntryId,
        /// The offset of the first byte that the follower lacks, or the snapshot's size if it lacks none.
        next_offset: u64,
        /// Whether the snapshot is durably installed, or the follower already had everything in it.
        installed: bool,
    },
    /// The leader asks the receiver to campaign at once (dissertation §3.10).
    TimeoutNow,
    /// A member asks the leader for an index at which a linearizable read may be served
    /// (dissertation §6.4).
    ReadIndex {
        /// The id of the read.
        request: RequestId,
    },
    /// The response to a `ReadIndex`.
    ReadIndexResponse {
        /// The id of the read.
        request: RequestId,
        /// The index to apply before serving the read. `None` if the sender is not the leader, lost
        /// leadership before it could confirm the read, or has too many pending reads.
        index: Option<Index>,
    },
}

/// The kind of a message, for rules, counters and display.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)] // each is the variant of `Message` of the same name
pub enum MessageKind {
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
    AppendEntries,
    AppendAccepted,
    AppendRefused,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    TimeoutNow,
    ReadIndex,
    ReadIndexResponse,
}

impl MessageKind {
    /// Every kind, in the order of declaration.
    pub const ALL: [MessageKind; 14] = [
        MessageKind::PreVote,
        MessageKind::PreVoteResponse,
        MessageKind::RequestVote,
        MessageKind::RequestVoteResponse,
        MessageKind::AppendEntries,
        MessageKind::AppendAccepted,
        MessageKind::AppendRefused,
        MessageKind::Heartbeat,
        MessageKind::HeartbeatResponse,
        MessageKind::InstallSnapshot,
        MessageKind::InstallSnapshotResponse,
        MessageKind::TimeoutNow,
        MessageKind::ReadIndex,
        MessageKind::ReadIndexResponse,
    ];
}

impl<C> Message<C> {
    /// The kind of this message.
    #[must_use]
    pub fn kind(&self) -> MessageKind {
        match self {
            Message::PreVote { .. } => MessageKind::PreVote,
            Message::PreVoteResponse { .. } => MessageKind::PreVoteResponse,
            Message::RequestVote { .. } => MessageKind::RequestVote,
            Message::RequestVoteResponse { .. } => MessageKind::RequestVoteResponse,
            Message::AppendEntries { .. } => MessageKind::AppendEntries,
            Message::AppendAccepted { .. } => MessageKind::AppendAccepted,
            Message::AppendRefused { .. } => MessageKind::AppendRefused,
            Message::Heartbeat { .. } => MessageKind::Heartbeat,
            Message::HeartbeatResponse { .. } => MessageKind::HeartbeatResponse,
            Message::InstallSnapshot { .. } => MessageKind::InstallSnapshot,
            Message::InstallSnapshotResponse { .. } => MessageKind::InstallSnapshotResponse,
            Message::TimeoutNow => MessageKind::TimeoutNow,
            Message::ReadIndex { .. } => MessageKind::ReadIndex,
            Message::ReadIndexResponse { .. } => MessageKind::ReadIndexResponse,
        }
    }

    /// Whether only leaders send this kind of message. Receiving one proves that the sender is the leader of
    /// the envelope's term.
    #[must_use]
    pub fn is_from_leader(&self) -> bool {
        matches!(
            self.kind(),
            MessageKind::AppendEntries
                | MessageKind::Heartbeat
                | MessageKind::InstallSnapshot
                | MessageKind::TimeoutNow
        )
    }
}
