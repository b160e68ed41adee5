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
use crate::inputs::actions::{Action, ClientRequest, Kind, PacketRef};
use crate::inputs::budgets::{Budget, Left};
use crate::inputs::commands::{Command, sequence_of};
use crate::inputs::requests;
use crate::properties::{CONVERGENCE, NO_PANIC, PropertyFailure, SETUP_IS_ENABLED};

/// The limit on delivery passes within one round. A cluster that needs more is in a livelock.
pub(crate) const STEPS_MAX: u32 = 1000;

/// Returns the initial state: the cluster bootstraps from genesis disks with member 0 leading term 1, and then runs the
/// configuration's prelude and opening. The witnesses of these setup steps do not count.
#[inline(never)]
pub(crate) fn initial_state<P: Subject>(
    memo: &mut Memo<P>,
    configuration: &'static Configuration,
) -> State<P> {
    with_bug(memo.bug(), || memo.look_ahead(|memo| bootstrap(memo, configuration)).0)
}

/// Builds a new cluster that member 0 leads, and runs the configuration's setup steps. A violation during setup is
/// recorded in the state.
fn bootstrap<P: Subject>(memo: &mut Memo<P>, configuration: &'static Configuration) -> State<P> {
    // The members are not symmetric until the setup steps have run.
    memo.rename_by(None);

    let initial_voters = usize::from(configuration.initial_voters);
    let voters = Members::of_voters((0..initial_voters).map(id_of));
    let genesis = Durable::genesis(id_of(0), voters.clone());
    let members: Vec<_> = (0..usize::from(configuration.replicas))
        .map(|id| start_member(configuration, id, &genesis))
        .collect();
    let ledger = invariants::bootstrap_ledger(&voters, &members);
    let mut state = memo.compose(configuration, members, ledger);

    if let Err(broken) = run_setup(memo, &mut state) {
        state.violated = Some(Arc::new(broken));
    }
    state
}

/// Starts the member `id`. An initial voter bootstraps from `genesis`, and any other member waits with an empty disk.
fn start_member<P: Subject>(
    configuration: &Configuration,
    id: usize,
    genesis: &Durable<Command>,
) -> Member<P> {
    let Configuration { limits, snapshots, .. } = *configuration;
    let is_founder = id < usize::from(configuration.initial_voters);
    let disk = if is_founder { genesis.clone() } else { Durable::empty() };
    let mut executor =
        Executor::<P>::new(Disk::new(disk), configuration.late_work).remembering(configuration.keeps_commit);

    let effects = if is_founder {
        executor.found(id_of(id), limits, snapshots)
    } else {
        executor.restart(id_of(id), limits, snapshots).expect("an empty disk has no snapshot to load")
    };
    assert!(effects.write.is_none() && effects.messages.is_empty(), "a new member only waits");
    Member::new(executor)
}

/// Runs the configuration's prelude and opening, and then turns on symmetry reduction if it is wanted.
fn run_setup<P: Subject>(memo: &mut Memo<P>, state: &mut State<P>) -> Result<(), PropertyFailure> {
    let configuration = state.configuration;
    for action in &configuration.prelude {
        setup_step(memo, DiskSync::Instant, state, *action)?;
        settle(memo, state)?;
    }
    for action in &configuration.opening {
        setup_step(memo, configuration.sync, state, *action)?;
    }

    if configuration.symmetry {
        memo.relate(state)?;
    }
    Ok(())
}

/// Takes one setup step. It must be enabled and change the state: otherwise the code no longer behaves as the
/// configuration assumes.
fn setup_step<P: Subject>(
    memo: &mut Memo<P>,
    sync: DiskSync,
    state: &mut State<P>,
    action: Action,
) -> Result<(), PropertyFailure> {
    let mut possible = Vec::new();
    let before = state.clone();
    enabled(state, &mut possible);
    if possible.contains(&action) {
        act(memo, sync, state, action)?;
    }

    if *state != before {
        return Ok(());
    }
    Err(PropertyFailure {
        property: SETUP_IS_ENABLED,
        detail: format!("`{action}` is not enabled or changes nothing"),
    })
}

/// Appends all enabled actions, in a fixed order.
pub(crate) fn enabled<P: Subject>(state: &State<P>, actions: &mut Vec<Action>) {
    if state.violated.is_some() {
        return;
    }
    let allowance = &Allowance::of(state);
    for link in state.parts.busy().iter() {
        on_link(state, allowance, link, actions);
    }
    for id in 0..state.count() {
        at_member(state, allowance, id, actions);
    }
    between_members(state, allowance, actions);
}

/// The part of a state, apart from the member or link itself, that decides which actions are enabled there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Allowance {
    left: Left,
    /// The timers whose budget is not exhausted.
    timers: TimerSet,
    cut: LinkSet,
    /// The numbers of proposals, reads, membership changes and transfers requested so far.
    asked: [u8; 4],
}

impl Allowance {
    /// What the remaining budgets and the cut links of `state` allow.
    #[inline]
    pub(crate) fn of<P: Subject>(state: &State<P>) -> Allowance {
        let State { spent, cut, .. } = state;
        let asked = [Budget::Proposals, Budget::Reads, Budget::Changes, Budget::Transfers]
            .map(|budget| spent.get(budget));
        let left = spent.left_of(&state.configuration.budgets);
        let timers = Timer::ALL.map(|timer| left.has(Budget::of_timer(timer)).then_some(timer).into());
        Allowance {
            left,
            timers: timers.into_iter().fold(TimerSet::default(), BitOr::bitor),
            cut: *cut,
            asked,
        }
    }

    fn may(&self, budget: Budget) -> bool {
        self.left.has(budget)
    }

    /// All requests that were sent so far.
    fn asked(&self) -> impl Iterator<Item = ClientRequest> {
        let [proposals, reads, changes, transfers] = self.asked;
        let proposals = (1..=proposals).map(ClientRequest::Proposal);
        proposals
            .chain((1..=reads).map(ClientRequest::Read))
            .chain((1..=changes).map(ClientRequest::Change))
            .chain((1..=transfers).map(ClientRequest::Transfer))
    }
}

/// Appends the enabled actions of one link. They depend only on its packets and on `allowance`.
#[inline(always)]
pub(crate) fn on_link<P: Subject>(
    state: &State<P>,
    allowance: &Allowance,
    link: usize,
    actions: &mut Vec<Action>,
) {
    let (from, to) = state.direction(link);
    let Some(queue) = state.parts.queue(link) else { return };
    let mut push = |kind, position| {
        let way = PacketRef { from, to, kind, position };
        actions.push(Action::Deliver(way));
        if allowance.may(Budget::Duplicates) {
            actions.push(Action::Duplicate(way));
        }
        if allowance.may(Budget::Drops) {
            actions.push(Action::Drop(way));
        }
    };
    match state.configuration.network {
        Network::Fifo => queue.kind.into_iter().for_each(|kind| push(kind, 0)),
        Network::Unordered => queue.positions().for_each(|(position, kind)| push(kind, position)),
    }
}

/// Appends the enabled actions of one member. They depend only on the member and on `allowance`.
#[inline(always)]
pub(crate) fn at_member<P: Subject>(
    state: &State<P>,
    allowance: &Allowance,
    id: usize,
    actions: &mut Vec<Action>,
) {
    let configuration = state.configuration;
    let member = state.member(id);
    let may = |budget| allowance.may(budget);
    let pending = member.pending();
    let Some(node) = member.node() else {
        return actions.push(Action::Restart { id });
    };

    // Syncs and jobs are free. A disk may sync any number of its oldest writes at once.
    for before in 0..write_count(pending) {
        actions.push(Action::Sync { id, count: before + 1 });
    }
    if configuration.late_work {
        let busy = Worker::ALL.into_iter().filter(|worker| member.executor.has_work(*worker));
        actions.extend(busy.map(|worker| Action::Work { id, worker }));
    }

    // All other actions need a budget.
    if allowance.left.is_empty() {
        return;
    }

    client_actions(state, allowance, id, actions);
    for timer in (node.timers() & allowance.timers).iter() {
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

    // A crash may keep any prefix of the unsynced writes.
    if may(Budget::Crashes) {
        actions.extend((0..pending + 1).map(|keep| Action::Crash { id, keep }));
    }
    if may(Budget::Partitions) && !state.is_isolated(id) {
        actions.push(Action::Partition { id });
    }
}

/// Appends the requests that clients may send to the member `id`, or cancel there.
#[inline(always)]
fn client_actions<P: Subject>(state: &State<P>, allowance: &Allowance, id: usize, actions: &mut Vec<Action>) {
    let configuration = state.configuration;
    let member = state.member(id);
    let may = |budget| allowance.may(budget);

    let is_asked = member.is_leader() || configuration.ask_followers;
    if may(Budget::Proposals) && is_asked {
        actions.push(Action::Propose { at: id });
    }
    if may(Budget::Retries) && is_asked {
        // Only a command of a session is safe to send twice.
        let is_tagged = |of: &u8| sequence_of(configuration.command(*of)).is_some();
        let retries = allowance.asked().filter_map(|asked| match asked {
            ClientRequest::Proposal(of) if is_tagged(&of) => Some(Action::Retry { at: id, of }),
            _ => None,
        });
        actions.extend(retries);
    }
    if may(Budget::Reads) && is_asked {
        actions.push(Action::Read { at: id });
    }
    if may(Budget::GiveUps) {
        let waiting = allowance.asked().filter(|of| waiting_at(member, *of).is_some());
        actions.extend(waiting.map(|of| Action::GiveUp { at: id, of }));
    }
}

/// Appends the enabled cuts and the heal.
pub(crate) fn between_members<P: Subject>(
    state: &State<P>,
    allowance: &Allowance,
    actions: &mut Vec<Action>,
) {
    if allowance.may(Budget::Cuts) {
        let connected = state.directions().filter(|(from, to)| !state.is_cut(*from, *to));
        actions.extend(connected.map(|(from, to)| Action::Cut { from, to }));
    }
    if !state.cut.is_empty() {
        actions.push(Action::Heal);
    }
}

/// The id of a request, if it is pending at this member.
fn waiting_at<P: Subject>(member: &Member<P>, asked: ClientRequest) -> Option<RequestId> {
    let if_waiting = |request| member.is_waiting(request).then_some(request);
    match asked {
        ClientRequest::Proposal(number) => if_waiting(requests::proposal(number, 0)),
        ClientRequest::Read(number) => if_waiting(requests::read(number - 1)),
        ClientRequest::Change(number) => if_waiting(requests::change(number - 1)),
        ClientRequest::Transfer(number) => {
            (0..MEMBERS_MAX).find_map(|to| if_waiting(requests::transfer(number - 1, id_of(to))))
        }
    }
}

fn write_count(writes: usize) -> u32 {
    u32::try_from(writes).expect("few writes are pending")
}

/// Returns the state that an action leads to.
#[inline(never)]
pub(crate) fn step<P: Subject>(memo: &mut Memo<P>, state: &State<P>, action: Action) -> State<P> {
    let mut next = state.clone();
    go_on(memo, state, action, &mut next);
    next
}

/// Like [`step`], but overwrites `next` instead of allocating a state.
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

/// Applies an action to `next`, which must be a copy of `state`. A violation or a panic is recorded in `next`.
#[inline(always)]
pub(crate) fn go_on<P: Subject>(memo: &mut Memo<P>, state: &State<P>, action: Action, next: &mut State<P>) {
    if let Err(broken) = act_inline(memo, state.configuration.sync, next, action) {
        record_violation(state, broken, next);
    }
}

/// Records the violation of the step from `state` to `next`.
#[cold]
fn record_violation<P: Subject>(state: &State<P>, broken: PropertyFailure, next: &mut State<P>) {
    if broken.property == NO_PANIC {
        // A panic leaves the member half updated, so report it on the state before the step.
        next.clone_from(state);
    }
    next.violated = Some(Arc::new(broken));
}

/// Applies an action to a state.
#[inline(never)]
pub(crate) fn act<P: Subject>(
    memo: &mut Memo<P>,
    sync: DiskSync,
    state: &mut State<P>,
    action: Action,
) -> Result<(), PropertyFailure> {
    act_inline(memo, sync, state, action)
}

/// The body of [`act`]. It is inlined into [`go_on`], the hot path of the search.
#[inline(always)]
fn act_inline<P: Subject>(
    memo: &mut Memo<P>,
    sync: DiskSync,
    state: &mut State<P>,
    action: Action,
) -> Result<(), PropertyFailure> {
    let Some((id, event)) = prepare_event(memo, state, action) else { return Ok(()) };
    let makes_difference = memo.step(sync, state, id, &event)?;

    // A timer or a compaction that changes nothing spends no budget. Otherwise it would create a new state that differs
    // only in its counts.
    match action {
        Action::Fire { timer, .. } if makes_difference => _ = state.spent.spend(Budget::of_timer(timer)),
        Action::Compact { .. } if makes_difference => _ = state.spent.spend(Budget::Compactions),
        _ => {}
    }
    Ok(())
}

/// Applies the environment's part of an action: budgets, links and promises. Returns the member that must step and its
/// event, if there is one.
#[inline(always)]
fn prepare_event<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    action: Action,
) -> Option<(usize, Event)> {
    Some(match action {
        Action::Deliver(PacketRef { from, to, position, .. }) => {
            (to, Event::Packet(memo.take(state, from, to, position)))
        }
        Action::Duplicate(PacketRef { from, to, position, .. }) => {
            state.spent.spend(Budget::Duplicates);
            let queue = state.queue(from, to).expect("a duplicated packet is in flight");
            let packet = queue.packets[usize::from(position)].clone();
            (to, Event::Packet(packet))
        }
        Action::Drop(PacketRef { from, to, position, .. }) => {
            state.spent.spend(Budget::Drops);
            memo.take(state, from, to, position);
            return None;
        }
        Action::Sync { id, count } => (id, Event::Persisted(count)),
        Action::Work { id, worker } => (id, Event::Work(worker)),
        Action::Propose { at } => (at, start_proposals(state)),
        Action::Retry { at, of } => (at, start_retry(state, of)),
        Action::Read { at } => (at, start_read(state)),
        Action::GiveUp { at, of } => {
            state.spent.spend(Budget::GiveUps);
            (at, Event::Cancel(waiting_at(state.member(at), of).expect("a cancelled request is pending")))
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
        Action::Change { at } => (at, start_change(state)),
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

/// Spends the budget for the next batch of proposals. The last batch may be smaller than the configured size.
#[inline(always)]
fn start_proposals<P: Subject>(state: &mut State<P>) -> Event {
    let configuration = state.configuration;
    let number = state.spent.spend(Budget::Proposals);
    let left = configuration.budgets.get(Budget::Proposals).saturating_sub(number);
    let count = configuration.batch_size.min(left + 1);
    for _ in 1..count {
        state.spent.spend(Budget::Proposals);
    }
    Event::ProposeTogether(number, count)
}

/// Spends the budget for another attempt at the proposal `of`, and records the retry.
#[inline(always)]
fn start_retry<P: Subject>(state: &mut State<P>, of: u8) -> Event {
    let attempt = state.spent.spend(Budget::Retries);
    state.promises.retry(usize::from(of));
    Event::Propose(requests::proposal(of, attempt), state.configuration.command(of))
}

/// Spends the budget for a read, and records the committed entries that the read must see.
#[inline(always)]
fn start_read<P: Subject>(state: &mut State<P>) -> Event {
    let number = state.spent.spend(Budget::Reads) - 1;
    assert!(usize::from(number) < READS_MAX, "a state holds at most {READS_MAX} reads");

    let committed = u8::try_from(state.ledger().last().index.0).expect("logs are short");
    state.promises.floors[usize::from(number)] = committed + 1;
    Event::Read(requests::read(number))
}

/// Spends the budget for the next membership change in the configuration's list.
#[inline(always)]
fn start_change<P: Subject>(state: &mut State<P>) -> Event {
    let number = state.spent.spend(Budget::Changes) - 1;
    Event::Change(requests::change(number), state.configuration.change(usize::from(number)))
}

/// Fires a timer, if the member is up and the timer is set.
pub(crate) fn fire_if_set<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    id: usize,
    timer: Timer,
) -> Result<(), PropertyFailure> {
    let is_set = state.member(id).node().is_some_and(|node| node.timers().contains(timer));
    if is_set { act(memo, DiskSync::Instant, state, Action::Fire { id, timer }) } else { Ok(()) }
}

/// Syncs disks, runs workers and delivers packets in a fixed order, until the cluster is quiescent.
pub(crate) fn settle<P: Subject>(memo: &mut Memo<P>, state: &mut State<P>) -> Result<(), PropertyFailure> {
    for _ in 0..STEPS_MAX {
        if !settle_once(memo, state)? {
            return Ok(());
        }
    }
    Err(livelock())
}

/// Syncs all disks, runs all pending jobs, and delivers one packet on each busy link. Returns whether any packet was
/// delivered.
pub(crate) fn settle_once<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
) -> Result<bool, PropertyFailure> {
    for id in 0..state.count() {
        let pending = state.member(id).pending();
        if pending > 0 && state.member(id).node().is_some() {
            let count = write_count(pending);
            act(memo, DiskSync::Instant, state, Action::Sync { id, count })?;
        }
        for worker in Worker::ALL {
            while state.member(id).executor.has_work(worker) {
                act(memo, DiskSync::Instant, state, Action::Work { id, worker })?;
            }
        }
    }

    let busy = state.parts.busy();
    for link in busy.iter() {
        let (from, to) = state.direction(link);

        // A delivery ignores `kind`, which is only for display.
        let way = PacketRef { from, to, kind: Kind::Answer, position: 0 };
        act(memo, DiskSync::Instant, state, Action::Deliver(way))?;
    }
    Ok(!busy.is_empty())
}

/// The violation of a cluster whose messages never stop.
pub(crate) fn livelock() -> PropertyFailure {
    PropertyFailure { property: CONVERGENCE, detail: "members never stop sending messages".to_owned() }
}
