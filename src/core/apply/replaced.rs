//! [Converts](crate::core::checkpoint::values) the rows that an entry will replace, in steps before that entry.
//!
//! An entry moves the rows that it replaces into the history. While their large values are still in them, it would load
//! all those and write them in one flush. So these rows are converted first, and no others.
//!
//! A step changes nothing that a read can see, and the progress is not stored. After a crash, the walk passes the rows
//! that are done.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Flushable;
use crate::core::kv::{Batch, Change, EngineError, KeyValue};
use crate::core::machine::{Place, Removal, Sizes, TableEngine, Tables};
use crate::core::raft::{Bytes, Entry};
use crate::core::state_machine::{Rules, StateMachine};

/// The next keys that must be converted before `entry`, or `None` once it may be applied. `replaced` keeps the progress
/// until then.
pub(super) fn keys_to_convert<E: Flushable, R: Rules>(
    machine: &StateMachine<E, R>,
    entry: &Entry<Bytes>,
    replaced: &mut Option<Replaced>,
) -> Result<Option<Vec<KeyValue>>, EngineError> {
    if replaced.is_none() && machine.engine().awaits_conversion() {
        *replaced = machine.removal_of(entry)?.map(Replaced::new);
    }
    let Some(rows) = replaced else { return Ok(None) };
    let keys = rows.next_step(machine.engine())?;
    if keys.is_none() {
        *replaced = None;
    }
    Ok(keys)
}

/// The rows that the next entry will replace, as far as the conversion has yet to visit them for that entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Replaced {
    removal: Removal,
    next: Place,
}

impl Replaced {
    fn new(removal: Removal) -> Replaced {
        Replaced { removal, next: Place::first() }
    }

    /// The next keys to [convert](convert_keys). Returns `None` once the entry itself may load all that are left.
    fn next_step(&mut self, view: &impl Tables) -> Result<Option<Vec<KeyValue>>, EngineError> {
        let Sizes { apart_bytes_min, unconverted_bytes_max, .. } = view.sizes();
        // The ranges of a transaction may overlap, and a value must get only one number.
        let mut large = BTreeMap::new();
        let mut size_bytes = 0;
        let rest = self.removal.walk(view, &self.next, |key, row| {
            if row.inline_bytes() < apart_bytes_min || large.contains_key(key) {
                return true;
            }
            size_bytes += row.inline_bytes() as u64;
            let fits = size_bytes <= unconverted_bytes_max;
            // A step takes at least one row, or a value above the limit would stop the conversion.
            if fits || large.is_empty() {
                large.insert(key.clone(), row);
            }
            fits
        })?;

        let Some(rest) = rest else { return Ok(None) };
        self.next = rest;
        let keys = large.into_iter().map(|(key, row)| row.key_value(key, view, true));
        keys.collect::<Result<_, _>>().map(Some)
    }
}

/// Moves the values of live keys apart, by [storing](crate::core::checkpoint::values::commit) their records again. The cursor stays where it is.
pub(crate) fn convert_keys(engine: &mut impl TableEngine, keys: Vec<KeyValue>) -> Result<(), EngineError> {
    let changes = keys.into_iter().map(Change::Put);
    let batch = Batch { changes, sessions: Vec::new(), note: None, position: engine.position() };
    engine.commit_all(batch, Vec::new())
}

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec;

    use super::*;
    use crate::core::codec::to_bytes;
    use crate::core::kv::{self, Compare, Delete, KeyRange, LeaseId, Members, Put, Relation, Target};
    use crate::core::machine::{Command, Level, Op, ReferenceEngine, Txn, members_digest};
    use crate::core::raft::{EntryId, Index, Payload, Term};
    use crate::core::shard::{self, Scope, Slots};

    const LEASE: LeaseId = LeaseId(1);
    const GRANTED: Index = Index(2);

    fn entry(machine: &StateMachine, command: Vec<u8>) -> Entry<Bytes> {
        let id = EntryId::new(Term(1), machine.applied().index.next());
        Entry { id, payload: Payload::Command(command.into()) }
    }

    /// The steps before a command. The keys `a` to `h` have large values, except for `e`, and a step takes two. Every
    /// second key has the lease.
    fn steps(command: Vec<u8>) -> String {
        let sizes =
            Sizes { apart_bytes_min: 2, unconverted_bytes_max: 4, removed_keys_max: 7, ..Sizes::PRODUCTION };
        let mut machine = StateMachine::open(ReferenceEngine::with_sizes(sizes));
        let mut log = vec![
            to_bytes(&Command::Raise { level: Level::QUEUES, digest: members_digest(&Members::default()) }),
            to_bytes(&Command::Grant { id: LEASE, ttl_seconds: 1 }),
            shard::Command::Found(Slots::range(0..shard::SLOTS)).to_entry(),
        ];
        for key in b'a'..=b'h' {
            let lease = if key % 2 == 0 { LEASE } else { LeaseId::NONE };
            let value = if key == b'e' { "s" } else { "vv" };
            log.push(to_bytes(&Command::Put(Put { lease, ..Put::new(vec![key], value) })));
        }
        for command in log {
            machine.apply(&entry(&machine, command)).expect("it is in memory");
        }

        let removal = machine.removal_of(&entry(&machine, command)).expect("it is in memory");
        let mut replaced = removal.map(Replaced::new);
        let mut steps = Vec::new();
        while let Some(rows) = &mut replaced
            && let Some(keys) = rows.next_step(machine.engine()).expect("it is in memory")
        {
            steps.push(String::from_iter(keys.iter().map(|kv| char::from(kv.key[0]))));
        }
        steps.join(" ")
    }

    fn from(key: &str) -> Delete {
        Delete::new(KeyRange::From(key.into()))
    }

    fn txn(then: Vec<Op>) -> Txn {
        Txn { compares: Vec::new(), then, otherwise: Vec::new() }
    }

    #[test]
    fn a_delete_converts_its_own_rows_until_it_can_load_the_rest() {
        let delete = |key| steps(to_bytes(&kv::Command::new(kv::Op::Del(from(key)))));
        assert_eq!(["b", "c", "g"].map(delete), ["bc df", "cd fg", ""]);
        assert_eq!(delete("a"), "", "the delete of eight keys is refused");
    }

    #[test]
    fn a_transaction_converts_the_rows_of_the_branches_that_it_takes() {
        let keys = KeyRange::One("a".into());
        let is_missing = Compare { keys, relation: Relation::Equal, target: Target::Version(0) };
        let nested = Txn {
            compares: vec![is_missing],
            then: vec![Op::Delete(from("b"))],
            otherwise: vec![Op::Delete(from("f"))],
        };
        assert_eq!(steps(to_bytes(&Command::Txn(txn(vec![Op::Txn(nested)])))), "fg");

        let first = Op::Delete(Delete::new(KeyRange::One("f".into())));
        let overlapping = txn(vec![first, Op::Delete(from("f"))]);
        assert_eq!(steps(to_bytes(&Command::Txn(overlapping))), "fg");
    }

    #[test]
    fn the_end_of_a_lease_converts_its_keys() {
        let expire = |seen| steps(to_bytes(&Command::Expire { term: Term(1), leases: vec![(LEASE, seen)] }));
        assert_eq!(steps(to_bytes(&Command::Revoke(LEASE))), "bd");
        assert_eq!(expire(GRANTED), "bd");
        assert_eq!(expire(GRANTED.prev()), "", "the lease was renewed since");
    }

    #[test]
    fn a_write_to_a_shard_converts_its_rows_unless_it_is_too_large() {
        let run = |bytes_max| {
            let scope = Scope { slots: Slots::range(0..shard::SLOTS), bytes_max };
            steps(shard::Command::Run { scope, txn: txn(vec![Op::Delete(from("c"))]) }.to_entry())
        };
        assert_eq!([1 << 20, 300].map(run), ["cd fg", ""]);
    }
}
