//! The states, actions and properties of the model.

use std::sync::Arc;

use dkv::geo::{Batch, Command};
use dkv::machine::Sizes;
use dkv::sim::isolation::Anomaly;
use dkv::sim::links::{PREFIX, Region, Writes, check_convergence, unlink, write};
use stateright::{Model, Property};

use super::bugs::{GeoBug, Injected, with_bug};
use super::scenarios::{Scenario, Step};
use crate::checker::exhaust::{Counters, Explored, witnesses};
use crate::machine::invariants;
use crate::support::cache::Remembered;
use crate::support::hashed::Hashed;

const REGIONS: usize = 3;

/// A set-up that takes more merges than this never ends.
const SETTLE_STEPS_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct State {
    regions: [Hashed<Region>; REGIONS],
    lagging: Option<Hashed<Region>>,
    backup: Option<Hashed<Region>>,
    writes: Hashed<Writes>,
    /// How many steps of the script are done.
    done: usize,
    /// The batches in the network, each with its target.
    delayed: Vec<(usize, Hashed<Batch>)>,
    violation: Option<(&'static str, Arc<str>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The next step of the script, with the writer's clock.
    Step {
        step: Step,
        clock: u64,
    },
    /// A batch arrives at once.
    Merge {
        from: usize,
        to: usize,
    },
    /// A batch enters the network. A source does not wait, so it may be the one after the next.
    Send {
        from: usize,
        to: usize,
        skips_one: bool,
    },
    /// A copy of a batch in the network arrives.
    Deliver(usize),
    /// This region merges a batch from the member that lags.
    MergeLagging(usize),
    Tidy(usize),
}

/// A region and all writes after a command.
type Executed = Result<(Hashed<Region>, Hashed<Writes>), Anomaly>;

pub(super) struct GeoModel {
    scenario: &'static Scenario,
    bug: Option<GeoBug>,
    counters: Counters,
    news: Remembered<Option<Hashed<Batch>>>,
    is_tidy_due: Remembered<bool>,
    executed: Remembered<Executed>,
}

impl GeoModel {
    pub(super) fn new(scenario: &'static Scenario, bug: Option<GeoBug>) -> GeoModel {
        GeoModel {
            scenario,
            bug,
            counters: Counters::default(),
            news: Remembered::everything(),
            is_tidy_due: Remembered::everything(),
            executed: Remembered::everything(),
        }
    }

    fn news(&self, state: &State, from: usize, to: usize) -> Option<Hashed<Batch>> {
        self.news_of(&state.regions[from], &state.regions[to])
    }

    fn lagging_news(&self, state: &State, to: usize) -> Option<Hashed<Batch>> {
        with_bug(self.bug, || self.news_of(state.lagging.as_ref()?, &state.regions[to]))
    }

    fn news_of(&self, source: &Hashed<Region>, target: &Hashed<Region>) -> Option<Hashed<Batch>> {
        self.news.of(&(source, target), || target.news::<Injected>(source).map(Hashed::from))
    }

    /// The merges that have news, and the tidying that is due.
    fn work<'a>(&'a self, state: &'a State) -> impl Iterator<Item = Action> + 'a {
        (0..REGIONS).flat_map(|from| (0..REGIONS).map(move |to| (from, to))).filter_map(|(from, to)| {
            if from == to {
                let region = &state.regions[to];
                self.is_tidy_due
                    .of(region, || region.state().is_tidy_due::<Injected>())
                    .then_some(Action::Tidy(to))
            } else {
                self.news(state, from, to).map(|_| Action::Merge { from, to })
            }
        })
    }

    fn has_ended(&self, state: &State) -> bool {
        state.done == self.scenario.script.len() && with_bug(self.bug, || self.work(state).next().is_none())
    }

    fn execute(&self, state: &mut State, at: usize, command: &Command) -> Result<(), Anomaly> {
        (state.regions[at], state.writes) =
            self.executed.of(&(&state.regions[at], &state.writes, command), || {
                let (mut region, mut writes) =
                    (Region::clone(&state.regions[at]), Writes::clone(&state.writes));
                region.execute::<Injected>(command, &mut writes)?;
                region.check(&writes, self.scenario.is_strict)?;
                Ok((region.into(), writes.into()))
            })?;
        Ok(())
    }

    fn take_step(&self, state: &mut State, step: Step, clock: u64) -> Result<(), Anomaly> {
        match step {
            Step::Put(at, key) => {
                let value = format!("r{at}-{}", state.writes.len());
                self.execute(state, at, &write(key, Some(&value), clock))?;
            }
            Step::Delete(at, key) => self.execute(state, at, &write(key, None, clock))?,
            Step::Link(a, b) => {
                [a, b]
                    .into_iter()
                    .try_for_each(|at| self.execute(state, at, &Command::Identify(at as u64)))?;
                for (from, to) in [(a, b), (b, a)] {
                    let link = state.regions[from].link(from);
                    self.execute(state, to, &link)?;
                }
            }
            Step::Unlink(a, b) => {
                self.execute(state, a, &unlink(b))?;
                self.execute(state, b, &unlink(a))?;
            }
            Step::Lag(at) => state.lagging = Some(state.regions[at].clone()),
            Step::Backup(at) => state.backup = Some(state.regions[at].restored().into()),
            Step::Restore(at) => {
                state.regions[at] = state.backup.take().expect("the script has made a backup")
            }
            Step::Settle => {
                for _ in 0..SETTLE_STEPS_MAX {
                    let Some(action) = self.work(state).next() else { return Ok(()) };
                    self.perform(state, action)?;
                }
                return Err(Anomaly {
                    name: "healed_regions_converge",
                    witness: "merges never end".to_owned(),
                });
            }
        }
        Ok(())
    }

    fn perform(&self, state: &mut State, action: Action) -> Result<(), Anomaly> {
        let news = |from, to| self.news(state, from, to).expect("the action is enabled");
        let (to, batch) = match action {
            Action::Step { step, clock } => {
                state.done += 1;
                return self.take_step(state, step, clock);
            }
            Action::Tidy(at) => return self.execute(state, at, &Command::Tidy(at as u64)),
            Action::Send { from, to, skips_one } => {
                let next = news(from, to);
                let after = skips_one.then(|| state.regions[from].answer::<Injected>(&next.next_pull()));
                state.delayed.push((to, after.flatten().map_or(next, Hashed::from)));
                return Ok(());
            }
            Action::Merge { from, to } => (to, news(from, to)),
            Action::MergeLagging(to) => (to, self.lagging_news(state, to).expect("the action is enabled")),
            Action::Deliver(place) => state.delayed[place].clone(),
        };
        self.execute(state, to, &Command::Merge(Batch::clone(&batch)))
    }

    /// The state after `change`, with its violation. Every merge advances a cursor, a frontier or an acknowledgement, so
    /// a finite graph has no cycle of merges. It is therefore enough to check convergence where the work ends.
    fn after(&self, mut state: State, change: impl FnOnce(&mut State) -> Result<(), Anomaly>) -> State {
        let mut result = with_bug(self.bug, || change(&mut state));
        if result.is_ok() && self.has_ended(&state) {
            let regions = state.regions.each_ref().map(|region| &**region);
            result = check_convergence(&regions, &state.writes, self.scenario.is_strict);
        }
        State { violation: result.err().map(|found| (found.name, found.witness.into())), ..state }
    }
}

impl Model for GeoModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut sizes = Sizes::PRODUCTION;
        sizes.keys_per_step = 1;
        let (regions, writes) =
            (std::array::from_fn(|_| Region::raised_with_sizes(sizes).into()), Writes::new().into());
        let state = State {
            regions,
            lagging: None,
            backup: None,
            writes,
            done: 0,
            delayed: Vec::new(),
            violation: None,
        };
        vec![self.after(state, |state| {
            self.scenario.setup.iter().try_for_each(|step| self.take_step(state, *step, 0))
        })]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if !self.counters.expand() || state.violation.is_some() {
            return;
        }
        if let Some(&step) = self.scenario.script.get(state.done) {
            let clocks =
                if let Step::Put(..) | Step::Delete(..) = step { self.scenario.clocks } else { &[0] };
            actions.extend(clocks.iter().map(|&clock| Action::Step { step, clock }));
        }
        for action in with_bug(self.bug, || Vec::from_iter(self.work(state))) {
            actions.push(action);
            if let Action::Merge { from, to } = action
                && state.delayed.len() < self.scenario.delayed
            {
                actions.extend([false, true].map(|skips_one| Action::Send { from, to, skips_one }));
            }
        }
        actions.extend(
            (0..REGIONS).filter(|to| self.lagging_news(state, *to).is_some()).map(Action::MergeLagging),
        );
        actions.extend((0..state.delayed.len()).map(Action::Deliver));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.counters.count(usize::from(!matches!(action, Action::Step { .. })));
        Some(self.after(state.clone(), |state| self.perform(state, action)))
    }

    fn properties(&self) -> Vec<Property<GeoModel>> {
        let all = vec![
            Property::sometimes("ends_without_tombstones", |model: &GeoModel, state: &State| {
                let mut spaces = state.regions.iter().flat_map(|region| region.state().spaces);
                model.has_ended(state) && spaces.all(|space| space.tombstones == 0)
            }),
            Property::sometimes("batch_is_stale", |_, state: &State| {
                state.delayed.iter().any(|(to, batch)| {
                    let pull = state.regions[*to].state().pull(batch.pull.source, PREFIX.as_bytes());
                    pull.is_some_and(|pull| pull.cursor > batch.next)
                })
            }),
        ];
        let invariants = invariants! {
            healed_regions_converge no_value_returns no_outranked_value no_write_lost only_clients_write
            writes_outrank_what_they_saw
        };
        invariants.into_iter().chain(witnesses(all, self.scenario.witnesses)).collect()
    }
}

impl Explored for GeoModel {
    const KINDS: &'static [&'static str] = &["script", "replication"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, witness)| witness.to_string())
    }
}
