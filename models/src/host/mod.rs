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
use crate::checker::exhaust::{Counters, Explored, watched};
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

/// An action of the cluster, and the sequence that it comes from, if any.
type Move = (Action, Option<usize>);

struct HostModel {
    scenario: &'static Scenario,
    bug: Option<HostBug>,
    counters: Counters,
}

impl HostModel {
    fn moves(&self, state: &State) -> Vec<Move> {
        let cluster = &state.cluster;
        let workers = cluster.busy_workers().filter(|worker| !self.scenario.hung_workers.contains(worker));
        let mut actions: Vec<Action> = workers.map(|(id, worker)| Action::Work(id, worker)).collect();
        for (link, _) in cluster.busy_links() {
            actions.push(Action::Deliver(link, 0));
            actions.extend((state.drops_left > 0).then_some(Action::Drop(link)));
            actions.extend((state.duplicates_left > 0).then_some(Action::Duplicate(link)));
        }
        let is_idle = actions.is_empty();
        if self.scenario.is_in_order {
            actions.truncate(1);
        }
        let hints = self.scenario.hints_about.iter().filter(|_| state.hints_left > 0);
        actions.extend(hints.map(|&(at, id)| Action::Hint(at, id, !cluster.hints(at).contains(&id))));
        let sequences = self.scenario.sequences.iter().zip(&state.done).enumerate();
        let drift = CLOCK_DRIFT_PERCENT + u32::from(self.bug == Some(HostBug::DriftBeyondBound));
        let scripted = sequences.flat_map(|(number, (steps, done))| {
            let choices = match steps.get(*done) {
                Some(Step::Now(action)) => vec![*action],
                Some(Step::WhenIdle(action)) if is_idle => vec![*action],
                Some(Step::Time(real)) => {
                    FAST_CLOCKS.map(|fast| Action::Pass(Interval::new(*real, drift, fast))).to_vec()
                }
                Some(Step::FailoverDelay(id, lease)) if is_idle => {
                    vec![Action::Elapse(*id, Timeouts::new(HEARTBEAT, ELECTION).failover_delay(*lease))]
                }
                Some(Step::WhenIdle(_) | Step::FailoverDelay(..)) | None => Vec::new(),
            };
            choices.into_iter().map(move |action| (action, Some(number)))
        });
        actions.into_iter().map(|action| (action, None)).chain(scripted).collect()
    }

    /// A defragment that is under way at a host which does not say so. Its purge would free no disk space.
    fn hidden_defragment(&self, state: &State) -> Option<Ticket> {
        let sequences = self.scenario.sequences.iter().zip(&state.done);
        sequences.flat_map(|(steps, done)| &steps[..*done]).find_map(|step| {
            let (Step::Now(action) | Step::WhenIdle(action)) = step else { return None };
            let Action::Call(id, ticket, Call::Defragment) = *action else { return None };
            let is_open = !state.replies.contains_key(&ticket);
            (is_open && !state.cluster.host(id)?.is_compacting()).then_some(ticket)
        })
    }

    fn step(&self, state: &State, (action, sequence): Move) -> State {
        let mut next = state.clone();
        let cluster = &mut next.cluster;
        cluster.perform(action);
        match (action, sequence) {
            (_, Some(number)) => next.done[number] += 1,
            (Action::Drop(_), None) => next.drops_left -= 1,
            (Action::Duplicate(_), None) => next.duplicates_left -= 1,
            (Action::Hint(..), None) => next.hints_left -= 1,
            _ => {}
        }
        let is_fast = |worker: &_| {
            !self.scenario.slow_workers.contains(worker) && !self.scenario.hung_workers.contains(worker)
        };
        while let Some((id, worker)) = { cluster.busy_workers().find(is_fast) }
            && cluster.perform(Action::Work(id, worker))
        {}
        next.replies.extend(cluster.take_replies());
        next.seen.extend(cluster.take_situations());
        if let Some(ticket) = self.hidden_defragment(&next) {
            next.cluster.fail_progress(format!("request {ticket} is open, but its member does not compact"));
        }
        let Scenario { must_succeed, must_lack_space, .. } = self.scenario;
        let failed = must_succeed.iter().find(|ticket| !next.has_succeeded(**ticket));
        if let Some(ticket) = failed.or(must_lack_space.iter().find(|ticket| !next.lacked_space(**ticket)))
            && self.moves(&next).is_empty()
        {
            next.cluster.fail_progress(format!("request {ticket} ends with {:?}", next.replies.get(ticket)));
        }
        if let Some(missed) = self.scenario.must_see.filter(|situation| !next.has_seen(*situation))
            && self.moves(&next).is_empty()
        {
            next.cluster.fail_progress(format!("the scenario ends without {missed:?}"));
        }
        next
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
        self.counters.count(usize::from(action.1.is_some()));
        Some(with_bug(self.bug, || self.step(state, action)))
    }

    fn format_action(&self, (action, _): &Move) -> String {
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
        let witness = |model: &HostModel, state: &State| (model.scenario.witness.1)(state);
        properties.push(Property::sometimes(self.scenario.witness.0, witness));
        // A property that the cluster gains later must not pass unnoticed.
        properties
            .push(Property::always("no_violation", |_, state: &State| state.cluster.violation().is_none()));
        properties
    }
}

impl Explored for HostModel {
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
        let model = || HostModel { scenario: self, bug, counters: Counters::default() };
        let report = match self.subject {
            Subject::Hosts => watched(self.name, Some(self.pinned.0), None, watch, &model),
            Subject::Seeds(bounds) => {
                let model = || seeds::SeedsModel { bounds, bug, counters: Counters::default() };
                watched(self.name, Some(self.pinned.0), None, watch, &model)
            }
            Subject::Handshakes(situation) => {
                let model = || admission::AdmissionModel { situation, bug, counters: Counters::default() };
                watched(self.name, Some(self.pinned.0), None, watch, &model)
            }
        };
        report.pinned(bug.is_none().then_some(self.pinned))
    }
}
