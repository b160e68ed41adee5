//! The interface between a node and its environment: [`Input`] goes in and [`Ready`] comes out.

use alloc::vec::Vec;
use core::fmt;
use core::ops::{BitAnd, BitOr, Sub};

use super::durable::Write;
use super::message::Envelope;
use super::rules::Rules;
use super::types::{Configuration, EntryId, Index, NodeId, RequestId, SnapshotMeta, Term};

/// A timer that the environment runs. The node sets and cancels timers, and the environment chooses their
/// durations. T is the minimum election timeout. Safety never depends on the order in which timers fire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The election timeout, which starts a pre-vote. Choose a new random duration in [T, 2T) each time it is
    /// set (§5.2).
    Election,
    /// Fires T after the last contact with the leader. The node may then vote for another candidate
    /// (dissertation §4.2.3).
    LeaderFresh,
    /// Fires every T on a leader, which steps down unless it has heard from a quorum (dissertation §6.2).
    CheckQuorum,
    /// A leader's heartbeat interval, well below T (§5.2).
    Heartbeat,
    /// Fires T after a leadership transfer began, and aborts the transfer (dissertation §3.10).
    Transfer,
}

impl Timer {
    /// All timers.
    pub const ALL: [Timer; 5] =
        [Timer::Election, Timer::LeaderFresh, Timer::CheckQuorum, Timer::Heartbeat, Timer::Transfer];
}

/// A set of timers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct TimerSet(u8);

impl TimerSet {
    /// Whether `timer` is in the set.
    #[must_use]
    pub fn contains(self, timer: Timer) -> bool {
        self.0 & (1 << timer as u8) != 0
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The timers in the set.
    pub fn iter(self) -> impl Iterator<Item = Timer> {
        let mut rest = self.0;
        core::iter::from_fn(move || {
            let next = Timer::ALL.get(rest.trailing_zeros() as usize)?;
            rest &= rest - 1;
            Some(*next)
        })
    }

    pub(super) fn insert(&mut self, timer: Timer) {
        self.0 |= 1 << timer as u8;
    }

    pub(super) fn remove(&mut self, timer: Timer) {
        self.0 &= !(1 << timer as u8);
    }
}

impl From<Option<Timer>> for TimerSet {
    fn from(timer: Option<Timer>) -> TimerSet {
        TimerSet(timer.map_or(0, |timer| 1 << timer as u8))
    }
}

/// The union.
impl BitOr for TimerSet {
    type Output = TimerSet;
    fn bitor(self, other: TimerSet) -> TimerSet {
        TimerSet(self.0 | other.0)
    }
}

/// The intersection.
impl BitAnd for TimerSet {
    type Output = TimerSet;
    fn bitand(self, other: TimerSet) -> TimerSet {
        TimerSet(self.0 & other.0)
    }
}

/// The difference.
impl Sub for TimerSet {
    type Output = TimerSet;
    fn sub(self, other: TimerSet) -> TimerSet {
        TimerSet(self.0 & !other.0)
    }
}

impl fmt::Debug for TimerSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// A membership change for one node (dissertation ch. 4). One request may contain several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MemberChange {
    /// Adds a learner, which receives the log but does not count towards quorums. Demotes the node if it is a
    /// voter.
    AddLearner(NodeId),
    /// Promotes a learner to a voter. Refused if the node is not a learner.
    Promote(NodeId),
    /// Removes the node from the cluster. The leader may remove itself.
    Remove(NodeId),
}

/// An event for [`Node::step`](super::Node::step).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Input<C> {
    /// A message arrived.
    Message(Envelope<C>),
    /// A timer fired. Ignored if the timer is not set.
    Timeout(Timer),
    /// A receipt: the given number of outstanding writes, oldest first, are now durable.
    Persisted(u32),
    /// Proposes commands. The node appends all of them in order, or refuses all of them.
    Propose {
        /// The commands to append.
        commands: Vec<C>,
        /// If set, the proposal is refused unless this is the current term.
        expected_term: Option<Term>,
    },
    /// Requests a read index for a linearizable read (dissertation §6.4).
    Read(RequestId),
    /// Requests a membership change.
    ChangeMembers(Vec<MemberChange>),
    /// Requests a leadership transfer to this voter.
    TransferLeadership(NodeId),
    /// The state machine has applied all entries up to this index.
    Applied(Index),
    /// The environment has durably written a snapshot of the state machine. The snapshot covers the log up to
    /// `last` and takes the configuration in effect at that entry.
    SnapshotTaken {
        /// The last entry applied to the state in the snapshot.
        last: EntryId,
        /// The snapshot's size in bytes.
        size_bytes: u64,
        /// The snapshot's CRC-32C.
        checksum: u32,
        /// Purge the log up to this index at most. Later entries are kept for slightly lagging followers.
        purge_to: Index,
    },
    /// The environment verified the staged snapshot and made it durable.
    SnapshotInstalled(EntryId),
    /// The staged snapshot is corrupt or could not be stored, so the leader must send it again.
    SnapshotRejected(EntryId),
}

/// The work that one step requires of the environment, in the order in which to do it.
///
/// 1. Start to persist `write`, and report its receipt later with [`Input::Persisted`]. Messages that depend
///    on the write are returned by that later step, so they cannot be sent too early.
/// 2. Send `messages` without waiting for the write.
/// 3. Handle snapshot bytes as `stage`, `install` and `load` request.
/// 4. Apply the entries in `committed` in order, after any `load` of the same step.
/// 5. Answer `reads` and `outcome`, and update the timers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "dropping a Ready loses writes, messages and committed entries"]
pub struct Ready<C> {
    /// A record to persist atomically.
    pub write: Option<Write<C>>,
    /// Messages to send now.
    pub messages: Vec<Envelope<C>>,
    /// Write the snapshot chunk from the input message to the staging area at this offset.
    pub stage: Option<Stage>,
    /// The staged snapshot is complete. Verify it, make it durable, and report [`Input::SnapshotInstalled`]
    /// or [`Input::SnapshotRejected`].
    pub install: Option<SnapshotMeta>,
    /// The log's record of this snapshot is durable. Replace the state machine's content with the snapshot.
    pub load: Option<SnapshotMeta>,
    /// Apply the log's entries in `(after, to]`.
    pub committed: Committed,
    /// Reads that have received a read index or were refused.
    pub reads: Vec<ReadOutcome>,
    /// The result of a proposal, membership change or leadership transfer. `None` for all other inputs.
    pub outcome: Option<Result<Accepted, Refusal>>,
    /// Timers to restart with a new duration.
    pub set: TimerSet,
    /// Timers to cancel.
    pub cancelled: TimerSet,
    /// Set if this node's leadership began or ended in this step.
    pub leadership: Option<Leadership>,
    /// A read round that a quorum has confirmed. The node was still the leader when the round began, which
    /// lease reads could rely on.
    pub confirmed_round: Option<u64>,
}

impl<C> Default for Ready<C> {
    fn default() -> Ready<C> {
        Ready {
            write: None,
            messages: Vec::new(),
            stage: None,
            install: None,
            load: None,
            committed: Committed::default(),
            reads: Vec::new(),
            outcome: None,
            set: TimerSet::default(),
            cancelled: TimerSet::default(),
            leadership: None,
            confirmed_round: None,
        }
    }
}

/// A range of log indexes to apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Committed {
    /// The index before the first entry to apply.
    pub after: Index,
    /// The last index to apply. Equals `after` if the range is empty.
    pub to: Index,
}

impl Committed {
    /// Whether there is nothing to apply.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.after == self.to
    }
}

/// The location of a chunk within an incoming snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stage {
    /// The snapshot. If it differs from the one staged last, start a new staging area.
    pub snapshot: SnapshotMeta,
    /// The offset of the chunk's first byte.
    pub offset: u64,
    /// The chunk's length, in bytes.
    pub length: u32,
}

/// The result of an [`Input::Read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadOutcome {
    /// The id of the read.
    pub request: RequestId,
    /// The read index, or the reason for the refusal. Serve the read once this index is applied. A refused
    /// read has no effect.
    pub index: Result<Index, Refusal>,
}

/// A request that the node accepted. An accepted entry may still fail to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Accepted {
    /// The commands are in the leader's log, starting at `first`.
    Proposed {
        /// The entry of the first command.
        first: EntryId,
        /// The number of entries appended.
        count: u32,
    },
    /// The configuration entry is in the leader's log.
    MembersChanging {
        /// The id of the entry. The change is complete once it is committed and the configuration is no
        /// longer joint.
        entry: EntryId,
    },
    /// The transfer began.
    Transferring,
}

/// Why a node refused a request. The request had no effect and never will.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Refusal {
    /// This node is not the leader.
    NotLeader {
        /// The leader, if known.
        hint: Option<NodeId>,
    },
    /// The current term is not the expected one.
    TermChanged {
        /// The current term.
        current: Term,
    },
    /// A leadership transfer is under way.
    Transferring,
    /// Too many proposals or reads are pending. Retry later.
    Busy,
    /// The disk is full. A [`Node`](super::Node) never returns this: only the layer that owns the disk does.
    NoRoom,
    /// The proposal has no commands, or more than [`Limits::unapplied_entries_max`]. A server also refuses a command
    /// that is too large for a log entry in this way.
    InvalidProposal,
    /// Another membership change is in progress, or the leader has not yet committed an entry in its term.
    ChangeInProgress,
    /// The membership change changes nothing, promotes a node that is not a learner, removes a node that is
    /// not a member, or leaves no voter.
    InvalidChange,
    /// The target of a transfer is not a voter.
    NotVoter,
}

/// A change of leadership at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Leadership {
    /// This node is the leader of `term` and has applied an entry of that term. Its state machine therefore
    /// includes everything committed in earlier terms.
    Began {
        /// The term.
        term: Term,
    },
    /// This node is no longer the leader.
    Ended,
}

/// Limits on a node's buffered and in-flight work. Every number must be at least 1, or the node panics at
/// startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Limits {
    /// The maximum number of entries in one append.
    pub append_entries_max: u32,
    /// The maximum size of one append in bytes. An append with a single entry may be larger.
    pub append_bytes_max: u64,
    /// The maximum number of appends in flight to one follower.
    pub inflight_appends_max: u32,
    /// The maximum number of bytes in flight to one follower. The limit is checked before each append is
    /// sent, so the last append may exceed it.
    pub inflight_bytes_max: u64,
    /// The maximum number of unapplied entries in the leader's log, committed or not. Further proposals get
    /// [`Refusal::Busy`], so the log cannot grow without bound while the state machine lags.
    pub unapplied_entries_max: u64,
    /// The maximum number of reads pending on a leader. Further reads get [`Refusal::Busy`].
    pub waiting_reads_max: u32,
    /// The number of forwarded requests that a leader remembers per replica to detect duplicates. The outcome
    /// of an older request is reported as unknown.
    pub remembered_forwards_max: u32,
    /// The maximum size of a snapshot chunk in bytes.
    pub chunk_bytes_max: u32,
    /// Send a new commit index to idle followers immediately, rather than with the next append or heartbeat.
    pub eager_commit: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            append_entries_max: 1024,
            append_bytes_max: 1 << 20,
            inflight_appends_max: 256,
            inflight_bytes_max: 8 << 20,
            unapplied_entries_max: 1 << 20,
            waiting_reads_max: 1 << 16,
            remembered_forwards_max: 4096,
            chunk_bytes_max: 1 << 20,
            eager_commit: true,
        }
    }
}

impl Limits {
    /// Panics unless every limit leaves room for something.
    pub(super) fn check(&self) {
        assert!(self.append_entries_max >= 1 && self.append_bytes_max >= 1, "append limits must be nonzero");
        assert!(
            self.inflight_appends_max >= 1 && self.inflight_bytes_max >= 1,
            "in-flight limits must be nonzero"
        );
        assert!(self.unapplied_entries_max >= 1, "unapplied_entries_max must be at least 1");
        assert!(self.waiting_reads_max >= 1, "waiting_reads_max must be at least 1");
        assert!(self.remembered_forwards_max >= 1, "remembered_forwards_max must be at least 1");
        assert!(self.chunk_bytes_max >= 1, "chunk_bytes_max must be at least 1");
    }
}

/// Applies `changes` to `current`. The result is a joint configuration if the voters change. Panics if
/// `current` is joint.
///
/// # Errors
/// [`Refusal::InvalidChange`] in the cases listed there.
pub fn changed_configuration<R: Rules>(
    current: &Configuration,
    changes: &[MemberChange],
) -> Result<Configuration, Refusal> {
    assert!(!current.is_joint(), "cannot start a change from a joint configuration");
    let mut next = current.clone();
    for change in changes {
        match *change {
            MemberChange::AddLearner(id) => {
                next.voters.remove(&id);
                next.learners.insert(id);
            }
            MemberChange::Promote(id) => {
                if !next.learners.remove(&id) {
                    return Err(Refusal::InvalidChange);
                }
                next.voters.insert(id);
            }
            MemberChange::Remove(id) => {
                if !(next.voters.remove(&id) | next.learners.remove(&id)) {
                    return Err(Refusal::InvalidChange);
                }
            }
        }
    }
    if next.voters.is_empty() || next == *current {
        return Err(Refusal::InvalidChange);
    }
    // Learners do not count, so a change among them needs no joint phase.
    if R::needs_joint(&current.voters, &next.voters) {
        next.outgoing = Some(current.voters.clone());
    }
    Ok(next)
}
