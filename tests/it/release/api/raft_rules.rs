//! Uses the rules and invariants of `dkv::raft` as of release 0.1.0. Frozen: see `mod.rs`.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::hash::Hash;

use dkv::raft::{
    Command, Configuration, EntryId, Envelope, HardState, Index, Invariant, MessageKind, Node, NodeId, Raft,
    Rules, Term, Violation, Vitals,
};
use dkv::raft::invariants::{
    Call, Verdict, check_step, election_safety, ensure, leader_stability, log_matching, log_matching_at,
    state_machine_safety, term_monotonic, vote_stability,
};
use dkv::raft::rules::Route;

// raft::Invariant
fn invariant_match(this: Invariant) {
    match this {
        Invariant::ElectionSafety | Invariant::LeaderAppendOnly | Invariant::LogMatching
            | Invariant::LeaderCompleteness | Invariant::StateMachineSafety | Invariant::TermMonotonic
            | Invariant::VoteStability | Invariant::LeaderStability | Invariant::CommitMonotonic
            | Invariant::CommittedOnQuorum | Invariant::CommittedNeverLost | Invariant::HealedReplicasConverge
            | Invariant::Linearizable | Invariant::ExactlyOnce | Invariant::LimitsHold => {}
    }
}
fn invariant_traits(this: Invariant) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }
const fn invariant_all() -> [Invariant; 15] { Invariant::ALL }
fn invariant_name(this: Invariant) -> &'static str { Invariant::name(this) }

// raft::Raft
fn raft_literal() -> Raft { Raft }
fn raft_traits(this: Raft)
    -> impl Copy + Debug + Default + Ord + Hash + Rules + dkv::replica::Rules + Send + Sync
{
    this
}

// raft::Rules
struct OwnRaftRules<T>(T);
impl<T> Rules for OwnRaftRules<T> where Self: Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd +
    Ord + Hash {}
fn rules_supertraits<This: Rules>(this: This)
    -> impl Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash
{
    this
}
fn rules_electorate<This: Rules>(configuration: &Configuration, own: NodeId) -> Cow<'_, Configuration> {
    <This as Rules>::electorate(configuration, own)
}
fn rules_majority<This: Rules>(voters: usize) -> usize { <This as Rules>::majority(voters) }
fn rules_rank<This: Rules>(reached: &mut [Index]) { <This as Rules>::rank(reached) }
fn rules_joint_decision<This: Rules>(incoming: bool, outgoing: bool) -> bool {
    <This as Rules>::joint_decision(incoming, outgoing)
}
fn rules_joint_index<This: Rules>(incoming: Index, outgoing: Index) -> Index {
    <This as Rules>::joint_index(incoming, outgoing)
}
fn rules_adopt_term<This: Rules>(hard: HardState, term: Term) -> HardState {
    <This as Rules>::adopt_term(hard, term)
}
fn rules_campaign<This: Rules>(hard: HardState, own: NodeId) -> HardState {
    <This as Rules>::campaign(hard, own)
}
fn rules_has_vote_left<This: Rules>(voted_for: Option<NodeId>, candidate: NodeId) -> bool {
    <This as Rules>::has_vote_left(voted_for, candidate)
}
fn rules_may_vote<This: Rules>(is_voter: bool) -> bool { <This as Rules>::may_vote(is_voter) }
fn rules_is_asked<This: Rules>(incoming: bool, outgoing: bool) -> bool {
    <This as Rules>::is_asked(incoming, outgoing)
}
fn rules_is_up_to_date<This: Rules>(candidate_last: EntryId, own_last: EntryId) -> bool {
    <This as Rules>::is_up_to_date(candidate_last, own_last)
}
fn rules_refuses_disruption<This: Rules>(leader_fresh: bool, transfer: bool) -> bool {
    <This as Rules>::refuses_disruption(leader_fresh, transfer)
}
fn rules_record_vote<This: Rules>(votes: &mut BTreeSet<NodeId>, from: NodeId) {
    <This as Rules>::record_vote(votes, from)
}
fn rules_is_current<This: Rules>(term: Term, current: Term) -> bool {
    <This as Rules>::is_current(term, current)
}
fn rules_answers_stale<This: Rules>(kind: MessageKind) -> bool { <This as Rules>::answers_stale(kind) }
fn rules_keeps_leading<This: Rules>(heard_quorum: bool) -> bool {
    <This as Rules>::keeps_leading(heard_quorum)
}
fn rules_counts_own_vote<This: Rules>(durable: HardState, current: HardState) -> bool {
    <This as Rules>::counts_own_vote(durable, current)
}
fn rules_writes_hard_state<This: Rules>(before: HardState, current: HardState) -> bool {
    <This as Rules>::writes_hard_state(before, current)
}
fn rules_route<This: Rules>(kind: MessageKind) -> Route { <This as Rules>::route(kind) }
fn rules_may_leave<This: Rules>(term: Term, durable: Term) -> bool {
    <This as Rules>::may_leave(term, durable)
}
fn rules_outlives_sync<This: Rules>(kind: MessageKind, made_in: Term, current: Term) -> bool {
    <This as Rules>::outlives_sync(kind, made_in, current)
}
fn rules_advance_durable<This: Rules>(durable: Index, written: Index) -> Index {
    <This as Rules>::advance_durable(durable, written)
}
fn rules_truncate_durable<This: Rules>(index: Index, keep: Index) -> Index {
    <This as Rules>::truncate_durable(index, keep)
}
fn rules_restore_hard_state<This: Rules>(durable: HardState) -> HardState {
    <This as Rules>::restore_hard_state(durable)
}
fn rules_prev_matches<This: Rules>(own_term_at_prev: Option<Term>, prev_term: Term) -> bool {
    <This as Rules>::prev_matches(own_term_at_prev, prev_term)
}
fn rules_conflicts<This: Rules>(own_term: Term, incoming_term: Term) -> bool {
    <This as Rules>::conflicts(own_term, incoming_term)
}
fn rules_acknowledged<This: Rules>(prev: Index, entries: u64, own_last: Index) -> Index {
    <This as Rules>::acknowledged(prev, entries, own_last)
}
fn rules_follower_commit<This: Rules>(current: Index, leader_commit: Index, last_new: Index, own_last: Index)
    -> Index
{
    <This as Rules>::follower_commit(current, leader_commit, last_new, own_last)
}
fn rules_heartbeat_commit<This: Rules>(commit: Index, matched: Index) -> Index {
    <This as Rules>::heartbeat_commit(commit, matched)
}
fn rules_advance_match<This: Rules>(known: Index, acknowledged: Index) -> Index {
    <This as Rules>::advance_match(known, acknowledged)
}
fn rules_match_after_refusal<This: Rules>(known: Index, conflict: Index) -> Index {
    <This as Rules>::match_after_refusal(known, conflict)
}
fn rules_recover_after_heartbeat<This: Rules>(recover: Index) -> Index {
    <This as Rules>::recover_after_heartbeat(recover)
}
fn rules_next_after<This: Rules>(matched: Index) -> Index { <This as Rules>::next_after(matched) }
fn rules_initial_match<This: Rules>(own_last: Index) -> Index { <This as Rules>::initial_match(own_last) }
fn rules_leader_match<This: Rules>(durable: Index, last: Index) -> Index {
    <This as Rules>::leader_match(durable, last)
}
fn rules_may_commit<This: Rules>(entry_term: Term, current: Term) -> bool {
    <This as Rules>::may_commit(entry_term, current)
}
fn rules_may_apply<This: Rules>(commit: Index, durable: Index) -> Index {
    <This as Rules>::may_apply(commit, durable)
}
fn rules_may_read<This: Rules>(commit_term: Term, current: Term) -> bool {
    <This as Rules>::may_read(commit_term, current)
}
fn rules_joins_round<This: Rules>(is_open: bool) -> bool { <This as Rules>::joins_round(is_open) }
fn rules_confirms_round<This: Rules>(acked: u64, round: u64) -> bool {
    <This as Rules>::confirms_round(acked, round)
}
fn rules_may_change_configuration<This: Rules>(pending: bool, commit_term: Term, current: Term) -> bool {
    <This as Rules>::may_change_configuration(pending, commit_term, current)
}
fn rules_needs_joint<This: Rules>(current: &BTreeSet<NodeId>, next: &BTreeSet<NodeId>) -> bool {
    <This as Rules>::needs_joint(current, next)
}
fn rules_falls_back<This: Rules>(index: Index, keep: Index) -> bool {
    <This as Rules>::falls_back(index, keep)
}
fn rules_may_leave_joint<This: Rules>(joint_index: Index, commit: Index) -> bool {
    <This as Rules>::may_leave_joint(joint_index, commit)
}
fn rules_may_campaign<This: Rules>(is_voter: bool, votes_until_committed: bool) -> bool {
    <This as Rules>::may_campaign(is_voter, votes_until_committed)
}
fn rules_must_step_down<This: Rules>(is_voter: bool) -> bool { <This as Rules>::must_step_down(is_voter) }
fn rules_purge_limit<This: Rules>(requested: Index, snapshot: Index, applied: Index) -> Index {
    <This as Rules>::purge_limit(requested, snapshot, applied)
}
fn rules_snapshot_configuration<This: Rules>(last: Index, log_last: Index) -> Index {
    <This as Rules>::snapshot_configuration(last, log_last)
}
fn rules_hard_state_after_snapshot<This: Rules>(hard: HardState, last: EntryId) -> HardState {
    <This as Rules>::hard_state_after_snapshot(hard, last)
}
fn rules_is_newer_snapshot<This: Rules>(last: Index, commit: Index) -> bool {
    <This as Rules>::is_newer_snapshot(last, commit)
}
fn rules_keeps_suffix<This: Rules>(own_term_at_last: Option<Term>, last_term: Term) -> bool {
    <This as Rules>::keeps_suffix(own_term_at_last, last_term)
}
fn rules_needs_snapshot<This: Rules>(next: Index, purged: Index) -> bool {
    <This as Rules>::needs_snapshot(next, purged)
}
fn rules_first_comparable<This: Rules>(prev: Index, purged: Index) -> Index {
    <This as Rules>::first_comparable(prev, purged)
}

// raft::Violation
fn violation_literal(invariant: Invariant, detail: String) -> Violation { Violation { invariant, detail } }
fn violation_traits(this: Violation)
    -> impl Clone + Debug + Ord + Hash + Display + std::error::Error + Send + Sync
{
    this
}

// raft::Vitals
fn vitals_literal(
    id: NodeId, hard_state: HardState, durable: HardState, last: EntryId, commit: Index, leads: Option<Term>,
) -> Vitals {
    Vitals { id, hard_state, durable, last, commit, leads }
}
fn vitals_traits(this: Vitals) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }
fn vitals_of<C: Command, R: Rules>(node: &Node<C, R>) -> Vitals { Vitals::of::<C, R>(node) }

// raft::invariants::Call
fn call_traits(this: Call) -> impl Copy + Debug + Eq + Send + Sync { this }
fn call_reaching<C: Command, R: Rules>(node: &Node<C, R>, envelope: &Envelope<C>) -> Option<Call> {
    Call::reaching::<C, R>(node, envelope)
}

// raft::invariants::Verdict
fn verdict_alias(this: Verdict) -> Result<(), Violation> { this }

// raft::invariants::check_step
fn call_check_step<C: Command, R: Rules>(before: &Vitals, after: &Node<C, R>) -> Verdict {
    check_step::<C, R>(before, after)
}

// raft::invariants::election_safety
fn call_election_safety<C: Command, R: Rules>(a: &Node<C, R>, b: &Node<C, R>) -> Verdict {
    election_safety::<C, R>(a, b)
}

// raft::invariants::ensure
fn call_ensure(holds: bool, invariant: Invariant, detail: impl FnOnce() -> String) -> Verdict {
    ensure(holds, invariant, detail)
}

// raft::invariants::leader_stability
fn call_leader_stability<C: Command, R: Rules>(
    call: Call, before: HardState, after: &Node<C, R>, sent: &[Envelope<C>],
) -> Verdict {
    leader_stability::<C, R>(call, before, after, sent)
}

// raft::invariants::log_matching
fn call_log_matching<C: Command, R: Rules>(a: &Node<C, R>, b: &Node<C, R>) -> Verdict {
    log_matching::<C, R>(a, b)
}

// raft::invariants::log_matching_at
fn call_log_matching_at<C: Command, R: Rules>(a: &Node<C, R>, b: &Node<C, R>, index: Index) -> Verdict {
    log_matching_at::<C, R>(a, b, index)
}

// raft::invariants::state_machine_safety
fn call_state_machine_safety<C: Command, R: Rules>(a: &Node<C, R>, b: &Node<C, R>) -> Verdict {
    state_machine_safety::<C, R>(a, b)
}

// raft::invariants::term_monotonic
fn call_term_monotonic(id: NodeId, before: HardState, after: HardState) -> Verdict {
    term_monotonic(id, before, after)
}

// raft::invariants::vote_stability
fn call_vote_stability(id: NodeId, before: HardState, after: HardState) -> Verdict {
    vote_stability(id, before, after)
}

// raft::rules::Route
fn route_match(this: Route) {
    match this {
        Route::Now | Route::AfterSync => {}
    }
}
fn route_traits(this: Route) -> impl Copy + Debug + Eq + Send + Sync { this }
