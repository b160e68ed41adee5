//! Maps a member's step to actions of the `membership` theory (`proofs/smt/membership`).
//!
//! | in the code | actions |
//! |---|---|
//! | a disk receipt; a disk record | `sync` for each write; `write` |
//! | an incoming message | `adopt_term`, then `grant_vote` or `receive_append` |
//! | a received snapshot | `install_snapshot` |
//! | a role change | `campaign`, `send_vote` to itself, `become_leader`, `step_down` |
//! | a leader's new entries | `propose` or `change_members`; `receive_append` of its own log |
//! | a leader's new commit index | its own `accept_append`, `advance_commit` |
//! | a read round | `begin_read`, `confirm_leadership`, `answer_read` |
//! | an outgoing message | `request_votes`, `send_vote`, `accept_append`, `confirm_leadership`; other messages must be true |
//!
//! Afterwards the term, the vote and the last entry must match the theory, in memory and after any crash. Every log
//! must be a prefix of a leader's log, a leader must have committed each commit index, and each member must use the
//! theory's current configuration.
//!
//! Each [`Change`] is an element with an immutable history, so it must exist from the start. A run that meets a new
//! change reports [`Finding::Unnamed`] and restarts with a larger structure, which must satisfy the axioms.
//!
//! Not checked: how followers learn the commit index, compaction, and reads at a sole voter. Such a leader confirms
//! reads at once but reveals them only when they are applied.

use std::fmt;
use std::iter;

use dkv::raft::Configuration;
use dkv::raft::quorum::is_quorum;
use dkv::raft::rules::Raft;
use dkv_proofs::Theory;
use dkv_proofs::finite::Sizes;

use crate::abstraction::{Cause, Journal, Kept, Memory, Message, Moment, Position, Record, Says, small};
use crate::course::{Course, Explains, Explanation, Finding, LEADER, Named, relations};
use crate::protocol::Protocol;
use crate::structure::{Element, Structure, sets_of};

/// A membership entry. Through `follows`, it also identifies all earlier ones in its log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    /// The preceding configuration: 0 for the initial one, and n for the n-th known change.
    pub follows: Element,
    /// The term of the leader that appended it.
    pub term: Element,
    /// The index of the entry.
    pub index: Element,
    /// The configuration that it puts in force.
    pub members: Configuration,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the membership change in entry {} of term {}", self.index, self.term)
    }
}

relations! { Facts:
    term voted campaigned candidate replaced durable_term request_vote vote elected started
    last append_accepted term_log term_last in_force current committed_to
    begun taken_by read_index confirmed answered
    quorum_of;
    of writes: surviving disk_term disk_vote disk_last
}

/// Explains steps by the `membership` theory.
pub struct Members {
    protocol: Protocol,
    facts: Facts,
    founders: Configuration,
    changes: Vec<Change>,
}

impl Members {
    /// Compiles the theory for an initial configuration and `changes`, each of which must follow an earlier one.
    /// `sizes` gives the sizes of the other sorts.
    ///
    /// # Errors
    /// If the changes violate an axiom, for example that quorums of consecutive configurations intersect.
    pub fn new(sizes: &Sizes, founders: &Configuration, changes: &[Change]) -> Result<Members, String> {
        let spec = Theory::Membership.read()?;
        let mut sizes = sizes.clone();
        sizes.insert("Configuration".to_string(), 1 + changes.len());
        let all: Vec<&Configuration> =
            iter::once(founders).chain(changes.iter().map(|change| &change.members)).collect();
        let counts =
            |configuration: &Configuration, set: u8| is_quorum::<Raft>(configuration, |id| has(set, id.0));
        let is_smallest = |configuration: &Configuration, set: u8| {
            let without = |node: u64| counts(configuration, set & !(1 << node));
            counts(configuration, set) && (0..8).all(|node| !has(set, node) || !without(node))
        };
        let sets = sets_of(sizes.get("Node").copied().unwrap_or(0));
        let quorums: Vec<u8> =
            sets.filter(|set| all.iter().any(|configuration| is_smallest(configuration, *set))).collect();
        let before = |change: Element| match change {
            0 => 0,
            change => changes[usize::from(change) - 1].follows,
        };
        let is_within = |old: Element, new: Element| {
            let mut history = iter::successors(Some(new), |at| (*at > 0).then(|| before(*at)));
            history.any(|at| at == old)
        };
        let is_so = |name: &str, tuple: &[Element]| match name {
            "within" => is_within(tuple[0], tuple[1]),
            "follows" => before(tuple[1]) == tuple[0],
            "quorum_of" => counts(all[usize::from(tuple[0])], quorums[usize::from(tuple[1])]),
            other => panic!("no interpretation for the symbol {other}"),
        };
        let protocol = Protocol::read(&spec, &sizes, quorums.clone(), is_so)?;
        let facts = Facts::new(&protocol)?;
        Ok(Members { protocol, facts, founders: founders.clone(), changes: changes.to_vec() })
    }

    fn deed(&self, node: Element, state: &Structure, is_judged: bool) -> Deed<'_> {
        Deed { theory: self, course: Course::new(&self.protocol, &self.facts, node, state, is_judged) }
    }

    fn members(&self, configuration: Element) -> &Configuration {
        match configuration {
            0 => &self.founders,
            change => &self.changes[usize::from(change) - 1].members,
        }
    }
}

fn has(set: u8, node: u64) -> bool {
    node < 8 && set >> node & 1 == 1
}

impl Explains for Members {
    fn protocol(&self) -> &Protocol {
        &self.protocol
    }

    fn explain(&self, state: &Structure, record: &Record, is_judged: bool) -> Result<Explanation, Finding> {
        let mut deed = self.deed(record.id, state, is_judged);
        deed.explain(record)?;
        Ok(deed.course.explanation())
    }

    fn agree(
        &self,
        state: &Structure,
        node: Element,
        memory: Option<&Memory>,
        disks: &[Kept],
    ) -> Result<(), Finding> {
        let deed = self.deed(node, state, false);
        memory.map_or(Ok(()), |memory| deed.agree(memory))?;
        deed.agree_on_disks(disks)
    }

    fn founded(&self) -> Result<Structure, Finding> {
        let mut state = self.protocol.initial().clone();
        for founder in &self.founders.voters {
            let mut course = self.deed(small(founder.0), &state, false).course;
            course.vote_for_founder()?;
            state = course.explanation().state;
        }
        let mut deed = self.deed(LEADER, &state, false);
        deed.become_leader(1)?;
        Ok(deed.course.explanation().state)
    }
}

/// One member's step while it is being explained by the `membership` theory.
struct Deed<'a> {
    theory: &'a Members,
    course: Course<'a, Facts>,
}

impl Deed<'_> {
    fn explain(&mut self, record: &Record) -> Result<(), Finding> {
        if let Some(kept) = record.crashed {
            self.crash(kept)?;
        }
        for (was, moment) in record.inputs() {
            if let Some(was) = was {
                self.explain_input(was, moment)?;
            }
            self.agree(&moment.memory)?;
        }
        match &record.broken {
            Some(broken) => Err(Finding::Broken(broken.clone())),
            None => self.agree_on_disks(&record.disks),
        }
    }

    fn explain_input(&mut self, was: &Memory, moment: &Moment) -> Result<(), Finding> {
        let now = &moment.memory;
        match &moment.cause {
            Cause::Persisted(count) => (0..*count).try_for_each(|_| self.course.sync())?,
            Cause::Message(message) => self.receive(message, now)?,
            Cause::Installed(_) if now.log.end() != self.last() => self.install(now.log.end())?,
            Cause::Installed(_) | Cause::Other => {}
        }
        self.change_role(was, moment)?;
        // A leader that commits its own removal steps down within this input, but its commit must still be explained.
        if now.leads || (was.leads && was.term == now.term) {
            self.lead(was, moment)?;
        }
        if moment.writes {
            self.course.write()?;
        }
        moment.sent.iter().try_for_each(|message| self.send(message))?;
        // A sole voter confirms a read at once and may answer it after further commits, so check it from the
        // confirmation on.
        let promised = moment.promises.iter().chain(&moment.answers);
        promised.into_iter().try_for_each(|(read, index)| self.answered_at(*read, *index, now.term))
    }

    /// Crashes the node. Its disk keeps the state of write `kept`.
    fn crash(&mut self, kept: Element) -> Result<(), Finding> {
        let disk = [self.course.node, kept];
        let term = self.course.least(|facts| &facts.disk_term, &disk);
        let (index, of) = self.course.least_pair(|facts| &facts.disk_last, &disk).unwrap_or((0, 0));
        self.course.take("crash", &[self.course.node, kept, term, index, of])?;
        self.course.rename_writes(kept, 1);
        Ok(())
    }

    // --- incoming messages -------------------------------------------------------------------

    fn receive(&mut self, message: &Message, now: &Memory) -> Result<(), Finding> {
        let node = self.course.node;
        let own = self.course.term();
        let Message { from, term, ref says, .. } = *message;
        // A pre-vote carries a term that may never begin, so the receiver does not adopt it.
        if term > own && now.term >= term && *says != Says::PreVote {
            self.course.take("adopt_term", &[node, own, term])?;
        }
        let own = self.course.term();
        let last = self.last();
        match says {
            Says::RequestVote(theirs)
                if now.vote == Some(from) && !self.course.holds(|facts| &facts.voted, &[node, from]) =>
            {
                let parameters = [node, own, from, term, theirs.index, theirs.term, last.index, last.term];
                self.course.take("grant_vote", &parameters)
            }
            Says::AppendEntries { .. } => self.receive_append(term, now.log.end()),
            _ => Ok(()),
        }
    }

    /// Makes the node's log equal to the log of the leader of `term`, up to `end`.
    fn receive_append(&mut self, term: Element, end: Position) -> Result<(), Finding> {
        let own = self.course.term();
        let last = self.last();
        if end == last {
            return Ok(());
        }
        let parameters = [self.course.node, own, term, end.index, end.term, last.index, last.term];
        self.course.take("receive_append", &parameters)
    }

    fn install(&mut self, end: Position) -> Result<(), Finding> {
        let own = self.course.term();
        let last = self.last();
        let course = &self.course;
        let has_committed = |term: &Element| {
            course.facts().committed_to.get(course.state(), &[*term]) >= end.index
                && self.is_in_log(*term, end.index, end.term)
        };
        let committed_in = (0..=own).find(has_committed).unwrap_or(own);
        let parameters = [course.node, own, committed_in, end.index, end.term, last.index, last.term];
        self.course.take("install_snapshot", &parameters)
    }

    fn change_role(&mut self, was: &Memory, moment: &Moment) -> Result<(), Finding> {
        let node = self.course.node;
        let now = &moment.memory;
        let own = self.course.term();
        let last = self.last();
        let is_candidate = |deed: &Self| deed.course.holds(|facts| &facts.candidate, &[node]);
        if now.vote == Some(node) && (now.term > own || (now.votes.is_some() && !is_candidate(self))) {
            self.course.take("campaign", &[node, own, now.term, last.index, last.term])?;
        } else if now.term > own {
            self.course.take("adopt_term", &[node, own, now.term])?;
        }
        let is_elected = self.course.holds(|facts| &facts.elected, &[node, now.term]);
        if moment.counts_own_vote(was, node, is_elected) {
            let said = [node, now.term, node];
            self.course.say("send_vote", |facts| &facts.vote, &said, &said)?;
        }
        if now.leads && !is_elected {
            return self.become_leader(now.term);
        }
        if is_candidate(self) && now.votes.is_none() {
            self.course.take("step_down", &[node])
        } else {
            Ok(())
        }
    }

    // --- the leader --------------------------------------------------------------------------

    fn lead(&mut self, was: &Memory, moment: &Moment) -> Result<(), Finding> {
        let now = &moment.memory;
        let term = moment.memory.term;
        if self.course.holds(|facts| &facts.term_log, &[term, now.durable_index, term]) {
            self.accept_append(term, now.durable_index)?;
        }
        // Commit before appending. The commit was counted under the old configuration, and may cause the entry that
        // ends a joint phase.
        if now.commit > was.commit {
            self.advance_commit(term, now.commit)?;
        }
        self.append_own(term, &now.log)?;
        for read in self.course.facts().begun.last_argument().filter(|_| moment.confirms) {
            let is_own = self.course.holds(|facts| &facts.taken_by, &[read, term]);
            if is_own && !now.reads.contains(&read) {
                self.answer_read(read, term)?;
            }
        }
        now.reads.iter().try_for_each(|read| self.begin_read(*read, now.read_index, term))
    }

    fn become_leader(&mut self, term: Element) -> Result<(), Finding> {
        let node = self.course.node;
        let course = &mut self.course;
        let (last, last_term) = course.least_pair(|facts| &facts.campaigned, &[node]).unwrap_or((0, 0));
        // A sole voter sends no vote request, but the theory needs one and allows it here.
        let asked = [node, term, last, last_term];
        course.say("request_votes", |facts| &facts.request_vote, &asked, &asked)?;
        let configuration = course.least(|facts| &facts.in_force, &[last_term, last]);
        let before = self.theory.changes.get(usize::from(configuration).wrapping_sub(1));
        let before = before.map_or(0, |change| change.follows);
        let is_its = |quorum| course.holds(|facts| &facts.quorum_of, &[configuration, quorum]);
        let quorum = course.best_quorum(is_its, |facts| &facts.vote, |voter| vec![voter, term, node]);
        let mut later = course.facts().started.last_argument().skip(usize::from(term) + 1);
        let later = later.find(|later| course.holds(|facts| &facts.started, &[*later])).unwrap_or(term);
        let replaced = course.least(|facts| &facts.replaced, &[node]);
        let parameters = [node, term, last, last_term, before, configuration, quorum, later, replaced];
        course.take("become_leader", &parameters)
    }

    /// The last two configurations in the log of the leader of `term`.
    fn current(&self, term: Element) -> (Element, Element) {
        self.course.least_pair(|facts| &facts.current, &[term]).unwrap_or((0, 0))
    }

    fn append_own(&mut self, term: Element, log: &Journal) -> Result<(), Finding> {
        let last = self.course.least(|facts| &facts.term_last, &[term]);
        for index in last + 1..=log.last() {
            let (before, configuration) = self.current(term);
            let parameters = [term, index - 1, index, before, configuration];
            match log.changes.iter().find(|(at, _)| *at == index) {
                None => self.course.take("propose", &parameters)?,
                Some((_, members)) => {
                    let change = Change { follows: configuration, term, index, members: members.clone() };
                    let known = self.theory.changes.iter().position(|known| *known == change);
                    let Some(name) = known else {
                        return Err(Finding::Unnamed { node: self.course.node, change });
                    };
                    let name = small(name as u64 + 1);
                    self.course.take("change_members", &[&parameters[..], &[name]].concat())?;
                }
            }
        }
        self.receive_append(term, log.end())
    }

    fn advance_commit(&mut self, term: Element, commit: Element) -> Result<(), Finding> {
        let (before, configuration) = self.current(term);
        let course = &mut self.course;
        let is_its = |quorum| course.holds(|facts| &facts.quorum_of, &[configuration, quorum]);
        let accepted = |node| vec![node, term, commit];
        let quorum = course.best_quorum(is_its, |facts| &facts.append_accepted, accepted);
        course.take("advance_commit", &[term, commit, before, configuration, quorum])
    }

    /// Acknowledges that the node durably holds the log of the leader of `term` up to `index`.
    fn accept_append(&mut self, term: Element, index: Element) -> Result<(), Finding> {
        if index == 0 || self.course.holds(|facts| &facts.append_accepted, &[self.course.node, term, index]) {
            return Ok(());
        }
        let own = self.last();
        let theirs = self.course.least(|facts| &facts.term_log, &[term, index]);
        self.course.take("accept_append", &[self.course.node, term, index, theirs, own.index, own.term])
    }

    // --- reads -------------------------------------------------------------------------------

    fn begin_read(&mut self, read: Element, index: Element, term: Element) -> Result<(), Finding> {
        let course = &mut self.course;
        if course.holds(|facts| &facts.begun, &[read]) {
            return Ok(());
        }
        let committed_to = &course.facts().committed_to;
        let mut later = course.facts().started.last_argument().skip(usize::from(term) + 1);
        let later = later.find(|later| committed_to.get(course.state(), &[*later]) != 0).unwrap_or(term);
        course.take("begin_read", &[read, term, later])?;
        let promised = course.facts().read_index.get(course.state(), &[read]);
        course.is_equal("the index of a read", promised, index)?;
        course.take("confirm_leadership", &[course.node, term, read])
    }

    fn answer_read(&mut self, read: Element, term: Element) -> Result<(), Finding> {
        let (before, configuration) = self.current(term);
        let course = &mut self.course;
        let is_its = |quorum| course.holds(|facts| &facts.quorum_of, &[configuration, quorum]);
        let quorum = course.best_quorum(is_its, |facts| &facts.confirmed, |node| vec![node, term, read]);
        let parameters = [read, term, before, configuration, quorum];
        course.say("answer_read", |facts| &facts.answered, &[read], &parameters)
    }

    /// Checks that `index`, at which the code answers `read`, is the read index that a quorum confirmed.
    fn answered_at(&mut self, read: Element, index: Element, term: Element) -> Result<(), Finding> {
        let is_answered = self.course.holds(|facts| &facts.answered, &[read]);
        if !is_answered && self.course.holds(|facts| &facts.elected, &[self.course.node, term]) {
            // A read that the leader answered immediately never appeared in a round in flight.
            self.begin_read(read, index, term)?;
            self.answer_read(read, term)?;
        }
        let promised = self.course.facts().read_index.get(self.course.state(), &[read]);
        let promised = self.course.holds(|facts| &facts.answered, &[read]).then_some(promised);
        self.course.is_equal("the index at which a read is answered", promised, Some(index))
    }

    // --- outgoing messages -------------------------------------------------------------------

    fn send(&mut self, message: &Message) -> Result<(), Finding> {
        let Message { to, term, ref says, .. } = *message;
        let node = self.course.node;
        let is_true = match says {
            Says::RequestVote(last) => {
                let said = [node, term, last.index, last.term];
                return self.course.say("request_votes", |facts| &facts.request_vote, &said, &said);
            }
            Says::Vote => {
                let said = [node, term, to];
                return self.course.say("send_vote", |facts| &facts.vote, &said, &said);
            }
            Says::AppendEntries { prev, entries, .. } => {
                let terms = iter::once(prev.term).chain(entries.iter().map(|(term, _)| *term));
                (prev.index..).zip(terms).all(|(at, of)| self.is_in_log(term, at, of))
            }
            Says::InstallSnapshot(last) => self.is_in_log(term, last.index, last.term),
            Says::AppendAccepted(index) | Says::SnapshotInstalled(Position { index, .. }) => {
                return self.accept_append(term, *index);
            }
            Says::HeartbeatResponse => return self.confirm_leadership(term),
            Says::ReadIndex { read, index } => return self.answered_at(*read, *index, term),
            Says::PreVote | Says::Heartbeat(_) | Says::Nothing => true,
        };
        if is_true {
            Ok(())
        } else {
            Err(self.course.differs(format!("its message {says:?} in term {term} is not true")))
        }
    }

    /// A heartbeat response confirms the leader for every unanswered read that has begun in `term`.
    fn confirm_leadership(&mut self, term: Element) -> Result<(), Finding> {
        let node = self.course.node;
        for read in self.course.facts().begun.last_argument() {
            let waits = self.course.holds(|facts| &facts.taken_by, &[read, term])
                && !self.course.holds(|facts| &facts.answered, &[read]);
            if waits {
                let said = [node, term, read];
                self.course.say("confirm_leadership", |facts| &facts.confirmed, &said, &said)?;
            }
        }
        Ok(())
    }

    // --- comparing the state with the member -------------------------------------------------

    /// The last entry of the node's log.
    fn last(&self) -> Position {
        self.position(|facts| &facts.last, &[self.course.node])
    }

    fn position(&self, last: Named<Facts>, of: &[Element]) -> Position {
        let (index, term) = self.course.least_pair(last, of).unwrap_or((0, 0));
        Position { index, term }
    }

    fn is_in_log(&self, leader_of: Element, index: Element, term: Element) -> bool {
        self.course.holds(|facts| &facts.term_log, &[leader_of, index, term])
    }

    /// Checks that `log` is a prefix of the log of the leader that appended its last entry.
    fn agree_on_log(&self, log: &Journal) -> Result<(), Finding> {
        let leader_of = log.end().term;
        let terms = iter::once(log.base_term).chain(log.entries.iter().map(|(term, _)| *term));
        match (log.base..).zip(terms).find(|(index, term)| !self.is_in_log(leader_of, *index, *term)) {
            None => Ok(()),
            Some((index, term)) => Err(self.course.differs(format!(
                "it holds entry {index} of term {term}, and the leader of term {leader_of} does not"
            ))),
        }
    }

    fn agree(&self, memory: &Memory) -> Result<(), Finding> {
        let node = self.course.node;
        self.course.is_only(|facts| &facts.term, &[node], Some(memory.term))?;
        self.course.is_only(|facts| &facts.voted, &[node], memory.vote)?;
        self.course.is_only(|facts| &facts.durable_term, &[node], Some(memory.durable_term))?;
        let campaigns = self.course.holds(|facts| &facts.candidate, &[node]);
        self.course.is_equal("the candidate flag", campaigns, memory.votes.is_some())?;
        self.course.is_equal("the end of the log", self.last(), memory.log.end())?;
        self.agree_on_log(&memory.log)?;
        let is_elected = self.course.holds(|facts| &facts.elected, &[node, memory.term]);
        if memory.leads && !is_elected {
            return Err(self.course.differs(format!("it leads term {} and was not elected", memory.term)));
        }
        let end = memory.log.end();
        // A new member has no configuration until it receives one from a leader.
        if memory.configuration != Configuration::default() {
            let in_force = self.course.least(|facts| &facts.in_force, &[end.term, end.index]);
            self.course.is_equal(
                "the configuration",
                self.theory.members(in_force),
                &memory.configuration,
            )?;
        }
        let commit = memory.commit;
        let term = memory.log.at(commit).map_or(memory.log.base_term, |(term, _)| term);
        let committed_to = &self.course.facts().committed_to;
        let commits = |leader_of: Element| {
            committed_to.get(self.course.state(), &[leader_of]) >= commit
                && self.is_in_log(leader_of, commit, term)
        };
        if commit == 0 || committed_to.last_argument().any(commits) {
            return Ok(());
        }
        Err(self.course.differs(format!("its commit index is {commit}, but no leader committed that entry")))
    }

    /// Compares the disk's possible post-crash states with those in the specification state.
    fn agree_on_disks(&self, disks: &[Kept]) -> Result<(), Finding> {
        let survivors = usize::from(self.course.survivors());
        self.course.is_equal("the number of possible post-crash states", survivors, disks.len())?;
        for (write, kept) in (0..).zip(disks) {
            let disk = [self.course.node, write];
            self.course.is_only(|facts| &facts.disk_term, &disk, Some(kept.term))?;
            self.course.is_only(|facts| &facts.disk_vote, &disk, kept.vote)?;
            let end = self.position(|facts| &facts.disk_last, &disk);
            self.course.is_equal("the end of the log on disk", end, kept.log.end())?;
            self.agree_on_log(&kept.log)?;
        }
        Ok(())
    }
}
