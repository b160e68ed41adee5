//! Checks convergence: once the cluster is healed, restarted and left alone, replicas become equal and make
//! progress.
//!
//! A state checker cannot decide "eventually" on a graph with joins and cycles, so this check makes one fair
//! run from a state. It restores all links and starts all members. Then, in rounds, every disk completes and
//! every packet arrives in a fixed order. When the cluster is quiescent, time advances to the leader's next
//! heartbeat or, without a leader, to the election timeout of one member after another. Within a few rounds:
//!
//! - there is a leader, its whole log is committed, and no membership change is in progress;
//! - every member of its configuration holds exactly that log and has applied it;
//! - one more command commits in the same way, and a read is served;
//! - a client waits only for an answer from another member, and only if a message was lost.
//!
//! **Every state is covered.** Healing, restarting, syncing, working and delivering spend no budget. They
//! therefore lead from a state of an exhausted configuration to other such states, and in any order they end
//! in a healed, quiescent state or in a cycle. The checker makes the fair run from every healed, quiescent
//! state and fails at any cycle. It also runs from a sample of the other states, to catch messages that
//! multiply without end and to check the deaf member.
//!
//! **No timer is needed** while the first leader leads and nothing was lost. All members must be equal as
//! soon as all packets have arrived.
//!
//! **One deaf member.** If the configuration asks for it, the others must also converge while one member can
//! send but not receive. If that member leads, it must step down. Its own clients are not checked, because it
//! cannot learn the outcome of their requests. The others may stay without a leader only if they are no quorum.
//!
//! When steps are cached, so are the states from which a fair run succeeded. Runs from nearby states merge
//! after a message or two, and the rest is followed once.

use dkv::cluster::invariants::healed_replicas_converge;
use dkv::raft::{Index, NodeId, Timer};
use dkv::replica::{Replica, StateMachine};

use crate::cluster::member::{Event, Member, Node, Subject};
use crate::cluster::state::State;
use crate::cluster::topology::id_of;
use crate::configurations::{DiskSync, LAST_PROPOSAL, Network, READS_MAX};
use crate::direct::environment::{STEPS_MAX, act, endless, fire_if_set, settle, settle_once};
use crate::direct::memo::Memo;
use crate::inputs::actions::Action;
use crate::inputs::budgets::{Budget, Counts};
use crate::inputs::requests;
use crate::properties::witnesses::Witness;
use crate::properties::{Broken, CONVERGENCE};

/// Rounds within which all must be equal. One heartbeat suffices where there is a leader: its answer lets
/// the leader send what was lost, and that tells the commit index too. The rest is for elections: eight were the
/// most in any configuration where all are healed, twelve where one stays deaf and is in the way.
pub const ROUNDS_MAX: u32 = 24;
/// Every so many rounds, leaders check their quorum and give up transfers.
const ROUNDS_IN_A_TIMEOUT: u32 = 3;

/// Whether it is judged from this state, before which so many were: from all that are healed and quiet, and from a sample of
/// the others.
pub(crate) fn is_checked<P: Subject>(state: &State<P>, number: u64) -> bool {
    let every = state.configuration.converge_every;
    every != 0 && state.violated.is_none() && (number.is_multiple_of(every) || state.is_healed_and_quiet())
}

/// Runs on from a state, fairly and without faults. Returns how many rounds it took until all
/// replicas were equal.
///
/// # Errors
/// They are not equal in time, or a step on the way broke a property.
#[inline(never)]
pub fn healed<P: Subject>(memo: &mut Memo<P>, state: &State<P>) -> Result<u32, Broken> {
    // What these runs show is beyond the bounds, and shows nothing of what is within.
    let (most, _) = memo.ahead(|memo| {
        let rounds = runs(state).map(|deaf| match run_on(memo, &mut state.clone(), deaf)? {
            1.. if is_undisturbed(state, deaf) => {
                Err(stuck("no message was lost, but the replicas needed a heartbeat to converge"))
            }
            rounds => Ok(rounds),
        });
        rounds.reduce(|one, other| Ok(one?.max(other?))).expect("there is one run")
    });
    most.map_err(|broken| Broken {
        detail: format!("after healing, with no further faults: {}", broken.detail),
        ..broken
    })
}

/// The runs by which a state is judged: who alone goes on hearing nobody in each, if somebody does.
pub(crate) fn runs<P: Subject>(state: &State<P>) -> impl Iterator<Item = Option<usize>> + use<P> {
    let deaf = if state.configuration.one_stays_deaf { state.count() } else { 0 };
    std::iter::once(None).chain((0..deaf).map(Some))
}

/// Runs on from a state, up to where all are equal or to what is wrong.
#[inline(never)]
pub(crate) fn run_on<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    deaf: Option<usize>,
) -> Result<u32, Broken> {
    act(memo, DiskSync::Instant, state, Action::Heal)?;
    if let Some(deaf) = deaf {
        (0..state.count()).filter(|from| *from != deaf).for_each(|from| state.cut(from, deaf));
    }
    for id in 0..state.count() {
        if state.member(id).node().is_none() {
            act(memo, DiskSync::Instant, state, Action::Restart { id })?;
        }
    }
    let mut way = Vec::new();
    for _ in 0..STEPS_MAX {
        if memo.remembers() {
            way.push(fingerprint(state, deaf));
        }
        let known = way.last().and_then(|here| memo.followed.rounds(*here, ROUNDS_MAX));
        if known.is_some() || !settle_once(memo, state)? {
            let rounds = known.map_or_else(|| go_on(memo, state, deaf), Ok)?;
            way.into_iter().for_each(|place| memo.followed.note(place, rounds));
            return Ok(rounds);
        }
    }
    Err(endless())
}

/// Whether every message arrives where it was sent, so that whoever waits will hear.
fn loses_nothing<P: Subject>(state: &State<P>, deaf: Option<usize>) -> bool {
    let losses = [Budget::Partitions, Budget::Cuts, Budget::Crashes, Budget::Drops];
    deaf.is_none() && losses.iter().all(|loss| state.spent.get(*loss) == 0)
}

/// Whether the first leader leads on and all has arrived in order: then no timer needs to help.
fn is_undisturbed<P: Subject>(state: &State<P>, deaf: Option<usize>) -> bool {
    let others =
        [Budget::Elections, Budget::QuorumChecks, Budget::Transfers, Budget::Changes, Budget::Damages];
    loses_nothing(state, deaf)
        && others.iter().all(|other| state.spent.get(*other) == 0)
        && state.configuration.network == Network::Fifo
        && state.configuration.limits.eager_commit
}

/// What a healed cluster is known by. Of what was spent only that counts which [`go_on`] or a judge asks for, and who is deaf
/// shows in the cuts.
fn fingerprint<P: Subject>(state: &State<P>, deaf: Option<usize>) -> u64 {
    let spent = |budget| state.spent.get(budget);
    let counts = Counts::of(&[
        (Budget::Reads, u8::from(usize::from(spent(Budget::Reads)) == READS_MAX)),
        (Budget::Drops, u8::from(!loses_nothing(state, deaf))),
    ]);
    state.hash_as_if(&counts)
}

fn go_on<P: Subject>(memo: &mut Memo<P>, state: &mut State<P>, deaf: Option<usize>) -> Result<u32, Broken> {
    match make_progress(memo, state, deaf) {
        Err(broken) if broken.property == CONVERGENCE && deaf.is_some_and(|deaf| waits_for(state, deaf)) => {
            Ok(0)
        }
        outcome => outcome,
    }
}

/// Whether there is rightly no leader: the most up-to-date of the other members has a configuration in which
/// every quorum includes the deaf member.
fn waits_for<P: Subject>(state: &State<P>, deaf: usize) -> bool {
    let deaf = id_of(deaf);
    let others = state.nodes().filter(|node| node.id() != deaf);
    let best = others.max_by_key(|node| (node.log().last().term, node.log().last().index));
    leader(state).is_none()
        && best.map(Node::<P>::configuration).is_some_and(|configuration| {
            let mut sets = std::iter::once(&configuration.voters).chain(&configuration.outgoing);
            sets.any(|voters| voters.contains(&deaf) && 2 * (voters.len() - 1) <= voters.len())
        })
}

fn make_progress<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    deaf: Option<usize>,
) -> Result<u32, Broken> {
    let rounds = until_equal(memo, state, deaf)?;
    let Some(leader) = leader(state) else { return Err(stuck("no leader is elected")) };
    fire_if_set(memo, state, leader, Timer::Transfer)?;
    let request = requests::proposal(LAST_PROPOSAL, 0);
    let command = state.configuration.command(LAST_PROPOSAL);
    let committed = state.ledger().len();
    memo.step(DiskSync::Instant, state, leader, &Event::Propose(request, command))?;
    until_equal(memo, state, deaf)?;
    if state.ledger().len() <= committed {
        return Err(stuck("a new proposal at the leader is not committed"));
    }
    if usize::from(state.spent.get(Budget::Reads)) < READS_MAX {
        let leader = self::leader(state).expect("all are equal only with a leader");
        let (read, shown) = memo.ahead(|memo| {
            act(memo, DiskSync::Instant, state, Action::Read { at: leader })?;
            until_equal(memo, state, deaf)
        });
        read?;
        if !shown.has(Witness::ReadServed) {
            return Err(stuck("a read at the leader is not served"));
        }
    }
    Ok(rounds)
}

fn until_equal<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    deaf: Option<usize>,
) -> Result<u32, Broken> {
    for round in 0..=ROUNDS_MAX {
        settle(memo, state)?;
        match check(state, deaf) {
            Ok(()) => return Ok(round),
            Err(broken) if round == ROUNDS_MAX => return Err(broken),
            Err(_) => pass_time(memo, state, round)?,
        }
    }
    unreachable!("the last round returns")
}

/// Who leads the highest term.
fn leader<P: Subject>(state: &State<P>) -> Option<usize> {
    let leaders = state.members().enumerate().filter(|(_, member)| member.is_leader());
    leaders.max_by_key(|(_, member)| member.node().map(Node::<P>::term)).map(|(id, _)| id)
}

/// The next timers fire.
fn pass_time<P: Subject>(memo: &mut Memo<P>, state: &mut State<P>, round: u32) -> Result<(), Broken> {
    let ids = 0..state.count();
    if leader(state).is_some() {
        let is_timeout = round % ROUNDS_IN_A_TIMEOUT == ROUNDS_IN_A_TIMEOUT - 1;
        for id in ids.filter(|id| state.member(*id).is_leader()).collect::<Vec<_>>() {
            if is_timeout {
                fire_if_set(memo, state, id, Timer::Transfer)?;
                fire_if_set(memo, state, id, Timer::CheckQuorum)?;
            }
            fire_if_set(memo, state, id, Timer::Heartbeat)?;
        }
        return Ok(());
    }
    for id in ids {
        fire_if_set(memo, state, id, Timer::LeaderFresh)?;
    }
    let candidate = round as usize % state.count();
    fire_if_set(memo, state, candidate, Timer::Election)
}

fn check<P: Subject>(state: &State<P>, deaf: Option<usize>) -> Result<(), Broken> {
    if deaf.is_some_and(|deaf| state.member(deaf).is_leader()) {
        return Err(stuck("a leader that receives no messages does not step down"));
    }
    let Some(leader) = leader(state).map(|id| state.member(id)) else {
        return Err(stuck("no leader is elected"));
    };
    let configuration = leader.node().map(Node::<P>::configuration);
    let mut longest = Index::ZERO;
    let mut members: Vec<(NodeId, Index, Vec<u8>)> = Vec::with_capacity(state.count());
    for (id, member) in state.members().enumerate() {
        if deaf == Some(id) {
            continue;
        }
        let id = id_of(id);
        let is_member = configuration.is_some_and(|configuration| configuration.contains(id));
        if member.waiting_here() > 0 && (is_member || knows_it_left(member)) {
            return Err(stuck(
                "a client waits forever, although its answer needs no message from another member",
            ));
        }
        if member.waiting_requests() > 0 && (is_member || knows_it_left(member)) && loses_nothing(state, deaf)
        {
            return Err(stuck(
                "a client waits forever for another member's answer, although no message was lost",
            ));
        }
        if member.node().is_some_and(|node| node.log().purged() != member.synced().purged) {
            return Err(stuck("a log is compacted in memory but never on disk"));
        }
        if member.executor.replica().is_some_and(Replica::is_taking_snapshot) {
            return Err(stuck("a member waits forever for a snapshot of its state machine"));
        }
        if is_member {
            longest = member.node().map_or(longest, |node| longest.max(node.log().last().index));
            let machine = member.executor.machine();
            let bytes = machine.snapshot().map_err(|fault| stuck(&fault.to_string()))?;
            members.push((id, machine.applied().index, bytes));
        }
    }
    if leader.node().is_some_and(|node| node.waiting_reads().next().is_some()) {
        return Err(stuck("the leader never confirms a pending read"));
    }
    if configuration.is_some_and(dkv::raft::Configuration::is_joint) {
        return Err(stuck("a membership change never completes"));
    }
    // Nothing is uncommitted for ever either: the end of the longest log counts as what must be applied.
    healed_replicas_converge(&members, longest.max(state.ledger().last().index))?;
    // A request that was forwarded may be lost with a link, and its client gives up by itself.
    let may_wait = state.configuration.ask_anybody && state.ledger().leaders().len() > 1;
    if state.ledger().last().index < longest || (leader.waiting_requests() > 0 && !may_wait) {
        return Err(stuck("an entry is never committed, or a client of the leader waits forever"));
    }
    Ok(())
}

/// Whether a member knows that it was removed for good: then it will not hear what becomes of its log.
fn knows_it_left<P: Subject>(member: &Member<P>) -> bool {
    member.node().is_some_and(|node| {
        let (since, configuration) = node.log().configuration();
        since <= node.commit_index() && !configuration.contains(node.id())
    })
}

fn stuck(detail: &str) -> Broken {
    Broken { property: CONVERGENCE, detail: detail.to_owned() }
}
