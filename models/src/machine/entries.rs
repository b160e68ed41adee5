//! The model of entries: every short log over the commands of all four parts of the state machine.
//!
//! Each entry also goes through the apply loop over an engine that [fails](super::failing) at each access in turn, and
//! through the [released functions](super::released). Each state then meets reads over that engine.
//!
//! A step is a command of [`script`], a [change of the accounts](account_changes), or one of these:
//!
//! | step | meaning |
//! |---|---|
//! | `empty` | an entry of Raft's own |
//! | `as USER COMMAND`, `stamped COMMAND` | a command with its caller; a command with its proposer's clock |
//! | `identify`, `link`, `tidy`, `merge` | the commands of a link; the other cluster has written and deleted keys |
//! | `found`, `run TRANSACTION` | the store becomes a data group; a request within that group |
//! | `prepare TRANSACTION`, `abort` | the one transaction takes its lock, or loses it |

use dkv::apply::{ApplyLoop, Executor};
use dkv::auth::{Accounts, Caller};
use dkv::codec::kv::ApplyError;
use dkv::codec::to_bytes;
use dkv::geo;
use dkv::host::metadata::Roster;
use dkv::host::{self, ApplyWork};
use dkv::kv::{EngineError, Key, KeyRange, Revision, View};
use dkv::machine::{Meta, Outcome, ReferenceEngine, Refusal, Table, Tables, range_at};
use dkv::raft::{Bytes, Configuration, Entry, SnapshotMeta};
use dkv::shard::{self, Cursor, Part, Query, SLOTS, Slots, TxnId};
use dkv::sim::isolation::Anomaly;
use dkv::sim::links::{PREFIX, Region, Writes, write};
use dkv::state_machine::{Response, StateMachine};
use stateright::{Model, Property};

use super::entry::{Applied, Input};
use super::failing::{FailingEngine, check_failures};
use super::prepared::prepare;
use super::{
    IN_MEMORY, Violation, account_changes, checked, ensure, invariants, released, script, shown, witnesses,
};
use crate::checker::exhaust::{Counters, Exhaustible};

const IDENTIFY: geo::Command = geo::Command::Identify(1);

#[derive(Debug)]
pub(super) struct Setup {
    /// Every log starts with these steps.
    pub(super) prefix: &'static [&'static str],
    pub(super) alphabet: &'static [&'static str],
    /// How many steps of the alphabet follow.
    pub(super) length: u8,
    pub(super) witnesses: &'static [&'static str],
}

/// The executor of an apply loop that loads a store, and then applies one entry.
#[derive(Default)]
struct Recorder {
    store: FailingEngine,
    response: Option<Response>,
    published: Option<ReferenceEngine>,
    has_reported: bool,
}

impl Executor<FailingEngine> for Recorder {
    type Error = ApplyError;

    fn observe(
        &mut self,
        _: &Entry<Bytes>,
        response: Option<&Response>,
        _: &FailingEngine,
        _: &Configuration,
    ) -> Result<(), ApplyError> {
        self.response = response.cloned();
        Ok(())
    }

    fn load(&mut self, _: &SnapshotMeta) -> Result<FailingEngine, ApplyError> {
        Ok(self.store.clone())
    }

    fn publish(&mut self, _: Option<&Roster>, engine: &FailingEngine) {
        self.published = Some(engine.inner.clone());
    }

    fn report(&mut self, _: impl Iterator<Item = host::Input>) -> Result<(), ApplyError> {
        self.has_reported = true;
        Ok(())
    }

    fn write_snapshot(&mut self, _: FailingEngine, _: Configuration) -> Result<(), ApplyError> {
        unreachable!("no snapshot is ordered")
    }
}

/// Applies an entry through the production apply loop. If the engine fails, the loop must publish and report
/// nothing.
fn run_apply_loop(store: FailingEngine, entry: &Entry<Bytes>) -> Result<Applied, EngineError> {
    let empty: StateMachine<FailingEngine> = StateMachine::open(FailingEngine::default());
    // A flush would be due after any change, but an engine in memory must neither flush nor wait.
    let mut apply = ApplyLoop::new(empty, Roster::default(), 1);
    apply.push(ApplyWork::Load(SnapshotMeta { last: store.position().applied, ..SnapshotMeta::default() }));
    apply.push(ApplyWork::Entries { entries: vec![entry.clone()], wants_responses: false, snapshot: None });
    let mut recorder = Recorder { store, ..Recorder::default() };
    let result = apply.run(&mut recorder);
    match (result, recorder.published, recorder.has_reported) {
        (Ok(None), Some(engine), true) => Ok(Applied { response: recorder.response, engine }),
        (Err(ApplyError::Engine(error)), None, false) => Err(error),
        (result, ..) => panic!("a batch must be published and reported unless the engine fails: {result:?}"),
    }
}

/// The lock of the one transaction, for these operations.
fn lock(text: &str) -> (TxnId, Part) {
    prepare(&script::txn(text, "locked"), 1)
}

/// A cluster that is linked to that of the model.
fn peer() -> Region {
    let execute = |region: &mut Region, command: geo::Command| {
        region.execute::<geo::Shipped>(&command, &mut Writes::new()).expect("the geo model checks this");
    };
    let mut own = Region::raised();
    execute(&mut own, IDENTIFY);
    let link = [geo::Command::Identify(2), own.link(1), geo::Command::Tidy(2)];
    let writes = [write("/a", Some("peer"), 5), write("/b", Some("peer"), 5), write("/b", None, 6)];
    let mut peer = Region::raised();
    for command in link.into_iter().chain(writes) {
        execute(&mut peer, command);
    }
    peer
}

fn witness_of(response: &Response) -> Option<&'static str> {
    match response {
        Response::Machine(response) => match response.outcome {
            Outcome::Refused(Refusal::Auth(_)) => Some("entry_is_denied"),
            Outcome::Refused(_) => Some("entry_is_refused"),
            _ => None,
        },
        Response::Geo(_, reply) => match &**reply {
            geo::Reply::Merged(conflicts) => (!conflicts.is_empty()).then_some("merge_has_conflict"),
            geo::Reply::Written(..) => Some("write_is_stamped"),
            _ => None,
        },
        Response::Shard(_, reply) => (**reply == shard::Reply::Conflict).then_some("request_meets_lock"),
        _ => None,
    }
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct State {
    engine: ReferenceEngine,
    /// Whether the last step of the transaction was a `prepare`.
    is_locked: bool,
    steps_left: u8,
    /// The witness that the last step has shown.
    shown: Option<&'static str>,
    violation: Option<Violation>,
}

impl State {
    /// Applies an entry directly. The apply loop and the released functions must give the same response and store.
    fn apply(&mut self, text: &str, input: &Input) -> Result<(), Anomaly> {
        let mut machine: StateMachine = StateMachine::open(self.engine.clone());
        let entry = Entry { payload: input.payload(), ..script::entry_after(machine.applied(), &[]) };
        let response = machine.apply(&entry).expect(IN_MEMORY);
        let expected = Applied { response, engine: machine.engine().clone() };
        let found =
            check_failures(&self.engine, &format!("`{text}`"), &|store| run_apply_loop(store, &entry))?;
        ensure!(responses_match, found == expected, "the apply loop gives {found:?}, not {expected:?}");
        released::check(&self.engine, input, &entry, &expected)?;
        match input {
            Input::Shard(shard::Command::Prepare { .. }) => self.is_locked = true,
            Input::Shard(shard::Command::Abort(_)) => self.is_locked = false,
            _ => {}
        }
        self.shown = expected.response.as_ref().and_then(witness_of);
        self.engine = expected.engine;
        Ok(())
    }

    /// The transaction's lock and its rows must exist exactly from its `prepare` to its `abort`.
    fn check_lock(&self) -> Result<(), Anomaly> {
        let (txn, _) = lock("get a");
        let has_lock =
            check_failures(&self.engine, "the lookup of a lock", &|view| shard::has_lock(&view, txn))?;
        let mut rows = self.engine.rows(Table::Meta, Key::from(""));
        let has_rows = rows.any(|row| shard::is_lock_row(&row.expect(IN_MEMORY).0));
        ensure!(
            locks_match,
            has_lock == self.is_locked && has_rows == self.is_locked,
            "the lock exists: {has_lock}, its rows exist: {has_rows}, it should exist: {}",
            self.is_locked
        );
        Ok(())
    }
}

pub(super) struct EntriesModel {
    setup: &'static Setup,
    counters: Counters,
    alphabet: Vec<String>,
    peer: Region,
    queries: Vec<Query>,
}

impl EntriesModel {
    pub(super) fn new(setup: &'static Setup) -> EntriesModel {
        let (_, part) = lock("if a=1 then get *");
        let slots = part.scope.slots.clone();
        let queries = vec![
            Query::Describe,
            Query::Run { scope: part.scope.clone(), txn: script::txn("get *, get * count, get a at 2", "") },
            Query::Probe(part.clone()),
            Query::Confirm { part, chosen: vec![true], since: Revision::FIRST },
            Query::Changes { keys: KeyRange::all(), slot: None, from: Some(Revision::FIRST), prev_kv: true },
            Query::Export { epoch: 1, slots: slots.clone(), cursor: Cursor::Start },
            Query::Measure { slots, from: "".into() },
        ];
        let alphabet = script::expand(setup.alphabet);
        EntriesModel { setup, counters: Counters::default(), alphabet, peer: peer(), queries }
    }

    /// The next batch that the store would pull, if it has a link.
    fn next_batch(&self, engine: &ReferenceEngine) -> Option<geo::Batch> {
        let pull = geo::State::of(engine).expect(IN_MEMORY).pull(self.peer.state().id, PREFIX.as_bytes())?;
        self.peer.answer::<geo::Shipped>(&pull)
    }

    /// Parses a step. A put writes the index of the last applied entry, so that all values differ.
    pub(super) fn input(&self, text: &str, engine: &ReferenceEngine) -> Input {
        let value = engine.position().applied.index.0.to_string();
        let encoded = |text| to_bytes(&script::command(text, &value));
        let of_link = |command: geo::Command| Input::Encoded(command.to_entry());
        match text.split_once(' ').unwrap_or((text, "")) {
            ("empty", _) => Input::Empty,
            ("as", rest) => {
                let (user, command) = rest.split_once(' ').expect("a command follows the user");
                Input::Encoded(Caller::Certificate(user.to_owned()).wrap(&encoded(command)))
            }
            ("stamped", command) => {
                of_link(geo::Command::Write { clock: 1, command: encoded(command).into() })
            }
            ("identify", _) => of_link(IDENTIFY),
            ("link", _) => of_link(self.peer.link(2)),
            ("tidy", _) => of_link(geo::Command::Tidy(1)),
            ("merge", _) => {
                of_link(geo::Command::Merge(self.next_batch(engine).expect("the link is active")))
            }
            ("found", _) => Input::Shard(shard::Command::Found(Slots::range(0..SLOTS))),
            ("run", txn) => {
                let (_, part) = lock("get a");
                Input::Shard(shard::Command::Run { scope: part.scope, txn: script::txn(txn, &value) })
            }
            ("prepare", ops) => {
                let (txn, part) = lock(ops);
                Input::Shard(shard::Command::Prepare { txn, part, is_read_only: false })
            }
            ("abort", _) => {
                let (txn, _) = lock("get a");
                Input::Shard(shard::Command::Abort(txn))
            }
            _ => match account_changes::parse(text) {
                Some(change) => Input::Encoded(change.to_entry()),
                None => Input::Machine(script::command(text, &value)),
            },
        }
    }

    /// Runs every kind of read over an engine that fails at each access in turn. No read may hide the failure behind
    /// a wrong result.
    fn check_reads(&self, engine: &ReferenceEngine) -> Result<(), Anomaly> {
        for query in &self.queries {
            check_failures(engine, &format!("{query:?}"), &|view| {
                shard::answer::<shard::Shipped>(&view, query)
            })?;
        }
        let oldest = Meta::of(engine).expect(IN_MEMORY).compacted.unwrap_or(Revision::FIRST);
        for revision in (oldest.0..=engine.position().revision.0).map(Revision) {
            check_failures(engine, &format!("a read at {revision:?}"), &|view| {
                range_at(&view, &KeyRange::all(), revision).collect::<Result<Vec<_>, _>>()
            })?;
        }
        let own = geo::State::of(engine).expect(IN_MEMORY).id;
        if let Some(pull) = self.peer.state().pull(own, PREFIX.as_bytes()) {
            check_failures(engine, "a pull", &|view| {
                geo::read_batch::<geo::Shipped>(&view, &pull).map(Result::ok)
            })?;
        }
        check_failures(engine, "a read of the accounts", &|view| Accounts::of(&view))?;
        check_failures(engine, "a snapshot", &|view| StateMachine::<FailingEngine>::open(view).snapshot())?;
        Ok(())
    }

    /// The state after these steps, with the first violation of the steps or of the checks that follow them.
    fn after(&self, mut state: State, steps: &[String]) -> State {
        let run = || {
            for text in steps {
                let input = self.input(text, &state.engine);
                state.apply(text, &input)?;
            }
            state.check_lock()?;
            self.check_reads(&state.engine)
        };
        state.violation = checked(run);
        state
    }
}

impl Model for EntriesModel {
    type State = State;
    /// A position in the alphabet.
    type Action = usize;

    fn init_states(&self) -> Vec<State> {
        let state = State {
            engine: ReferenceEngine::default(),
            is_locked: false,
            steps_left: self.setup.length,
            shown: None,
            violation: None,
        };
        vec![self.after(state, &script::expand(self.setup.prefix))]
    }

    fn actions(&self, state: &State, actions: &mut Vec<usize>) {
        if self.counters.expand() && state.violation.is_none() && state.steps_left > 0 {
            actions.extend(0..self.alphabet.len());
        }
    }

    fn next_state(&self, state: &State, step: usize) -> Option<State> {
        self.counters.count(0);
        let next = State { steps_left: state.steps_left - 1, ..state.clone() };
        Some(self.after(next, &self.alphabet[step..=step]))
    }

    fn format_action(&self, step: &usize) -> String {
        format!("`{}`", self.alphabet[*step])
    }

    fn properties(&self) -> Vec<Property<EntriesModel>> {
        let all = shown! { entry_is_refused entry_is_denied write_is_stamped merge_has_conflict request_meets_lock };
        let invariants = invariants! { failures_are_reported responses_match released_functions_match locks_match no_panic };
        invariants.into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Exhaustible for EntriesModel {
    const KINDS: &'static [&'static str] = &["entry"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
