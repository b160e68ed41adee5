//! Commands, history, leases, sweeps and snapshots, on the reference engine and on each of the server's.

use std::collections::BTreeMap;

use dkv::codec::DecodeError;
use dkv::kv::{self, Delete, KeyRange, LeaseId, Put, Revision, SimpleOp, TXN_OPS_MAX, TxnOp, View};
use dkv::machine::{
    Command, LeaseChange, Level, Machine, Op, Outcome, Refusal, Shipped, Snapshot, Tables, Txn, Usage,
    check_txn, evaluate_txn, write_snapshot,
};
use dkv::node::{EngineKind, SharedEngine};
use dkv::raft::{Entry, EntryId, Payload};
use proptest::collection::vec;
use proptest::prelude::*;

use super::audit::audit;
use super::inputs::aim;
use super::reference::{IN_MEMORY, Reference};
use super::{on_every_engine, put, server, snapshot_of};
use crate::kit::cases::config;
use crate::kit::engines::{Stored, TERM, apply, content, raise};
use crate::kit::random_commands::{command, keys, level_1_txn};

#[derive(Clone, Debug)]
enum Step {
    Apply(Command),
    /// A no-op entry of Raft.
    Noop,
    /// The server sweeps at most this many changes, up to the latest compaction minus this many revisions.
    Sweep(usize, u64),
    /// The server loads a snapshot, which arrives in pieces of this size.
    Restore(usize),
    /// The server loses what it has not flushed, and replays its log.
    Reopen,
    /// A reader takes a view, and reads it before the next reopen.
    Pin,
    Report,
    Audit(KeyRange),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        40 => command().prop_map(Step::Apply),
        1 => Just(Step::Noop),
        5 => (1..6usize, prop_oneof![3 => Just(0), 1 => 1..4u64]).prop_map(|(budget, age)| Step::Sweep(budget, age)),
        1 => (1..200usize).prop_map(Step::Restore),
        1 => Just(Step::Reopen),
        1 => Just(Step::Pin),
        2 => Just(Step::Report),
        3 => keys().prop_map(Step::Audit),
    ]
}

/// The reference, a member that never sweeps or restores, and a server that does.
struct Run {
    reference: Reference,
    plain: Machine,
    /// Views of the server, each with a snapshot of the same state.
    pinned: Vec<(SharedEngine, Vec<u8>)>,
    server: Stored,
    /// The time to live of each lease, according to the server's reports.
    reported: BTreeMap<LeaseId, u64>,
}

impl Run {
    fn new(server: Stored) -> Run {
        Run {
            reference: Reference::new(),
            plain: Machine::default(),
            pinned: Vec::new(),
            server,
            reported: BTreeMap::new(),
        }
    }

    fn apply(&mut self, command: &Command) {
        let read_only = match command {
            Command::Txn(txn) if self.reference.level > Level::FIRST => {
                Some(evaluate_txn(self.server.machine.engine(), txn))
            }
            _ => None,
        };
        let id = EntryId::new(TERM, self.plain.applied().index.next());
        // A retry within a session gets the response of its first attempt, with the revision of that time.
        let of_store = match command {
            Command::Store(command) => {
                Some(self.reference.store.clone().apply(id, command).expect(IN_MEMORY))
            }
            _ => None,
        };
        let outcome = self.reference.apply(id, command);
        let revision = of_store.map_or(self.reference.revision(), |response| response.revision);
        for response in [apply(&mut self.plain, command), self.server.apply(command)] {
            assert_eq!((response.revision, &response.outcome), (revision, &outcome), "{command:?}");
        }
        match (read_only, outcome) {
            (Some(evaluated), Outcome::Txn(outcome)) => assert_eq!(evaluated, Ok(outcome)),
            (Some(evaluated), Outcome::Refused(refusal)) => assert_eq!(evaluated, Err(refusal.into())),
            _ => {}
        }
    }

    fn sweep(&mut self, budget: usize, age: u64) -> bool {
        let compacted = self.reference.compacted.map_or(0, |compacted| compacted.0.saturating_sub(age));
        self.server.machine.sweep(Revision(compacted), budget).expect(IN_MEMORY)
    }

    fn perform(&mut self, step: Step) {
        match step {
            Step::Apply(command) => self.apply(&aim(command, &self.reference)),
            Step::Noop => {
                let entry = Entry {
                    id: EntryId::new(TERM, self.plain.applied().index.next()),
                    payload: Payload::Noop,
                };
                self.reference.store.advance(entry.id).expect(IN_MEMORY);
                assert_eq!(
                    (self.plain.apply_entry(&entry), self.server.apply_payload(Payload::Noop)),
                    (Ok(None), None)
                );
            }
            Step::Sweep(budget, age) => {
                if self.sweep(budget, age) && age == 0 {
                    let mut restored: Machine = Machine::default();
                    restored.restore(snapshot_of(&self.plain)).expect(IN_MEMORY);
                    assert_eq!(
                        self.server.machine.engine().usage(),
                        restored.engine().usage(),
                        "the sweep is complete"
                    );
                }
            }
            Step::Restore(piece_bytes) => {
                let mut bytes = Vec::new();
                let take = |piece: &[u8]| {
                    bytes.extend_from_slice(piece);
                    Ok::<(), kv::EngineError>(())
                };
                write_snapshot::<Shipped, _>(self.plain.engine(), piece_bytes, take).expect(IN_MEMORY);
                let mut pieces = bytes.chunks(piece_bytes);
                let more =
                    |buffer: &mut Vec<u8>| Ok(pieces.next().map(|piece| buffer.extend(piece)).is_some());
                self.server.restore(Snapshot::read::<DecodeError>(more).expect("the snapshot is valid"));
            }
            Step::Reopen => {
                for (view, snapshot) in self.pinned.drain(..) {
                    assert_eq!(content(&view), Ok(snapshot));
                }
                self.server.reopen();
            }
            Step::Pin => self.pinned.push((self.server.view(), self.plain.snapshot().expect(IN_MEMORY))),
            Step::Report => self.report(),
            Step::Audit(keys) => {
                let ranges = [keys];
                assert_eq!(audit::<Shipped>(self.plain.engine(), &self.reference, &ranges), Ok(()));
                assert_eq!(audit::<Shipped>(self.server.machine.engine(), &self.reference, &ranges), Ok(()));
            }
        }
        assert_eq!(self.server.machine.snapshot(), self.plain.snapshot());
        assert_eq!(self.server.machine.engine().usage().live_bytes, self.plain.engine().usage().live_bytes);
    }

    fn report(&mut self) {
        let Some(report) = self.server.machine.take_report().expect(IN_MEMORY) else {
            return assert_eq!(self.reference.level, Level::FIRST);
        };
        if report.lists_all_leases {
            self.reported.clear();
        }
        for change in report.leases {
            match change {
                LeaseChange::Renewed(lease) => self.reported.insert(lease.id, lease.ttl_seconds),
                LeaseChange::Ended(id) => self.reported.remove(&id),
                _ => panic!("this test lacks {change:?}"),
            };
        }
        assert_eq!(self.reported, self.reference.leases.iter().map(|(id, lease)| (*id, lease.0)).collect());
    }

    /// Removes all keys, leases and history.
    fn empty(&mut self) {
        self.apply(&aim(Command::Raise { level: Level::HISTORY, digest: 0 }, &self.reference));
        for id in self.reference.leases.clone().into_keys() {
            self.apply(&Command::Revoke(id));
        }
        self.apply(&kv::Command::new(kv::Op::Del(Delete::new(KeyRange::all()))).into());
        // The events of the compacted revision stay, and this revision has none.
        let ops = [SimpleOp::Put(Put::new("a", "")), SimpleOp::Delete(Delete::new(KeyRange::all()))];
        self.apply(&kv::Command::new(kv::Op::Txn(always(ops.map(TxnOp::Simple).into()))).into());
        self.apply(&Command::Compact(self.reference.revision()));
        while !self.sweep(3, 0) {}
    }
}

fn always<O>(then: Vec<O>) -> kv::Txn<O> {
    kv::Txn { compares: Vec::new(), then, otherwise: Vec::new() }
}

fn raised_txn<O>(txn: kv::Txn<O>, raised: fn(O) -> Op) -> Txn {
    let [then, otherwise] = [txn.then, txn.otherwise].map(|ops| ops.into_iter().map(raised).collect());
    Txn { compares: txn.compares, then, otherwise }
}

fn raised_simple(op: SimpleOp) -> Op {
    match op {
        SimpleOp::Range(range) => Op::Range(range, None),
        SimpleOp::Put(put) => Op::Put(put),
        SimpleOp::Delete(delete) => Op::Delete(delete),
    }
}

#[test]
fn any_log_gives_what_the_reference_gives() {
    on_every_engine(&(any::<bool>(), vec(step(), 0..150)), |server, (starts_raised, steps)| {
        let mut run = Run::new(server);
        if starts_raised {
            run.apply(&raise());
        }
        steps
            .into_iter()
            .chain([Step::Reopen, Step::Audit(KeyRange::all()), Step::Report])
            .for_each(|step| run.perform(step));
        run.empty();
        assert_eq!(run.server.machine.engine().usage(), Usage::default());
    });
}

proptest! {
    #![proptest_config(config(200))]

    #[test]
    fn both_levels_accept_the_same_transactions(txns in vec(level_1_txn(), 20)) {
        for txn in txns {
            let raised = raised_txn(txn.clone(), |op| match op {
                TxnOp::Simple(op) => raised_simple(op),
                TxnOp::Txn(nested) => Op::Txn(raised_txn(nested, raised_simple)),
            });
            prop_assert_eq!(check_txn(&raised), txn.check());
        }
    }
}

#[test]
fn a_retry_gets_the_revision_of_its_first_attempt() {
    let mut run = Run::new(Stored::new(EngineKind::Memory, 0));
    run.apply(&raise());
    run.apply(&kv::Command::new(kv::Op::OpenSession).into());
    let client = kv::ClientId(run.plain.applied().index.0);
    let tagged = kv::Command::tagged(client, 1, kv::Op::Put(Put::new("a", ""))).into();
    [&tagged, &put("b"), &tagged].into_iter().for_each(|command| run.apply(command));
    assert_eq!((run.server.apply(&tagged).revision, run.reference.revision()), (Revision(2), Revision(3)));
}

#[test]
fn deep_transactions_share_one_limit_and_one_set_of_keys() {
    let write = || Op::Put(Put::new("a", ""));
    let nest = |depth, ops| (0..depth).fold(always(ops), |inner, _| always(vec![Op::Txn(inner)]));
    assert_eq!(check_txn(&nest(TXN_OPS_MAX - 1, vec![write()])), Ok(()));
    assert_eq!(check_txn(&nest(TXN_OPS_MAX, vec![write()])), Err(kv::Refusal::TooManyOperations));
    let twice = always(vec![write(), Op::Txn(nest(5, vec![write()]))]);
    assert_eq!(check_txn(&twice), Err(kv::Refusal::DuplicateKey));
    let either = Txn { otherwise: vec![Op::Txn(nest(3, vec![write()]))], ..always(vec![write()]) };
    assert_eq!(check_txn(&nest(4, vec![Op::Txn(either)])), Ok(()));
}

#[test]
fn commands_of_level_2_expire_sessions_even_if_they_are_refused() {
    let mut machine = Machine::<_, Shipped>::open(SharedEngine::new(1));
    apply(&mut machine, &kv::Command::new(kv::Op::OpenSession).into());
    for sessions in [1, 0] {
        assert_eq!(apply(&mut machine, &Command::Tick(0)).outcome, Outcome::Refused(Refusal::LevelTooLow));
        assert_eq!(machine.engine().sessions().len(), sessions);
    }
}

#[test]
fn a_sweep_that_was_asked_for_early_starts_anew_after_the_next_compaction() {
    let mut machine = server();
    let two_keys = Command::Txn(always(vec![Op::Put(Put::new("a", "")), Op::Put(Put::new("b", ""))]));
    for command in [raise(), two_keys, put("a"), Command::Compact(Revision(2))] {
        apply(&mut machine, &command);
    }
    assert_eq!(machine.sweep(Revision(3), 1), Ok(false));
    apply(&mut machine, &Command::Compact(Revision(3)));
    assert_eq!(machine.sweep(Revision(3), 100), Ok(true));
    let mut restored = server();
    restored.restore(snapshot_of(&machine)).expect(IN_MEMORY);
    assert_eq!(machine.engine().usage(), restored.engine().usage());
}

#[test]
fn one_expiry_takes_a_revision_for_each_lease() {
    let mut machine = server();
    let mut leases = Vec::new();
    apply(&mut machine, &raise());
    for id in (1..=3).map(LeaseId) {
        apply(&mut machine, &Command::Grant { id, ttl_seconds: 1 });
        leases.push((id, machine.applied().index));
        apply(&mut machine, &Command::Put(Put { lease: id, ..Put::new(vec![id.0 as u8], vec![]) }));
    }
    assert_eq!(apply(&mut machine, &Command::Expire { term: TERM, leases }).revision, Revision(7));
    assert_eq!(snapshot_of(&machine).position(), machine.engine().position());
}
