//! The actor model of propose, partition and heal, over the production replica and the production store.
//!
//! | file | contents |
//! |---|---|
//! | `properties.rs` | `committed_never_lost` and `healed_replicas_converge` |
//! | `process.rs` | what the model needs of a member, and the stateright actor that runs one |
//! | `member.rs` | one replica and its store as a member; in [`servers`](crate::servers) a whole server is one |
//! | this file | the actions: propose, deliver, time out, partition, heal, crash and restart |
//! | `configurations.rs` | the bounds within which stateright exhausts the model |
//! | `witnesses.rs` | the situations that each configuration must reach |
//!
//! An [`ActorModel`] with ordered links moves the packets. [`System`] wraps it and adds clients, partitions
//! and budgets. Every transition must also be a step of the [abstract cluster](crate::refinement). A
//! transition that violates a property leads to a state that records the violation and has no successors.
//!
//! Unless the model is [told to cache steps](System::remembering), every transition runs the production code
//! again. That makes it an independent check of the [direct model](crate::direct::model), which caches them.
//!
//! Left out: unsynced writes, one-way cuts, answers to clients, reads and membership changes. Bare replicas also
//! transfer no snapshots. The direct model has all those.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use dkv::raft::{Configuration as Voters, Entry, Index, Limits, Node, NodeId, Raft, Timer};
use dkv::replica::{self, Rules};
use stateright::actor::{Actor, ActorModel, ActorModelAction, ActorModelState, Id, Network, Out};
use stateright::{Model, Path, Property};

use self::configurations::Restrictions;
pub use self::member::{Member, Server};
pub use self::process::{Event, Process, Runner, Value};
use self::properties::{Converged, Links, committed_never_lost, healed_replicas_converge};
use crate::bugs::{self, Bug, with_bug};
use crate::checker::exhaust::{Counters, Explored};
use crate::cluster::diagram;
use crate::refinement::spec;
use crate::refinement::{Shown, observe};
use crate::support::cache::Remembered;
use crate::support::guard::guarded;
use crate::support::hashed::Hashed;

pub(crate) mod configurations;
mod display;
mod member;
mod process;
mod properties;
mod witnesses;

/// No entry that any replica has committed is ever lost or replaced.
pub const NEVER_LOST: &str = "committed_never_lost";
/// From every state, healed replicas reach byte-identical snapshots.
pub const CONVERGES: &str = crate::properties::CONVERGENCE;
/// Every transition is a step of the abstract cluster, or leaves it unchanged.
pub const REFINES: &str = "refines_the_abstract_cluster";
/// No handler panics and no assertion of the core fails.
pub const NO_PANIC: &str = crate::properties::NO_PANIC;
/// The `always` properties.
pub const PROPERTIES: [&str; 4] = [NEVER_LOST, CONVERGES, REFINES, NO_PANIC];

type Command = u8;
type Response = u8;
type Packet = replica::Packet<Command, Response>;
type Moved<P> = ActorModelAction<Hashed<<P as Process>::Packet>, Timer, <P as Process>::Request>;
type Abstract<C> = Hashed<spec::Cluster<Entry<C>>>;
/// The abstract cluster after a member's step, unless it is unchanged, or why it cannot follow.
type Observed<C> = Result<Option<Abstract<C>>, Arc<str>>;
/// A `sometimes` property: its name and its condition.
pub(crate) type Sometimes<P> = (&'static str, fn(&System<P>, &SystemState<P>) -> bool);

/// The actor model over bare replicas.
pub type Actors<R = Raft> = System<Server<R>>;
/// A state of [`Actors`].
pub type State<R> = SystemState<Server<R>>;

/// How often each action may happen on one path. Deliveries, heals and restarts are free.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Budgets {
    /// Proposals, each of a different command, at any member that leads.
    pub proposals: u8,
    /// Partitions of one member from all others.
    pub partitions: u8,
    /// How often each timer fires, in the order of [`Timer::ALL`].
    pub timers: [u8; Timer::ALL.len()],
}

/// The part of a state that no member sees.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ghost<C = Command> {
    /// The abstract cluster, by member ids. Its cuts are also those of the real links.
    pub cluster: Abstract<C>,
    /// How much of each budget is spent.
    pub spent: Budgets,
    /// The property that the transition into this state violated, and how.
    pub violated: Option<(&'static str, Arc<str>)>,
}

/// A state of the whole system. It dereferences to stateright's state.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct SystemState<P: Process> {
    actors: ActorModelState<Runner<P>, Ghost<P::Command>>,
    /// Every entry that any replica has ever committed. It does not depend on the abstract cluster.
    committed: Hashed<Vec<Entry<P::Command>>>,
    crashes: u8,
    /// The only property that is checked, if the others are off.
    only: Option<&'static str>,
}

impl<P: Process> Deref for SystemState<P> {
    type Target = ActorModelState<Runner<P>, Ghost<P::Command>>;
    fn deref(&self) -> &Self::Target {
        &self.actors
    }
}

impl<P: Process> DerefMut for SystemState<P> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.actors
    }
}

impl<P: Process> SystemState<P> {
    fn node(&self, id: usize) -> &Node<P::Command, P::Rules> {
        self.actor_states[id].node()
    }

    fn links(&self) -> &Links<P> {
        let Network::Ordered(links) = &self.network else { unreachable!("the links are ordered") };
        links
    }

    /// The links from and to a member, as the abstract cluster names them.
    fn around(&self, id: usize) -> impl Iterator<Item = (usize, usize)> + use<P> {
        let others = (0..self.actor_states.len()).filter(move |other| *other != id);
        others.flat_map(move |other| [link::<P>(id, other), link::<P>(other, id)])
    }

    /// Every entry that any replica has ever committed.
    #[must_use]
    pub fn committed(&self) -> &[Entry<P::Command>] {
        &self.committed
    }

    /// Whether a partition has happened, and no link is cut now.
    pub(crate) fn is_healed(&self) -> bool {
        self.history.spent.partitions > 0 && self.history.cluster.cuts.is_empty()
    }

    /// Whether the cluster is healed, and all replicas have applied the same log and have the same snapshot.
    pub(crate) fn has_converged(&self) -> bool {
        self.is_healed() && properties::have_converged(&self.actor_states).is_ok()
    }

    fn is_cut_off(&self, id: usize) -> bool {
        self.around(id).all(|link| self.history.cluster.cuts.contains(&link))
    }

    pub(crate) fn cut_off(&self) -> impl Iterator<Item = usize> {
        (0..self.actor_states.len()).filter(|id| self.is_cut_off(*id))
    }

    fn checks(&self, property: &str) -> bool {
        self.only.is_none_or(|only| only == property)
    }

    fn holds(&self, property: &str) -> bool {
        self.history.violated.as_ref().is_none_or(|(violated, _)| *violated != property)
    }

    /// Drops the packets on links that are cut, and those for members that are down.
    fn drop_packets(&mut self) {
        let ActorModelState { network, history, crashed, .. } = &mut self.actors;
        if let Network::Ordered(links) = network {
            links.retain(|&(from, to), _| {
                !crashed[usize::from(to)]
                    && !history.cluster.cuts.contains(&link::<P>(from.into(), to.into()))
            });
        }
    }

    /// Adds the entries that a member is the first to commit.
    fn note_commits(&mut self, id: usize) {
        let server = &self.actors.actor_states[id];
        let known = self.committed.len() as u64;
        let commit = server.node().commit_index().0;
        if commit > known {
            let entry = |index| server.entry(Index(index)).expect("the first to commit an entry has had it");
            self.committed =
                self.committed.changed(|all| all.extend((known + 1..=commit).map(entry).cloned()));
        }
    }
}

/// The link between the actors at two positions, by member ids.
fn link<P: Process>(from: usize, to: usize) -> (usize, usize) {
    (from + P::FIRST_ID, to + P::FIRST_ID)
}

/// A transition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action<P: Process = Server<Raft>> {
    /// A packet arrives, a timer fires, a client proposes, or a member crashes or restarts.
    Move(Moved<P>),
    /// A member is cut off from all others, in both directions. The packets on its links are lost.
    Partition(usize),
    /// All links are restored.
    Heal,
}

impl<P: Process> Action<P> {
    /// The position in [`Explored::KINDS`].
    fn kind(&self) -> usize {
        match self {
            Action::Move(ActorModelAction::Deliver { .. }) => 0,
            Action::Move(ActorModelAction::Timeout(..)) => 1,
            Action::Move(ActorModelAction::SelectRandom { .. }) => 2,
            Action::Partition(_) => 3,
            Action::Heal => 4,
            Action::Move(ActorModelAction::Recover(_)) => 6,
            Action::Move(_) => 5,
        }
    }
}

/// The actor model with clients, partitions and budgets.
pub struct System<P: Process> {
    inner: ActorModel<Runner<P>, (), Ghost<P::Command>>,
    budgets: Budgets,
    restrictions: Restrictions,
    witnesses: Vec<Sometimes<P>>,
    only: Option<&'static str>,
    observed: Remembered<Observed<P::Command>>,
    /// The abstract cluster after a partition or a heal.
    relinked: Remembered<Abstract<P::Command>>,
    /// The outcomes of fair runs.
    converged: Remembered<Converged<P>>,
    counters: Counters,
    bug: Option<Bug>,
}

impl<R: Rules + Value> Actors<R> {
    /// A model without restrictions or crashes. If `R` has injected bugs, the active one applies.
    #[must_use]
    pub fn new(members: usize, limits: Limits, budgets: Budgets) -> Actors<R> {
        let voters = Voters::of_voters((0..members as u64).map(NodeId));
        let has_elections = budgets.timers[Timer::Election as usize] > 0;
        let witnesses = configurations::UNRESTRICTED[..if has_elections { 4 } else { 2 }].iter();
        let witnesses = witnesses.map(|witness| witness.condition()).collect();
        System::of(members, &(voters, limits), budgets, Restrictions::NONE, witnesses)
    }
}

impl<P: Process> System<P> {
    /// The members must start with equal logs that are committed, and with no packet in flight.
    pub(crate) fn of(
        members: usize,
        setup: &P::Setup,
        budgets: Budgets,
        restrictions: Restrictions,
        witnesses: Vec<Sometimes<P>>,
    ) -> System<P> {
        let member = |_| Runner { setup: setup.clone(), steps: Remembered::default() };
        let ghost =
            Ghost { cluster: spec::Cluster::new(members).into(), spent: Budgets::default(), violated: None };
        let inner = ActorModel::new((), ghost)
            .actors((0..members).map(member))
            .init_network(Network::new_ordered([]));
        System {
            inner,
            budgets,
            restrictions,
            witnesses,
            only: None,
            observed: Remembered::default(),
            relinked: Remembered::default(),
            converged: Remembered::everything(),
            counters: Counters::default(),
            bug: bugs::active(),
        }
    }

    /// The same model, but each distinct step of a member or of the abstract cluster is computed once.
    #[must_use]
    pub fn remembering(mut self) -> System<P> {
        self.inner.actors.iter_mut().for_each(|member| member.steps = Remembered::everything());
        System { observed: Remembered::everything(), relinked: Remembered::everything(), ..self }
    }

    /// The same model with one of [`PROPERTIES`] alone, or with all for `None`.
    ///
    /// A violation ends its path, so a failed refinement hides what a bug would do next. With one property
    /// alone the path goes on, until that property fails or a member panics. No witness is required.
    #[must_use]
    pub fn checking(self, only: Option<&'static str>) -> System<P> {
        System { only, witnesses: if only.is_some() { Vec::new() } else { self.witnesses }, ..self }
    }

    /// The first state. The abstract cluster begins with the entries that the members have committed by then.
    fn begin(&self, actors: ActorModelState<Runner<P>, Ghost<P::Command>>) -> SystemState<P> {
        let mut state = SystemState { actors, committed: Vec::new().into(), crashes: 0, only: self.only };
        state.note_commits(0);
        let ids = P::FIRST_ID..P::FIRST_ID + state.actor_states.len();
        let len = state.committed.len();
        state.history.cluster = state.history.cluster.changed(|cluster| {
            let replica = |id| (id, spec::Replica { prefix: len, tail: Vec::new(), known: len });
            cluster.committed.clone_from(&state.committed);
            cluster.replicas = ids.clone().map(replica).collect();
            cluster.electorate = vec![ids.collect()];
        });
        state
    }

    /// The state after an action, with the first property that it violates.
    fn act(&self, state: &SystemState<P>, action: Action<P>) -> Option<SystemState<P>> {
        let mut next = match action {
            Action::Move(moved) => self.step(state, &moved)?,
            Action::Partition(id) => self.relink(state, Some(id)),
            Action::Heal => self.relink(state, None),
        };
        next.drop_packets();
        if next.history.violated.is_none() && next.checks(NEVER_LOST) {
            let verdict = committed_never_lost(&next.actor_states, &next.committed);
            next.history.violated = verdict.err().map(|detail| (NEVER_LOST, detail));
        }
        if next.history.violated.is_none() && next.checks(CONVERGES) {
            // A panic in the fair run is not on the path. The search reports it if it is within the budgets.
            let verdict = guarded(|| {
                let actors = &self.inner.actors;
                let servers = &next.actor_states;
                healed_replicas_converge(actors, servers, next.links(), &next.committed, &self.converged)
            });
            let verdict =
                verdict.unwrap_or_else(|panic| Err(format!("after a heal, a member panics: {panic}").into()));
            next.history.violated = verdict.err().map(|detail| (CONVERGES, detail));
        }
        Some(next)
    }

    /// Cuts a member off, or heals all links.
    fn relink(&self, state: &SystemState<P>, cut_off: Option<usize>) -> SystemState<P> {
        let mut next = state.clone();
        let before = &state.history.cluster;
        next.history.spent.partitions += u8::from(cut_off.is_some());
        next.history.cluster = self.relinked.of(&(before, cut_off), || {
            let change = match cut_off {
                Some(id) => spec::Action::Cut(state.around(id).collect()),
                None => spec::Action::Restore(before.cuts.clone()),
            };
            before.changed(|cluster| cluster.step(change).expect("links may always fail and recover"))
        });
        next
    }

    /// One member takes a step, and the abstract cluster follows.
    fn step(&self, state: &SystemState<P>, moved: &Moved<P>) -> Option<SystemState<P>> {
        let actors = self.inner.next_state(state, moved.clone())?;
        let mut next = SystemState { actors, committed: state.committed.clone(), ..*state };
        let id = usize::from(match *moved {
            ActorModelAction::Deliver { dst: id, .. } | ActorModelAction::Recover(id) => id,
            ActorModelAction::Timeout(id, timer) => {
                next.history.spent.timers[timer as usize] += 1;
                id
            }
            ActorModelAction::SelectRandom { actor, .. } => {
                next.history.spent.proposals += 1;
                actor
            }
            ActorModelAction::Crash(id) => {
                next.crashes += 1;
                self.forget(&mut next, id);
                id
            }
            ActorModelAction::Drop(_) => unreachable!("only partitions and crashes lose packets"),
        });
        next.note_commits(id);
        if next.checks(REFINES) {
            self.refine(&mut next, id);
        }
        Some(next)
    }

    /// Stateright keeps a crashed actor's memory. This replaces it with what a restart reads from the disk.
    fn forget(&self, state: &mut SystemState<P>, id: Id) {
        let index = usize::from(id);
        let restarted = self.inner.actors[index].on_start(id, &state.actor_storages[index], &mut Out::new());
        state.actor_states[index] = Arc::new(restarted);
    }

    /// Takes the abstract step that explains a member's new state.
    fn refine(&self, state: &mut SystemState<P>, id: usize) {
        let ActorModelState { actor_states, crashed, history: Ghost { cluster, violated, .. }, .. } =
            &mut state.actors;
        let server = &actor_states[id];
        let is_down = crashed[id];
        let id = id + P::FIRST_ID;
        let observed = self.observed.of(&(&*cluster, server, is_down), || {
            let before = &cluster.replicas[&id];
            let shown = match is_down {
                true => Shown::by_disk(server.disk()),
                false => Shown::by_node(server.node(), before.prefix + before.tail.len()),
            };
            Ok(observe(cluster, id, shown)?.map(|(_, after)| after.into()))
        });
        match observed {
            Ok(None) => {}
            Ok(Some(after)) => *cluster = after,
            Err(detail) => *violated = Some((REFINES, detail)),
        }
    }

    /// Whether the budgets and restrictions allow an action of stateright's actor model.
    fn allows(&self, state: &SystemState<P>, moved: &Moved<P>) -> bool {
        match *moved {
            ActorModelAction::Timeout(id, timer) => {
                state.history.spent.timers[timer as usize] < self.budgets.timers[timer as usize]
                    && self.restrictions.allow_timeout(state, id.into(), timer)
            }
            _ => true,
        }
    }
}

impl<P: Process> Model for System<P> {
    type State = SystemState<P>;
    type Action = Action<P>;

    #[inline(never)]
    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(NEVER_LOST, |_, state: &SystemState<P>| state.holds(NEVER_LOST)),
            Property::always(CONVERGES, |_, state: &SystemState<P>| state.holds(CONVERGES)),
            Property::always(REFINES, |_, state: &SystemState<P>| state.holds(REFINES)),
            Property::always(NO_PANIC, |_, state: &SystemState<P>| state.holds(NO_PANIC)),
        ];
        properties.retain(|property| self.only.is_none_or(|only| only == property.name));
        properties
            .extend(self.witnesses.iter().map(|&(name, condition)| Property::sometimes(name, condition)));
        properties
    }

    #[inline(never)]
    fn init_states(&self) -> Vec<SystemState<P>> {
        with_bug(self.bug, || self.inner.init_states()).into_iter().map(|actors| self.begin(actors)).collect()
    }

    fn actions(&self, state: &SystemState<P>, actions: &mut Vec<Action<P>>) {
        let Ghost { cluster, spent, violated } = &state.history;
        if !self.counters.expand() || violated.is_some() {
            return;
        }
        let mut offered = Vec::with_capacity(state.actor_states.len() * Timer::ALL.len());
        self.inner.actions(state, &mut offered);
        actions.extend(offered.into_iter().filter(|moved| self.allows(state, moved)).map(Action::Move));
        for id in 0..state.actor_states.len() {
            if spent.proposals < self.budgets.proposals
                && let Some(random) =
                    state.actor_states[id].request(&self.inner.actors[id].setup, spent.proposals + 1)
            {
                let propose = ActorModelAction::SelectRandom { actor: id.into(), key: String::new(), random };
                actions.push(Action::Move(propose));
            }
            if spent.partitions < self.budgets.partitions
                && !state.is_cut_off(id)
                && self.restrictions.allow_partition(state, id)
            {
                actions.push(Action::Partition(id));
            }
            if state.crashes < self.restrictions.crashes && !state.crashed[id] {
                actions.push(Action::Move(ActorModelAction::Crash(id.into())));
            }
        }
        if !cluster.cuts.is_empty() {
            actions.push(Action::Heal);
        }
    }

    #[inline(never)]
    fn next_state(&self, state: &SystemState<P>, action: Action<P>) -> Option<SystemState<P>> {
        self.counters.count(action.kind());
        let next = with_bug(self.bug, || guarded(|| self.act(state, action)));
        next.unwrap_or_else(|panic| {
            let mut next = state.clone();
            next.history.violated = Some((NO_PANIC, panic.into()));
            Some(next)
        })
    }

    fn format_action(&self, action: &Action<P>) -> String {
        action.to_string()
    }

    fn as_svg(&self, path: Path<SystemState<P>, Action<P>>) -> Option<String> {
        Some(diagram::svg(&path.into_vec()))
    }
}

impl<P: Process> Explored for System<P> {
    const KINDS: &'static [&'static str] =
        &["deliver", "timeout", "propose", "partition", "heal", "crash", "restart"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &SystemState<P>) -> Option<String> {
        state.history.violated.as_ref().map(|(_, detail)| detail.to_string())
    }
}
