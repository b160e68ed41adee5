//! From level 3 on, the state machine bounds the keys and the bytes of one entry.

use dkv::kv::{self, Delete, KeyRange, LeaseId, Put, Range, SimpleOp};
use dkv::machine::{Command, Lease, Machine, Op, Outcome, ReferenceEngine, Refusal, Sizes, Tables, Txn};

use super::put;
use super::reference::IN_MEMORY;
use crate::kit::engines::{TERM, apply, raise, raise_to_3};

/// A machine at level 2 with the leases 1 and 2. An entry may remove three keys, and load the bytes of two.
fn machine() -> Machine {
    let mut sizes = Sizes::PRODUCTION;
    sizes.removed_keys_max = 3;
    sizes.loaded_bytes_max = 2 * (80 + 1 + 5);
    let mut machine = Machine::open(ReferenceEngine::with_sizes(sizes));
    apply(&mut machine, &raise());
    (1..=2).for_each(|id| drop(apply(&mut machine, &Command::Grant { id: LeaseId(id), ttl_seconds: 5 })));
    machine
}

fn refusal(machine: &mut Machine, command: &Command) -> Option<Refusal> {
    let before = machine.engine().usage();
    let Outcome::Refused(refusal) = apply(machine, command).outcome else { return None };
    assert_eq!(machine.engine().usage(), before, "a refused command changes nothing");
    Some(refusal)
}

fn leased(key: &str, lease: i64) -> Command {
    Command::Put(Put { lease: LeaseId(lease), ..Put::new(key, "value") })
}

/// The operation as a transaction of each level, and as a command of its own if there is one.
fn spellings(op: SimpleOp) -> Vec<Command> {
    let (alone, new) = match op.clone() {
        SimpleOp::Delete(delete) => {
            (Some(kv::Command::new(kv::Op::Del(delete.clone())).into()), Op::Delete(delete))
        }
        SimpleOp::Range(range) => (None, Op::Range(range, None)),
        SimpleOp::Put(put) => (None, Op::Put(put)),
    };
    let old =
        kv::Command::new(kv::Op::Txn(kv::Txn { compares: vec![], then: vec![op.into()], otherwise: vec![] }));
    [old.into(), Command::Txn(Txn { compares: vec![], then: vec![new], otherwise: vec![] })]
        .into_iter()
        .chain(alone)
        .collect()
}

#[test]
fn an_entry_that_deletes_or_returns_too_much_is_refused_only_from_level_3_on() {
    let from = |key: &str| KeyRange::From(key.into());
    let with_previous = |key| SimpleOp::Delete(Delete { prev_kv: true, ..Delete::new(from(key)) });
    let cases = [
        (SimpleOp::Delete(Delete::new(from("a"))), Some(Refusal::TooManyKeys)),
        (SimpleOp::Delete(Delete::new(from("b"))), None),
        (with_previous("b"), Some(Refusal::TooManyBytes)),
        (with_previous("c"), None),
        (SimpleOp::Range(Range::new(from("b"))), Some(Refusal::TooManyBytes)),
        (SimpleOp::Range(Range { limit: 2, ..Range::new(from("a")) }), None),
        (SimpleOp::Range(Range { count_only: true, ..Range::new(from("a")) }), None),
    ];
    let mut old = machine();
    ["a", "b", "c", "d"].into_iter().for_each(|key| drop(apply(&mut old, &put(key))));
    let mut new = old.clone();
    apply(&mut new, &raise_to_3());
    for (op, expected) in cases {
        for command in spellings(op) {
            assert_eq!(refusal(&mut old.clone(), &command), None, "{command:?}");
            assert_eq!(refusal(&mut new.clone(), &command), expected, "{command:?}");
        }
    }

    let keep = |key| Op::Put(Put { ignore_value: true, ..Put::new(key, "") });
    let copies =
        Command::Txn(Txn { compares: vec![], then: ["a", "b", "c"].map(keep).into(), otherwise: vec![] });
    assert_eq!(refusal(&mut new, &copies), Some(Refusal::TooManyBytes));
    apply(&mut new, &put(&"z".repeat(3 * 256 + 1)));
    for command in spellings(SimpleOp::Delete(Delete::new(from("z")))) {
        assert_eq!(
            refusal(&mut new, &command),
            Some(Refusal::TooManyKeys),
            "a long key counts several times"
        );
    }
}

#[test]
fn a_lease_takes_only_as_many_keys_as_its_expiry_may_delete() {
    let mut machine = machine();
    apply(&mut machine, &raise_to_3());
    for key in ["a", "b", "a", "c", "c"] {
        assert_eq!(refusal(&mut machine, &leased(key, 1)), None);
    }
    apply(&mut machine, &Command::Renew(vec![LeaseId(1)]));
    // Each way to detach a key makes room for another.
    let deletes = spellings(SimpleOp::Delete(Delete::new(KeyRange::One("a".into()))));
    for detach in deletes.into_iter().chain([put("a"), leased("a", 2)]) {
        assert_eq!(refusal(&mut machine, &leased("d", 1)), Some(Refusal::LeaseFull));
        apply(&mut machine, &detach);
        assert_eq!(refusal(&mut machine.clone(), &leased("d", 1)), None, "{detach:?}");
        assert_eq!(refusal(&mut machine, &leased("a", 1)), None);
    }
}

#[test]
fn an_old_lease_always_ends_and_one_entry_expires_only_what_fits() {
    let mut machine = machine();
    ["a", "b", "c", "d", "e"].into_iter().for_each(|key| drop(apply(&mut machine, &leased(key, 1))));
    apply(&mut machine, &raise_to_3());
    apply(&mut machine, &leased("f", 2));
    assert_eq!(refusal(&mut machine.clone(), &Command::Revoke(LeaseId(1))), None);

    let leases = Lease::all(machine.engine()).map(|lease| lease.expect(IN_MEMORY));
    let expire =
        Command::Expire { term: TERM, leases: leases.map(|lease| (lease.id, lease.renewed)).collect() };
    for left in [1, 0] {
        assert_eq!(refusal(&mut machine, &expire), None);
        assert_eq!(machine.engine().count(&KeyRange::all()), Ok(left));
        assert_eq!(Lease::all(machine.engine()).count() as u64, left);
    }
}
