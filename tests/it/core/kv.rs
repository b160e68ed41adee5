//! Tests the store's value types: their display, their sizes and how they share memory. Not covered: applying
//! commands, and their encoding.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use dkv::codec::{from_bytes, kv::write_snapshot, to_bytes};
use dkv::kv::{
    BTreeEngine, Blob, ClientId, Command, Delete, DeleteOutcome, EngineError, Key, KeyRange, KeyValue,
    LeaseId, MemberNote, Op, Outcome, Part, Put, PutOutcome, RangeOutcome, Record, Refusal, Response,
    Revision, Session, SessionChange, Sessions, Shipped, SimpleOp, SimpleOutcome, Snapshot, Store, Txn,
    TxnOp, TxnOpOutcome, TxnOutcome,
};
use dkv::raft::{Bytes, EntryId, Index, NodeId, Term};

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[test]
fn names_are_short() {
    assert_eq!(format!("{:?} {:?}", Revision(4), ClientId(7)), "rev4 c7");
    assert_eq!(format!("{:?}", Key::from("a\n")), r#""a\n""#);
}

#[test]
fn what_went_wrong_reads_as_a_sentence() {
    let error = EngineError { reason: "no space is left".to_owned() };
    assert_eq!(error.to_string(), "the storage engine failed: no space is left");
    let refusals = [
        (Refusal::DuplicateKey, "duplicate key in transaction"),
        (Refusal::TooManyOperations, "too many operations in transaction"),
        (Refusal::KeyNotFound, "key not found"),
        (Refusal::ValueProvided, "a value is provided together with ignore_value"),
        (Refusal::LeaseProvided, "a lease is provided together with ignore_lease"),
        (Refusal::SessionExpired, "session expired"),
        (Refusal::SequenceTooOld, "sequence number is lower than the session's last one"),
    ];
    for (refusal, text) in refusals {
        assert_eq!(refusal.to_string(), text);
    }
}

#[test]
fn an_answer_is_as_large_as_the_keys_in_it() {
    // The key and the value have five bytes together.
    let found =
        KeyValue { key: Key::from("k"), record: Record::created("four".into(), LeaseId::NONE, Revision(2)) };
    let size_bytes = |outcome| Response { revision: Revision(2), outcome }.size_bytes();
    let put = || PutOutcome { prev_kv: Some(found.clone()) };
    let deleted = || DeleteOutcome { deleted: 2, prev_kvs: vec![found.clone(), found.clone()] };
    let range = || RangeOutcome { kvs: vec![found.clone(); 3], more: false, count: 3 };
    assert_eq!(size_bytes(Outcome::NoOp), 0);
    assert_eq!(size_bytes(Outcome::Put(put())), 5);
    assert_eq!(size_bytes(Outcome::Deleted(deleted())), 10);
    let steps =
        || vec![SimpleOutcome::Put(put()), SimpleOutcome::Deleted(deleted()), SimpleOutcome::Range(range())];
    let nested = TxnOpOutcome::Txn(TxnOutcome { succeeded: true, outcomes: steps() });
    let outcomes = steps().into_iter().map(TxnOpOutcome::Simple).chain([nested]).collect();
    assert_eq!(size_bytes(Outcome::Txn(TxnOutcome { succeeded: true, outcomes })), 60);
}

#[test]
fn a_large_part_of_a_command_is_shared_and_a_small_one_copied() {
    let whole = Bytes::from("0123456789");
    let value_at = |start, end| {
        let value = Part { whole: &whole, start, end }.to_value();
        assert_eq!(value.as_slice(), &whole[start..end]);
        (value.as_slice().as_ptr() == whole[start..].as_ptr(), value)
    };
    for (start, end, is_shared) in [(0, 10, true), (5, 10, true), (1, 6, true), (0, 4, false), (6, 10, false)]
    {
        assert_eq!(value_at(start, end).0, is_shared, "{start}..{end}");
    }
}

#[test]
fn bytes_of_a_test_are_blobs_too() {
    let blob = b"abc".as_slice();
    assert_eq!(Blob::as_slice(&blob), b"abc");
    assert_eq!(blob.to_value().as_slice(), b"abc");
    assert_eq!(blob.to_key(), Key::from("abc"));
}

#[test]
fn a_key_is_its_content() {
    let long = "a key of more than twenty-two bytes";
    for content in ["", "k", "twenty-two bytes exact", long] {
        assert_eq!(Key::from(content).as_slice(), content.as_bytes());
        assert_eq!(hash(&Key::from(content)), hash(&Key::from(content)));
    }
    assert_ne!(hash(&Key::from("k")), hash(&Key::from("l")));
}

#[test]
fn a_change_of_sessions_says_whose() {
    let client = ClientId(7);
    let open = SessionChange::Open { client };
    assert_eq!(open.client(), client);
    assert_eq!(SessionChange::Use { client }.client(), client);
    assert_eq!(SessionChange::Close { client }.client(), client);
}

#[test]
fn a_table_with_a_session_is_not_empty() {
    let mut sessions = Sessions::new(4);
    assert!(sessions.is_empty());
    assert!(sessions.insert(ClientId(1), Session { last_used: Index(1), answered: None }));
    assert!(!sessions.is_empty());
    assert_eq!(sessions.len(), 1);
}

#[test]
fn a_snapshot_has_the_notes_of_members_and_without_any_is_as_it_was_before_there_were_notes() {
    let mut store = Store::<_, Shipped>::open(BTreeEngine::new(1000));
    let written = |store: &Store| {
        let mut bytes = Vec::new();
        let view = Arc::new(store.engine().clone());
        let mut take = |piece: &[u8]| {
            bytes.extend_from_slice(piece);
            Ok::<_, EngineError>(())
        };
        write_snapshot::<Shipped, _>(&view, usize::MAX, &mut take).expect("memory does not fail");
        assert_eq!(bytes, to_bytes(&store.snapshot().expect("memory does not fail")));
        bytes
    };
    let without = written(&store);
    let note = MemberNote { member: NodeId(7), known: None, note: "here".into() };
    let command = Command { session: None, op: Op::Note(note) };
    store.apply(EntryId::new(Term(1), Index(1)), &command).expect("memory does not fail");
    let with = written(&store);
    assert_eq!((without[0], with[0]), (1, 2), "the versions of the format");
    let notes = |bytes: &[u8]| {
        let snapshot = from_bytes::<Snapshot>(bytes).expect("the snapshot decodes");
        snapshot.members.iter().map(|(member, note)| (member, note.to_vec())).collect::<Vec<_>>()
    };
    assert_eq!(notes(&without), []);
    assert_eq!(notes(&with), [(NodeId(7), b"here".to_vec())]);
}

#[test]
fn what_may_put_a_key_makes_a_store_larger() {
    let put = || SimpleOp::Put(Put::new("k", "v"));
    let delete = || SimpleOp::Delete(Delete::new(KeyRange::One("k".into())));
    let txn = |then: Vec<TxnOp>, otherwise| Op::Txn(Txn { compares: Vec::new(), then, otherwise });
    let within = |op| TxnOp::Txn(Txn { compares: Vec::new(), then: vec![delete()], otherwise: vec![op] });
    let larger = [
        Op::Put(Put::new("k", "v")),
        txn(vec![delete().into(), put().into()], Vec::new()),
        txn(Vec::new(), vec![put().into()]),
        txn(vec![within(put())], Vec::new()),
    ];
    assert!(larger.iter().all(Op::may_put));
    let others = [Op::NoOp, txn(vec![delete().into()], vec![within(delete())]), Op::OpenSession];
    assert!(!others.iter().any(Op::may_put));
}
