//! The model of races: coordinators, recoveries and movers run concurrently, and their calls meet faults.

mod situations;

use std::sync::Arc;

use dkv::machine::{Level, Sizes, Txn};
use dkv::replica::Failure;
use dkv::shard::{Call, Cause, Change, Command, GroupId, Map, Reply, Request, TxnError, TxnId};
use stateright::{Model, Property};

use self::situations::{move_witnesses, transaction_witnesses};
use super::bugs::{ShardBug, with_bug};
use super::cluster::{Cluster, DATA_GROUPS, Steps};
use super::history::{History, Reference, Status, answered, parse};
use super::task::{Progress, Role, Stepped, Task};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};
use crate::machine::sizes;
use crate::properties::PropertyFailure;
use crate::support::cache::Cache;
use crate::support::guard::guarded;
use crate::support::hashed::Hashed;
use crate::support::interned::content_hash;

/// How often each of these actions may happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    /// A coordinator goes on after a pause.
    pub(super) retries: u8,
    /// A call is lost, late or doubled.
    pub(super) faults: u8,
    /// A lock or a record is thought old.
    pub(super) recoveries: u8,
    /// A coordinator or a mover crashes.
    pub(super) crashes: u8,
    /// A further mover starts, even for a move that is complete.
    pub(super) movers: u8,
    pub(super) compactions: u8,
    /// An operator cancels a move, and a further mover starts.
    pub(super) cancels: u8,
    /// A source thinks that its slots have been suspended for too long.
    pub(super) resumptions: u8,
    /// The cluster goes from level 2 to level 3.
    pub(super) raises: u8,
}

/// The bounds of a scenario.
#[derive(Debug)]
pub(super) struct Setup {
    pub(super) level: Level,
    /// How many of the clients start as if they had met a conflict.
    pub(super) contended: usize,
    /// The requests that have run at the start. Each lies within one group.
    pub(super) prefix: &'static [&'static str],
    /// One request for each client.
    pub(super) requests: &'static [&'static str],
    /// The moves that an operator asks for, one after another: the keys whose slots move, and the target.
    pub(super) moves: &'static [(&'static [&'static str], GroupId)],
    /// Whether a data group may restart from its snapshot at any time.
    pub(super) has_restarts: bool,
    pub(super) sizes: fn(&mut Sizes),
    pub(super) budget: Budget,
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) cluster: Cluster,
    /// Sorted, as are the strays, so that states which differ only in this order are equal.
    pub(super) tasks: Vec<Hashed<Task>>,
    /// The commands in the network that no task waits for. Each applies later or never.
    pub(super) strays: Vec<Hashed<Call>>,
    pub(super) history: Hashed<History>,
    pub(super) moves_begun: usize,
    pub(super) budget: Budget,
    pub(super) violation: Option<Hashed<PropertyFailure>>,
}

/// What happens to a call.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fate {
    Answered,
    /// It fails, and never applies.
    Lost,
    /// Its outcome is unknown, and it stays in the network.
    Late,
    /// A copy enters the network.
    Doubled,
}

#[derive(Clone, PartialEq)]
pub(super) enum Event {
    /// A coordinator starts or goes on after a pause, with this map.
    Resume(Hashed<Task>, Hashed<Map>),
    /// The call at this position of a task's round meets its fate.
    Call(Hashed<Task>, usize, Fate),
    Stray(Hashed<Call>),
    Crash(Hashed<Task>),
    Recover(TxnId, GroupId),
    /// The meta group records the scenario's next move, and a mover starts.
    BeginMove(&'static [&'static str], GroupId),
    /// A mover starts for the first move of this map.
    StartMover(Hashed<Map>),
    Compact(GroupId),
    Restart(GroupId),
    Cancel(u64),
    ResumeSlots(GroupId, u64),
    Raise,
}

#[derive(Clone, PartialEq)]
pub(crate) struct Action(pub(super) Event);

/// The command of a call, unless it is a read.
pub(super) fn command(call: &Call) -> Option<&Command> {
    if let (_, Request::Propose(command)) = call { Some(command) } else { None }
}

impl State {
    /// The property that the state violates.
    pub(crate) fn broken(&self) -> Option<&'static str> {
        self.violation.as_ref().map(|broken| broken.property)
    }

    /// Leaves a call in the network. A read is dropped, because it has no effect and its reply has no receiver.
    fn add_stray(&mut self, call: &Hashed<Call>) {
        if command(call).is_some() {
            self.strays.push(call.clone());
            self.strays.sort_by_key(content_hash);
        }
    }

    fn remove_task(&mut self, task: &Hashed<Task>) {
        let at = self.tasks.iter().position(|known| known == task);
        self.tasks.remove(at.expect("an action names a task of its state"));
    }

    fn set_status(&mut self, client: usize, status: Status) {
        self.history = self.history.changed(|history| history[client] = status);
    }

    /// Marks a client's request as started. That happens as late as possible, at the first call, which leaves the
    /// fewest serial orders that can explain it.
    fn mark_sent(&mut self, role: Role) {
        if let Role::Client(client) = role
            && self.history[client] == Status::Unsent
        {
            self.set_status(client, Status::Open { after: answered(&self.history) });
        }
    }

    /// Adds a task to the state after its step, and records what its client has learned.
    fn record_step(&mut self, role: Role, stepped: &Stepped) {
        self.tasks.extend(stepped.task.clone());
        self.tasks.sort_by_key(|task| (task.role, content_hash(task)));
        for call in &stepped.background {
            self.add_stray(call);
        }

        let (Role::Client(client), Some(result)) = (role, &stepped.result) else { return };
        let status = match (result, &self.history[client]) {
            // The request may still take effect, so it stays open.
            (Err(TxnError::Unknown), _) => return,
            (Err(error), _) => Status::Failed(*error),
            (Ok(outcome), &Status::Open { after }) => Status::Answered { after, outcome: outcome.clone() },
            (Ok(_), status) => unreachable!("an answer needs a call, but the client is {status:?}"),
        };
        self.set_status(client, status);
    }
}

pub(crate) struct ShardModel {
    pub(super) setup: &'static Setup,
    bug: Option<ShardBug>,
    counters: Counters,
    reference: Reference,
    steps: Steps,
    // Caches of results that many states share.
    tasks: Cache<Arc<Stepped>>,
    fair_runs: Cache<Cluster>,
    verdicts: Cache<Option<Hashed<PropertyFailure>>>,
}

impl Setup {
    fn prefix(&self) -> Vec<Txn> {
        self.prefix.iter().map(|text| parse(text, 0)).collect()
    }

    fn requests(&self) -> Vec<Txn> {
        self.requests.iter().zip(1..).map(|(text, client)| parse(text, client)).collect()
    }
}

/// Lists the fates that each unanswered call of a task can meet.
fn call_events(state: &State, task: &Hashed<Task>, add: &mut dyn FnMut(Event)) {
    for (at, call, progress) in task.pending() {
        let mut add_fate = |fate| add(Event::Call(task.clone(), at, fate));
        add_fate(Fate::Answered);
        if state.budget.faults == 0 {
            continue;
        }

        // A call that has a copy may still apply, so it cannot fail as lost.
        if *progress == Progress::Sent {
            add_fate(Fate::Lost);
        }
        add_fate(Fate::Late);
        // A copy of a read has no effect. `Run` is not idempotent, so the model assumes that it is never sent twice.
        if command(call).is_some_and(|command| !matches!(command, Command::Run { .. })) {
            add_fate(Fate::Doubled);
        }
    }
}

/// Lists the maps with which a waiting coordinator can run, or the crash of a running coordinator or mover.
fn task_events(state: &State, task: &Hashed<Task>, add: &mut dyn FnMut(Event)) {
    match task.role {
        Role::Client(client) if task.round.is_empty() => {
            // The first attempt is free. Each further one needs the budget.
            if state.history[client] != Status::Unsent && state.budget.retries == 0 {
                return;
            }
            // Its map may be of any age.
            for maps in state.cluster.maps().chunk_by(|a, b| route_alike(a, b)) {
                add(Event::Resume(task.clone(), maps[0].clone()));
            }
        }
        Role::Client(_) | Role::Mover(_) if state.budget.crashes > 0 => add(Event::Crash(task.clone())),
        _ => {}
    }
}

/// Whether a coordinator acts the same with both maps. It reads only the level, the groups, and at level 3 the moves.
fn route_alike(a: &Map, b: &Map) -> bool {
    a.level == b.level && a.groups == b.groups && (a.level < Level::QUEUES || a.moves == b.moves)
}

impl ShardModel {
    pub(super) fn new(setup: &'static Setup, bug: Option<ShardBug>) -> ShardModel {
        ShardModel {
            setup,
            bug,
            counters: Counters::default(),
            reference: Reference::new(&setup.prefix(), &setup.requests()),
            steps: Steps::new(),
            tasks: Cache::everything(),
            fair_runs: Cache::everything(),
            verdicts: Cache::everything(),
        }
    }

    /// Lists the enabled events.
    fn events(&self, state: &State, add: &mut dyn FnMut(Event)) {
        for task in &state.tasks {
            call_events(state, task, add);
            task_events(state, task, add);
        }
        // Equal strays lead to the same state, so one of them stands for all.
        for copies in state.strays.chunk_by(|a, b| a == b) {
            add(Event::Stray(copies[0].clone()));
        }
        if state.budget.recoveries > 0 {
            for (txn, group) in state.cluster.open_transactions() {
                add(Event::Recover(txn, group));
            }
        }
        self.move_events(state, add);
        for group in DATA_GROUPS {
            if state.budget.compactions > 0 {
                add(Event::Compact(group));
            }
            if self.setup.has_restarts {
                add(Event::Restart(group));
            }
        }
    }

    /// Lists the events that begin, duplicate or interrupt a move, and the rise of the feature level.
    fn move_events(&self, state: &State, add: &mut dyn FnMut(Event)) {
        let State { cluster, budget, .. } = state;
        // The meta group refuses a move while another one is under way.
        if let Some((keys, to)) = self.setup.moves.get(state.moves_begun)
            && !cluster.map().is_busy()
        {
            add(Event::BeginMove(keys, *to));
        }

        // A further mover may start from any old map. Maps with the same moves give the same mover.
        if budget.movers > 0 {
            for maps in cluster.maps().chunk_by(|a, b| a.moves == b.moves) {
                if maps[0].is_busy() {
                    add(Event::StartMover(maps[0].clone()));
                }
            }
        }

        // Cancelling and resuming need level 3, so they wait for the raise.
        if budget.raises > 0 {
            add(Event::Raise);
        } else if let Some(intent) = cluster.map().moves.first() {
            if budget.cancels > 0 {
                add(Event::Cancel(intent.epoch));
            }
            if budget.resumptions > 0 {
                add(Event::ResumeSlots(intent.from, intent.epoch));
            }
        }
    }

    /// Records the progress of one call, if any, steps the task, and adds it to the state.
    fn advance(
        &self,
        state: &mut State,
        task: &Hashed<Task>,
        map: &Hashed<Map>,
        update: Option<(usize, Progress)>,
    ) {
        let stepped = self.tasks.of(&(task, map, &update), || {
            let mut task = Task::clone(task);
            if let Some((at, progress)) = update.clone() {
                let (_, recorded) = &mut task.round[at];
                *recorded = progress;
            }
            Arc::new(task.advance(map))
        });
        state.record_step(task.role, &stepped);
    }

    /// Lets the call at this position of a task's round meet its fate.
    fn resolve_call(&self, state: &mut State, task: &Hashed<Task>, at: usize, fate: Fate) {
        let latest = state.cluster.map().clone();
        let (call, _) = &task.round[at];
        if fate != Fate::Answered {
            state.budget.faults -= 1;
        }
        state.mark_sent(task.role);
        if matches!(fate, Fate::Late | Fate::Doubled) {
            state.add_stray(call);
        }

        let progress = match fate {
            Fate::Answered => Progress::Replied(state.cluster.call(call, &self.steps)),
            Fate::Lost => Progress::Replied(Reply::Failed(Failure::Lost).into()),
            Fate::Late => Progress::Replied(Reply::Failed(Failure::Unknown).into()),
            Fate::Doubled => Progress::Doubled,
        };
        state.remove_task(task);
        self.advance(state, task, &latest, Some((at, progress)));
    }

    /// Records a move of these keys' slots in the map, and starts its mover.
    fn begin_move(&self, state: &mut State, keys: &[&str], to: GroupId) {
        let map_before = state.cluster.map().clone();
        state.moves_begun += 1;
        state.cluster.begin_move(keys, to, &self.steps);
        let mover = Task::mover(&state.cluster.map().moves[0]);
        self.advance(state, &mover.into(), &map_before, None);
    }

    /// Carries out an enabled event, and charges it to the budget.
    fn perform(&self, state: &mut State, event: Event) {
        let steps = &self.steps;
        let latest = state.cluster.map().clone();
        match event {
            Event::Resume(task, map) => {
                // A retry is checked as a new request, because the attempt before it must have had no effect.
                if let Role::Client(client) = task.role
                    && state.history[client] != Status::Unsent
                {
                    state.budget.retries -= 1;
                    state.set_status(client, Status::Unsent);
                }
                state.remove_task(&task);
                self.advance(state, &task, &map, None);
            }
            Event::Call(task, at, fate) => self.resolve_call(state, &task, at, fate),
            Event::Stray(call) => {
                let at = state.strays.iter().position(|known| *known == call);
                state.strays.remove(at.expect("an action names a stray of its state"));
                state.cluster.call(&call, steps);
            }
            Event::Crash(task) => {
                state.budget.crashes -= 1;
                state.mark_sent(task.role);
                state.remove_task(&task);
                // The calls that it has sent may still apply.
                for (_, call, _) in task.pending() {
                    state.add_stray(call);
                }
            }
            Event::Recover(txn, group) => {
                state.budget.recoveries -= 1;
                self.advance(state, &Task::recovery(txn, group).into(), &latest, None);
            }
            Event::BeginMove(keys, to) => self.begin_move(state, keys, to),
            Event::StartMover(map) => {
                state.budget.movers -= 1;
                self.advance(state, &Task::mover(&map.moves[0]).into(), &map, None);
            }
            Event::Compact(group) => {
                state.budget.compactions -= 1;
                state.cluster.propose(group, Command::Compact(state.cluster.group(group).revision()), steps);
            }
            Event::Cancel(epoch) => {
                state.budget.cancels -= 1;
                let cancel = Change::Cancel { epoch, cause: Cause::Operator };
                state.cluster.propose(GroupId::META, Command::Map(cancel), steps);
                let map = state.cluster.map().clone();
                self.advance(state, &Task::mover(&map.moves[0]).into(), &map, None);
            }
            Event::ResumeSlots(group, epoch) => {
                state.budget.resumptions -= 1;
                state.cluster.propose(group, Command::Resume(epoch), steps);
            }
            Event::Raise => {
                state.budget.raises -= 1;
                state.cluster.raise(false);
            }
            Event::Restart(group) => state.cluster.restart(group, steps),
        }
    }

    /// Checks every state as a crash point of all procedures, whatever is left of the budget.
    fn violation(&self, State { cluster, history, .. }: &State) -> Option<Hashed<PropertyFailure>> {
        let check = || {
            cluster.check_owners()?;
            cluster.check_decisions()?;
            cluster.check_locks()?;
            // A late copy of `Enqueue` may close a circle. Its coordinator has moved on, so recovery removes it.
            if self.setup.budget.faults == 0 {
                cluster.check_deadlocks()?;
            }

            // Open transactions and moves hide the final content, so the history is compared after they have ended.
            let settled = self.fair_runs.of(cluster, || cluster.clone().settled(&self.steps));
            settled.check_owners()?;
            self.reference.check(history, &settled.content())?;
            cluster.check_revisions()?;
            settled.check_clean()
        };
        self.verdicts.of(&(cluster, history), || check().err().map(Hashed::from))
    }
}

/// One `always` property for each name that a violation can have, and one for any other name.
macro_rules! invariants {
    ($($name:ident)*) => {
        [
            $(Property::always(stringify!($name), |_, state: &State| {
                state.broken() != Some(stringify!($name))
            }),)*
            Property::always("no_violation", |_, state: &State| state.violation.is_none()),
        ]
    };
}

impl Model for ShardModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let requests = self.setup.requests().into_iter().enumerate();
        let mut state = State {
            cluster: with_bug(self.bug, || {
                Cluster::new(&self.setup.prefix(), sizes(self.setup.sizes), &self.steps)
            }),
            tasks: requests
                .map(|(client, txn)| Task::coordinator(client, txn, client < self.setup.contended).into())
                .collect(),
            strays: Vec::new(),
            history: vec![Status::Unsent; self.setup.requests.len()].into(),
            moves_begun: 0,
            budget: self.setup.budget,
            violation: None,
        };
        if self.setup.level >= Level::QUEUES {
            state.cluster.raise(true);
        }
        state.violation = with_bug(self.bug, || self.violation(&state));
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.counters.expand() && state.violation.is_none() {
            self.events(state, &mut |event| actions.push(Action(event)));
        }
    }

    fn next_state(&self, state: &State, Action(event): Action) -> Option<State> {
        let mut next = state.clone();
        let step = || {
            self.perform(&mut next, event);
            self.violation(&next)
        };
        let violation = with_bug(self.bug, || guarded(step));
        next.violation =
            violation.unwrap_or_else(|detail| Some(PropertyFailure { property: "no_panic", detail }.into()));
        self.counters.count(usize::from(next.budget != state.budget));
        Some(next)
    }

    fn format_action(&self, action: &Action) -> String {
        if let Event::Resume(task, _) = &action.0
            && let Role::Client(client) = task.role
        {
            return format!("{action:?}: `{}`", self.setup.requests[client]);
        }
        format!("{action:?}")
    }

    fn properties(&self) -> Vec<Property<ShardModel>> {
        let invariants = invariants! {
            strictly_serializable all_or_nothing no_acknowledged_write_lost errors_have_no_effect one_decision
            one_owner revisions_grow fair_run_ends_clean locks_are_limited no_deadlock no_panic
        };
        let mut all = transaction_witnesses();
        all.extend(move_witnesses());
        invariants.into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Exhaustible for ShardModel {
    const KINDS: &'static [&'static str] = &["free", "budgeted"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|broken| broken.detail.clone())
    }
}
