//! Uses the node and the log of `dkv::raft` as of release 0.1.0. Frozen: see `mod.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::{Debug, Display};
use std::hash::Hash;

use dkv::raft::{
    Command, Configuration, Durable, Entry, EntryId, Envelope, HardState, Index, Input, Limits, Node, NodeId,
    Raft, Ready, RequestId, Role, Rules, SnapshotMeta, Term, TimerSet,
};
use dkv::raft::log::Log;
use dkv::raft::node::Leader;
use dkv::raft::progress::{Flow, Progress};
use dkv::raft::quorum::{is_quorum, quorum_index};

use super::has;

// raft::Node
fn node_defaults<C>(this: Node<C>) -> Node<C, Raft> { this }
fn node_traits<C: Send + Sync + Command + Clone + Debug + Ord + Hash, R: Send + Sync + Rules + Clone + Debug +
    Ord + Hash>(
    this: Node<C, R>,
) -> impl Display + Clone + Debug + Ord + Hash + Send + Sync {
    this
}
fn node_open_reads<C: Command, R: Rules>(this: &Node<C, R>) -> (Index, &[(NodeId, RequestId)]) {
    Node::<C, R>::open_reads(this)
}
fn node_waiting_reads<C: Command, R: Rules>(this: &Node<C, R>)
    -> impl Iterator<Item = (NodeId, RequestId)> + '_
{
    Node::<C, R>::waiting_reads(this)
}
fn node_holds_read<C: Command, R: Rules>(this: &Node<C, R>, request: RequestId) -> bool {
    Node::<C, R>::holds_read(this, request)
}
fn node_is_round_confirmed<C: Command, R: Rules>(this: &Node<C, R>) -> bool {
    Node::<C, R>::is_round_confirmed(this)
}
fn node_restore<C: Command, R: Rules>(id: NodeId, limits: Limits, disk: &Durable<C>, applied: Index)
    -> (Node<C, R>, Ready<C>)
{
    Node::<C, R>::restore(id, limits, disk, applied)
}
fn node_bootstrap<C: Command, R: Rules>(id: NodeId, limits: Limits, genesis: &Durable<C>)
    -> (Node<C, R>, Ready<C>)
{
    Node::<C, R>::bootstrap(id, limits, genesis)
}
fn node_step<C: Command, R: Rules>(this: &mut Node<C, R>, input: Input<C>) -> Ready<C> {
    Node::<C, R>::step(this, input)
}
fn node_id<C: Command, R: Rules>(this: &Node<C, R>) -> NodeId { Node::<C, R>::id(this) }
fn node_hard_state<C: Command, R: Rules>(this: &Node<C, R>) -> HardState { Node::<C, R>::hard_state(this) }
fn node_durable_hard_state<C: Command, R: Rules>(this: &Node<C, R>) -> HardState {
    Node::<C, R>::durable_hard_state(this)
}
fn node_term<C: Command, R: Rules>(this: &Node<C, R>) -> Term { Node::<C, R>::term(this) }
fn node_log<C: Command, R: Rules>(this: &Node<C, R>) -> &Log<C> { Node::<C, R>::log(this) }
fn node_durable_index<C: Command, R: Rules>(this: &Node<C, R>) -> Index { Node::<C, R>::durable_index(this) }
fn node_outstanding_writes<C: Command, R: Rules>(this: &Node<C, R>) -> usize {
    Node::<C, R>::outstanding_writes(this)
}
fn node_held_messages<C: Command, R: Rules>(this: &Node<C, R>) -> impl Iterator<Item = &Envelope<C>> {
    Node::<C, R>::held_messages(this)
}
fn node_commit_index<C: Command, R: Rules>(this: &Node<C, R>) -> Index { Node::<C, R>::commit_index(this) }
fn node_handed_index<C: Command, R: Rules>(this: &Node<C, R>) -> Index { Node::<C, R>::handed_index(this) }
fn node_applied_index<C: Command, R: Rules>(this: &Node<C, R>) -> Index { Node::<C, R>::applied_index(this) }
fn node_role<C: Command, R: Rules>(this: &Node<C, R>) -> &Role { Node::<C, R>::role(this) }
fn node_is_leader<C: Command, R: Rules>(this: &Node<C, R>) -> bool { Node::<C, R>::is_leader(this) }
fn node_leader<C: Command, R: Rules>(this: &Node<C, R>) -> Option<NodeId> { Node::<C, R>::leader(this) }
fn node_is_leader_fresh<C: Command, R: Rules>(this: &Node<C, R>) -> bool {
    Node::<C, R>::is_leader_fresh(this)
}
fn node_configuration<C: Command, R: Rules>(this: &Node<C, R>) -> &Configuration {
    Node::<C, R>::configuration(this)
}
fn node_limits<C: Command, R: Rules>(this: &Node<C, R>) -> &Limits { Node::<C, R>::limits(this) }
fn node_timers<C: Command, R: Rules>(this: &Node<C, R>) -> TimerSet { Node::<C, R>::timers(this) }
fn node_progress<C: Command, R: Rules>(this: &Node<C, R>) -> Option<&BTreeMap<NodeId, Progress>> {
    Node::<C, R>::progress(this)
}
fn node_transferee<C: Command, R: Rules>(this: &Node<C, R>) -> Option<NodeId> {
    Node::<C, R>::transferee(this)
}
fn node_incoming_snapshot<C: Command, R: Rules>(this: &Node<C, R>) -> Option<(&SnapshotMeta, u64)> {
    Node::<C, R>::incoming_snapshot(this)
}

// raft::Role
fn role_match(this: Role) {
    match this {
        Role::PreCandidate { votes } => has::<BTreeSet<NodeId>>(votes),
        Role::Candidate { votes } => has::<BTreeSet<NodeId>>(votes),
        Role::Leader(a) => has::<Leader>(a),
        Role::Follower => {}
    }
}
fn role_traits(this: Role) -> impl Display + Clone + Debug + Ord + Hash + Send + Sync { this }

// raft::log::Log
fn log_traits<C: Send + Sync + Clone + Debug + Ord + Hash>(this: Log<C>)
    -> impl Clone + Debug + Ord + Hash + Send + Sync
{
    this
}
fn log_snapshot<C: Command>(this: &Log<C>) -> &SnapshotMeta { Log::<C>::snapshot(this) }
fn log_purged<C: Command>(this: &Log<C>) -> EntryId { Log::<C>::purged(this) }
fn log_last<C: Command>(this: &Log<C>) -> EntryId { Log::<C>::last(this) }
fn log_term_at<C: Command>(this: &Log<C>, index: Index) -> Option<Term> { Log::<C>::term_at(this, index) }
fn log_entry<C: Command>(this: &Log<C>, index: Index) -> Option<&Entry<C>> { Log::<C>::entry(this, index) }
fn log_entries<C: Command>(this: &Log<C>) -> impl DoubleEndedIterator<Item = &Entry<C>> + ExactSizeIterator {
    Log::<C>::entries(this)
}
fn log_range<C: Command>(this: &Log<C>, after: Index, to: Index)
    -> impl DoubleEndedIterator<Item = &Entry<C>>
{
    Log::<C>::range(this, after, to)
}
fn log_configuration<C: Command>(this: &Log<C>) -> (Index, &Configuration) { Log::<C>::configuration(this) }
fn log_configuration_at<C: Command>(this: &Log<C>, index: Index) -> &Configuration {
    Log::<C>::configuration_at(this, index)
}
fn log_first_index_of_term<C: Command>(this: &Log<C>, at: Index) -> Index {
    Log::<C>::first_index_of_term(this, at)
}
fn log_last_index_up_to_term<C: Command>(this: &Log<C>, term: Term) -> Index {
    Log::<C>::last_index_up_to_term(this, term)
}
fn log_id_at<C: Command>(this: &Log<C>, index: Index) -> Option<EntryId> { Log::<C>::id_at(this, index) }

// raft::node::Leader
fn leader_traits(this: Leader) -> impl Clone + Debug + Ord + Hash + Send + Sync { this }

// raft::progress::Flow
fn flow_match(this: Flow) {
    match this {
        Flow::Probe { waiting } => has::<bool>(waiting),
        Flow::Replicate { inflight, inflight_bytes } => has::<(VecDeque<(Index, u64)>, u64)>((inflight,
            inflight_bytes)),
        Flow::Snapshot { last, offset } => has::<(EntryId, u64)>((last, offset)),
    }
}
fn flow_traits(this: Flow) -> impl Clone + Debug + Ord + Hash + Send + Sync { this }

// raft::progress::Progress
fn progress_literal(
    match_index: Index, next_index: Index, flow: Flow, recover: Index, commit_sent: Index, round_acked: u64,
    heard: bool,
) -> Progress {
    Progress { match_index, next_index, flow, recover, commit_sent, round_acked, heard }
}
fn progress_traits(this: Progress) -> impl Clone + Debug + Ord + Hash + Send + Sync { this }
fn progress_is_idle(this: &Progress) -> bool { Progress::is_idle(this) }

// raft::quorum::is_quorum
fn call_is_quorum<R: Rules>(configuration: &Configuration, has: impl FnMut(NodeId) -> bool) -> bool {
    is_quorum::<R>(configuration, has)
}

// raft::quorum::quorum_index
fn call_quorum_index<R: Rules>(configuration: &Configuration, reached: impl Fn(NodeId) -> Index) -> Index {
    quorum_index::<R>(configuration, reached)
}
