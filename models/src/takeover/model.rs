//! Connects the parties, and states the properties.

use std::collections::{BTreeSet, HashSet};
use std::sync::Mutex;

use dkv::kv::Revision;
use dkv::machine::{Level, Sizes};
use dkv::takeover::{AccountsMark, Command, Phase};
use stateright::{Model, Property};

use super::bugs::{Injected, TakeoverBug, with_bug};
use super::etcd::{Etcd, Reply};
use super::leader::cancel;
use super::scenarios::Scenario;
use super::state::{Action, Request, State, Writer};
use super::store::{CLUSTER, Store, start};
use super::watcher::Watcher;
use super::{Checked, audit, probes};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};
use crate::machine::{IN_MEMORY, checked, ensure, invariants, shown};
use crate::support::interned::content_hash;

/// No first copy of a scenario takes this many steps, unless it never ends.
const SETUP_STEPS_MAX: usize = 100;

pub(crate) struct TakeoverModel {
    scenario: &'static Scenario,
    bug: Option<TakeoverBug>,
    /// The hashes of the pairs of stores that have passed the audit. Many states share one pair.
    audited: Mutex<HashSet<u64>>,
    counters: Counters,
}

impl TakeoverModel {
    pub(crate) fn new(scenario: &'static Scenario, bug: Option<TakeoverBug>) -> TakeoverModel {
        TakeoverModel { scenario, bug, audited: Mutex::default(), counters: Counters::default() }
    }

    fn set_up(&self, state: &mut State) -> Checked {
        let scenario = self.scenario;
        if scenario.has_single_probes {
            probes::check_once()?;
        }
        state.commit(&start(CLUSTER, 1))?;
        let mut steps = 0;
        while scenario.is_following
            && let Some(action) = state.leader_actions().into_iter().next()
        {
            state.lead(action)?;
            steps += 1;
            ensure!(leader_is_never_stuck, steps < SETUP_STEPS_MAX, "the first copy does not end");
        }
        state.watcher =
            scenario.has_watcher.then(|| Watcher::new(&state.store, state.store.revision().next()).into());
        state.shown = None;
        self.check(state)
    }

    /// The requests of `dkv takeover`, and the lifts of the leader.
    fn requests(state: &State) -> Vec<Request> {
        let takeover = state.store.takeover();
        let budget = state.budget;
        let mut commands = Vec::from_iter(match takeover.phase {
            Phase::Following if budget.attempts > 0 => {
                Some(Command::Hold { attempt: takeover.attempts + 1, millis: 1 })
            }
            Phase::Switching if budget.cancels > 0 => Some(cancel(takeover.attempts)),
            Phase::Aborted if budget.starts > 0 => Some(start(CLUSTER, 1 + u32::from(budget.starts))),
            _ => None,
        });
        if takeover.phase.is_running() && budget.aborts > 0 {
            commands.push(Command::Abort);
        }
        let lifts = state.etcd.alarms.iter().copied().filter(|alarm| takeover.may_lift::<Injected>(*alarm));
        commands
            .into_iter()
            .map(|command| Request::Proposal(command.into()))
            .chain(lifts.map(Request::Lift))
            .collect()
    }

    /// Returns whether the receiver has accepted the request.
    fn deliver(&self, state: &mut State, request: &Request) -> Checked<bool> {
        match request {
            Request::Proposal(command) => return state.commit(command),
            Request::Write(number) => return Ok(state.write_to_etcd(self.scenario, *number)? == Reply::Done),
            Request::Raise(alarm) => state.raise(*alarm),
            Request::Lift(alarm) => state.etcd = state.etcd.changed(|etcd| _ = etcd.alarms.remove(alarm)),
        }
        Ok(true)
    }

    fn perform(&self, state: &mut State, action: Action) -> Checked {
        match action {
            Action::Leader(action) => state.lead(action)?,
            Action::Client(action) => state.serve(self.scenario, action)?,
            Action::Send { request, is_late } => {
                if let Request::Proposal(command) = &request {
                    state.budget.spend_on(command);
                }
                if is_late {
                    state.budget.late_requests -= 1;
                    state.late.insert(request);
                } else {
                    self.deliver(state, &request)?;
                }
            }
            // A refused request stays on its way. That adds no state, and includes the case that it never arrives.
            Action::Arrive(request) => {
                if self.deliver(state, &request)? {
                    state.late.remove(&request);
                    state.shown = Some(match request {
                        Request::Proposal(_) if state.successor.is_some() => "dead_leader_switches",
                        Request::Proposal(_) => "late_proposal_counts",
                        Request::Raise(_) => "fence_is_late",
                        Request::Lift(_) => "lift_is_late",
                        Request::Write(_) => "write_is_late",
                    });
                }
            }
            Action::RaiseForeignFence => {
                state.budget.foreign_fences -= 1;
                state.raise(audit::FOREIGN_FENCE);
            }
            Action::Sweep => {
                let compacted = Revision(state.store.compacted());
                state.store =
                    state.store.changed(|it| _ = it.machine.sweep(compacted, usize::MAX).expect(IN_MEMORY));
            }
        }
        self.check(state)
    }

    fn check(&self, state: &State) -> Checked {
        let audited = || self.audited.lock().expect("no thread panics with the lock");
        let stores = content_hash(&(&state.store, &state.etcd, &state.successor));
        if !audited().contains(&stores) {
            audit::check(&state.store, &state.etcd, state.reference())?;
            // An injected bug must do harm in a real run, which a probe would cut short.
            if self.bug.is_none() {
                probes::check(&state.store, state.reference())?;
            }
            audited().insert(stores);
        }
        state.check_idle_leader()
    }
}

impl Model for TakeoverModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let scenario = self.scenario;
        let mut etcd = Etcd { removal: scenario.removal, ..Etcd::default() };
        for (number, request) in scenario.initial.iter().enumerate() {
            assert_eq!(etcd.execute(request, &format!("i{number}")), Reply::Done, "{request}");
        }
        let mut sizes = Sizes::PRODUCTION;
        sizes.batch_bytes = scenario.batch_bytes;
        sizes.keys_per_step = 1;

        let mut state = State {
            etcd: etcd.into(),
            store: Store::new(Level::EPOCHS, sizes).into(),
            successor: None,
            surveyed: AccountsMark::default(),
            session: None,
            late: BTreeSet::new(),
            etcd_requests: 0,
            writer: Writer::default(),
            reader: None,
            watcher: None,
            budget: scenario.budget,
            shown: None,
            violation: None,
        };
        state.violation = with_bug(self.bug, || checked(|| self.set_up(&mut state)));
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if !self.counters.expand() || state.violation.is_some() {
            return;
        }
        actions.extend(state.client_actions(self.scenario).into_iter().map(Action::Client));
        actions.extend(with_bug(self.bug, || state.leader_actions()).into_iter().map(Action::Leader));
        for request in with_bug(self.bug, || TakeoverModel::requests(state)) {
            actions.push(Action::Send { request: request.clone(), is_late: false });
            if state.budget.late_requests > 0 {
                actions.push(Action::Send { request, is_late: true });
            }
        }
        actions.extend(state.leader_faults().into_iter().map(Action::Leader));
        actions.extend(state.late.iter().cloned().map(Action::Arrive));
        if state.budget.foreign_fences > 0 {
            actions.push(Action::RaiseForeignFence);
        }
        // Only a watcher can tell whether the compacted rows are still there.
        if state.watcher.is_some() {
            actions.push(Action::Sweep);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = State { shown: None, ..state.clone() };
        let unchanged = content_hash(&next);
        next.violation = with_bug(self.bug, || checked(|| self.perform(&mut next, action)));
        next.shown = next.shown.filter(|name| self.scenario.witnesses.contains(name));
        if content_hash(&next) == unchanged {
            return None;
        }
        self.counters.count(usize::from(next.budget != state.budget));
        Some(next)
    }

    fn format_action(&self, action: &Action) -> String {
        action.to_string()
    }

    fn properties(&self) -> Vec<Property<TakeoverModel>> {
        let invariants = invariants!(
            no_write_lost writes_apply_once one_store_takes_writes revisions_have_one_meaning history_is_kept
            watches_are_complete reads_are_linearizable failed_fences_can_be_lifted leases_hold_their_keys
            accounts_match snapshots_load valid_steps_are_accepted leader_is_never_stuck refusals_match
            copies_are_safe no_panic
        );
        let all = shown!(
            copy_ends revision_is_divided clear_is_divided compaction_passes_follower lease_ends survey_cancels
            switches later_attempt_switches dead_leader_switches late_proposal_counts fence_is_late lift_is_late
            write_is_late write_meets_fence dkv_takes_write mirror_is_read read_spans_switch watcher_is_ended
        );
        invariants.into_iter().chain(witnesses(all, self.scenario.witnesses)).collect()
    }
}

impl Exhaustible for TakeoverModel {
    const KINDS: &'static [&'static str] = &["free", "budgeted"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
