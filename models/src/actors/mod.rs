//! The actor model of propose, partition and heal, over the production replica and the production store.
//!
//! A *member* is one machine of the cluster, and implements [`Process`]. Here it is a [`Server`], which is only a Raft
//! replica, a store and a disk. [`servers`](crate::servers) runs the same model with the rest of dkv's server too.
//! Each member is the state of one stateright *actor*, a [`Runner`]. An [`ActorModel`] moves the packets over ordered
//! network links. [`System`] wraps it, adds clients, partitions and crashes, and checks after every transition:
//!
//! - [`NEVER_LOST`]: every committed entry is on a majority of disks and at the latest leader, and is never replaced.
//! - [`CONVERGES`]: a *fair run* from the new state ends with equal snapshots. That is one fixed schedule without
//!   faults or budgets: all members are up and connected, every packet arrives, and the timers fire in rounds.
//! - [`REFINES`]: the [*abstract cluster*](spec) can take the same step. It specifies a replicated log without terms or
//!   messages: there is one committed sequence, and each log is a prefix of it followed by an uncommitted tail.
//!
//! A violation or a panic leads to a state that records it and has no successors. [`Budgets`] bound how often an action
//! happens on a path, and *restrictions* bound where and when. A *witness* is a situation that some path must reach.
//!
//! | file | contents |
//! |---|---|
//! | this file | the actions: propose, deliver, time out, partition, heal, crash and restart |
//! | `properties.rs` | `committed_never_lost`, `healed_replicas_converge` and the fair run |
//! | `process.rs`, `member.rs` | what the model needs of a member, and [`Server`], which provides it |
//! | `configurations.rs`, `witnesses.rs` | the budgets, restrictions and witnesses of each configuration |
//!
//! Left out: unsynced writes, one-way cuts, answers to clients, reads, membership changes and, with [`Server`],
//! snapshot transfers. The [direct model](crate::direct::model), which uses no actors, has all those. It caches steps.
//! This model runs the production code anew unless [told otherwise](System::with_step_cache), as an independent check.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use dkv::raft::{Configuration as Voters, Entry, Index, Limits, Node, NodeId, Raft, Timer};
use dkv::replica::{self, Rules};
use stateright::actor::{Actor, ActorModel, ActorModelAction, ActorModelState, Id, Network, Out};
use stateright::{Model, Path, Property};

use self::configurations::Restrictions;
pub use self::member::{Member, Server};
pub use self::process::{Event, Process, Runner, Value};
use self::properties::{Converged, Links, Verdict, committed_never_lost, healed_replicas_converge};
use crate::bugs::{self, Bug, with_bug};
use crate::checker::exhaust::{Counters, Exhaustible};
use crate::cluster::diagram;
use crate::refinement::spec;
use crate::refinement::{LogView, observe};
use crate::support::cache::Cache;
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
/// An action of stateright's actor model.
type ActorAction<P> = ActorModelAction<Hashed<<P as Process>::Packet>, Timer, <P as Process>::Request>;
/// The abstract cluster, whose values are log entries.
type Abstract<C> = Hashed<spec::Cluster<Entry<C>>>;
/// The abstract cluster after a member's step, or `None` if unchanged. The error says why no abstract step matches.
type AbstractStep<C> = Result<Option<Abstract<C>>, Arc<str>>;
/// A `sometimes` property: its name and its condition.
pub(crate) type Sometimes<P> = (&'static str, fn(&System<P>, &SystemState<P>) -> bool);

/// The actor model whose members are only a replica, a store and a disk. `R` is the set of Raft rules.
pub type Actors<R = Raft> = System<Server<R>>;
/// A state of [`Actors`].
pub type State<R> = SystemState<Server<R>>;

/// How often each action may happen on one path. Budgets make the state space finite without a depth limit.
///
/// Deliveries, heals and restarts need no budget, because each consumes what an earlier action produced.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Budgets {
    /// Client proposals. Each has a different command.
    pub proposals: u8,
    /// Partitions of one member from all others.
    pub partitions: u8,
    /// How often each timer fires, in the order of [`Timer::ALL`].
    pub timers: [u8; Timer::ALL.len()],
}

/// Ghost state, which only the checks and the environment read. Stateright calls it the history.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ghost<C = Command> {
    /// The abstract cluster, keyed by member id. Its cut links also apply to the real network.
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
    /// Every entry that any replica has ever committed. The abstract cluster has its own copy, so that [`NEVER_LOST`]
    /// and [`CONVERGES`] can be checked without [`REFINES`].
    committed: Hashed<Vec<Entry<P::Command>>>,
    /// The number of crashes so far.
    crashes: u8,
    /// If set, only this property is checked.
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

    /// The links from and to the actor `id`, as pairs of member ids.
    fn links_of(&self, id: usize) -> impl Iterator<Item = (usize, usize)> + use<P> {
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
        self.links_of(id).all(|link| self.history.cluster.cuts.contains(&link))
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

    /// Drops the packets on cut links and those addressed to crashed members. Stateright knows nothing of cuts, and
    /// would keep the packets for a crashed actor until it restarts.
    fn drop_packets(&mut self) {
        let ActorModelState { network, history, crashed, .. } = &mut self.actors;
        if let Network::Ordered(links) = network {
            links.retain(|&(from, to), _| {
                !crashed[usize::from(to)]
                    && !history.cluster.cuts.contains(&link::<P>(from.into(), to.into()))
            });
        }
    }

    /// Records the entries that the actor `id` is the first to commit.
    fn record_commits(&mut self, id: usize) {
        let member = &self.actors.actor_states[id];
        let recorded = self.committed.len() as u64;
        let commit = member.node().commit_index().0;
        if commit > recorded {
            let entry = |index| member.entry(Index(index)).expect("the first to commit an entry has had it");
            self.committed =
                self.committed.changed(|all| all.extend((recorded + 1..=commit).map(entry).cloned()));
        }
    }
}

/// Converts a link between two actor indexes to a pair of member ids. Stateright counts actors from 0, but the ids of
/// the members in [`servers`](crate::servers) start at 1.
fn link<P: Process>(from: usize, to: usize) -> (usize, usize) {
    (from + P::FIRST_ID, to + P::FIRST_ID)
}

/// A transition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action<P: Process = Server<Raft>> {
    /// A packet arrives, a timer fires, a client proposes, or a member crashes or restarts. Clients are not actors, so
    /// a proposal is a `SelectRandom`: stateright's action that hands an actor a value without a message.
    Move(ActorAction<P>),
    /// A member is cut off from all others, in both directions. The packets on its links are lost.
    Partition(usize),
    /// All links are restored.
    Heal,
}

impl<P: Process> Action<P> {
    /// The index of this action's kind in [`Exhaustible::KINDS`].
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
    /// Where and when partitions and timeouts may happen. It also holds the budget for crashes.
    restrictions: Restrictions,
    witnesses: Vec<Sometimes<P>>,
    only: Option<&'static str>,
    /// Caches the abstract cluster after a member's step.
    abstract_step: Cache<AbstractStep<P::Command>>,
    /// Caches the abstract cluster after a partition or a heal.
    relinked: Cache<Abstract<P::Command>>,
    /// Caches the outcomes of fair runs. It is always on, because every transition starts a fair run.
    converged: Cache<Converged<P>>,
    counters: Counters,
    /// The bug that was active at creation. Each transition activates it again, in the checker's thread.
    bug: Option<Bug>,
}

impl<R: Rules + Value> Actors<R> {
    /// Creates a model without restrictions or crashes. If `R` is [`Injected`](bugs::Injected) and the call is inside
    /// [`with_bug`], the members have that bug.
    #[must_use]
    pub fn new(members: usize, limits: Limits, budgets: Budgets) -> Actors<R> {
        let voters = Voters::of_voters((0..members as u64).map(NodeId));

        // Any model can commit while a member is cut off, and heal with equal logs. The other two witnesses, two
        // leaders at once and a replaced tail, need an election.
        let has_elections = budgets.timers[Timer::Election as usize] > 0;
        let reachable = if has_elections { 4 } else { 2 };
        let witnesses = configurations::UNRESTRICTED[..reachable].iter();
        let witnesses = witnesses.map(|witness| witness.condition()).collect();
        System::of(members, &(voters, limits), budgets, Restrictions::NONE, witnesses)
    }
}

impl<P: Process> System<P> {
    /// Creates a model of any kind of member. The members must start with equal, committed logs, and with no packet in
    /// flight.
    pub(crate) fn of(
        members: usize,
        setup: &P::Setup,
        budgets: Budgets,
        restrictions: Restrictions,
        witnesses: Vec<Sometimes<P>>,
    ) -> System<P> {
        let actor = |_| Runner { setup: setup.clone(), steps: Cache::default() };
        let ghost =
            Ghost { cluster: spec::Cluster::new(members).into(), spent: Budgets::default(), violated: None };
        let inner =
            ActorModel::new((), ghost).actors((0..members).map(actor)).init_network(Network::new_ordered([]));
        System {
            inner,
            budgets,
            restrictions,
            witnesses,
            only: None,
            abstract_step: Cache::default(),
            relinked: Cache::default(),
            converged: Cache::everything(),
            counters: Counters::default(),
            bug: bugs::active(),
        }
    }

    /// Turns on the step cache, so that each distinct step of a member or of the abstract cluster is computed once.
    #[must_use]
    pub fn with_step_cache(mut self) -> System<P> {
        for actor in &mut self.inner.actors {
            actor.steps = Cache::everything();
        }
        System { abstract_step: Cache::everything(), relinked: Cache::everything(), ..self }
    }

    /// Checks only one of [`PROPERTIES`], or all of them for `None`.
    ///
    /// A violation ends its path, so a failed refinement hides what a bug would do next. With a single property, the
    /// path continues until that property fails or a member panics. No witness is required then.
    #[must_use]
    pub fn checking(self, only: Option<&'static str>) -> System<P> {
        System { only, witnesses: if only.is_some() { Vec::new() } else { self.witnesses }, ..self }
    }

    /// Builds the initial state. The abstract cluster starts with the entries that the members have already committed.
    fn initial_state(&self, actors: ActorModelState<Runner<P>, Ghost<P::Command>>) -> SystemState<P> {
        let mut state = SystemState { actors, committed: Vec::new().into(), crashes: 0, only: self.only };
        state.record_commits(0);

        // Each log holds the whole committed sequence (`prefix`) and nothing after it (`tail`), and its commit index
        // (`known`) is at the end. All members are voters (`electorate`).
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

    /// Returns the state after `action`. It records the first property that the transition violates.
    fn transition(&self, state: &SystemState<P>, action: Action<P>) -> Option<SystemState<P>> {
        let mut next = match action {
            Action::Move(action) => self.step(state, &action)?,
            Action::Partition(id) => self.relink(state, Some(id)),
            Action::Heal => self.relink(state, None),
        };
        next.drop_packets();

        if next.history.violated.is_none() && next.checks(NEVER_LOST) {
            let verdict = committed_never_lost(&next.actor_states, &next.committed);
            next.history.violated = verdict.err().map(|detail| (NEVER_LOST, detail));
        }
        if next.history.violated.is_none() && next.checks(CONVERGES) {
            next.history.violated = self.check_convergence(&next).err().map(|detail| (CONVERGES, detail));
        }
        Some(next)
    }

    /// Checks that the replicas would converge if the cluster were healed in this state, by a fair run on a copy.
    fn check_convergence(&self, state: &SystemState<P>) -> Verdict {
        let verdict = guarded(|| {
            let actors = &self.inner.actors;
            let members = &state.actor_states;
            healed_replicas_converge(actors, members, state.links(), &state.committed, &self.converged)
        });

        // The fair run goes beyond the path, so its panic counts as a failure to converge. If the budgets can reach
        // the same panic, the search also reports it under `no_panic`.
        verdict.unwrap_or_else(|panic| Err(format!("after a heal, a member panics: {panic}").into()))
    }

    /// Cuts a member off, or heals all links.
    fn relink(&self, state: &SystemState<P>, cut_off: Option<usize>) -> SystemState<P> {
        let mut next = state.clone();
        let before = &state.history.cluster;
        next.history.spent.partitions += u8::from(cut_off.is_some());
        next.history.cluster = self.relinked.of(&(before, cut_off), || {
            let change = match cut_off {
                Some(id) => spec::Action::Cut(state.links_of(id).collect()),
                None => spec::Action::Restore(before.cuts.clone()),
            };
            before.changed(|cluster| cluster.step(change).expect("links may always fail and recover"))
        });
        next
    }

    /// Steps one member, charges the budget, and takes the matching step of the abstract cluster.
    fn step(&self, state: &SystemState<P>, action: &ActorAction<P>) -> Option<SystemState<P>> {
        let actors = self.inner.next_state(state, action.clone())?;
        let mut next = SystemState { actors, committed: state.committed.clone(), ..*state };

        let id = usize::from(match *action {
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
                self.discard_memory(&mut next, id);
                id
            }
            ActorModelAction::Drop(_) => unreachable!("only partitions and crashes lose packets"),
        });

        next.record_commits(id);
        if next.checks(REFINES) {
            self.refine(&mut next, id);
        }
        Some(next)
    }

    /// Replaces a crashed actor's state with what a restart reads from its disk. Stateright keeps the memory of a
    /// crashed actor, and the properties must not count entries that exist only there.
    fn discard_memory(&self, state: &mut SystemState<P>, id: Id) {
        let index = usize::from(id);
        let restarted = self.inner.actors[index].on_start(id, &state.actor_storages[index], &mut Out::new());
        state.actor_states[index] = Arc::new(restarted);
    }

    /// Takes the abstract step that matches a member's new state, or records a violation if there is none.
    fn refine(&self, state: &mut SystemState<P>, id: usize) {
        let ActorModelState { actor_states, crashed, history: Ghost { cluster, violated, .. }, .. } =
            &mut state.actors;
        let member = &actor_states[id];
        let is_down = crashed[id];
        let id = id + P::FIRST_ID;

        let abstract_step = self.abstract_step.of(&(&*cluster, member, is_down), || {
            let before = &cluster.replicas[&id];
            let shown = match is_down {
                true => LogView::by_disk(member.disk()),
                false => LogView::by_node(member.node(), before.prefix + before.tail.len()),
            };

            // `observe` infers an abstract action from the log's change, and fails if the specification forbids it.
            Ok(observe(cluster, id, shown)?.map(|(_, after)| after.into()))
        });
        match abstract_step {
            Ok(None) => {}
            Ok(Some(after)) => *cluster = after,
            Err(detail) => *violated = Some((REFINES, detail)),
        }
    }

    /// Whether the budgets and restrictions allow an action of stateright's actor model.
    fn allows(&self, state: &SystemState<P>, action: &ActorAction<P>) -> bool {
        match *action {
            ActorModelAction::Timeout(id, timer) => {
                state.history.spent.timers[timer as usize] < self.budgets.timers[timer as usize]
                    && self.restrictions.allow_timeout(state, id.into(), timer)
            }
            _ => true,
        }
    }

    /// Appends the proposal, the partition and the crash that the budgets allow at the actor `id`.
    fn offer_proposal_and_faults(&self, state: &SystemState<P>, id: usize, actions: &mut Vec<Action<P>>) {
        let spent = &state.history.spent;

        // Only the next proposal is offered, so that paths do not differ merely in the order of the commands.
        if spent.proposals < self.budgets.proposals
            && let Some(random) =
                state.actor_states[id].request(&self.inner.actors[id].setup, spent.proposals + 1)
        {
            // Stateright passes `random` to the actor's `on_random`, which proposes it.
            let propose = ActorModelAction::SelectRandom { actor: id.into(), key: String::new(), random };
            actions.push(Action::Move(propose));
        }

        // Cutting off an isolated member again would only spend the budget.
        if spent.partitions < self.budgets.partitions
            && !state.is_cut_off(id)
            && self.restrictions.allow_partition(state, id)
        {
            actions.push(Action::Partition(id));
        }

        // Stateright limits only how many actors are down at once. This budget limits the crashes on a path.
        if state.crashes < self.restrictions.crashes && !state.crashed[id] {
            actions.push(Action::Move(ActorModelAction::Crash(id.into())));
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
        with_bug(self.bug, || self.inner.init_states())
            .into_iter()
            .map(|actors| self.initial_state(actors))
            .collect()
    }

    fn actions(&self, state: &SystemState<P>, actions: &mut Vec<Action<P>>) {
        let Ghost { cluster, violated, .. } = &state.history;

        // A violation ends its path. A run that was stopped expands no further state.
        if !self.counters.expand() || violated.is_some() {
            return;
        }

        // Stateright offers the deliveries, the timeouts and the restarts.
        let mut offered = Vec::with_capacity(state.actor_states.len() * Timer::ALL.len());
        self.inner.actions(state, &mut offered);
        actions.extend(offered.into_iter().filter(|action| self.allows(state, action)).map(Action::Move));

        for id in 0..state.actor_states.len() {
            self.offer_proposal_and_faults(state, id, actions);
        }
        if !cluster.cuts.is_empty() {
            actions.push(Action::Heal);
        }
    }

    #[inline(never)]
    fn next_state(&self, state: &SystemState<P>, action: Action<P>) -> Option<SystemState<P>> {
        self.counters.count(action.kind());
        let next = with_bug(self.bug, || guarded(|| self.transition(state, action)));

        // A panic becomes a violating state, so that the checker reports the path to it.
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

impl<P: Process> Exhaustible for System<P> {
    const KINDS: &'static [&'static str] =
        &["deliver", "timeout", "propose", "partition", "heal", "crash", "restart"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &SystemState<P>) -> Option<String> {
        state.history.violated.as_ref().map(|(_, detail)| detail.to_string())
    }
}
