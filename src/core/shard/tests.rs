//! Runs the procedures one at a time against groups that answer at once. The model covers concurrency and faults.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::core::codec::limits::ENTRY_BYTES_MAX;
use crate::core::codec::{from_bytes, to_bytes};
use crate::core::kv::{Compare, Delete, KeyRange, Put, Range, Relation, Revision, Target, View};
use crate::core::machine::{
    self, Level, Machine, Op, OpOutcome, ReferenceEngine, Sizes, Snapshot, Txn, TxnOutcome,
};
use crate::core::raft::{EntryId, NodeId, Term};
use crate::core::random::Random;

/// A group in which a move takes several pages.
fn new_group() -> Machine {
    Machine::open(ReferenceEngine::with_sizes(Sizes { visits_per_page: 3, ..Sizes::PRODUCTION }))
}

fn members(count: u64) -> Vec<NodeId> {
    (1..=count).map(NodeId).collect()
}

fn next_entry(machine: &Machine) -> EntryId {
    EntryId::new(Term(1), machine.applied().index.next())
}

struct Groups(BTreeMap<GroupId, Machine>);

impl Groups {
    fn new(groups: u16) -> Groups {
        let mut all = Groups(BTreeMap::new());
        all.change(Change::Found { groups, members: members(3) });
        all
    }

    fn map(&self) -> Map {
        read_map(self.0[&GroupId::META].engine()).expect("it is in memory").expect("it is founded")
    }

    /// Answers a request. Both it and its reply pass through their encoding.
    fn call(&mut self, call: Call) -> Reply {
        let (group, request) = call;
        let machine = self.0.entry(group).or_insert_with(new_group);
        let reply = match from_bytes(&to_bytes(&request)).expect("it decodes") {
            Request::Propose(command) => apply::<Shipped, _, _>(machine, next_entry(machine), &command),
            Request::Entry(_) => unreachable!("no procedure sends one"),
            Request::Read(query) | Request::StaleRead(query) => answer::<Shipped>(machine.engine(), &query),
        };
        from_bytes(&to_bytes(&reply.expect("it is in memory"))).expect("it decodes")
    }

    fn change(&mut self, change: Change) -> Reply {
        let reply = self.call((GroupId::META, Request::Propose(Command::Map(change))));
        let map = self.map();
        for group in map.groups.keys() {
            self.call((*group, Request::Propose(Command::Found(map.initial_slots(*group)))));
        }
        reply
    }

    /// Takes one step, and leaves its replies in `replies`.
    fn step<P: Procedure>(&mut self, procedure: &mut P, replies: &mut Vec<Reply>) -> Option<P::Output> {
        let Step { background, next } = procedure.step(&self.map(), core::mem::take(replies));
        for call in background {
            self.call(call);
        }
        match next {
            Next::Round(calls) => *replies = calls.into_iter().map(|call| self.call(call)).collect(),
            Next::Pause(_) => {}
            Next::Done(output) => return Some(output),
        }
        None
    }

    fn run<P: Procedure>(&mut self, mut procedure: P) -> P::Output {
        let mut replies = Vec::new();
        let mut pauses = 0;
        while pauses < 3 {
            if let Some(output) = self.step(&mut procedure, &mut replies) {
                return output;
            }
            pauses += u32::from(replies.is_empty());
        }
        procedure.give_up()
    }

    fn txn(&mut self, txn: Txn) -> Result<TxnOutcome, TxnError> {
        self.run(Coordinator::<Shipped>::new(txn, 1)).map(|answer| answer.outcome)
    }

    fn open_transactions(&self) -> Vec<(TxnId, GroupId)> {
        let of = |(group, machine): (&GroupId, &Machine)| {
            let group = *group;
            let open = open_transactions(machine.engine()).expect("it is in memory");
            open.into_iter().map(move |txn| (txn, group))
        };
        self.0.iter().flat_map(of).collect()
    }
}

fn of_ops(then: Vec<Op>) -> Txn {
    Txn { compares: Vec::new(), then, otherwise: Vec::new() }
}

fn read_all() -> Txn {
    of_ops(vec![Op::Range(Range::new(KeyRange::all()), None)])
}

fn put_all(value: &str) -> Txn {
    of_ops((0..8).map(|key| Op::Put(Put::new(format!("k{key}").as_str(), value))).collect())
}

fn random_txn(random: &mut Random, depth: u32) -> Txn {
    let key = |random: &mut Random| format!("{}{}", random.pick(&["k", "{t}"]), random.below(10));
    let keys = |random: &mut Random| match (random.below(8), key(random), key(random)) {
        (0, from, _) => KeyRange::From(from.as_str().into()),
        (1 | 2, from, until) => KeyRange::Between(from.as_str().into(), until.as_str().into()),
        (_, key, _) => KeyRange::One(key.as_str().into()),
    };
    let compare = |random: &mut Random| Compare {
        keys: keys(random),
        target: [Target::Version(1), Target::Value("1".into())][random.below(2) as usize].clone(),
        relation: *random.pick(&[Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual]),
    };
    let op = |random: &mut Random| match random.below(12) {
        0 if depth > 0 => Op::Txn(random_txn(random, depth - 1)),
        1 => Op::Delete(Delete { keys: keys(random), prev_kv: random.chance(500) }),
        2 => Op::Put(Put { ignore_value: true, ..Put::new(key(random).as_str(), "") }),
        3..8 => {
            let put = Put::new(key(random).as_str(), *random.pick(&["1", "2"]));
            Op::Put(Put { prev_kv: random.chance(500), ..put })
        }
        _ => {
            let limit = random.below(4);
            let count_only = random.chance(200);
            Op::Range(Range { limit, count_only, ..Range::new(keys(random)) }, None)
        }
    };
    let branch = |random: &mut Random| (0..random.below(4)).map(|_| op(random)).collect();
    let compares = (0..random.below(3)).map(|_| compare(random)).collect();
    Txn { compares, then: branch(random), otherwise: branch(random) }
}

fn without_revisions(mut outcome: TxnOutcome) -> TxnOutcome {
    for outcome in &mut outcome.outcomes {
        let kvs = match outcome {
            OpOutcome::Range(range) => &mut range.kvs[..],
            OpOutcome::Put(put) => put.prev_kv.as_mut_slice(),
            OpOutcome::Deleted(deleted) => &mut deleted.prev_kvs[..],
            OpOutcome::Txn(nested) => {
                *nested = without_revisions(nested.clone());
                continue;
            }
        };
        for kv in kvs {
            kv.record.create_revision = Revision(0);
            kv.record.mod_revision = Revision(0);
        }
    }
    outcome
}

#[test]
fn random_transactions_give_the_outcomes_of_one_store_while_slots_move() {
    let mut random = Random::new(44);
    let mut groups = Groups::new(3);
    let mut whole = Groups::new(1);
    let mut mover = None;
    let mut replies = Vec::new();
    let mut moves = 0;
    let store = whole.0.get_mut(&GroupId(1)).expect("it exists");
    for _ in 0..4000 {
        let txn = random_txn(&mut random, 2);
        let found = groups.txn(txn.clone());
        if found != Err(TxnError::Moving) {
            let command = to_bytes(&machine::Command::Txn(txn.clone())).into();
            let expected = match store.apply(next_entry(store), &command).expect("it applies").outcome {
                machine::Outcome::Txn(outcome) => Ok(without_revisions(outcome)),
                machine::Outcome::Refused(refusal) => Err(TxnError::Refused(refusal)),
                other => panic!("{other:?}"),
            };
            assert_eq!(found.map(without_revisions), expected, "{txn:?}");
        }
        assert_eq!(groups.open_transactions(), []);
        let first = random.below(4096) as u16;
        let to = GroupId(random.between(1, 3) as u16);
        groups.change(Change::MoveSlots { slots: Slots::range(first..first + 1500), to });
        mover = mover.or_else(|| groups.map().moves.first().cloned().map(Mover::new));
        if let Some(running) = &mut mover
            && (groups.step(running, &mut replies).is_some() || random.chance(20))
        {
            mover = None;
            replies = Vec::new();
            moves = groups.map().last_epoch;
        }
        // A compaction makes a copy start again.
        let machine = groups.0.get_mut(&to).expect("it exists");
        if random.chance(30) {
            let compact = Command::Compact(machine.engine().position().revision);
            apply::<Shipped, _, _>(machine, next_entry(machine), &compact).expect("it applies");
            let snapshot = Snapshot::from_bytes(&machine.snapshot().expect("it is in memory"));
            machine.restore(snapshot.expect("it is valid")).expect("it is in memory");
        }
    }
    assert!(moves > 100, "only {moves} moves");
}

#[test]
fn recovery_ends_a_transaction_whose_coordinator_stops_after_any_round() {
    for rounds in 1..=4 {
        let mut groups = Groups::new(3);
        groups.txn(put_all("old")).expect("it commits");
        let mut coordinator = Coordinator::<Shipped>::new(put_all("new"), 2);
        let mut replies = Vec::new();
        (0..rounds).for_each(|_| assert_eq!(groups.step(&mut coordinator, &mut replies), None));
        assert_eq!(groups.txn(put_all("other")).is_err(), rounds < 4, "after {rounds} rounds");
        for (txn, group) in groups.open_transactions() {
            groups.run(Recovery::<Shipped>::new(txn, group));
        }
        assert_eq!(groups.open_transactions(), []);
        let outcome = groups.txn(read_all()).expect("nothing is locked");
        let [OpOutcome::Range(found)] = &outcome.outcomes[..] else { panic!("{outcome:?}") };
        let expected = ["old", "old", "new", "other"][rounds - 1].as_bytes();
        assert_eq!(found.kvs.iter().filter(|kv| &kv.record.value[..] == expected).count(), 8);
    }
}

#[test]
fn a_put_that_needs_a_deleted_key_aborts_in_all_groups() {
    let mut groups = Groups::new(3);
    groups.txn(put_all("1")).expect("it commits");
    let before = groups.txn(read_all());
    let delete = Op::Delete(Delete::new(KeyRange::From("k".into())));
    let refused = groups.txn(of_ops(vec![delete, Op::Put(Put { ignore_value: true, ..Put::new("k1", "") })]));
    assert_eq!(
        refused,
        Err(TxnError::Refused(machine::Refusal::Store(crate::core::kv::Refusal::KeyNotFound)))
    );
    assert_eq!(groups.txn(read_all()), before);
}

#[test]
fn a_queued_reader_keeps_new_writers_out() {
    let mut groups = Groups::new(3);
    let mut writer = Coordinator::<Shipped>::new(put_all("1"), 2);
    let mut written = Vec::new();
    let mut reader = Coordinator::<Shipped>::new(read_all(), 3);
    let mut read = Vec::new();
    (0..2).for_each(|_| assert_eq!(groups.step(&mut writer, &mut written), None));
    (0..12).for_each(|_| assert_eq!(groups.step(&mut reader, &mut read), None));
    assert!((0..3).find_map(|_| groups.step(&mut writer, &mut written)).is_some_and(|found| found.is_ok()));
    assert_eq!(groups.txn(put_all("2")), Err(TxnError::Contended));
    let answer =
        (0..4).find_map(|_| groups.step(&mut reader, &mut read)).expect("it ends").expect("it reads");
    assert!(matches!(&answer.outcome.outcomes[..], [OpOutcome::Range(found)] if found.count == 8));
    assert_eq!(groups.open_transactions(), []);
}

#[test]
fn a_waiting_lock_sees_whether_its_queue_advances() {
    let mut groups = Groups::new(1);
    let scope = Scope { slots: groups.map().initial_slots(GroupId(1)), bytes_max: u64::MAX };
    let footprint = Footprint::of::<Shipped>(&put_all("1"));
    let part = Part { scope, footprint, compares: Vec::new(), ops: Vec::new() };
    let id = |nonce| TxnId { home: GroupId(1), nonce, attempt: 0 };
    let enqueue = |nonce| Command::Enqueue { txn: id(nonce), part: part.clone(), is_ticket: false };
    let last = [1, 2, 3, 4].map(|nonce| groups.call((GroupId(1), Request::Propose(enqueue(nonce)))));
    let [.., Reply::Prepared { index, verdicts: None }] = last else { panic!("{last:?}") };
    let mut after = |command| {
        groups.call((GroupId(1), Request::Propose(command)));
        groups.call((GroupId(1), Request::StaleRead(Query::Turn { txn: id(4), index, part: part.clone() })))
    };
    let standing = after(Command::Renew(id(2)));
    assert_eq!(after(Command::Abort(id(3))), standing, "only the first lock counts");
    let seen = [standing, after(Command::Renew(id(1))), after(Command::Abort(id(1)))];
    assert!(seen.iter().all(|reply| matches!(reply, Reply::Waiting(_))), "{seen:?}");
    assert!(seen[0] != seen[1] && seen[1] != seen[2], "{seen:?}");
    assert_eq!(after(Command::Abort(id(2))), Reply::Prepared { index, verdicts: Some(Vec::new()) });
}

#[test]
fn a_request_that_covers_too_much_has_no_effect() {
    let mut groups = Groups::new(16);
    let value = crate::core::raft::Bytes::from(vec![0; 1 << 20]);
    for key in 0..5 {
        let put = Put::new(format!("{{t}}{key}").as_str(), value.clone());
        groups.txn(of_ops(vec![Op::Put(put)])).expect("it commits");
    }
    let delete = |keys| of_ops(vec![Op::Delete(Delete::new(keys))]);
    assert_eq!(groups.txn(delete(KeyRange::all())), Err(TxnError::TooLarge));
    assert_eq!(groups.open_transactions(), []);
    let outcome = groups.txn(delete(KeyRange::Between("{t}".into(), "{t~".into()))).expect("it is one group");
    assert!(matches!(&outcome.outcomes[..], [OpOutcome::Deleted(deleted)] if deleted.deleted == 5));
}

/// The map after a change and all its moves.
fn after(map: Map, change: &Change) -> Result<Map, ChangeError> {
    let mut map = Map::changed(Some(map), change)?;
    for Move { epoch, .. } in map.moves.clone() {
        map = Map::changed(Some(Map::changed(Some(map), &Change::Switch(epoch))?), &Change::EndMove(epoch))?;
    }
    Ok(map)
}

#[test]
fn slots_stay_spread_when_groups_come_and_go() {
    let sizes = |map: &Map| map.groups.values().map(|placement| placement.slots.len()).collect::<Vec<_>>();
    let map = Map::new(2, &members(3)).expect("it is valid");
    let map = after(map, &Change::AddGroup { group: GroupId(3), members: members(3) }).expect("it is idle");
    assert_eq!(sizes(&map), [1366, 1365, 1365]);
    assert_eq!(after(map.clone(), &Change::Rebalance { members: members(3) }), Ok(map.clone()));
    let map = after(map, &Change::RemoveGroup(GroupId(1))).expect("it is idle");
    assert_eq!(after(map.clone(), &Change::RemoveGroup(GroupId(2))), Err(ChangeError::Busy));
    let map = after(map, &Change::Retire(GroupId(1))).expect("it is empty");
    assert_eq!((sizes(&map), map.is_removed(GroupId(1))), (vec![2048, 2048], true));
    assert_eq!(from_bytes(&to_bytes(&map)), Ok(map));
}

#[test]
fn replicas_spread_over_new_members_and_leave_old_ones() {
    let loads = |map: &Map| balance::loads(&map.groups).into_values().collect::<Vec<_>>();
    let map = Map::new(4, &members(3)).expect("it is valid");
    let map = after(map, &Change::Rebalance { members: members(6) }).expect("it has members");
    assert_eq!(loads(&map), [2; 6]);
    assert_eq!(
        after(map.clone(), &Change::Rebalance { members: members(2) }),
        Err(ChangeError::TooFewMembers)
    );
    let map = after(map, &Change::Rebalance { members: members(6)[3..].to_vec() }).expect("it has members");
    assert_eq!(loads(&map), [4; 3]);
    assert_eq!(map.groups_at(NodeId(1)).count(), 4, "it keeps its replicas until the groups have settled");
    assert_eq!(Map::new(65, &members(3)), Err(ChangeError::TooManyGroups));
}

#[test]
fn a_new_group_keeps_a_place_for_the_successor_of_a_removed_member() {
    let vacate = Change::MoveReplica { group: GroupId(1), from: NodeId(3), to: map::vacancy(NodeId(3)) };
    let map = after(Map::new(1, &members(3)).expect("it is valid"), &vacate).expect("it has that replica");
    let added = |level, count| {
        let add = Change::AddGroup { group: GroupId(2), members: members(count) };
        let placement = &after(Map { level, ..map.clone() }, &add).expect("it is idle").groups[&GroupId(2)];
        (placement.founders.len(), placement.vacancies())
    };
    assert_eq!([added(Level::QUEUES, 2), added(Level::QUEUES, 4)], [(2, 1), (3, 0)]);
    assert_eq!(added(Level::HISTORY, 2), (2, 0), "the result of release 0.1.1");
}

#[test]
fn a_value_that_nearly_fills_an_entry_moves_in_a_page_of_its_own() {
    let mut groups = Groups::new(1);
    for (key, value_bytes) in [("a", 100_000), ("b", ENTRY_BYTES_MAX - 10_000)] {
        groups.txn(of_ops(vec![Op::Put(Put::new(key, vec![0; value_bytes]))])).expect("the put succeeds");
    }
    let slots = groups.map().initial_slots(GroupId(1));
    let mut cursor = Cursor::Start;
    for _ in 0..2 {
        let export = Query::Export { epoch: 1, slots: slots.clone(), cursor };
        let Reply::Page(page) = groups.call((GroupId(1), Request::Read(export))) else { panic!("no page") };
        assert_eq!(page.puts.len(), 1);
        cursor = page.to.clone();
        assert!(Command::Import { epoch: 1, page }.to_entry().len() <= ENTRY_BYTES_MAX);
    }
}
