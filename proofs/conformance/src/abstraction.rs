//! The abstraction function, which maps a member's state to elements of the specification.
//!
//! Terms, indexes and node ids map to their numbers. Value 0 is an empty entry, and value n is the n-th distinct
//! command ([`Names`]). Membership entries are recorded separately ([`Journal::changes`]). A disk maps to the set of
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

/// A number as an element.
///
/// # Panics
/// No structure has so many.
pub(crate) fn small(number: u64) -> Element {
    Element::try_from(number).expect("worlds are small")
}

/// What commands and reads are called: by numbers, in the order in which they are met.
#[derive(Clone, Debug)]
pub(crate) struct Names<C> {
    commands: BTreeMap<C, Element>,
    reads: BTreeMap<ReadKey, Element>,
    tells_copies: bool,
}

/// The request, the index that is to serve it, and the term of the leader that took it on; these two are 0 where the
/// request says it all.
type ReadKey = (RequestId, Element, Element);

impl<C: raft::Command> Names<C> {
    /// For all runs of a configuration: what is one read in each of them has one name.
    pub(crate) fn of_many_runs() -> Names<C> {
        Names { commands: BTreeMap::new(), reads: BTreeMap::new(), tells_copies: false }
    }

    /// For one run, in which a copy of a request may begin once more, later: that is another read.
    pub(crate) fn of_one_run() -> Names<C> {
        Names { tells_copies: true, ..Names::of_many_runs() }
    }

    /// How many commands were met.
    pub(crate) fn commands(&self) -> usize {
        self.commands.len()
    }

    /// How many reads were met.
    pub(crate) fn reads(&self) -> usize {
        self.reads.len()
    }

    /// What an entry carries: its term, and its value. A change of members has one that no structure knows, so that the
    /// spec with one set of quorums refuses it.
    fn carried(&mut self, entry: &Entry<C>) -> (Element, Element) {
        let value = match &entry.payload {
            Payload::Noop => 0,
            Payload::Command(command) => self.commands.get(command).copied().unwrap_or_else(|| {
                let number = small(self.commands.len() as u64 + 1);
                self.commands.insert(command.clone(), number);
                number
            }),
            Payload::Configuration(_) => Element::MAX,
        };
        (small(entry.id.term.0), value)
    }

    fn read_key(&self, request: RequestId, index: Element, term: Element) -> ReadKey {
        if self.tells_copies { (request, index, term) } else { (request, 0, 0) }
    }

    fn read(&mut self, request: RequestId, index: Element, term: Element) -> Element {
        let number = self.reads.len() as u64;
        let key = self.read_key(request, index, term);
        *self.reads.entry(key).or_insert_with(|| small(number))
    }

    /// The read that a client is answered at this index. If nobody has shown it before, who leads `term` has answered at
    /// once.
    fn answered(&mut self, request: RequestId, index: Element, term: Element) -> Element {
        let [first, last] = [0, Element::MAX].map(|term| self.read_key(request, index, term));
        let mut known = self.reads.range(first..=last);
        let known = known.next_back().map(|(_, number)| *number);
        known.unwrap_or_else(|| self.read(request, index, term))
    }
}

/// The log of a node or of a disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Journal {
    /// The compaction point.
    pub base: Element,
    /// The term of the entry there.
    pub base_term: Element,
    /// Term and value of each entry after it.
    pub entries: Vec<(Element, Element)>,
    /// The entries among them that change members, and who takes part from there on.
    pub changes: Vec<(Element, Configuration)>,
}

impl Journal {
    fn new<'a, C: raft::Command + 'a>(
        purged: EntryId,
        entries: impl Iterator<Item = &'a Entry<C>>,
        names: &mut Names<C>,
    ) -> Journal {
        let Position { index: base, term: base_term } = Position::of(purged);
        let mut changes = Vec::new();
        let mut carried = |entry: &Entry<C>| {
            if let Payload::Configuration(configuration) = &entry.payload {
                changes.push((small(entry.id.index.0), Configuration::clone(configuration)));
            }
            names.carried(entry)
        };
        let entries = entries.map(&mut carried).collect();
        Journal { base, base_term, entries, changes }
    }

    /// The last index.
    #[must_use]
    pub fn last(&self) -> Element {
        self.base + small(self.entries.len() as u64)
    }

    /// The last entry.
    #[must_use]
    pub fn end(&self) -> Position {
        Position { index: self.last(), term: self.entries.last().map_or(self.base_term, |(term, _)| *term) }
    }

    /// Term and value at an index after the compaction point.
    #[must_use]
    pub fn at(&self, index: Element) -> Option<(Element, Element)> {
        self.entries.get(usize::from(index.checked_sub(self.base + 1)?)).copied()
    }
}

/// Where an entry is, and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Position {
    /// Its index.
    pub index: Element,
    /// Its term.
    pub term: Element,
}

impl Position {
    fn of(id: EntryId) -> Position {
        Position { index: small(id.index.0), term: small(id.term.0) }
    }
}

/// A message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// Who sent it.
    pub from: Element,
    /// Whom it is for.
    pub to: Element,
    /// The term of the sender.
    pub term: Element,
    /// What it says.
    pub says: Says,
}

/// What a message says, as far as the spec cares.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Says {
    /// Something about a term that may never begin.
    PreVote,
    /// A candidate, whose log ends here, asks for a vote.
    RequestVote(Position),
    /// It gets one.
    Vote,
    /// Entries of a leader.
    AppendEntries {
        /// The entry before them.
        prev: Position,
        /// Term and value of each.
        entries: Vec<(Element, Element)>,
        /// The leader's commit index.
        commit: Element,
    },
    /// The sender has, durably, what the leader has up to this index.
    AppendAccepted(Element),
    /// A leader is there, and has committed so much of what the receiver holds.
    Heartbeat(Element),
    /// The sender follows it.
    HeartbeatResponse,
    /// A part of the snapshot that ends here.
    InstallSnapshot(Position),
    /// The sender has all that is in it.
    SnapshotInstalled(Position),
    /// A read may be served at an index.
    ReadIndex {
        /// Which.
        read: Element,
        /// At which.
        index: Element,
    },
    /// Nothing but the term of the sender.
    Nothing,
}

impl Message {
    fn of<C: raft::Command>(envelope: &Envelope<C>, names: &mut Names<C>) -> Message {
        let term = small(envelope.term.0);
        let says = match &envelope.message {
            raft::Message::PreVote { .. } => Says::PreVote,
            raft::Message::RequestVote { last_log, .. } => Says::RequestVote(Position::of(*last_log)),
            raft::Message::RequestVoteResponse { granted: true } => Says::Vote,
            raft::Message::AppendEntries { prev, entries, leader_commit } => Says::AppendEntries {
                prev: Position::of(*prev),
                entries: entries.iter().map(|entry| names.carried(entry)).collect(),
                commit: small(leader_commit.0),
            },
            raft::Message::AppendAccepted { matched } => Says::AppendAccepted(small(matched.0)),
            raft::Message::Heartbeat { commit, .. } => Says::Heartbeat(small(commit.0)),
            raft::Message::HeartbeatResponse { .. } => Says::HeartbeatResponse,
            raft::Message::InstallSnapshot { snapshot, .. } => {
                Says::InstallSnapshot(Position::of(snapshot.last))
            }
            raft::Message::InstallSnapshotResponse { last, installed: true, .. } => {
                Says::SnapshotInstalled(Position::of(*last))
            }
            raft::Message::ReadIndexResponse { request, index: Some(index) } => {
                let index = small(index.0);
                Says::ReadIndex { read: names.read(known_as(envelope.to, *request), index, term), index }
            }
            _ => Says::Nothing,
        };
        Message { from: small(envelope.from.0), to: small(envelope.to.0), term, says }
    }
}

/// What a node has in memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Memory {
    /// Its term.
    pub term: Element,
    /// Whom it voted for in that term.
    pub vote: Option<Element>,
    /// Its log.
    pub log: Journal,
    /// Who takes part, as far as it knows.
    pub configuration: Configuration,
    /// Its commit index.
    pub commit: Element,
    /// It leads its term.
    pub leads: bool,
    /// The votes that it has counted, if it campaigns.
    pub votes: Option<Vec<Element>>,
    /// The term on its disk, as far as receipts tell.
    pub durable_term: Element,
    /// Its log is on disk up to here, as far as receipts tell.
    pub durable_index: Element,
    /// The reads that it is having confirmed.
    pub reads: Vec<Element>,
    /// The index that will serve them.
    pub read_index: Element,
}

impl Memory {
    pub(crate) fn of<C: raft::Command, R: raft::Rules>(
        node: &raft::Node<C, R>,
        names: &mut Names<C>,
    ) -> Memory {
        let HardState { term, voted_for } = node.hard_state();
        let log: &Log<C> = node.log();
        let (read_index, reads) = node.open_reads();
        let term = small(term.0);
        let read_index = small(read_index.0);
        Memory {
            term,
            vote: voted_for.map(|id| small(id.0)),
            log: Journal::new(log.purged(), log.entries(), names),
            configuration: node.configuration().clone(),
            commit: small(node.commit_index().0),
            leads: node.is_leader(),
            votes: match node.role() {
                Role::Candidate { votes } => Some(votes.iter().map(|id| small(id.0)).collect()),
                Role::Follower | Role::PreCandidate { .. } | Role::Leader(_) => None,
            },
            durable_term: small(node.durable_hard_state().term.0),
            durable_index: small(node.durable_index().0),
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
pub struct Kept {
    /// Its term.
    pub term: Element,
    /// Its vote.
    pub vote: Option<Element>,
    /// Its log.
    pub log: Journal,
    /// How much the state machine has that is restored from it.
    pub store: Element,
}

impl Kept {
    fn of<M: StateMachine, P: Policies>(member: &Member<M, P>, names: &mut Names<M::Command>) -> Kept {
        let disk = member.disk().synced();
        Kept {
            term: small(disk.hard_state.term.0),
            vote: disk.hard_state.voted_for.map(|id| small(id.0)),
            log: Journal::new(disk.purged, disk.entries.iter(), names),
            store: small(member.restored_index().0),
        }
    }

    /// The states in which a crash may leave the disk of a member, by the number of writes that survive.
    pub(crate) fn all<M: StateMachine, P: Policies>(
        member: &Member<M, P>,
        names: &mut Names<M::Command>,
    ) -> Vec<Kept> {
        let mut left_by = |keep| {
            let mut copy = member.clone();
            copy.crash(keep);
            Kept::of(&copy, names)
        };
        (0..=member.disk().pending()).map(&mut left_by).collect()
    }
}

/// What an input was, as far as the spec cares.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Cause {
    /// A message arrived.
    Message(Message),
    /// So many writes are durable.
    Persisted(u32),
    /// A snapshot that arrived is durable.
    Installed(Position),
    /// Anything else.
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

/// One input of a replica, and what came of it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Moment {
    /// The input.
    pub cause: Cause,
    /// The node afterwards.
    pub memory: Memory,
    /// A record was handed to the disk.
    pub writes: bool,
    /// What left.
    pub sent: Vec<Message>,
    /// Entries after the first up to the second index were handed to the state machine.
    pub applied: (Element, Element),
    /// A quorum confirmed a round of reads.
    pub confirms: bool,
    /// Reads that clients may make when this index is applied.
    pub promises: Vec<(Element, Element)>,
    /// Reads that clients may make now, and at which index.
    pub answers: Vec<(Element, Element)>,
}

impl Moment {
    /// What a replica has become by an input, and what it asks for.
    pub(crate) fn of<C: raft::Command, A: Clone + Eq + Ord, R: replica::Rules>(
        cause: Cause,
        replica: &Replica<C, A, R>,
        effects: &Effects<C, A>,
        names: &mut Names<C>,
    ) -> Moment {
        let memory = Memory::of(replica.node(), names);
        let sent = effects.messages.iter().map(|envelope| Message::of(envelope, names)).collect();
        let own = replica.node().id();
        let promises = replica.promised_reads().map(|(index, request)| {
            let index = small(index.0);
            (names.answered(known_as(own, request), index, memory.term), index)
        });
        let promises = promises.collect();
        let answers = effects.answers.iter().filter_map(|answer| match answer.outcome {
            Ok(Reply::Read { index }) => {
                let index = small(index.0);
                Some((names.answered(known_as(own, answer.request), index, memory.term), index))
            }
            _ => None,
        });
        Moment {
            cause,
            writes: effects.write.is_some(),
            sent,
            applied: (small(effects.apply.after.0), small(effects.apply.to.0)),
            confirms: effects.confirmed_round.is_some(),
            promises,
            answers: answers.collect(),
            memory,
        }
    }

    /// Whether the node has counted its own vote, as it must before it leads; `is_elected` if it led before.
    pub(crate) fn counts_own_vote(&self, was: &Memory, node: Element, is_elected: bool) -> bool {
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

/// What a member did with one event.
#[derive(Clone, Debug, Hash)]
pub struct Record {
    /// Which member.
    pub id: Element,
    /// It crashed, and so many unsynced writes survived if there were as many.
    pub crashed: Option<Element>,
    /// The node before, unless it was down.
    pub before: Option<Memory>,
    /// Input by input.
    pub moments: Vec<Moment>,
    /// The states in which a crash may leave its disk afterwards, by the number of writes that survive.
    pub disks: Vec<Kept>,
    /// What is wrong with it by other measures than the spec's.
    pub broken: Option<String>,
}

impl Record {
    /// Each input with the node before it, unless that was down.
    pub fn inputs(&self) -> impl Iterator<Item = (Option<&Memory>, &Moment)> {
        let later = self.moments.iter().map(|moment| Some(&moment.memory));
        iter::once(self.before.as_ref()).chain(later).zip(&self.moments)
    }
}
