//! Uses `dkv::replica` as of release 0.1.0. Frozen: see `mod.rs`.

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::hash::Hash;

use dkv::codec::Wire;
use dkv::raft::{
    Bytes, Command, Committed, Configuration, Durable, EntryId, Envelope, Index, Leadership, Limits,
    MemberChange, Node, NodeId, Raft, Refusal, RequestId, SnapshotMeta, Term, Timer, TimerSet, Write,
};
use dkv::raft::ready::Stage;
use dkv::replica::{
    Answer, Effects, Failure, Forward, Input, Objection, Packet, Replica, Reply, Request, Rules,
    SnapshotPolicy, StateMachine,
};

use super::has;

// replica::Answer
fn answer_literal<A>(request: RequestId, outcome: Result<Reply<A>, Failure>) -> Answer<A> {
    Answer { request, outcome }
}
fn answer_traits<A: Send + Sync + Clone + Debug + Ord + Hash>(this: Answer<A>)
    -> impl Clone + Debug + Ord + Hash + Send + Sync
{
    this
}

// replica::Effects
fn effects_literal<C, A>(
    write: Option<Write<C>>, messages: Vec<Envelope<C>>, forwards: Vec<(NodeId, Forward<C, A>)>,
    stage: Option<(Stage, Bytes)>, install: Option<SnapshotMeta>, load: Option<SnapshotMeta>,
    apply: Committed, wants_responses: bool, take_snapshot: bool, answers: Vec<Answer<A>>, set: TimerSet,
    cancelled: TimerSet, leadership: Option<Leadership>, confirmed_round: Option<u64>,
) -> Effects<C, A> {
    Effects { write, messages, forwards, stage, install, load, apply, wants_responses, take_snapshot, answers,
        set, cancelled, leadership, confirmed_round }
}
fn effects_traits<C: Send + Sync + Clone + Debug + Eq, A: Send + Sync + Clone + Debug + Eq>(
    this: Effects<C, A>,
) -> impl Clone + Debug + Eq + Default + Send + Sync {
    this
}

// replica::Failure
fn failure_match(this: Failure) {
    match this {
        Failure::Refused(a) => has::<Refusal>(a),
        Failure::Lost | Failure::Unknown => {}
    }
}
fn failure_traits(this: Failure) -> impl Wire + Copy + Debug + Ord + Hash + Send + Sync { this }

// replica::Forward
fn forward_match<C, A>(this: Forward<C, A>) {
    match this {
        Forward::Propose { request, term, command } => has::<(RequestId, Term, C)>((request, term, command)),
        Forward::Answer { request, outcome } => has::<(RequestId, Result<(EntryId, A), Failure>)>((request,
            outcome)),
    }
}
fn forward_traits<C: Send + Sync + Wire + Clone + Debug + Ord + Hash, A: Send + Sync + Wire + Clone + Debug +
    Ord + Hash>(
    this: Forward<C, A>,
) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync {
    this
}

// replica::Input
fn input_match<C, A>(this: Input<C, A>) {
    match this {
        Input::Packet(a) => has::<Packet<C, A>>(a),
        Input::Timeout(a) => has::<Timer>(a),
        Input::Persisted(a) => has::<u32>(a),
        Input::Request(a) => has::<Request<C>>(a),
        Input::Cancel(a) => has::<RequestId>(a),
        Input::Applied { last, responses } => has::<(Index, Vec<(EntryId, A)>)>((last, responses)),
        Input::SnapshotWritten { last, size_bytes, checksum } => has::<(EntryId, u64, u32)>((last, size_bytes,
            checksum)),
        Input::SnapshotInstalled(a) => has::<EntryId>(a),
        Input::SnapshotRejected(a) => has::<EntryId>(a),
        Input::Compact => {}
    }
}
fn input_traits<C: Send + Sync + Command + Wire + Clone + Debug + Ord + Hash, A: Send + Sync + Wire + Clone +
    Debug + Ord + Hash>(
    this: Input<C, A>,
) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync {
    this
}

// replica::Objection
fn objection_match(this: Objection) {
    match this {
        Objection::NotFound | Objection::NotLearner | Objection::NotInSync | Objection::TooFewStarted => {}
    }
}
fn objection_traits(this: Objection) -> impl Copy + Debug + Eq + Send + Sync { this }

// replica::Packet
fn packet_match<C, A>(this: Packet<C, A>) {
    match this {
        Packet::Raft { envelope, chunk } => has::<(Envelope<C>, Option<Bytes>)>((envelope, chunk)),
        Packet::Forward { from, to, forward } => has::<(NodeId, NodeId, Forward<C, A>)>((from, to, forward)),
    }
}
fn packet_traits<C: Send + Sync + Command + Wire + Clone + Debug + Ord + Hash, A: Send + Sync + Wire + Clone +
    Debug + Ord + Hash>(
    this: Packet<C, A>,
) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync {
    this
}
fn packet_from<C, A>(this: &Packet<C, A>) -> NodeId { Packet::<C, A>::from(this) }
fn packet_to<C, A>(this: &Packet<C, A>) -> NodeId { Packet::<C, A>::to(this) }

// replica::Replica
fn replica_defaults<C, A>(this: Replica<C, A>) -> Replica<C, A, Raft> { this }
fn replica_traits<C: Send + Sync + Clone + Debug + Ord + Hash, A: Send + Sync + Clone + Debug + Ord + Hash,
    R: Send + Sync + Clone + Debug + Ord + Hash>(
    this: Replica<C, A, R>,
) -> impl Clone + Debug + Ord + Hash + Send + Sync {
    this
}
fn replica_objection<C: Command, A: Clone + Eq + Ord, R: Rules>(
    this: &Replica<C, A, R>, changes: &[MemberChange], is_there: impl Fn(NodeId) -> bool,
) -> Option<Objection> {
    Replica::<C, A, R>::objection(this, changes, is_there)
}
fn replica_heir<C: Command, A: Clone + Eq + Ord, R: Rules>(
    this: &Replica<C, A, R>, is_there: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    Replica::<C, A, R>::heir(this, is_there)
}
fn replica_snapshot_policy<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>)
    -> SnapshotPolicy
{
    Replica::<C, A, R>::snapshot_policy(this)
}
fn replica_is_asked_for_snapshot<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>) -> bool {
    Replica::<C, A, R>::is_asked_for_snapshot(this)
}
fn replica_is_taking_snapshot<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>) -> bool {
    Replica::<C, A, R>::is_taking_snapshot(this)
}
fn replica_restore<C: Command, A: Clone + Eq + Ord, R: Rules>(
    id: NodeId, limits: Limits, policy: SnapshotPolicy, disk: &Durable<C>, applied: Index,
) -> (Replica<C, A, R>, Effects<C, A>) {
    Replica::<C, A, R>::restore(id, limits, policy, disk, applied)
}
fn replica_bootstrap<C: Command, A: Clone + Eq + Ord, R: Rules>(
    id: NodeId, limits: Limits, policy: SnapshotPolicy, genesis: &Durable<C>,
) -> (Replica<C, A, R>, Effects<C, A>) {
    Replica::<C, A, R>::bootstrap(id, limits, policy, genesis)
}
fn replica_node<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>) -> &Node<C, R> {
    Replica::<C, A, R>::node(this)
}
fn replica_waiting_requests<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>) -> usize {
    Replica::<C, A, R>::waiting_requests(this)
}
fn replica_waiting<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>)
    -> impl Iterator<Item = (NodeId, RequestId)> + '_
{
    Replica::<C, A, R>::waiting(this)
}
fn replica_promised_reads<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>)
    -> impl Iterator<Item = (Index, RequestId)> + '_
{
    Replica::<C, A, R>::promised_reads(this)
}
fn replica_requests_with_others<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>) -> usize {
    Replica::<C, A, R>::requests_with_others(this)
}
fn replica_remembered_forwards<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>) -> usize {
    Replica::<C, A, R>::remembered_forwards(this)
}
fn replica_reads_elsewhere<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>) -> usize {
    Replica::<C, A, R>::reads_elsewhere(this)
}
fn replica_is_asking<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &Replica<C, A, R>, request: RequestId)
    -> bool
{
    Replica::<C, A, R>::is_asking(this, request)
}
fn replica_step<C: Command, A: Clone + Eq + Ord, R: Rules>(this: &mut Replica<C, A, R>, input: Input<C, A>)
    -> Effects<C, A>
{
    Replica::<C, A, R>::step(this, input)
}

// replica::Reply
fn reply_match<A>(this: Reply<A>) {
    match this {
        Reply::Applied { id, response } => has::<(EntryId, A)>((id, response)),
        Reply::Read { index } => has::<Index>(index),
        Reply::MembersChanged(a) => has::<Configuration>(a),
        Reply::Transferred => {}
    }
}
fn reply_traits<A: Send + Sync + Clone + Debug + Ord + Hash>(this: Reply<A>)
    -> impl Clone + Debug + Ord + Hash + Send + Sync
{
    this
}

// replica::Request
fn request_match<C>(this: Request<C>) {
    match this {
        Request::Propose(a) => has::<Vec<(RequestId, C)>>(a),
        Request::Read(a) => has::<RequestId>(a),
        Request::ChangeMembers(a, b) => has::<(RequestId, Vec<MemberChange>)>((a, b)),
        Request::TransferLeadership(a, b) => has::<(RequestId, NodeId)>((a, b)),
    }
}
fn request_traits<C: Send + Sync + Wire + Clone + Debug + Ord + Hash>(this: Request<C>)
    -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync
{
    this
}

// replica::Rules
struct OwnReplicaRules<T>(T);
impl<T> Rules for OwnReplicaRules<T> where Self: dkv::raft::Rules {}
fn rules_supertraits<This: Rules>(this: This) -> impl dkv::raft::Rules { this }
fn rules_is_answered_by<This: Rules>(proposed: EntryId, applied: EntryId) -> bool {
    <This as Rules>::is_answered_by(proposed, applied)
}
fn rules_take_asking<This: Rules>(asking: &mut BTreeSet<RequestId>, answered: RequestId)
    -> Option<RequestId>
{
    <This as Rules>::take_asking(asking, answered)
}
fn rules_may_serve<This: Rules>(read_index: Index, applied: Index) -> bool {
    <This as Rules>::may_serve(read_index, applied)
}
fn rules_is_new_forward<This: Rules>(taken: &BTreeSet<RequestId>, request: RequestId) -> bool {
    <This as Rules>::is_new_forward(taken, request)
}
fn rules_may_judge_forward<This: Rules>(sent_in: Term, leads: Option<Term>) -> bool {
    <This as Rules>::may_judge_forward(sent_in, leads)
}

// replica::SnapshotPolicy
fn snapshot_policy_literal(every_entries: u64, keep_entries: u64, by_size: bool, log_bytes: u64)
    -> SnapshotPolicy
{
    SnapshotPolicy { every_entries, keep_entries, by_size, log_bytes }
}
fn snapshot_policy_traits(this: SnapshotPolicy)
    -> impl Wire + Copy + Debug + Ord + Hash + Default + Send + Sync
{
    this
}
const fn snapshot_policy_overdue_factor() -> u64 { SnapshotPolicy::OVERDUE_FACTOR }

// replica::StateMachine
struct OwnStateMachine<TCommand, TResponse, TQuery, TView, TFault>(TCommand, TResponse, TQuery, TView,
    TFault);
impl<TCommand: Command + Wire, TResponse: Clone + Eq + Ord + Hash + Debug + Wire, TQuery: Clone + Eq + Ord +
        Hash + Debug, TView: Clone + Eq + Ord + Hash + Debug, TFault: Debug +
        Display> StateMachine for OwnStateMachine<TCommand, TResponse, TQuery, TView, TFault>
        where Self: Clone + Eq + Ord + Hash + Debug + Default {
    type Command = TCommand;
    type Response = TResponse;
    type Query = TQuery;
    type View = TView;
    type Fault = TFault;
    fn apply(&mut self, _: EntryId, _: &Self::Command) -> Result<Self::Response, Self::Fault> {
        unreachable!()
    }
    fn skip(&mut self, _: EntryId) -> Result<(), Self::Fault> { unreachable!() }
    fn applied(&self) -> EntryId { unreachable!() }
    fn query(&self, _: &Self::Query) -> Self::View { unreachable!() }
    fn snapshot(&self) -> Result<Vec<u8>, Self::Fault> { unreachable!() }
    fn restore(&mut self, _: &[u8]) -> Result<(), Self::Fault> { unreachable!() }
}
fn state_machine_supertraits<This: StateMachine>(this: This)
    -> impl Clone + Eq + Ord + Hash + Debug + Default
{
    this
}
fn state_machine_apply<This: StateMachine>(this: &mut This, id: EntryId, command: &This::Command)
    -> Result<This::Response, This::Fault>
{
    <This as StateMachine>::apply(this, id, command)
}
fn state_machine_skip<This: StateMachine>(this: &mut This, id: EntryId) -> Result<(), This::Fault> {
    <This as StateMachine>::skip(this, id)
}
fn state_machine_applied<This: StateMachine>(this: &This) -> EntryId { <This as StateMachine>::applied(this) }
fn state_machine_query<This: StateMachine>(this: &This, query: &This::Query) -> This::View {
    <This as StateMachine>::query(this, query)
}
fn state_machine_snapshot<This: StateMachine>(this: &This) -> Result<Vec<u8>, This::Fault> {
    <This as StateMachine>::snapshot(this)
}
fn state_machine_restore<This: StateMachine>(this: &mut This, bytes: &[u8]) -> Result<(), This::Fault> {
    <This as StateMachine>::restore(this, bytes)
}
