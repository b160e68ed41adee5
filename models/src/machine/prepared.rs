//! Builds the first request of a transaction across groups, for models that have only one group.

use dkv::machine::Txn;
use dkv::raft::NodeId;
use dkv::shard::{self, Coordinator, Map, Next, Part, Procedure, Request, SLOTS, Shipped, Slots, TxnId};

use super::script;

/// The id and the part for a `Prepare` of this transaction, over all slots. The part has the operations of both
/// branches.
pub(crate) fn prepare(txn: &Txn, nonce: u64) -> (TxnId, Part) {
    // These types have no constructor. So take a coordinator's first request for a write over two groups, and replace
    // the content.
    let map = Map::new(2, &[NodeId(1)]).expect("the map is valid");
    let step = Coordinator::<Shipped>::new(script::txn("delete *", ""), nonce).step(&map, Vec::new());
    let Next::Round(mut calls) = step.next else { panic!("a coordinator starts with a round") };
    let (_, request) = calls.remove(0);
    let Request::Propose(shard::Command::Prepare { txn: id, mut part, .. }) = request else {
        panic!("a write over two groups starts with a lock")
    };
    part.scope.slots = Slots::range(0..SLOTS);
    part.compares = txn.compares.clone();
    part.ops = [&txn.then[..], &txn.otherwise].concat();
    (id, part)
}
