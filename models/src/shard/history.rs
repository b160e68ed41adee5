//! What the clients ask and learn, and the comparison with every serial order on one production store.
//!
//! Requests are transactions in the notation of [`script`]. A put writes the number of its client, counted from 1. The
//! initial keys have the value 0.

use dkv::codec::to_bytes;
use dkv::kv::{KeyRange, KeyValue, Revision, View};
use dkv::machine::{Command, Machine, OpOutcome, Outcome, Txn, TxnOutcome};
use dkv::raft::{EntryId, Term};
use dkv::shard::TxnError;

use crate::machine::script;
use crate::properties::PropertyFailure;

pub(super) const IN_MEMORY: &str = "the engine is in memory";

pub(super) fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(", "))
}

/// A key, its value and its version.
pub(super) fn record(KeyValue { key, record }: &KeyValue) -> String {
    format!("{}={}(v{})", key.escape_ascii(), record.value.escape_ascii(), record.version)
}

pub(super) fn parse(text: &str, value: usize) -> Txn {
    script::txn(text, &value.to_string())
}

/// Each group numbers its own revisions, so only keys, values and versions are compared.
pub(super) fn clear_revisions(kvs: &mut [KeyValue]) {
    for kv in kvs {
        kv.record.create_revision = Revision(0);
        kv.record.mod_revision = Revision(0);
    }
}

pub(super) fn without_revisions(mut outcome: TxnOutcome) -> TxnOutcome {
    for outcome in &mut outcome.outcomes {
        match outcome {
            OpOutcome::Range(range) => clear_revisions(&mut range.kvs),
            OpOutcome::Put(put) => clear_revisions(put.prev_kv.as_mut_slice()),
            OpOutcome::Deleted(deleted) => clear_revisions(&mut deleted.prev_kvs),
            OpOutcome::Txn(nested) => *nested = without_revisions(nested.clone()),
            _ => panic!("the model lacks {outcome:?}"),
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
    /// Whether this order runs a request that must have no effect, because it has failed or was never sent.
    fn has_failed_request(&self, history: &History) -> bool {
        self.steps.iter().any(|(client, _)| matches!(history[*client], Status::Unsent | Status::Failed(_)))
    }

    /// Whether this order gives the clients' answers and respects real time: a request runs after all those that
    /// were answered when it started.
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

pub(super) fn apply(store: &mut Machine, command: &Command) -> Outcome {
    let id = EntryId::new(Term(1), store.applied().index.next());
    store.apply(id, &to_bytes(command).into()).expect("the command is valid").outcome
}

/// An empty store at level 2.
pub(super) fn raised() -> Machine {
    let mut store = Machine::default();
    apply(&mut store, &script::command("raise", ""));
    store
}

/// The keys of a store, without their revisions.
pub(super) fn content(store: &Machine) -> Vec<KeyValue> {
    let mut content: Vec<_> =
        store.engine().range(&KeyRange::all()).collect::<Result<_, _>>().expect(IN_MEMORY);
    clear_revisions(&mut content);
    content
}

/// Every order of every subset of the requests.
pub(super) struct Reference(Vec<Serial>);

impl Reference {
    pub(super) fn new(prefix: &[Txn], requests: &[Txn]) -> Reference {
        let mut store = raised();
        let mut reference = Reference(Vec::new());
        for txn in prefix {
            apply(&mut store, &Command::Txn(txn.clone()));
        }
        reference.extend(&store, Serial::default(), requests);
        reference
    }

    /// Adds `serial`, which has led to `store`, and every longer order that begins with it.
    fn extend(&mut self, store: &Machine, mut serial: Serial, requests: &[Txn]) {
        for (client, txn) in requests.iter().enumerate().filter(|(at, _)| serial.clients & 1 << at == 0) {
            let mut store = store.clone();
            let mut longer = serial.clone();
            let Outcome::Txn(outcome) = apply(&mut store, &Command::Txn(txn.clone())) else {
                panic!("the store refuses {txn:?}")
            };
            longer.steps.push((client, without_revisions(outcome)));
            longer.clients |= 1 << client;
            self.extend(&store, longer, requests);
        }
        serial.content = content(store);
        self.0.push(serial);
    }

    /// Looks for a serial order that ends with `content` and explains the history. Each property narrows the orders
    /// that the one before it leaves, so the weakest broken one is reported.
    pub(super) fn check(&self, history: &History, content: &[KeyValue]) -> Result<(), PropertyFailure> {
        let mut orders: Vec<&Serial> = self.0.iter().collect();
        let mut require = |property, what: &str, holds: &dyn Fn(&Serial) -> bool| {
            orders.retain(|serial| holds(serial));
            if !orders.is_empty() {
                return Ok(());
            }
            let content = list(content.iter().map(record));
            Err(PropertyFailure { property, detail: format!("a fair run ends with {content}, which {what}") })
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
