//! Checks the client history of a path with stateright's linearizability tester, as a cross-check of the
//! oracle.
//!
//! The oracle knows the committed log and needs no search. [`LinearizabilityTester`] sees only what clients
//! see. It searches for an order of the operations that respects real time and in which the production store
//! gives the same answers. That takes exponential time, so a history has at most [`CLIENTS_MAX`] clients with
//! [`OPERATIONS_MAX`] operations each, and ends before the first operation that does not fit.
//!
//! **An operation** is a read, or a proposal with all its retries. It returns with the first definite answer.
//! It stays open while an answer may still come or the outcome is unknowable (a session refuses an outdated
//! request whatever its outcome was). It is omitted if every attempt was refused or lost. The oracle checks
//! that such an operation had no effect.
//!
//! **Where the two differ.** The oracle rejects every history that the tester rejects. The converse does not
//! hold, because the oracle requires a read to see everything committed before it began, acknowledged or not.
//! [`Knowledge::Committed`] removes that difference by telling the tester of each write when it commits. The
//! oracle still requires more:
//!
//! - a read must not miss an entry without effect, such as a new leader's no-op ([`History::misses_nothing`]);
//! - a read must see only committed writes, while the tester lets an open write take effect early;
//! - a store must be correct even if no client reads it;
//! - a refused request must have no effect.
//!
//! Neither checks an answer given in a step that breaks another property. Left out: membership changes and
//! leadership transfers, which no client reads back.

use std::collections::BTreeMap;

use dkv::cluster::invariants::Ledger;
use dkv::kv::{self, Response};
use dkv::raft::invariants::Invariant;
use dkv::raft::{EntryId, Index, Payload, RequestId, Term};
use dkv::replica::{Failure, Reply, StateMachine};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use crate::cluster::member::{ClientAnswer, Subject};
use crate::configurations::Configuration;
use crate::direct::environment;
use crate::direct::memo::{Memo, Stepping};
use crate::inputs::actions::Action;
use crate::inputs::budgets::{Budget, Counts};
use crate::inputs::commands::{Command, Letters, View};
use crate::inputs::requests;
use crate::properties::{ANSWERS_ARE_TRUE, PropertyFailure};

/// The maximum number of clients in a history.
pub const CLIENTS_MAX: usize = 4;
/// The maximum number of operations per client.
pub const OPERATIONS_MAX: usize = 2;

/// A client operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// The proposal with this number, including its retries.
    Propose(u8),
    /// The read with this number.
    Read(u8),
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The store's response to a command.
    Applied(Response),
    /// The keys that a read returned.
    Saw(View),
}

/// An event of a history.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A client invokes an operation.
    Asked(Operation),
    /// The operation returns to its client.
    Told(Operation, Outcome),
    /// A write commits. Its client learns that later, or never.
    Committed(Operation, Outcome),
}

/// The result of the search for a linearization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Search {
    /// Whether some order of the operations explains all responses.
    pub is_linearizable: bool,
    /// The number of operations that were checked.
    pub operations: usize,
    /// Whether the history had further operations, which exceeded the limits.
    pub is_cut_off: bool,
}

/// When the tester learns that a write has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Knowledge {
    /// When its client gets the response.
    Told,
    /// When it commits.
    Committed,
}

/// The client history of a path, and the oracle's verdict on that path.
pub struct History {
    configuration: &'static Configuration,
    /// The store after the setup steps.
    store: Letters<kv::Shipped>,
    /// The events, in order.
    pub events: Vec<Event>,
    /// Operations that are known to have had no effect.
    void: Vec<Operation>,
    /// The violation at the end of the path, if any.
    pub broken: Option<PropertyFailure>,
    /// Whether the reads that were answered last saw exactly the data committed when they began. Such a read can have
    /// missed only entries without effect.
    pub misses_nothing: bool,
}

impl History {
    /// Replays `path` up to the first violation or disabled action, and records its history. Members have the currently
    /// active bug.
    #[must_use]
    pub fn of<P: Subject>(configuration: &Configuration, path: &[Action]) -> History {
        let configuration = configuration.leaked();
        let mut memo = Memo::<P>::new(Stepping::Memoised);
        let mut state = environment::initial_state(&mut memo, configuration);
        let store = store_at(&Letters::default(), state.ledger(), state.ledger().last().index);
        let mut attempts = Attempts::default();
        let mut committed_store = store.clone();
        let mut enabled = Vec::new();
        memo.answers = Some(Vec::new());
        let mut misses_nothing = false;

        for action in path {
            enabled.clear();
            environment::enabled(&state, &mut enabled);
            if state.violated.is_some() || !enabled.contains(action) {
                break;
            }

            let next = environment::step(&mut memo, &state, *action);
            attempts.invoke_for(*action, &state.spent, &next.spent);

            for entry in next.ledger().entries().skip(state.ledger().len()) {
                if let Payload::Command(command) = &entry.payload {
                    let response = committed_store.apply(entry.id, command).expect("memory does not fail");
                    attempts.commit(configuration, *command, response);
                } else {
                    committed_store.skip(entry.id).expect("memory does not fail");
                }
            }

            let answers = std::mem::take(memo.answers.as_mut().expect("answers are being collected"));
            // One step may answer several clients.
            let mut reads = answers.iter().filter_map(|told| {
                let read = requests::read_of(told.answer.request)?;
                Some((u64::from(state.promises.floors[read].saturating_sub(1)), &told.view.as_ref()?.1))
            });
            if reads.clone().next().is_some() {
                misses_nothing = reads
                    .all(|(floor, view)| *view == store_at(&store, state.ledger(), Index(floor)).query(&()));
            }
            if next.violated.as_ref().is_none_or(|broken| concerns_clients(broken)) {
                for told in answers {
                    attempts.respond(told);
                }
            }
            state = next;
        }

        let broken = state.violated.as_ref().map(|broken| PropertyFailure::clone(broken));
        let void = attempts.void();
        History { configuration, store, events: attempts.events, void, broken, misses_nothing }
    }

    /// Whether the oracle found a violation of a property that clients can observe.
    #[must_use]
    pub fn is_wrong(&self) -> bool {
        self.broken.as_ref().is_some_and(concerns_clients)
    }

    /// Searches for an order of the operations that explains the responses.
    ///
    /// # Panics
    /// The history has a response without an invocation.
    #[must_use]
    pub fn search(&self, knowledge: Knowledge) -> Search {
        let spec = Sequential { store: self.store.clone(), configuration: self.configuration };
        let mut tester = LinearizabilityTester::new(spec);
        let mut clients: Vec<Client> = Vec::new();
        let mut is_cut_off = false;
        for event in &self.events {
            match event {
                Event::Asked(operation) if self.void.contains(operation) => {}
                Event::Asked(operation) => {
                    let client = clients.iter().position(Client::is_free).unwrap_or(clients.len());
                    if client == CLIENTS_MAX {
                        is_cut_off = true;
                        break;
                    }
                    if client == clients.len() {
                        clients.push(Client::default());
                    }
                    clients[client].pending = Some(*operation);
                    clients[client].invoked += 1;
                    tester.on_invoke(client, *operation).expect("the client is free");
                }
                Event::Committed(..) if knowledge == Knowledge::Told => {}
                Event::Told(operation, outcome) | Event::Committed(operation, outcome) => {
                    let client = clients.iter().position(|client| client.pending == Some(*operation));
                    let Some(client) = client else {
                        assert!(knowledge == Knowledge::Committed, "every response has an invocation");
                        continue;
                    };
                    clients[client].pending = None;
                    tester.on_return(client, outcome.clone()).expect("the client waits");
                }
            }
        }
        Search { is_linearizable: tester.is_consistent(), operations: tester.len(), is_cut_off }
    }
}

/// A client of the tester, which has one operation pending at a time.
#[derive(Default)]
struct Client {
    pending: Option<Operation>,
    invoked: usize,
}

impl Client {
    fn is_free(&self) -> bool {
        self.pending.is_none() && self.invoked < OPERATIONS_MAX
    }
}

/// A copy of `store` that has applied the committed entries up to index `to`.
fn store_at(store: &Letters<kv::Shipped>, ledger: &Ledger<Command>, to: Index) -> Letters<kv::Shipped> {
    let mut store = store.clone();
    let from = store.applied().index;
    for entry in ledger.entries().filter(|entry| entry.id.index > from && entry.id.index <= to) {
        let applied = match &entry.payload {
            Payload::Command(command) => store.apply(entry.id, command).map(|_| ()),
            Payload::Noop | Payload::Configuration(_) => store.skip(entry.id),
        };
        applied.expect("memory does not fail");
    }
    store
}

/// Whether the violated property is about the answers to clients.
fn concerns_clients(broken: &PropertyFailure) -> bool {
    let names = [Invariant::Linearizable.name(), Invariant::ExactlyOnce.name(), ANSWERS_ARE_TRUE];
    names.contains(&broken.property)
}

/// Builds a history from the attempts of each operation: its first request and its retries.
#[derive(Default)]
struct Attempts {
    events: Vec<Event>,
    open: BTreeMap<Operation, Attempt>,
}

#[derive(Default)]
struct Attempt {
    /// The number of requests that are unanswered or have an unknown outcome.
    open: usize,
    /// The number of requests sent.
    sent: usize,
    is_committed: bool,
    is_answered: bool,
}

impl Attempts {
    /// Records the requests that `action` sends. The budgets spent `before` and `after` it give their numbers.
    fn invoke_for(&mut self, action: Action, before: &Counts, after: &Counts) {
        match action {
            Action::Propose { .. } => {
                for number in before.get(Budget::Proposals) + 1..=after.get(Budget::Proposals) {
                    self.invoke(Operation::Propose(number));
                }
            }
            Action::Retry { of, .. } => self.invoke(Operation::Propose(of)),
            Action::Read { .. } => self.invoke(Operation::Read(after.get(Budget::Reads) - 1)),
            _ => {}
        }
    }

    fn invoke(&mut self, operation: Operation) {
        let attempt = self.open.entry(operation).or_insert_with(|| {
            self.events.push(Event::Asked(operation));
            Attempt::default()
        });
        attempt.open += 1;
        attempt.sent += 1;
    }

    /// Records that a command has committed. Only its first commit takes effect.
    fn commit(&mut self, configuration: &Configuration, command: Command, response: Response) {
        let proposes_command = |operation: &Operation| match operation {
            Operation::Propose(number) => configuration.command(*number) == command,
            Operation::Read(_) => false,
        };
        let Some((operation, attempt)) =
            self.open.iter_mut().find(|(operation, _)| proposes_command(operation))
        else {
            return;
        };
        if !attempt.is_answered && !attempt.is_committed {
            attempt.is_committed = true;
            self.events.push(Event::Committed(*operation, Outcome::Applied(response)));
        }
    }

    fn respond(&mut self, told: ClientAnswer) {
        let Some(operation) = operation_of(told.answer.request) else { return };
        let Some(attempt) = self.open.get_mut(&operation) else { return };
        let outcome = match (told.answer.outcome, told.view) {
            // The session has moved on. This attempt had no effect, but an earlier one may have had.
            (Ok(Reply::Applied { response, .. }), _)
                if attempt.sent > 1 && matches!(response.outcome, kv::Outcome::Refused(_)) =>
            {
                return;
            }
            (Ok(Reply::Applied { response, .. }), _) => Outcome::Applied(response),
            (Ok(Reply::Read { .. }), Some((_, view))) => Outcome::Saw(view),
            (Err(Failure::Refused(_) | Failure::Lost), _) => {
                attempt.open = attempt.open.saturating_sub(1);
                return;
            }
            // The outcome is unknown, so the attempt stays open.
            _ => return,
        };
        if !attempt.is_answered {
            attempt.is_answered = true;
            self.events.push(Event::Told(operation, outcome));
        }
    }

    /// The operations whose attempts were all refused or lost.
    fn void(&self) -> Vec<Operation> {
        let is_void = |attempt: &Attempt| attempt.open == 0 && !attempt.is_answered;
        self.open.iter().filter(|(_, attempt)| is_void(attempt)).map(|(operation, _)| *operation).collect()
    }
}

fn operation_of(request: RequestId) -> Option<Operation> {
    let number = |number: usize| u8::try_from(number).expect("requests are few");
    let proposal = requests::proposal_of(request).map(|of| Operation::Propose(number(of)));
    proposal.or_else(|| requests::read_of(request).map(|of| Operation::Read(number(of))))
}

/// The sequential specification: the production store, running one operation at a time.
#[derive(Clone)]
struct Sequential {
    store: Letters<kv::Shipped>,
    configuration: &'static Configuration,
}

impl SequentialSpec for Sequential {
    type Op = Operation;
    type Ret = Outcome;

    fn invoke(&mut self, operation: &Operation) -> Outcome {
        match operation {
            Operation::Propose(number) => {
                let command: Command = self.configuration.command(*number);
                let id = EntryId::new(Term(1), Index(self.store.applied().index.0 + 1));
                Outcome::Applied(self.store.apply(id, &command).expect("memory does not fail"))
            }
            Operation::Read(_) => Outcome::Saw(self.store.query(&())),
        }
    }
}
