//! Random transactions, and the other writes of level 1. At that level the shipped [`Lowering`] runs a transaction.

use alloc::vec::Vec;
use alloc::{format, vec};
use core::ops::RangeInclusive;

use super::{Answer, Group, Home};
use crate::core::apply::Flushable;
use crate::core::host::{Rules, Ticket};
use crate::core::kv::{
    self, ClientId, Compare, Delete, KeyRange, LeaseId, Put, Range, Relation, Revision, SessionTag, Target,
    View,
};
use crate::core::machine::lowering::{ATTEMPTS_MAX, Lowering, Next};
use crate::core::machine::{
    Command, Halt, Level, Op, Outcome, ReferenceEngine, Refusal, Response, Txn, evaluate_txn,
};
use crate::core::raft::{Bytes, Index, NodeId};
use crate::core::random::Random;
use crate::core::state_machine::{self, StateMachine};
use crate::sim::servers::accounts::root;
use crate::sim::servers::call::lease_of;
use crate::sim::servers::engine::IN_MEMORY;
use crate::sim::servers::run::plan::{Feature, tiny};
use crate::sim::servers::{Call, Engine, Property, Situation};

/// A transaction at level 1 that waits for a read or a proposal.
#[derive(Clone)]
pub(super) struct Transaction<E> {
    home: Home,
    txn: Txn,
    lowering: Lowering,
    ticket: Ticket,
    view: Option<Engine<E>>,
    /// The reference store when the open proposal was made.
    before: ReferenceEngine,
    /// Whether the open proposal is the client's transaction as it is. The result of that one is not checked.
    is_unchanged: bool,
}

/// Draws transactions whose writes ascend by key, as the reference of the events needs it.
struct Generator<'a> {
    random: &'a mut Random,
    value: Bytes,
    lease: LeaseId,
    revision: Revision,
}

fn key(number: u64) -> Bytes {
    format!("{number}").as_str().into()
}

impl Generator<'_> {
    fn keys(&mut self, first: u64, last: u64) -> KeyRange {
        if self.random.chance(500) {
            KeyRange::One(key(first))
        } else {
            KeyRange::Between(key(first), key(last + 1))
        }
    }

    /// Samples a comparison whose operand is near the current state, so that it may hold or fail.
    fn compare(&mut self) -> Compare {
        let first = self.random.below(7);
        let revision = self.revision.0.cast_signed() - self.random.below(4) as i64;
        let targets = [
            Target::Version(self.random.below(3) as i64),
            Target::ModRevision(revision),
            Target::CreateRevision(revision / 2),
            Target::Value(self.value.clone()),
            Target::Lease(self.lease),
        ];
        let relation =
            *self.random.pick(&[Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual]);
        Compare { keys: self.keys(first, first + 1), relation, target: self.random.pick(&targets).clone() }
    }

    /// An operation that writes no key outside `first..=last`.
    fn op(&mut self, first: u64, last: u64, may_nest: bool) -> Op {
        let prev_kv = self.random.chance(300);
        match self.random.below(8) {
            0 | 1 if may_nest => Op::Txn(self.txn(first..=last, false)),
            0..3 => {
                let range = Range { limit: self.random.below(3), ..Range::new(self.keys(0, 7)) };
                let back = *self.random.pick(&[0, 0, 1, 4]);
                Op::Range(
                    range,
                    self.random.chance(400).then(|| Revision(self.revision.0.saturating_sub(back).max(1))),
                )
            }
            3 => Op::Delete(Delete { keys: self.keys(first, last), prev_kv }),
            4 => Op::Put(Put { ignore_value: true, ignore_lease: prev_kv, ..Put::new(key(first), "") }),
            kind => {
                let lease = if kind == 5 { self.lease } else { LeaseId::NONE };
                Op::Put(Put { lease, prev_kv, ..Put::new(key(first), self.value.clone()) })
            }
        }
    }

    fn txn(&mut self, keys: RangeInclusive<u64>, may_nest: bool) -> Txn {
        let compares = (0..self.random.below(3)).map(|_| self.compare()).collect();
        let width = if may_nest { 4 } else { 2 };
        let [then, otherwise] = [(); 2].map(|()| {
            let parts: Vec<u64> = keys.clone().step_by(width).filter(|_| self.random.chance(700)).collect();
            parts.into_iter().map(|first| self.op(first, first + width as u64 - 1, may_nest)).collect()
        });
        Txn { compares, then, otherwise }
    }
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// Sends a transaction or a write of level 1 to a member.
    pub(super) fn begin_transaction(&mut self, at: NodeId) {
        let Some(home) = self.home(at).filter(|_| !self.has(Feature::Shards)) else { return };
        let position = self.cluster.reference().position();
        let value = key(self.next_ticket + 1);
        let lease = lease_of(self.leases.first().copied().unwrap_or(1));
        let mut generator = Generator { random: &mut self.random, value, lease, revision: position.revision };
        let txn = generator.txn(0..=7, true);
        let keys = generator.keys(2, 4);

        // The writes of level 1 stay valid at every level. A session's id is the index of the entry that opened it, so
        // a recent index may name one.
        if self.random.chance(200) {
            let client = ClientId(position.applied.index.0.saturating_sub(self.random.below(6)).max(1));
            let ops =
                vec![kv::Op::OpenSession, kv::Op::CloseSession { client }, kv::Op::Del(Delete::new(keys))];
            let op = self.random.pick(&ops).clone();
            let session = (matches!(op, kv::Op::Del(_)) && self.random.chance(500))
                .then_some(SessionTag { client, sequence: 1 });
            let caller = self.any_caller(500);
            self.send(at, &Command::Store(kv::Command { session, op }), &caller);
        } else if self.cluster.level_at(at) >= Some(Level::HISTORY) {
            let caller = self.any_caller(500);
            self.send(at, &Command::Txn(txn), &caller);
        } else if self.transaction.is_none() {
            let (lowering, next) =
                Lowering::start(txn.clone(), tiny(&mut self.random, ATTEMPTS_MAX, &[1, 2]));
            let before = ReferenceEngine::default();
            self.follow(
                Transaction { home, txn, lowering, ticket: 0, view: None, before, is_unchanged: false },
                next,
            );
        }
    }

    /// Makes the read or the proposal that the lowering asks for next.
    fn follow(&mut self, mut state: Transaction<E>, next: Next) {
        state.is_unchanged = matches!(next, Next::ProposeUnchanged(_));
        state.ticket = match next {
            Next::Read => self.read(state.home.id),
            Next::Propose(command) | Next::ProposeUnchanged(command) => {
                state.before.clone_from(self.cluster.reference());
                self.submit(state.home.id, &command, &root())
            }
            Next::FillIn(_) | Next::Done(_) => unreachable!("only a response ends a transaction"),
        };
        self.transaction = Some(state);
    }

    /// Returns whether a transaction is still under way.
    pub(super) fn step_transaction(&mut self) -> bool {
        let Some(mut state) = self.transaction.take().filter(|state| self.view_at(state.home).is_some())
        else {
            return false;
        };
        match self.take_answer(state.ticket) {
            None => self.transaction = Some(state),
            Some(Answer::View(view)) => {
                let next = state.lowering.take_view(&view, || self.random.next_u64());
                state.view = Some(view);
                if let Ok(next) = next {
                    // A write that overtakes the transaction may change which branch it takes.
                    if self.is_fault_phase && self.random.chance(500) {
                        self.call(state.home.id, Call::Write);
                    }
                    self.follow(state, next);
                }
            }
            Some(answer @ Answer::Applied(id, _)) if !state.is_unchanged => {
                let response = answer.into_response().expect("a command has a response");
                self.take_lowered_response(state, id.index, response);
            }
            // The request has failed, or the transaction was not lowered. Neither leaves anything to check.
            Some(_) => {}
        }
        self.transaction.is_some()
    }

    /// Gives the lowering the response to entry `index`. The transaction then ends and is checked, or begins again.
    fn take_lowered_response(&mut self, state: Transaction<E>, index: Index, response: Response) {
        let has_run = matches!(response.outcome, Outcome::Store(kv::Outcome::Txn(_)));
        let result = match state.lowering.take_response(response) {
            Ok(Next::FillIn(response)) => {
                let view = state.view.as_ref().expect("it has read");
                Ok(state.lowering.fill_in(view, response).expect(IN_MEMORY))
            }
            Ok(Next::Done(response)) => Ok(response),
            Ok(next) => {
                // A second attempt after one that has run would apply the transaction twice.
                self.require(Property::ApiProtocol, !has_run, || {
                    "a transaction is repeated after it has run".into()
                });
                self.count(Situation::TxnRepeated);
                return self.follow(state, next);
            }
            Err(refusal) => Err(refusal),
        };
        self.check_lowered(state, index, has_run, result);
    }

    /// Compares the result of entry `index` with that of the client's own transaction in the state before that entry.
    fn check_lowered(
        &mut self,
        state: Transaction<E>,
        index: Index,
        has_run: bool,
        result: Result<Response, Refusal>,
    ) {
        // Other entries may have been committed between the proposal and its own entry.
        let mut before = StateMachine::<_, M>::open(state.before);
        while before.applied().index.next() < index {
            let entry = self
                .cluster
                .committed(before.applied().index.next())
                .expect("the history ends only with a round");
            before.apply(entry).expect("simulated commands are valid");
        }
        let expected = evaluate_txn(before.engine(), &state.txn);
        let viewed = state.view.map(|view| view.position().revision);
        let is_right = match (&result, &expected) {
            // The checker has verified this refusal at its entry.
            (Ok(Response { outcome: Outcome::OverQuota(_), .. }), _) => true,
            (Ok(response), Ok(outcome)) => response.outcome == Outcome::Txn(outcome.clone()),
            // The view answers a read at its revision, which a store without history has left by now.
            (Ok(_), Err(Halt::Refused(Refusal::Compacted))) => {
                viewed < Some(before.engine().position().revision)
            }
            (Ok(_), Err(_)) => false,
            // A revision or a lease that the view lacked may exist by now.
            (Err(_), expected) => {
                let is_view_stale = viewed != Some(before.engine().position().revision);
                let may_be_refused = expected.is_err() || is_view_stale || self.has_history();
                !has_run && may_be_refused
            }
        };
        self.require(Property::ApiProtocol, is_right, || {
            format!("entry {index} gives {:?} the result {result:?}, not {expected:?}", state.txn)
        });
        self.count(Situation::TxnLowered);
    }
}
