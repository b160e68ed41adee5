//! A model of the production [`Bootstrap`] alone: each seed listens, records a list and starts, and may lose its
//! directory.
//!
//! Every answer that a seed has ever given can arrive at any seed, at any time and any number of times. A seed can
//! therefore hear again whatever it has forgotten. So the model keeps the memory of only one seed, and a step of
//! another seed is a crash of that one. This includes a crash between the decision to record a list and its write.

use std::collections::BTreeSet;

use dkv::codec::{from_bytes, to_bytes};
use dkv::host::seeds::{self, Answer, Candidate, Conflict, Next, Terms, cluster_id};
use dkv::sim::servers::Property::{OneCluster, Progress};
use stateright::{Model, Property};

use super::bugs::{HostBug, Injected, with_bug};
use crate::checker::exhaust::{Counters, Exhaustible};

type Bootstrap = seeds::Bootstrap<Injected>;
type List = Vec<Candidate>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    pub(super) seeds: usize,
    /// How many directories may be wiped in all.
    pub(super) wipes: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Waiting,
    Started,
    Joining,
}

/// A directory, and the answers that were given at its address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Seed {
    number: u64,
    recorded: Option<List>,
    phase: Phase,
    answers: Vec<Answer>,
}

/// What the seed that took the latest step has in memory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Listener {
    seed: usize,
    bootstrap: Bootstrap,
    unwritten: Option<List>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    seeds: Vec<Seed>,
    listener: Option<Listener>,
    wipes: u8,
    /// The lists with which any seed has ever started.
    clusters: BTreeSet<List>,
    violation: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Seed `at` hears the answer with this position among those of seed `from`.
    Hear {
        at: usize,
        from: usize,
        answer: usize,
    },
    /// The listener's list becomes durable.
    Write,
    Crash,
    Wipe(usize),
}

impl Seed {
    /// Publishes an answer. From then on it can reach any seed at any time.
    fn give(&mut self, answer: Answer) {
        if !self.answers.contains(&answer) {
            self.answers.push(answer);
        }
    }
}

impl State {
    /// The bootstrap of a seed that starts from its directory.
    fn resume(&self, seed: usize) -> Bootstrap {
        let Seed { number, recorded, .. } = &self.seeds[seed];
        let terms = Terms::new((0..self.seeds.len()).map(|seed| format!("seed-{seed}:1")).collect(), 0);
        let candidate = Candidate::new(*number, String::new(), String::new());
        // The other seeds get both over the wire.
        assert_eq!(from_bytes(&to_bytes(&candidate)), Ok(candidate.clone()));
        assert_eq!(from_bytes(&to_bytes(&terms)), Ok(terms.clone()));
        Bootstrap::new(candidate, terms, recorded.clone())
    }

    /// A seed starts on its directory, and gives its first answer.
    fn open_directory(&mut self, seed: usize) {
        let answer = self.resume(seed).answer();
        self.seeds[seed].give(answer);
    }

    /// Takes a step. The listener crashes unless the step puts it back.
    fn step(&mut self, step: Step) {
        match (step, self.listener.take()) {
            (Step::Hear { at, from, answer }, listener) => {
                // Only the listener itself keeps its memory, and only if it has no write pending.
                let listener =
                    listener.filter(|listener| listener.seed == at && listener.unwritten.is_none());
                let mut bootstrap = listener.map_or_else(|| self.resume(at), |listener| listener.bootstrap);
                let unwritten = match bootstrap.hear(from, self.seeds[from].answers[answer].clone()) {
                    Next::Start(list) => return self.start(at, list),
                    Next::Join => {
                        self.seeds[at].phase = Phase::Joining;
                        return;
                    }
                    Next::Record(list) => Some(list),
                    _ => None,
                };
                self.listener = Some(Listener { seed: at, bootstrap, unwritten });
            }
            (Step::Write, Some(mut listener)) => {
                if let Some(list) = listener.unwritten.take() {
                    self.seeds[listener.seed].recorded = Some(list);
                    self.seeds[listener.seed].give(listener.bootstrap.answer());
                }
                self.listener = Some(listener);
            }
            (Step::Wipe(seed), _) => {
                // The new directory gets a number that no directory has had.
                let seed_count = self.seeds.len() as u64;
                let Seed { number, recorded, phase, .. } = &mut self.seeds[seed];
                *number += seed_count;
                *recorded = None;
                *phase = Phase::Waiting;
                self.wipes += 1;
                self.open_directory(seed);
            }
            (Step::Write | Step::Crash, _) => {}
        }
    }

    /// A seed starts a cluster with this list. A second cluster is allowed only once every directory of the first is
    /// wiped, because nothing then remembers the first.
    fn start(&mut self, seed: usize, list: List) {
        let has = |list: &List, number| list.iter().any(|candidate| candidate.number == number);
        if !has(&list, self.seeds[seed].number) {
            self.violation = Some("a seed starts a cluster that does not list it");
        }
        for other in self.clusters.iter().filter(|other| **other != list) {
            if cluster_id(other) == cluster_id(&list) {
                self.violation = Some("two lists have the same cluster id");
            } else if list.iter().any(|candidate| has(other, candidate.number)) {
                self.violation = Some("two clusters share a directory");
            } else if self.seeds.iter().any(|seed| has(other, seed.number)) {
                self.violation = Some("a cluster starts while a directory of another one survives");
            }
        }
        self.seeds[seed].phase = Phase::Started;
        self.seeds[seed].give(Answer::Running(cluster_id(&list)));
        self.clusters.insert(list);
    }

    fn all_have_started(&self) -> bool {
        self.seeds.iter().all(|seed| seed.phase == Phase::Started)
    }

    /// Whether all seeds start if each hears the latest answers twice.
    fn can_finish(&self) -> bool {
        let mut state = self.clone();
        let count = self.seeds.len();
        let first = self.listener.as_ref().map_or(0, |listener| listener.seed);
        for at in (first..first + 2 * count).map(|turn| turn % count) {
            for from in 0..count {
                state.step(Step::Write);
                if state.seeds[at].phase == Phase::Waiting {
                    state.step(Step::Hear { at, from, answer: state.seeds[from].answers.len() - 1 });
                }
            }
            state.step(Step::Write);
        }
        state.all_have_started() && state.clusters.len() == 1
    }
}

/// Whether the first of two seeds reports each way in which the flags or the directory of the second can conflict with
/// its own.
fn reports_conflicts() -> bool {
    let candidate = |number, name: &str| Candidate::new(number, name.into(), String::new());
    let terms = |seeds: &str, shards| Terms::new(seeds.split(',').map(String::from).collect(), shards);
    let cases = [
        (candidate(2, "b"), terms("B.:01,http://a:1/", 0), None),
        (candidate(2, "b"), terms("a:1,b:1", 2), Some(Conflict::OtherTerms)),
        (candidate(2, "b"), terms("a:1,b:2", 0), Some(Conflict::OtherTerms)),
        (candidate(2, "b"), terms("a:1,b:1,c:1", 0), Some(Conflict::OtherTerms)),
        (candidate(1, "b"), terms("a:1,b:1", 0), Some(Conflict::SameProcess)),
        (candidate(2, "a"), terms("a:1,b:1", 0), Some(Conflict::SameName)),
    ];
    cases.into_iter().all(|(other, other_terms, conflict)| {
        let mut first = Bootstrap::new(candidate(1, "a"), terms("a:1,b:1", 0), None);
        let expected = conflict.map_or(Next::Record(vec![candidate(1, "a"), other.clone()]), Next::Stuck);
        first.hear(0, first.answer()) == Next::Wait
            && first.hear(1, Answer::Waiting(other, other_terms, None)) == expected
    })
}

pub(super) struct SeedsModel {
    pub(super) bounds: Bounds,
    pub(super) bug: Option<HostBug>,
    pub(super) counters: Counters,
}

impl Model for SeedsModel {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let seed = |number| Seed { number, recorded: None, phase: Phase::Waiting, answers: Vec::new() };
        let seeds = (1..=self.bounds.seeds as u64).map(seed).collect();
        let mut state = State { seeds, listener: None, wipes: 0, clusters: BTreeSet::new(), violation: None };
        for seed in 0..self.bounds.seeds {
            state.open_directory(seed);
        }
        state.violation = (!reports_conflicts()).then_some("a seed misjudges the flags of another");
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if !self.counters.expand() || state.violation.is_some() {
            return;
        }
        steps.extend([Step::Write, Step::Crash]);
        for (at, seed) in state.seeds.iter().enumerate() {
            if state.wipes < self.bounds.wipes {
                steps.push(Step::Wipe(at));
            }
            // One seed's turn follows another's through a crash, which keeps the number of transitions low.
            let has_turn = |listener: &Listener| listener.seed == at && listener.unwritten.is_none();
            if seed.phase == Phase::Waiting && state.listener.as_ref().is_none_or(has_turn) {
                for (from, other) in state.seeds.iter().enumerate() {
                    steps.extend((0..other.answers.len()).map(|answer| Step::Hear { at, from, answer }));
                }
            }
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        with_bug(self.bug, || next.step(step));
        if next == *state {
            return None;
        }
        self.counters.count(0);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(OneCluster.name(), |_, state: &State| state.violation.is_none()),
            // After a wipe a seed may have to join instead of starting, so progress is required only without one.
            Property::always(Progress.name(), |model: &Self, state: &State| {
                state.wipes > 0 || with_bug(model.bug, || state.can_finish())
            }),
            Property::sometimes("all_start", |_, state: &State| state.all_have_started()),
            Property::sometimes("wiped_seed_joins", |_, state: &State| {
                state.seeds.iter().any(|seed| seed.phase == Phase::Joining)
            }),
        ];

        // A second cluster needs the loss of every directory.
        if usize::from(self.bounds.wipes) >= self.bounds.seeds {
            properties
                .push(Property::sometimes("second_cluster", |_, state: &State| state.clusters.len() > 1));
        }
        properties
    }
}

impl Exhaustible for SeedsModel {
    const KINDS: &'static [&'static str] = &["bootstrap"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.map(String::from)
    }
}
