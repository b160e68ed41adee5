//! A model of the store alone: every short sequence of its commands.
//!
//! Consensus treats commands as opaque, so the other models use few of them. A store bug also affects all
//! replicas alike, so comparing replicas cannot find it. This model starts with two keys, a lease and two
//! sessions, one of them unused. It applies every sequence from a list of commands: puts that keep the value
//! or lease or return the previous value, range deletes, nested transactions, retries, and sessions that
//! close or expire. After each command:
//!
//! - the response equals that of the [reference model](crate::properties::reference);
//! - queries agree with the reference model: every compare relation and target, on one key, a missing key and a
//!   range, and reads with every option;
//! - member metadata is the last update whose author knew the previous one;
//! - no ended session remains;
//! - the snapshot's bytes restore the store, both into an empty store and into one that lacks the last command.
//!
//! Commands arrive as bytes, as they do from a log. Other entries between them age the sessions.
//!
//! Left out: numbers at the limits of their types.

use dkv::codec::to_bytes;
use dkv::kv::{
    BTreeEngine, ClientId, Command, Compare, Delete, KeyRange, LeaseId, MemberNote, Op, Put, Range, Relation,
    Rules, Shipped, SimpleOp, Store, TXN_OPS_MAX, Target, Txn, TxnOp,
};
use dkv::raft::{Bytes, EntryId, NodeId, Term};
use dkv::replica::StateMachine;
use stateright::{Model, Property};

use crate::checker::exhaust::{Counters, Exhaustible};
use crate::properties::reference::ReferenceStore;
use crate::support::cache::Cache;
use crate::support::guard::guarded;

/// A session survives two entries that do not use it, and expires with the third.
const TTL_ENTRIES: u64 = 2;
/// The session of all tagged commands, which the setup opens last. The other session expires while this one is in use.
const CLIENT: ClientId = ClientId(5);
const OTHER: ClientId = ClientId(4);
const LEASE: LeaseId = LeaseId(7);

/// The keys have the maximum length of an inline key, and differ only in their last byte. Their common prefix is longer
/// than the eight bytes that the tree compares at once.
const A: &str = "one of all the keys: a";
const B: &str = "one of all the keys: b";
const C: &str = "one of all the keys: c";
/// No command stores this key.
const D: &str = "one of all the keys: d";

fn put(key: &str, value: &str) -> Put {
    Put::new(key, value)
}

fn delete(keys: KeyRange) -> Delete {
    Delete { keys, prev_kv: true }
}

fn note(member: u64, known: Option<&str>, note: &str) -> Op {
    Op::Note(MemberNote { member: NodeId(member), known: known.map(Bytes::from), note: note.into() })
}

fn one(key: &str) -> KeyRange {
    KeyRange::One(key.into())
}

/// The keys [`A`] and [`B`], but not [`C`].
fn before_c() -> KeyRange {
    KeyRange::Between(A.into(), C.into())
}

/// The commands before every sequence. They give [`A`] a different version, create revision and mod revision.
fn setup() -> Vec<Op> {
    let leased = Put { lease: LEASE, ..put(B, "2") };
    vec![Op::Put(put(A, "1")), Op::Put(put(A, "2")), Op::Put(leased), Op::OpenSession, Op::OpenSession]
}

/// The alphabet of the sequences.
fn commands() -> Vec<Command> {
    let untagged = [writes(), transactions(), sessions_and_metadata(), malformed().into()];
    untagged.into_iter().flatten().map(Command::new).chain(tagged_commands()).collect()
}

/// A put of [`C`] that keeps its value. It is refused while that key is missing.
fn keeps_value() -> Put {
    Put { ignore_value: true, prev_kv: true, ..put(C, "") }
}

/// A compare that holds while [`C`] is missing.
fn is_missing() -> Compare {
    Compare { keys: one(C), target: Target::Version(0), relation: Relation::Equal }
}

/// A no-op, and single puts and deletes.
fn writes() -> Vec<Op> {
    let keeps_lease = Put { ignore_lease: true, prev_kv: true, ..put(B, "3") };
    vec![
        Op::NoOp,
        Op::Put(Put { lease: LEASE, ..put(A, "1") }),
        Op::Put(put(B, "1")),
        Op::Put(put(C, "2")),
        Op::Put(keeps_value()),
        Op::Put(keeps_lease.clone()),
        Op::Put(Put { prev_kv: false, ..keeps_lease }),
        Op::Del(delete(before_c())),
        Op::Del(Delete::new(KeyRange::From(B.into()))),
        // An empty range: its end precedes its start.
        Op::Del(Delete::new(KeyRange::Between(B.into(), A.into()))),
    ]
}

/// Transactions whose operations affect each other.
fn transactions() -> Vec<Op> {
    // The nested compare does not see the put before it, but the nested read does.
    let inner = Txn {
        compares: vec![is_missing()],
        then: vec![SimpleOp::Range(Range::new(KeyRange::all())), SimpleOp::Delete(delete(one(B)))],
        otherwise: vec![SimpleOp::Put(Put { prev_kv: true, ..put(A, "5") })],
    };
    let steps = vec![TxnOp::Simple(SimpleOp::Put(put(C, "4"))), TxnOp::Txn(inner)];
    let refused_late =
        vec![TxnOp::Simple(SimpleOp::Put(put(A, "6"))), TxnOp::Simple(SimpleOp::Put(keeps_value()))];
    let always = |then| Op::Txn(Txn { compares: Vec::new(), then, otherwise: Vec::new() });

    vec![
        // A put may follow an open-ended delete that covers its key. It then creates the key anew.
        always(vec![
            TxnOp::Simple(SimpleOp::Delete(Delete::new(KeyRange::From(A.into())))),
            TxnOp::Simple(SimpleOp::Put(put(A, "8"))),
        ]),
        // The second delete returns the key that the put created, not the one from before the transaction.
        always(vec![
            TxnOp::Simple(SimpleOp::Delete(Delete::new(KeyRange::From(A.into())))),
            TxnOp::Simple(SimpleOp::Put(put(A, "8"))),
            TxnOp::Simple(SimpleOp::Delete(delete(KeyRange::From(A.into())))),
        ]),
        always(steps),
        always(refused_late),
        // A read sees the transaction's own changes together with the unchanged keys.
        always(vec![
            TxnOp::Simple(SimpleOp::Delete(delete(one(A)))),
            TxnOp::Simple(SimpleOp::Put(put(B, "0"))),
            TxnOp::Simple(SimpleOp::Range(Range::new(KeyRange::all()))),
        ]),
    ]
}

/// Commands that change sessions or member metadata.
fn sessions_and_metadata() -> Vec<Op> {
    vec![
        Op::OpenSession,
        Op::CloseSession { client: CLIENT },
        // Each of the first two updates is stale once the other has been applied.
        note(0, None, "here"),
        note(0, Some("here"), "there"),
        note(1, None, "elsewhere"),
    ]
}

/// The requests of the session [`CLIENT`]. A sequence that repeats one of them retries it.
fn tagged_commands() -> [Command; 9] {
    let is_there = Compare { relation: Relation::Greater, ..is_missing() };
    let late = vec![TxnOp::Simple(SimpleOp::Put(put(B, "9")))];
    // The first of the two compared keys exists more often, so the second compare often decides.
    let compares = vec![Compare { keys: one(B), ..is_there.clone() }, is_there];
    let unless_missing = Op::Txn(Txn { compares, then: late, otherwise: Vec::new() });
    let tagged = [
        (1, Op::Put(keeps_value())),
        (2, Op::Put(Put { prev_kv: true, ..put(A, "7") })),
        // If its compares fail, a retry must not write either, even if they would hold by then.
        (3, unless_missing),
        (4, Op::CloseSession { client: CLIENT }),
        // Another command may put the key again before the retry, which must not delete it.
        (5, Op::Del(delete(one(A)))),
        (6, Op::CloseSession { client: OTHER }),
        (7, Op::NoOp),
        // One entry uses two sessions, so both expire at the same index.
        (8, Op::OpenSession),
        // This put asks for no previous value. Its retry gets the stored response and keeps the session alive.
        (9, Op::Put(put(C, "0"))),
    ];
    tagged.map(|(sequence, op)| Command::tagged(CLIENT, sequence, op))
}

/// Commands that are refused whatever the store holds, and one transaction that is just within the limit.
fn malformed() -> [Op; 11] {
    let with_value = Put { ignore_value: true, ..put(A, "1") };
    let with_lease = Put { ignore_lease: true, lease: LEASE, ..put(A, "1") };
    let never = Compare { keys: one(A), target: Target::Version(0), relation: Relation::Less };
    let txn = |then| Txn { compares: Vec::new(), then, otherwise: Vec::new() };
    // A branch is validated even if it is not taken.
    let not_taken = |then| Op::Txn(Txn { compares: vec![never.clone()], ..txn(then) });
    let with_nested = |compares| {
        let inner = Txn { compares: vec![never.clone(); compares], then: Vec::new(), otherwise: Vec::new() };
        Op::Txn(txn(vec![TxnOp::Txn(inner)]))
    };
    let twice = vec![TxnOp::Simple(SimpleOp::Put(put(A, "1"))); 2];
    // The put's key is covered by the first delete but not by the second.
    let deleted = [KeyRange::Between(B.into(), D.into()), before_c()];
    let then_put = |deleted: &[KeyRange], key| {
        let deletes = deleted.iter().map(|keys| TxnOp::Simple(SimpleOp::Delete(Delete::new(keys.clone()))));
        Op::Txn(txn(deletes.chain([TxnOp::Simple(SimpleOp::Put(put(key, "1")))]).collect()))
    };
    // The last delete encloses two disjoint ones.
    let apart = [KeyRange::Between(A.into(), B.into()), KeyRange::Between(C.into(), D.into())];
    let around = KeyRange::Between("a".into(), "z".into());
    let apart = [&apart[..], std::slice::from_ref(&around)].concat();
    [
        Op::Put(with_value),
        Op::Put(with_lease.clone()),
        not_taken(vec![TxnOp::Simple(SimpleOp::Put(with_lease))]),
        not_taken(twice),
        then_put(&deleted, C),
        then_put(&apart, D),
        then_put(&[around, KeyRange::Between(A.into(), B.into())], D),
        then_put(&[one(A)], A),
        // Both branches of a nested transaction are validated.
        not_taken(vec![
            TxnOp::Simple(SimpleOp::Put(put(B, "1"))),
            TxnOp::Txn(Txn {
                compares: Vec::new(),
                then: Vec::new(),
                otherwise: vec![SimpleOp::Put(put(B, "2"))],
            }),
        ]),
        with_nested(TXN_OPS_MAX - 1),
        with_nested(TXN_OPS_MAX),
    ]
}

/// One read-only transaction with every kind of compare and every read option.
fn queries() -> Command {
    let targets = [
        Target::Value("2".into()),
        Target::Version(2),
        Target::Version(-1),
        Target::CreateRevision(2),
        Target::ModRevision(3),
        Target::Lease(LEASE),
    ];
    let relations = [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];
    let mut asked = Vec::new();
    for keys in [one(A), one(C), before_c()] {
        for target in &targets {
            asked.extend(relations.map(|relation| {
                let compare = Compare { keys: keys.clone(), target: target.clone(), relation };
                TxnOp::Txn(Txn { compares: vec![compare], then: Vec::new(), otherwise: Vec::new() })
            }));
        }
    }
    let all = Range::new(KeyRange::all());
    let reads = [
        Range { limit: 1, ..all.clone() },
        Range { limit: 2, keys_only: true, ..all.clone() },
        Range { limit: 1, count_only: true, ..all.clone() },
        Range::new(before_c()),
        all,
    ];
    asked.extend(reads.map(|range| TxnOp::Simple(SimpleOp::Range(range))));
    Command::new(Op::Txn(Txn { compares: Vec::new(), then: asked, otherwise: Vec::new() }))
}

/// A state of the model: the store, the reference model, and their first difference.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StoreState<R: Rules = Shipped> {
    store: Store<BTreeEngine, R>,
    reference: ReferenceStore,
    wrong: Option<String>,
}

/// A log entry.
#[derive(Debug)]
struct LogEntry {
    command: Command,
    /// The encoded command, or `None` for an entry of Raft itself, which the store treats like [`Op::NoOp`].
    bytes: Option<Bytes>,
}

impl LogEntry {
    fn new(command: Command) -> LogEntry {
        LogEntry { bytes: Some(Bytes::from(to_bytes(&command))), command }
    }

    fn without_command() -> LogEntry {
        LogEntry { command: Command::new(Op::NoOp), bytes: None }
    }
}

impl<R: Rules> StoreState<R>
where
    Store<BTreeEngine, R>: StateMachine<Command = Bytes, Response = dkv::kv::Response>,
{
    fn begin() -> StoreState<R> {
        let store = Store::open(BTreeEngine::new(TTL_ENTRIES));
        let mut state = StoreState { store, reference: ReferenceStore::new(TTL_ENTRIES), wrong: None };
        for op in setup() {
            let verdict = state.apply(&LogEntry::new(Command::new(op)));
            state.wrong = state.wrong.take().or(verdict.err());
        }
        state
    }

    /// Applies the next entry to the store and to the reference model.
    ///
    /// # Errors
    /// The store fails, or the two responses differ.
    fn apply(&mut self, LogEntry { command, bytes }: &LogEntry) -> Result<(), String> {
        let at = EntryId::new(Term(1), self.store.applied().index.next());
        let answer = match bytes {
            Some(bytes) => StateMachine::apply(&mut self.store, at, bytes).map(Some),
            None => StateMachine::skip(&mut self.store, at).map(|()| None),
        };
        let answer = answer.map_err(|fault| fault.to_string())?;
        let expected = self.reference.apply(at.index.0, command);
        let Some(answer) = answer.filter(|answer| *answer != expected) else { return Ok(()) };
        Err(format!(
            "{command:?} at {} returns {answer:?}, but the reference model returns {expected:?}",
            at.index
        ))
    }

    /// Applies the next entry, and compares the queries, member metadata and sessions with the reference model. Then
    /// restores the snapshot into an empty store, and into one that lacks only this entry.
    fn check(&mut self, entry: &LogEntry, sequences: &Sequences) -> Result<(), String> {
        let behind = self.store.clone();
        self.apply(entry)?;
        sequences.answered.of(self, || self.clone().apply(&sequences.queries))?;

        let metadata = self.store.members();
        if !metadata.iter().eq(self.reference.notes().iter().map(|(member, note)| (*member, note))) {
            return Err(format!(
                "the member metadata is {metadata:?}, but the reference model has {:?}",
                self.reference.notes()
            ));
        }

        let sessions = self.store.sessions().len();
        let (_, expected) = self.reference.len();
        if sessions != expected {
            return Err(format!("the store has {sessions} sessions, but the reference model has {expected}"));
        }

        let bytes = StateMachine::snapshot(&self.store).map_err(|fault| fault.to_string())?;
        for mut restored in [Store::default(), behind] {
            StateMachine::restore(&mut restored, &bytes).map_err(|fault| fault.to_string())?;
            if restored != self.store {
                return Err(format!("a snapshot of {:?} restores {restored:?}", self.store));
            }
        }
        Ok(())
    }
}

/// The model of all command sequences up to a given length.
#[derive(Debug)]
pub struct Sequences {
    length: u64,
    commands: Vec<LogEntry>,
    queries: LogEntry,
    /// Caches the verdict of the queries, because many sequences lead to the same store.
    answered: Cache<Result<(), String>>,
    counters: Counters,
}

impl Sequences {
    /// Creates the model for sequences of up to `length` commands after the setup.
    #[must_use]
    pub fn new(length: u8) -> Sequences {
        let mut commands: Vec<LogEntry> = commands().into_iter().map(LogEntry::new).collect();
        commands.push(LogEntry::without_command());
        let queries = LogEntry::new(queries());
        let answered = Cache::everything();
        Sequences { length: u64::from(length), commands, queries, answered, counters: Counters::default() }
    }
}

impl Model for Sequences {
    type State = StoreState;
    /// The index of the command in the alphabet.
    type Action = usize;

    fn init_states(&self) -> Vec<StoreState> {
        vec![StoreState::begin()]
    }

    fn actions(&self, state: &StoreState, actions: &mut Vec<usize>) {
        let is_over = state.store.applied().index.0 >= setup().len() as u64 + self.length;
        if self.counters.expand() && !is_over && state.wrong.is_none() {
            actions.extend(0..self.commands.len());
        }
    }

    fn next_state(&self, state: &StoreState, action: usize) -> Option<StoreState> {
        let mut next = state.clone();
        let verdict = guarded(|| next.check(&self.commands[action], self));
        next.wrong = verdict.and_then(|verdict| verdict).err();
        self.counters.count(0);
        Some(next)
    }

    fn format_action(&self, action: &usize) -> String {
        let LogEntry { command, bytes } = &self.commands[*action];
        if bytes.is_some() { format!("{command:?}") } else { "an entry without a store command".to_owned() }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("commands_do_what_they_mean", |_, state: &StoreState| state.wrong.is_none()),
            Property::sometimes("all_keys_are_gone", |_, state: &StoreState| state.reference.len().0 == 0),
            Property::sometimes("all_sessions_are_over", |_, state: &StoreState| {
                state.reference.len().1 == 0
            }),
        ]
    }
}

impl Exhaustible for Sequences {
    const KINDS: &'static [&'static str] = &["apply"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &StoreState) -> Option<String> {
        state.wrong.clone()
    }
}

// The name of release 0.1.0.
#[doc(hidden)]
pub use self::StoreState as Told;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bugs::{Bug, Injected, with_bug};

    /// Whether some sequence of up to `length` more commands makes the store differ from the reference model.
    fn finds_violation(state: &StoreState<Injected>, sequences: &Sequences, length: u8) -> bool {
        state.wrong.is_some()
            || (length > 0
                && sequences.commands.iter().any(|entry| {
                    let mut next = state.clone();
                    next.wrong = next.check(entry, sequences).err();
                    finds_violation(&next, sequences, length - 1)
                }))
    }

    #[test]
    fn sequences_of_two_commands_detect_wrong_stores() {
        let is_detected =
            |bug| with_bug(bug, || finds_violation(&StoreState::begin(), &Sequences::new(2), 2));
        assert!(!is_detected(None));
        let bugs = [
            Bug::RetriesApplied,
            Bug::OldRequestsApplied,
            Bug::SessionsNotInSnapshot,
            Bug::RevisionNotInSnapshot,
            Bug::RevisionCountsCommands,
            Bug::ComparesSeeSteps,
        ];
        for bug in bugs {
            assert!(is_detected(Some(bug)), "{bug}");
        }
    }
}
