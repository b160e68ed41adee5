//! The model of replication: the steps of a script interleave with every order of merges between the regions.

mod situations;

use std::hash::Hash;
use std::sync::Arc;

use dkv::auth::{self, Caller, ROOT};
use dkv::geo::{Batch, Change, Command, Reply};
use dkv::kv::{Key, View};
use dkv::machine::Level;
use dkv::sim::isolation::Anomaly;
use dkv::sim::links::{PREFIX, Region, Writes, check_convergence, unlink, write};
use dkv::state_machine::Proposal;
use stateright::{Model, Property};

use self::situations::all_witnesses;
use super::bugs::{GeoBug, Injected, with_bug};
use super::checks::{check_acknowledgements, check_batch, check_source};
use super::scenarios::{Script, Step};
use crate::checker::exhaust::{Counters, Exhaustible, witnesses};
use crate::machine::{IN_MEMORY, checked, ensure, invariants, script, sizes};
use crate::support::cache::Cache;
use crate::support::hashed::Hashed;
use crate::support::interned::content_hash;

const REGIONS: usize = 3;

/// Replication that has not finished after this many merges is taken to run for ever.
const SETTLE_STEPS_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) struct State {
    regions: [Hashed<Region>; REGIONS],
    /// The state of a member that has stopped applying entries, and still answers pulls.
    lagging: Option<Hashed<Region>>,
    backup: Option<Hashed<Region>>,
    /// The region without epochs that has lost writes which another has merged.
    rolled_back: Option<usize>,
    /// How often a region with epochs has started from a copy. Clocks and random numbers differ after each such start.
    old_starts: u64,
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
    /// A batch enters the network. A source does not wait for merges, so with `skips_one` it is the batch after the
    /// next.
    Send {
        route: Route,
        skips_one: bool,
    },
    /// A copy of a batch in the network arrives.
    Deliver(usize),
    /// This region merges a batch from the member that lags.
    MergeLagging(usize),
    Tidy(usize),
    /// This region looks again at the tombstones that it could not collect before.
    Revisit(usize),
}

/// The result of one step of a region.
#[derive(Clone)]
struct Executed {
    region: Hashed<Region>,
    writes: Hashed<Writes>,
    /// Whether the step was a merge that the region accepted.
    has_merged: bool,
}

pub(super) struct GeoModel {
    script: &'static Script,
    bug: Option<GeoBug>,
    counters: Counters,
    // Caches of steps and checks. Many states share the regions that they depend on.
    batches: Cache<Option<Hashed<Batch>>>,
    is_tidy_due: Cache<bool>,
    executed: Cache<Result<Executed, Anomaly>>,
    acknowledgements: Cache<Result<(), Anomaly>>,
    sources: Cache<Result<(), Anomaly>>,
    ends: Cache<Result<(), Anomaly>>,
}

impl State {
    /// Drops the writes that no region knows of any more.
    fn prune_writes(&mut self) {
        let is_known = |write: &Change| self.regions.iter().any(|region| region.has_held(write));
        self.writes = self.writes.changed(|writes| writes.retain(is_known));
    }

    fn take_backup(&mut self) -> Hashed<Region> {
        self.backup.take().expect("the script has made a backup")
    }

    /// The number that a region draws for a command.
    fn random(&self, at: usize) -> u64 {
        at as u64 + REGIONS as u64 * self.old_starts
    }

    /// Starts a region from the copy of its data directories. With `has_epochs`, all checks hold as before.
    fn roll_back(&mut self, at: usize, has_epochs: bool) {
        self.regions[at] = self.take_backup().changed(Region::restart);
        if has_epochs {
            self.old_starts += 1;
            return;
        }
        self.prune_writes();

        // The rollback does harm only if another region has merged a write of this one that the copy lacks.
        let region = &self.regions[at];
        let origin = region.state().spaces[0].origin;
        let is_lost = |write: &Change| write.version.stamp.origin == origin && !region.has_held(write);
        self.rolled_back = self.writes.iter().any(is_lost).then_some(at);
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
            batches: Cache::everything(),
            is_tidy_due: Cache::everything(),
            executed: Cache::everything(),
            acknowledgements: Cache::everything(),
            sources: Cache::everything(),
            ends: Cache::everything(),
        }
    }

    /// The batch that the target of a route would get from its next pull, unless that has nothing new.
    fn next_batch(&self, state: &State, Route { from, to, prefix }: Route) -> Option<Hashed<Batch>> {
        self.batch_between(&state.regions[from], &state.regions[to], prefix)
    }

    /// The batch that region `to` would get from the member that lags.
    fn lagging_batch(&self, state: &State, to: usize) -> Option<Hashed<Batch>> {
        with_bug(self.bug, || self.batch_between(state.lagging.as_ref()?, &state.regions[to], PREFIX))
    }

    fn batch_between(
        &self,
        source: &Hashed<Region>,
        target: &Hashed<Region>,
        prefix: &str,
    ) -> Option<Hashed<Batch>> {
        self.batches
            .of(&(source, target, prefix), || target.news_of::<Injected>(source, prefix).map(Hashed::from))
    }

    /// The merges that have something new, and the tidying that is due.
    fn work<'a>(&'a self, state: &'a State) -> impl Iterator<Item = Action> + 'a {
        let Script { regions, prefixes, .. } = *self.script;
        let pairs = (0..regions).flat_map(move |from| (0..regions).map(move |to| (from, to)));
        let routes =
            pairs.flat_map(move |(from, to)| prefixes.iter().map(move |prefix| Route { from, to, prefix }));
        routes.filter_map(|route @ Route { from, to, prefix }| {
            if from != to {
                return self.next_batch(state, route).map(|_| Action::Merge(route));
            }

            // A route from a region to itself stands for its tidying. One prefix is enough, as it covers all.
            let region = &state.regions[to];
            let is_due = || self.is_tidy_due.of(region, || region.state().is_tidy_due::<Injected>());
            (prefix == PREFIX && is_due()).then_some(Action::Tidy(to))
        })
    }

    /// Whether some region's next batch satisfies `is_wanted`, which gets that region and the batch.
    fn has_batch(&self, state: &State, is_wanted: impl Fn(usize, &Batch) -> bool) -> bool {
        let is_found = |action| {
            let Action::Merge(route) = action else { return false };
            self.next_batch(state, route).is_some_and(|batch| is_wanted(route.to, &batch))
        };
        state.violation.is_none() && with_bug(self.bug, || self.work(state).any(is_found))
    }

    /// Whether the script is done, and no merge or tidying is left.
    fn has_ended(&self, state: &State) -> bool {
        state.done == self.script.steps.len() && with_bug(self.bug, || self.work(state).next().is_none())
    }

    /// Runs a step of one region, and checks that region. `input` identifies the step in the cache. Returns whether it
    /// was a merge that the region accepted.
    fn run(
        &self,
        state: &mut State,
        at: usize,
        input: &impl Hash,
        step: impl FnOnce(&mut Region, &mut Writes) -> Result<Option<Reply>, Anomaly>,
    ) -> Result<bool, Anomaly> {
        let has_lost_writes = state.rolled_back == Some(at);
        let execute = || {
            let mut region = Region::clone(&state.regions[at]);
            let mut writes = Writes::clone(&state.writes);
            let reply = step(&mut region, &mut writes)?;
            // A region that was rolled back lacks writes by design. `check_rollback` covers it instead.
            if !has_lost_writes {
                region.check(&writes, self.script.is_strict)?;
            }
            let has_merged = matches!(reply, Some(Reply::Merged(_)));
            Ok(Executed { region: region.into(), writes: writes.into(), has_merged })
        };
        let executed =
            self.executed.of(&(&state.regions[at], &state.writes, input, has_lost_writes), execute)?;

        state.regions[at] = executed.region;
        state.writes = executed.writes;
        Ok(executed.has_merged)
    }

    fn execute(&self, state: &mut State, at: usize, command: &Command) -> Result<(), Anomaly> {
        self.execute_bytes(state, at, &command.to_entry())
    }

    fn execute_bytes(&self, state: &mut State, at: usize, entry: &[u8]) -> Result<(), Anomaly> {
        self.run(state, at, &entry, |region, writes| region.execute_bytes::<Injected>(entry, writes))
            .map(drop)
    }

    /// Region `to` gets a batch. No merge may succeed while a region has lost writes.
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

        // The acknowledgements of two regions can be compared only as long as no link and no epoch ends.
        let drops_link = self.script.steps.iter().any(|step| matches!(step, Step::Drop(..)));
        if drops_link || !self.script.is_strict || !self.script.with_epochs.is_empty() {
            return Ok(());
        }
        let region = &state.regions[to];
        for other in &state.regions[..self.script.regions] {
            self.acknowledgements.of(&(region, other), || check_acknowledgements(region, other))?;
        }
        Ok(())
    }

    /// Root proposes a command as a server does.
    fn propose(&self, state: &mut State, at: usize, text: &str, clock: u64) -> Result<(), Anomaly> {
        let command = script::command(text, &format!("{at}{}", state.writes.len() % 10));
        let view = state.regions[at].machine().engine();
        let before = state.writes.clone();
        let entry = command.entry(view, &Caller::Certificate(ROOT.to_owned()), || clock).expect(IN_MEMORY);
        self.execute_bytes(state, at, &entry)?;

        // No new stamp may be older than the proposer's clock. The deletes of a revocation are exempt.
        let early = state.writes.difference(&before).find(|write| write.version.stamp.time < clock);
        ensure!(
            writes_get_stamps,
            early.is_none() || text.starts_with("revoke"),
            "{early:?} ignores the clock"
        );
        Ok(())
    }

    /// Carries out a step of the script. `clock` is the time at the writer.
    fn take_step(&self, state: &mut State, step: Step, clock: u64) -> Result<(), Anomaly> {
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
            Step::Tidy(at) => self.execute(state, at, &Command::Tidy(state.random(at)))?,
            Step::Enable(at) => self.enable_auth(state, at)?,
            Step::Link(a, b) => self.link(state, a, b)?,
            Step::Unlink(a, b) => {
                self.execute(state, a, &unlink(b))?;
                self.execute(state, b, &unlink(a))?;
            }
            Step::UnlinkPrefix(a, b, prefix) => {
                for (at, other) in [(a, b), (b, a)] {
                    let command = Command::Unlink { name: format!("r{other}"), prefix: Some(prefix.into()) };
                    self.execute(state, at, &command)?;
                }
            }
            Step::Drop(at, other) => self.execute(state, at, &unlink(other))?,
            Step::Forget(at, prefix) => {
                self.execute(state, at, &Command::Forget(prefix.into()))?;

                // Forgetting the prefix is how an operator recovers from a rollback.
                state.rolled_back = None;
                state.prune_writes();
            }
            Step::Restart(at) => state.regions[at] = state.regions[at].changed(Region::restart),
            Step::Lag(at) => state.lagging = Some(state.regions[at].clone()),
            Step::Backup(at) => state.backup = Some(state.regions[at].restored().into()),
            Step::Restore(at) => state.regions[at] = state.take_backup(),
            Step::Copy(at) => state.backup = Some(state.regions[at].clone()),
            Step::Rollback(at) => state.roll_back(at, self.script.with_epochs.contains(&at)),
            Step::Exchange(at) => {
                let replaced = state.regions[at].clone();
                self.take_step(state, Step::Rollback(at), clock)?;
                state.backup = Some(replaced);
            }
            Step::Settle => self.settle(state)?,
        }
        Ok(())
    }

    fn enable_auth(&self, state: &mut State, at: usize) -> Result<(), Anomaly> {
        let changes = [
            auth::Change::AddUser { name: ROOT.to_owned(), password: None },
            auth::Change::GrantRole { user: ROOT.to_owned(), role: ROOT.to_owned() },
            auth::Change::Enable,
        ];
        for change in changes {
            self.execute_bytes(state, at, &auth::Command::Change(Caller::Anonymous, change).to_entry())?;
        }
        Ok(())
    }

    /// Links two regions in both directions, for all prefixes of the script.
    fn link(&self, state: &mut State, a: usize, b: usize) -> Result<(), Anomaly> {
        // A link names the id of the other cluster, so both need their ids first.
        for at in [a, b] {
            self.execute(state, at, &Command::Identify(state.random(at)))?;
        }

        for (from, to) in [(a, b), (b, a)] {
            let mut link = state.regions[from].link(from);
            if let Command::Link { prefixes, .. } = &mut link {
                *prefixes = self.script.prefixes.iter().map(|prefix| (*prefix).into()).collect();
            }
            self.execute(state, to, &link)?;
        }
        Ok(())
    }

    /// Merges and tidies in one fixed order, until nothing is left to do.
    fn settle(&self, state: &mut State) -> Result<(), Anomaly> {
        for _ in 0..SETTLE_STEPS_MAX {
            let Some(action) = self.work(state).next() else { return Ok(()) };
            self.perform(state, action)?;
        }
        Err(Anomaly { name: "healed_regions_converge", witness: "merges never end".to_owned() })
    }

    /// Carries out an enabled action, with the checks that belong to it.
    fn perform(&self, state: &mut State, action: Action) -> Result<(), Anomaly> {
        let next_batch = |state: &State, route| self.next_batch(state, route).expect("the action is enabled");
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
                        let batch = next_batch(state, route);
                        self.sources.of(&(source, &batch), || check_source(source, &batch))?;
                        self.merge(state, at, &batch)?;
                    }
                    _ => self.execute(state, at, &Command::Tidy(state.random(at)))?,
                }

                // Work that is due and changes nothing would repeat for ever. Only after a rollback may a merge be
                // refused.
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
                let next = next_batch(state, route);
                let source = &state.regions[route.from];
                let after_next = if skips_one { source.answer::<Injected>(&next.next_pull()) } else { None };
                state.delayed.push((route.to, after_next.map_or(next, Hashed::from)));
                Ok(())
            }
            Action::MergeLagging(to) => {
                self.merge(state, to, &self.lagging_batch(state, to).expect("the action is enabled"))
            }
            Action::Deliver(position) => {
                // The batch stays in the network, so it can arrive again.
                let (to, batch) = state.delayed[position].clone();
                self.merge(state, to, &batch)
            }
        }
    }

    /// The regions must have converged, and on the script's final keys if it names them.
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
        self.settle(&mut state)?;
        self.check_values(&state)?;
        let left = state.tombstones();
        ensure!(
            tombstones_are_collected,
            left == 0 || !self.script.is_strict,
            "{left} tombstones stay for ever"
        );
        Ok(())
    }

    /// A region that has lost writes must find that out from its next pull, and then serve no batch.
    fn check_rollback(&self, state: &State, at: usize) -> Result<(), Anomaly> {
        let space = state.regions[at].state().spaces.remove(0);
        let other = 1 - at;
        let [pulls, serves] = [(other, at), (at, other)]
            .map(|(from, to)| self.next_batch(state, Route { from, to, prefix: PREFIX }));

        // Until it has noticed, a linked region must have a batch coming that tells it.
        let is_right =
            if space.is_rolled_back { serves.is_none() } else { pulls.is_some() || space.links.is_empty() };
        ensure!(rollbacks_are_refused, is_right, "region {at} ignores that it has lost writes");
        Ok(())
    }

    /// The state after `change`, with its violation. Every merge advances a cursor, a frontier or an
    /// acknowledgement, so a finite graph has no cycle of merges. It is therefore enough to check convergence where
    /// the work ends.
    fn after(&self, mut state: State, change: impl FnOnce(&mut State) -> Result<(), Anomaly>) -> State {
        let step = || {
            change(&mut state)?;
            if let Some(at) = state.rolled_back {
                self.check_rollback(&state, at)?;
            }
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
        let region = |at| {
            let has_epochs = self.script.with_epochs.contains(&at) && self.bug != Some(GeoBug::NoEpochs);
            let level = if has_epochs { Level::EPOCHS } else { Level::HISTORY };
            Region::at_level(level, sizes(self.script.sizes)).into()
        };
        let state = State {
            regions: std::array::from_fn(region),
            lagging: None,
            backup: None,
            rolled_back: None,
            old_starts: 0,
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
            // Only a write reads the clock, so any other step needs no choice of it.
            let clocks =
                if let Step::Put(..) | Step::Delete(..) | Step::Run(..) = step { clocks } else { &[0] };
            let elapsed = clock_step * state.done as u64 + state.old_starts;
            actions.extend(clocks.iter().map(|clock| Action::Step { step, clock: clock + elapsed }));
        }

        // While the network has space, a batch may enter it instead of arriving at once.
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
            (0..regions).filter(|to| self.lagging_batch(state, *to).is_some()).map(Action::MergeLagging),
        );
        actions.extend((0..state.delayed.len()).map(Action::Deliver));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.counters.count(usize::from(!matches!(action, Action::Step { .. })));
        Some(self.after(state.clone(), |state| self.perform(state, action)))
    }

    fn properties(&self) -> Vec<Property<GeoModel>> {
        let invariants = invariants! {
            healed_regions_converge no_value_returns no_outranked_value no_write_lost only_clients_write
            writes_outrank_what_they_saw writes_get_stamps stamps_match_keys merges_match_events counters_match
            refusals_have_no_effect work_makes_progress work_is_bounded no_echo malformed_batches_are_refused
            acknowledgements_are_true tombstones_are_collected rollbacks_are_refused no_panic
        };
        invariants.into_iter().chain(witnesses(all_witnesses(), self.script.witnesses)).collect()
    }
}

impl Exhaustible for GeoModel {
    const KINDS: &'static [&'static str] = &["script", "replication"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State) -> Option<String> {
        state.violation.as_ref().map(|(_, witness)| witness.to_string())
    }
}
