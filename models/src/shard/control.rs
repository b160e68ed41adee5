//! The model of the control plane: every order of the members' steps and of a few events.
//!
//! The cluster is that of [`dkv::sim::control`]. Progress is checked by a fair run from every state.

use std::collections::HashSet;
use std::sync::Mutex;

use dkv::shard::{Cause, Job};
use dkv::sim::control::{self, Action};
use stateright::{Model, Property};

use super::bugs::{Injected, ShardBug, with_bug};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};
use crate::machine::{Violation, invariants};
use crate::support::guard::guarded;
use crate::support::interned::content_hash;

type Cluster = control::Cluster<Injected>;

#[derive(Debug)]
pub(super) struct Setup {
    pub(super) cluster: control::Setup,
    /// Whether all groups run before the prefix.
    pub(super) is_running: bool,
    pub(super) prefix: &'static [Action],
    /// The events of each sequence happen in their order, at any times.
    pub(super) sequences: &'static [&'static [Action]],
    pub(super) witnesses: &'static [&'static str],
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    cluster: Cluster,
    /// The rest of each sequence.
    left: Vec<&'static [Action]>,
    violation: Option<Violation>,
}

pub(super) struct ControlModel {
    setup: &'static Setup,
    bug: Option<ShardBug>,
    counters: Counters,
    /// The hashes of the clusters on fair runs that have succeeded. A later run stops when it reaches one of them.
    known_to_settle: Mutex<HashSet<u64>>,
}

impl ControlModel {
    pub(super) fn new(setup: &'static Setup, bug: Option<ShardBug>) -> ControlModel {
        ControlModel { setup, bug, counters: Counters::default(), known_to_settle: Mutex::default() }
    }

    /// Checks a state, and a fair run from it in which the members finish all their work.
    fn violation(&self, state: &State) -> Option<Violation> {
        let mut cluster = state.cluster.clone();
        let known_to_settle = || self.known_to_settle.lock().expect("no holder panics");
        let mut passed = Vec::new();
        cluster.check_suspensions();
        cluster.settle(|cluster| {
            let hash = content_hash(cluster);
            passed.push(hash);
            known_to_settle().contains(&hash)
        });
        if let Some(violation) = cluster.violation() {
            return Some(violation.clone());
        }
        if !cluster.was_outpaced() {
            known_to_settle().extend(passed);
            return None;
        }

        // Any scenario's keys can be copied during one suspension. So the writes may outpace the move only after a
        // timeout, when they have piled up while the slots were served again.
        let has_timeout = |sequences: &[&[Action]]| sequences.concat().contains(&Action::Elapse);
        let has_timed_out = has_timeout(self.setup.sequences) && !has_timeout(&state.left);
        if has_timed_out {
            return None;
        }
        Some(("every_change_ends", "the writes outpace the move".to_owned()))
    }
}

impl State {
    fn has_job(&self, is_wanted: fn(Job) -> bool) -> bool {
        self.cluster.steps().into_iter().any(|step| matches!(step, Action::Work(_, job) if is_wanted(job)))
    }
}

impl Model for ControlModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        with_bug(self.bug, || {
            let mut cluster = Cluster::new(self.setup.cluster);
            if self.setup.is_running {
                cluster.settle(|_| false);
            }
            for action in self.setup.prefix {
                assert!(cluster.perform(*action), "{action:?} is refused");
            }
            let state = State { cluster, left: self.setup.sequences.to_vec(), violation: None };
            vec![State { violation: self.violation(&state), ..state }]
        })
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if self.counters.expand() && state.violation.is_none() {
            actions.extend(state.cluster.steps());
            actions.extend(state.left.iter().filter_map(|events| events.first()));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let sequence = next.left.iter_mut().find(|events| events.first() == Some(&action));
        let is_event = sequence.is_some();
        if let Some(events) = sequence {
            *events = &events[1..];
        }

        let step = || next.cluster.perform(action).then(|| self.violation(&next));
        next.violation = match with_bug(self.bug, || guarded(step)) {
            Ok(Some(violation)) => violation,
            // The cluster refuses this action in this state.
            Ok(None) => return None,
            Err(detail) => Some(("no_panic", detail)),
        };
        self.counters.count(usize::from(is_event));
        Some(next)
    }

    fn properties(&self) -> Vec<Property<ControlModel>> {
        let all = vec![
            Property::sometimes("everything_completes", |_, state: &State| {
                state.left.iter().all(|events| events.is_empty()) && state.cluster.steps().is_empty()
            }),
            Property::sometimes("replica_is_lost", |_, state: &State| {
                state.cluster.map().groups.values().any(|placement| !placement.lost.is_empty())
            }),
            Property::sometimes("place_is_vacant", |_, state: &State| {
                state.cluster.map().groups.values().any(|placement| placement.vacancies() > 0)
            }),
            Property::sometimes("replica_is_relocated", |_, state: &State| {
                state.cluster.map().groups.values().any(|placement| !placement.leaving.is_empty())
            }),
            Property::sometimes("slots_are_resumed", |_, state: &State| {
                state.has_job(|job| matches!(job, Job::Resume(_)))
            }),
            Property::sometimes("copy_is_discarded", |_, state: &State| {
                state.has_job(|job| matches!(job, Job::Discard(_)))
            }),
            Property::sometimes("target_is_full", |_, state: &State| {
                state.cluster.map().cancellation().is_some_and(|it| matches!(it.cause, Cause::NoRoom(_)))
            }),
        ];
        let invariants = invariants! {
            bootstrapped_once needed_replica_kept one_owner no_acknowledged_write_lost every_group_has_a_leader
            every_change_ends suspension_is_bounded repair_fits no_panic
        };
        invariants.into_iter().chain(witnesses(all, self.setup.witnesses)).collect()
    }
}

impl Exhaustible for ControlModel {
    const KINDS: &'static [&'static str] = &["step", "event"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, detail)| detail.clone())
    }
}
