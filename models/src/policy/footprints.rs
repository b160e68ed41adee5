//! The locks of every transaction with two ranges, against a read and a write of every key. The shard model has few
//! shapes of transactions, because it tries all their orders.

use dkv::kv::{Compare, Delete, KeyRange, Put, Range, Relation, Target};
use dkv::machine::{Op, ReferenceEngine, Txn};
use dkv::raft::NodeId;
use dkv::shard::{self, Call, Command, Coordinator, GroupId, Map, Next, Procedure, Reply, Request};
use dkv::state_machine::Proposal;

use super::choices::{Counted, for_all};
use super::fixtures::{Machine, apply};

fn txn_of(op: Op) -> Txn {
    Txn { compares: Vec::new(), then: vec![op], otherwise: Vec::new() }
}

fn answer(groups: &mut [Machine; 2], call: &Call) -> Reply {
    let (group, request) = call;
    let machine = &mut groups[usize::from(group.0) - 1];
    match request {
        Request::Propose(command) => apply(machine, command.to_entry()).and_then(Command::reply),
        Request::Read(query) => shard::answer::<shard::Shipped>(machine.engine(), query).ok(),
        _ => None,
    }
    .expect("a group answers a coordinator")
}

/// Runs a transaction until it would decide, pauses or ends. Returns the replies of its last round.
fn prepare(groups: &mut [Machine; 2], map: &Map, txn: Txn) -> Vec<Reply> {
    let mut coordinator = <Coordinator>::new(txn, 1);
    let mut replies = Vec::new();
    while let Next::Round(calls) = coordinator.step(map, replies.clone()).next
        && !matches!(calls[0], (_, Request::Propose(Command::Decide { .. })))
    {
        replies = calls.iter().map(|call| answer(groups, call)).collect();
    }
    replies
}

pub(super) fn conflicts() -> Counted {
    let map = Map::new(2, &[NodeId(1)]).expect("the map is valid");
    let mut founded = [(); 2].map(|()| Machine::open(ReferenceEngine::default()));
    for group in [1, 2].map(GroupId) {
        answer(&mut founded, &(group, Request::Propose(Command::Found(map.initial_slots(group)))));
    }
    let between = |first: &str, end: &str| KeyRange::Between(first.into(), end.into());
    let spans = [between("a", "b"), between("a", "d"), between("b", "c"), between("c", "a")];
    let ranges =
        [&spans[..], &[KeyRange::One("a".into()), KeyRange::One("c".into()), KeyRange::From("b".into())]]
            .concat();
    for_all(|choices| {
        // This delete makes it a write of both groups.
        let mut txn = txn_of(Op::Delete(Delete::new(between("0", "1"))));
        let uses = [(); 2].map(|()| {
            (
                choices.pick("use", &["compare", "read", "delete", "nested delete"]),
                choices.pick("keys", &ranges),
            )
        });
        for (kind, keys) in uses.clone() {
            match kind {
                "compare" => {
                    txn.compares.push(Compare { keys, target: Target::Version(0), relation: Relation::Equal })
                }
                "read" => txn.then.push(Op::Range(Range::new(keys), None)),
                "delete" => txn.then.push(Op::Delete(Delete::new(keys))),
                _ => txn.otherwise.push(Op::Txn(txn_of(Op::Delete(Delete::new(keys))))),
            }
        }
        let mut groups = founded.clone();
        prepare(&mut groups, &map, txn);

        let key = choices.pick("key", &["a", "b", "c", "d"]);
        let writes = choices.flip("writes");
        let op = if writes {
            Op::Put(Put::new(key, ""))
        } else {
            Op::Range(Range::new(KeyRange::One(key.into())), None)
        };
        let replies = prepare(&mut groups, &map, txn_of(op));
        let must_wait = uses
            .iter()
            .any(|(kind, keys)| keys.contains(key.as_bytes()) && (writes || kind.ends_with("delete")));
        ensure!(matches!(replies[..], [Reply::Ran { .. }]) != must_wait, "the request gets {replies:?}");
        Ok(())
    })
}
