//! Uses the basic types of `dkv::raft` as of release 0.1.0. Frozen: see `mod.rs`.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::fmt::{Debug, Display, LowerHex};
use std::hash::Hash;
use std::ops::Deref;
use std::sync::Arc;

use dkv::codec::Wire;
use dkv::kv::Blob;
use dkv::raft::{
    Bytes, Command, Configuration, Entry, EntryId, HardState, Index, NodeId, Payload, RequestId, SnapshotMeta,
    Term,
};

use super::has;

// raft::Bytes
fn bytes_traits<'a>(
    this: Bytes,
) -> impl Wire + Blob + Clone + Ord + Hash + Command + Default + Deref<Target = [u8]> + Borrow<[u8]> +
    From<&'a [u8]> + From<&'a str> + From<Vec<u8>> + Debug + Send + Sync
{
    this
}
const fn bytes_len_max() -> usize { Bytes::LEN_MAX }
fn bytes_as_slice(this: &Bytes) -> &[u8] { Bytes::as_slice(this) }
fn bytes_slice(this: &Bytes, range: std::ops::Range<usize>) -> Bytes { Bytes::slice(this, range) }

// raft::Command
struct OwnCommand<T>(T);
impl<T> Command for OwnCommand<T> where Self: Clone + Eq + Ord + Hash + Debug {
    fn size_bytes(&self) -> usize { unreachable!() }
}
fn command_supertraits<This: Command>(this: This) -> impl Clone + Eq + Ord + Hash + Debug { this }
fn command_size_bytes<This: Command>(this: &This) -> usize { <This as Command>::size_bytes(this) }

// raft::Configuration
fn configuration_literal(
    voters: BTreeSet<NodeId>, outgoing: Option<BTreeSet<NodeId>>, learners: BTreeSet<NodeId>,
) -> Configuration {
    Configuration { voters, outgoing, learners }
}
fn configuration_traits(this: Configuration)
    -> impl Wire + Clone + Debug + Ord + Hash + Default + Display + Send + Sync
{
    this
}
fn configuration_of_voters(voters: impl IntoIterator<Item = NodeId>) -> Configuration {
    Configuration::of_voters(voters)
}
fn configuration_is_joint(this: &Configuration) -> bool { Configuration::is_joint(this) }
fn configuration_after_joint(this: &Configuration) -> Configuration { Configuration::after_joint(this) }
fn configuration_is_voter(this: &Configuration, id: NodeId) -> bool { Configuration::is_voter(this, id) }
fn configuration_contains(this: &Configuration, id: NodeId) -> bool { Configuration::contains(this, id) }
fn configuration_members(this: &Configuration) -> impl Iterator<Item = NodeId> + '_ {
    Configuration::members(this)
}

// raft::Entry
fn entry_literal<C>(id: EntryId, payload: Payload<C>) -> Entry<C> { Entry { id, payload } }
fn entry_traits<C: Send + Sync + Wire + Clone + Debug + Ord + Hash>(this: Entry<C>)
    -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync
{
    this
}
fn entry_size_bytes<C: Command>(this: &Entry<C>) -> usize { Entry::<C>::size_bytes(this) }

// raft::EntryId
fn entry_id_literal(term: Term, index: Index) -> EntryId { EntryId { term, index } }
fn entry_id_traits(this: EntryId) -> impl Wire + Copy + Ord + Hash + Default + Debug + Display + Send + Sync {
    this
}
const fn entry_id_zero() -> EntryId { EntryId::ZERO }
fn entry_id_new(term: Term, index: Index) -> EntryId { EntryId::new(term, index) }

// raft::HardState
fn hard_state_literal(term: Term, voted_for: Option<NodeId>) -> HardState { HardState { term, voted_for } }
fn hard_state_traits(this: HardState) -> impl Wire + Copy + Debug + Ord + Hash + Default + Send + Sync {
    this
}

// raft::Index
fn index_literal(field_0: u64) -> Index { Index(field_0) }
fn index_traits(this: Index) -> impl Wire + Copy + Ord + Hash + Default + Debug + Display + Send + Sync {
    this
}
const fn index_zero() -> Index { Index::ZERO }
fn index_next(this: Index) -> Index { Index::next(this) }
fn index_prev(this: Index) -> Index { Index::prev(this) }
fn index_plus(this: Index, count: u64) -> Index { Index::plus(this, count) }

// raft::NodeId
fn node_id_literal(field_0: u64) -> NodeId { NodeId(field_0) }
fn node_id_traits(this: NodeId)
    -> impl Wire + Copy + Ord + Hash + Default + Debug + Display + LowerHex + Send + Sync
{
    this
}

// raft::Payload
fn payload_match<C>(this: Payload<C>) {
    match this {
        Payload::Command(a) => has::<C>(a),
        Payload::Configuration(a) => has::<Arc<Configuration>>(a),
        Payload::Noop => {}
    }
}
fn payload_traits<C: Send + Sync + Wire + Clone + Debug + Ord + Hash>(this: Payload<C>)
    -> impl Wire + Clone + Debug + Ord + Hash + Send + Sync
{
    this
}

// raft::RequestId
fn request_id_literal(field_0: u64) -> RequestId { RequestId(field_0) }
fn request_id_traits(this: RequestId) -> impl Wire + Copy + Ord + Hash + Default + Debug + Send + Sync {
    this
}

// raft::SnapshotMeta
fn snapshot_meta_literal(last: EntryId, configuration: Arc<Configuration>, size_bytes: u64, checksum: u32)
    -> SnapshotMeta
{
    SnapshotMeta { last, configuration, size_bytes, checksum }
}
fn snapshot_meta_traits(this: SnapshotMeta)
    -> impl Wire + Clone + Debug + Ord + Hash + Default + Send + Sync
{
    this
}

// raft::Term
fn term_literal(field_0: u64) -> Term { Term(field_0) }
fn term_traits(this: Term) -> impl Wire + Copy + Ord + Hash + Default + Debug + Display + Send + Sync { this }
const fn term_zero() -> Term { Term::ZERO }
fn term_next(this: Term) -> Term { Term::next(this) }
