//! Uses the inputs, outputs and messages of `dkv::raft` as of release 0.1.0. Frozen: see `mod.rs`.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::hash::Hash;
use std::ops::{BitAnd, BitOr, Sub};

use dkv::codec::Wire;
use dkv::raft::{
    Accepted, Committed, Configuration, Durable, Entry, EntryId, Envelope, HardState, Index, Input,
    Leadership, Limits, MemberChange, Message, MessageKind, NodeId, Purge, Ready, Refusal, RequestId, Rules,
    SnapshotMeta, Term, Timer, TimerSet, Write,
};
use dkv::raft::ready::{ReadOutcome, Stage, changed_configuration};

use super::has;

// raft::Accepted
fn accepted_match(this: Accepted) {
    match this {
        Accepted::Proposed { first, count } => has::<(EntryId, u32)>((first, count)),
        Accepted::MembersChanging { entry } => has::<EntryId>(entry),
        Accepted::Transferring => {}
    }
}
fn accepted_traits(this: Accepted) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }

// raft::Committed
fn committed_literal(after: Index, to: Index) -> Committed { Committed { after, to } }
fn committed_traits(this: Committed) -> impl Copy + Debug + Ord + Hash + Default + Send + Sync { this }
fn committed_is_empty(this: Committed) -> bool { Committed::is_empty(this) }

// raft::Durable
fn durable_literal<C>(
    hard_state: HardState, snapshot: SnapshotMeta, purged: EntryId, entries: VecDeque<Entry<C>>,
) -> Durable<C> {
    Durable { hard_state, snapshot, purged, entries }
}
fn durable_traits<C: Send + Sync + Clone + Wire + Debug + Ord + Hash>(this: Durable<C>)
    -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync
{
    this
}
fn durable_genesis<C: Clone>(leader: NodeId, configuration: Configuration) -> Durable<C> {
    Durable::<C>::genesis(leader, configuration)
}
fn durable_empty<C: Clone>() -> Durable<C> { Durable::<C>::empty() }
fn durable_last<C: Clone>(this: &Durable<C>) -> EntryId { Durable::<C>::last(this) }
fn durable_entry<C: Clone>(this: &Durable<C>, index: Index) -> Option<&Entry<C>> {
    Durable::<C>::entry(this, index)
}
fn durable_covers<C: Clone>(this: &Durable<C>, id: EntryId) -> bool { Durable::<C>::covers(this, id) }
fn durable_committed_up_to<C: Clone>(this: &Durable<C>, committed: EntryId)
    -> impl Iterator<Item = &Entry<C>>
{
    Durable::<C>::committed_up_to(this, committed)
}
fn durable_configuration_after<C: Clone>(this: &Durable<C>, committed: EntryId) -> &Configuration {
    Durable::<C>::configuration_after(this, committed)
}
fn durable_apply<C: Clone>(this: &mut Durable<C>, write: Write<C>) { Durable::<C>::apply(this, write) }

// raft::Envelope
fn envelope_literal<C>(from: NodeId, to: NodeId, term: Term, message: Message<C>) -> Envelope<C> {
    Envelope { from, to, term, message }
}
fn envelope_traits<C: Send + Sync + Wire + Clone + Debug + Ord + Hash>(this: Envelope<C>)
    -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync
{
    this
}

// raft::Input
fn input_match<C>(this: Input<C>) {
    match this {
        Input::Message(a) => has::<Envelope<C>>(a),
        Input::Timeout(a) => has::<Timer>(a),
        Input::Persisted(a) => has::<u32>(a),
        Input::Propose { commands, expected_term } => has::<(Vec<C>, Option<Term>)>((commands,
            expected_term)),
        Input::Read(a) => has::<RequestId>(a),
        Input::ChangeMembers(a) => has::<Vec<MemberChange>>(a),
        Input::TransferLeadership(a) => has::<NodeId>(a),
        Input::Applied(a) => has::<Index>(a),
        Input::SnapshotTaken { last, size_bytes, checksum, purge_to } => has::<(EntryId, u64, u32,
            Index)>((last, size_bytes, checksum, purge_to)),
        Input::SnapshotInstalled(a) => has::<EntryId>(a),
        Input::SnapshotRejected(a) => has::<EntryId>(a),
    }
}
fn input_traits<C: Send + Sync + Clone + Debug + Ord + Hash>(this: Input<C>)
    -> impl Clone + Debug + Ord + Hash + Send + Sync
{
    this
}

// raft::Leadership
fn leadership_match(this: Leadership) {
    match this {
        Leadership::Began { term } => has::<Term>(term),
        Leadership::Ended => {}
    }
}
fn leadership_traits(this: Leadership) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }

// raft::Limits
fn limits_literal(
    append_entries_max: u32, append_bytes_max: u64, inflight_appends_max: u32, inflight_bytes_max: u64,
    unapplied_entries_max: u64, waiting_reads_max: u32, remembered_forwards_max: u32, chunk_bytes_max: u32,
    eager_commit: bool,
) -> Limits {
    Limits { append_entries_max, append_bytes_max, inflight_appends_max, inflight_bytes_max,
        unapplied_entries_max, waiting_reads_max, remembered_forwards_max, chunk_bytes_max, eager_commit }
}
fn limits_traits(this: Limits) -> impl Wire + Copy + Debug + Ord + Hash + Default + Send + Sync { this }

// raft::MemberChange
fn member_change_match(this: MemberChange) {
    match this {
        MemberChange::AddLearner(a) => has::<NodeId>(a),
        MemberChange::Promote(a) => has::<NodeId>(a),
        MemberChange::Remove(a) => has::<NodeId>(a),
    }
}
fn member_change_traits(this: MemberChange) -> impl Wire + Copy + Debug + Ord + Hash + Send + Sync { this }

// raft::Message
fn message_match<C>(this: Message<C>) {
    match this {
        Message::PreVote { last_log } => has::<EntryId>(last_log),
        Message::PreVoteResponse { asked_in, granted } => has::<(Term, bool)>((asked_in, granted)),
        Message::RequestVote { last_log, transfer } => has::<(EntryId, bool)>((last_log, transfer)),
        Message::RequestVoteResponse { granted } => has::<bool>(granted),
        Message::AppendEntries { prev, entries, leader_commit } => has::<(EntryId, Vec<Entry<C>>,
            Index)>((prev, entries, leader_commit)),
        Message::AppendAccepted { matched } => has::<Index>(matched),
        Message::AppendRefused { prev, conflict_term, conflict_index } => has::<(Index, Option<Term>,
            Index)>((prev, conflict_term, conflict_index)),
        Message::Heartbeat { commit, round } => has::<(Index, u64)>((commit, round)),
        Message::HeartbeatResponse { round } => has::<u64>(round),
        Message::InstallSnapshot { snapshot, offset, length } => has::<(SnapshotMeta, u64, u32)>((snapshot,
            offset, length)),
        Message::InstallSnapshotResponse { last, next_offset, installed } => has::<(EntryId, u64,
            bool)>((last, next_offset, installed)),
        Message::ReadIndex { request } => has::<RequestId>(request),
        Message::ReadIndexResponse { request, index } => has::<(RequestId, Option<Index>)>((request, index)),
        Message::TimeoutNow => {}
    }
}
fn message_traits<C: Send + Sync + Wire + Clone + Debug + Ord + Hash>(this: Message<C>)
    -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync
{
    this
}
fn message_kind<C>(this: &Message<C>) -> MessageKind { Message::<C>::kind(this) }
fn message_is_from_leader<C>(this: &Message<C>) -> bool { Message::<C>::is_from_leader(this) }

// raft::MessageKind
fn message_kind_match(this: MessageKind) {
    match this {
        MessageKind::PreVote | MessageKind::PreVoteResponse | MessageKind::RequestVote
            | MessageKind::RequestVoteResponse | MessageKind::AppendEntries | MessageKind::AppendAccepted
            | MessageKind::AppendRefused | MessageKind::Heartbeat | MessageKind::HeartbeatResponse
            | MessageKind::InstallSnapshot | MessageKind::InstallSnapshotResponse | MessageKind::TimeoutNow
            | MessageKind::ReadIndex | MessageKind::ReadIndexResponse => {}
    }
}
fn message_kind_traits(this: MessageKind) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }
const fn message_kind_all() -> [MessageKind; 14] { MessageKind::ALL }

// raft::Purge
fn purge_literal(to: EntryId, keep_suffix: bool) -> Purge { Purge { to, keep_suffix } }
fn purge_traits(this: Purge) -> impl Wire + Copy + Debug + Ord + Hash + Send + Sync { this }

// raft::Ready
fn ready_literal<C>(
    write: Option<Write<C>>, messages: Vec<Envelope<C>>, stage: Option<Stage>, install: Option<SnapshotMeta>,
    load: Option<SnapshotMeta>, committed: Committed, reads: Vec<ReadOutcome>,
    outcome: Option<Result<Accepted, Refusal>>, set: TimerSet, cancelled: TimerSet,
    leadership: Option<Leadership>, confirmed_round: Option<u64>,
) -> Ready<C> {
    Ready { write, messages, stage, install, load, committed, reads, outcome, set, cancelled, leadership,
        confirmed_round }
}
fn ready_traits<C: Send + Sync + Clone + Debug + Eq>(this: Ready<C>)
    -> impl Clone + Debug + Eq + Default + Send + Sync
{
    this
}

// raft::Refusal
fn refusal_match(this: Refusal) {
    match this {
        Refusal::NotLeader { hint } => has::<Option<NodeId>>(hint),
        Refusal::TermChanged { current } => has::<Term>(current),
        Refusal::Transferring | Refusal::Busy | Refusal::NoRoom | Refusal::InvalidProposal
            | Refusal::ChangeInProgress | Refusal::InvalidChange | Refusal::NotVoter => {}
    }
}
fn refusal_traits(this: Refusal) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }

// raft::Timer
fn timer_match(this: Timer) {
    match this {
        Timer::Election | Timer::LeaderFresh | Timer::CheckQuorum | Timer::Heartbeat | Timer::Transfer => {}
    }
}
fn timer_traits(this: Timer) -> impl Wire + Copy + Debug + Ord + Hash + Send + Sync { this }
const fn timer_all() -> [Timer; 5] { Timer::ALL }

// raft::TimerSet
fn timer_set_traits(
    this: TimerSet,
) -> impl Copy + Ord + Hash + Default + From<Option<Timer>> + BitOr<Output = TimerSet> +
    BitAnd<Output = TimerSet> + Sub<Output = TimerSet> + Debug + Send + Sync
{
    this
}
fn timer_set_contains(this: TimerSet, timer: Timer) -> bool { TimerSet::contains(this, timer) }
fn timer_set_is_empty(this: TimerSet) -> bool { TimerSet::is_empty(this) }
fn timer_set_iter(this: TimerSet) -> impl Iterator<Item = Timer> { TimerSet::iter(this) }

// raft::Write
fn write_literal<C>(
    hard_state: Option<HardState>, snapshot: Option<SnapshotMeta>, purge: Option<Purge>,
    entries: Vec<Entry<C>>,
) -> Write<C> {
    Write { hard_state, snapshot, purge, entries }
}
fn write_traits<C: Send + Sync + Wire + Clone + Debug + Ord + Hash>(this: Write<C>)
    -> impl Wire + Clone + Debug + Ord + Hash + Default + Send + Sync
{
    this
}
fn write_is_empty<C>(this: &Write<C>) -> bool { Write::<C>::is_empty(this) }

// raft::ready::ReadOutcome
fn read_outcome_literal(request: RequestId, index: Result<Index, Refusal>) -> ReadOutcome {
    ReadOutcome { request, index }
}
fn read_outcome_traits(this: ReadOutcome) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }

// raft::ready::Stage
fn stage_literal(snapshot: SnapshotMeta, offset: u64, length: u32) -> Stage {
    Stage { snapshot, offset, length }
}
fn stage_traits(this: Stage) -> impl Clone + Debug + Ord + Hash + Send + Sync { this }

// raft::ready::changed_configuration
fn call_changed_configuration<R: Rules>(current: &Configuration, changes: &[MemberChange])
    -> Result<Configuration, Refusal>
{
    changed_configuration::<R>(current, changes)
}
