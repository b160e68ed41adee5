//! Detects the witnesses that a whole state shows.

use dkv::raft::{MessageKind, Payload, Role};

use crate::cluster::member::{Node, Subject};
use crate::cluster::state::State;
use crate::direct::environment;
use crate::direct::memo::Memo;
use crate::inputs::actions::{Kind, kind_of};
use crate::inputs::budgets::Budget;
use crate::properties::witnesses::Witness;

/// Whether a state shows a witness.
pub(crate) type Predicate<P> = fn(&mut Memo<P>, &State<P>) -> bool;

/// The predicate that detects a witness in a state, or `None` if only a step can show it.
pub(crate) fn predicate<P: Subject>(witness: Witness) -> Option<Predicate<P>> {
    match witness {
        Witness::CommitsWhileOneIsCutOff => Some(commits_while_one_is_cut_off),
        Witness::CutOffLeaderHasUncommittedTail => Some(cut_off_leader_has_uncommitted_tail),
        Witness::HealedWithEqualLogs => Some(healed_with_equal_logs),
        Witness::AppendRefused => Some(append_refused),
        Witness::CommittedBeforeTheLeaderSynced => Some(committed_before_the_leader_synced),
        Witness::TwoLeadersOfDifferentTerms => Some(two_leaders_of_different_terms),
        Witness::SplitVote => Some(split_vote),
        Witness::CommittedThoughGivenUp => Some(committed_though_given_up),
        _ => None,
    }
}

fn commits_while_one_is_cut_off<P: Subject>(memo: &mut Memo<P>, state: &State<P>) -> bool {
    if !(0..state.count()).any(|id| state.is_deaf(id)) {
        return false;
    }
    let mut actions = Vec::new();
    environment::enabled(state, &mut actions);
    actions.into_iter().any(|action| {
        let next = environment::step(memo, state, action);
        next.ledger().len() > state.ledger().len()
    })
}

fn cut_off_leader_has_uncommitted_tail<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    state.members().enumerate().any(|(id, member)| {
        let has_tail = |node: &Node<P>| node.is_leader() && node.log().last().index > node.commit_index();
        member.node().is_some_and(has_tail) && state.is_mute(id)
    })
}

fn healed_with_equal_logs<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    let budgets = &state.configuration.budgets;
    let spent = &state.spent;
    spent.get(Budget::Partitions) + spent.get(Budget::Cuts) > 0
        && state.is_healed_and_quiet()
        && state.ledger().len() >= usize::from(budgets.get(Budget::Proposals))
        && state.nodes().all(|node| {
            node.log().entries().eq(state.ledger().entries())
                && node.applied_index() == node.log().last().index
        })
}

fn append_refused<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    state.packets().any(|packet| kind_of(packet) == Kind::Raft(MessageKind::AppendRefused))
}

fn committed_before_the_leader_synced<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    state.nodes().any(|node| node.is_leader() && node.commit_index() > node.durable_index())
}

fn committed_though_given_up<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    let is_command = |payload: &Payload<u8>| matches!(payload, Payload::Command(_));
    let proposals = usize::from(state.spent.get(Budget::Proposals));
    state.spent.get(Budget::GiveUps) > 0
        && state.members().all(|member| member.waiting_requests() == 0)
        && state.ledger().entries().filter(|entry| is_command(&entry.payload)).count() == proposals
}

fn two_leaders_of_different_terms<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    state.nodes().filter(|node| node.is_leader()).count() > 1
}

fn split_vote<P: Subject>(_: &mut Memo<P>, state: &State<P>) -> bool {
    let candidates = || state.nodes().filter(|node| matches!(node.role(), Role::Candidate { .. }));
    candidates().any(|one| candidates().any(|other| one.id() != other.id() && one.term() == other.term()))
}
