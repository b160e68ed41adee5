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
use crate::direct::environment::{self, Outlook};
use crate::direct::memo::{Memo, Stepping};
use crate::direct::{converge, coverage};
use crate::inputs::actions::Action;
use crate::properties::Broken;
use crate::properties::witnesses::WitnessSet;
use crate::support::interned::content_hash;

/// A walk ends after so many steps, done or not. Budgets end it long before.
const STEPS_MAX: usize = 10_000;
/// One walk in so many prefers nothing.
const UNIFORM_EVERY: u64 = 4;
/// Convergence is judged where one walk in so many ends.
const ENDS_EVERY: u64 = 16;
/// How much likelier than others a walk may make a kind of action.
const WEIGHTS: [u32; 4] = [1, 3, 10, 30];

/// Entries of the memo's tables, beyond which a walker remembers nothing any more: what is interned is never freed, and walks
/// without an end meet ever new members.
const REMEMBERED_MAX: usize = 400_000;

/// A walk that broke something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// What happened up to there.
    pub(super) actions: Vec<Action>,
    pub(super) broken: Broken,
}

/// How likely each kind of action is, of those that are possible.
struct Inclination([u32; Action::KINDS.len()]);

impl Inclination {
    /// Walks that all prefer the same meet the same. So each has preferences of its own, and leaves out some of
    /// what may be left out (swarm testing; Groce et al., ISSTA 2012).
    fn draw(random: &mut Random, number: u64) -> Inclination {
        // From a stream of its own: another kind of action changes what is preferred, and nothing that follows.
        let random = &mut Random::new(random.next_u64());
        if number.is_multiple_of(UNIFORM_EVERY) {
            return Inclination([1; Action::KINDS.len()]);
        }
        Inclination(Action::KINDS.map(|kind| {
            let weight = *random.pick(&WEIGHTS);
            let is_left_out = random.chance(150) && !ALWAYS.contains(&kind);
            if is_left_out { 0 } else { weight }
        }))
    }

    fn of(&self, action: Action) -> u32 {
        self.0[action.kind()]
    }
}

/// What no walk leaves out: without these there is soon nothing left to happen.
const ALWAYS: [&str; 6] = ["deliver", "sync", "work", "restart", "election", "heal"];

/// What may happen next, and how likely a walk makes each of it. A step changes one member and a few links, so what may happen at
/// the others is what it was.
#[derive(Default)]
struct Choices {
    outlook: Option<Outlook>,
    /// The weight of all that may become of one packet, which is the same for each. So packets are counted, and only the
    /// actions of the link that is drawn are listed.
    of_a_packet: Option<u32>,
    /// On that link, at each member, and between members: the order in which [`environment::enabled`] has them.
    places: [Place; BETWEEN + 1],
}

#[derive(Default)]
struct Place {
    actions: Vec<Action>,
    total: u32,
    /// Timers and compactions that are known to change nothing, a bit for each kind. They do not until something else happens there.
    idle: u32,
}

const FIRST_MEMBER: usize = 1;
const BETWEEN: usize = FIRST_MEMBER + MEMBERS_MAX;

const _: () = assert!(Action::KINDS.len() <= u32::BITS as usize, "each kind has a bit");

/// The item into whose weight `at` falls, if they are laid end to end. What comes before is taken from `at`.
fn falls_on<T>(at: &mut u32, items: impl IntoIterator<Item = T>, weight: impl Fn(&T) -> u32) -> Option<T> {
    items.into_iter().find(|item| at.checked_sub(weight(item)).map(|rest| *at = rest).is_none())
}

impl Place {
    fn look(&mut self, inclination: &Inclination, find: impl FnOnce(&mut Vec<Action>)) {
        self.actions.clear();
        find(&mut self.actions);
        if self.idle != 0 {
            self.actions.retain(|action| self.idle & 1 << action.kind() == 0);
        }
        self.total = self.actions.iter().map(|action| inclination.of(*action)).sum();
    }
}

impl Choices {
    /// Looks around after an action, where something may be different; everywhere, if a walk begins.
    fn look<P: Subject>(&mut self, state: &State<P>, inclination: &Inclination, after: Option<Action>) {
        let moved = after.map_or(0..state.count(), |action| action.member().map_or(0..0, |id| id..id + 1));
        moved.clone().for_each(|id| self.places[FIRST_MEMBER + id].idle = 0);
        let outlook = &Outlook::of(state);
        let is_other = self.outlook.as_ref() != Some(outlook) || after.is_none();
        for id in if is_other { 0..state.count() } else { moved } {
            let find = |actions: &mut _| environment::at_member(state, outlook, id, actions);
            self.places[FIRST_MEMBER + id].look(inclination, find);
        }
        if is_other {
            let find = |actions: &mut _| environment::between_members(state, outlook, actions);
            self.places[BETWEEN].look(inclination, find);
            self.outlook = Some(*outlook);
            self.of_a_packet = None;
        }
    }

    /// One of them; nothing if nothing may happen.
    fn draw<P: Subject>(
        &mut self,
        state: &State<P>,
        inclination: &Inclination,
        random: &mut Random,
    ) -> Option<Action> {
        let outlook = self.outlook.as_ref()?;
        let busy = state.parts.busy();
        let [on_link, others @ ..] = &mut self.places;
        let look_at = |link, place: &mut Place| {
            place.look(inclination, |actions| environment::on_link(state, outlook, link, actions));
        };
        let is_fifo = state.configuration.network == Network::Fifo;
        let packets_on = |link| if is_fifo { 1 } else { state.parts.queue(link).map_or(0, Queue::distinct) };
        if let (None, Some(link)) = (self.of_a_packet, busy.iter().next()) {
            look_at(link, on_link);
            self.of_a_packet = Some(on_link.total / packets_on(link));
        }
        let of_a_packet = self.of_a_packet.unwrap_or(0);
        let of_links = of_a_packet * if is_fifo { busy.len() } else { busy.iter().map(packets_on).sum() };
        let total = of_links + others.iter().map(|place| place.total).sum::<u32>();
        #[allow(clippy::cast_possible_truncation)] // it is below a number of so many bits
        let mut at = (total > 0).then(|| random.below(u64::from(total)) as u32)?;
        let place = if at < of_links {
            look_at(falls_on(&mut at, busy.iter(), |link| of_a_packet * packets_on(*link))?, on_link);
            on_link
        } else {
            at -= of_links;
            falls_on(&mut at, others, |place| place.total)?
        };
        falls_on(&mut at, &place.actions, |action| inclination.of(**action)).copied()
    }

    /// What was drawn for a member changes nothing.
    fn rule_out(&mut self, inclination: &Inclination, id: usize, action: Action) {
        let place = &mut self.places[FIRST_MEMBER + id];
        place.actions.retain(|other| other.kind() != action.kind());
        place.total -= inclination.of(action);
        place.idle |= 1 << action.kind();
    }
}

/// Makes walks through one configuration, and remembers steps from one to the next.
pub(super) struct Walker<P: Subject> {
    configuration: &'static Configuration,
    memo: Memo<P>,
    founded: State<P>,
    /// What the configuration exists for and no step notes.
    shown_by_states: WitnessSet,
    choices: Choices,
    path: Vec<Action>,
}

impl<P: Subject> Walker<P> {
    /// Members have the bug that is active now.
    pub(super) fn new(configuration: &'static Configuration) -> Walker<P> {
        // On walks of five members most steps are new, and remembering them costs more than it saves.
        let stepping = match configuration.set {
            Set::Simulation => Stepping::Once,
            Set::Quick | Set::Ci | Set::Deep => Stepping::Memoised,
        };
        Walker::stepping(configuration, stepping)
    }

    fn stepping(configuration: &'static Configuration, stepping: Stepping) -> Walker<P> {
        let mut memo = Memo::new(stepping);
        let founded = environment::found(&mut memo, configuration);
        let mut shown_by_states = WitnessSet::default();
        let in_states =
            configuration.shows.iter().filter(|witness| coverage::predicate::<P>(**witness).is_some());
        in_states.for_each(|witness| shown_by_states.note(*witness));
        Walker {
            configuration,
            memo,
            founded,
            shown_by_states,
            choices: Choices::default(),
            path: Vec::new(),
        }
    }

    /// Makes the walk of this number, and counts it.
    #[inline(never)]
    pub(super) fn walk(&mut self, seed: u64, number: u64, tally: &mut Tally) -> Option<Failure> {
        let mut random = Random::new(content_hash(&(self.configuration.name, seed, number)));
        let inclination = Inclination::draw(&mut random, number);
        self.path.clear();
        self.memo.noted = tally.noted;
        let mut state = self.founded.clone();
        let every = self.configuration.converge_every;
        let broken = loop {
            if let Some(broken) = &state.violated {
                break Some(Broken::clone(broken));
            }
            self.look(&state);
            match self.advance(&mut state, &mut random, &inclination, tally) {
                Ok(true) => {}
                Ok(false) => {
                    // Where a walk ends, whatever may go wrong has.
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
        tally.noted.add(self.memo.noted);
        tally.walked(self.path.len());
        broken.map(|broken| Failure { actions: self.path.clone(), broken })
    }

    /// What happened on the last walk.
    pub(super) fn path(&self) -> &[Action] {
        &self.path
    }

    /// Takes one of the possible actions that changes something, on the state itself: nobody needs to know what it
    /// was. Returns whether there was one.
    fn advance(
        &mut self,
        state: &mut State<P>,
        random: &mut Random,
        inclination: &Inclination,
        tally: &mut Tally,
    ) -> Result<bool, Broken> {
        if self.path.len() >= STEPS_MAX {
            tally.cut_short += 1;
            return Ok(false);
        }
        self.choices.look(state, inclination, self.path.last().copied());
        while let Some(action) = self.choices.draw(state, inclination, random) {
            let spent = state.spent;
            let verdict = environment::act(&mut self.memo, self.configuration.sync, state, action);
            // What changes nothing costs nothing, and could be chosen for ever.
            if let Action::Fire { id, .. } | Action::Compact { id } = action
                && state.spent == spent
                && verdict.is_ok()
            {
                self.choices.rule_out(inclination, id, action);
                continue;
            }
            tally.actions[action.kind()] += 1;
            self.path.push(action);
            return verdict.map(|()| true);
        }
        Ok(false)
    }

    fn converge(&mut self, state: &State<P>, tally: &mut Tally) -> Option<Broken> {
        let result = converge::healed(&mut self.memo, state);
        tally.converged(result.as_ref().ok().copied());
        result.err()
    }

    /// Notes what only a whole state shows, until it has been seen.
    fn look(&mut self, state: &State<P>) {
        if self.memo.noted.covers(self.shown_by_states) {
            return;
        }
        for witness in self.configuration.shows.iter().copied() {
            if self.memo.noted.has(witness) {
                continue;
            }
            let Some(shows) = coverage::predicate::<P>(witness) else { continue };
            let (is_shown, _) = with_bug(self.memo.bug(), || self.memo.ahead(|memo| shows(memo, state)));
            if is_shown {
                self.memo.noted.note(witness);
            }
        }
    }

    /// From here on computes every step, if it remembers too many.
    pub(super) fn compute_if_full(&mut self) {
        if self.memo.sizes().total() > REMEMBERED_MAX {
            let bug = self.memo.bug();
            *self = with_bug(bug, || Walker::stepping(self.configuration, Stepping::Once));
        }
    }
}
