//! The `sometimes` properties: the situations that each configuration exists for. An exhausted run that
//! misses one fails.

use dkv::raft::{Index, Payload, Term};
use dkv::replica::Rules;

use super::properties::have_converged;
use super::{Command, Process, Server, Sometimes, State, Value};
use crate::refinement::spec;

/// A situation that must be reachable.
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
    pub(super) fn condition<R: Rules + Value>(self) -> Sometimes<Server<R>> {
        match self {
            Witness::CommitsWhileOneIsCutOff => ("commits_while_one_is_cut_off", |_, state| {
                let last = state.committed.last();
                state.cut_off().any(|id| {
                    last.is_some_and(|last| !state.node(id).log().entries().any(|entry| entry == last))
                })
            }),
            Witness::HealedWithEqualLogs => ("healed_with_equal_logs", |model, state| {
                let cluster = &state.history.cluster;
                let len = cluster.committed.len();
                let is_equal = |replica: &spec::Replica<_>| replica.known == len && replica.tail.is_empty();
                state.is_healed()
                    && len >= usize::from(model.budgets.proposals)
                    && cluster.replicas.values().all(is_equal)
            }),
            Witness::TwoTermsLeadAtOnce => ("two_terms_lead_at_once", |_, state| {
                state.actor_states.iter().filter(|server| server.node().is_leader()).count() > 1
            }),
            Witness::OldTailIsReplaced => ("old_tail_is_replaced", |_, state| {
                let cluster = &state.history.cluster;
                let is_held = |entry| cluster.replicas.values().any(|replica| replica.tail.contains(entry));
                !cluster.committed.is_empty() && cluster.open.iter().any(|entry| !is_held(entry))
            }),
            Witness::CutOffLeaderConflictsWithCommit => {
                ("cut_off_leader_conflicts_with_a_commit", |_, state| {
                    state.cut_off().map(|id| state.node(id)).any(|node| {
                        node.is_leader()
                            && node.log().entries().zip(&*state.committed).any(|(own, other)| own != other)
                    })
                })
            }
            Witness::OverwrittenAndNewCommitSurvives => {
                ("entry_overwritten_after_heal_and_new_leaders_commit_survives", |_, state| {
                    commands(state).any(|term| term > Term(1)) && has_lost_a_proposal(state)
                })
            }
            Witness::OverwrittenAndOldCommitSurvives => {
                ("entry_overwritten_after_heal_and_old_leaders_commit_survives", |_, state| {
                    commands(state).any(|term| term == Term(1)) && has_lost_a_proposal(state)
                })
            }
            Witness::ThreeOfFiveCommit => ("three_of_five_commit", |_, state| {
                let is_empty = |id| state.node(id).log().last().index == Index::ZERO;
                !state.committed.is_empty() && state.cut_off().filter(|id| is_empty(*id)).count() == 2
            }),
            Witness::TwoOfFiveDoNotCommit => ("two_of_five_do_not_commit", |_, state| {
                let is_ahead = |id| state.node(id).log().entries().len() > state.committed.len();
                state.links().is_empty() && state.cut_off().count() == 3 && is_ahead(0) && is_ahead(1)
            }),
            Witness::CutOffFollowersStayAtZero => ("partitioned_followers_stay_at_commit_0", |_, state| {
                let is_at_zero = |id| state.node(id).commit_index() == Index::ZERO;
                state.links().is_empty()
                    && state.cut_off().count() == 2
                    && (0..state.actor_states.len()).all(|id| is_at_zero(id) == state.is_cut_off(id))
            }),
            // `healed_replicas_converge` then shows that these followers catch up.
            Witness::FollowersBehindAtHeal => ("healed_while_two_followers_lack_the_commit", |_, state| {
                let empty = state.actor_states.iter().filter(|server| server.disk().entries.is_empty());
                state.is_healed()
                    && state.links().is_empty()
                    && !state.committed.is_empty()
                    && empty.count() == 2
            }),
            Witness::AllConvergeAfterHeal => ("all_converge_after_heal", |model, state| {
                state.history.spent.partitions == model.budgets.partitions
                    && commands(state).count() == usize::from(model.budgets.proposals)
                    && state.has_converged()
            }),
            Witness::CommitSurvivesLeaderCrash => ("commit_survives_the_leaders_crash", |_, state| {
                let is_new_commit = state.committed.last().is_some_and(|last| last.id.term > Term(1));
                state.crashed[0] && is_new_commit && commands(state).any(|term| term == Term(1))
            }),
            Witness::RestartedMemberCatchesUp => ("restarted_member_converges", |_, state| {
                state.crashes > 0
                    && !state.crashed.contains(&true)
                    && commands(state).count() > 0
                    && have_converged(&state.actor_states).is_ok()
            }),
        }
    }
}

/// The term of each committed proposal.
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
