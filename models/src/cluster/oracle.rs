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
use dkv::raft::{
    Configuration as Members, Entry, Index, MemberChange, NodeId, Payload, Refusal, RequestId, Term,
};
use dkv::replica::{Failure, Reply, StateMachine};

use crate::cluster::member::{ClientAnswer, Machine, Member, Subject};
use crate::cluster::promises::is_dead;
use crate::cluster::shorthand;
use crate::cluster::state::State;
use crate::cluster::topology::id_of;
use crate::configurations::Configuration;
use crate::inputs::budgets::Budget;
use crate::inputs::commands::{Command, Letters};
use crate::inputs::requests;
use crate::properties::committed::{Replay, Replayed};
use crate::properties::{ANSWERS_ARE_TRUE, PropertyFailure};

/// The command and the revision of a put that took effect. Only a retry proposes the same command twice.
fn effect(command: Command, response: &Response) -> Option<(Command, Revision)> {
    matches!(response.outcome, Outcome::Put(_)).then_some((command, response.revision))
}

/// Checks that a member has applied exactly a prefix of the committed log, and each request at most once.
pub(crate) fn check_machine<P: Subject>(
    id: NodeId,
    before: &Machine<P>,
    machine: &Machine<P>,
    ledger: &Ledger<Command>,
    replay: &mut Replay<kv::Shipped>,
    told: &[ClientAnswer],
    state: &State<P>,
) -> Verdict {
    // `before` was checked in an earlier step, and the committed log only grows.
    if told.is_empty() && machine == before {
        return Ok(());
    }

    let applied = machine.applied();
    let expected = replay.up_to(ledger, applied.index);

    // A store with an injected bug may respond differently, so replay the log under its rules too.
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

    // Stores of one type are compared directly, which is faster. Otherwise their snapshots are compared.
    let same_kind = <dyn Any>::downcast_ref::<Letters<kv::Shipped>>(machine);
    let is_equal = same_kind.is_some_and(|machine| machine == expected.store)
        || expected.store.snapshot().ok() == machine.snapshot().ok();
    ensure(is_equal, Invariant::StateMachineSafety, || {
        format!("the store of {id} at {applied} differs from the result of the committed log")
    })
}

/// The term of the bootstrap leader.
const BOOTSTRAP_TERM: Term = Term(1);

/// Whether `members` reflects `change`.
fn is_reflected(change: MemberChange, members: &Members) -> bool {
    match change {
        MemberChange::AddLearner(id) => members.learners.contains(&id),
        MemberChange::Promote(id) => members.is_voter(id),
        MemberChange::Remove(id) => !members.contains(id),
    }
}

/// Whether every member that `changes` does not name has kept its role.
fn keeps_other_roles(changes: &[MemberChange], before: &Members, members: &Members) -> bool {
    let is_named = |id: NodeId| {
        changes.iter().any(|change| match change {
            MemberChange::AddLearner(named) | MemberChange::Promote(named) | MemberChange::Remove(named) => {
                *named == id
            }
        })
    };
    let role = |of: &Members, id| (of.is_voter(id), of.learners.contains(&id));
    let mut all = before.members().chain(members.members());
    all.all(|id| is_named(id) || role(before, id) == role(members, id))
}

/// Whether some committed membership change made all of `changes`, and no others.
fn is_made<P: Subject>(changes: &[MemberChange], ledger: &Ledger<Command>, state: &State<P>) -> bool {
    let initial_voters = Members::of_voters((0..usize::from(state.configuration.initial_voters)).map(id_of));
    let mut before = &initial_voters;
    ledger.entries().any(|entry| match &entry.payload {
        Payload::Configuration(members) if !members.is_joint() => {
            let before = std::mem::replace(&mut before, members);
            changes.iter().all(|change| is_reflected(*change, members))
                && keeps_other_roles(changes, before, members)
        }
        _ => false,
    })
}

/// Whether any member has a matching entry, in memory or on disk. A crash restores an entry that was overwritten only
/// in memory.
fn is_anywhere<P: Subject>(state: &State<P>, is_it: impl Fn(&Entry<Command>) -> bool) -> bool {
    state.members().any(|member| {
        let in_memory = member.node().is_some_and(|node| node.log().entries().any(&is_it));
        in_memory || member.synced().entries.iter().any(&is_it)
    })
}

/// Whether an entry that makes `changes` is committed, or may still be. It contradicts an answer that the change
/// failed.
fn may_be_made<P: Subject>(
    changes: &[MemberChange],
    ledger: &Ledger<Command>,
    state: &State<P>,
    is_dead: impl Fn(&Entry<Command>) -> bool,
) -> bool {
    let configuration = state.configuration;

    // The list of changes repeats, so a matching entry may belong to another request.
    if usize::from(configuration.budgets.get(Budget::Changes)) > configuration.changes.len() {
        return false;
    }

    let makes = |entry: &Entry<Command>| match &entry.payload {
        Payload::Configuration(members) => {
            let members = members.after_joint();
            changes.iter().all(|change| is_reflected(*change, &members)) && !is_dead(entry)
        }
        Payload::Noop | Payload::Command(_) => false,
    };
    ledger.entries().any(makes) || is_anywhere(state, makes)
}

/// Whether a leader must postpone membership changes: another one is in progress, or the leader has not committed an
/// entry in its term.
fn is_too_early<P: Subject>(leader: &Member<P>) -> bool {
    leader.node().is_some_and(|node| {
        let (since, members) = node.log().configuration();
        let commit = node.commit_index();
        members.is_joint() || since > commit || node.log().term_at(commit) != Some(node.term())
    })
}

/// Whether a member must know the outcome of a client's proposal, so that it may not answer `Unknown`.
fn must_know<P: Subject>(
    member: &Member<P>,
    ledger: &Ledger<Command>,
    configuration: &Configuration,
    is_asked: impl Fn(&Entry<Command>) -> bool,
) -> bool {
    let Some(node) = member.node() else { return false };
    // A client that cancels is answered at once, before the outcome is known.
    if configuration.budgets.get(Budget::GiveUps) > 0 {
        return false;
    }

    // The member knows the outcome if it appended the entry as leader and has applied it.
    let applied = member.executor.machine().applied().index;
    let is_own = |term| ledger.leaders().get(&term) == Some(&node.id());
    let is_known =
        |entry: &Entry<Command>| is_asked(entry) && entry.id.index <= applied && is_own(entry.id.term);

    // Otherwise it may miss the outcome: it forwarded the request, left the cluster, or installed a snapshot that
    // covers the entry.
    let may_miss = configuration.ask_followers
        || configuration.budgets.get(Budget::Changes) > 0
        || node.log().snapshot().last.index > Index::ZERO;
    !may_miss || node.log().entries().any(is_known)
}

/// Checks that an answer to a client is true. `member` gave the answer.
pub(crate) fn check_answer<P: Subject>(
    told: &ClientAnswer,
    member: &Member<P>,
    ledger: &Ledger<Command>,
    replay: &mut Replay<kv::Shipped>,
    state: &State<P>,
) -> Result<(), PropertyFailure> {
    let request = told.answer.request;
    let describe = || shorthand::told(member.node().map(|node| node.id()), told);
    if let Some(read) = requests::read_of(request) {
        return Ok(check_read(state.promises.floors[read], told, ledger, replay, describe)?);
    }

    let is_true = match &told.answer.outcome {
        Ok(Reply::Applied { id, response }) => {
            let asked = state.configuration.asked(request);
            let is_committed =
                ledger.entry(id.index).is_some_and(|entry| entry.id == *id && has_command(entry, asked));

            // The right entry with the wrong response violates linearizability.
            let replayed = replay.up_to(ledger, id.index).responses().next_back().filter(|(at, ..)| at == id);
            let is_wrong = is_committed && replayed.is_some_and(|(.., expected)| expected != response);
            ensure(!is_wrong, Invariant::Linearizable, describe)?;

            is_committed && reads_own_write(member, id.index)
        }
        Ok(Reply::MembersChanged(members)) => is_change_committed(request, members, ledger, state),
        Ok(Reply::Transferred) => is_transfer_complete(request, member, ledger),
        // The request is not a read.
        Ok(Reply::Read { .. }) => false,
        Err(failure) => is_failure_true(*failure, request, member, ledger, state),
    };
    if is_true { Ok(()) } else { Err(PropertyFailure { property: ANSWERS_ARE_TRUE, detail: describe() }) }
}

/// Whether `entry` carries `command`.
fn has_command(entry: &Entry<Command>, command: Option<Command>) -> bool {
    match entry.payload {
        Payload::Command(own) => Some(own) == command,
        Payload::Noop | Payload::Configuration(_) => false,
    }
}

/// Whether a client that stays with `member` can read its write at `index`. A member whose removal is committed is
/// exempt, because it may never apply that entry.
fn reads_own_write<P: Subject>(member: &Member<P>, index: Index) -> bool {
    let is_member = member.node().is_some_and(|node| {
        let (since, members) = node.log().configuration();
        members.contains(node.id()) || since > node.commit_index()
    });
    !is_member || member.executor.machine().applied().index >= index
}

/// Whether the requested membership change is committed, and `members` is a committed final configuration with it.
fn is_change_committed<P: Subject>(
    request: RequestId,
    members: &Members,
    ledger: &Ledger<Command>,
    state: &State<P>,
) -> bool {
    let changes = state.configuration.asked_change(request);
    let has_members = |entry: &Entry<Command>| match &entry.payload {
        Payload::Configuration(committed) => **committed == *members,
        Payload::Noop | Payload::Command(_) => false,
    };
    !members.is_joint()
        && changes.iter().all(|change| is_reflected(*change, members))
        && is_made(changes, ledger, state)
        && ledger.entries().any(has_members)
}

/// Whether the target of a transfer has won an election, and `member` knows it as the leader.
fn is_transfer_complete<P: Subject>(
    request: RequestId,
    member: &Member<P>,
    ledger: &Ledger<Command>,
) -> bool {
    let Some(target) = requests::transferee_of(request) else { return false };
    let Some(node) = member.node() else { return false };

    let was_elected = ledger.leaders().iter().any(|(term, id)| *id == target && *term > BOOTSTRAP_TERM);
    // A transfer to the current leader needs no election.
    let already_leads = node.is_leader() && node.id() == target;
    (was_elected || already_leads) && node.leader() == Some(target)
}

/// Whether `member` may answer a request other than a read with `failure`.
fn is_failure_true<P: Subject>(
    failure: Failure,
    request: RequestId,
    member: &Member<P>,
    ledger: &Ledger<Command>,
    state: &State<P>,
) -> bool {
    let asked = state.configuration.asked(request);
    let changes = state.configuration.asked_change(request);
    let is_asked = |entry: &Entry<Command>| has_command(entry, asked);
    let is_dead = |entry: &Entry<Command>| is_dead(entry.id, ledger);
    let is_retried =
        requests::proposal_of(request).is_some_and(|proposal| state.promises.is_retried(proposal));

    match failure {
        // The change may be valid and merely too early. The client must then be told to retry.
        Failure::Refused(Refusal::InvalidChange) if is_too_early(member) => false,
        Failure::Refused(_) | Failure::Lost if !changes.is_empty() => {
            !may_be_made(changes, ledger, state, is_dead)
        }
        // A transfer is never definitely lost: a target that was told to campaign may still win.
        Failure::Lost if requests::transferee_of(request).is_some() => false,
        // The remaining checks look for the request's command. After a retry, it may belong to another attempt.
        _ if is_retried || asked.is_none() => true,
        // A refused command was never appended.
        Failure::Refused(_) => !ledger.entries().any(is_asked) && !is_anywhere(state, is_asked),
        // A lost command may still be in a log, but only in an entry that can never be committed.
        Failure::Lost => {
            let is_alive = |entry: &Entry<Command>| is_asked(entry) && !is_dead(entry);
            !ledger.entries().any(is_asked) && !is_anywhere(state, is_alive)
        }
        Failure::Unknown => !must_know(member, ledger, state.configuration, is_asked),
    }
}

/// Checks that a read is answered once and is linearizable. `floor` is one more than the last committed index when the
/// read began, or 0 if the read is not pending.
fn check_read(
    floor: u8,
    told: &ClientAnswer,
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
