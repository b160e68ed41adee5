//! Maps a member's step to actions of the `protocol` theory.
//!
//! The actions follow from the input, the node's states before and after, and its output; there is no search. Where
//! the code makes a choice, the specification checks that choice, even if another would have been legal.
//!
//! | in the code | actions |
//! |---|---|
//! | a disk receipt | `sync` for each write |
//! | an incoming message | `adopt_term`, then `grant_vote`, `receive_append_extend`, `receive_append_truncate` or `receive_heartbeat` |
//! | a role change | `campaign`, `send_vote` to itself, `become_leader`, `step_down` |
//! | new entries; a new commit index; compaction | `propose`; `accept_append` and `advance_commit`; `compact` |
//! | a disk record | `write` |
//! | a read round | `begin_read`, `confirm_leadership`, `answer_read` |
//! | an outgoing message | `request_votes`, `send_vote`, `send_append`, `accept_append`, `send_heartbeat`, `send_snapshot`, … |
//!
//! States are normalised. Write ids and commit tags take the lowest possible element. Write ids start at 0 with the
//! oldest write that may survive, and facts about other writes are erased because no action reads them. Repeated
//! messages are skipped, as are empty ones: agreement up to index 0, or a heartbeat without a commit index.

use crate::abstraction::{Body, Cause, Message, NodeState, Position, StepRecord, Transition, element_of};
use crate::spec_step::{Finding, SpecStep};
use crate::structure::Element;

impl SpecStep<'_> {
    /// Explains everything that a member did in response to one event.
    pub(crate) fn explain(&mut self, record: &StepRecord) -> Result<(), Finding> {
        if let Some(kept) = record.writes_kept {
            self.crash(kept, record.disks.first().map_or(0, |disk| disk.store))?;
        }
        for (was, transition) in record.inputs() {
            // A restart needs no action of its own, because `crash` has already restored the node from its disk.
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
            Cause::Persisted(count) => (0..*count).try_for_each(|_| self.sync())?,
            Cause::Message(message) => self.receive(message, was, now)?,
            Cause::Installed(last) if now.log.base > was.log.base => self.install(*last, was, now)?,
            Cause::Installed(_) | Cause::Other => {}
        }

        self.change_role(was, transition)?;
        self.append_own(now)?;
        self.advance_commit(now)?;
        self.compact(now)?;
        if transition.writes {
            self.write()?;
        }

        self.read(transition)?;
        transition.sent.iter().try_for_each(|message| self.send(message))?;
        let (after, to) = transition.applied;
        (after + 1..=to).try_for_each(|index| {
            let term = self.term_at(index);
            let tag = self.commit_tag(index);
            self.take("apply", &[self.node, index, term, tag])
        })?;
        transition.answers.iter().try_for_each(|(read, index)| self.answered_at(*read, *index))
    }

    // --- incoming messages -------------------------------------------------------------------

    /// Takes the actions for a received message: adopting its term, and then the vote, append or commit that it caused.
    fn receive(&mut self, message: &Message, was: &NodeState, now: &NodeState) -> Result<(), Finding> {
        let node = self.node;
        let own = self.term();
        let Message { from, term, ref body, .. } = *message;
        // A pre-vote carries a term that may never begin, so the receiver does not adopt it.
        if term > own && now.term >= term && *body != Body::PreVote {
            self.take("adopt_term", &[node, own, term])?;
        }
        let own = self.term();
        match body {
            Body::RequestVote(theirs)
                if now.vote == Some(from) && !self.holds(|facts| &facts.voted, &[node, from]) =>
            {
                let last = self.last();
                let last_term = self.term_at(last);
                let parameters = [node, own, from, term, theirs.index, theirs.term, last, last_term];
                self.take("grant_vote", &parameters)
            }
            Body::AppendEntries { prev, entries, commit } => {
                let end = prev.index + element_of(entries.len() as u64);
                self.receive_append(term, *prev, end, *commit, was, now)
            }
            Body::Heartbeat(commit) if now.commit > was.commit => {
                let tag = self.least(|facts| &facts.heartbeat, &[node, term, *commit]);
                self.take("receive_heartbeat", &[node, own, term, self.last(), *commit, tag])
            }
            _ => Ok(()),
        }
    }

    /// Explains a received append as an extension or a truncation of the log, or as no action if it had no effect.
    fn receive_append(
        &mut self,
        term: Element,
        prev: Position,
        end: Element,
        commit: Element,
        was: &NodeState,
        now: &NodeState,
    ) -> Result<(), Finding> {
        let node = self.node;
        let own = self.term();
        let last = self.last();
        let Position { index: prev, term: prev_term } = prev;
        let (base, base_tag) = self.base();
        let agrees =
            term >= own && (prev < base || self.holds(|facts| &facts.entry, &[node, prev, prev_term]));
        let is_known = self.holds(|facts| &facts.matched, &[node, term, end]);
        let is_unchanged = was.log == now.log && was.commit == now.commit;
        // The node refused the append, or learned nothing from it.
        if is_unchanged && (is_known || !agrees) {
            return Ok(());
        }

        let tag = self.least(|facts| &facts.leader_commit, &[term, commit]);
        let theirs = |step: &Self, index| step.least(|facts| &facts.term_log, &[term, index]);
        let mut compared = prev.max(base) + 1..=end.min(last);
        let conflict = compared.find(|index| self.term_at(*index) != theirs(self, *index));
        // Choose the action by what the code did, so that a guard fails if the code was wrong.
        let cut = match conflict {
            Some(at) if now.log.at(at).map(|(term, _)| term) != Some(self.term_at(at)) => Some(at),
            None if now.log.last() < last => Some(end.min(last)),
            _ => None,
        };
        match cut {
            Some(at) => {
                let mine = self.term_at(at);
                let theirs = theirs(self, at);
                let parameters =
                    [node, own, term, prev, prev_term, end, commit, tag, at, mine, theirs, base, base_tag];
                self.take("receive_append_truncate", &parameters)
            }
            None => {
                let parameters = [node, own, term, prev, prev_term, end, last, commit, tag, base, base_tag];
                self.take("receive_append_extend", &parameters)
            }
        }
    }

    /// Explains an installed snapshot that ends at `last`, which either keeps the log or replaces it.
    fn install(&mut self, last: Position, was: &NodeState, now: &NodeState) -> Result<(), Finding> {
        let node = self.node;
        let own = self.term();
        let Position { index, term } = last;
        let sent_in = |sent_in: &Element| {
            let facts = &self.facts().install_snapshot;
            facts.least(self.state(), &[*sent_in, index, term]).is_some()
        };
        let sent_in = (0..=own).find(sent_in).unwrap_or(own);
        let tag = self.least(|facts| &facts.install_snapshot, &[sent_in, index, term]);
        // Choose the action by what the code did, so that a guard fails if the code was wrong.
        let holds = self.holds(|facts| &facts.entry, &[node, index, term]);
        let replaces = now.log.last() == index && (was.log.last() > index || !holds);
        let action = if replaces { "install_replacing_log" } else { "install_keeping_log" };
        self.take(action, &[node, own, sent_in, index, term, tag])
    }

    // --- local state changes -----------------------------------------------------------------

    /// Explains a campaign, a newer term, the node's vote for itself, a won election or a step down.
    fn change_role(&mut self, was: &NodeState, transition: &Transition) -> Result<(), Finding> {
        let node = self.node;
        let now = &transition.memory;
        let own = self.term();
        let campaigns = now.votes.is_some() && self.campaign().is_none();
        if now.vote == Some(node) && (now.term > own || campaigns) {
            let last = self.last();
            self.take("campaign", &[node, own, now.term, last, self.term_at(last)])?;
        } else if now.term > own {
            self.take("adopt_term", &[node, own, now.term])?;
        }

        let leads = self.holds(|facts| &facts.leads, &[node, now.term]);
        if transition.counts_own_vote(was, node, leads)
            && !self.holds(|facts| &facts.vote, &[node, now.term, node])
        {
            self.take("send_vote", &[node, now.term, node])?;
        }
        if now.leads && !leads {
            let [last, last_term, replaced] = self.campaign().unwrap_or([self.last(), 0, 0]);
            let quorum = self.best_quorum(|_| true, |facts| &facts.vote, |voter| vec![voter, now.term, node]);
            return self.take("become_leader", &[node, now.term, last, last_term, replaced, quorum]);
        }
        let is_over = self.campaign().is_some() && now.votes.is_none();
        let stopped_leading = leads && !now.leads;
        if is_over || stopped_leading { self.take("step_down", &[node]) } else { Ok(()) }
    }

    fn append_own(&mut self, now: &NodeState) -> Result<(), Finding> {
        if !now.leads {
            return Ok(());
        }
        (self.last() + 1..=now.log.last()).try_for_each(|index| {
            let value = now.log.at(index).map_or(0, |(_, value)| value);
            self.take("propose", &[self.node, now.term, self.last(), index, value])
        })
    }

    /// The leader acknowledges its own durable entries, and commits what a quorum has acknowledged.
    fn advance_commit(&mut self, now: &NodeState) -> Result<(), Finding> {
        if !now.leads {
            return Ok(());
        }
        self.accept_append(now.durable_index)?;
        let node = self.node;
        let term = now.term;
        let commit = now.commit;
        if commit <= self.commit() {
            return Ok(());
        }
        let accepted = |node| vec![node, term, commit];
        let quorum = self.best_quorum(|_| true, |facts| &facts.append_accepted, accepted);
        let lacks: Vec<Element> = self
            .members(quorum)
            .filter(|member| !self.holds(|facts| &facts.append_accepted, &accepted(*member)))
            .collect();
        if lacks == [node] {
            // The leader counted itself beyond its durable index. The guards decide whether it may.
            self.accept_append(commit)?;
        }
        self.take("advance_commit", &[node, term, commit, quorum])
    }

    /// Acknowledges that the node durably holds the current leader's log up to `index`.
    fn accept_append(&mut self, index: Element) -> Result<(), Finding> {
        let node = self.node;
        let term = self.term();
        // All logs agree at index 0, so that needs no acknowledgement.
        if index == 0 || self.holds(|facts| &facts.append_accepted, &[node, term, index]) {
            return Ok(());
        }
        self.take("accept_append", &[node, term, index])
    }

    fn compact(&mut self, now: &NodeState) -> Result<(), Finding> {
        let (base, tag) = self.base();
        if now.log.base <= base {
            return Ok(());
        }
        self.take("compact", &[self.node, base, tag, now.log.base, self.commit_tag(now.log.base)])
    }

    // --- reads -------------------------------------------------------------------------------

    /// On a leader, answers the reads of a confirmed round and begins those of the round in flight.
    fn read(&mut self, transition: &Transition) -> Result<(), Finding> {
        let now = &transition.memory;
        if !now.leads {
            return Ok(());
        }
        // The confirmed round consists of the reads that have begun and are not in the round now in flight.
        if transition.confirms {
            for read in self.facts().begun.last_argument() {
                let has_begun = self.facts().read_index.least(self.state(), &[read, now.term]).is_some();
                if has_begun && !now.reads.contains(&read) {
                    self.answer_read(read)?;
                }
            }
        }
        now.reads.iter().try_for_each(|read| self.begin_read(*read, now.read_index))
    }

    fn begin_read(&mut self, read: Element, index: Element) -> Result<(), Finding> {
        if self.holds(|facts| &facts.begun, &[read]) {
            return Ok(());
        }
        let node = self.node;
        let term = self.term();
        self.take("begin_read", &[read, node, term, index, self.term_at(index)])?;
        self.take("confirm_leadership", &[node, term, read, index])
    }

    fn answer_read(&mut self, read: Element) -> Result<(), Finding> {
        let term = self.term();
        let index = self.least(|facts| &facts.read_index, &[read, term]);
        let quorum = self.best_quorum(|_| true, |facts| &facts.confirmed, |member| vec![member, term, read]);
        self.take_once("answer_read", |facts| &facts.answered, &[read], &[read, term, index, quorum])
    }

    /// Checks that `index`, at which the code answers `read`, is the read index that a quorum confirmed.
    fn answered_at(&mut self, read: Element, index: Element) -> Result<(), Finding> {
        if !self.holds(|facts| &facts.answered, &[read]) {
            // A read that the leader answered immediately never appeared in a round in flight.
            self.begin_read(read, index)?;
            self.answer_read(read)?;
        }
        let facts = self.facts();
        let mut terms = facts.term.last_argument();
        if terms.any(|term| facts.read_index.holds(self.state(), &[read, term, index])) {
            return Ok(());
        }
        Err(self.differs(format!("read {read} is answered at index {index}, which was not confirmed")))
    }

    // --- outgoing messages -------------------------------------------------------------------

    /// Takes the action that sends `message`, or checks the message against the specification state.
    fn send(&mut self, message: &Message) -> Result<(), Finding> {
        let Message { to, term, ref body, .. } = *message;
        let node = self.node;
        match body {
            Body::RequestVote(last) => {
                let tuple = [node, term, last.index, last.term];
                self.take_once("request_votes", |facts| &facts.request_vote, &tuple, &tuple)
            }
            Body::Vote => {
                let tuple = [node, term, to];
                self.take_once("send_vote", |facts| &facts.vote, &tuple, &tuple)
            }
            Body::AppendEntries { prev, entries, commit } => {
                for (index, sent) in (prev.index + 1..).zip(entries) {
                    let carried = self.facts().payload.get(self.state(), &[node, index]);
                    if (self.term_at(index), carried) != *sent {
                        return Err(self.differs(format!(
                            "the entry {index} that it sends differs from the one in its log"
                        )));
                    }
                }
                let end = prev.index + element_of(entries.len() as u64);
                let known = self.facts().leader_commit.least(self.state(), &[term, *commit]);
                let tuple = [term, prev.index, prev.term, end];
                if known.is_some() && self.holds(|facts| &facts.append_entries, &tuple) {
                    return Ok(());
                }
                let tag = self.commit_tag(*commit);
                let parameters = [node, term, prev.index, prev.term, end, self.last(), *commit, tag];
                self.take("send_append", &parameters)
            }
            Body::AppendAccepted(matched) => self.accept_append(*matched),
            Body::Heartbeat(commit) if *commit > 0 => {
                if self.facts().heartbeat.least(self.state(), &[to, term, *commit]).is_some() {
                    return Ok(());
                }
                self.take("send_heartbeat", &[node, term, to, *commit, self.commit_tag(*commit)])
            }
            Body::HeartbeatResponse => self.confirm_leadership(term),
            Body::InstallSnapshot(Position { index, term: at }) => {
                if self.facts().install_snapshot.least(self.state(), &[term, *index, *at]).is_some() {
                    return Ok(());
                }
                self.take("send_snapshot", &[node, term, *index, *at, self.commit_tag(*index)])
            }
            Body::SnapshotInstalled(last) => self.accept_snapshot(*last),
            Body::ReadIndex { read, index } => self.answered_at(*read, *index),
            Body::PreVote | Body::Heartbeat(_) | Body::Nothing => Ok(()),
        }
    }

    /// A heartbeat response confirms the leader for every unanswered read that has begun in `term`.
    fn confirm_leadership(&mut self, term: Element) -> Result<(), Finding> {
        for read in self.facts().begun.last_argument() {
            let Some(index) = self.facts().read_index.least(self.state(), &[read, term]) else { continue };
            let is_said = self.holds(|facts| &facts.confirmed, &[self.node, term, read]);
            if !is_said && !self.holds(|facts| &facts.answered, &[read]) {
                self.take("confirm_leadership", &[self.node, term, read, index])?;
            }
        }
        Ok(())
    }

    /// A node acknowledges a snapshot to the current leader, even if an earlier leader sent it.
    fn accept_snapshot(&mut self, last: Position) -> Result<(), Finding> {
        let node = self.node;
        let own = self.term();
        let Position { index, term } = last;
        if !self.holds(|facts| &facts.matched, &[node, own, index]) {
            let facts = &self.facts().install_snapshot;
            let is_sent = |sent_in: &Element| facts.least(self.state(), &[*sent_in, index, term]).is_some();
            let sent_in = (0..=own).find(is_sent).unwrap_or(own);
            let tag = self.least(|facts| &facts.install_snapshot, &[sent_in, index, term]);
            let known = self.commit_tag(index);
            self.take("find_snapshot_covered", &[node, own, sent_in, index, term, tag, known])?;
        }
        self.accept_append(index)
    }
}
