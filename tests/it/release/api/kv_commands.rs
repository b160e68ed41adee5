//! Uses the commands and responses of `dkv::kv` as of release 0.1.0. Frozen: see `mod.rs`.

use std::borrow::Borrow;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::{Bound, Deref};

use dkv::codec::Wire;
use dkv::kv::{
    Blob, ClientId, Command, Compare, Delete, DeleteOutcome, Key, KeyRange, KeyValue, LeaseId, MemberNote, Op,
    Outcome, Part, Put, PutOutcome, Range, RangeOutcome, Record, Refusal, Relation, Response, Revision,
    SessionTag, SimpleOp, SimpleOutcome, Target, Txn, TxnOp, TxnOpOutcome, TxnOutcome,
};
use dkv::raft::Bytes;

use super::has;

// kv::Blob
struct OwnBlob<T>(T);
impl<T> Blob for OwnBlob<T> {
    fn as_slice(&self) -> &[u8] { unreachable!() }
    fn to_value(&self) -> Bytes { unreachable!() }
    fn to_key(&self) -> Key { unreachable!() }
}
fn blob_object(_: &dyn Blob) {}
fn blob_as_slice<This: Blob>(this: &This) -> &[u8] { <This as Blob>::as_slice(this) }
fn blob_to_value<This: Blob>(this: &This) -> Bytes { <This as Blob>::to_value(this) }
fn blob_to_key<This: Blob>(this: &This) -> Key { <This as Blob>::to_key(this) }

// kv::ClientId
fn client_id_literal(field_0: u64) -> ClientId { ClientId(field_0) }
fn client_id_traits(this: ClientId) -> impl Wire + Copy + Ord + Hash + Default + Debug + Send + Sync { this }

// kv::Command
fn command_literal(session: Option<SessionTag>, op: Op) -> Command { Command { session, op } }
fn command_traits(this: Command) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }
fn command_new(op: Op) -> Command { Command::new(op) }
fn command_tagged(client: ClientId, sequence: u64, op: Op) -> Command {
    Command::tagged(client, sequence, op)
}

// kv::Compare
fn compare_literal(keys: KeyRange, target: Target, relation: Relation) -> Compare {
    Compare { keys, target, relation }
}
fn compare_traits(this: Compare) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::Delete
fn delete_literal(keys: KeyRange, prev_kv: bool) -> Delete { Delete { keys, prev_kv } }
fn delete_traits(this: Delete) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }
fn delete_new(keys: KeyRange) -> Delete { Delete::new(keys) }

// kv::DeleteOutcome
fn delete_outcome_literal(deleted: u64, prev_kvs: Vec<KeyValue>) -> DeleteOutcome {
    DeleteOutcome { deleted, prev_kvs }
}
fn delete_outcome_traits(this: DeleteOutcome)
    -> impl Wire + Clone + Debug + Ord + Hash + Default + Send + Sync
{
    this
}

// kv::Key
fn key_traits<'a>(
    this: Key,
) -> impl Wire + Clone + From<&'a [u8]> + From<&'a str> + From<&'a Bytes> + Deref<Target = [u8]> +
    Borrow<[u8]> + Ord + Hash + Debug + Send + Sync
{
    this
}
fn key_as_slice(this: &Key) -> &[u8] { Key::as_slice(this) }

// kv::KeyRange
fn key_range_match(this: KeyRange) {
    match this {
        KeyRange::One(a) => has::<Bytes>(a),
        KeyRange::Between(a, b) => has::<(Bytes, Bytes)>((a, b)),
        KeyRange::From(a) => has::<Bytes>(a),
    }
}
fn key_range_traits(this: KeyRange) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }
fn key_range_all() -> KeyRange { KeyRange::all() }
fn key_range_of_pair(key: Bytes, range_end: Bytes) -> KeyRange { KeyRange::of_pair(key, range_end) }
fn key_range_contains(this: &KeyRange, key: &[u8]) -> bool { KeyRange::contains(this, key) }
fn key_range_bounds(this: &KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) { KeyRange::bounds(this) }

// kv::KeyValue
fn key_value_literal(key: Key, record: Record) -> KeyValue { KeyValue { key, record } }
fn key_value_traits(this: KeyValue) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::LeaseId
fn lease_id_literal(field_0: i64) -> LeaseId { LeaseId(field_0) }
fn lease_id_traits(this: LeaseId) -> impl Wire + Copy + Debug + Ord + Hash + Default + Send + Sync { this }
const fn lease_id_none() -> LeaseId { LeaseId::NONE }

// kv::Op
fn op_match(this: Op) {
    match this {
        Op::Put(a) => has::<Put>(a),
        Op::Del(a) => has::<Delete>(a),
        Op::Txn(a) => has::<Txn>(a),
        Op::CloseSession { client } => has::<ClientId>(client),
        Op::Note(a) => has::<MemberNote>(a),
        Op::NoOp | Op::OpenSession => {}
    }
}
fn op_traits(this: Op) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }
fn op_may_put(this: &Op) -> bool { Op::may_put(this) }

// kv::Outcome
fn outcome_match(this: Outcome) {
    match this {
        Outcome::Put(a) => has::<PutOutcome>(a),
        Outcome::Deleted(a) => has::<DeleteOutcome>(a),
        Outcome::Txn(a) => has::<TxnOutcome>(a),
        Outcome::SessionOpened { client } => has::<ClientId>(client),
        Outcome::Refused(a) => has::<Refusal>(a),
        Outcome::NoOp | Outcome::SessionClosed => {}
    }
}
fn outcome_traits(this: Outcome) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::Part
fn part_literal<'a>(whole: &'a Bytes, start: usize, end: usize) -> Part<'a> { Part { whole, start, end } }
fn part_traits(this: Part<'_>) -> impl Blob { this }
fn part_traits_2<'a>(this: Part<'a>) -> impl Copy + Debug + Send + Sync { this }

// kv::Put
fn put_defaults(this: Put) -> Put<Bytes> { this }
fn put_literal<B>(key: B, value: B, lease: LeaseId, ignore_value: bool, ignore_lease: bool, prev_kv: bool)
    -> Put<B>
{
    Put { key, value, lease, ignore_value, ignore_lease, prev_kv }
}
fn put_traits(this: Put) -> impl Wire { this }
fn put_traits_2<B: Send + Sync + Clone + Debug + Ord + Hash>(this: Put<B>)
    -> impl Clone + Debug + Ord + Hash + Send + Sync
{
    this
}
fn put_new<B>(key: impl Into<B>, value: impl Into<B>) -> Put<B> { Put::<B>::new(key, value) }

// kv::PutOutcome
fn put_outcome_literal(prev_kv: Option<KeyValue>) -> PutOutcome { PutOutcome { prev_kv } }
fn put_outcome_traits(this: PutOutcome) -> impl Wire + Clone + Debug + Ord + Hash + Default + Send + Sync {
    this
}

// kv::Range
fn range_literal(keys: KeyRange, limit: u64, count_only: bool, keys_only: bool) -> Range {
    Range { keys, limit, count_only, keys_only }
}
fn range_traits(this: Range) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }
fn range_new(keys: KeyRange) -> Range { Range::new(keys) }

// kv::RangeOutcome
fn range_outcome_literal(kvs: Vec<KeyValue>, more: bool, count: u64) -> RangeOutcome {
    RangeOutcome { kvs, more, count }
}
fn range_outcome_traits(this: RangeOutcome)
    -> impl Wire + Clone + Debug + Ord + Hash + Default + Send + Sync
{
    this
}

// kv::Record
fn record_literal(
    value: Bytes, create_revision: Revision, mod_revision: Revision, version: u64, lease: LeaseId,
) -> Record {
    Record { value, create_revision, mod_revision, version, lease }
}
fn record_traits(this: Record) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }
fn record_created(value: Bytes, lease: LeaseId, revision: Revision) -> Record {
    Record::created(value, lease, revision)
}
fn record_put(this: &mut Record, value: Bytes, lease: LeaseId, revision: Revision) {
    Record::put(this, value, lease, revision)
}

// kv::Refusal
fn refusal_match(this: Refusal) {
    match this {
        Refusal::DuplicateKey | Refusal::TooManyOperations | Refusal::KeyNotFound | Refusal::ValueProvided
            | Refusal::LeaseProvided | Refusal::SessionExpired | Refusal::SequenceTooOld => {}
    }
}
fn refusal_traits(this: Refusal)
    -> impl Wire + Copy + Debug + Ord + Hash + Display + std::error::Error + Send + Sync
{
    this
}

// kv::Relation
fn relation_match(this: Relation) {
    match this {
        Relation::Equal | Relation::Greater | Relation::Less | Relation::NotEqual => {}
    }
}
fn relation_traits(this: Relation) -> impl Wire + Copy + Debug + Ord + Hash + Send + Sync { this }
fn relation_holds(this: Relation, ordering: std::cmp::Ordering) -> bool { Relation::holds(this, ordering) }

// kv::Response
fn response_literal(revision: Revision, outcome: Outcome) -> Response { Response { revision, outcome } }
fn response_traits(this: Response) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }
fn response_size_bytes(this: &Response) -> u64 { Response::size_bytes(this) }

// kv::Revision
fn revision_literal(field_0: u64) -> Revision { Revision(field_0) }
fn revision_traits(this: Revision) -> impl Wire + Copy + Ord + Hash + Default + Debug + Send + Sync { this }
const fn revision_first() -> Revision { Revision::FIRST }
fn revision_next(this: Revision) -> Revision { Revision::next(this) }

// kv::SessionTag
fn session_tag_literal(client: ClientId, sequence: u64) -> SessionTag { SessionTag { client, sequence } }
fn session_tag_traits(this: SessionTag) -> impl Wire + Copy + Debug + Ord + Hash + Send + Sync { this }

// kv::SimpleOp
fn simple_op_match(this: SimpleOp) {
    match this {
        SimpleOp::Range(a) => has::<Range>(a),
        SimpleOp::Put(a) => has::<Put>(a),
        SimpleOp::Delete(a) => has::<Delete>(a),
    }
}
fn simple_op_traits(this: SimpleOp) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::SimpleOutcome
fn simple_outcome_match(this: SimpleOutcome) {
    match this {
        SimpleOutcome::Range(a) => has::<RangeOutcome>(a),
        SimpleOutcome::Put(a) => has::<PutOutcome>(a),
        SimpleOutcome::Deleted(a) => has::<DeleteOutcome>(a),
    }
}
fn simple_outcome_traits(this: SimpleOutcome) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::Target
fn target_match(this: Target) {
    match this {
        Target::Value(a) => has::<Bytes>(a),
        Target::Version(a) => has::<i64>(a),
        Target::CreateRevision(a) => has::<i64>(a),
        Target::ModRevision(a) => has::<i64>(a),
        Target::Lease(a) => has::<LeaseId>(a),
    }
}
fn target_traits(this: Target) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::Txn
fn txn_defaults(this: Txn) -> Txn<TxnOp> { this }
fn txn_literal<O>(compares: Vec<Compare>, then: Vec<O>, otherwise: Vec<O>) -> Txn<O> {
    Txn { compares, then, otherwise }
}
fn txn_traits<O: Send + Sync + Wire + Clone + Debug + Ord + Hash>(this: Txn<O>)
    -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync
{
    this
}
fn txn_check(this: &Txn) -> Result<(), Refusal> { Txn::check(this) }

// kv::TxnOp
fn txn_op_match(this: TxnOp) {
    match this {
        TxnOp::Simple(a) => has::<SimpleOp>(a),
        TxnOp::Txn(a) => has::<Txn<SimpleOp>>(a),
    }
}
fn txn_op_traits(this: TxnOp) -> impl Wire + Clone + Debug + Ord + Hash + From<SimpleOp> + Send + Sync {
    this
}

// kv::TxnOpOutcome
fn txn_op_outcome_match(this: TxnOpOutcome) {
    match this {
        TxnOpOutcome::Simple(a) => has::<SimpleOutcome>(a),
        TxnOpOutcome::Txn(a) => has::<TxnOutcome<SimpleOutcome>>(a),
    }
}
fn txn_op_outcome_traits(this: TxnOpOutcome) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::TxnOutcome
fn txn_outcome_defaults(this: TxnOutcome) -> TxnOutcome<TxnOpOutcome> { this }
fn txn_outcome_literal<O>(succeeded: bool, outcomes: Vec<O>) -> TxnOutcome<O> {
    TxnOutcome { succeeded, outcomes }
}
fn txn_outcome_traits<O: Send + Sync + Wire + Clone + Debug + Ord + Hash>(this: TxnOutcome<O>)
    -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync
{
    this
}
