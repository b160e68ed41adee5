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
use crate::direct::environment::{STEPS_MAX, act, fire_if_set, livelock, settle, settle_once};
use crate::direct::memo::Memo;
use crate::inputs::actions::Action;
use crate::inputs::budgets::{Budget, Counts};
use crate::inputs::requests;
use crate::properties::witnesses::Witness;
use crate::properties::{CONVERGENCE, PropertyFailure};

/// The number of rounds within which the replicas must converge.
///
/// With a leader, one heartbeat is enough: its response makes the leader resend what was lost, along with the commit
/// index. The rest is for elections. No configuration needed more than eight rounds when fully healed, or more than
/// twelve with a deaf member.
pub const ROUNDS_MAX: u32 = 24;
/// The number of rounds in an election timeout, after which leaders check their quorum and abort transfers.
const ROUNDS_IN_A_TIMEOUT: u32 = 3;

/// Whether to check convergence from `state`, the `number`-th of the search. Every healed, quiescent state is checked,
/// and a sample of the others.
pub(crate) fn is_checked<P: Subject>(state: &State<P>, number: u64) -> bool {
    let every = state.configuration.converge_every;
    every != 0 && state.violated.is_none() && (number.is_multiple_of(every) || state.is_healed_and_quiet())
}

/// Makes the fair runs from a state. Returns the largest number of rounds that the replicas needed to converge.
///
/// # Errors
/// The replicas do not converge in time, or a step of a run violates a property.
#[inline(never)]
pub fn healed<P: Subject>(memo: &mut Memo<P>, state: &State<P>) -> Result<u32, PropertyFailure> {
    // These runs exceed the budgets, so their witnesses must not count for the configuration.
    let (most, _) = memo.look_ahead(|memo| {
        let rounds = runs(state).map(|deaf| match run_on(memo, &mut state.clone(), deaf)? {
            1.. if is_undisturbed(state, deaf) => {
                Err(stuck("no message was lost, but the replicas needed a heartbeat to converge"))
            }
            rounds => Ok(rounds),
        });
        rounds.reduce(|one, other| Ok(one?.max(other?))).expect("there is one run")
    });
    most.map_err(|broken| PropertyFailure {
        detail: format!("after healing, with no further faults: {}", broken.detail),
        ..broken
    })
}

/// The fair runs to make from a state. Each item is the member that stays deaf in that run, if any.
pub(crate) fn runs<P: Subject>(state: &State<P>) -> impl Iterator<Item = Option<usize>> + use<P> {
    let deaf = if state.configuration.checks_deaf_member { state.count() } else { 0 };
    std::iter::once(None).chain((0..deaf).map(Some))
}

/// Heals the cluster and makes one fair run, until the replicas converge or a property fails. Returns the number of
/// rounds.
#[inline(never)]
pub(crate) fn run_on<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    deaf: Option<usize>,
) -> Result<u32, PropertyFailure> {
    act(memo, DiskSync::Instant, state, Action::Heal)?;
    if let Some(deaf) = deaf {
        for from in (0..state.count()).filter(|from| *from != deaf) {
            state.cut(from, deaf);
        }
    }
    for id in 0..state.count() {
        if state.member(id).node().is_none() {
            act(memo, DiskSync::Instant, state, Action::Restart { id })?;
        }
    }

    // Deliver the packets in flight, until the cluster is quiescent or reaches a state with a cached result. That
    // result then holds for every state on the way.
    let mut visited = Vec::new();
    for _ in 0..STEPS_MAX {
        if memo.caches_fair_runs() {
            visited.push(fingerprint(state, deaf));
        }
        let known = visited.last().and_then(|here| memo.converged.rounds(*here, ROUNDS_MAX));
        if known.is_some() || !settle_once(memo, state)? {
            let rounds = known.map_or_else(|| finish_run(memo, state, deaf), Ok)?;
            for fingerprint in visited {
                memo.converged.note(fingerprint, rounds);
            }
            return Ok(rounds);
        }
    }
    Err(livelock())
}

/// Whether no message was lost, so that every client that waits for another member must get its answer.
fn loses_nothing<P: Subject>(state: &State<P>, deaf: Option<usize>) -> bool {
    let losses = [Budget::Partitions, Budget::Cuts, Budget::Crashes, Budget::Drops];
    deaf.is_none() && losses.iter().all(|loss| state.spent.get(*loss) == 0)
}

/// Whether the first leader still leads and all messages arrived in order. The replicas must then converge without any
/// timer.
fn is_undisturbed<P: Subject>(state: &State<P>, deaf: Option<usize>) -> bool {
    let others =
        [Budget::Elections, Budget::QuorumChecks, Budget::Transfers, Budget::Changes, Budget::Damages];
    loses_nothing(state, deaf)
        && others.iter().all(|other| state.spent.get(*other) == 0)
        && state.configuration.network == Network::Fifo
        && state.configuration.limits.eager_commit
}

/// The key of a state in the convergence cache. It keeps only the facts about spent budgets that the rest of the run
/// reads, so that more runs merge. The cut links already identify the deaf member.
fn fingerprint<P: Subject>(state: &State<P>, deaf: Option<usize>) -> u64 {
    let spent = |budget| state.spent.get(budget);
    let counts = Counts::of(&[
        (Budget::Reads, u8::from(usize::from(spent(Budget::Reads)) == READS_MAX)),
        (Budget::Drops, u8::from(!loses_nothing(state, deaf))),
    ]);
    state.hash_with_spent(&counts)
}

/// Finishes a fair run from a quiescent state. A failure to converge is excused if no quorum exists without the deaf
/// member.
fn finish_run<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    deaf: Option<usize>,
) -> Result<u32, PropertyFailure> {
    match make_progress(memo, state, deaf) {
        Err(broken)
            if broken.property == CONVERGENCE && deaf.is_some_and(|deaf| quorum_needs(state, deaf)) =>
        {
            Ok(0)
        }
        outcome => outcome,
    }
}

/// Whether no leader can be elected: the most up-to-date of the other members has a configuration in which every quorum
/// includes the deaf member.
fn quorum_needs<P: Subject>(state: &State<P>, deaf: usize) -> bool {
    let deaf = id_of(deaf);
    let others = state.nodes().filter(|node| node.id() != deaf);
    let best = others.max_by_key(|node| (node.log().last().term, node.log().last().index));
    leader(state).is_none()
        && best.map(Node::<P>::configuration).is_some_and(|configuration| {
            let mut sets = std::iter::once(&configuration.voters).chain(&configuration.outgoing);
            sets.any(|voters| voters.contains(&deaf) && 2 * (voters.len() - 1) <= voters.len())
        })
}

/// Checks that the replicas converge, and then that they commit a proposal and serve a read.
fn make_progress<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    deaf: Option<usize>,
) -> Result<u32, PropertyFailure> {
    let rounds = until_converged(memo, state, deaf)?;
    let Some(leader) = leader(state) else { return Err(stuck("no leader is elected")) };

    // Abort any pending transfer, so that the leader accepts the proposal.
    fire_if_set(memo, state, leader, Timer::Transfer)?;
    let request = requests::proposal(LAST_PROPOSAL, 0);
    let command = state.configuration.command(LAST_PROPOSAL);
    let committed = state.ledger().len();
    memo.step(DiskSync::Instant, state, leader, &Event::Propose(request, command))?;
    until_converged(memo, state, deaf)?;
    if state.ledger().len() <= committed {
        return Err(stuck("a new proposal at the leader is not committed"));
    }

    // A state can track only `READS_MAX` reads.
    if usize::from(state.spent.get(Budget::Reads)) < READS_MAX {
        let leader = self::leader(state).expect("a converged cluster has a leader");
        let (read, shown) = memo.look_ahead(|memo| {
            act(memo, DiskSync::Instant, state, Action::Read { at: leader })?;
            until_converged(memo, state, deaf)
        });
        read?;
        if !shown.has(Witness::ReadServed) {
            return Err(stuck("a read at the leader is not served"));
        }
    }
    Ok(rounds)
}

/// Runs rounds until the replicas have converged. Returns the number of rounds.
fn until_converged<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    deaf: Option<usize>,
) -> Result<u32, PropertyFailure> {
    for round in 0..=ROUNDS_MAX {
        settle(memo, state)?;
        match check(state, deaf) {
            Ok(()) => return Ok(round),
            Err(broken) if round == ROUNDS_MAX => return Err(broken),
            Err(_) => fire_timers(memo, state, round)?,
        }
    }
    unreachable!("the last round returns")
}

/// The leader with the highest term.
fn leader<P: Subject>(state: &State<P>) -> Option<usize> {
    let leaders = state.members().enumerate().filter(|(_, member)| member.is_leader());
    leaders.max_by_key(|(_, member)| member.node().map(Node::<P>::term)).map(|(id, _)| id)
}

/// Fires the timers of one round.
fn fire_timers<P: Subject>(
    memo: &mut Memo<P>,
    state: &mut State<P>,
    round: u32,
) -> Result<(), PropertyFailure> {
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

    // All members stop trusting the old leader. They campaign in turn, one per round, so no vote is split.
    for id in ids {
        fire_if_set(memo, state, id, Timer::LeaderFresh)?;
    }
    let candidate = round as usize % state.count();
    fire_if_set(memo, state, candidate, Timer::Election)
}

/// Checks that a quiescent cluster has converged.
fn check<P: Subject>(state: &State<P>, deaf: Option<usize>) -> Result<(), PropertyFailure> {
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
        check_nothing_pending(member, is_member, loses_nothing(state, deaf))?;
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

    // No entry may stay uncommitted either, so every member must have applied the longest log.
    healed_replicas_converge(&members, longest.max(state.ledger().last().index))?;

    // After a change of leader, a forwarded request may have been lost. Its client times out by itself.
    let may_wait = state.configuration.ask_followers && state.ledger().leaders().len() > 1;
    let has_stuck_client = leader.waiting_requests() > 0 && !may_wait;
    if state.ledger().last().index < longest || has_stuck_client {
        return Err(stuck("an entry is never committed, or a client of the leader waits forever"));
    }
    Ok(())
}

/// Checks that a member of a quiescent cluster has no unfinished work. `is_member` says whether the leader's
/// configuration contains it, and `is_lossless` whether every message has arrived.
fn check_nothing_pending<P: Subject>(
    member: &Member<P>,
    is_member: bool,
    is_lossless: bool,
) -> Result<(), PropertyFailure> {
    // A removed member that has not learned of its removal cannot tell that it should give up.
    let must_answer = || is_member || knows_it_left(member);
    if member.waiting_here() > 0 && must_answer() {
        return Err(stuck(
            "a client waits forever, although its answer needs no message from another member",
        ));
    }
    if member.waiting_requests() > 0 && must_answer() && is_lossless {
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
    Ok(())
}

/// Whether a member knows that its removal is committed. It then learns nothing more about its log.
fn knows_it_left<P: Subject>(member: &Member<P>) -> bool {
    member.node().is_some_and(|node| {
        let (since, configuration) = node.log().configuration();
        since <= node.commit_index() && !configuration.contains(node.id())
    })
}

fn stuck(detail: &str) -> PropertyFailure {
    PropertyFailure { property: CONVERGENCE, detail: detail.to_owned() }
}
