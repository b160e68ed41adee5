//! One random walk, from the bootstrapped cluster until no action is left.
//!
//! A walk depends only on its configuration, seed and number. It can be repeated alone and on any thread.
//! Walks do not learn from each other.

use dkv::cluster::random::Random;

use super::tally::Tally;
use crate::bugs::with_bug;
use crate::cluster::links::Queue;
use crate::cluster::member::Subject;
use crate::cluster::state::State;
use crate::cluster::topology::MEMBERS_MAX;
use crate::configurations::{Configuration, Network, Set};
use crate::direct::environment::{self, Allowance};
use crate::direct::memo::{Memo, Stepping};
use crate::direct::{converge, coverage};
use crate::inputs::actions::Action;
use crate::properties::PropertyFailure;
use crate::properties::witnesses::WitnessSet;
use crate::support::interned::content_hash;

/// The maximum length of a walk. The budgets normally end a walk much earlier.
const STEPS_MAX: usize = 10_000;
/// One in this many walks gives all kinds of action the same weight.
const UNIFORM_EVERY: u64 = 4;
/// One in this many walks ends with a convergence check.
const ENDS_EVERY: u64 = 16;
/// The weights that a walk can give to a kind of action.
const WEIGHTS: [u32; 4] = [1, 3, 10, 30];

/// A walker stops caching steps once its cache has more entries than this. Interned values are never freed, and a long
/// run keeps reaching new member states.
const CACHED_MAX: usize = 400_000;

/// A walk that ended in a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// The actions up to the violation.
    pub(super) actions: Vec<Action>,
    pub(super) broken: PropertyFailure,
}

/// The weight of each kind of action in one walk.
struct Weights([u32; Action::KINDS.len()]);

impl Weights {
    /// Draws the weights of walk `number`. Walks with equal weights reach similar states, so each walk has its own, and
    /// omits some kinds of action entirely (swarm testing; Groce et al., ISSTA 2012).
    fn draw(random: &mut Random, number: u64) -> Weights {
        // Use a separate stream, so that adding a kind of action does not shift the walk's later draws.
        let random = &mut Random::new(random.next_u64());
        if number.is_multiple_of(UNIFORM_EVERY) {
            return Weights([1; Action::KINDS.len()]);
        }
        Weights(Action::KINDS.map(|kind| {
            let weight = *random.pick(&WEIGHTS);
            let is_omitted = random.chance(150) && !NEVER_OMITTED.contains(&kind);
            if is_omitted { 0 } else { weight }
        }))
    }

    fn of(&self, action: Action) -> u32 {
        self.0[action.kind()]
    }
}

/// The kinds of action that no walk omits, because the cluster would soon stall without them.
const NEVER_OMITTED: [&str; 6] = ["deliver", "sync", "work", "restart", "election", "heal"];

/// The enabled actions and their weights. They are updated incrementally, because a step changes only one member and a
/// few links.
#[derive(Default)]
struct Choices {
    allowance: Option<Allowance>,
    /// The total weight of the actions on one packet. It is the same for every packet, so a draw counts the packets and
    /// lists only the actions of the chosen link.
    packet_weight: Option<u32>,
    /// The actions on the chosen link, at each member, and between members, in the order of [`environment::enabled`].
    groups: [Group; BETWEEN + 1],
}

/// The enabled actions of one link, of one member or between members, and their total weight.
#[derive(Default)]
struct Group {
    actions: Vec<Action>,
    total: u32,
    /// A bit for each kind of timer or compaction that is known to change nothing. The member's next step clears it.
    idle: u32,
}

const FIRST_MEMBER: usize = 1;
const BETWEEN: usize = FIRST_MEMBER + MEMBERS_MAX;

const _: () = assert!(Action::KINDS.len() <= u32::BITS as usize, "each kind has a bit");

/// Lays the items' weights end to end, and returns the item that contains offset `at`. Leaves `at` as the offset within
/// that item.
fn pick_by_weight<T>(
    at: &mut u32,
    items: impl IntoIterator<Item = T>,
    weight: impl Fn(&T) -> u32,
) -> Option<T> {
    for item in items {
        match at.checked_sub(weight(&item)) {
            Some(rest) => *at = rest,
            None => return Some(item),
        }
    }
    None
}

impl Group {
    fn refresh(&mut self, weights: &Weights, find: impl FnOnce(&mut Vec<Action>)) {
        self.actions.clear();
        find(&mut self.actions);
        if self.idle != 0 {
            self.actions.retain(|action| self.idle & 1 << action.kind() == 0);
        }
        self.total = self.actions.iter().map(|action| weights.of(*action)).sum();
    }
}

impl Choices {
    /// Recomputes the actions that the action `after` may have changed, or all actions at the start of a walk.
    fn refresh<P: Subject>(&mut self, state: &State<P>, weights: &Weights, after: Option<Action>) {
        let stepped = after.map_or(0..state.count(), |action| action.member().map_or(0..0, |id| id..id + 1));
        for id in stepped.clone() {
            self.groups[FIRST_MEMBER + id].idle = 0;
        }

        // Only the member that took the step has new actions, unless the cluster-wide conditions have changed too.
        let allowance = &Allowance::of(state);
        let has_changed = self.allowance.as_ref() != Some(allowance) || after.is_none();
        for id in if has_changed { 0..state.count() } else { stepped } {
            let find = |actions: &mut _| environment::at_member(state, allowance, id, actions);
            self.groups[FIRST_MEMBER + id].refresh(weights, find);
        }
        if has_changed {
            let find = |actions: &mut _| environment::between_members(state, allowance, actions);
            self.groups[BETWEEN].refresh(weights, find);
            self.allowance = Some(*allowance);
            self.packet_weight = None;
        }
    }

    /// Draws an enabled action by weight, or returns `None` if there is none to draw.
    fn draw<P: Subject>(
        &mut self,
        state: &State<P>,
        weights: &Weights,
        random: &mut Random,
    ) -> Option<Action> {
        let allowance = self.allowance.as_ref()?;
        let busy = state.parts.busy();
        let [on_link, others @ ..] = &mut self.groups;
        let list_link = |link, group: &mut Group| {
            group.refresh(weights, |actions| environment::on_link(state, allowance, link, actions));
        };
        let is_fifo = state.configuration.network == Network::Fifo;
        let packets_on = |link| if is_fifo { 1 } else { state.parts.queue(link).map_or(0, Queue::distinct) };

        if let (None, Some(link)) = (self.packet_weight, busy.iter().next()) {
            list_link(link, on_link);
            self.packet_weight = Some(on_link.total / packets_on(link));
        }
        let packet_weight = self.packet_weight.unwrap_or(0);
        let links_weight =
            packet_weight * if is_fifo { busy.len() } else { busy.iter().map(packets_on).sum() };
        let total = links_weight + others.iter().map(|group| group.total).sum::<u32>();

        #[allow(clippy::cast_possible_truncation)] // the draw is below `total`, which is a `u32`
        let mut at = (total > 0).then(|| random.below(u64::from(total)) as u32)?;
        let group = if at < links_weight {
            list_link(
                pick_by_weight(&mut at, busy.iter(), |link| packet_weight * packets_on(*link))?,
                on_link,
            );
            on_link
        } else {
            at -= links_weight;
            pick_by_weight(&mut at, others, |group| group.total)?
        };
        pick_by_weight(&mut at, &group.actions, |action| weights.of(**action)).copied()
    }

    /// Excludes an action of member `id` that turned out to change nothing.
    fn rule_out(&mut self, weights: &Weights, id: usize, action: Action) {
        let group = &mut self.groups[FIRST_MEMBER + id];
        group.actions.retain(|other| other.kind() != action.kind());
        group.total -= weights.of(action);
        group.idle |= 1 << action.kind();
    }
}

/// Runs walks through one configuration, with a step cache that they share.
pub(super) struct Walker<P: Subject> {
    configuration: &'static Configuration,
    memo: Memo<P>,
    initial: State<P>,
    /// The required witnesses that are predicates on states, which no step records.
    state_witnesses: WitnessSet,
    choices: Choices,
    path: Vec<Action>,
}

impl<P: Subject> Walker<P> {
    /// Creates a walker whose members have the currently active bug.
    pub(super) fn new(configuration: &'static Configuration) -> Walker<P> {
        // With five members most steps are new, so caching them costs more than it saves.
        let stepping = match configuration.set {
            Set::Simulation => Stepping::Once,
            Set::Quick | Set::Ci | Set::Deep => Stepping::Memoised,
        };
        Walker::stepping(configuration, stepping)
    }

    fn stepping(configuration: &'static Configuration, stepping: Stepping) -> Walker<P> {
        let mut memo = Memo::new(stepping);
        let initial = environment::initial_state(&mut memo, configuration);
        let mut state_witnesses = WitnessSet::default();
        let in_states =
            configuration.witnesses.iter().filter(|witness| coverage::predicate::<P>(**witness).is_some());
        for witness in in_states {
            state_witnesses.note(*witness);
        }
        Walker {
            configuration,
            memo,
            initial,
            state_witnesses,
            choices: Choices::default(),
            path: Vec::new(),
        }
    }

    /// Runs walk `number` and adds it to `tally`.
    #[inline(never)]
    pub(super) fn walk(&mut self, seed: u64, number: u64, tally: &mut Tally) -> Option<Failure> {
        let mut random = Random::new(content_hash(&(self.configuration.name, seed, number)));
        let weights = Weights::draw(&mut random, number);
        self.path.clear();
        self.memo.witnesses = tally.noted;
        let mut state = self.initial.clone();
        let every = self.configuration.converge_every;

        let broken = loop {
            if let Some(broken) = &state.violated {
                break Some(PropertyFailure::clone(broken));
            }
            self.note_witnesses(&state);
            match self.advance(&mut state, &mut random, &weights, tally) {
                Ok(true) => {}
                Ok(false) => {
                    // The end of a walk has accumulated all its faults, so it is sampled more often.
                    let is_sampled = every > 0 && random.below(ENDS_EVERY) == 0;
                    break if is_sampled { self.converge(&state, tally) } else { None };
                }
                Err(broken) => break Some(broken),
            }
            if every > 0 && random.below(every) == 0 {
                let broken = self.converge(&state, tally);
                if broken.is_some() {
                    break broken;
                }
            }
        };

        tally.noted.add(self.memo.witnesses);
        tally.walked(self.path.len());
        broken.map(|broken| Failure { actions: self.path.clone(), broken })
    }

    /// The actions of the last walk.
    pub(super) fn path(&self) -> &[Action] {
        &self.path
    }

    /// Takes one enabled action that changes the state, and returns whether there was one. Updates `state` in place,
    /// because a walk never backtracks.
    fn advance(
        &mut self,
        state: &mut State<P>,
        random: &mut Random,
        weights: &Weights,
        tally: &mut Tally,
    ) -> Result<bool, PropertyFailure> {
        if self.path.len() >= STEPS_MAX {
            tally.cut_short += 1;
            return Ok(false);
        }

        self.choices.refresh(state, weights, self.path.last().copied());
        while let Some(action) = self.choices.draw(state, weights, random) {
            let spent = state.spent;
            let verdict = environment::act(&mut self.memo, self.configuration.sync, state, action);
            // An action that changes nothing spends no budget, so it could be drawn forever.
            if let Action::Fire { id, .. } | Action::Compact { id } = action
                && state.spent == spent
                && verdict.is_ok()
            {
                self.choices.rule_out(weights, id, action);
                continue;
            }
            tally.actions[action.kind()] += 1;
            self.path.push(action);
            return verdict.map(|()| true);
        }
        Ok(false)
    }

    fn converge(&mut self, state: &State<P>, tally: &mut Tally) -> Option<PropertyFailure> {
        let result = converge::healed(&mut self.memo, state);
        tally.converged(result.as_ref().ok().copied());
        result.err()
    }

    /// Records the witnesses that `state` satisfies, until all of them have been reached.
    fn note_witnesses(&mut self, state: &State<P>) {
        if self.memo.witnesses.covers(self.state_witnesses) {
            return;
        }
        for witness in self.configuration.witnesses.iter().copied() {
            if self.memo.witnesses.has(witness) {
                continue;
            }
            let Some(shows) = coverage::predicate::<P>(witness) else { continue };
            let (is_shown, _) = with_bug(self.memo.bug(), || self.memo.look_ahead(|memo| shows(memo, state)));
            if is_shown {
                self.memo.witnesses.note(witness);
            }
        }
    }

    /// Turns the step cache off for good once it is full.
    pub(super) fn stop_caching_if_full(&mut self) {
        if self.memo.sizes().total() > CACHED_MAX {
            let bug = self.memo.bug();
            *self = with_bug(bug, || Walker::stepping(self.configuration, Stepping::Once));
        }
    }
}
