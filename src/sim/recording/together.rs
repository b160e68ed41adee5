//! Replays the recordings of several members together, and checks the invariants after every step.
//!
//! It applies the ledger and invariants of [`cluster`](crate::sim::cluster) to the inputs of real servers. Each
//! disk's content is derived from the synced writes and from the state found at a restart.
//!
//! The ledger needs the disks of all members. While any member has no recording, each member is checked
//! alone. The content of state machines and client sessions is not checked.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use core::fmt;

use super::format::{Start, Step};
use super::order::Happening;
use super::{Effects, Input};
use crate::core::kv::Response;
use crate::core::raft::invariants::{Invariant, Verdict, check_step, ensure};
use crate::core::raft::{Bytes, Durable, Index, Node, NodeId, Raft, RequestId, Term, Write};
use crate::core::replica::{Replica, Reply, Request, Rules};
use crate::sim::cluster::invariants::{Before, Ledger, applies_only_durable, leaves_only_durable};

#[derive(Clone, Debug)]
struct Member<R> {
    /// Nothing while it is gone.
    replica: Option<Replica<Bytes, Response, R>>,
    disk: Durable<Bytes>,
    unsynced: VecDeque<Write<Bytes>>,
}

/// Several members at one moment. Clones share what does not change between them.
#[derive(Clone, Debug)]
pub struct Together<R = Raft> {
    members: BTreeMap<NodeId, Arc<Member<R>>>,
    ledger: Option<Ledger<Bytes>>,
    /// Who led, as far as any ledger has known it.
    leaders: BTreeMap<Term, NodeId>,
    /// What was committed when a client asked: it must not see less.
    floors: BTreeMap<(NodeId, RequestId), Index>,
}

impl<R> Default for Together<R> {
    fn default() -> Together<R> {
        Together { members: BTreeMap::new(), ledger: None, leaders: BTreeMap::new(), floors: BTreeMap::new() }
    }
}

/// The state of each member as a line.
impl<R: Rules> fmt::Display for Together<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (id, member)) in self.members.iter().enumerate() {
            let separator = if number > 0 { "\n" } else { "" };
            match &member.replica {
                Some(replica) => write!(f, "{separator}{}", replica.node())?,
                None => write!(f, "{separator}{id} down")?,
            }
        }
        Ok(())
    }
}

impl<R: Rules> Together<R> {
    /// The node of a member, unless it is gone or has not begun.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node<Bytes, R>> {
        self.members.get(&id)?.replica.as_ref().map(Replica::node)
    }

    /// What is known to be committed; nothing while it is not known of all who take part what they hold.
    #[must_use]
    pub fn ledger(&self) -> Option<&Ledger<Bytes>> {
        self.ledger.as_ref()
    }

    /// Who led in which term, as far as it was known of all who took part then what they hold.
    #[must_use]
    pub fn leaders(&self) -> &BTreeMap<Term, NodeId> {
        &self.leaders
    }

    /// Has something happen to a member.
    ///
    /// # Errors
    /// The first invariant that is violated then. The run means nothing afterwards.
    pub fn happen(&mut self, id: NodeId, happening: Happening) -> Verdict {
        match happening {
            Happening::Start(life) => self.start(id, &life.0, &life.1)?,
            Happening::Step(step) => self.step(id, step)?,
            Happening::Gone(life) => self.gone(id, &life.1)?,
        }
        self.watch()?;
        if let Some(ledger) = &self.ledger
            && ledger.leaders().keys().next_back() > self.leaders.keys().next_back()
        {
            self.leaders.extend(ledger.leaders());
        }
        Ok(())
    }

    fn start(&mut self, id: NodeId, start: &Start, disk: &Durable<Bytes>) -> Verdict {
        let Start { limits, snapshots, applied, .. } = start;
        let (replica, effects) = Replica::restore(id, *limits, *snapshots, disk, *applied);
        let before = Before::started(&replica);
        let restored = replica.node().hard_state();
        let unsynced = effects.write.iter().cloned().collect();
        let commit = replica.node().commit_index();
        let member = Member { replica: Some(replica), disk: disk.clone(), unsynced };
        self.members.insert(id, Arc::new(member));
        self.ledger.as_ref().map_or(Ok(()), |ledger| ledger.observe_restart(id, restored))?;
        // All may have been killed at once, and what they committed last be in the end that is missing of every recording. Who comes
        // back knows of it, and the ledger begins anew with that.
        self.ledger.take_if(|ledger| commit > ledger.last().index);
        self.judge(id, &before, &effects)
    }

    fn gone(&mut self, id: NodeId, found: &Durable<Bytes>) -> Verdict {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let promised = member.disk.hard_state;
        *member = Arc::new(Member { replica: None, disk: found.clone(), unsynced: VecDeque::new() });
        self.floors.retain(|(at, _), _| *at != id);
        let members = &self.members;
        let disks = |id: NodeId| members.get(&id).map(|member| &member.disk);
        self.ledger.as_mut().map_or(Ok(()), |ledger| ledger.observe_crash(id, promised, disks))
    }

    fn step(&mut self, id: NodeId, step: Step) -> Verdict {
        let input = step.input;
        self.note_requests(id, &input);
        let Some(member) = self.members.get_mut(&id).map(Arc::make_mut) else { return Ok(()) };
        let Member { replica: Some(replica), disk, unsynced } = member else { return Ok(()) };
        if let Input::Persisted(count) = input {
            unsynced.drain(..unsynced.len().min(count as usize)).for_each(|write| disk.apply(write));
        }
        let may_purge = matches!(input, Input::SnapshotWritten { .. } | Input::SnapshotInstalled(_));
        let before = Before::of(replica, &input);
        let effects = replica.step(input);
        unsynced.extend(effects.write.iter().cloned());
        self.judge(id, &before, &effects)?;
        self.judge_answers(id, &effects)?;
        if let Some(ledger) = self.ledger.as_mut().filter(|_| may_purge) {
            let purged = self.members.values().map(|member| member.disk.purged.index).min();
            ledger.forget(purged.unwrap_or(Index::ZERO));
        }
        Ok(())
    }

    /// Judges a step that a member has taken.
    fn judge(&mut self, id: NodeId, before: &Before, effects: &Effects) -> Verdict {
        let members = &self.members;
        let Some(Member { replica: Some(replica), disk, .. }) = members.get(&id).map(|member| &**member)
        else {
            return Ok(());
        };
        match &mut self.ledger {
            None => check_step(&before.vitals, replica.node())?,
            Some(ledger) => {
                let appended = effects.write.as_ref().map_or(&[][..], |write| &write.entries);
                let others = members.iter().filter(|(other, _)| **other != id);
                let others = others.filter_map(|(_, member)| member.replica.as_ref().map(Replica::node));
                let disks = |id: NodeId| members.get(&id).map(|member| &member.disk);
                ledger.observe_step(Some(&before.vitals), replica.node(), appended, others, disks)?;
            }
        }
        effects.messages.iter().try_for_each(|left| leaves_only_durable(replica.node(), left, disk))?;
        applies_only_durable(replica.node(), effects.apply, disk)?;
        before.judge(replica, effects)
    }

    // --- what clients see -----------------------------------------------------------------------------

    fn note_requests(&mut self, id: NodeId, input: &Input) {
        let Some(floor) = self.ledger.as_ref().map(|ledger| ledger.last().index) else { return };
        match input {
            Input::Request(Request::Propose(commands)) => {
                self.floors.extend(commands.iter().map(|(request, _)| ((id, *request), floor)));
            }
            Input::Request(Request::Read(request)) => {
                self.floors.insert((id, *request), floor);
            }
            _ => {}
        }
    }

    /// `linearizable`, as for a simulated cluster: what was committed before a request was made is visible to it.
    fn judge_answers(&mut self, id: NodeId, effects: &Effects) -> Verdict {
        for answer in &effects.answers {
            let Some(floor) = self.floors.remove(&(id, answer.request)) else { continue };
            let seen = match &answer.outcome {
                Ok(Reply::Applied { id, .. }) => id.index.prev(),
                Ok(Reply::Read { .. }) => self.node(id).map_or(Index::ZERO, Node::applied_index),
                _ => continue,
            };
            ensure(seen >= floor, Invariant::Linearizable, || {
                format!(
                    "{:?} at {id} saw index {seen}, but index {floor} was committed before it began",
                    answer.request
                )
            })?;
        }
        Ok(())
    }

    // --- who is known -----------------------------------------------------------------------------------

    /// Begins the ledger once all who take part have begun, and ends it when somebody else takes part.
    fn watch(&mut self) -> Verdict {
        let nodes = || self.members.values().filter_map(|member| member.replica.as_ref().map(Replica::node));
        let is_known = |node: &Node<Bytes, R>| {
            node.configuration().members().all(|member| self.members.contains_key(&member))
        };
        if !nodes().all(is_known) {
            self.ledger = None;
            self.floors.clear();
            return Ok(());
        }
        if self.ledger.is_some() {
            return Ok(());
        }
        let Some(furthest) = nodes().max_by_key(|node| node.commit_index()) else { return Ok(()) };
        let log = furthest.log();
        let commit = furthest.commit_index();
        let configuration = log.configuration_at(commit);
        let Some(last) = log.id_at(commit).filter(|_| !configuration.voters.is_empty()) else {
            return Ok(());
        };
        let mut ledger = Ledger::resumed(last, configuration);
        let disks = |id: NodeId| self.members.get(&id).map(|member| &member.disk);
        // What is missing at the end of a recording can be what its member wrote last: it shows that when it comes back. What is
        // truly lost comes out later, when the ledger has begun with something else in its place.
        if ledger.outlives_crashes(disks).is_err() {
            return Ok(());
        }
        for node in nodes() {
            let others = nodes().filter(|other| other.id() != node.id());
            ledger.observe_step(None, node, &[], others, disks)?;
        }
        self.ledger = Some(ledger);
        Ok(())
    }
}
