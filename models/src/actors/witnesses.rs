//! The `sometimes` properties: the situations that each configuration exists for. An exhausted run that
//! misses one fails.
//!
//! Some read `history.cluster`, the [abstract cluster](spec). There a replica's `tail` is the part of its log beyond
//! the committed sequence, `known` is its commit index, and `open` holds proposed entries that are not committed.

use dkv::raft::{Index, Payload, Term};
use dkv::replica::Rules;

use super::properties::have_converged;
use super::{Actors, Command, Process, Server, Sometimes, State, Value};
use crate::refinement::spec;

/// A situation that must be reachable. The function of the same name defines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Witness {
    CommitsWhileOneIsCutOff,
    HealedWithEqualLogs,
    TwoTermsLeadAtOnce,
    OldTailIsReplaced,
    CutOffLeaderConflictsWithCommit,
    OverwrittenAndNewCommitSurvives,
    OverwrittenAndOldCommitSurvives,
    ThreeOfFiveCommit,
    TwoOfFiveDoNotCommit,
    CutOffFollowersStayAtZero,
    FollowersBehindAtHeal,
    AllConvergeAfterHeal,
    CommitSurvivesLeaderCrash,
    RestartedMemberCatchesUp,
}

impl Witness {
    /// The name and the condition of the `sometimes` property.
    pub(super) fn condition<R: Rules + Value>(self) -> Sometimes<Server<R>> {
        match self {
            Witness::CommitsWhileOneIsCutOff => {
                ("commits_while_one_is_cut_off", commits_while_one_is_cut_off)
            }
            Witness::HealedWithEqualLogs => ("healed_with_equal_logs", healed_with_equal_logs),
            Witness::TwoTermsLeadAtOnce => ("two_terms_lead_at_once", two_terms_lead_at_once),
            Witness::OldTailIsReplaced => ("old_tail_is_replaced", old_tail_is_replaced),
            Witness::CutOffLeaderConflictsWithCommit => {
                ("cut_off_leader_conflicts_with_a_commit", cut_off_leader_conflicts_with_commit)
            }
            Witness::OverwrittenAndNewCommitSurvives => (
                "entry_overwritten_after_heal_and_new_leaders_commit_survives",
                overwritten_and_new_commit_survives,
            ),
            Witness::OverwrittenAndOldCommitSurvives => (
                "entry_overwritten_after_heal_and_old_leaders_commit_survives",
                overwritten_and_old_commit_survives,
            ),
            Witness::ThreeOfFiveCommit => ("three_of_five_commit", three_of_five_commit),
            Witness::TwoOfFiveDoNotCommit => ("two_of_five_do_not_commit", two_of_five_do_not_commit),
            Witness::CutOffFollowersStayAtZero => {
                ("partitioned_followers_stay_at_commit_0", cut_off_followers_stay_at_zero)
            }
            Witness::FollowersBehindAtHeal => {
                ("healed_while_two_followers_lack_the_commit", followers_behind_at_heal)
            }
            Witness::AllConvergeAfterHeal => ("all_converge_after_heal", all_converge_after_heal),
            Witness::CommitSurvivesLeaderCrash => {
                ("commit_survives_the_leaders_crash", commit_survives_leader_crash)
            }
            Witness::RestartedMemberCatchesUp => ("restarted_member_converges", restarted_member_catches_up),
        }
    }
}

/// A member is cut off and lacks the last committed entry.
fn commits_while_one_is_cut_off<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    let Some(last) = state.committed.last() else { return false };
    state.cut_off().any(|id| !state.node(id).log().entries().any(|entry| entry == last))
}

/// After a heal, all logs are equal and committed, and have at least one entry per proposal.
fn healed_with_equal_logs<R: Rules + Value>(model: &Actors<R>, state: &State<R>) -> bool {
    let cluster = &state.history.cluster;
    let len = cluster.committed.len();
    let is_equal = |replica: &spec::Replica<_>| replica.known == len && replica.tail.is_empty();
    state.is_healed()
        && len >= usize::from(model.budgets.proposals)
        && cluster.replicas.values().all(is_equal)
}

/// A deposed leader has not heard of its successor yet.
fn two_terms_lead_at_once<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    state.actor_states.iter().filter(|member| member.node().is_leader()).count() > 1
}

/// Something is committed, and an uncommitted entry has vanished from all logs.
fn old_tail_is_replaced<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    let cluster = &state.history.cluster;
    let is_held = |entry| cluster.replicas.values().any(|replica| replica.tail.contains(entry));
    !cluster.committed.is_empty() && cluster.open.iter().any(|entry| !is_held(entry))
}

/// A cut-off leader has an entry at an index where the others have committed a different one.
fn cut_off_leader_conflicts_with_commit<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    state.cut_off().map(|id| state.node(id)).any(|node| {
        node.is_leader() && node.log().entries().zip(&*state.committed).any(|(own, other)| own != other)
    })
}

/// The replicas have converged without one proposal, but with a proposal of a later leader.
fn overwritten_and_new_commit_survives<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    commands(state).any(|term| term > Term(1)) && has_lost_a_proposal(state)
}

/// The replicas have converged without one proposal, but with a proposal of the first leader.
fn overwritten_and_old_commit_survives<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    commands(state).any(|term| term == Term(1)) && has_lost_a_proposal(state)
}

/// An entry is committed although two cut-off members have empty logs.
fn three_of_five_commit<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    let is_empty = |id| state.node(id).log().last().index == Index::ZERO;
    !state.committed.is_empty() && state.cut_off().filter(|id| is_empty(*id)).count() == 2
}

/// With three members cut off, the other two hold an entry that is uncommitted after all packets have arrived.
fn two_of_five_do_not_commit<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    let is_ahead = |id| state.node(id).log().entries().len() > state.committed.len();
    state.links().is_empty() && state.cut_off().count() == 3 && is_ahead(0) && is_ahead(1)
}

/// After all packets have arrived, exactly the two cut-off members still have commit index 0.
fn cut_off_followers_stay_at_zero<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    let is_at_zero = |id| state.node(id).commit_index() == Index::ZERO;
    state.links().is_empty()
        && state.cut_off().count() == 2
        && (0..state.actor_states.len()).all(|id| is_at_zero(id) == state.is_cut_off(id))
}

/// After a heal, two followers lack a committed entry. `healed_replicas_converge` shows that they catch up.
fn followers_behind_at_heal<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    let empty = state.actor_states.iter().filter(|member| member.disk().entries.is_empty());
    state.is_healed() && state.links().is_empty() && !state.committed.is_empty() && empty.count() == 2
}

/// After all partitions and a heal, the replicas have converged with every proposal committed.
fn all_converge_after_heal<R: Rules + Value>(model: &Actors<R>, state: &State<R>) -> bool {
    state.history.spent.partitions == model.budgets.partitions
        && commands(state).count() == usize::from(model.budgets.proposals)
        && state.has_converged()
}

/// The first leader is down, and a later leader has committed an entry after one of its proposals.
fn commit_survives_leader_crash<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    let is_new_commit = state.committed.last().is_some_and(|last| last.id.term > Term(1));
    state.crashed[0] && is_new_commit && commands(state).any(|term| term == Term(1))
}

/// After a crash and a restart, the replicas have converged with a committed proposal.
fn restarted_member_catches_up<R: Rules + Value>(_: &Actors<R>, state: &State<R>) -> bool {
    state.crashes > 0
        && !state.crashed.contains(&true)
        && commands(state).count() > 0
        && have_converged(&state.actor_states).is_ok()
}

/// The terms of the committed proposals.
fn commands<R: Rules + Value>(state: &State<R>) -> impl Iterator<Item = Term> {
    let commands =
        state.committed.iter().filter(|entry| matches!(entry.payload, Payload::<Command>::Command(_)));
    commands.map(|entry| entry.id.term)
}

/// Whether the replicas have converged without one of the proposals. A leader had appended it, so it was
/// overwritten.
fn has_lost_a_proposal<R: Rules + Value>(state: &State<R>) -> bool {
    commands(state).count() < usize::from(state.history.spent.proposals) && state.has_converged()
}
