//! The inputs and effects of a [`Host`](super::Host).
//!
//! Terms:
//!
//! * A *checkpoint* is the snapshot of a member on disk: a flush of its store that the log records, without a file.
//! * The *sweep* removes the rows of history that a compaction has made obsolete.
//! * A *generation* is a counter in the data directory. It rises with each start, and when more request ids are needed.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::metadata::Roster;
use super::recorded::{self, RecordedStep, recorded_effects};
use super::{Delivery, Packet, PeerLevels, ReplicaEffects, ReplicaInput};
use crate::core::kv::{LeaseId, Revision};
use crate::core::machine::{Level, Report};
use crate::core::raft::ready::Stage;
use crate::core::raft::{
    Bytes, Configuration, Entry, EntryId, Envelope, Index, MemberChange, NodeId, RequestId, SnapshotMeta,
    Write,
};
use crate::core::replica::{self, Failure};
use crate::core::state_machine::Response;

/// Names a request between its caller and the host. The caller chooses it, and never uses it twice.
pub type Ticket = u64;

/// What a client or an operator asks for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Request {
    /// Commit and apply a command.
    Propose(Bytes),
    /// Wait until everything that is committed now is applied here.
    Read,
    /// Add a member as a learner. Unless `is_learner` is set, it asks for its promotion once it has caught up.
    AddMember {
        /// Where its peers reach it.
        peer_urls: Vec<String>,
        /// Whether it stays a learner.
        is_learner: bool,
    },
    /// Make a learner a voter.
    PromoteMember(NodeId),
    /// Remove a member for good.
    RemoveMember(NodeId),
    /// Change a member's peer URLs.
    UpdateMember(NodeId, Vec<String>),
    /// A configuration change that a peer sent with [`Effect::ForwardChange`]. It is not forwarded again.
    ForwardedChange(Vec<MemberChange>),
    /// Transfer leadership to this voter.
    Transfer(NodeId),
    /// Transfer leadership to any voter that takes it, if this member leads.
    Resign,
    /// Take a snapshot and purge the log, and wait until the space is free. Fails if the snapshot cannot be written.
    Defragment,
    /// Wait until this member has swept the history that is compacted now.
    Sweep,
    /// Tell the time that a lease has left by this member's timer.
    TimeToLive(LeaseId),
    /// List the leases that this member has applied.
    ListLeases,
}

/// The result of a request that reached a decision.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reply {
    /// The command is this entry, and the store gave this response.
    Applied(EntryId, Response),
    /// The request succeeded and has no result.
    Done,
    /// The new member has this id.
    Added(NodeId),
    /// This configuration is committed.
    Changed(Configuration),
    /// The membership change was rejected.
    Rejected(MembershipError),
    /// The lease has this much time left, if it exists.
    Remaining(Option<Duration>),
    /// The leases, the next to expire first.
    Leases(Vec<LeaseId>),
}

impl From<replica::Reply<Response>> for Reply {
    fn from(reply: replica::Reply<Response>) -> Reply {
        match reply {
            replica::Reply::Applied { id, response } => Reply::Applied(id, response),
            replica::Reply::MembersChanged(configuration) => Reply::Changed(configuration),
            replica::Reply::Read { .. } | replica::Reply::Transferred => Reply::Done,
        }
    }
}

/// How a request ended.
pub type Outcome = Result<Reply, Failure>;

/// Everything that can happen to a host.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Input {
    /// A packet arrived.
    Packet(Packet),
    /// These requests arrived together. Their proposals become one log write, and their reads one ReadIndex.
    Requests(Vec<(Ticket, Request)>),
    /// The callers of these [cancellable](super::Host::cancellable) requests are gone. The requests end without a
    /// reply.
    Cancel(Vec<Ticket>),
    /// The [deadline](super::Host::deadline) has passed. Pass waiting packets in first: they may reset timers.
    Tick,
    /// A worker reports on an [`Effect::Write`], [`Effect::Apply`] or [`Effect::Snapshot`].
    Report(ReplicaInput),
    /// The snapshot that ends at this entry could not be written, read or received, for this reason.
    SnapshotFailed(SnapshotFault, EntryId, String),
    /// A [`SnapshotWork::RemoveBefore`] is done.
    SnapshotsRemoved(EntryId),
    /// The copy of a [`CopyWork::Reach`] is durable and stands at this entry. It must not change until
    /// [`CopyWork::Accepted`] or [`CopyWork::Declined`] answers.
    Copied(EntryId),
    /// An [`Effect::FetchEntries`] has ended.
    Fetched {
        /// The member that was asked.
        leader: NodeId,
        /// The entry before those that were asked for.
        after: Index,
        /// The answer.
        fetched: Fetched,
    },
    /// A follower's copy needs a snapshot at or after this entry.
    CheckpointWanted(Index),
    /// The store takes about this many bytes now.
    StoreSize(u64),
    /// Applied entries changed the members. This comes before the report of those entries.
    Roster(Roster),
    /// The state machine after it has applied entries or swept. This too comes before the report of that work.
    /// After a start, the report of the restored state must precede every packet and receipt.
    Machine(Report),
    /// An [`ApplyWork::Sweep`] is done.
    Swept {
        /// Whether no rows remain for that compaction.
        is_complete: bool,
    },
    /// A peer has connected, and agrees to this feature level. This comes before the packets of that connection.
    PeerLevel(NodeId, Level),
    /// As [`PeerLevel`](Input::PeerLevel), for a peer whose release may read more than the peer agrees to.
    PeerLevels(NodeId, PeerLevels),
    /// A connection to or from this peer has been replaced. The packets on the old one may be lost.
    Reconnected(NodeId),
    /// This peer's process has ended: its connections have closed, and its address refuses new ones. It need not be true.
    Gone(NodeId),
    /// This is how the entries and forwarded writes for this peer get through, until the next such input.
    Delivery(NodeId, Delivery),
    /// Gossip reports these members as dead. This replaces the previous hints.
    Hints(BTreeSet<NodeId>),
    /// These members of a [sharded](super::Config::is_sharded) cluster hold no replica of a data group.
    Released(BTreeSet<NodeId>),
    /// The limits on history have changed, because a replica's part of its member's quota has.
    Retention(super::Retention),
    /// The member's memory limit has changed, or a replica's part of it.
    #[doc(hidden)]
    MemoryBounds(alloc::boxed::Box<super::MemoryBounds>),
    /// The disk became full, or has space again.
    DiskFull(bool),
    /// A sample of the [threads](Thread::ALL): which have had work and made no progress since the previous sample.
    /// Send one every heartbeat interval.
    Stuck([bool; Thread::ALL.len()]),
    /// The generation of the latest [`Effect::ReserveGeneration`] is durable.
    GenerationReserved,
    /// The leader answered an [`Effect::ForwardChange`], or could not be reached.
    ChangeAnswered(RequestId, Outcome),
}

/// Something that the executor must do.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Effect {
    /// Append this record to the log, and report `Persisted` when it is durable.
    Write(Write<Bytes>),
    /// Send this packet. It may be lost.
    Send(Packet),
    /// Queue this for the store.
    Apply(ApplyWork),
    /// Queue this for the snapshot files.
    Snapshot(SnapshotWork),
    /// Queue this for the copy of the leader's store.
    Copy(CopyWork),
    /// Ask the leader for some of its purged entries, and report [`Input::Fetched`] even if it does not answer.
    FetchEntries {
        /// The leader.
        leader: NodeId,
        /// The entry before the first that is wanted.
        after: Index,
    },
    /// Tell the operator of this failure and its reason.
    SnapshotFailed(SnapshotFault, String),
    /// Tell the operator that this fault has ended.
    SnapshotRecovered(SnapshotFault),
    /// Answer a request.
    Reply(Ticket, Outcome),
    /// Pass a [`Request::ForwardedChange`] to the leader, at most once, and report [`Input::ChangeAnswered`].
    ForwardChange {
        /// Names the answer.
        request: RequestId,
        /// The leader.
        leader: NodeId,
        /// What to change.
        changes: Vec<MemberChange>,
    },
    /// Tell the operator that a thread has stalled, or makes progress again.
    Stalled(Thread, bool),
    /// This leader now takes exactly these members for dead. A sharded cluster moves their replicas away.
    Dead(BTreeSet<NodeId>),
    /// These spares would now get the votes of the dead. A sharded cluster moves replicas to no other spare.
    Successors(BTreeSet<NodeId>),
    /// Tell the operator that this repair is committed.
    Repaired(Repair),
    /// Tell the operator that leadership is being transferred to this voter, which is in the preferred region.
    MovingLeader(NodeId),
    /// Count a client's linearizable read. Its reply follows.
    ReadServed {
        /// Whether the read lease confirmed it. Otherwise a quorum did.
        by_lease: bool,
    },
    /// Make this generation [durable](super::admission::Admission::reserve), and report
    /// [`Input::GenerationReserved`].
    ReserveGeneration(u64),
    /// Tell the operator that a lack of space makes this leader compact at this revision sooner than promised.
    CompactingEarly(Revision),
    /// Tell the operator that this member has stopped leading, because its entries reach no quorum.
    SteppedDown,
    /// Tell the operator that leadership is being transferred, because this voter's writes do not get through.
    Complained(NodeId),
}

/// Work for the [apply loop](crate::core::apply), to be done in order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ApplyWork {
    /// Apply entries and report `Applied`.
    Entries {
        /// The entries. There may be none.
        entries: Vec<Entry<Bytes>>,
        /// Whether the report must carry the responses.
        wants_responses: bool,
        /// If set, write a snapshot with this configuration afterwards and report `SnapshotWritten`.
        snapshot: Option<Configuration>,
    },
    /// Replace the store by an installed snapshot and report `Applied`.
    Load(SnapshotMeta),
    /// Remove some of the rows that the compaction at this revision made obsolete, and report [`Input::Swept`].
    Sweep(Revision),
    /// Write a snapshot file with this configuration, although the engine is on disk, and report `SnapshotWritten`.
    WriteFile(Configuration),
}

/// Work on snapshot files, to be done in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SnapshotWork {
    /// Attach the chunk that this `InstallSnapshot` message names, and send it.
    Send(Envelope<Bytes>),
    /// Store a received chunk.
    Stage(Stage, Bytes),
    /// Verify the received snapshot, make it durable, and report `SnapshotInstalled` or [`Input::SnapshotFailed`].
    Install(SnapshotMeta),
    /// Remove the snapshots that end before this entry, and report [`Input::SnapshotsRemoved`].
    RemoveBefore(EntryId),
}

/// A buffer for what steps produce.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Output {
    /// What to do, in order.
    pub effects: Vec<Effect>,
    /// If present, it receives every input of the replica with its effects, for a recording. A step that panicked
    /// has no effects.
    pub journal: Option<Vec<RecordedStep>>,
}

impl Output {
    /// Runs one step of the replica, and adds it to the journal if there is one.
    pub(super) fn record(
        &mut self,
        input: ReplicaInput,
        step: impl FnOnce(ReplicaInput) -> ReplicaEffects,
    ) -> ReplicaEffects {
        let Some(journal) = &mut self.journal else { return step(input) };
        // The input goes in first, so that a recording has it even if the step panics.
        let (_, recorded) = journal.push_mut((recorded::input(input.clone()), None));
        let effects = step(input);
        *recorded = Some(recorded_effects(effects.clone()));
        effects
    }
}

/// Work for the thread that copies a store, to be done in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CopyWork {
    /// Copy this member's store up to this checkpoint, make the copy durable, and report
    /// [`Input::Copied`]. Keep what is already copied.
    Reach(NodeId, EntryId),
    /// Discard the copy, if there is one.
    Cancel,
    /// The log will name the reported copy. Keep it for [`ApplyWork::Load`].
    Accepted,
    /// The log will not name the reported copy, so it may change again.
    Declined,
}

/// The outcome of an [`Effect::FetchEntries`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Fetched {
    /// The next committed entries. There are none if the leader has not purged the next one.
    Entries(Vec<Entry<Bytes>>),
    /// The leader no longer has the next entry.
    Missing,
    /// No valid answer arrived.
    Failed,
}

/// Why a membership change did not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MembershipError {
    /// There is no such member.
    NotFound,
    /// Another member has one of these peer URLs.
    UrlExists,
    /// The member is already a voter.
    NotLearner,
    /// The learner has not caught up with the leader.
    NotInSync,
    /// The leader could not reach a quorum of the new voters, or no voter would remain.
    TooFewStarted,
    /// The cluster did not carry out the change. The failure says whether it may still take effect.
    Failed(Failure),
}

/// A change of members that the leader makes by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Repair {
    /// The member that is removed.
    pub dead: NodeId,
    /// The spare that takes its vote, if it has one.
    pub spare: Option<NodeId>,
}

/// What can go wrong with a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum SnapshotFault {
    /// This member cannot write a snapshot of its store.
    Write,
    /// This member's snapshot file is damaged, missing or unreadable.
    Read,
    /// This member cannot store the leader's snapshot, or finds it damaged.
    Receive,
    /// A follower discarded what this leader had sent. This is an event and has no [`Effect::SnapshotRecovered`].
    Send,
}

/// A thread of a server that the watchdog follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Thread {
    /// Writes and syncs the log.
    Log,
    /// Applies entries and loads snapshots.
    Apply,
    /// Reads and writes snapshot files.
    Snapshots,
}
