//! The inputs and outputs of a replica: packets, client requests, effects and answers.

use alloc::vec::Vec;

use crate::core::raft::ready::Stage;
use crate::core::raft::{
    Bytes, Committed, Configuration, EntryId, Envelope, Index, Leadership, MemberChange, NodeId, Refusal,
    RequestId, SnapshotMeta, Term, Timer, TimerSet, Write,
};

/// A packet between replicas: a Raft message, or a forwarded proposal or its response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Packet<C, A> {
    /// A Raft message.
    Raft {
        /// The message.
        envelope: Envelope<C>,
        /// The chunk's bytes if the message is an `InstallSnapshot`, otherwise `None`.
        chunk: Option<Bytes>,
    },
    /// A forwarded proposal or its response.
    Forward {
        /// The sender.
        from: NodeId,
        /// The recipient.
        to: NodeId,
        /// The proposal or response.
        forward: Forward<C, A>,
    },
}

impl<C, A> Packet<C, A> {
    /// The sender.
    #[must_use]
    pub fn from(&self) -> NodeId {
        match self {
            Packet::Raft { envelope, .. } => envelope.from,
            Packet::Forward { from, .. } => *from,
        }
    }

    /// The recipient.
    #[must_use]
    pub fn to(&self) -> NodeId {
        match self {
            Packet::Raft { envelope, .. } => envelope.to,
            Packet::Forward { to, .. } => *to,
        }
    }
}

/// A proposal that a follower forwards to the leader, or the leader's response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Forward<C, A> {
    /// Asks the leader to propose a command for one of the sender's clients.
    Propose {
        /// The id of the request on the forwarding replica.
        request: RequestId,
        /// The term in which the sender believes the receiver to be the leader. The command is proposed in
        /// this term or not at all.
        term: Term,
        /// The command.
        command: C,
    },
    /// The response to a forwarded proposal.
    Answer {
        /// The id of the request on the forwarding replica.
        request: RequestId,
        /// The result of the request.
        outcome: Result<(EntryId, A), Failure>,
    },
}

/// A client's request to a replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Request<C> {
    /// Proposes commands in order, each with its own request id. A leader appends or refuses all of them
    /// together. A follower forwards them individually.
    Propose(Vec<(RequestId, C)>),
    /// Requests a linearizable read. The answer tells the executor when it may query the state machine.
    Read(RequestId),
    /// Requests a membership change.
    ChangeMembers(RequestId, Vec<MemberChange>),
    /// Requests a leadership transfer to the given voter.
    TransferLeadership(RequestId, NodeId),
}

/// An event for [`Replica::step`](super::Replica::step).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Input<C, A> {
    /// A packet arrived.
    Packet(Packet<C, A>),
    /// A timer fired.
    Timeout(Timer),
    /// A receipt: the given number of outstanding writes, oldest first, are now durable.
    Persisted(u32),
    /// A client's request.
    Request(Request<C>),
    /// Cancels a pending request, which fails as [`Failure::Unknown`]. It may still take effect.
    Cancel(RequestId),
    /// The state machine has applied all entries up to `last`.
    Applied {
        /// The index of the last applied entry.
        last: Index,
        /// The responses to the commands among these entries, in order. Required only if
        /// [`Effects::wants_responses`] was set.
        responses: Vec<(EntryId, A)>,
    },
    /// Requests a snapshot even if none is due.
    Compact,
    /// The snapshot requested by [`Effects::take_snapshot`] is durable.
    SnapshotWritten {
        /// The last entry that the snapshot includes.
        last: EntryId,
        /// The snapshot's size in bytes.
        size_bytes: u64,
        /// The snapshot's CRC-32C.
        checksum: u32,
    },
    /// The staged snapshot is verified and durable.
    SnapshotInstalled(EntryId),
    /// The staged snapshot is corrupt or could not be stored.
    SnapshotRejected(EntryId),
}

/// The work that one step requires of the executor, in the order in which to do it. See
/// [`Ready`](crate::core::raft::Ready) for the fields that both types have.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "dropping effects loses writes, messages and answers"]
pub struct Effects<C, A> {
    /// A record to persist atomically.
    pub write: Option<Write<C>>,
    /// Messages to send now. The executor attaches the bytes of snapshot chunks.
    pub messages: Vec<Envelope<C>>,
    /// Forwarded proposals and responses to send now, each with its recipient.
    pub forwards: Vec<(NodeId, Forward<C, A>)>,
    /// Write this snapshot chunk to the staging area.
    pub stage: Option<(Stage, Bytes)>,
    /// Verify the staged snapshot and make it durable. Then report [`Input::SnapshotInstalled`] or
    /// [`Input::SnapshotRejected`].
    pub install: Option<SnapshotMeta>,
    /// Replace the state machine's content with the installed snapshot. Then report [`Input::Applied`] with
    /// the snapshot's last index.
    pub load: Option<SnapshotMeta>,
    /// Apply these entries. Then report [`Input::Applied`].
    pub apply: Committed,
    /// Whether [`Input::Applied`] must include the responses for `apply`, because proposals are pending.
    pub wants_responses: bool,
    /// Write a snapshot of the state machine after `apply`. Then report [`Input::SnapshotWritten`].
    pub take_snapshot: bool,
    /// Answers to deliver to clients.
    pub answers: Vec<Answer<A>>,
    /// Timers to restart.
    pub set: TimerSet,
    /// Timers to cancel.
    pub cancelled: TimerSet,
    /// Set if this node's leadership began or ended in this step.
    pub leadership: Option<Leadership>,
    /// A confirmed read round.
    pub confirmed_round: Option<u64>,
}

/// The answer to one request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer<A> {
    /// The id of the request.
    pub request: RequestId,
    /// The result of the request.
    pub outcome: Result<Reply<A>, Failure>,
}

/// The result of a successful request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reply<A> {
    /// The command is committed and applied on this replica. A removed replica may report this without having
    /// applied it.
    Applied {
        /// The id of the command's entry.
        id: EntryId,
        /// The state machine's response.
        response: A,
    },
    /// Run the read on the state machine now.
    Read {
        /// The read index, which this replica has applied.
        index: Index,
    },
    /// The new configuration is committed and no longer joint.
    MembersChanged(Configuration),
    /// The transfer target is now the leader.
    Transferred,
}

/// The failure of a request, classified by whether the request can still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Failure {
    /// The request was refused. It had no effect and never will.
    Refused(Refusal),
    /// The request was accepted, but another leader's entries replaced it. It had no effect and never will.
    Lost,
    /// The outcome is unknown. The request may or may not take effect.
    Unknown,
}

/// When to take snapshots, and how much of the log to keep afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SnapshotPolicy {
    /// Take a snapshot after this many applied entries. 0 disables this trigger.
    pub every_entries: u64,
    /// Keep this many of the entries that the snapshot covers, for slightly lagging followers.
    pub keep_entries: u64,
    /// Delay the `every_entries` trigger until the entries since the last snapshot are at least as large as
    /// that snapshot. Snapshots then cause no more writes than the log does. The size is checked once every
    /// `every_entries` entries.
    pub by_size: bool,
    /// Also take a snapshot once the entries since the last one reach both this many bytes and that
    /// snapshot's size, and keep at most this many bytes of the entries that it covers. This bounds the log's
    /// memory when entries are large. 0 disables both.
    pub log_bytes: u64,
}

impl<C, A> Effects<C, A> {
    pub(super) fn answer(&mut self, request: RequestId, outcome: Result<Reply<A>, Failure>) {
        self.answers.push(Answer { request, outcome });
    }
}

impl<C, A> Default for Effects<C, A> {
    fn default() -> Effects<C, A> {
        Effects {
            write: None,
            messages: Vec::new(),
            forwards: Vec::new(),
            stage: None,
            install: None,
            load: None,
            apply: Committed::default(),
            wants_responses: false,
            take_snapshot: false,
            answers: Vec::new(),
            set: TimerSet::default(),
            cancelled: TimerSet::default(),
            leadership: None,
            confirmed_round: None,
        }
    }
}
