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
//! change reports [`Finding::UnknownChange`] and restarts with a larger structure, which must satisfy the axioms.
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

use crate::abstraction::{
    Body, Cause, DiskState, LogState, Message, NodeState, Position, StepRecord, Transition, element_of,
};
use crate::protocol::Protocol;
use crate::spec_step::{Explains, Explanation, FIRST_LEADER, Finding, Selector, SpecStep, relations};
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

relations! { MembershipRelations:
    term voted campaigned candidate replaced durable_term request_vote vote elected started
    last append_accepted term_log term_last in_force current committed_to
    begun taken_by read_index confirmed answered
    quorum_of;
    of writes: surviving disk_term disk_vote disk_last
}

/// Explains steps by the `membership` theory.
pub struct Members {
    protocol: Protocol,
    facts: MembershipRelations,
    initial: Configuration,
    changes: Vec<Change>,
}

impl Members {
    /// Compiles the theory for an initial configuration and `changes`, each of which must follow an earlier one.
    /// `sizes` gives the sizes of the other sorts.
    ///
    /// # Errors
    /// If the changes violate an axiom, for example that quorums of consecutive configurations intersect.
    pub fn new(sizes: &Sizes, initial: &Configuration, changes: &[Change]) -> Result<Members, String> {
        let spec = Theory::Membership.read()?;
        let mut sizes = sizes.clone();
        sizes.insert("Configuration".to_string(), 1 + changes.len());
        let all: Vec<&Configuration> =
            iter::once(initial).chain(changes.iter().map(|change| &change.members)).collect();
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
        let interpret = |name: &str, tuple: &[Element]| match name {
            "within" => is_within(tuple[0], tuple[1]),
            "follows" => before(tuple[1]) == tuple[0],
            "quorum_of" => counts(all[usize::from(tuple[0])], quorums[usize::from(tuple[1])]),
            other => panic!("no interpretation for the symbol {other}"),
        };
        let protocol = Protocol::read(&spec, &sizes, quorums.clone(), interpret)?;
        let facts = MembershipRelations::new(&protocol)?;
        Ok(Members { protocol, facts, initial: initial.clone(), changes: changes.to_vec() })
    }

    fn step(&self, node: Element, state: &Structure, check_properties: bool) -> MembershipStep<'_> {
        MembershipStep {
            theory: self,
            spec: SpecStep::new(&self.protocol, &self.facts, node, state, check_properties),
        }
    }

    fn members(&self, configuration: Element) -> &Configuration {
        match configuration {
            0 => &self.initial,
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

    fn explain(
        &self,
        state: &Structure,
        record: &StepRecord,
        check_properties: bool,
    ) -> Result<Explanation, Finding> {
        let mut step = self.step(record.id, state, check_properties);
        step.explain(record)?;
        Ok(step.spec.explanation())
    }

    fn compare(
        &self,
        state: &Structure,
        node: Element,
        memory: Option<&NodeState>,
        disks: &[DiskState],
    ) -> Result<(), Finding> {
        let step = self.step(node, state, false);
        memory.map_or(Ok(()), |memory| step.compare(memory))?;
        step.compare_disks(disks)
    }

    fn bootstrapped(&self) -> Result<Structure, Finding> {
        let mut state = self.protocol.initial().clone();
        for voter in &self.initial.voters {
            let mut spec = self.step(element_of(voter.0), &state, false).spec;
            spec.vote_for_first_leader()?;
            state = spec.explanation().state;
        }
        let mut step = self.step(FIRST_LEADER, &state, false);
        step.become_leader(1)?;
        Ok(step.spec.explanation().state)
    }
}

/// One member's step while it is being explained by the `membership` theory.
struct MembershipStep<'a> {
    theory: &'a Members,
    spec: SpecStep<'a, MembershipRelations>,
}

impl MembershipStep<'_> {
    /// Explains a crash, if any, and each input of the step. Compares memory after each input and the disk at the end.
    fn explain(&mut self, record: &StepRecord) -> Result<(), Finding> {
        if let Some(kept) = record.writes_kept {
            self.crash(kept)?;
        }
        for (was, transition) in record.inputs() {
            if let Some(was) = was {
                self.explain_input(was, transition)?;
            }
            self.compare(&transition.memory)?;
        }
        match &record.broken {
            Some(broken) => Err(Finding::Broken(broken.clone())),
            None => self.compare_disks(&record.disks),
        }
    }

    /// Takes the specification actions that account for one input, which found the node in state `was`.
    fn explain_input(&mut self, was: &NodeState, transition: &Transition) -> Result<(), Finding> {
        let now = &transition.memory;
        match &transition.cause {
            Cause::Persisted(count) => (0..*count).try_for_each(|_| self.spec.sync())?,
            Cause::Message(message) => self.receive(message, now)?,
            Cause::Installed(_) if now.log.end() != self.last() => self.install(now.log.end())?,
            Cause::Installed(_) | Cause::Other => {}
        }
        self.change_role(was, transition)?;
        // A leader that commits its own removal steps down within this input, but its commit must still be explained.
        let led_this_term = was.leads && was.term == now.term;
        if now.leads || led_this_term {
            self.lead(was, transition)?;
        }
        if transition.writes {
            self.spec.write()?;
        }
        transition.sent.iter().try_for_each(|message| self.send(message))?;
        // A sole voter confirms a read at once and may answer it after further commits, so check it from the
        // confirmation on.
        let promised = transition.promises.iter().chain(&transition.answers);
        promised.into_iter().try_for_each(|(read, index)| self.answered_at(*read, *index, now.term))
    }

    /// Crashes the node. Its disk keeps the state of write `kept`.
    fn crash(&mut self, kept: Element) -> Result<(), Finding> {
        let disk = [self.spec.node, kept];
        let term = self.spec.least(|facts| &facts.disk_term, &disk);
        let (index, of) = self.spec.least_pair(|facts| &facts.disk_last, &disk).unwrap_or((0, 0));
        self.spec.take("crash", &[self.spec.node, kept, term, index, of])?;
        self.spec.rename_writes(kept, 1);
        Ok(())
    }

    // --- incoming messages -------------------------------------------------------------------

    /// Takes the actions for a received message: adopting its term, and then the vote or append that it caused.
    fn receive(&mut self, message: &Message, now: &NodeState) -> Result<(), Finding> {
        let node = self.spec.node;
        let own = self.spec.term();
        let Message { from, term, ref body, .. } = *message;
        // A pre-vote carries a term that may never begin, so the receiver does not adopt it.
        if term > own && now.term >= term && *body != Body::PreVote {
            self.spec.take("adopt_term", &[node, own, term])?;
        }
        let own = self.spec.term();
        let last = self.last();
        match body {
            Body::RequestVote(theirs)
                if now.vote == Some(from) && !self.spec.holds(|facts| &facts.voted, &[node, from]) =>
            {
                let parameters = [node, own, from, term, theirs.index, theirs.term, last.index, last.term];
                self.spec.take("grant_vote", &parameters)
            }
            Body::AppendEntries { .. } => self.receive_append(term, now.log.end()),
            _ => Ok(()),
        }
    }

    /// Makes the node's log equal to the log of the leader of `term`, up to `end`.
    fn receive_append(&mut self, term: Element, end: Position) -> Result<(), Finding> {
        let own = self.spec.term();
        let last = self.last();
        if end == last {
            return Ok(());
        }
        let parameters = [self.spec.node, own, term, end.index, end.term, last.index, last.term];
        self.spec.take("receive_append", &parameters)
    }

    /// Explains an installed snapshot that ends at `end`, as one from the earliest term that committed that entry.
    fn install(&mut self, end: Position) -> Result<(), Finding> {
        let own = self.spec.term();
        let last = self.last();
        let spec = &self.spec;
        let has_committed = |term: &Element| {
            spec.facts().committed_to.get(spec.state(), &[*term]) >= end.index
                && self.is_in_log(*term, end.index, end.term)
        };
        let committed_in = (0..=own).find(has_committed).unwrap_or(own);
        let parameters = [spec.node, own, committed_in, end.index, end.term, last.index, last.term];
        self.spec.take("install_snapshot", &parameters)
    }

    /// Explains a campaign, a newer term, the node's vote for itself, a won election or an abandoned campaign.
    fn change_role(&mut self, was: &NodeState, transition: &Transition) -> Result<(), Finding> {
        let node = self.spec.node;
        let now = &transition.memory;
        let own = self.spec.term();
        let last = self.last();
        let is_candidate = |step: &Self| step.spec.holds(|facts| &facts.candidate, &[node]);
        let campaigns = now.votes.is_some() && !is_candidate(self);
        if now.vote == Some(node) && (now.term > own || campaigns) {
            self.spec.take("campaign", &[node, own, now.term, last.index, last.term])?;
        } else if now.term > own {
            self.spec.take("adopt_term", &[node, own, now.term])?;
        }
        let is_elected = self.spec.holds(|facts| &facts.elected, &[node, now.term]);
        if transition.counts_own_vote(was, node, is_elected) {
            let tuple = [node, now.term, node];
            self.spec.take_once("send_vote", |facts| &facts.vote, &tuple, &tuple)?;
        }
        if now.leads && !is_elected {
            return self.become_leader(now.term);
        }
        if is_candidate(self) && now.votes.is_none() { self.spec.take("step_down", &[node]) } else { Ok(()) }
    }

    // --- the leader --------------------------------------------------------------------------

    /// Explains what a leader did: acknowledging its own durable entries, committing, appending and serving reads.
    fn lead(&mut self, was: &NodeState, transition: &Transition) -> Result<(), Finding> {
        let now = &transition.memory;
        let term = now.term;
        if self.spec.holds(|facts| &facts.term_log, &[term, now.durable_index, term]) {
            self.accept_append(term, now.durable_index)?;
        }
        // Commit before appending. The commit was counted under the old configuration, and may cause the entry that
        // ends a joint phase.
        if now.commit > was.commit {
            self.advance_commit(term, now.commit)?;
        }
        self.append_own(term, &now.log)?;

        if transition.confirms {
            for read in self.spec.facts().begun.last_argument() {
                let is_own = self.spec.holds(|facts| &facts.taken_by, &[read, term]);
                if is_own && !now.reads.contains(&read) {
                    self.answer_read(read, term)?;
                }
            }
        }
        now.reads.iter().try_for_each(|read| self.begin_read(*read, now.read_index, term))
    }

    /// Takes `become_leader` with a quorum of the configuration that the node campaigned with.
    fn become_leader(&mut self, term: Element) -> Result<(), Finding> {
        let node = self.spec.node;
        let spec = &mut self.spec;
        let (last, last_term) = spec.least_pair(|facts| &facts.campaigned, &[node]).unwrap_or((0, 0));
        // A sole voter sends no vote request, but the theory needs one and allows it here.
        let asked = [node, term, last, last_term];
        spec.take_once("request_votes", |facts| &facts.request_vote, &asked, &asked)?;
        let configuration = spec.least(|facts| &facts.in_force, &[last_term, last]);
        let before = self.theory.changes.get(usize::from(configuration).wrapping_sub(1));
        let before = before.map_or(0, |change| change.follows);
        let is_own_quorum = |quorum| spec.holds(|facts| &facts.quorum_of, &[configuration, quorum]);
        let quorum = spec.best_quorum(is_own_quorum, |facts| &facts.vote, |voter| vec![voter, term, node]);
        let mut later = spec.facts().started.last_argument().skip(usize::from(term) + 1);
        let later = later.find(|later| spec.holds(|facts| &facts.started, &[*later])).unwrap_or(term);
        let replaced = spec.least(|facts| &facts.replaced, &[node]);
        let parameters = [node, term, last, last_term, before, configuration, quorum, later, replaced];
        spec.take("become_leader", &parameters)
    }

    /// The last two configurations in the log of the leader of `term`.
    fn current(&self, term: Element) -> (Element, Element) {
        self.spec.least_pair(|facts| &facts.current, &[term]).unwrap_or((0, 0))
    }

    /// Extends the term log by the leader's new entries, and then lets the leader receive them like any other node.
    fn append_own(&mut self, term: Element, log: &LogState) -> Result<(), Finding> {
        let last = self.spec.least(|facts| &facts.term_last, &[term]);
        for index in last + 1..=log.last() {
            let (before, configuration) = self.current(term);
            let parameters = [term, index - 1, index, before, configuration];
            match log.changes.iter().find(|(at, _)| *at == index) {
                None => self.spec.take("propose", &parameters)?,
                Some((_, members)) => {
                    let change = Change { follows: configuration, term, index, members: members.clone() };
                    let known = self.theory.changes.iter().position(|known| *known == change);
                    let Some(name) = known else {
                        return Err(Finding::UnknownChange { node: self.spec.node, change });
                    };
                    let name = element_of(name as u64 + 1);
                    self.spec.take("change_members", &[&parameters[..], &[name]].concat())?;
                }
            }
        }
        self.receive_append(term, log.end())
    }

    fn advance_commit(&mut self, term: Element, commit: Element) -> Result<(), Finding> {
        let (before, configuration) = self.current(term);
        let spec = &mut self.spec;
        let is_own_quorum = |quorum| spec.holds(|facts| &facts.quorum_of, &[configuration, quorum]);
        let accepted = |node| vec![node, term, commit];
        let quorum = spec.best_quorum(is_own_quorum, |facts| &facts.append_accepted, accepted);
        spec.take("advance_commit", &[term, commit, before, configuration, quorum])
    }

    /// Acknowledges that the node durably holds the log of the leader of `term` up to `index`.
    fn accept_append(&mut self, term: Element, index: Element) -> Result<(), Finding> {
        if index == 0 || self.spec.holds(|facts| &facts.append_accepted, &[self.spec.node, term, index]) {
            return Ok(());
        }
        let own = self.last();
        let theirs = self.spec.least(|facts| &facts.term_log, &[term, index]);
        self.spec.take("accept_append", &[self.spec.node, term, index, theirs, own.index, own.term])
    }

    // --- reads -------------------------------------------------------------------------------

    /// Begins `read` unless it has begun, checks its read index, and counts the leader's own confirmation.
    fn begin_read(&mut self, read: Element, index: Element, term: Element) -> Result<(), Finding> {
        let spec = &mut self.spec;
        if spec.holds(|facts| &facts.begun, &[read]) {
            return Ok(());
        }
        let committed_to = &spec.facts().committed_to;
        let mut later = spec.facts().started.last_argument().skip(usize::from(term) + 1);
        let later = later.find(|later| committed_to.get(spec.state(), &[*later]) != 0).unwrap_or(term);
        spec.take("begin_read", &[read, term, later])?;
        let promised = spec.facts().read_index.get(spec.state(), &[read]);
        spec.expect_equal("the index of a read", promised, index)?;
        spec.take("confirm_leadership", &[spec.node, term, read])
    }

    fn answer_read(&mut self, read: Element, term: Element) -> Result<(), Finding> {
        let (before, configuration) = self.current(term);
        let spec = &mut self.spec;
        let is_own_quorum = |quorum| spec.holds(|facts| &facts.quorum_of, &[configuration, quorum]);
        let quorum = spec.best_quorum(is_own_quorum, |facts| &facts.confirmed, |node| vec![node, term, read]);
        let parameters = [read, term, before, configuration, quorum];
        spec.take_once("answer_read", |facts| &facts.answered, &[read], &parameters)
    }

    /// Checks that `index`, at which the code answers `read`, is the read index that a quorum confirmed.
    fn answered_at(&mut self, read: Element, index: Element, term: Element) -> Result<(), Finding> {
        let is_answered = self.spec.holds(|facts| &facts.answered, &[read]);
        if !is_answered && self.spec.holds(|facts| &facts.elected, &[self.spec.node, term]) {
            // A read that the leader answered immediately never appeared in a round in flight.
            self.begin_read(read, index, term)?;
            self.answer_read(read, term)?;
        }
        let promised = self.spec.facts().read_index.get(self.spec.state(), &[read]);
        let promised = self.spec.holds(|facts| &facts.answered, &[read]).then_some(promised);
        self.spec.expect_equal("the index at which a read is answered", promised, Some(index))
    }

    // --- outgoing messages -------------------------------------------------------------------

    /// Takes the action that sends `message`. Appends and snapshots have none here, and are checked against the term
    /// log.
    fn send(&mut self, message: &Message) -> Result<(), Finding> {
        let Message { to, term, ref body, .. } = *message;
        let node = self.spec.node;
        let is_true = match body {
            Body::RequestVote(last) => {
                let tuple = [node, term, last.index, last.term];
                return self.spec.take_once("request_votes", |facts| &facts.request_vote, &tuple, &tuple);
            }
            Body::Vote => {
                let tuple = [node, term, to];
                return self.spec.take_once("send_vote", |facts| &facts.vote, &tuple, &tuple);
            }
            Body::AppendEntries { prev, entries, .. } => {
                let terms = iter::once(prev.term).chain(entries.iter().map(|(term, _)| *term));
                (prev.index..).zip(terms).all(|(at, of)| self.is_in_log(term, at, of))
            }
            Body::InstallSnapshot(last) => self.is_in_log(term, last.index, last.term),
            Body::AppendAccepted(index) | Body::SnapshotInstalled(Position { index, .. }) => {
                return self.accept_append(term, *index);
            }
            Body::HeartbeatResponse => return self.confirm_leadership(term),
            Body::ReadIndex { read, index } => return self.answered_at(*read, *index, term),
            Body::PreVote | Body::Heartbeat(_) | Body::Nothing => true,
        };
        if is_true {
            Ok(())
        } else {
            Err(self.spec.differs(format!("its message {body:?} in term {term} is not true")))
        }
    }

    /// A heartbeat response confirms the leader for every unanswered read that has begun in `term`.
    fn confirm_leadership(&mut self, term: Element) -> Result<(), Finding> {
        let node = self.spec.node;
        for read in self.spec.facts().begun.last_argument() {
            let waits = self.spec.holds(|facts| &facts.taken_by, &[read, term])
                && !self.spec.holds(|facts| &facts.answered, &[read]);
            if waits {
                let tuple = [node, term, read];
                self.spec.take_once("confirm_leadership", |facts| &facts.confirmed, &tuple, &tuple)?;
            }
        }
        Ok(())
    }

    // --- comparing the state with the member -------------------------------------------------

    /// The last entry of the node's log.
    fn last(&self) -> Position {
        self.position(|facts| &facts.last, &[self.spec.node])
    }

    fn position(&self, last: Selector<MembershipRelations>, of: &[Element]) -> Position {
        let (index, term) = self.spec.least_pair(last, of).unwrap_or((0, 0));
        Position { index, term }
    }

    fn is_in_log(&self, leader_of: Element, index: Element, term: Element) -> bool {
        self.spec.holds(|facts| &facts.term_log, &[leader_of, index, term])
    }

    /// Checks that `log` is a prefix of the log of the leader that appended its last entry.
    fn compare_log(&self, log: &LogState) -> Result<(), Finding> {
        let leader_of = log.end().term;
        let terms = iter::once(log.base_term).chain(log.entries.iter().map(|(term, _)| *term));
        match (log.base..).zip(terms).find(|(index, term)| !self.is_in_log(leader_of, *index, *term)) {
            None => Ok(()),
            Some((index, term)) => Err(self.spec.differs(format!(
                "it holds entry {index} of term {term}, and the leader of term {leader_of} does not"
            ))),
        }
    }

    /// Checks that the node's memory agrees with the specification state, and that some leader committed the entry at
    /// its commit index.
    fn compare(&self, memory: &NodeState) -> Result<(), Finding> {
        let node = self.spec.node;
        self.spec.expect_only(|facts| &facts.term, &[node], Some(memory.term))?;
        self.spec.expect_only(|facts| &facts.voted, &[node], memory.vote)?;
        self.spec.expect_only(|facts| &facts.durable_term, &[node], Some(memory.durable_term))?;
        let campaigns = self.spec.holds(|facts| &facts.candidate, &[node]);
        self.spec.expect_equal("the candidate flag", campaigns, memory.votes.is_some())?;
        self.spec.expect_equal("the end of the log", self.last(), memory.log.end())?;
        self.compare_log(&memory.log)?;
        let is_elected = self.spec.holds(|facts| &facts.elected, &[node, memory.term]);
        if memory.leads && !is_elected {
            return Err(self.spec.differs(format!("it leads term {} and was not elected", memory.term)));
        }

        let end = memory.log.end();
        // A new member has no configuration until it receives one from a leader.
        if memory.configuration != Configuration::default() {
            let in_force = self.spec.least(|facts| &facts.in_force, &[end.term, end.index]);
            self.spec.expect_equal(
                "the configuration",
                self.theory.members(in_force),
                &memory.configuration,
            )?;
        }

        let commit = memory.commit;
        let term = memory.log.at(commit).map_or(memory.log.base_term, |(term, _)| term);
        let committed_to = &self.spec.facts().committed_to;
        let commits = |leader_of: Element| {
            committed_to.get(self.spec.state(), &[leader_of]) >= commit
                && self.is_in_log(leader_of, commit, term)
        };
        if commit == 0 || committed_to.last_argument().any(commits) {
            return Ok(());
        }
        Err(self.spec.differs(format!("its commit index is {commit}, but no leader committed that entry")))
    }

    /// Compares the disk's possible post-crash states with those in the specification state.
    fn compare_disks(&self, disks: &[DiskState]) -> Result<(), Finding> {
        let survivors = usize::from(self.spec.survivors());
        self.spec.expect_equal("the number of possible post-crash states", survivors, disks.len())?;
        for (write, kept) in (0..).zip(disks) {
            let disk = [self.spec.node, write];
            self.spec.expect_only(|facts| &facts.disk_term, &disk, Some(kept.term))?;
            self.spec.expect_only(|facts| &facts.disk_vote, &disk, kept.vote)?;
            let end = self.position(|facts| &facts.disk_last, &disk);
            self.spec.expect_equal("the end of the log on disk", end, kept.log.end())?;
            self.compare_log(&kept.log)?;
        }
        Ok(())
    }
}
