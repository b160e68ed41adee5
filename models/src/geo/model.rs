//! The states, actions and properties of the model.

use std::hash::Hash;
use std::sync::Arc;

use dkv::auth::{self, Caller, ROOT};
use dkv::geo::{Batch, Change, Command, Reply};
use dkv::kv::{Key, View};
use dkv::sim::isolation::Anomaly;
use dkv::sim::links::{PREFIX, Region, Writes, check_convergence, unlink, write};
use dkv::state_machine::Proposal;
use stateright::{Model, Property};

use super::bugs::{GeoBug, Injected, with_bug};
use super::checks::{check_acknowledgements, check_batch, check_source};
use super::scenarios::{Script, Step};
use crate::checker::exhaust::{Counters, Explored, witnesses};
use crate::machine::{IN_MEMORY, checked, ensure, invariants, script, sizes};
use crate::support::cache::Remembered;
use crate::support::hashed::Hashed;
use crate::support::interned::content_hash;

const REGIONS: usize = 3;

/// A set-up that takes more merges than this never ends.
const SETTLE_STEPS_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct State {
    regions: [Hashed<Region>; REGIONS],
    lagging: Option<Hashed<Region>>,
    backup: Option<Hashed<Region>>,
    /// The region that has lost writes which another has merged.
    rolled_back: Option<usize>,
    writes: Hashed<Writes>,
    /// How many steps of the script are done.
    done: usize,
    /// The batches in the network, each with its target.
    delayed: Vec<(usize, Hashed<Batch>)>,
    violation: Option<(&'static str, Arc<str>)>,
}

/// One direction of a link, for one prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    from: usize,
    to: usize,
    prefix: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The next step of the script, with the writer's clock.
    Step {
        step: Step,
        clock: u64,
    },
    /// A batch arrives at once.
    Merge(Route),
    /// A batch enters the network. A source does not wait, so it may be the one after the next.
    Send {
        route: Route,
        skips_one: bool,
    },
    /// A copy of a batch in the network arrives.
    Deliver(usize),
    /// This region merges a batch from the member that lags.
    MergeLagging(usize),
    Tidy(usize),
    /// This region returns to the tombstones that it had to keep.
    Revisit(usize),
}

/// A region and all writes after a command, and whether the command was a merge that took place.
type Executed = Result<(Hashed<Region>, Hashed<Writes>, bool), Anomaly>;

pub(super) struct GeoModel {
    script: &'static Script,
    bug: Option<GeoBug>,
    counters: Counters,
    news: Remembered<Option<Hashed<Batch>>>,
    is_tidy_due: Remembered<bool>,
    executed: Remembered<Executed>,
    acknowledgements: Remembered<Result<(), Anomaly>>,
    sources: Remembered<Result<(), Anomaly>>,
    ends: Remembered<Result<(), Anomaly>>,
}

impl State {
    /// Drops the writes that no region knows of any more.
    fn prune_writes(&mut self) {
        let is_known = |write: &Change| self.regions.iter().any(|region| region.has_held(write));
        self.writes = self.writes.changed(|writes| writes.retain(is_known));
    }

    fn tombstones(&self) -> u64 {
        self.regions.iter().flat_map(|region| region.state().spaces).map(|space| space.tombstones).sum()
    }
}

impl GeoModel {
    pub(super) fn new(script: &'static Script, bug: Option<GeoBug>) -> GeoModel {
        GeoModel {
            script,
            bug,
            counters: Counters::default(),
            news: Remembered::everything(),
            is_tidy_due: Remembered::everything(),
            executed: Remembered::everything(),
            acknowledgements: Remembered::everything(),
            sources: Remembered::everything(),
            ends: Remembered::everything(),
        }
    }

    fn news(&self, state: &State, Route { from, to, prefix }: Route) -> Option<Hashed<Batch>> {
        self.news_of(&state.regions[from], &state.regions[to], prefix)
    }

    fn lagging_news(&self, state: &State, to: usize) -> Option<Hashed<Batch>> {
        with_bug(self.bug, || self.news_of(state.lagging.as_ref()?, &state.regions[to], PREFIX))
    }

    fn news_of(
        &self,
        source: &Hashed<Region>,
        target: &Hashed<Region>,
        prefix: &str,
    ) -> Option<Hashed<Batch>> {
        self.news
            .of(&(source, target, prefix), || target.news_of::<Injected>(source, prefix).map(Hashed::from))
    }

    /// The merges that have news, and the tidying that is due.
    fn work<'a>(&'a self, state: &'a State) -> impl Iterator<Item = Action> + 'a {
        let Script { regions, prefixes, .. } = *self.script;
        let pairs = (0..regions).flat_map(move |from| (0..regions).map(move |to| (from, to)));
        let routes =
            pairs.flat_map(move |(from, to)| prefixes.iter().map(move |prefix| Route { from, to, prefix }));
        routes.filter_map(|route @ Route { from, to, prefix }| {
            if from != to {
                return self.news(state, route).map(|_| Action::Merge(route));
            }
            let region = &state.regions[to];
            let is_due = || self.is_tidy_due.of(region, || region.state().is_tidy_due::<Injected>());
            (prefix == PREFIX && is_due()).then_some(Action::Tidy(to))
        })
    }

    /// Whether some batch that has news is such a one.
    fn has_batch(&self, state: &State, is_such: impl Fn(usize, &Batch) -> bool) -> bool {
        let is_found = |action| matches!(action, Action::Merge(route) if self.news(state, route).is_some_and(|it| is_such(route.to, &it)));
        state.violation.is_none() && with_bug(self.bug, || self.work(state).any(is_found))
    }

    fn has_ended(&self, state: &State) -> bool {
        state.done == self.script.steps.len() && with_bug(self.bug, || self.work(state).next().is_none())
    }

    /// Runs a step of one region, which `input` identifies. Returns whether it was a merge that took place.
    fn run(
        &self,
        state: &mut State,
        at: usize,
        input: &impl Hash,
        step: impl FnOnce(&mut Region, &mut Writes) -> Result<Option<Reply>, Anomaly>,
    ) -> Result<bool, Anomaly> {
        let has_lost_writes = state.rolled_back == Some(at);
        let has_merged;
        (state.regions[at], state.writes, has_merged) =
            self.executed.of(&(&state.regions[at], &state.writes, input, has_lost_writes), || {
                let mut region = Region::clone(&state.regions[at]);
                let mut writes = Writes::clone(&state.writes);
                let reply = step(&mut region, &mut writes)?;
                if !has_lost_writes {
                    region.check(&writes, self.script.is_strict)?;
                }
                Ok((region.into(), writes.into(), matches!(reply, Some(Reply::Merged(_)))))
            })?;
        Ok(has_merged)
    }

    fn execute(&self, state: &mut State, at: usize, command: &Command) -> Result<(), Anomaly> {
        self.execute_bytes(state, at, &command.to_entry())
    }

    fn execute_bytes(&self, state: &mut State, at: usize, entry: &[u8]) -> Result<(), Anomaly> {
        self.run(state, at, &entry, |region, writes| region.execute_bytes::<Injected>(entry, writes))
            .map(drop)
    }

    fn merge(&self, state: &mut State, to: usize, batch: &Hashed<Batch>) -> Result<(), Anomaly> {
        let has_merged = self.run(state, to, batch, |region, writes| {
            check_batch(self.script, region, batch)?;
            region.execute::<Injected>(&Command::Merge(Batch::clone(batch)), writes)
        })?;
        ensure!(
            rollbacks_are_refused,
            !has_merged || state.rolled_back.is_none(),
            "a merge ignores lost writes"
        );
        let links_stay =
            self.script.is_strict && !self.script.steps.iter().any(|step| matches!(step, Step::Drop(..)));
        let region = &state.regions[to];
        let others = &state.regions[..self.script.regions];
        others.iter().filter(|_| links_stay).try_for_each(|other| {
            self.acknowledgements.of(&(region, other), || check_acknowledgements(region, other))
        })
    }

    /// Root proposes a command as a server does.
    fn propose(&self, state: &mut State, at: usize, text: &str, clock: u64) -> Result<(), Anomaly> {
        let command = script::command(text, &format!("{at}{}", state.writes.len() % 10));
        let view = state.regions[at].machine().engine();
        let before = state.writes.clone();
        let entry = command.entry(view, &Caller::Certificate(ROOT.to_owned()), || clock).expect(IN_MEMORY);
        self.execute_bytes(state, at, &entry)?;
        let early = state.writes.difference(&before).find(|write| write.version.stamp.time < clock);
        ensure!(
            writes_get_stamps,
            early.is_none() || text.starts_with("revoke"),
            "{early:?} ignores the clock"
        );
        Ok(())
    }

    fn take_step(&self, state: &mut State, step: Step, clock: u64) -> Result<(), Anomaly> {
        let stored = |state: &mut State| state.backup.take().expect("the script has made a backup");
        match step {
            Step::Put(at, key) => {
                let value = format!("r{at}-{}", state.writes.len());
                self.execute(state, at, &write(key, Some(&value), clock))?;
            }
            Step::Delete(at, key) => self.execute(state, at, &write(key, None, clock))?,
            Step::Run(at, text) => self.propose(state, at, text, clock)?,
            Step::Compact(at) => {
                let revision = state.regions[at].machine().engine().position().revision;
                self.propose(state, at, &format!("compact {}", revision.0), 0)?;
            }
            Step::Tidy(at) => self.execute(state, at, &Command::Tidy(at as u64))?,
            Step::Enable(at) => {
                let user = ROOT.to_owned();
                let role = ROOT.to_owned();
                let add = auth::Change::AddUser { name: user.clone(), password: None };
                for change in [add, auth::Change::GrantRole { user, role }, auth::Change::Enable] {
                    self.execute_bytes(
                        state,
                        at,
                        &auth::Command::Change(Caller::Anonymous, change).to_entry(),
                    )?;
                }
            }
            Step::Link(a, b) => {
                [a, b]
                    .into_iter()
                    .try_for_each(|at| self.execute(state, at, &Command::Identify(at as u64)))?;
                for (from, to) in [(a, b), (b, a)] {
                    let mut link = state.regions[from].link(from);
                    if let Command::Link { prefixes, .. } = &mut link {
                        *prefixes = self.script.prefixes.iter().map(|prefix| (*prefix).into()).collect();
                    }
                    self.execute(state, to, &link)?;
                }
            }
            Step::Unlink(a, b) => {
                self.execute(state, a, &unlink(b))?;
                self.execute(state, b, &unlink(a))?;
            }
            Step::UnlinkPrefix(a, b, prefix) => {
                for (at, other) in [(a, b), (b, a)] {
                    self.execute(
                        state,
                        at,
                        &Command::Unlink { name: format!("r{other}"), prefix: Some(prefix.into()) },
                    )?;
                }
            }
            Step::Drop(at, other) => self.execute(state, at, &unlink(other))?,
            Step::Forget(at, prefix) => {
                self.execute(state, at, &Command::Forget(prefix.into()))?;
                state.rolled_back = None;
                state.prune_writes();
            }
            Step::Restart(at) => state.regions[at] = state.regions[at].changed(Region::restart),
            Step::Lag(at) => state.lagging = Some(state.regions[at].clone()),
            Step::Backup(at) => state.backup = Some(state.regions[at].restored().into()),
            Step::Restore(at) => state.regions[at] = stored(state),
            Step::Copy(at) => state.backup = Some(state.regions[at].clone()),
            Step::Rollback(at) => {
                state.regions[at] = stored(state).changed(Region::restart);
                state.prune_writes();
                let region = &state.regions[at];
                let origin = state.regions[at].state().spaces[0].origin;
                let is_lost =
                    |write: &Change| write.version.stamp.origin == origin && !region.has_held(write);
                state.rolled_back = state.writes.iter().any(is_lost).then_some(at);
            }
            Step::Settle => {
                for _ in 0..SETTLE_STEPS_MAX {
                    let Some(action) = self.work(state).next() else { return Ok(()) };
                    self.perform(state, action)?;
                }
                ensure!(healed_regions_converge, false, "merges never end");
            }
        }
        Ok(())
    }

    fn perform(&self, state: &mut State, action: Action) -> Result<(), Anomaly> {
        let news = |state: &State, route| self.news(state, route).expect("the action is enabled");
        match action {
            Action::Step { step, clock } => {
                state.done += 1;
                self.take_step(state, step, clock)
            }
            Action::Tidy(at) | Action::Merge(Route { to: at, .. }) => {
                let before = content_hash(&state.regions[at]);
                match action {
                    Action::Merge(route) => {
                        let source = &state.regions[route.from];
                        let batch = news(state, route);
                        self.sources.of(&(source, &batch), || check_source(source, &batch))?;
                        self.merge(state, at, &batch)?;
                    }
                    _ => self.execute(state, at, &Command::Tidy(at as u64))?,
                }
                let has_effect = content_hash(&state.regions[at]) != before || state.rolled_back.is_some();
                ensure!(work_makes_progress, has_effect, "{action:?} is due, and changes nothing");
                Ok(())
            }
            Action::Revisit(at) => {
                let values = state.regions[at].values();
                let commands = state.regions[at].revisits::<Injected>();
                commands.iter().try_for_each(|command| self.execute(state, at, command))?;
                ensure!(only_clients_write, state.regions[at].values() == values, "a revisit changes a key");
                Ok(())
            }
            Action::Send { route, skips_one } => {
                let next = news(state, route);
                let after =
                    skips_one.then(|| state.regions[route.from].answer::<Injected>(&next.next_pull()));
                state.delayed.push((route.to, after.flatten().map_or(next, Hashed::from)));
                Ok(())
            }
            Action::MergeLagging(to) => {
                self.merge(state, to, &self.lagging_news(state, to).expect("the action is enabled"))
            }
            Action::Deliver(place) => {
                let (to, batch) = state.delayed[place].clone();
                self.merge(state, to, &batch)
            }
        }
    }

    fn check_values(&self, state: &State) -> Result<(), Anomaly> {
        let regions = Vec::from_iter(state.regions[..self.script.regions].iter().map(|region| &**region));
        check_convergence(&regions, &state.writes, self.script.is_strict)?;
        let keys =
            Vec::from_iter(regions[0].values().into_keys().filter(|key| key.starts_with(PREFIX.as_bytes())));
        let is_expected = self
            .script
            .final_keys
            .is_none_or(|expected| expected.iter().map(|it| Key::from(*it)).eq(keys.clone()));
        ensure!(healed_regions_converge, is_expected, "the regions end with {keys:?}");
        Ok(())
    }

    /// Checks a state without work. Unless a link has ended, one round of revisits must remove the last tombstones.
    fn check_end(&self, mut state: State) -> Result<(), Anomaly> {
        self.check_values(&state)?;
        (0..self.script.regions).try_for_each(|at| self.perform(&mut state, Action::Revisit(at)))?;
        self.take_step(&mut state, Step::Settle, 0)?;
        self.check_values(&state)?;
        let left = state.tombstones();
        ensure!(
            tombstones_are_collected,
            left == 0 || !self.script.is_strict,
            "{left} tombstones stay for ever"
        );
        Ok(())
    }

    /// A region that has lost writes finds that out from its next pull, and then serves no batch.
    fn check_rollback(&self, state: &State, at: usize) -> Result<(), Anomaly> {
        let space = state.regions[at].state().spaces.remove(0);
        let other = 1 - at;
        let [pulls, serves] =
            [(other, at), (at, other)].map(|(from, to)| self.news(state, Route { from, to, prefix: PREFIX }));
        let is_right =
            if space.is_rolled_back { serves.is_none() } else { pulls.is_some() || space.links.is_empty() };
        ensure!(rollbacks_are_refused, is_right, "region {at} ignores that it has lost writes");
        Ok(())
    }

    /// The state after `change`, with its violation. Every merge advances a cursor, a frontier or an acknowledgement, so
    /// a finite graph has no cycle of merges. It is therefore enough to check convergence where the work ends.
    fn after(&self, mut state: State, change: impl FnOnce(&mut State) -> Result<(), Anomaly>) -> State {
        let step = || {
            change(&mut state)?;
            state.rolled_back.map_or(Ok(()), |at| self.check_rollback(&state, at))?;
            if !self.has_ended(&state) {
                return Ok(());
            }
            self.ends.of(&(&state.regions, &state.writes), || self.check_end(state.clone()))
        };
        let violation = with_bug(self.bug, || checked(step));
        State { violation: violation.map(|(name, witness)| (name, witness.into())), ..state }
    }
}

impl Model for GeoModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let state = State {
            regions: std::array::from_fn(|_| Region::raised_with_sizes(sizes(self.script.sizes)).into()),
            lagging: None,
            backup: None,
            rolled_back: None,
            writes: Writes::new().into(),
            done: 0,
            delayed: Vec::new(),
            violation: None,
        };
        vec![self.after(state, |state| {
            self.script.setup.iter().try_for_each(|step| self.take_step(state, *step, 0))
        })]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if !self.counters.expand() || state.violation.is_some() {
            return;
        }
        let Script { regions, steps, clocks, clock_step, delayed, has_revisits, .. } = *self.script;
        if let Some(&step) = steps.get(state.done) {
            let clocks =
                if let Step::Put(..) | Step::Delete(..) | Step::Run(..) = step { clocks } else { &[0] };
            let elapsed = clock_step * state.done as u64;
            actions.extend(clocks.iter().map(|clock| Action::Step { step, clock: clock + elapsed }));
        }
        for action in with_bug(self.bug, || Vec::from_iter(self.work(state))) {
            actions.push(action);
            if let Action::Merge(route) = action
                && state.delayed.len() < delayed
            {
                actions.extend([false, true].map(|skips_one| Action::Send { route, skips_one }));
            }
        }
        let may_revisit = |at: &usize| {
            has_revisits && !with_bug(self.bug, || state.regions[*at].revisits::<Injected>()).is_empty()
        };
        actions.extend((0..regions).filter(may_revisit).map(Action::Revisit));
        actions.extend(
            (0..regions).filter(|to| self.lagging_news(state, *to).is_some()).map(Action::MergeLagging),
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
                state.violation.is_none() && model.has_ended(state) && state.tombstones() == 0
            }),
            Property::sometimes("batch_is_stale", |_, state: &State| {
                state.delayed.iter().any(|(to, batch)| {
                    let pull = state.regions[*to].state().pull(batch.pull.source, PREFIX.as_bytes());
                    pull.is_some_and(|pull| pull.cursor > batch.next)
                })
            }),
            Property::sometimes("batch_has_two_keys", |model: &GeoModel, state| {
                model.has_batch(state, |_, batch| batch.changes.len() >= 2)
            }),
            Property::sometimes("batch_ends_early", |model: &GeoModel, state| {
                let is_early = |it: &Batch| {
                    if it.copied_from.is_some() { it.next.copying.is_some() } else { !it.is_complete }
                };
                model.has_batch(state, |_, batch| is_early(batch))
            }),
            Property::sometimes("merge_is_partial", |model: &GeoModel, state| {
                model.has_batch(state, |to, batch| {
                    let mut region = Region::clone(&state.regions[to]);
                    _ = region.execute::<Injected>(&Command::Merge(batch.clone()), &mut Writes::new());
                    let pull = region.state().pull(batch.pull.source, PREFIX.as_bytes());
                    pull.as_ref() == Some(&batch.pull) && region.values() != state.regions[to].values()
                })
            }),
            Property::sometimes("rollback_is_noticed", |_, state: &State| {
                state.regions[0].state().spaces.iter().any(|space| space.is_rolled_back)
            }),
            Property::sometimes("tombstone_is_revisited", |_, state: &State| {
                state.regions.iter().any(|region| !region.revisits::<Injected>().is_empty())
            }),
        ];
        let invariants = invariants! {
            healed_regions_converge no_value_returns no_outranked_value no_write_lost only_clients_write
            writes_outrank_what_they_saw writes_get_stamps stamps_match_keys merges_match_events counters_match
            refusals_have_no_effect work_makes_progress work_is_bounded no_echo malformed_batches_are_refused
            acknowledgements_are_true tombstones_are_collected rollbacks_are_refused no_panic
        };
        invariants.into_iter().chain(witnesses(all, self.script.witnesses)).collect()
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
