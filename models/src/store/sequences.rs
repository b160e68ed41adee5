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

use crate::checker::exhaust::{Counters, Explored};
use crate::properties::reference::ReferenceStore;
use crate::support::cache::Remembered;
use crate::support::guard::guarded;

/// A session that two entries do not name is over with the next.
const TTL_ENTRIES: u64 = 2;
/// The session of all tagged commands: the last one that the beginning opens. The other is over while this one is in use.
const CLIENT: ClientId = ClientId(5);
const OTHER: ClientId = ClientId(4);
const LEASE: LeaseId = LeaseId(7);

/// Keys whose ends differ: the last of as many bytes as a short key has, behind more than are compared at once.
const A: &str = "one of all the keys: a";
const B: &str = "one of all the keys: b";
const C: &str = "one of all the keys: c";
/// No sequence has it.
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

/// What every sequence begins with. No two numbers that are counted of [`A`] are equal.
fn beginning() -> Vec<Op> {
    let leased = Put { lease: LEASE, ..put(B, "2") };
    vec![Op::Put(put(A, "1")), Op::Put(put(A, "2")), Op::Put(leased), Op::OpenSession, Op::OpenSession]
}

/// What sequences are made of.
fn commands() -> Vec<Command> {
    let keeps_value = Put { ignore_value: true, prev_kv: true, ..put(C, "") };
    let keeps_lease = Put { ignore_lease: true, prev_kv: true, ..put(B, "3") };
    let is_missing = Compare { keys: one(C), target: Target::Version(0), relation: Relation::Equal };
    // Its compare does not see the put before it, and its read does.
    let inner = Txn {
        compares: vec![is_missing.clone()],
        then: vec![SimpleOp::Range(Range::new(KeyRange::all())), SimpleOp::Delete(delete(one(B)))],
        otherwise: vec![SimpleOp::Put(Put { prev_kv: true, ..put(A, "5") })],
    };
    let steps = vec![TxnOp::Simple(SimpleOp::Put(put(C, "4"))), TxnOp::Txn(inner)];
    let refused_late =
        vec![TxnOp::Simple(SimpleOp::Put(put(A, "6"))), TxnOp::Simple(SimpleOp::Put(keeps_value.clone()))];
    let always = |then| Op::Txn(Txn { compares: Vec::new(), then, otherwise: Vec::new() });
    let plain = [
        Op::NoOp,
        Op::Put(Put { lease: LEASE, ..put(A, "1") }),
        Op::Put(put(B, "1")),
        Op::Put(put(C, "2")),
        Op::Put(keeps_value.clone()),
        Op::Put(keeps_lease.clone()),
        Op::Put(Put { prev_kv: false, ..keeps_lease }),
        Op::Del(delete(before_c())),
        Op::Del(Delete::new(KeyRange::From(B.into()))),
        // Nothing is there: it ends before it begins.
        Op::Del(Delete::new(KeyRange::Between(B.into(), A.into()))),
        // A range without an end may hold what is put after it: that key is a new one.
        always(vec![
            TxnOp::Simple(SimpleOp::Delete(Delete::new(KeyRange::From(A.into())))),
            TxnOp::Simple(SimpleOp::Put(put(A, "8"))),
        ]),
        // The last delete takes in what the put has made anew, and not what was there before.
        always(vec![
            TxnOp::Simple(SimpleOp::Delete(Delete::new(KeyRange::From(A.into())))),
            TxnOp::Simple(SimpleOp::Put(put(A, "8"))),
            TxnOp::Simple(SimpleOp::Delete(delete(KeyRange::From(A.into())))),
        ]),
        always(steps),
        always(refused_late),
        // It reads what it has just changed, beside what it has not.
        always(vec![
            TxnOp::Simple(SimpleOp::Delete(delete(one(A)))),
            TxnOp::Simple(SimpleOp::Put(put(B, "0"))),
            TxnOp::Simple(SimpleOp::Range(Range::new(KeyRange::all()))),
        ]),
        Op::OpenSession,
        Op::CloseSession { client: CLIENT },
        // Either is out of date after the other.
        note(0, None, "here"),
        note(0, Some("here"), "there"),
        note(1, None, "elsewhere"),
    ];
    let is_there = Compare { relation: Relation::Greater, ..is_missing };
    let late = vec![TxnOp::Simple(SimpleOp::Put(put(B, "9")))];
    // Of the two that it compares the first is there more often.
    let compares = vec![Compare { keys: one(B), ..is_there.clone() }, is_there];
    let unless_missing = Op::Txn(Txn { compares, then: late, otherwise: Vec::new() });
    let tagged = [
        (1, Op::Put(keeps_value)),
        (2, Op::Put(Put { prev_kv: true, ..put(A, "7") })),
        // It writes nothing where it is told too early, and must not do so later.
        (3, unless_missing),
        (4, Op::CloseSession { client: CLIENT }),
        // Somebody else may put the key anew before it comes again.
        (5, Op::Del(delete(one(A)))),
        (6, Op::CloseSession { client: OTHER }),
        (7, Op::NoOp),
        // Two sessions are used by one entry, and over at once.
        (8, Op::OpenSession),
        // It asks for nothing that was there. Told again it is answered from memory, and its session is in use.
        (9, Op::Put(put(C, "0"))),
    ];
    let tagged = tagged.map(|(sequence, op)| Command::tagged(CLIENT, sequence, op));
    plain.into_iter().chain(malformed()).map(Command::new).chain(tagged).collect()
}

/// What is refused whatever there is, and a transaction that almost is.
fn malformed() -> [Op; 11] {
    let with_value = Put { ignore_value: true, ..put(A, "1") };
    let with_lease = Put { ignore_lease: true, lease: LEASE, ..put(A, "1") };
    let never = Compare { keys: one(A), target: Target::Version(0), relation: Relation::Less };
    let txn = |then| Txn { compares: Vec::new(), then, otherwise: Vec::new() };
    // Its steps are not carried out, and are looked at still.
    let not_taken = |then| Op::Txn(Txn { compares: vec![never.clone()], ..txn(then) });
    let with_nested = |compares| {
        let inner = Txn { compares: vec![never.clone(); compares], then: Vec::new(), otherwise: Vec::new() };
        Op::Txn(txn(vec![TxnOp::Txn(inner)]))
    };
    let twice = vec![TxnOp::Simple(SimpleOp::Put(put(A, "1"))); 2];
    // It puts a key that the first delete takes in, and the second does not.
    let deleted = [KeyRange::Between(B.into(), D.into()), before_c()];
    let then_put = |deleted: &[KeyRange], key| {
        let deletes = deleted.iter().map(|keys| TxnOp::Simple(SimpleOp::Delete(Delete::new(keys.clone()))));
        Op::Txn(txn(deletes.chain([TxnOp::Simple(SimpleOp::Put(put(key, "1")))]).collect()))
    };
    // The last one begins before two that are apart, and ends behind them.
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
        // Either list of a nested transaction counts.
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

/// Everything that can be asked without a change, in one transaction.
fn questions() -> Command {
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

/// A store, what it should be, and how it is not.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Told<R: Rules = Shipped> {
    store: Store<BTreeEngine, R>,
    meaning: ReferenceStore,
    wrong: Option<String>,
}

/// An entry of the log.
#[derive(Debug)]
struct Line {
    command: Command,
    /// In which the command is told; nothing if the entry is for consensus, and means to the store what [`Op::NoOp`] does.
    bytes: Option<Bytes>,
}

impl Line {
    fn new(command: Command) -> Line {
        Line { bytes: Some(Bytes::from(to_bytes(&command))), command }
    }

    fn passed_over() -> Line {
        Line { command: Command::new(Op::NoOp), bytes: None }
    }
}

impl<R: Rules> Told<R>
where
    Store<BTreeEngine, R>: StateMachine<Command = Bytes, Response = dkv::kv::Response>,
{
    fn begin() -> Told<R> {
        let store = Store::open(BTreeEngine::new(TTL_ENTRIES));
        let mut told = Told { store, meaning: ReferenceStore::new(TTL_ENTRIES), wrong: None };
        for op in beginning() {
            told.wrong = told.wrong.take().or(told.tell(&Line::new(Command::new(op))).err());
        }
        told
    }

    /// Tells the next command.
    ///
    /// # Errors
    /// The store does not answer what that means.
    fn tell(&mut self, Line { command, bytes }: &Line) -> Result<(), String> {
        let at = EntryId::new(Term(1), self.store.applied().index.next());
        let answer = match bytes {
            Some(bytes) => StateMachine::apply(&mut self.store, at, bytes).map(Some),
            None => StateMachine::skip(&mut self.store, at).map(|()| None),
        };
        let answer = answer.map_err(|fault| fault.to_string())?;
        let meant = self.meaning.apply(at.index.0, command);
        let Some(answer) = answer.filter(|answer| *answer != meant) else { return Ok(()) };
        Err(format!(
            "{command:?} at {} returns {answer:?}, but the reference model returns {meant:?}",
            at.index
        ))
    }

    /// Tells the next command, asks what has become of it, and restores the store from its snapshot: an empty one, and one that
    /// lacks only this command.
    fn check(&mut self, line: &Line, sequences: &Sequences) -> Result<(), String> {
        let behind = self.store.clone();
        self.tell(line)?;
        sequences.answered.of(self, || self.clone().tell(&sequences.questions))?;
        let noted = self.store.members();
        if !noted.iter().eq(self.meaning.notes().iter().map(|(member, note)| (*member, note))) {
            return Err(format!(
                "the member metadata is {noted:?}, but the reference model has {:?}",
                self.meaning.notes()
            ));
        }
        let sessions = self.store.sessions().len();
        let (_, meant) = self.meaning.len();
        if sessions != meant {
            return Err(format!("the store has {sessions} sessions, but the reference model has {meant}"));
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

/// All sequences of so many commands.
#[derive(Debug)]
pub struct Sequences {
    length: u64,
    commands: Vec<Line>,
    questions: Line,
    /// Whether a store answers them as it should. Many sequences lead to one store.
    answered: Remembered<Result<(), String>>,
    counters: Counters,
}

impl Sequences {
    /// Sequences of up to `length` commands after the beginning.
    #[must_use]
    pub fn new(length: u8) -> Sequences {
        let mut commands: Vec<Line> = commands().into_iter().map(Line::new).collect();
        commands.push(Line::passed_over());
        let questions = Line::new(questions());
        let answered = Remembered::everything();
        Sequences { length: u64::from(length), commands, questions, answered, counters: Counters::default() }
    }
}

impl Model for Sequences {
    type State = Told;
    /// The position of the command in the list.
    type Action = usize;

    fn init_states(&self) -> Vec<Told> {
        vec![Told::begin()]
    }

    fn actions(&self, told: &Told, actions: &mut Vec<usize>) {
        let is_over = told.store.applied().index.0 >= beginning().len() as u64 + self.length;
        if self.counters.expand() && !is_over && told.wrong.is_none() {
            actions.extend(0..self.commands.len());
        }
    }

    fn next_state(&self, told: &Told, action: usize) -> Option<Told> {
        let mut next = told.clone();
        let verdict = guarded(|| next.check(&self.commands[action], self));
        next.wrong = verdict.and_then(|verdict| verdict).err();
        self.counters.count(0);
        Some(next)
    }

    fn format_action(&self, action: &usize) -> String {
        let Line { command, bytes } = &self.commands[*action];
        if bytes.is_some() { format!("{command:?}") } else { "an entry without a store command".to_owned() }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("commands_do_what_they_mean", |_, told: &Told| told.wrong.is_none()),
            Property::sometimes("all_keys_are_gone", |_, told: &Told| told.meaning.len().0 == 0),
            Property::sometimes("all_sessions_are_over", |_, told: &Told| told.meaning.len().1 == 0),
        ]
    }
}

impl Explored for Sequences {
    const KINDS: &'static [&'static str] = &["apply"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, told: &Told) -> Option<String> {
        told.wrong.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bugs::{Bug, Injected, with_bug};

    /// Whether some sequence of up to `length` more commands shows that the store is wrong.
    fn finds_violation(told: &Told<Injected>, sequences: &Sequences, length: u8) -> bool {
        told.wrong.is_some()
            || (length > 0
                && sequences.commands.iter().any(|line| {
                    let mut next = told.clone();
                    next.wrong = next.check(line, sequences).err();
                    finds_violation(&next, sequences, length - 1)
                }))
    }

    #[test]
    fn sequences_of_two_commands_detect_wrong_stores() {
        let convicted = |bug| with_bug(bug, || finds_violation(&Told::begin(), &Sequences::new(2), 2));
        assert!(!convicted(None));
        let bugs = [
            Bug::RetriesApplied,
            Bug::OldRequestsApplied,
            Bug::SessionsNotInSnapshot,
            Bug::RevisionNotInSnapshot,
            Bug::RevisionCountsCommands,
            Bug::ComparesSeeSteps,
        ];
        for bug in bugs {
            assert!(convicted(Some(bug)), "{bug}");
        }
    }
}
