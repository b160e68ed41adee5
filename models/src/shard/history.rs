//! What the clients ask and learn, and the comparison with every serial order on one production store.
//!
//! ```text
//! [if KEYS=VALUE then] OPERATION, OPERATION… [else OPERATION, OPERATION…]
//! ```
//!
//! An operation is `put KEY`, `get KEYS` or `delete KEYS`. `KEYS` is one key, or `*` for all. A put writes the number of
//! its client, counted from 1. The initial keys have the value 0.

use dkv::codec::to_bytes;
use dkv::kv::{Compare, Delete, KeyRange, KeyValue, Members, Put, Range, Relation, Revision, Target, View};
use dkv::machine::{Command, Level, Machine, Op, OpOutcome, Outcome, Txn, TxnOutcome, members_digest};
use dkv::raft::{EntryId, Term};
use dkv::shard::TxnError;

use crate::properties::Broken;

pub(super) const IN_MEMORY: &str = "the engine is in memory";

pub(super) fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(", "))
}

/// A key, its value and its version.
pub(super) fn record(KeyValue { key, record }: &KeyValue) -> String {
    format!("{}={}(v{})", key.escape_ascii(), record.value.escape_ascii(), record.version)
}

pub(super) fn parse(text: &str, value: usize) -> Txn {
    let keys = |text: &str| if text == "*" { KeyRange::all() } else { KeyRange::One(text.into()) };
    let operation = |text: &str| match text.split_once(' ') {
        Some(("put", key)) => Op::Put(Put::new(key, value.to_string().as_str())),
        Some(("get", range)) => Op::Range(Range::new(keys(range)), None),
        Some(("delete", range)) => Op::Delete(Delete::new(keys(range))),
        _ => panic!("unknown operation {text:?}"),
    };
    let compare = |text: &str| {
        let (range, value) = text.strip_prefix("if ")?.split_once('=')?;
        Some(Compare { keys: keys(range), target: Target::Value(value.into()), relation: Relation::Equal })
    };
    let (condition, branches) = text.split_once(" then ").unwrap_or(("", text));
    let (then, otherwise) = branches.split_once(" else ").unwrap_or((branches, ""));
    let [then, otherwise] = [then, otherwise].map(|ops| ops.split_terminator(", ").map(operation).collect());
    Txn { compares: Vec::from_iter(compare(condition)), then, otherwise }
}

/// Each group numbers its own revisions, so only keys, values and versions are compared.
pub(super) fn clear_revisions(kvs: &mut [KeyValue]) {
    for kv in kvs {
        (kv.record.create_revision, kv.record.mod_revision) = (Revision(0), Revision(0));
    }
}

/// Of the operations that [`parse`] knows, only a read returns keys.
pub(super) fn without_revisions(mut outcome: TxnOutcome) -> TxnOutcome {
    for outcome in &mut outcome.outcomes {
        if let OpOutcome::Range(range) = outcome {
            clear_revisions(&mut range.kvs);
        }
    }
    outcome
}

/// What a client knows of its request. Each attempt is checked as a request of its own, which is the stricter check.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Status {
    /// No call of this attempt has left yet.
    Unsent,
    /// The request may or may not take effect. `after` has a bit for each client that had its answer at the start.
    Open { after: u8 },
    /// The client has its answer.
    Answered { after: u8, outcome: TxnOutcome },
    /// The client has this error, or would get it if its coordinator gave up now.
    Failed(TxnError),
}

/// The status of each client.
pub(super) type History = Vec<Status>;

/// A bit for each client that has its answer.
pub(super) fn answered(history: &History) -> u8 {
    let bits = history.iter().enumerate().filter(|(_, status)| matches!(status, Status::Answered { .. }));
    bits.map(|(client, _)| 1 << client).sum()
}

/// Some of the requests, run one after another on one store.
#[derive(Clone, Default)]
struct Serial {
    steps: Vec<(usize, TxnOutcome)>,
    /// A bit for each client in `steps`.
    clients: u8,
    content: Vec<KeyValue>,
}

impl Serial {
    fn has_failed_request(&self, history: &History) -> bool {
        self.steps.iter().any(|(client, _)| matches!(history[*client], Status::Unsent | Status::Failed(_)))
    }

    /// Whether it gives the clients' answers, and runs no request before one that was answered at its start.
    fn explains(&self, history: &History) -> bool {
        let mut earlier = 0;
        self.steps.iter().all(|(client, expected)| {
            let is_explained = match &history[*client] {
                Status::Open { after } => after & !earlier == 0,
                Status::Answered { after, outcome } => after & !earlier == 0 && outcome == expected,
                Status::Unsent | Status::Failed(_) => false,
            };
            earlier |= 1 << client;
            is_explained
        })
    }
}

fn apply(store: &mut Machine, command: &Command) -> Outcome {
    let id = EntryId::new(Term(1), store.applied().index.next());
    store.apply(id, &to_bytes(command).into()).expect("the command is valid").outcome
}

/// Every order of every subset of the requests.
pub(super) struct Reference(Vec<Serial>);

impl Reference {
    pub(super) fn new(prefix: &[Txn], requests: &[Txn]) -> Reference {
        let (mut store, mut reference) = (Machine::default(), Reference(Vec::new()));
        let digest = members_digest(&Members::default());
        apply(&mut store, &Command::Raise { level: Level::HISTORY, digest });
        prefix.iter().for_each(|txn| drop(apply(&mut store, &Command::Txn(txn.clone()))));
        reference.extend(&store, Serial::default(), requests);
        reference
    }

    fn extend(&mut self, store: &Machine, mut serial: Serial, requests: &[Txn]) {
        for (client, txn) in requests.iter().enumerate().filter(|(at, _)| serial.clients & 1 << at == 0) {
            let (mut store, mut longer) = (store.clone(), serial.clone());
            let Outcome::Txn(outcome) = apply(&mut store, &Command::Txn(txn.clone())) else {
                panic!("the store refuses {txn:?}")
            };
            longer.steps.push((client, without_revisions(outcome)));
            longer.clients |= 1 << client;
            self.extend(&store, longer, requests);
        }
        serial.content = store.engine().range(&KeyRange::all()).collect::<Result<_, _>>().expect(IN_MEMORY);
        clear_revisions(&mut serial.content);
        self.0.push(serial);
    }

    /// Looks for a serial order that ends with `content` and explains the history. Each property narrows the orders
    /// that the one before it leaves, so the weakest broken one is reported.
    pub(super) fn check(&self, history: &History, content: &[KeyValue]) -> Result<(), Broken> {
        let mut orders: Vec<&Serial> = self.0.iter().collect();
        let mut require = |property, what: &str, holds: &dyn Fn(&Serial) -> bool| {
            orders.retain(|serial| holds(serial));
            if !orders.is_empty() {
                return Ok(());
            }
            let content = list(content.iter().map(record));
            Err(Broken { property, detail: format!("a fair run ends with {content}, which {what}") })
        };
        let answered = answered(history);
        require("all_or_nothing", "no order of whole requests gives", &|serial| serial.content == content)?;
        require("no_acknowledged_write_lost", "lacks an acknowledged write", &|serial| {
            answered & !serial.clients == 0
        })?;
        require("errors_have_no_effect", "shows a request that has failed", &|serial| {
            !serial.has_failed_request(history)
        })?;
        require("strictly_serializable", "no order with the clients' answers and times gives", &|serial| {
            serial.explains(history)
        })
    }
}
