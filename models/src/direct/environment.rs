//! The environment of the replicas: links, clients, operators, timers and crashes.
//!
//! This file decides which actions are enabled and carries them out. The production code decides what a
//! replica does. There is no clock: a timer that is set may fire at any moment.

use std::ops::BitOr;
use std::sync::Arc;

use dkv::cluster::Worker;
use dkv::cluster::disk::Disk;
use dkv::raft::{Configuration as Members, Durable, RequestId, Timer, TimerSet};

use crate::bugs::with_bug;
use crate::cluster::invariants;
use crate::cluster::links::LinkSet;
use crate::cluster::member::{Event, Executor, Member, Subject};
use crate::cluster::state::State;
use crate::cluster::topology::{MEMBERS_MAX, id_of};
use crate::configurations::{Configuration, DiskSync, Network, READS_MAX};
use crate::direct::memo::Memo;
use crate::inputs::actions::{Action, Asked, Kind, Way};
use crate::inputs::budgets::{Budget, Left};
use crate::inputs::commands::sequence_of;
use crate::inputs::requests;
use crate::properties::{BEGINS, Broken, CONVERGENCE, NO_PANIC};

/// Steps in one round; more is a loop.
pub(crate) const STEPS_MAX: u32 = 1000;

/// The cluster as a run begins: as it was founded, with genesis disks and member 0 leading term 1, and after
/// the configuration's prelude and opening. What that shows is not what the run has shown.
#[inline(never)]
pub(crate) fn found<P: Subject>(memo: &mut Memo<P>, configuration: &'static Configuration) -> State<P> {
    with_bug(memo.bug(), || memo.ahead(|memo| founded(memo, configuration)).0)
}

fn founded<P: Subject>(memo: &mut Memo<P>, configuration: &'static Configuration) -> State<P> {
    let Configuration { limits, snapshots, .. } = *configuration;
    // Until all members are equal.
    memo.rename_by(None);
    let founders = usize::from(configuration.founders);
    let founding = Members::of_voters((0..founders).map(id_of));
    let genesis = Durable::genesis(id_of(0), founding.clone());
    let members = (0..usize::from(configuration.replicas)).map(|id| {
        let is_founder = id < founders;
        let disk = if is_founder { genesis.clone() } else { Durable::empty() };
        let mut executor = Executor::<P>::new(Disk::new(disk), configuration.late_work)
            .remembering(configuration.keeps_commit);
        let effects = if is_founder {
            executor.found(id_of(id), limits, snapshots)
        } else {
            executor.restart(id_of(id), limits, snapshots).expect("an empty disk has no snapshot to load")
        };
        assert!(effects.write.is_none() && effects.messages.is_empty(), "a new member only waits");
        Member::new(executor)
    });
    let members: Vec<_> = members.collect();
    let ledger = invariants::founding_ledger(&founding, &members);
    let mut state = memo.compose(configuration, members, ledger);
    let prelude = |memo: &mut Memo<P>, state: &mut State<P>| {
        for action in &configuration.prelude {
            begin(memo, DiskSync::Instant, state, *action)?;
            settle(memo, state)?;
        }
        configuration.opening.iter().try_for_each(|action| begin(memo, configuration.sync, state, *action))
    };
    if let Err(broken) = prelude(memo, &mut state) {
        state.violated = Some(Arc::new(broken));
        return state;
    }
    if configuration.symmetry
        && let Err(broken) = memo.relate(&state)
    {
        state.violated = Some(Arc::new(broken));
    }
    state
}

/// Takes one of the first steps. They were written for earlier code, which may have done something else by then.
fn begin<P: Subject>(
    memo: &mut Memo<P>,
    sync: DiskSync,
    state: &mut State<P>,
    action: Action,
) -> Result<(), Broken> {
    let mut possible = Vec::new();
    let before = state.clone();
    enabled(state, &mut possible);
    if possible.contains(&action) {
        act(memo, sync, state, action)?;
    }
    if *state != before {
        return Ok(());
    }
    Err(Broken { property: BEGINS, detail: format!("`{action}` is not enabled or changes nothing") })
}

/// Everything that may happen next, in a fixed order.
pub(crate) fn enabled<P: Subject>(state: &State<P>, actions: &mut Vec<Action>) {
    if state.violated.is_some() {
        return;
    }
    let outlook = &Outlook::of(state);
    state.parts.busy().iter().for_each(|link| on_link(state, outlook, link, actions));
    (0..state.count()).for_each(|id| at_member(state, outlook, id, actions));
    between_members(state, outlook, actions);
}

/// What decides what may happen at a member, beside the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outlook {
    left: Left,
    /// Those that may still fire.
    timers: TimerSet,
    cut: LinkSet,
    /// How many proposals, reads, changes and transfers clients have asked for.
    asked: [u8; 4],
}

impl Outlook {
    #[inline]
    pub(crate) fn of<P: Subject>(state: &State<P>) -> Outlook {
        let State { spent, cut, .. } = state;
        let asked = [Budget::Proposals, Budget::Reads, Budget::Changes, Budget::Transfers]
            .map(|budget| spent.get(budget));
        let left = spent.left_of(&state.configuration.budgets);
        let timers = Timer::ALL.map(|timer| left.has(Budget::of_timer(timer)).then_some(timer).into());
        Outlook { left, timers: timers.into_iter().fold(TimerSet::default(), BitOr::bitor), cut: *cut, asked }
    }

    fn may(&self, budget: Budget) -> bool {
        self.left.has(budget)
    }

    /// What clients have asked for.
    fn asked(&self) -> impl Iterator<Item = Asked> {
        let [proposals, reads, changes, transfers] = self.asked;
        let proposals = (1..=proposals).map(Asked::Proposal);
        proposals
            .chain((1..=reads).map(Asked::Read))
            .chain((1..=changes).map(Asked::Change))
            .chain((1..=transfers).map(Asked::Transfer))
    }
}

/// What may become of the packets on a link. It depends on nothing but these and the outlook.
#[inline(always)]
pub(crate) fn on_link<P: Subject>(
    state: &State<P>,
    outlook: &Outlook,
    link: usize,
    actions: &mut Vec<Action>,
) {
    let ((from, to), Some(queue)) = (state.direction(link), state.parts.queue(link)) else { return };
    let mut push = |kind, position| {
        let way = Way { from, to, kind, position };
        actions.push(Action::Deliver(way));
        if outlook.may(Budget::Duplicates) {
            actions.push(Action::Duplicate(way));
        }
        if outlook.may(Budget::Drops) {
            actions.push(Action::Drop(way));
        }
    };
    match state.configuration.network {
        Network::Fifo => queue.kind.into_iter().for_each(|kind| push(kind, 0)),
        Network::Unordered => queue.positions().for_each(|(position, kind)| push(kind, position)),
    }
}

/// What may happen at a member. It depends on nothing but the member and the outlook.
#[inline(always)]
pub(crate) fn at_member<P: Subject>(
    state: &State<P>,
    outlook: &Outlook,
    id: usize,
    actions: &mut Vec<Action>,
) {
    let configuration = state.configuration;
    let member = state.member(id);
    let may = |budget| outlook.may(budget);
    let pending = member.pending();
    let Some(node) = member.node() else {
        return actions.push(Action::Restart { id });
    };
    for before in 0..counted(pending) {
        actions.push(Action::Sync { id, count: before + 1 });
    }
    if configuration.late_work {
        let busy = Worker::ALL.into_iter().filter(|worker| member.executor.has_work(*worker));
        actions.extend(busy.map(|worker| Action::Work { id, worker }));
    }
    if outlook.left.is_empty() {
        return;
    }
    let is_asked = node.is_leader() || configuration.ask_anybody;
    if may(Budget::Proposals) && is_asked {
        actions.push(Action::Propose { at: id });
    }
    if may(Budget::Retries) && is_asked {
        let is_tagged = |of: &u8| sequence_of(configuration.command(*of)).is_some();
        let retries = outlook.asked().filter_map(|asked| match asked {
            Asked::Proposal(of) if is_tagged(&of) => Some(Action::Retry { at: id, of }),
            _ => None,
        });
        actions.extend(retries);
    }
    if may(Budget::Reads) && is_asked {
        actions.push(Action::Read { at: id });
    }
    if may(Budget::GiveUps) {
        let waiting = outlook.asked().filter(|of| waiting_at(member, *of).is_some());
        actions.extend(waiting.map(|of| Action::GiveUp { at: id, of }));
    }
    for timer in (node.timers() & outlook.timers).iter() {
        actions.push(Action::Fire { id, timer });
    }
    if may(Budget::Compactions) {
        actions.push(Action::Compact { id });
    }
    if may(Budget::Damages) && member.executor.disk().is_staging() {
        actions.push(Action::Damage { id });
    }
    if may(Budget::Changes) && node.is_leader() && !configuration.changes.is_empty() {
        actions.push(Action::Change { at: id });
    }
    if may(Budget::Transfers) && node.is_leader() {
        let may_lead = |to: &usize| *to != id && node.configuration().is_voter(id_of(*to));
        let successors = (0..state.count()).filter(|to| configuration.any_successor || may_lead(to));
        actions.extend(successors.map(|to| Action::Transfer { from: id, to }));
    }
    if may(Budget::Crashes) {
        actions.extend((0..pending + 1).map(|keep| Action::Crash { id, keep }));
    }
    if may(Budget::Partitions) && !state.is_isolated(id) {
        actions.push(Action::Partition { id });
    }
}

/// What may become of the links themselves.
pub(crate) fn between_members<P: Subject>(state: &State<P>, outlook: &Outlook, actions: &mut Vec<Action>) {
    if outlook.may(Budget::Cuts) {
        let connected = state.directions().filter(|(from, to)| !state.is_cut(*from, *to));
        actions.extend(connected.map(|(from, to)| Action::Cut { from, to }));
    }
    if !state.cut.is_empty() {
        actions.push(Action::Heal);
    }
}

/// The request by which something was asked for, if it waits at this member.
fn waiting_at<P: Subject>(member: &Member<P>, asked: Asked) -> Option<RequestId> {
    let if_waiting = |request| member.is_waiting(request).then_some(request);
    match asked {
        Asked::Proposal(number) => if_waiting(requests::proposal(number, 0)),
        Asked::Read(number) => if_waiting(requests::read(number - 1)),
        Asked::Change(number) => if_waiting(requests::change(number - 1)),
        Asked::Transfer(number) => {
            (0..MEMBERS_MAX).find_map(|to| if_waiting(requests::transfer(number - 1, id_of(to))))
        }
    }
}

fn counted(writes: usize) -> u32 {
    u32::try_from(writes).expect("few writes are pending")
}

/// The state that an action leads to, as [`go_on`] makes it.
#[inline(never)]
pub(crate) fn step<P: Subject>(memo: &mut Memo<P>, state: &State<P>, action: Action) -> State<P> {
    let mut next = state.clone();
    go_on(memo, state, action, &mut next);
    next
}

/// [`step`] in place of another state.
#[inline(always)]
pub(crate) fn step_into<P: Subject>(
    memo: &mut Memo<P>,
    state: &State<P>,
    action: Action,
    next: &mut State<P>,
) {
    next.clone_from(state);
    go_on(memo, state, action, next);
}

/// Carries out one action on the copy of a state. What it breaks, a panic too, is in that afterwards.
#[inline(always)]
pub(crate) fn go_on<P: Subject>(memo: &mut Memo<P>, state: &State<P>, action: Action, next: &mut State<P>) {
    if let Err(broken) = carry_out(memo, state.configuration.sync, next, action) {
        note_broken(state, broken, next);
    }
}

/// The step from `state` to `next` has broken something.
#[cold]
fn note_broken<P: Subject>(state: &State<P>, broken: Broken, next: &mut State<P>) {
    if broken.property == NO_PANIC {
        // What a panic leaves behind is no state of anything.
        next.clone_from(state);
    }
    next.violated = Some(Arc::new(broken));
}

/// Carries out one action on a state.
#[inline(never)]
pub(crate) fn act<P: Subject>(
    memo: &mut Memo<P>,
    sync: DiskSync,
    state: &mut State<P>,
    action: Action,
) -> Result<(), Broken> {
    carry_out(memo, sync, state, action)
}

/// [`act`], for the one caller that cannot afford a call.
#[inline(always)]
fn carry_out<P: Subject>(
    memo: &mut Memo<P>,
    sync: DiskSync,
    state: &mut State<P>,
    action: Action,
) -> Result<(), Broken> {
    let Some((id, event)) = bring_about(memo, state, action) else { return Ok(()) };
    let makes_difference = memo.step(sync, state, id, &event)?;
    // What changes nothing costs nothing.
    match action {
        Action::Fire { timer, .. } if makes_difference => _ = state.spent.spend(Budget::of_timer(timer)),
        Action::Compact { .. } if makes_difference => _ = state.spent.spend(Budget::Compactions),
        _ => {}
    }
    Ok(())
}

/// Does what an action does around the members. Returns what happens to one of them, if anything does.
#[inline(always)]
fn bring_about<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    action: Action,
) -> Option<(usize, Event)> {
    let configuration = state.configuration;
    Some(match action {
        Action::Deliver(Way { from, to, position, .. }) => {
            (to, Event::Packet(memo.take(state, from, to, position)))
        }
        Action::Duplicate(Way { from, to, position, .. }) => {
            state.spent.spend(Budget::Duplicates);
            let queue = state.queue(from, to).expect("only what is on a link arrives");
            let packet = queue.packets[usize::from(position)].clone();
            (to, Event::Packet(packet))
        }
        Action::Drop(Way { from, to, position, .. }) => {
            state.spent.spend(Budget::Drops);
            memo.take(state, from, to, position);
            return None;
        }
        Action::Sync { id, count } => (id, Event::Persisted(count)),
        Action::Work { id, worker } => (id, Event::Work(worker)),
        Action::Propose { at } => {
            let number = state.spent.spend(Budget::Proposals);
            let left = configuration.budgets.get(Budget::Proposals).saturating_sub(number);
            let count = configuration.together.min(left + 1);
            (1..count).for_each(|_| _ = state.spent.spend(Budget::Proposals));
            (at, Event::ProposeTogether(number, count))
        }
        Action::Retry { at, of } => {
            let attempt = state.spent.spend(Budget::Retries);
            state.promises.retry(usize::from(of));
            (at, Event::Propose(requests::proposal(of, attempt), configuration.command(of)))
        }
        Action::Read { at } => {
            let number = state.spent.spend(Budget::Reads) - 1;
            assert!(usize::from(number) < READS_MAX, "a state holds at most {READS_MAX} reads");
            let committed = u8::try_from(state.ledger().last().index.0).expect("logs are short");
            state.promises.floors[usize::from(number)] = committed + 1;
            (at, Event::Read(requests::read(number)))
        }
        Action::GiveUp { at, of } => {
            state.spent.spend(Budget::GiveUps);
            (at, Event::Cancel(waiting_at(state.member(at), of).expect("only who waits gives up")))
        }
        Action::Fire { id, timer } => (id, Event::Timeout(timer)),
        Action::Crash { id, keep } => {
            state.spent.spend(Budget::Crashes);
            (id, Event::Crash(keep))
        }
        Action::Restart { id } => (id, Event::Restart(id_of(id))),
        Action::Compact { id } => (id, Event::Compact),
        Action::Damage { id } => {
            state.spent.spend(Budget::Damages);
            (id, Event::Damage)
        }
        Action::Change { at } => {
            let number = state.spent.spend(Budget::Changes) - 1;
            let list = configuration.change(usize::from(number));
            (at, Event::Change(requests::change(number), list))
        }
        Action::Transfer { from, to } => {
            let number = state.spent.spend(Budget::Transfers) - 1;
            (from, Event::Transfer(requests::transfer(number, id_of(to)), id_of(to)))
        }
        Action::Partition { id } => {
            state.spent.spend(Budget::Partitions);
            state.isolate(id);
            return None;
        }
        Action::Cut { from, to } => {
            state.spent.spend(Budget::Cuts);
            state.cut(from, to);
            return None;
        }
        Action::Heal => {
            state.cut = LinkSet::NONE;
            return None;
        }
    })
}

/// Fires a timer, if a member is up and has set it.
pub(crate) fn fire_if_set<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    id: usize,
    timer: Timer,
) -> Result<(), Broken> {
    let is_set = state.member(id).node().is_some_and(|node| node.timers().contains(timer));
    if is_set { act(memo, DiskSync::Instant, state, Action::Fire { id, timer }) } else { Ok(()) }
}

/// Completes disks, has all work done and delivers packets, in a fixed order, until nothing is left.
pub(crate) fn settle<P: Subject>(memo: &mut Memo<P>, state: &mut State<P>) -> Result<(), Broken> {
    for _ in 0..STEPS_MAX {
        if !settle_once(memo, state)? {
            return Ok(());
        }
    }
    Err(endless())
}

/// Completes disks, has all work done, and delivers one packet of each link that has any. Returns whether there was one.
pub(crate) fn settle_once<P: Subject>(memo: &mut Memo<P>, state: &mut State<P>) -> Result<bool, Broken> {
    for id in 0..state.count() {
        let pending = state.member(id).pending();
        if pending > 0 && state.member(id).node().is_some() {
            let count = u32::try_from(pending).expect("few writes are pending");
            act(memo, DiskSync::Instant, state, Action::Sync { id, count })?;
        }
        for worker in Worker::ALL {
            while state.member(id).executor.has_work(worker) {
                act(memo, DiskSync::Instant, state, Action::Work { id, worker })?;
            }
        }
    }
    let loaded = state.parts.busy();
    for link in loaded.iter() {
        let (from, to) = state.direction(link);
        let way = Way { from, to, kind: Kind::Answer, position: 0 };
        act(memo, DiskSync::Instant, state, Action::Deliver(way))?;
    }
    Ok(!loaded.is_empty())
}

/// The violation of a cluster whose messages never stop.
pub(crate) fn endless() -> Broken {
    Broken { property: CONVERGENCE, detail: "members never stop sending messages".to_owned() }
}
