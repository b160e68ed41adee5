//! Uses the store, engines and sessions of `dkv::kv` as of release 0.1.0. Frozen: see `mod.rs`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::Bound;
use std::sync::Arc;

use dkv::codec::Wire;
use dkv::codec::kv::ApplyError;
use dkv::kv::{
    Answer, BTreeEngine, Batch, Blob, Change, ClientId, Command, Engine, EngineError, Key, KeyRange, KeyValue,
    MemberNote, Members, Position, Put, Range, RangeOutcome, Response, Revision, Rules, SESSION_TTL_ENTRIES,
    Session, SessionChange, SessionTag, Sessions, Shipped, Snapshot, Store, TXN_OPS_MAX, Tree, Verdict, View,
};
use dkv::raft::{Bytes, EntryId, Index, NodeId};
use dkv::replica::StateMachine;

use super::has;

// kv::Answer
fn answer_literal(sequence: u64, response: Response) -> Answer { Answer { sequence, response } }
fn answer_traits(this: Answer) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::BTreeEngine
fn btree_engine_traits(this: BTreeEngine)
    -> impl Clone + Debug + Ord + Hash + View + Engine<View = Arc<BTreeEngine>> + Send + Sync
{
    this
}
fn btree_engine_new(session_ttl_entries: u64) -> BTreeEngine { BTreeEngine::new(session_ttl_entries) }

// kv::Batch
fn batch_literal<C>(
    changes: C, sessions: Vec<SessionChange>, note: Option<(NodeId, Bytes)>, position: Position,
) -> Batch<C> {
    Batch { changes, sessions, note, position }
}
fn batch_traits<C: Send + Sync + Clone + Debug + Ord + Hash>(this: Batch<C>)
    -> impl Clone + Debug + Ord + Hash + Send + Sync
{
    this
}

// kv::Change
fn change_match(this: Change) {
    match this {
        Change::Put(a) => has::<KeyValue>(a),
        Change::Delete(a) => has::<Key>(a),
    }
}
fn change_traits(this: Change) -> impl Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::Engine
struct OwnEngine<TView>(TView);
impl<TView: View + Clone> Engine for OwnEngine<TView> where Self: View {
    type View = TView;
    fn commit<C: IntoIterator<Item = Change>>(&mut self, _: Batch<C>) -> Result<(), EngineError> {
        unreachable!()
    }
    fn view(&self) -> Self::View { unreachable!() }
    fn durable_applied(&self) -> EntryId { unreachable!() }
    fn replace(&mut self, _: Snapshot) -> Result<(), EngineError> { unreachable!() }
}
fn engine_supertraits<This: Engine>(this: This) -> impl View { this }
fn engine_commit<This: Engine, C: IntoIterator<Item = Change>>(this: &mut This, batch: Batch<C>)
    -> Result<(), EngineError>
{
    <This as Engine>::commit::<C>(this, batch)
}
fn engine_commit_put<This: Engine, B: Blob>(
    this: &mut This, put: &Put<B>, sessions: Vec<SessionChange>, position: Position,
) -> Result<(), EngineError> {
    <This as Engine>::commit_put::<B>(this, put, sessions, position)
}
fn engine_view<This: Engine>(this: &This) -> This::View { <This as Engine>::view(this) }
fn engine_durable_applied<This: Engine>(this: &This) -> EntryId { <This as Engine>::durable_applied(this) }
fn engine_replace<This: Engine>(this: &mut This, snapshot: Snapshot) -> Result<(), EngineError> {
    <This as Engine>::replace(this, snapshot)
}

// kv::EngineError
fn engine_error_literal(reason: String) -> EngineError { EngineError { reason } }
fn engine_error_traits(this: std::io::Error) -> impl From<EngineError> { this }
fn engine_error_traits_2(this: tonic::Status) -> impl From<EngineError> { this }
fn engine_error_traits_3(this: EngineError)
    -> impl Clone + Debug + Ord + Hash + Display + std::error::Error + Send + Sync
{
    this
}

// kv::MemberNote
fn member_note_literal(member: NodeId, known: Option<Bytes>, note: Bytes) -> MemberNote {
    MemberNote { member, known, note }
}
fn member_note_traits(this: MemberNote) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::Members
fn members_traits(this: Members) -> impl Clone + Debug + Default + Ord + Hash + Send + Sync { this }
fn members_is_empty(this: &Members) -> bool { Members::is_empty(this) }
fn members_get(this: &Members, member: NodeId) -> Option<&Bytes> { Members::get(this, member) }
fn members_iter(this: &Members) -> impl Iterator<Item = (NodeId, &Bytes)> { Members::iter(this) }
fn members_set(this: &mut Members, member: NodeId, note: Bytes) { Members::set(this, member, note) }

// kv::Position
fn position_literal(applied: EntryId, revision: Revision) -> Position { Position { applied, revision } }
fn position_traits(this: Position) -> impl Wire + Copy + Debug + Ord + Hash + Default + Send + Sync { this }

// kv::Rules
struct OwnKvRules<T>(T);
impl<T> Rules for OwnKvRules<T> where Self: Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd +
    Ord + Hash {}
fn rules_supertraits<This: Rules>(this: This)
    -> impl Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash
{
    this
}
fn rules_judge<This: Rules>(answered: Option<u64>, sequence: u64) -> Verdict {
    <This as Rules>::judge(answered, sequence)
}
fn rules_is_expired<This: Rules>(last_used: Index, now: Index, ttl_entries: u64) -> bool {
    <This as Rules>::is_expired(last_used, now, ttl_entries)
}
fn rules_session_ttl_entries<This: Rules>() -> u64 { <This as Rules>::session_ttl_entries() }
fn rules_revision_after<This: Rules>(revision: Revision, changed: bool) -> Revision {
    <This as Rules>::revision_after(revision, changed)
}
fn rules_compares_see_earlier_steps<This: Rules>() -> bool { <This as Rules>::compares_see_earlier_steps() }
fn rules_snapshot_sessions<This: Rules>(sessions: &Sessions) -> Sessions {
    <This as Rules>::snapshot_sessions(sessions)
}
fn rules_restored<This: Rules, V: View>(before: &V, snapshot: Snapshot) -> Result<Snapshot, EngineError> {
    <This as Rules>::restored::<V>(before, snapshot)
}

// kv::SESSION_TTL_ENTRIES
const _: u64 = SESSION_TTL_ENTRIES;

// kv::Session
fn session_literal(last_used: Index, answered: Option<Answer>) -> Session { Session { last_used, answered } }
fn session_traits(this: Session) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }

// kv::SessionChange
fn session_change_match(this: SessionChange) {
    match this {
        SessionChange::Open { client } => has::<ClientId>(client),
        SessionChange::Use { client } => has::<ClientId>(client),
        SessionChange::Answer { client, answer } => has::<(ClientId, Answer)>((client, answer)),
        SessionChange::Close { client } => has::<ClientId>(client),
    }
}
fn session_change_traits(this: SessionChange) -> impl Clone + Debug + Ord + Hash + Send + Sync { this }
fn session_change_client(this: &SessionChange) -> ClientId { SessionChange::client(this) }

// kv::Sessions
fn sessions_traits(this: Sessions) -> impl Clone + Debug + Ord + Hash + Send + Sync { this }
fn sessions_new(ttl_entries: u64) -> Sessions { Sessions::new(ttl_entries) }
fn sessions_ttl_entries(this: &Sessions) -> u64 { Sessions::ttl_entries(this) }
fn sessions_len(this: &Sessions) -> usize { Sessions::len(this) }
fn sessions_is_empty(this: &Sessions) -> bool { Sessions::is_empty(this) }
fn sessions_get(this: &Sessions, client: ClientId) -> Option<&Session> { Sessions::get(this, client) }
fn sessions_iter(this: &Sessions) -> impl Iterator<Item = (ClientId, &Session)> { Sessions::iter(this) }
fn sessions_by_last_use(this: &Sessions) -> impl Iterator<Item = (Index, ClientId)> {
    Sessions::by_last_use(this)
}
fn sessions_insert(this: &mut Sessions, client: ClientId, session: Session) -> bool {
    Sessions::insert(this, client, session)
}
fn sessions_apply(this: &mut Sessions, change: SessionChange, at: Index) { Sessions::apply(this, change, at) }

// kv::Shipped
fn shipped_literal() -> Shipped { Shipped }
fn shipped_traits(this: Shipped) -> impl Copy + Debug + Default + Ord + Hash + Rules + Send + Sync { this }

// kv::Snapshot
fn snapshot_literal(position: Position, sessions: Sessions, members: Members, keys: Vec<KeyValue>)
    -> Snapshot
{
    Snapshot { position, sessions, members, keys }
}
fn snapshot_traits(this: Snapshot) -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync { this }
fn snapshot_of<R: Rules>(view: &impl View) -> Result<Snapshot, EngineError> { Snapshot::of::<R>(view) }

// kv::Store
fn store_defaults(this: Store) -> Store<BTreeEngine, Shipped> { this }
fn store_traits<R: Rules>(
    this: Store<BTreeEngine, R>,
) -> impl Default + StateMachine<Command = Bytes, Response = Response, Query = Range,
    View = Result<RangeOutcome, EngineError>, Fault = ApplyError>
where Store<BTreeEngine, R>: Default
{
    this
}
fn store_traits_2<E: Send + Sync + Clone + Debug + Ord + Hash, R: Send + Sync + Clone + Debug + Ord + Hash>(
    this: Store<E, R>,
) -> impl Clone + Debug + Ord + Hash + Send + Sync {
    this
}
fn store_open<E: Engine, R: Rules>(engine: E) -> Store<E, R> { Store::<E, R>::open(engine) }
fn store_applied<E: Engine, R: Rules>(this: &Store<E, R>) -> EntryId { Store::<E, R>::applied(this) }
fn store_revision<E: Engine, R: Rules>(this: &Store<E, R>) -> Revision { Store::<E, R>::revision(this) }
fn store_sessions<E: Engine, R: Rules>(this: &Store<E, R>) -> &Sessions { Store::<E, R>::sessions(this) }
fn store_members<E: Engine, R: Rules>(this: &Store<E, R>) -> &Members { Store::<E, R>::members(this) }
fn store_engine<E: Engine, R: Rules>(this: &Store<E, R>) -> &E { Store::<E, R>::engine(this) }
fn store_get<E: Engine, R: Rules>(this: &Store<E, R>, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
    Store::<E, R>::get(this, key)
}
fn store_range<E: Engine, R: Rules>(this: &Store<E, R>, range: &Range) -> Result<RangeOutcome, EngineError> {
    Store::<E, R>::range(this, range)
}
fn store_snapshot<E: Engine, R: Rules>(this: &Store<E, R>) -> Result<Snapshot, EngineError> {
    Store::<E, R>::snapshot(this)
}
fn store_restore<E: Engine, R: Rules>(this: &mut Store<E, R>, snapshot: Snapshot) -> Result<(), EngineError> {
    Store::<E, R>::restore(this, snapshot)
}
fn store_advance<E: Engine, R: Rules>(this: &mut Store<E, R>, id: EntryId) -> Result<(), EngineError> {
    Store::<E, R>::advance(this, id)
}
fn store_apply<E: Engine, R: Rules>(this: &mut Store<E, R>, id: EntryId, command: &Command)
    -> Result<Response, EngineError>
{
    Store::<E, R>::apply(this, id, command)
}
fn store_apply_put<E: Engine, R: Rules, B: Blob>(
    this: &mut Store<E, R>, id: EntryId, session: Option<SessionTag>, put: &Put<B>,
) -> Result<Response, EngineError> {
    Store::<E, R>::apply_put::<B>(this, id, session, put)
}

// kv::TXN_OPS_MAX
const _: usize = TXN_OPS_MAX;

// kv::Tree
fn tree_traits<V: Send + Sync + Clone + Ord + Hash + Debug>(this: Tree<V>)
    -> impl Clone + Default + FromIterator<(Key, V)> + Ord + Hash + Debug + Send + Sync
{
    this
}
const fn tree_new<V>() -> Tree<V> { Tree::<V>::new() }
fn tree_len<V>(this: &Tree<V>) -> usize { Tree::<V>::len(this) }
fn tree_is_empty<V>(this: &Tree<V>) -> bool { Tree::<V>::is_empty(this) }
fn tree_get_key_value<'s, V>(this: &'s Tree<V>, key: &[u8]) -> Option<(&'s Key, &'s V)> {
    Tree::<V>::get_key_value(this, key)
}
fn tree_get<'s, V>(this: &'s Tree<V>, key: &[u8]) -> Option<&'s V> { Tree::<V>::get(this, key) }
fn tree_insert<V>(this: &mut Tree<V>, key: Key, value: V) { Tree::<V>::insert(this, key, value) }
fn tree_merge<V>(this: &mut Tree<V>, key: Key, value: V, combine: impl FnOnce(&mut V, V)) {
    Tree::<V>::merge(this, key, value, combine)
}
fn tree_remove<V>(this: &mut Tree<V>, key: &[u8]) -> Option<V> { Tree::<V>::remove(this, key) }
fn tree_iter<V>(this: &Tree<V>) -> impl Iterator<Item = (&Key, &V)> { Tree::<V>::iter(this) }
fn tree_range<'s, V>(this: &'s Tree<V>, argument_1: (Bound<&[u8]>, Bound<&[u8]>))
    -> impl Iterator<Item = (&'s Key, &'s V)>
{
    Tree::<V>::range(this, argument_1)
}
fn tree_check<V>(this: &Tree<V>) { Tree::<V>::check(this) }

// kv::Verdict
fn verdict_match(this: Verdict) {
    match this {
        Verdict::New | Verdict::Retry | Verdict::Old => {}
    }
}
fn verdict_traits(this: Verdict) -> impl Copy + Debug + Ord + Hash + Send + Sync { this }

// kv::View
struct OwnView<T>(T);
impl<T> View for OwnView<T> {
    fn get(&self, _: &[u8]) -> Result<Option<KeyValue>, EngineError> { unreachable!() }
    fn range(&self, _: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        std::iter::empty()
    }
    fn sessions(&self) -> &Sessions { unreachable!() }
    fn members(&self) -> &Members { unreachable!() }
    fn position(&self) -> Position { unreachable!() }
}
fn view_get<This: View>(this: &This, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
    <This as View>::get(this, key)
}
fn view_range<This: View>(this: &This, keys: &KeyRange)
    -> impl Iterator<Item = Result<KeyValue, EngineError>>
{
    <This as View>::range(this, keys)
}
fn view_sessions<This: View>(this: &This) -> &Sessions { <This as View>::sessions(this) }
fn view_members<This: View>(this: &This) -> &Members { <This as View>::members(this) }
fn view_position<This: View>(this: &This) -> Position { <This as View>::position(this) }
fn view_read<This: View>(this: &This, range: &Range) -> Result<RangeOutcome, EngineError> {
    <This as View>::read(this, range)
}
