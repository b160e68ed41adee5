//! The states, actions and properties of the model.

use std::sync::Arc;

use dkv::machine::{Level, Sizes, Txn};
use dkv::replica::Failure;
use dkv::shard::{
    Call, Cause, Change, Command, Cursor, GroupId, Map, Page, Reply, Request, Slots, TxnError, TxnId, slot_of,
};
use stateright::{Model, Property};

use super::bugs::{ShardBug, with_bug};
use super::cluster::{Cluster, DATA_GROUPS, Steps};
use super::history::{History, Reference, Status, answered, parse};
use super::task::{Progress, Role, Stepped, Task};
use crate::checker::exhaust::{Counters, Explored, witnesses};
use crate::machine::sizes;
use crate::properties::Broken;
use crate::support::cache::Remembered;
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
    /// So many of the clients start as if they had met a conflict.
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
    /// Sorted, as are the strays.
    pub(super) tasks: Vec<Hashed<Task>>,
    /// The commands in the network that no task waits for. Each applies later or never.
    pub(super) strays: Vec<Hashed<Call>>,
    pub(super) history: Hashed<History>,
    moves_begun: usize,
    pub(super) budget: Budget,
    pub(super) violation: Option<Hashed<Broken>>,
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

fn command(call: &Call) -> Option<&Command> {
    if let Request::Propose(command) = &call.1 { Some(command) } else { None }
}

impl State {
    /// The property that the state violates.
    pub(crate) fn broken(&self) -> Option<&'static str> {
        self.violation.as_ref().map(|broken| broken.property)
    }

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

    /// A request starts as late as it can, which leaves the fewest orders that explain it.
    fn mark_sent(&mut self, role: Role) {
        if let Role::Client(client) = role
            && self.history[client] == Status::Unsent
        {
            self.set_status(client, Status::Open { after: answered(&self.history) });
        }
    }

    fn absorb(&mut self, role: Role, Stepped { task, background, result }: &Stepped) {
        self.tasks.extend(task.clone());
        self.tasks.sort_by_key(|task| (task.role, content_hash(task)));
        background.iter().for_each(|call| self.add_stray(call));
        let (Role::Client(client), Some(result)) = (role, result) else { return };
        let status = match (result, &self.history[client]) {
            (Err(TxnError::Unknown), _) => return,
            (Err(error), _) => Status::Failed(*error),
            (Ok(outcome), &Status::Open { after }) => Status::Answered { after, outcome: outcome.clone() },
            (Ok(_), status) => unreachable!("an answer needs a call, but the client is {status:?}"),
        };
        self.set_status(client, status);
    }

    fn commands(&self) -> impl Iterator<Item = &Command> {
        self.tasks.iter().flat_map(|task| task.pending()).filter_map(|(_, call, _)| command(call))
    }

    fn imports(&self, is_wanted: impl Fn(&Page) -> bool) -> bool {
        self.commands().any(|command| matches!(command, Command::Import { page, .. } if is_wanted(page)))
    }

    /// Whether a committed transaction has a lock that its record names, or one that it does not name.
    fn has_lock_after_commit(&self, is_named: bool) -> bool {
        let mut decisions = self.cluster.data_groups().flat_map(|(_, group)| &group.decisions);
        decisions.any(|(txn, record)| {
            record.iter().any(|vote| {
                let lock = self.cluster.group(vote.group).locks.get(txn);
                lock.is_some_and(|index| (*index == vote.prepared) == is_named)
            })
        })
    }

    /// Whether a client's coordinator has ended without a definite result.
    fn has_unknown_outcome(&self) -> bool {
        self.history.iter().enumerate().any(|(client, status)| {
            matches!(status, Status::Open { .. })
                && self.tasks.iter().all(|it| it.role != Role::Client(client))
        })
    }

    fn has_commit(&self) -> bool {
        self.cluster.data_groups().any(|(_, group)| !group.decisions.is_empty())
    }
}

pub(crate) struct ShardModel {
    setup: &'static Setup,
    bug: Option<ShardBug>,
    counters: Counters,
    reference: Reference,
    steps: Steps,
    tasks: Remembered<Arc<Stepped>>,
    fair_runs: Remembered<Cluster>,
    verdicts: Remembered<Option<Hashed<Broken>>>,
}

impl Setup {
    fn prefix(&self) -> Vec<Txn> {
        self.prefix.iter().map(|text| parse(text, 0)).collect()
    }

    fn requests(&self) -> Vec<Txn> {
        self.requests.iter().zip(1..).map(|(text, client)| parse(text, client)).collect()
    }
}

impl ShardModel {
    pub(super) fn new(setup: &'static Setup, bug: Option<ShardBug>) -> ShardModel {
        ShardModel {
            setup,
            bug,
            counters: Counters::default(),
            reference: Reference::new(&setup.prefix(), &setup.requests()),
            steps: Steps::new(),
            tasks: Remembered::everything(),
            fair_runs: Remembered::everything(),
            verdicts: Remembered::everything(),
        }
    }

    fn events(&self, state: &State, add: &mut dyn FnMut(Event)) {
        let State { cluster, tasks, strays, history, budget, .. } = state;
        for task in tasks {
            for (at, call, progress) in task.pending() {
                let is_single = *progress == Progress::Sent;
                let command = command(call);
                let may_double = command.is_some_and(|command| !matches!(command, Command::Run { .. }));
                let faults = [(Fate::Lost, is_single), (Fate::Late, true), (Fate::Doubled, may_double)];
                add(Event::Call(task.clone(), at, Fate::Answered));
                for (fate, _) in faults.into_iter().filter(|(_, may)| *may && budget.faults > 0) {
                    add(Event::Call(task.clone(), at, fate));
                }
            }
            match task.role {
                Role::Client(client) if task.round.is_empty() => {
                    let may_run = history[client] == Status::Unsent || budget.retries > 0;
                    // A coordinator reads only the level, the groups' slots, and at level 3 the moves.
                    let is_alike = |a: &Hashed<Map>, b: &Hashed<Map>| {
                        (a.level, &a.groups) == (b.level, &b.groups)
                            && (a.level < Level::QUEUES || a.moves == b.moves)
                    };
                    for maps in cluster.maps().chunk_by(is_alike).filter(|_| may_run) {
                        add(Event::Resume(task.clone(), maps[0].clone()));
                    }
                }
                Role::Client(_) | Role::Mover(_) if budget.crashes > 0 => add(Event::Crash(task.clone())),
                _ => {}
            }
        }
        strays.chunk_by(|a, b| a == b).for_each(|copies| add(Event::Stray(copies[0].clone())));
        if budget.recoveries > 0 {
            cluster.open_transactions().for_each(|(txn, group)| add(Event::Recover(txn, group)));
        }
        if let Some((keys, to)) = self.setup.moves.get(state.moves_begun).filter(|_| !cluster.map().is_busy())
        {
            add(Event::BeginMove(keys, *to));
        }
        if budget.movers > 0 {
            let maps = cluster.maps().chunk_by(|a, b| a.moves == b.moves).map(|maps| &maps[0]);
            maps.filter(|map| map.is_busy()).for_each(|map| add(Event::StartMover(map.clone())));
        }
        if budget.raises > 0 {
            add(Event::Raise);
        } else if let Some(intent) = cluster.map().moves.first() {
            let events = [
                (budget.cancels, Event::Cancel(intent.epoch)),
                (budget.resumptions, Event::ResumeSlots(intent.from, intent.epoch)),
            ];
            events.into_iter().filter(|(left, _)| *left > 0).for_each(|(_, event)| add(event));
        }
        for group in DATA_GROUPS {
            let events = [
                (budget.compactions > 0, Event::Compact(group)),
                (self.setup.has_restarts, Event::Restart(group)),
            ];
            events.into_iter().filter(|(is_enabled, _)| *is_enabled).for_each(|(_, event)| add(event));
        }
    }

    /// Records the progress of one call, if any, steps the task, and adds it to the state.
    fn advance(
        &self,
        state: &mut State,
        task: &Hashed<Task>,
        map: &Hashed<Map>,
        news: Option<(usize, Progress)>,
    ) {
        let stepped = self.tasks.of(&(task, map, &news), || {
            let mut task = Task::clone(task);
            if let Some((at, progress)) = news.clone() {
                task.round[at].1 = progress;
            }
            Arc::new(task.advance(map))
        });
        state.absorb(task.role, &stepped);
    }

    fn perform(&self, state: &mut State, event: Event) {
        let steps = &self.steps;
        let latest = state.cluster.map().clone();
        match event {
            Event::Resume(task, map) => {
                if let Role::Client(client) = task.role
                    && state.history[client] != Status::Unsent
                {
                    state.budget.retries -= 1;
                    state.set_status(client, Status::Unsent);
                }
                state.remove_task(&task);
                self.advance(state, &task, &map, None);
            }
            Event::Call(task, at, fate) => {
                let call = &task.round[at].0;
                state.budget.faults -= u8::from(fate != Fate::Answered);
                state.mark_sent(task.role);
                if matches!(fate, Fate::Late | Fate::Doubled) {
                    state.add_stray(call);
                }
                let progress = match fate {
                    Fate::Answered => Progress::Replied(state.cluster.call(call, steps)),
                    Fate::Lost => Progress::Replied(Reply::Failed(Failure::Lost).into()),
                    Fate::Late => Progress::Replied(Reply::Failed(Failure::Unknown).into()),
                    Fate::Doubled => Progress::Doubled,
                };
                state.remove_task(&task);
                self.advance(state, &task, &latest, Some((at, progress)));
            }
            Event::Stray(call) => {
                let at = state.strays.iter().position(|known| *known == call);
                state.strays.remove(at.expect("an action names a stray of its state"));
                state.cluster.call(&call, steps);
            }
            Event::Crash(task) => {
                state.budget.crashes -= 1;
                state.mark_sent(task.role);
                state.remove_task(&task);
                task.pending().for_each(|(_, call, _)| state.add_stray(call));
            }
            Event::Recover(txn, group) => {
                state.budget.recoveries -= 1;
                self.advance(state, &Task::recovery(txn, group).into(), &latest, None);
            }
            Event::BeginMove(keys, to) => {
                let slots = keys.iter().map(|key| Slots::one(slot_of(key.as_bytes())));
                let slots = slots.fold(Slots::default(), |all, slot| all.union(&slot));
                state.moves_begun += 1;
                state.cluster.propose(GroupId::META, Command::Map(Change::MoveSlots { slots, to }), steps);
                let mover = Task::mover(&state.cluster.map().moves[0]);
                self.advance(state, &mover.into(), &latest, None);
            }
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
    fn violation(&self, State { cluster, history, .. }: &State) -> Option<Hashed<Broken>> {
        let check = || {
            cluster.check_owners()?;
            cluster.check_decisions()?;
            cluster.check_locks()?;
            // A late copy of `Enqueue` may close a circle. Its coordinator has moved on, so recovery removes it.
            if self.setup.budget.faults == 0 {
                cluster.check_deadlocks()?;
            }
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
            violation.unwrap_or_else(|detail| Some(Broken { property: "no_panic", detail }.into()));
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
        let all = vec![
            Property::sometimes("everything_completes", |model: &ShardModel, state: &State| {
                answered(&state.history).count_ones() as usize == state.history.len()
                    && state.moves_begun == model.setup.moves.len()
                    && !state.cluster.map().is_busy()
                    && state.cluster.open_transactions().next().is_none()
            }),
            Property::sometimes("half_finished", |_, state: &State| state.has_lock_after_commit(true)),
            Property::sometimes("late_prepare_locks_again", |_, state: &State| {
                state.has_lock_after_commit(false)
            }),
            Property::sometimes("unknown_and_committed", |_, state: &State| {
                state.has_unknown_outcome() && state.has_commit()
            }),
            Property::sometimes("unknown_and_aborted", |_, state: &State| {
                let has_abort = state.cluster.data_groups().all(|(_, group)| !group.aborted.is_empty());
                state.has_unknown_outcome() && has_abort && !state.has_commit()
            }),
            Property::sometimes("conflict", |_, state: &State| {
                state.history.contains(&Status::Failed(TxnError::Contended))
            }),
            Property::sometimes("reader_is_queued", |_, state: &State| {
                let mut calls = state.tasks.iter().flat_map(|task| &task.round);
                calls.any(|(_, progress)| {
                    matches!(progress, Progress::Replied(reply) if matches!(**reply, Reply::Prepared { verdicts: None, .. }))
                })
            }),
            Property::sometimes("lock_waits_its_turn", |_, state: &State| {
                state
                    .tasks
                    .iter()
                    .flat_map(|task| task.pending())
                    .any(|(_, call, _)| matches!(call.1, Request::StaleRead(_)))
            }),
            Property::sometimes("move_is_undone", |_, state: &State| {
                state.cluster.map().cancellation().is_some() && !state.cluster.map().is_busy()
            }),
            Property::sometimes("map_is_stale", |_, state: &State| {
                let mut calls = state.tasks.iter().flat_map(|task| task.pending());
                let is_outdated = |(group, request): &Call| {
                    let Request::Propose(Command::Run { scope, .. }) = request else { return false };
                    !scope.slots.intersects(&state.cluster.map().groups[group].slots)
                };
                calls.any(|(_, call, _)| is_outdated(call))
            }),
            Property::sometimes("request_meets_move", |_, state: &State| {
                state.history.contains(&Status::Failed(TxnError::Moving))
            }),
            Property::sometimes("freeze_meets_lock", |_, state: &State| {
                state.cluster.data_groups().all(|(_, group)| !group.locks.is_empty())
                    && state.commands().any(|command| matches!(command, Command::Freeze { .. }))
            }),
            Property::sometimes("last_page_has_changes", |_, state: &State| {
                state.imports(|page| page.is_last && page.puts.len() + page.deletes.len() > 0)
            }),
            Property::sometimes("copy_starts_again", |_, state: &State| {
                state.imports(|page| page.to == Cursor::Start)
            }),
            Property::sometimes("mover_outlives_its_move", |_, state: &State| {
                let current = state.cluster.map().moves.first().map(|intent| intent.epoch);
                state
                    .tasks
                    .iter()
                    .any(|task| matches!(task.role, Role::Mover(epoch) if Some(epoch) != current))
            }),
        ];
        let invariants = invariants! {
            strictly_serializable all_or_nothing no_acknowledged_write_lost errors_have_no_effect one_decision
            one_owner revisions_grow fair_run_ends_clean locks_are_limited no_deadlock no_panic
        };
        invariants.into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Explored for ShardModel {
    const KINDS: &'static [&'static str] = &["free", "budgeted"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|broken| broken.detail.clone())
    }
}
