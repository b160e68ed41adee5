//! The abstraction function, which maps a member's state to elements of the specification.
//!
//! Terms, indexes and node ids map to their numbers. Value 0 is an empty entry, and value n is the n-th distinct
//! command ([`Names`]). Membership entries are recorded separately ([`LogState::changes`]). A disk maps to the set of
//! states that a crash may leave, found by crashing copies of the simulated disk. History, such as sent messages and
//! past leaders, exists only in the specification state ([`explain`](crate::explain)).

use std::collections::BTreeMap;
use std::iter;

use dkv::cluster::{Member, Policies};
use dkv::raft::log::Log;
use dkv::raft::{self, Configuration, Entry, EntryId, Envelope, HardState, Payload, RequestId, Role};
use dkv::replica::{self, Effects, Input, Packet, Replica, Reply, StateMachine};
use dkv_models::inputs::requests::known_as;

use crate::structure::Element;

/// Converts a number to an element.
///
/// # Panics
/// If the number exceeds the range of an element.
pub(crate) fn element_of(number: u64) -> Element {
    Element::try_from(number).expect("the number fits in an element")
}

/// Assigns elements to commands and reads, in the order of their first occurrence.
#[derive(Clone, Debug)]
pub(crate) struct Names<C> {
    commands: BTreeMap<C, Element>,
    reads: BTreeMap<ReadKey, Element>,
    distinguishes_duplicates: bool,
}

/// Identifies a read: its request, its read index, and the term of the leader that accepted it. The last two are 0 if
/// the request alone identifies the read.
type ReadKey = (RequestId, Element, Element);

impl<C: raft::Command> Names<C> {
    /// Names for all runs of a model configuration. A request is the same read in every run.
    pub(crate) fn of_many_runs() -> Names<C> {
        Names { commands: BTreeMap::new(), reads: BTreeMap::new(), distinguishes_duplicates: false }
    }

    /// Names for one simulated run, where a duplicated request may begin again later and counts as a new read.
    pub(crate) fn of_one_run() -> Names<C> {
        Names { distinguishes_duplicates: true, ..Names::of_many_runs() }
    }

    /// The number of distinct commands so far.
    pub(crate) fn commands(&self) -> usize {
        self.commands.len()
    }

    /// The number of distinct reads so far.
    pub(crate) fn reads(&self) -> usize {
        self.reads.len()
    }

    /// Returns the term and value of an entry. A membership entry gets a value outside every structure, so that the
    /// `protocol` theory rejects it.
    fn carried(&mut self, entry: &Entry<C>) -> (Element, Element) {
        let value = match &entry.payload {
            Payload::Noop => 0,
            Payload::Command(command) => self.commands.get(command).copied().unwrap_or_else(|| {
                let number = element_of(self.commands.len() as u64 + 1);
                self.commands.insert(command.clone(), number);
                number
            }),
            Payload::Configuration(_) => Element::MAX,
        };
        (element_of(entry.id.term.0), value)
    }

    fn read_key(&self, request: RequestId, index: Element, term: Element) -> ReadKey {
        if self.distinguishes_duplicates { (request, index, term) } else { (request, 0, 0) }
    }

    fn read(&mut self, request: RequestId, index: Element, term: Element) -> Element {
        let number = self.reads.len() as u64;
        let key = self.read_key(request, index, term);
        *self.reads.entry(key).or_insert_with(|| element_of(number))
    }

    /// Returns the read that is answered at `index`. If it has not occurred before, the leader of `term` answered it
    /// immediately.
    fn answered(&mut self, request: RequestId, index: Element, term: Element) -> Element {
        let [first, last] = [0, Element::MAX].map(|term| self.read_key(request, index, term));
        let mut known = self.reads.range(first..=last);
        let known = known.next_back().map(|(_, number)| *number);
        known.unwrap_or_else(|| self.read(request, index, term))
    }
}

/// A log in memory or on disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogState {
    /// The compaction point.
    pub base: Element,
    /// The term of the entry at the compaction point.
    pub base_term: Element,
    /// The term and value of each entry after the compaction point.
    pub entries: Vec<(Element, Element)>,
    /// The index and configuration of each membership entry among them.
    pub changes: Vec<(Element, Configuration)>,
}

impl LogState {
    /// Maps the entries after `purged` to elements, and lists the membership entries among them.
    fn new<'a, C: raft::Command + 'a>(
        purged: EntryId,
        entries: impl Iterator<Item = &'a Entry<C>>,
        names: &mut Names<C>,
    ) -> LogState {
        let Position { index: base, term: base_term } = Position::of(purged);
        let mut changes = Vec::new();
        let mut carried = |entry: &Entry<C>| {
            if let Payload::Configuration(configuration) = &entry.payload {
                changes.push((element_of(entry.id.index.0), Configuration::clone(configuration)));
            }
            names.carried(entry)
        };
        let entries = entries.map(&mut carried).collect();
        LogState { base, base_term, entries, changes }
    }

    /// The last index.
    #[must_use]
    pub fn last(&self) -> Element {
        self.base + element_of(self.entries.len() as u64)
    }

    /// The position of the last entry.
    #[must_use]
    pub fn end(&self) -> Position {
        Position { index: self.last(), term: self.entries.last().map_or(self.base_term, |(term, _)| *term) }
    }

    /// Returns the term and value at `index`, or `None` if that entry is purged or absent.
    #[must_use]
    pub fn at(&self, index: Element) -> Option<(Element, Element)> {
        self.entries.get(usize::from(index.checked_sub(self.base + 1)?)).copied()
    }
}

/// The index and term of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Position {
    /// The entry's index.
    pub index: Element,
    /// The entry's term.
    pub term: Element,
}

impl Position {
    fn of(id: EntryId) -> Position {
        Position { index: element_of(id.index.0), term: element_of(id.term.0) }
    }
}

/// A Raft message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The sender.
    pub from: Element,
    /// The recipient.
    pub to: Element,
    /// The term of the sender.
    pub term: Element,
    /// The content.
    pub body: Body,
}

/// The content of a message, reduced to what the specification models.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// A pre-vote request, whose term may never begin.
    PreVote,
    /// A vote request, with the candidate's last entry.
    RequestVote(Position),
    /// A granted vote.
    Vote,
    /// Entries from a leader.
    AppendEntries {
        /// The entry that precedes them.
        prev: Position,
        /// The term and value of each entry.
        entries: Vec<(Element, Element)>,
        /// The leader's commit index.
        commit: Element,
    },
    /// The sender durably holds the leader's log up to this index.
    AppendAccepted(Element),
    /// A heartbeat with a commit index.
    Heartbeat(Element),
    /// The response to a heartbeat, which confirms the leader.
    HeartbeatResponse,
    /// A chunk of the snapshot that ends at this entry.
    InstallSnapshot(Position),
    /// The sender holds everything in the snapshot that ends at this entry.
    SnapshotInstalled(Position),
    /// The leader's answer to a ReadIndex request.
    ReadIndex {
        /// The read that is answered.
        read: Element,
        /// The index at which it may be served.
        index: Element,
    },
    /// Any other message. Only its term matters.
    Nothing,
}

impl Message {
    /// Maps a message to elements. One that the specification ignores, such as a refusal, gets `Body::Nothing`.
    fn of<C: raft::Command>(envelope: &Envelope<C>, names: &mut Names<C>) -> Message {
        let term = element_of(envelope.term.0);
        let body = match &envelope.message {
            raft::Message::PreVote { .. } => Body::PreVote,
            raft::Message::RequestVote { last_log, .. } => Body::RequestVote(Position::of(*last_log)),
            raft::Message::RequestVoteResponse { granted: true } => Body::Vote,
            raft::Message::AppendEntries { prev, entries, leader_commit } => Body::AppendEntries {
                prev: Position::of(*prev),
                entries: entries.iter().map(|entry| names.carried(entry)).collect(),
                commit: element_of(leader_commit.0),
            },
            raft::Message::AppendAccepted { matched } => Body::AppendAccepted(element_of(matched.0)),
            raft::Message::Heartbeat { commit, .. } => Body::Heartbeat(element_of(commit.0)),
            raft::Message::HeartbeatResponse { .. } => Body::HeartbeatResponse,
            raft::Message::InstallSnapshot { snapshot, .. } => {
                Body::InstallSnapshot(Position::of(snapshot.last))
            }
            raft::Message::InstallSnapshotResponse { last, installed: true, .. } => {
                Body::SnapshotInstalled(Position::of(*last))
            }
            raft::Message::ReadIndexResponse { request, index: Some(index) } => {
                let index = element_of(index.0);
                Body::ReadIndex { read: names.read(known_as(envelope.to, *request), index, term), index }
            }
            _ => Body::Nothing,
        };
        Message { from: element_of(envelope.from.0), to: element_of(envelope.to.0), term, body }
    }
}

/// A node's state in memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeState {
    /// The current term.
    pub term: Element,
    /// The vote in the current term.
    pub vote: Option<Element>,
    /// The log, including unsynced entries.
    pub log: LogState,
    /// The configuration in force.
    pub configuration: Configuration,
    /// The commit index.
    pub commit: Element,
    /// Whether the node is the leader.
    pub leads: bool,
    /// The votes counted so far, if the node is a candidate.
    pub votes: Option<Vec<Element>>,
    /// The term that the node knows to be durable.
    pub durable_term: Element,
    /// The index up to which the node knows its log to be durable.
    pub durable_index: Element,
    /// The reads of the ReadIndex round in flight.
    pub reads: Vec<Element>,
    /// The read index of that round.
    pub read_index: Element,
}

impl NodeState {
    /// Maps the state that a node holds in memory to elements.
    pub(crate) fn of<C: raft::Command, R: raft::Rules>(
        node: &raft::Node<C, R>,
        names: &mut Names<C>,
    ) -> NodeState {
        let HardState { term, voted_for } = node.hard_state();
        let log: &Log<C> = node.log();
        let (read_index, reads) = node.open_reads();
        let term = element_of(term.0);
        let read_index = element_of(read_index.0);
        NodeState {
            term,
            vote: voted_for.map(|id| element_of(id.0)),
            log: LogState::new(log.purged(), log.entries(), names),
            configuration: node.configuration().clone(),
            commit: element_of(node.commit_index().0),
            leads: node.is_leader(),
            votes: match node.role() {
                Role::Candidate { votes } => Some(votes.iter().map(|id| element_of(id.0)).collect()),
                Role::Follower | Role::PreCandidate { .. } | Role::Leader(_) => None,
            },
            durable_term: element_of(node.durable_hard_state().term.0),
            durable_index: element_of(node.durable_index().0),
            reads: reads
                .iter()
                .map(|(asked, request)| names.read(known_as(*asked, *request), read_index, term))
                .collect(),
            read_index,
        }
    }
}

/// A state in which a crash may leave a disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DiskState {
    /// The term on disk.
    pub term: Element,
    /// The vote on disk.
    pub vote: Option<Element>,
    /// The log on disk.
    pub log: LogState,
    /// The applied index of the state machine after a restart.
    pub store: Element,
}

impl DiskState {
    fn of<M: StateMachine, P: Policies>(member: &Member<M, P>, names: &mut Names<M::Command>) -> DiskState {
        let disk = member.disk().synced();
        DiskState {
            term: element_of(disk.hard_state.term.0),
            vote: disk.hard_state.voted_for.map(|id| element_of(id.0)),
            log: LogState::new(disk.purged, disk.entries.iter(), names),
            store: element_of(member.restored_index().0),
        }
    }

    /// Returns every possible post-crash state of a member's disk, indexed by the number of unsynced writes that
    /// survive.
    pub(crate) fn all<M: StateMachine, P: Policies>(
        member: &Member<M, P>,
        names: &mut Names<M::Command>,
    ) -> Vec<DiskState> {
        let mut left_by = |keep| {
            let mut copy = member.clone();
            copy.crash(keep);
            DiskState::of(&copy, names)
        };
        (0..=member.disk().pending()).map(&mut left_by).collect()
    }
}

/// A replica's input, reduced to what the specification models.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// A message arrived.
    Message(Message),
    /// This many writes became durable.
    Persisted(u32),
    /// A received snapshot became durable.
    Installed(Position),
    /// Any other input.
    Other,
}

impl Cause {
    pub(crate) fn of<C: raft::Command, A>(input: &Input<C, A>, names: &mut Names<C>) -> Cause {
        match input {
            Input::Packet(Packet::Raft { envelope, .. }) => Cause::Message(Message::of(envelope, names)),
            Input::Persisted(count) => Cause::Persisted(*count),
            Input::SnapshotInstalled(last) => Cause::Installed(Position::of(*last)),
            _ => Cause::Other,
        }
    }
}

/// One input of a replica, with the resulting state and effects.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transition {
    /// The input.
    pub cause: Cause,
    /// The node's state after the input.
    pub memory: NodeState,
    /// Whether the replica submitted a write.
    pub writes: bool,
    /// The messages that it sent.
    pub sent: Vec<Message>,
    /// The entries passed to the state machine: those after the first index, up to and including the second.
    pub applied: (Element, Element),
    /// Whether a quorum confirmed a round of reads.
    pub confirms: bool,
    /// The confirmed reads that wait for their index to be applied, each with that index.
    pub promises: Vec<(Element, Element)>,
    /// The reads that were released to clients, each with its index.
    pub answers: Vec<(Element, Element)>,
}

impl Transition {
    /// Abstracts a replica's state and effects after an input.
    pub(crate) fn of<C: raft::Command, A: Clone + Eq + Ord, R: replica::Rules>(
        cause: Cause,
        replica: &Replica<C, A, R>,
        effects: &Effects<C, A>,
        names: &mut Names<C>,
    ) -> Transition {
        let memory = NodeState::of(replica.node(), names);
        let sent = effects.messages.iter().map(|envelope| Message::of(envelope, names)).collect();
        let own = replica.node().id();
        let promises = replica.promised_reads().map(|(index, request)| {
            let index = element_of(index.0);
            (names.answered(known_as(own, request), index, memory.term), index)
        });
        let promises = promises.collect();
        let answers = effects.answers.iter().filter_map(|answer| match answer.outcome {
            Ok(Reply::Read { index }) => {
                let index = element_of(index.0);
                Some((names.answered(known_as(own, answer.request), index, memory.term), index))
            }
            _ => None,
        });
        Transition {
            cause,
            writes: effects.write.is_some(),
            sent,
            applied: (element_of(effects.apply.after.0), element_of(effects.apply.to.0)),
            confirms: effects.confirmed_round.is_some(),
            promises,
            answers: answers.collect(),
            memory,
        }
    }

    /// Whether the node has counted its own vote, which it must do before it leads. `is_elected` says that it was
    /// already the leader.
    pub(crate) fn counts_own_vote(&self, was: &NodeState, node: Element, is_elected: bool) -> bool {
        match &self.memory.votes {
            Some(votes) => votes.contains(&node),
            None if self.memory.leads && !is_elected => {
                let counted = was.votes.as_ref().is_some_and(|votes| votes.contains(&node));
                counted || matches!(self.cause, Cause::Persisted(_))
            }
            None => false,
        }
    }
}

/// Everything that a member did in response to one event.
#[derive(Clone, Debug, Hash)]
pub struct StepRecord {
    /// The member's id.
    pub id: Element,
    /// If the member crashed, the number of unsynced writes that survived.
    pub writes_kept: Option<Element>,
    /// The node's state before the event, or `None` if it was down.
    pub before: Option<NodeState>,
    /// The replica's transitions, one for each input.
    pub transitions: Vec<Transition>,
    /// The possible post-crash states of the disk after the event, indexed by the number of unsynced writes that
    /// survive.
    pub disks: Vec<DiskState>,
    /// A panic, or a violation of a property that is checked outside the specification.
    pub broken: Option<String>,
}

impl StepRecord {
    /// Pairs each transition with the node's state before it, which is `None` if the node was down.
    pub fn inputs(&self) -> impl Iterator<Item = (Option<&NodeState>, &Transition)> {
        let later = self.transitions.iter().map(|transition| Some(&transition.memory));
        iter::once(self.before.as_ref()).chain(later).zip(&self.transitions)
    }
}
