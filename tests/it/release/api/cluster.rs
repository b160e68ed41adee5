//! Uses the cluster and its members of `dkv::cluster` as of release 0.1.0. Frozen: see `mod.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{Debug, Display};
use std::hash::Hash;

use dkv::cluster::{
    Cluster, Given, Member, Options, Outcome, Packet, Policies, ReplicaOf, Shipped, Worker, known_as,
    known_to,
};
use dkv::cluster::disk::{Disk, DiskRules, FaithfulDisk};
use dkv::cluster::invariants::Ledger;
use dkv::cluster::links::{FaithfulLinks, LinkRules, Links};
use dkv::cluster::trace::Trace;
use dkv::raft::{
    Configuration, EntryId, Index, Limits, MemberChange, Node, NodeId, Raft, RequestId, Timer, Violation,
};
use dkv::raft::invariants::Verdict;
use dkv::replica::{Effects, Failure, Input, Replica, Rules, SnapshotPolicy, StateMachine};

use super::has;

// cluster::Cluster
fn cluster_defaults<M: StateMachine>(this: Cluster<M>) -> Cluster<M, Shipped> { this }
fn cluster_traits<M: StateMachine + Send + Sync + Clone + Debug + Ord + Hash, P: Policies + Clone + Debug +
    Ord + Hash>(
    this: Cluster<M, P>,
) -> impl Clone + Debug + Ord + Hash + Send + Sync
where M::Response: Send + Sync, M::View: Send + Sync, M::Query: Send + Sync + Clone + Debug + Ord + Hash,
    M::Command: Send + Sync + Clone + Debug + Ord + Hash, P::Rules: Send + Sync
{
    this
}
fn cluster_partition<M: StateMachine, P: Policies>(
    this: &mut Cluster<M, P>, ids: impl IntoIterator<Item = NodeId>,
) {
    Cluster::<M, P>::partition(this, ids)
}
fn cluster_cut<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, from: NodeId, to: NodeId) {
    Cluster::<M, P>::cut(this, from, to)
}
fn cluster_restore_link<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, from: NodeId, to: NodeId) {
    Cluster::<M, P>::restore_link(this, from, to)
}
fn cluster_heal<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>) { Cluster::<M, P>::heal(this) }
fn cluster_crash<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) {
    Cluster::<M, P>::crash(this, id)
}
fn cluster_crash_keeping<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId, keep: usize) {
    Cluster::<M, P>::crash_keeping(this, id, keep)
}
fn cluster_restart<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) {
    Cluster::<M, P>::restart(this, id)
}
fn cluster_hold_disk<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId, hold: bool) {
    Cluster::<M, P>::hold_disk(this, id, hold)
}
fn cluster_sync<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId, count: usize) {
    Cluster::<M, P>::sync(this, id, count)
}
fn cluster_drop_message<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, from: NodeId, to: NodeId)
    -> bool
{
    Cluster::<M, P>::drop_message(this, from, to)
}
fn cluster_drop_message_at<M: StateMachine, P: Policies>(
    this: &mut Cluster<M, P>, from: NodeId, to: NodeId, position: usize,
) -> bool {
    Cluster::<M, P>::drop_message_at(this, from, to, position)
}
fn cluster_duplicate_message<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, from: NodeId, to: NodeId)
    -> bool
{
    Cluster::<M, P>::duplicate_message(this, from, to)
}
fn cluster_duplicate_message_at<M: StateMachine, P: Policies>(
    this: &mut Cluster<M, P>, from: NodeId, to: NodeId, position: usize,
) -> bool {
    Cluster::<M, P>::duplicate_message_at(this, from, to, position)
}
fn cluster_delay_message<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, from: NodeId, to: NodeId)
    -> bool
{
    Cluster::<M, P>::delay_message(this, from, to)
}
fn cluster_back_up<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) {
    Cluster::<M, P>::back_up(this, id)
}
fn cluster_lose_disk<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) -> bool {
    Cluster::<M, P>::lose_disk(this, id)
}
fn cluster_roll_back_disk<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) -> bool {
    Cluster::<M, P>::roll_back_disk(this, id)
}
fn cluster_retire<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) -> bool {
    Cluster::<M, P>::retire(this, id)
}
fn cluster_advance_to<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, time_ms: u64) {
    Cluster::<M, P>::advance_to(this, time_ms)
}
fn cluster_set_clock_rate<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId, permille: u64) {
    Cluster::<M, P>::set_clock_rate(this, id, permille)
}
fn cluster_take_given<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>) -> Vec<(NodeId, Given<M>)> {
    Cluster::<M, P>::take_given(this)
}
fn cluster_deliver_message<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, from: NodeId, to: NodeId)
    -> bool
{
    Cluster::<M, P>::deliver_message(this, from, to)
}
fn cluster_deliver_message_at<M: StateMachine, P: Policies>(
    this: &mut Cluster<M, P>, from: NodeId, to: NodeId, position: usize,
) -> bool {
    Cluster::<M, P>::deliver_message_at(this, from, to, position)
}
fn cluster_timeout<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId, timer: Timer) {
    Cluster::<M, P>::timeout(this, id, timer)
}
fn cluster_work<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId, worker: Worker) -> bool {
    Cluster::<M, P>::work(this, id, worker)
}
fn cluster_deliver<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>) { Cluster::<M, P>::deliver(this) }
fn cluster_stabilize<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>) {
    Cluster::<M, P>::stabilize(this)
}
fn cluster_elapse<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, duration_ms: u64) {
    Cluster::<M, P>::elapse(this, duration_ms)
}
fn cluster_await_leader<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, timeouts_max: u64)
    -> Option<NodeId>
{
    Cluster::<M, P>::await_leader(this, timeouts_max)
}
fn cluster_check_convergence<M: StateMachine, P: Policies>(this: &Cluster<M, P>) -> Verdict {
    Cluster::<M, P>::check_convergence(this)
}
fn cluster_new<M: StateMachine>(count: u64) -> Cluster<M> { Cluster::<M>::new(count) }
fn cluster_with_options<M: StateMachine, P: Policies>(count: u64, options: Options) -> Cluster<M, P> {
    Cluster::<M, P>::with_options(count, options)
}
fn cluster_members<M: StateMachine, P: Policies>(this: &Cluster<M, P>) -> &BTreeMap<NodeId, Member<M, P>> {
    Cluster::<M, P>::members(this)
}
fn cluster_replica<M: StateMachine, P: Policies>(this: &Cluster<M, P>, id: NodeId)
    -> Option<&ReplicaOf<M, P>>
{
    Cluster::<M, P>::replica(this, id)
}
fn cluster_nodes<M: StateMachine, P: Policies>(this: &Cluster<M, P>)
    -> impl Iterator<Item = &Node<M::Command, P::Rules>> + Clone
{
    Cluster::<M, P>::nodes(this)
}
fn cluster_leader<M: StateMachine, P: Policies>(this: &Cluster<M, P>) -> Option<NodeId> {
    Cluster::<M, P>::leader(this)
}
fn cluster_links<M: StateMachine, P: Policies>(this: &Cluster<M, P>) -> &Links<Packet<M>> {
    Cluster::<M, P>::links(this)
}
fn cluster_ledger<M: StateMachine, P: Policies>(this: &Cluster<M, P>) -> &Ledger<M::Command> {
    Cluster::<M, P>::ledger(this)
}
fn cluster_time_ms<M: StateMachine, P: Policies>(this: &Cluster<M, P>) -> u64 {
    Cluster::<M, P>::time_ms(this)
}
fn cluster_trace<M: StateMachine, P: Policies>(this: &Cluster<M, P>) -> &Trace {
    Cluster::<M, P>::trace(this)
}
fn cluster_take_trace<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>) -> Vec<String> {
    Cluster::<M, P>::take_trace(this)
}
fn cluster_violation<M: StateMachine, P: Policies>(this: &Cluster<M, P>) -> Option<&Violation> {
    Cluster::<M, P>::violation(this)
}
fn cluster_is_waiting<M: StateMachine, P: Policies>(
    this: &Cluster<M, P>, id: NodeId, origin: NodeId, request: RequestId,
) -> bool {
    Cluster::<M, P>::is_waiting(this, id, origin, request)
}
fn cluster_outcome<M: StateMachine, P: Policies>(this: &Cluster<M, P>, request: RequestId)
    -> Option<&Outcome<M>>
{
    Cluster::<M, P>::outcome(this, request)
}
fn cluster_take_outcome<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, request: RequestId)
    -> Option<Outcome<M>>
{
    Cluster::<M, P>::take_outcome(this, request)
}
fn cluster_pop_outcome<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>)
    -> Option<(RequestId, Outcome<M>)>
{
    Cluster::<M, P>::pop_outcome(this)
}
fn cluster_is_partitioned<M: StateMachine, P: Policies>(this: &Cluster<M, P>, id: NodeId) -> bool {
    Cluster::<M, P>::is_partitioned(this, id)
}
fn cluster_propose<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, command: M::Command) -> RequestId {
    Cluster::<M, P>::propose(this, command)
}
fn cluster_submit<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, at: NodeId, command: M::Command)
    -> RequestId
{
    Cluster::<M, P>::submit(this, at, command)
}
fn cluster_read<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, query: M::Query) -> RequestId {
    Cluster::<M, P>::read(this, query)
}
fn cluster_submit_read<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, at: NodeId, query: M::Query)
    -> RequestId
{
    Cluster::<M, P>::submit_read(this, at, query)
}
fn cluster_cancel<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, at: NodeId, request: RequestId) {
    Cluster::<M, P>::cancel(this, at, request)
}
fn cluster_join<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) {
    Cluster::<M, P>::join(this, id)
}
fn cluster_add_learner<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) -> RequestId {
    Cluster::<M, P>::add_learner(this, id)
}
fn cluster_promote<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) -> RequestId {
    Cluster::<M, P>::promote(this, id)
}
fn cluster_remove<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) -> RequestId {
    Cluster::<M, P>::remove(this, id)
}
fn cluster_change_members<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, changes: Vec<MemberChange>)
    -> RequestId
{
    Cluster::<M, P>::change_members(this, changes)
}
fn cluster_submit_change<M: StateMachine, P: Policies>(
    this: &mut Cluster<M, P>, at: NodeId, changes: Vec<MemberChange>,
) -> RequestId {
    Cluster::<M, P>::submit_change(this, at, changes)
}
fn cluster_transfer<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, to: NodeId) -> RequestId {
    Cluster::<M, P>::transfer(this, to)
}
fn cluster_submit_transfer<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, at: NodeId, to: NodeId)
    -> RequestId
{
    Cluster::<M, P>::submit_transfer(this, at, to)
}
fn cluster_compact<M: StateMachine, P: Policies>(this: &mut Cluster<M, P>, id: NodeId) {
    Cluster::<M, P>::compact(this, id)
}

// cluster::Given
fn given_match<M: StateMachine>(this: Given<M>) {
    match this {
        Given::Input(a) => has::<Input<M::Command, M::Response>>(a),
        Given::Work(a) => has::<Worker>(a),
        Given::Crash(a) => has::<usize>(a),
        Given::Start => {}
    }
}
fn given_traits<M: StateMachine + Clone + Debug + Ord + Hash>(this: Given<M>)
    -> impl Clone + Debug + Ord + Hash + Display + Send + Sync
where M::Command: Send + Sync, M::Response: Send + Sync
{
    this
}

// cluster::Member
fn member_traits<M: StateMachine + Send + Sync + Clone + Debug + Ord + Hash, P: Policies + Clone + Debug +
    Ord + Hash>(
    this: Member<M, P>,
) -> impl Clone + Debug + Ord + Hash + Send + Sync
where P::Rules: Send + Sync, M::Response: Send + Sync, M::Command: Send + Sync + Clone + Debug + Ord + Hash
{
    this
}
fn member_new<M: StateMachine, P: Policies>(disk: Disk<M::Command>, late_work: bool) -> Member<M, P> {
    Member::<M, P>::new(disk, late_work)
}
fn member_remembering<M: StateMachine, P: Policies>(this: Member<M, P>, keeps_commit: bool) -> Member<M, P> {
    Member::<M, P>::remembering(this, keeps_commit)
}
fn member_replica<M: StateMachine, P: Policies>(this: &Member<M, P>) -> Option<&ReplicaOf<M, P>> {
    Member::<M, P>::replica(this)
}
fn member_machine<M: StateMachine, P: Policies>(this: &Member<M, P>) -> &M { Member::<M, P>::machine(this) }
fn member_disk<M: StateMachine, P: Policies>(this: &Member<M, P>) -> &Disk<M::Command> {
    Member::<M, P>::disk(this)
}
fn member_fault<M: StateMachine, P: Policies>(this: &Member<M, P>) -> Option<&str> {
    Member::<M, P>::fault(this)
}
fn member_next_deadline_ms<M: StateMachine, P: Policies>(this: &Member<M, P>) -> Option<(u64, Timer)> {
    Member::<M, P>::next_deadline_ms(this)
}
fn member_has_lost_disk<M: StateMachine, P: Policies>(this: &Member<M, P>) -> bool {
    Member::<M, P>::has_lost_disk(this)
}
fn member_found<M: StateMachine, P: Policies>(
    this: &mut Member<M, P>, id: NodeId, limits: Limits, snapshots: SnapshotPolicy,
) -> Effects<M::Command, M::Response> {
    Member::<M, P>::found(this, id, limits, snapshots)
}
fn member_step<M: StateMachine, P: Policies>(this: &mut Member<M, P>, input: Input<M::Command, M::Response>)
    -> Option<Effects<M::Command, M::Response>>
{
    Member::<M, P>::step(this, input)
}
fn member_sync<M: StateMachine, P: Policies>(this: &mut Member<M, P>, count: usize) -> usize {
    Member::<M, P>::sync(this, count)
}
fn member_lose_staged<M: StateMachine, P: Policies>(this: &mut Member<M, P>) {
    Member::<M, P>::lose_staged(this)
}
fn member_has_work<M: StateMachine, P: Policies>(this: &Member<M, P>, worker: Worker) -> bool {
    Member::<M, P>::has_work(this, worker)
}
fn member_work<M: StateMachine, P: Policies>(
    this: &mut Member<M, P>, worker: Worker, reports: &mut VecDeque<Input<M::Command, M::Response>>,
) -> bool {
    Member::<M, P>::work(this, worker, reports)
}
fn member_execute<M: StateMachine, P: Policies>(
    this: &mut Member<M, P>, id: NodeId, effects: &mut Effects<M::Command, M::Response>,
    reports: &mut VecDeque<Input<M::Command, M::Response>>, send: impl FnMut(Packet<M>),
) {
    Member::<M, P>::execute(this, id, effects, reports, send)
}
fn member_crash<M: StateMachine, P: Policies>(this: &mut Member<M, P>, keep: usize) {
    Member::<M, P>::crash(this, keep)
}
fn member_restored_index<M: StateMachine, P: Policies>(this: &Member<M, P>) -> Index {
    Member::<M, P>::restored_index(this)
}
fn member_restart<M: StateMachine, P: Policies>(
    this: &mut Member<M, P>, id: NodeId, limits: Limits, snapshots: SnapshotPolicy,
) -> Result<Effects<M::Command, M::Response>, String> {
    Member::<M, P>::restart(this, id, limits, snapshots)
}

// cluster::Options
fn options_literal(
    seed: u64, limits: Limits, snapshots: SnapshotPolicy, election_timeout_ms: u64, heartbeat_ms: u64,
    late_work: bool, keeps_commit: bool, codec: bool, checks: bool, whole_ledger: bool, trace_lines: bool,
    keep_given: bool,
) -> Options {
    Options { seed, limits, snapshots, election_timeout_ms, heartbeat_ms, late_work, keeps_commit, codec,
        checks, whole_ledger, trace_lines, keep_given }
}
fn options_traits(this: Options) -> impl Clone + Debug + Ord + Hash + Default + Send + Sync { this }

// cluster::Outcome
fn outcome_match<M: StateMachine>(this: Outcome<M>) {
    match this {
        Outcome::Applied { id, response } => has::<(EntryId, M::Response)>((id, response)),
        Outcome::Read(a) => has::<M::View>(a),
        Outcome::MembersChanged(a) => has::<Configuration>(a),
        Outcome::Failed(a) => has::<Failure>(a),
        Outcome::Transferred => {}
    }
}
fn outcome_traits<M: StateMachine + Clone + Debug + Ord + Hash>(this: Outcome<M>)
    -> impl Clone + Debug + Ord + Hash + Send + Sync
where M::Response: Send + Sync + Clone + Debug + Ord + Hash, M::View: Send + Sync + Clone + Debug + Ord + Hash
{
    this
}

// cluster::Packet
fn packet_alias<M: StateMachine>(this: Packet<M>) -> dkv::replica::Packet<M::Command, M::Response> { this }

// cluster::Policies
struct OwnPolicies<TRules, TDisk, TLinks>(TRules, TDisk, TLinks);
impl<TRules: Rules, TDisk: DiskRules, TLinks: LinkRules> Policies for OwnPolicies<TRules, TDisk, TLinks>
        where Self: Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash {
    type Rules = TRules;
    type Disk = TDisk;
    type Links = TLinks;
}
fn policies_supertraits<This: Policies>(this: This)
    -> impl Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash
{
    this
}

// cluster::ReplicaOf
fn replica_of_alias<M: StateMachine, P: Policies>(this: ReplicaOf<M, P>)
    -> Replica<M::Command, M::Response, P::Rules>
{
    this
}

// cluster::Shipped
fn shipped_literal() -> Shipped { Shipped }
fn shipped_traits(
    this: Shipped,
) -> impl Copy + Debug + Default + Ord + Hash + Policies<Rules = Raft, Disk = FaithfulDisk,
    Links = FaithfulLinks> + Send + Sync
{
    this
}

// cluster::Worker
fn worker_match(this: Worker) {
    match this {
        Worker::Machine | Worker::Files => {}
    }
}
fn worker_traits(this: Worker) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }
const fn worker_all() -> [Worker; 2] { Worker::ALL }
fn worker_name(this: Worker) -> &'static str { Worker::name(this) }

// cluster::known_as
fn call_known_as(member: NodeId, number: RequestId) -> RequestId { known_as(member, number) }

// cluster::known_to
fn call_known_to(member: NodeId, request: RequestId) -> RequestId { known_to(member, request) }
