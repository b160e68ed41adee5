//! A stateright model of the production [`Host`](dkv::host::Host): `cargo model host`.
//!
//! The state is a `Cluster` of simulated servers, the same one that `dkv sim servers` moves at random. A
//! [`Scenario`] lists a few sequences of actions. The model explores every interleaving of those sequences with the
//! delivery of messages, and with a budget of lost and duplicated ones and of arbitrary hints from gossip.
//! The cluster checks each [`Property`](dkv::sim::servers::Property) after every step.
//!
//! Restrictions: links are FIFO, a clock advances only where a scenario says so, and workers finish at once unless the
//! scenario slows them down. The simulation has none of these restrictions.

mod admission;
pub mod bugs;
mod scenarios;
mod seeds;

use std::collections::{BTreeMap, BTreeSet};

use dkv::host::{CLOCK_DRIFT_PERCENT, Outcome, Reply, Ticket, Timeouts};
use dkv::machine::ReferenceEngine;
use dkv::raft::Refusal;
use dkv::replica::Failure;
use dkv::sim::servers::{self, Action, Call, Interval, Situation};
use dkv::state_machine::RuleSet;
use stateright::{Model, Property};

use self::bugs::{HostBug, Injected, with_bug};
use self::scenarios::{ELECTION, FAST_CLOCKS, HEARTBEAT, Step, Subject};
pub use self::scenarios::{SCENARIOS, Scenario};
use crate::checker::exhaust::{Counters, Exhaustible, watched};
use crate::checker::report::Report;
use crate::search::progress::Watch;

/// Without an active bug, [`Injected`] runs the rules that ship. Using one type halves the compile time.
type Cluster = servers::Cluster<ReferenceEngine, Injected, RuleSet<Injected>>;

fn empty_engine() -> ReferenceEngine {
    ReferenceEngine::default()
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    cluster: Cluster,
    /// How many steps of each sequence are done.
    done: Vec<usize>,
    drops_left: u8,
    duplicates_left: u8,
    hints_left: u8,
    replies: BTreeMap<Ticket, Outcome>,
    seen: BTreeSet<Situation>,
}

impl State {
    fn has_seen(&self, situation: Situation) -> bool {
        self.seen.contains(&situation)
    }

    fn lacked_space(&self, ticket: Ticket) -> bool {
        self.replies.get(&ticket) == Some(&Err(Failure::Refused(Refusal::NoRoom)))
    }

    fn has_succeeded(&self, ticket: Ticket) -> bool {
        self.replies.get(&ticket).is_some_and(|outcome| !matches!(outcome, Err(_) | Ok(Reply::Rejected(_))))
    }
}

/// An action of the cluster.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Move {
    action: Action,
    /// The number of the scenario's sequence that it comes from. An action of the environment has none.
    sequence: Option<usize>,
}

struct HostModel {
    scenario: &'static Scenario,
    bug: Option<HostBug>,
    counters: Counters,
}

impl HostModel {
    /// The enabled moves: those of the environment, and the next step of each sequence.
    fn moves(&self, state: &State) -> Vec<Move> {
        let mut actions = self.pending_actions(state);
        let is_idle = actions.is_empty();
        if self.scenario.is_in_order {
            actions.truncate(1);
        }

        // A hint reverses what gossip has last said, whatever the truth is.
        if state.hints_left > 0 {
            for &(at, about) in self.scenario.hints_about {
                let is_suspect = state.cluster.hints(at).contains(&about);
                actions.push(Action::Hint(at, about, !is_suspect));
            }
        }

        let mut moves = Vec::from_iter(actions.into_iter().map(|action| Move { action, sequence: None }));
        for (number, steps) in self.scenario.sequences.iter().enumerate() {
            let Some(step) = steps.get(state.done[number]) else { continue };
            let actions = self.scripted_actions(*step, is_idle);
            moves.extend(actions.into_iter().map(|action| Move { action, sequence: Some(number) }));
        }
        moves
    }

    /// The steps of the busy workers, and what can happen to the first message on each link.
    fn pending_actions(&self, state: &State) -> Vec<Action> {
        let cluster = &state.cluster;
        let workers = cluster.busy_workers().filter(|worker| !self.scenario.hung_workers.contains(worker));
        let mut actions: Vec<Action> = workers.map(|(id, worker)| Action::Work(id, worker)).collect();
        for (link, _) in cluster.busy_links() {
            actions.push(Action::Deliver(link, 0));
            if state.drops_left > 0 {
                actions.push(Action::Drop(link));
            }
            if state.duplicates_left > 0 {
                actions.push(Action::Duplicate(link));
            }
        }
        actions
    }

    /// The actions that a step of a sequence can stand for. There is none while it waits for an idle cluster.
    fn scripted_actions(&self, step: Step, is_idle: bool) -> Vec<Action> {
        match step {
            Step::WhenIdle(_) | Step::FailoverDelay(..) if !is_idle => Vec::new(),
            Step::Now(action) | Step::WhenIdle(action) => vec![action],
            Step::Time(real) => {
                // The clocks drift by the most that lease reads allow, and with this bug by more.
                let drift = CLOCK_DRIFT_PERCENT + u32::from(self.bug == Some(HostBug::DriftBeyondBound));
                FAST_CLOCKS.map(|fast| Action::Pass(Interval::new(real, drift, fast))).to_vec()
            }
            Step::FailoverDelay(id, lease) => {
                vec![Action::Elapse(id, Timeouts::new(HEARTBEAT, ELECTION).failover_delay(lease))]
            }
        }
    }

    /// An unanswered defragment request whose host does not report that it is compacting. The purge for that request
    /// would free no disk space.
    fn hidden_defragment(&self, state: &State) -> Option<Ticket> {
        let sequences = self.scenario.sequences.iter().zip(&state.done);
        sequences.flat_map(|(steps, done)| &steps[..*done]).find_map(|step| {
            let (Step::Now(action) | Step::WhenIdle(action)) = step else { return None };
            let Action::Call(id, ticket, Call::Defragment) = *action else { return None };
            let is_open = !state.replies.contains_key(&ticket);
            (is_open && !state.cluster.host(id)?.is_compacting()).then_some(ticket)
        })
    }

    /// The state after a move, and after all the work that the fast workers then have.
    fn step(&self, state: &State, Move { action, sequence }: Move) -> State {
        let mut next = state.clone();
        next.cluster.perform(action);
        // Only the faults of the environment are charged to the budgets.
        match (action, sequence) {
            (_, Some(number)) => next.done[number] += 1,
            (Action::Drop(_), None) => next.drops_left -= 1,
            (Action::Duplicate(_), None) => next.duplicates_left -= 1,
            (Action::Hint(..), None) => next.hints_left -= 1,
            _ => {}
        }

        self.run_fast_workers(&mut next.cluster);
        next.replies.extend(next.cluster.take_replies());
        next.seen.extend(next.cluster.take_situations());
        self.check_progress(&mut next);
        next
    }

    /// Lets every worker finish that the scenario does not slow down. Their interleavings would multiply the states.
    fn run_fast_workers(&self, cluster: &mut Cluster) {
        let is_fast = |worker: &_| {
            !self.scenario.slow_workers.contains(worker) && !self.scenario.hung_workers.contains(worker)
        };
        loop {
            let Some((id, worker)) = cluster.busy_workers().find(is_fast) else { return };
            if !cluster.perform(Action::Work(id, worker)) {
                return;
            }
        }
    }

    /// Records a violation of `Progress` in the cluster for a hidden defragment, or if the scenario has ended without
    /// a result that it requires. It has ended when no move is left.
    fn check_progress(&self, state: &mut State) {
        if let Some(ticket) = self.hidden_defragment(state) {
            state.cluster.fail_progress(format!("request {ticket} is open, but its member does not compact"));
        }

        let Scenario { must_succeed, must_lack_space, .. } = self.scenario;
        let not_succeeded = must_succeed.iter().find(|ticket| !state.has_succeeded(**ticket));
        let not_refused = must_lack_space.iter().find(|ticket| !state.lacked_space(**ticket));
        if let Some(ticket) = not_succeeded.or(not_refused)
            && self.moves(state).is_empty()
        {
            state
                .cluster
                .fail_progress(format!("request {ticket} ends with {:?}", state.replies.get(ticket)));
        }

        if let Some(missed) = self.scenario.must_see.filter(|situation| !state.has_seen(*situation))
            && self.moves(state).is_empty()
        {
            state.cluster.fail_progress(format!("the scenario ends without {missed:?}"));
        }
    }
}

/// One `always` property for each property that the cluster checks.
macro_rules! invariants {
    ($($name:ident)*) => {
        vec![$(Property::always(servers::Property::$name.name(), |_, state: &State| {
            state.cluster.violation().is_none_or(|violation| violation.property != servers::Property::$name)
        })),*]
    };
}

impl Model for HostModel {
    type State = State;
    type Action = Move;

    fn init_states(&self) -> Vec<State> {
        let Scenario { sequences, drops, duplicates, hints, .. } = self.scenario;
        let mut cluster = with_bug(self.bug, || self.scenario.initial_cluster());
        let done = vec![0; sequences.len()];
        vec![State {
            seen: cluster.take_situations().into_iter().collect(),
            cluster,
            done,
            drops_left: *drops,
            duplicates_left: *duplicates,
            hints_left: *hints,
            replies: BTreeMap::new(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Move>) {
        if self.counters.expand() && state.cluster.violation().is_none() {
            actions.extend(self.moves(state));
        }
    }

    fn next_state(&self, state: &State, action: Move) -> Option<State> {
        self.counters.count(usize::from(action.sequence.is_some()));
        Some(with_bug(self.bug, || self.step(state, action)))
    }

    fn format_action(&self, Move { action, .. }: &Move) -> String {
        action.to_string()
    }

    fn properties(&self) -> Vec<Property<HostModel>> {
        let mut properties = invariants! {
            StateMachineSafety ExactlyOnce RefusedHasNoEffect Linearizable AnsweredInTime FullDiskRefuses SnapshotFiles
            RetriesBackOff TransferCompletes QuorumReachable StaleDirectoryRefused OwnDirectoryAdmitted StrangerHarmless
            OldMemberSpared LevelAdvertised LeaseLastsItsTtl PauseSparesLeases ExpiryByLeader DeathConfirmed
            VotersKept SpareCaughtUp OneReplacementAtATime ReplicasMovedFirst PlacementKept LeaderMoveTarget
            LeaderMovesApart AlertsMatch Progress
        };
        let (name, _) = self.scenario.witness;
        properties.push(Property::sometimes(name, |model: &HostModel, state: &State| {
            let (_, is_reached) = model.scenario.witness;
            is_reached(state)
        }));
        // A property that the cluster gains later must not pass unnoticed.
        properties
            .push(Property::always("no_violation", |_, state: &State| state.cluster.violation().is_none()));
        properties
    }
}

impl Exhaustible for HostModel {
    const KINDS: &'static [&'static str] = &["environment", "scripted"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.cluster.violation().map(|violation| violation.detail.clone())
    }
}

impl Scenario {
    /// Visits every reachable state, with this bug or none. Without a bug, other counts than the pinned ones fail.
    #[must_use]
    pub fn check(&'static self, bug: Option<HostBug>, watch: &Watch) -> Report {
        let (states, _) = self.pinned;
        let model = || HostModel { scenario: self, bug, counters: Counters::default() };
        let report = match self.subject {
            Subject::Hosts => watched(self.name, Some(states), None, watch, &model),
            Subject::Seeds(bounds) => {
                let model = || seeds::SeedsModel { bounds, bug, counters: Counters::default() };
                watched(self.name, Some(states), None, watch, &model)
            }
            Subject::Handshakes(situation) => {
                let model = || admission::AdmissionModel { situation, bug, counters: Counters::default() };
                watched(self.name, Some(states), None, watch, &model)
            }
        };
        report.pinned(bug.is_none().then_some(self.pinned))
    }
}
