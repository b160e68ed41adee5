//! The client oracle: checks each answer against the ghost log of all committed entries.
//!
//! The log is the order in which all commands take effect, so no search is needed. The oracle applies the log
//! to the store under the production rules and compares, and also compares that store with the reference
//! model. A read is correct if it saw the log up to some entry at or after the last one committed when the
//! read began. This is linearizability with the log as its witness (dissertation §6.4).
//!
//! The real-time order of writes needs no check: a command enters the log only after it was requested.

use std::any::{Any, TypeId};

use dkv::cluster::invariants::{Ledger, exactly_once};
use dkv::kv::{self, Outcome, Response, Revision};
use dkv::raft::invariants::{Invariant, Verdict, ensure};
use dkv::raft::{Configuration as Members, Entry, Index, MemberChange, NodeId, Payload, Refusal, Term};
use dkv::replica::{Failure, Reply, StateMachine};

use crate::cluster::member::{Machine, Member, Subject, Told};
use crate::cluster::promises::is_dead;
use crate::cluster::shorthand;
use crate::cluster::state::State;
use crate::cluster::topology::id_of;
use crate::configurations::Configuration;
use crate::inputs::budgets::Budget;
use crate::inputs::commands::{Command, Letters};
use crate::inputs::requests;
use crate::properties::committed::{Replay, Replayed};
use crate::properties::{ANSWERS_ARE_TRUE, Broken};

/// The command that a response says took effect, and where. No command is proposed twice but for retries.
fn effect(command: Command, response: &Response) -> Option<(Command, Revision)> {
    matches!(response.outcome, Outcome::Put(_)).then_some((command, response.revision))
}

/// Judges what a member has applied: exactly what is committed, each request once. What it had applied `before` was
/// judged when it did, and what is committed only grows.
pub(crate) fn check_machine<P: Subject>(
    id: NodeId,
    before: &Machine<P>,
    machine: &Machine<P>,
    ledger: &Ledger<Command>,
    replay: &mut Replay<kv::Shipped>,
    told: &[Told],
    state: &State<P>,
) -> Verdict {
    if told.is_empty() && machine == before {
        return Ok(());
    }
    let applied = machine.applied();
    let expected = replay.up_to(ledger, applied.index);
    // A store whose rules have a bug may answer otherwise.
    let is_shipped = TypeId::of::<P::Store>() == TypeId::of::<kv::Shipped>();
    let mut own = Replay::<P::Store>::default();
    let own = (!is_shipped).then(|| own.up_to(ledger, applied.index));
    let answered = told.iter().filter_map(|told| match &told.answer.outcome {
        Ok(Reply::Applied { response, .. }) => {
            effect(state.configuration.asked(told.answer.request)?, response)
        }
        _ => None,
    });
    let effects = expected.responses().chain(own.iter().flat_map(Replayed::responses));
    let effects = effects.filter_map(|(_, command, response)| effect(command, response));
    exactly_once(effects.chain(answered))?;
    expected.check()?;
    ensure(expected.store.applied() == applied, Invariant::StateMachineSafety, || {
        format!("{id} applied {applied}, but the committed log ends at {}", ledger.last())
    })?;
    // A snapshot says all, and takes longer than a look at two stores of one kind.
    let same_kind = <dyn Any>::downcast_ref::<Letters<kv::Shipped>>(machine);
    let is_equal = same_kind.is_some_and(|machine| machine == expected.store)
        || expected.store.snapshot().ok() == machine.snapshot().ok();
    ensure(is_equal, Invariant::StateMachineSafety, || {
        format!("the store of {id} at {applied} differs from the result of the committed log")
    })
}

/// The term in which a cluster is founded.
const FOUNDING_TERM: Term = Term(1);

/// Whether the members are as somebody asked for.
fn is_carried_out(change: MemberChange, members: &Members) -> bool {
    match change {
        MemberChange::AddLearner(id) => members.learners.contains(&id),
        MemberChange::Promote(id) => members.is_voter(id),
        MemberChange::Remove(id) => !members.contains(id),
    }
}

/// Whether nobody but those whom an operator named has another part than before.
fn leaves_others(changes: &[MemberChange], before: &Members, members: &Members) -> bool {
    let is_named = |id: NodeId| {
        changes.iter().any(|change| match change {
            MemberChange::AddLearner(named) | MemberChange::Promote(named) | MemberChange::Remove(named) => {
                *named == id
            }
        })
    };
    let part = |of: &Members, id| (of.is_voter(id), of.learners.contains(&id));
    let mut all = before.members().chain(members.members());
    all.all(|id| is_named(id) || part(before, id) == part(members, id))
}

/// Whether a committed change did what an operator asked for, and nothing else.
fn is_made<P: Subject>(changes: &[MemberChange], ledger: &Ledger<Command>, state: &State<P>) -> bool {
    let founders = Members::of_voters((0..usize::from(state.configuration.founders)).map(id_of));
    let mut before = &founders;
    ledger.entries().any(|entry| match &entry.payload {
        Payload::Configuration(members) if !members.is_joint() => {
            let before = std::mem::replace(&mut before, members);
            changes.iter().all(|change| is_carried_out(*change, members))
                && leaves_others(changes, before, members)
        }
        _ => false,
    })
}

/// Whether somebody has such an entry: what was replaced in memory and not yet on the disk, a crash brings back.
fn is_anywhere<P: Subject>(state: &State<P>, is_it: impl Fn(&Entry<Command>) -> bool) -> bool {
    state.members().any(|member| {
        let in_memory = member.node().is_some_and(|node| node.log().entries().any(&is_it));
        in_memory || member.synced().entries.iter().any(&is_it)
    })
}

/// Whether a change that came to nothing, as its client is told, is or may yet be made: an entry that makes it is committed, or may
/// be. Where operators ask for the same more than once, nobody knows whose entry it is.
fn may_be_made<P: Subject>(
    changes: &[MemberChange],
    ledger: &Ledger<Command>,
    state: &State<P>,
    is_dead: impl Fn(&Entry<Command>) -> bool,
) -> bool {
    let configuration = state.configuration;
    if usize::from(configuration.budgets.get(Budget::Changes)) > configuration.changes.len() {
        return false;
    }
    let makes = |entry: &Entry<Command>| match &entry.payload {
        Payload::Configuration(members) => {
            let members = members.after_joint();
            changes.iter().all(|change| is_carried_out(*change, &members)) && !is_dead(entry)
        }
        Payload::Noop | Payload::Command(_) => false,
    };
    ledger.entries().any(makes) || is_anywhere(state, makes)
}

/// Whether a leader must not change members yet: a change is under way, or it has committed nothing in its term.
fn is_too_early<P: Subject>(leader: &Member<P>) -> bool {
    leader.node().is_some_and(|node| {
        let (since, members) = node.log().configuration();
        let commit = node.commit_index();
        members.is_joint() || since > commit || node.log().term_at(commit) != Some(node.term())
    })
}

/// Whether a member must know by now what became of a request that it took from a client.
fn must_know<P: Subject>(
    member: &Member<P>,
    ledger: &Ledger<Command>,
    world: &Configuration,
    is_asked: impl Fn(&Entry<Command>) -> bool,
) -> bool {
    let Some(node) = member.node() else { return false };
    // Who gives up is told at once.
    if world.budgets.get(Budget::GiveUps) > 0 {
        return false;
    }
    // It put the entry in the log itself, and has applied it.
    let applied = member.executor.machine().applied().index;
    let is_own = |term| ledger.leaders().get(&term) == Some(&node.id());
    let is_known =
        |entry: &Entry<Command>| is_asked(entry) && entry.id.index <= applied && is_own(entry.id.term);
    // Others know it, or nobody tells: it took the request to another, has left, or got a snapshot in place of the entry.
    let may_miss = world.ask_anybody
        || world.budgets.get(Budget::Changes) > 0
        || node.log().snapshot().last.index > Index::ZERO;
    !may_miss || node.log().entries().any(is_known)
}

/// Judges what a client is told.
pub(crate) fn check_answer<P: Subject>(
    told: &Told,
    teller: &Member<P>,
    ledger: &Ledger<Command>,
    replay: &mut Replay<kv::Shipped>,
    state: &State<P>,
) -> Result<(), Broken> {
    let request = told.answer.request;
    let id = teller.node().map(|node| node.id());
    let told_what = || shorthand::told(id, told);
    if let Some(read) = requests::read_of(request) {
        return Ok(check_read(state.promises.floors[read], told, ledger, replay, told_what)?);
    }
    let asked = state.configuration.asked(request);
    let is_asked = |entry: &Entry<Command>| match entry.payload {
        Payload::Command(command) => Some(command) == asked,
        Payload::Noop | Payload::Configuration(_) => false,
    };
    let is_dead = |entry: &Entry<Command>| is_dead(entry.id, ledger);
    let changes = state.configuration.asked_change(request);
    // Another attempt at the same command may be anywhere.
    let is_retried =
        requests::proposal_of(request).is_some_and(|proposal| state.promises.is_retried(proposal));
    let is_true = match &told.answer.outcome {
        Ok(Reply::Applied { id, response }) => {
            let last = replay.up_to(ledger, id.index).responses().next_back().filter(|(at, ..)| at == id);
            let is_there = ledger.entry(id.index).is_some_and(|entry| entry.id == *id && is_asked(entry));
            if is_there && last.is_some_and(|(.., expected)| expected != response) {
                ensure(false, Invariant::Linearizable, told_what)?;
            }
            // Whoever stays with one member reads its own writes. One that is out for good may never apply them.
            let is_member = teller.node().is_some_and(|node| {
                let (since, members) = node.log().configuration();
                members.contains(node.id()) || since > node.commit_index()
            });
            let is_applied = teller.executor.machine().applied().index >= id.index;
            is_there && (is_applied || !is_member)
        }
        Ok(Reply::MembersChanged(members)) => {
            let is_it = |entry: &Entry<Command>| match &entry.payload {
                Payload::Configuration(committed) => **committed == *members,
                Payload::Noop | Payload::Command(_) => false,
            };
            !members.is_joint()
                && changes.iter().all(|change| is_carried_out(*change, members))
                && is_made(changes, ledger, state)
                && ledger.entries().any(is_it)
        }
        Ok(Reply::Transferred) => {
            let to = requests::transferee_of(request);
            let has_led = |to| ledger.leaders().iter().any(|(term, id)| *id == to && *term > FOUNDING_TERM);
            // Who leads already need not win anything.
            let leads = |to| teller.is_leader() && id == Some(to);
            to.is_some_and(|to| has_led(to) || leads(to))
                && teller.node().is_some_and(|node| node.leader() == to)
        }
        Ok(Reply::Read { .. }) => false,
        // It may make sense, and come too early: then its client is to ask again.
        Err(Failure::Refused(Refusal::InvalidChange)) if is_too_early(teller) => false,
        Err(Failure::Refused(_) | Failure::Lost) if !changes.is_empty() => {
            !may_be_made(changes, ledger, state, is_dead)
        }
        Err(Failure::Refused(_)) => {
            let takes_effect = || ledger.entries().any(is_asked) || is_anywhere(state, is_asked);
            is_retried || asked.is_none() || !takes_effect()
        }
        // Who was told to campaign may still win.
        Err(Failure::Lost) if requests::transferee_of(request).is_some() => false,
        Err(Failure::Lost) => {
            // Nor may it be committed later.
            let is_alive = |entry: &Entry<Command>| is_asked(entry) && !is_dead(entry);
            let may_take_effect = || ledger.entries().any(is_asked) || is_anywhere(state, is_alive);
            is_retried || asked.is_none() || !may_take_effect()
        }
        Err(Failure::Unknown) => {
            is_retried || asked.is_none() || !must_know(teller, ledger, state.configuration, is_asked)
        }
    };
    if is_true { Ok(()) } else { Err(Broken { property: ANSWERS_ARE_TRUE, detail: told_what() }) }
}

/// `floor` is one more than the index of what was committed when the read was asked for.
fn check_read(
    floor: u8,
    told: &Told,
    ledger: &Ledger<Command>,
    replay: &mut Replay<kv::Shipped>,
    detail: impl Fn() -> String,
) -> Verdict {
    ensure(floor > 0, Invariant::ExactlyOnce, || format!("{}, but the read was already answered", detail()))?;
    let Some((applied, view)) = &told.view else { return Ok(()) };
    let is_recent = applied.index.0 + 1 >= u64::from(floor);
    ensure(is_recent, Invariant::Linearizable, || {
        format!("{}, but index {} was committed before the read began", detail(), floor - 1)
    })?;
    let expected = replay.up_to(ledger, applied.index).store.query(&());
    ensure(*view == expected, Invariant::Linearizable, || {
        format!("{}, but the committed log gives {expected:?}", detail())
    })
}
