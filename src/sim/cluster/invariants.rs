//! The invariants that need the history of a whole cluster. They are checked after every step.
//!
//! The [`Ledger`] is ghost state: it records every committed entry and every leader, and never influences a
//! run. A step changes one member, so only that member is compared with the ledger and the other members. The
//! checks cost O(1) per appended or committed entry.

mod step;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Debug;

use crate::core::raft::invariants::{
    Call, Invariant, Verdict, Violation, Vitals, check_step, ensure, leader_stability, log_matching_at,
    term_monotonic, vote_stability,
};
use crate::core::raft::progress::{Flow, Progress};
use crate::core::raft::ready::Stage;
use crate::core::raft::{
    Command, Committed, Configuration, Durable, Entry, EntryId, Envelope, HardState, Index, Leadership,
    Message, MessageKind, Node, NodeId, Payload, RequestId, Role, Rules, SnapshotMeta, Term, Timer, TimerSet,
};
use crate::core::replica::{
    self, Answer, Effects, Failure, Forward, Input, Packet, Replica, Request, SnapshotPolicy,
};

pub use self::step::Before;

/// The history of a cluster: every committed entry and the leader of every term.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ledger<C> {
    /// Every committed entry after `forgotten`, in order.
    committed: VecDeque<Entry<C>>,
    /// Entries up to here were committed and are compacted on every member.
    forgotten: EntryId,
    /// The last entry that was first committed in each term.
    committed_in: BTreeMap<Term, Index>,
    /// The last configuration that was committed.
    configuration: Arc<Configuration>,
    /// The configuration under which the last entry was committed.
    governing: Arc<Configuration>,
    leaders: BTreeMap<Term, NodeId>,
    /// The durable term and vote of every member that ever was, its last word before a crash.
    sworn: BTreeMap<NodeId, HardState>,
}

impl<C: Command> Ledger<C> {
    /// Creates the ledger of a new cluster whose initial configuration is `founding`.
    #[must_use]
    pub fn new(founding: &Configuration) -> Ledger<C> {
        let founding = Arc::new(founding.clone());
        Ledger {
            committed: VecDeque::new(),
            forgotten: EntryId::ZERO,
            committed_in: BTreeMap::new(),
            configuration: founding.clone(),
            governing: founding,
            leaders: BTreeMap::new(),
            sworn: BTreeMap::new(),
        }
    }

    /// Creates the ledger of a running cluster. The entries up to `last` count as committed and forgotten.
    #[must_use]
    pub fn resumed(last: EntryId, configuration: &Configuration) -> Ledger<C> {
        Ledger { forgotten: last, ..Ledger::new(configuration) }
    }

    /// Returns the id of the last committed entry.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.committed.back().map_or(self.forgotten, |entry| entry.id)
    }

    /// Returns the committed entry at `index`, unless it was [forgotten](Ledger::forget).
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry<C>> {
        let offset = index.0.checked_sub(self.forgotten.index.0 + 1)?;
        self.committed.get(usize::try_from(offset).ok()?)
    }

    /// Returns the number of committed entries that the ledger still holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.committed.len()
    }

    /// Returns whether the ledger holds no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.committed.is_empty()
    }

    /// Returns the committed entries that the ledger still holds, in order.
    pub fn entries(&self) -> impl Iterator<Item = &Entry<C>> {
        self.committed.iter()
    }

    /// Returns the leader of each term that had one.
    #[must_use]
    pub fn leaders(&self) -> &BTreeMap<Term, NodeId> {
        &self.leaders
    }

    /// Drops the entries up to `purged_everywhere`, which every member has compacted. This bounds the memory
    /// of a long run.
    pub fn forget(&mut self, purged_everywhere: Index) {
        while self.committed.front().is_some_and(|entry| entry.id.index <= purged_everywhere) {
            if let Some(entry) = self.committed.pop_front() {
                self.forgotten = entry.id;
            }
        }
    }

    /// Checks and records one step of one member.
    ///
    /// `appended` are the entries that the step wrote, and `others` are the other running nodes. `disks`
    /// returns a member's synced state.
    ///
    /// # Errors
    /// The first violation.
    pub fn observe_step<'a, R>(
        &mut self,
        before: Option<&Vitals>,
        after: &Node<C, R>,
        appended: impl IntoIterator<Item = &'a Entry<C>>,
        others: impl Iterator<Item = &'a Node<C, R>> + Clone,
        disks: impl Fn(NodeId) -> Option<&'a Durable<C>>,
    ) -> Verdict
    where
        C: 'a,
        R: Rules + 'a,
    {
        if let Some(before) = before {
            check_step(before, after)?;
        }
        let vitals = Vitals::of(after);
        if let Some(term) = vitals.leads
            && before.is_none_or(|before| before.leads != vitals.leads)
        {
            self.observe_leader(term, after)?;
        }
        for entry in appended {
            others.clone().try_for_each(|other| log_matching_at(after, other, entry.id.index))?;
        }
        if let Some(before) = before
            && vitals.leads.is_some()
            && vitals.leads == before.leads
            && vitals.commit > before.commit
        {
            // By counting, a leader commits entries of its own term, and earlier ones only with them
            // (§5.4.2): otherwise a later leader may lack them. A snapshot that it had received before it was elected
            // is of committed entries.
            let own = after.log().term_at(vitals.commit) == vitals.leads;
            let is_installed = vitals.commit == after.log().snapshot().last.index;
            ensure(own || is_installed, Invariant::LeaderCompleteness, || {
                format!("{} committed index {}, whose entry is from another term", after.id(), vitals.commit)
            })?;
        }
        let before_commit = before.map_or(after.log().snapshot().last.index, |before| before.commit);
        if vitals.commit > before_commit {
            let last_before = before.map_or(after.log().last().index, |before| before.last.index);
            self.observe_commit(before_commit, last_before, after, disks)?;
        }
        Ok(())
    }

    /// `election_safety` and `leader_completeness` of a leader that has just begun.
    fn observe_leader<R: Rules>(&mut self, term: Term, leader: &Node<C, R>) -> Verdict {
        let known = *self.leaders.entry(term).or_insert(leader.id());
        ensure(known == leader.id(), Invariant::ElectionSafety, || {
            format!("{known} and {} both led term {term}", leader.id())
        })?;
        // What was committed in this term or a later one is none of its business: it may have been elected by
        // votes that came late.
        let before = self.committed_in.range(..term).next_back().map_or(Index::ZERO, |(_, last)| *last);
        for entry in self.committed.iter().take_while(|entry| entry.id.index <= before) {
            let held = leader.log().entry(entry.id.index);
            let complete = entry.id.index <= leader.log().purged().index || held == Some(entry);
            ensure(complete, Invariant::LeaderCompleteness, || {
                format!("{} leads term {term} but lacks committed entry {}", leader.id(), entry.id)
            })?;
        }
        Ok(())
    }

    /// `state_machine_safety` against everything ever committed, and `committed_on_quorum` where
    /// something is committed for the first time. The log ended at `last_before` before the step.
    fn observe_commit<'a, R: Rules>(
        &mut self,
        before: Index,
        last_before: Index,
        node: &Node<C, R>,
        disks: impl Fn(NodeId) -> Option<&'a Durable<C>>,
    ) -> Verdict
    where
        C: 'a,
    {
        let id = node.id();
        let held_from = before.max(node.log().purged().index);
        if held_from > before {
            // A snapshot was installed: it ends at a committed entry.
            let base = node.log().purged();
            let known =
                if base == self.forgotten { Some(base) } else { self.entry(base.index).map(|e| e.id) };
            let is_forgotten = base.index < self.forgotten.index;
            ensure(is_forgotten || known == Some(base), Invariant::StateMachineSafety, || {
                format!("{id} installed a snapshot up to {base}, which was never committed")
            })?;
        }
        // The configuration under which the leader counted: the one before this step, which may have left a joint
        // phase. It is looked for in what is appended, since how a node counts follows from what it takes it for.
        let is_new = node.commit_index() > self.last().index;
        let counted_at = last_before.max(node.log().snapshot().last.index);
        let governing = is_new.then(|| {
            let appended = node.log().entries().rev().take_while(|entry| entry.id.index > self.last().index);
            let counted = appended.filter(|entry| entry.id.index <= counted_at).find_map(configuration_of);
            counted.unwrap_or(&self.configuration).clone()
        });
        for entry in node.log().range(held_from, node.commit_index()) {
            if entry.id.index <= self.last().index {
                let same =
                    entry.id.index <= self.forgotten.index || self.entry(entry.id.index) == Some(entry);
                ensure(same, Invariant::StateMachineSafety, || {
                    format!("{id} committed {}, but another entry is committed at that index", entry.id)
                })?;
            } else {
                ensure(entry.id.index == self.last().index.next(), Invariant::StateMachineSafety, || {
                    format!("{id} committed {} before the preceding entries", entry.id)
                })?;
                if let Some(configuration) = configuration_of(entry) {
                    self.configuration = configuration.clone();
                }
                self.committed.push_back(entry.clone());
            }
        }
        if let Some(governing) = governing {
            self.committed_in.insert(node.term(), self.last().index);
            let (since, next) = node.log().configuration();
            self.governing = if governing.is_joint() && since > counted_at && *next == governing.after_joint()
            {
                // Whoever has committed a joint phase leaves it at once, and counts what follows by the new voters alone (§6).
                let joint = self.committed.iter().rfind(|entry| configuration_of(entry) == Some(&governing));
                let joint = joint.map_or(self.forgotten, |entry| entry.id);
                check_quorum_holds(Invariant::CommittedOnQuorum, joint, &governing, &disks)?;
                Arc::new(next.clone())
            } else {
                governing
            };
            check_quorum_holds(Invariant::CommittedOnQuorum, self.last(), &self.governing, &disks)?;
        }
        Ok(())
    }

    /// Records a crash with the member's durable term and vote, `promised`. Checks `term_monotonic` and
    /// `committed_never_lost`.
    ///
    /// # Errors
    /// The first violation.
    pub fn observe_crash<'a>(
        &mut self,
        id: NodeId,
        promised: HardState,
        disks: impl Fn(NodeId) -> Option<&'a Durable<C>>,
    ) -> Verdict
    where
        C: 'a,
    {
        let sworn = self.sworn.entry(id).or_default();
        term_monotonic(id, *sworn, promised)?;
        *sworn = promised;
        self.outlives_crashes(disks)
    }

    /// Checks `committed_never_lost`: a crash of any members would now lose no committed entry.
    ///
    /// # Errors
    /// The last committed entry is not durable on a quorum.
    pub fn outlives_crashes<'a>(&self, disks: impl Fn(NodeId) -> Option<&'a Durable<C>>) -> Verdict
    where
        C: 'a,
    {
        check_quorum_holds(Invariant::CommittedNeverLost, self.last(), &self.governing, &disks)
    }

    /// Checks the term and vote with which a member restarts against those recorded at its crash.
    ///
    /// # Errors
    /// The term decreased, or the vote changed within a term.
    pub fn observe_restart(&self, id: NodeId, restored: HardState) -> Verdict {
        let sworn = self.sworn.get(&id).copied().unwrap_or_default();
        term_monotonic(id, sworn, restored)?;
        vote_stability(id, sworn, restored)
    }
}

/// An entry, and so every one before it, is on a quorum of disks.
fn check_quorum_holds<'a, C: Command + 'a>(
    invariant: Invariant,
    last: EntryId,
    configuration: &Configuration,
    disks: &impl Fn(NodeId) -> Option<&'a Durable<C>>,
) -> Verdict {
    let holds = |disk: &Durable<C>| {
        disk.purged.index >= last.index || disk.entry(last.index).is_some_and(|entry| entry.id == last)
    };
    let on_quorum = is_quorum(configuration, |id| disks(id).is_some_and(holds));
    ensure(on_quorum || last == EntryId::ZERO, invariant, || {
        format!("committed entry {last} is not durable on a quorum of {configuration}")
    })
}

/// Whether those of whom `has` holds are a majority of the voters, and of the outgoing ones. Counted here, and not by what the
/// nodes count with: that would be wrong both times.
fn is_quorum(configuration: &Configuration, has: impl Fn(NodeId) -> bool) -> bool {
    let is_majority =
        |voters: &BTreeSet<NodeId>| 2 * voters.iter().filter(|id| has(**id)).count() > voters.len();
    is_majority(&configuration.voters) && configuration.outgoing.as_ref().is_none_or(is_majority)
}

fn configuration_of<C>(entry: &Entry<C>) -> Option<&Arc<Configuration>> {
    match &entry.payload {
        Payload::Configuration(configuration) => Some(configuration),
        Payload::Noop | Payload::Command(_) => None,
    }
}

/// Checks that a message reveals only state that is durable on its sender, as Figure 2 of the Raft paper
/// requires.
///
/// This covers its term (`term_monotonic`), the vote that it grants or requests (`vote_stability`), and the
/// entries that it acknowledges (`committed_on_quorum`).
///
/// # Errors
/// The first violation.
pub fn leaves_only_durable<C: Command, R: Rules>(
    node: &Node<C, R>,
    envelope: &Envelope<C>,
    disk: &Durable<C>,
) -> Verdict {
    let Envelope { from, to, term, message } = envelope;
    let sworn = disk.hard_state;
    ensure(*term <= sworn.term, Invariant::TermMonotonic, || {
        format!("{from} sent a message in term {term}, but its durable term is {}", sworn.term)
    })?;
    let voted_for = match message {
        Message::RequestVote { .. } => Some(*from),
        Message::RequestVoteResponse { granted: true } => Some(*to),
        _ => None,
    };
    if let Some(candidate) = voted_for {
        let is_sworn = *term < sworn.term || sworn.voted_for == voted_for;
        ensure(is_sworn, Invariant::VoteStability, || {
            format!("{from} sent its vote for {candidate} in term {term} before the vote was durable")
        })?;
    }
    let vouched = match message {
        Message::AppendAccepted { matched } => *matched,
        Message::InstallSnapshotResponse { last, installed: true, .. } => last.index,
        _ => Index::ZERO,
    };
    ensure(vouched <= disk.last().index, Invariant::CommittedOnQuorum, || {
        format!("{from} acknowledged index {vouched}, but its durable log ends at {}", disk.last())
    })?;
    // A later leader may have replaced what was vouched for while the message waited.
    ensure(*term < node.term() || is_written(node, vouched, disk), Invariant::CommittedOnQuorum, || {
        format!("{from} acknowledged index {vouched}, but its disk has another entry at that index")
    })
}

/// Whether a node's disk has the entry that its log has at an index, if that has one. A disk that is long enough may still hold what
/// was replaced.
fn is_written<C: Command, R: Rules>(node: &Node<C, R>, index: Index, disk: &Durable<C>) -> bool {
    node.log().id_at(index).is_none_or(|entry| disk.covers(entry))
}

/// Checks that a node applies only durable entries, in a durable term. This preserves `state_machine_safety`
/// across a restart.
///
/// # Errors
/// An applied entry or the current term is not on `disk`.
pub fn applies_only_durable<C: Command, R: Rules>(
    node: &Node<C, R>,
    apply: Committed,
    disk: &Durable<C>,
) -> Verdict {
    if apply.is_empty() {
        return Ok(());
    }
    let id = node.id();
    let term = node.term();
    ensure(apply.to <= disk.last().index, Invariant::StateMachineSafety, || {
        format!("{id} applied index {}, but its durable log ends at {}", apply.to, disk.last())
    })?;
    ensure(is_written(node, apply.to, disk), Invariant::StateMachineSafety, || {
        format!("{id} applied index {}, but its disk has another entry at that index", apply.to)
    })?;
    ensure(term <= disk.hard_state.term, Invariant::StateMachineSafety, || {
        format!("{id} applied entries in term {term}, but its durable term is {}", disk.hard_state.term)
    })
}

/// Checks that all members have applied up to `committed` and have the same state. Use it on a quiescent
/// cluster without faults.
///
/// `members` gives each member's id, applied index and serialised state.
///
/// # Errors
/// A member is behind, or two states differ.
pub fn healed_replicas_converge(
    members: &[(NodeId, Index, Vec<u8>)],
    committed: Index,
) -> Result<(), Violation> {
    let Some((first, _, expected)) = members.first() else { return Ok(()) };
    for (id, applied, state) in members {
        ensure(*applied >= committed, Invariant::HealedReplicasConverge, || {
            format!("{id} applied only {applied} of {committed} committed entries")
        })?;
        ensure(state == expected, Invariant::HealedReplicasConverge, || {
            format!("the states of {first} and {id} differ at index {applied}")
        })?;
    }
    Ok(())
}

/// Checks that a retried request takes effect only once (Raft dissertation, §6.3).
///
/// `effects` pairs the request of each response with the place where it took effect, such as an entry id or a
/// revision.
///
/// # Errors
/// A request took effect in two places.
pub fn exactly_once<T, E>(effects: impl IntoIterator<Item = (T, E)>) -> Verdict
where
    T: Ord + Copy + Debug,
    E: PartialEq + Copy + Debug,
{
    let mut taken = BTreeMap::new();
    for (request, effect) in effects {
        let first = *taken.entry(request).or_insert(effect);
        ensure(first == effect, Invariant::ExactlyOnce, || {
            format!("{request:?} took effect at {first:?} and again at {effect:?}")
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::raft::Limits;

    #[test]
    fn a_disk_that_still_has_what_was_replaced_is_not_enough() {
        let leader = NodeId(0);
        let follower = NodeId(1);
        let disk_with = |term| Durable::<u8> {
            hard_state: HardState { term: Term(3), voted_for: None },
            entries: [Entry { id: EntryId::new(Term(term), Index(1)), payload: Payload::Noop }].into(),
            ..Durable::genesis(leader, Configuration::of_voters([leader, follower]))
        };
        let replaced = disk_with(1);
        let written = disk_with(2);
        let (node, _) = Node::<u8>::restore(follower, Limits::default(), &written, Index::ZERO);
        let broken = |verdict: Verdict| verdict.err().map(|violation| violation.invariant);

        let apply = Committed { after: Index::ZERO, to: Index(1) };
        assert_eq!(broken(applies_only_durable(&node, apply, &written)), None);
        assert_eq!(
            broken(applies_only_durable(&node, apply, &replaced)),
            Some(Invariant::StateMachineSafety)
        );

        let vouches = |term, disk| {
            let message = Message::AppendAccepted { matched: Index(1) };
            let envelope = Envelope { from: follower, to: leader, term: Term(term), message };
            broken(leaves_only_durable(&node, &envelope, disk))
        };
        assert_eq!(vouches(3, &written), None);
        assert_eq!(vouches(3, &replaced), Some(Invariant::CommittedOnQuorum));
        assert_eq!(vouches(1, &replaced), None, "it was true when it was said");
    }

    #[test]
    fn a_request_that_takes_effect_twice_is_told() {
        let at = |index| EntryId::new(Term(1), Index(index));
        assert_eq!(exactly_once([(7, at(1)), (8, at(2)), (7, at(1))]), Ok(()));
        let verdict =
            exactly_once([(7, at(1)), (8, at(2)), (7, at(3))]).map_err(|violation| violation.invariant);
        assert_eq!(verdict, Err(Invariant::ExactlyOnce));
    }
}
