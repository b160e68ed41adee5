//! The actor model of propose, partition and heal: production replicas as stateright actors.
//!
//! Each [`Member`] is an [`Actor`] around one [`Replica`]. Writes are durable and committed entries are
//! applied within the step. An [`ActorModel`] with ordered links delivers the messages. [`Actors`] wraps it
//! and adds clients, partitions that drop messages in flight, healing, and timer budgets.
//!
//! The state includes the abstract cluster, and every transition is [checked against it](crate::refinement).
//! A step that it does not allow leads to a violating state without successors.
//!
//! Every transition runs the production code again, so a test can compare this model with the [direct
//! model](crate::direct::model), which caches its steps. Only the longest run [uses a
//! cache](Actors::remembering). The parts that a step leaves unchanged are [not hashed
//! again](crate::support::hashed).
//!
//! Left to the direct model: one-way cuts, client answers, reads, membership changes, crashes and disks. An
//! actor emits its writes and messages atomically, so no crash could fall between them.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use dkv::raft::{Configuration as Members, Durable, Entry, Limits, NodeId, Payload, Raft, RequestId, Timer};
use dkv::replica::{self, Effects, Input, Replica, Request, Rules, SnapshotPolicy};
use stateright::actor::{
    self, Actor, ActorModel, ActorModelAction, ActorModelState, Id, Network, Out, model_timeout,
};
use stateright::{Model, Path, Property};

use crate::bugs::{self, Bug, with_bug};
use crate::checker::exhaust::{Counters, Explored};
use crate::cluster::diagram;
use crate::refinement::spec;
use crate::refinement::{Shown, observe};
use crate::support::cache::Remembered;
use crate::support::guard::guarded;
use crate::support::hashed::Hashed;

mod display;

type Command = u8;
type Response = u8;
type Packet = replica::Packet<Command, Response>;
type Moved = ActorModelAction<Hashed<Packet>, Timer, Command>;
type Abstract = Hashed<spec::Cluster<Entry<Command>>>;

/// How often something may happen in one run, beside packets that arrive.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Budgets {
    /// Proposals by clients, at members that lead.
    pub proposals: u8,
    /// Partitions of one member from all others.
    pub partitions: u8,
    /// How often each timer fires, in the order of [`Timer::ALL`].
    pub timers: [u8; Timer::ALL.len()],
}

/// A replica that ships, whose disk and state machine take no time.
pub struct Member<R: Rules> {
    founding: Members,
    limits: Limits,
    steps: Remembered<Arc<Step<R>>>,
}

/// What happens to a member.
#[derive(Hash)]
enum Event {
    Packet(Hashed<Packet>),
    Timeout(Timer),
    /// A client proposes a command, under a request of its number.
    Propose(Command),
}

/// What becomes of a member, and what it does.
struct Step<R: Rules> {
    replica: Hashed<Replica<Command, Response, R>>,
    out: Out<Member<R>>,
}

impl<R: Rules> Member<R> {
    /// The member takes a step. One that is remembered is not computed again.
    fn take(&self, state: &mut Cow<<Self as Actor>::State>, event: &Event, out: &mut Out<Self>) {
        let step = self.steps.of(&(&*state, event), || Arc::new(Self::step(state, event)));
        for command in step.out.iter() {
            match command {
                actor::Command::Send(to, packet) => out.send(*to, packet.clone()),
                actor::Command::SetTimer(timer, _) => out.set_timer(*timer, model_timeout()),
                actor::Command::CancelTimer(timer) => out.cancel_timer(*timer),
                _ => unreachable!("a member neither chooses nor saves"),
            }
        }
        *state = Cow::Owned(step.replica.clone());
    }

    fn step(before: &<Self as Actor>::State, event: &Event) -> Step<R> {
        let mut first = Some(match event {
            Event::Packet(packet) => Input::Packet(Packet::clone(packet)),
            Event::Timeout(timer) => Input::Timeout(*timer),
            Event::Propose(command) => {
                Input::Request(Request::Propose(vec![(RequestId(u64::from(*command)), *command)]))
            }
        });
        let (mut reports, mut out) = (VecDeque::new(), Out::new());
        let replica = before.changed(|replica| {
            while let Some(input) = first.take().or_else(|| reports.pop_front()) {
                let effects = replica.step(input);
                Self::carry_out(replica, effects, &mut reports, &mut out);
            }
        });
        Step { replica, out }
    }

    fn carry_out(
        replica: &Replica<Command, Response, R>,
        effects: Effects<Command, Response>,
        reports: &mut VecDeque<Input<Command, Response>>,
        out: &mut Out<Self>,
    ) {
        reports.extend(effects.write.map(|_| Input::Persisted(1)));
        for envelope in effects.messages {
            out.send(id_of(envelope.to), Packet::Raft { envelope, chunk: None }.into());
        }
        for (to, forward) in effects.forwards {
            out.send(id_of(to), Packet::Forward { from: replica.node().id(), to, forward }.into());
        }
        if !effects.apply.is_empty() {
            let applied = replica.node().log().range(effects.apply.after, effects.apply.to);
            let responses = applied.filter_map(|entry| match entry.payload {
                Payload::Command(command) => Some((entry.id, command)),
                Payload::Noop | Payload::Configuration(_) => None,
            });
            let responses = if effects.wants_responses { responses.collect() } else { Vec::new() };
            reports.push_back(Input::Applied { last: effects.apply.to, responses });
        }
        effects.cancelled.iter().for_each(|timer| out.cancel_timer(timer));
        effects.set.iter().for_each(|timer| out.set_timer(timer, model_timeout()));
    }
}

impl<R: Rules> Actor for Member<R> {
    type Msg = Hashed<Packet>;
    type Timer = Timer;
    type State = Hashed<Replica<Command, Response, R>>;
    type Storage = ();
    type Random = Command;

    fn on_start(&self, id: Id, _: &Option<()>, out: &mut Out<Self>) -> Self::State {
        let genesis = Durable::genesis(NodeId(0), self.founding.clone());
        let id = NodeId(usize::from(id) as u64);
        let (replica, effects) = Replica::bootstrap(id, self.limits, SnapshotPolicy::default(), &genesis);
        let mut reports = VecDeque::new();
        Self::carry_out(&replica, effects, &mut reports, out);
        assert!(reports.is_empty(), "a founding member only waits");
        replica.into()
    }

    fn on_msg(&self, _: Id, state: &mut Cow<Self::State>, _: Id, packet: Self::Msg, out: &mut Out<Self>) {
        self.take(state, &Event::Packet(packet), out);
    }

    fn on_timeout(&self, _: Id, state: &mut Cow<Self::State>, timer: &Timer, out: &mut Out<Self>) {
        self.take(state, &Event::Timeout(*timer), out);
    }

    fn on_random(&self, _: Id, state: &mut Cow<Self::State>, command: &Command, out: &mut Out<Self>) {
        self.take(state, &Event::Propose(*command), out);
    }
}

fn id_of(id: NodeId) -> Id {
    usize::try_from(id.0).expect("members are few").into()
}

/// What no member sees: the abstract cluster, what is spent, and whether a step was none of the abstract cluster's.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ghost {
    /// The abstract cluster, with the cuts, which are the real ones as well.
    pub cluster: Abstract,
    /// What is spent of the budgets.
    pub spent: Budgets,
    /// The property that the step into this state broke, and how. Such a state has no successors.
    pub violated: Option<(&'static str, Arc<str>)>,
}

impl Ghost {
    fn keeps(&self, property: &str) -> bool {
        self.violated.as_ref().is_none_or(|(broken, _)| *broken != property)
    }
}

/// One moment of the whole system. It is stateright's but for how it is printed.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct State<R: Rules>(ActorModelState<Member<R>, Ghost>);

impl<R: Rules> Deref for State<R> {
    type Target = ActorModelState<Member<R>, Ghost>;
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<R: Rules> DerefMut for State<R> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

/// Something that may happen next.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// The actor model moves: a packet arrives, a timer fires, a client proposes.
    Move(Moved),
    /// A member is cut off from all others, both ways.
    Partition(usize),
    /// All links are restored.
    Heal,
}

impl Action {
    fn kind(&self) -> usize {
        match self {
            Action::Move(ActorModelAction::Deliver { .. }) => 0,
            Action::Move(ActorModelAction::Timeout(..)) => 1,
            Action::Move(_) => 2,
            Action::Partition(_) => 3,
            Action::Heal => 4,
        }
    }
}

/// The actor model with clients, partitions and budgets.
pub struct Actors<R: Rules = Raft> {
    inner: ActorModel<Member<R>, (), Ghost>,
    budgets: Budgets,
    /// The abstract cluster after a member's step, unless that stutters; or why it cannot follow.
    observed: Remembered<Result<Option<Abstract>, Arc<str>>>,
    /// The abstract cluster after a partition or a heal.
    relinked: Remembered<Abstract>,
    counters: Counters,
    bug: Option<Bug>,
}

/// The property that every transition is a step of the abstract cluster, or none.
pub const REFINES: &str = "refines_the_abstract_cluster";
/// No handler panics and no assertion of the core fails.
pub const NO_PANIC: &str = crate::properties::NO_PANIC;

impl<R: Rules> Actors<R> {
    /// So many members under these budgets. They have the bug that is active now, if `R` has bugs.
    #[must_use]
    pub fn new(members: usize, limits: Limits, budgets: Budgets) -> Actors<R> {
        let founding = Members::of_voters((0..members as u64).map(NodeId));
        let member = |_| Member { founding: founding.clone(), limits, steps: Remembered::default() };
        let ghost =
            Ghost { cluster: spec::Cluster::new(members).into(), spent: Budgets::default(), violated: None };
        let inner = ActorModel::new((), ghost)
            .actors((0..members).map(member))
            .init_network(Network::new_ordered([]));
        let (observed, relinked) = Default::default();
        Actors { inner, budgets, observed, relinked, counters: Counters::default(), bug: bugs::active() }
    }

    /// The same model, in which each distinct step of a member or of the abstract cluster is computed once.
    #[must_use]
    pub fn remembering(mut self) -> Actors<R> {
        self.inner.actors.iter_mut().for_each(|member| member.steps = Remembered::everything());
        Actors { observed: Remembered::everything(), relinked: Remembered::everything(), ..self }
    }

    fn members(&self) -> usize {
        self.inner.actors.len()
    }

    /// The directions from and to a member.
    fn around(&self, id: usize) -> impl Iterator<Item = (usize, usize)> {
        (0..self.members())
            .filter(move |other| *other != id)
            .flat_map(move |other| [(id, other), (other, id)])
    }

    fn is_cut_off(&self, state: &State<R>, id: usize) -> bool {
        self.around(id).all(|link| state.history.cluster.cuts.contains(&link))
    }

    /// Whether the budgets allow what the actor model offers.
    fn allows(&self, state: &State<R>, moved: &Moved) -> bool {
        let Ghost { cluster, spent, .. } = &state.history;
        match moved {
            ActorModelAction::Deliver { src, dst, .. } => {
                !cluster.cuts.contains(&(usize::from(*src), usize::from(*dst)))
            }
            ActorModelAction::Timeout(_, timer) => {
                spent.timers[*timer as usize] < self.budgets.timers[*timer as usize]
            }
            _ => false,
        }
    }

    fn act(&self, state: &State<R>, action: Action) -> Option<State<R>> {
        let cut_off = match action {
            Action::Move(moved) => return self.make(state, &moved),
            Action::Partition(id) => Some(id),
            Action::Heal => None,
        };
        let (mut next, before) = (state.clone(), &state.history.cluster);
        next.history.spent.partitions += u8::from(cut_off.is_some());
        next.history.cluster = self.relinked.of(&(before, cut_off), || {
            let change = match cut_off {
                Some(id) => spec::Action::Cut(self.around(id).collect()),
                None => spec::Action::Restore(before.cuts.clone()),
            };
            before.changed(|cluster| cluster.step(change).expect("links may always fail and work again"))
        });
        self.lose_cut(&mut next);
        Some(next)
    }

    /// The actor model makes a move, and the abstract cluster follows.
    fn make(&self, state: &State<R>, moved: &Moved) -> Option<State<R>> {
        let mut next = State(self.inner.next_state(state, moved.clone())?);
        self.lose_cut(&mut next);
        let Ghost { cluster, spent, violated } = &mut next.0.history;
        let at = match moved {
            ActorModelAction::Deliver { dst, .. } => *dst,
            ActorModelAction::Timeout(id, timer) => {
                spent.timers[*timer as usize] += 1;
                *id
            }
            ActorModelAction::SelectRandom { actor, .. } => {
                spent.proposals += 1;
                *actor
            }
            _ => unreachable!("nothing crashes here"),
        };
        let at = usize::from(at);
        let member = &next.0.actor_states[at];
        let observed = self.observed.of(&(&*cluster, member), || {
            let before = &cluster.replicas[&at];
            let shown = Shown::by_node(member.node(), before.prefix + before.tail.len());
            Ok(observe(cluster, at, shown)?.map(|(_, after)| after.into()))
        });
        match observed {
            Ok(None) => {}
            Ok(Some(after)) => *cluster = after,
            Err(detail) => *violated = Some((REFINES, detail)),
        }
        Some(next)
    }

    /// What is sent over a link that is cut, or was on it, is lost.
    fn lose_cut(&self, State(state): &mut State<R>) {
        let cuts = &state.history.cluster.cuts;
        if let Network::Ordered(links) = &mut state.network
            && !cuts.is_empty()
        {
            links.retain(|(from, to), _| !cuts.contains(&(usize::from(*from), usize::from(*to))));
        }
    }
}

impl<R: Rules + Send + Sync + 'static> Model for Actors<R> {
    type State = State<R>;
    type Action = Action;

    #[inline(never)]
    fn init_states(&self) -> Vec<State<R>> {
        with_bug(self.bug, || self.inner.init_states()).into_iter().map(State).collect()
    }

    fn actions(&self, state: &State<R>, actions: &mut Vec<Action>) {
        if !self.counters.expand() {
            return;
        }
        let Ghost { cluster, spent, violated } = &state.history;
        if violated.is_some() {
            return;
        }
        let mut offered = Vec::with_capacity(self.members() * Timer::ALL.len());
        self.inner.actions(state, &mut offered);
        actions.extend(offered.into_iter().filter(|moved| self.allows(state, moved)).map(Action::Move));
        for (id, member) in state.actor_states.iter().enumerate() {
            if spent.proposals < self.budgets.proposals && member.node().is_leader() {
                let (actor, random) = (id.into(), spent.proposals + 1);
                let propose = ActorModelAction::SelectRandom { actor, key: String::new(), random };
                actions.push(Action::Move(propose));
            }
            if spent.partitions < self.budgets.partitions && !self.is_cut_off(state, id) {
                actions.push(Action::Partition(id));
            }
        }
        if !cluster.cuts.is_empty() {
            actions.push(Action::Heal);
        }
    }

    #[inline(never)]
    fn next_state(&self, state: &State<R>, action: Action) -> Option<State<R>> {
        self.counters.count(action.kind());
        let next = with_bug(self.bug, || guarded(|| self.act(state, action)));
        next.unwrap_or_else(|panic| {
            let mut next = state.clone();
            next.history.violated = Some((NO_PANIC, panic.into()));
            Some(next)
        })
    }

    fn format_action(&self, action: &Action) -> String {
        action.to_string()
    }

    fn as_svg(&self, path: Path<State<R>, Action>) -> Option<String> {
        Some(diagram::svg(&path.into_vec()))
    }

    #[inline(never)]
    fn properties(&self) -> Vec<Property<Self>> {
        fn node<R: Rules>(state: &State<R>, id: usize) -> &dkv::raft::Node<Command, R> {
            state.actor_states[id].node()
        }
        let mut properties: Vec<Property<Self>> = vec![
            Property::always(REFINES, |_, state: &State<R>| state.history.keeps(REFINES)),
            Property::always(NO_PANIC, |_, state: &State<R>| state.history.keeps(NO_PANIC)),
            Property::sometimes("commits_while_one_is_cut_off", |model: &Self, state: &State<R>| {
                let Ghost { cluster, .. } = &state.history;
                (0..model.members()).any(|id| {
                    let is_behind = cluster.replicas[&id].prefix < cluster.committed.len();
                    is_behind && model.is_cut_off(state, id)
                })
            }),
            Property::sometimes("healed_with_equal_logs", |model: &Self, state: &State<R>| {
                let Ghost { cluster, spent, .. } = &state.history;
                let len = cluster.committed.len();
                let is_equal = |replica: &spec::Replica<_>| replica.known == len && replica.tail.is_empty();
                spent.partitions > 0
                    && cluster.cuts.is_empty()
                    && len >= usize::from(model.budgets.proposals)
                    && cluster.replicas.values().all(is_equal)
            }),
        ];
        if self.budgets.timers[Timer::Election as usize] > 0 {
            properties.extend([
                Property::sometimes("two_terms_lead_at_once", |model: &Self, state: &State<R>| {
                    (0..model.members()).filter(|id| node(state, *id).is_leader()).count() > 1
                }),
                Property::sometimes("old_tail_is_replaced", |_, state: &State<R>| {
                    let cluster = &state.history.cluster;
                    let is_held =
                        |entry| cluster.replicas.values().any(|replica| replica.tail.contains(entry));
                    !cluster.committed.is_empty() && cluster.open.iter().any(|entry| !is_held(entry))
                }),
            ]);
        }
        properties
    }
}

impl<R: Rules + Send + Sync + 'static> Explored for Actors<R> {
    const KINDS: &'static [&'static str] = &["deliver", "timeout", "propose", "partition", "heal"];

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn wrong(&self, state: &State<R>) -> Option<String> {
        state.history.violated.as_ref().map(|(_, detail)| detail.to_string())
    }
}
