//! The protocol's basic types: identifiers, entries, configurations and persistent state.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};

/// Identifies one member for the lifetime of a cluster. A member that loses its disk must rejoin with a new
/// id. No protocol decision depends on the order of ids.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct NodeId(pub u64);

/// Raft's logical time (paper §5.1). Term 0 has no leader and no entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

/// A position in the log; the first entry is at 1, and 0 is the position before the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Index(pub u64);

/// Identifies one read or client request. The environment must assign increasing ids, even across restarts,
/// so that a late reply to an earlier incarnation cannot answer a new request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RequestId(pub u64);

impl Term {
    /// The term before the first.
    pub const ZERO: Term = Term(0);

    /// The term a campaign would start.
    #[must_use]
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

impl Index {
    /// The position before the first entry.
    pub const ZERO: Index = Index(0);

    /// The position after this one.
    #[must_use]
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }

    /// The position before this one. Panics at [`Index::ZERO`], which has none.
    #[must_use]
    pub fn prev(self) -> Index {
        assert!(self.0 > 0, "index 0 has no predecessor");
        Index(self.0 - 1)
    }

    /// The position `count` entries later.
    #[must_use]
    pub fn plus(self, count: u64) -> Index {
        Index(self.0 + count)
    }
}

/// Identifies an entry. Two entries with the same id are identical (log matching, §5.3).
///
/// The derived order compares the term, then the index. This is the "more up-to-date" order of §5.4.1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// Its position in the log.
    pub index: Index,
}

impl EntryId {
    /// The sentinel before the first entry of every log.
    pub const ZERO: EntryId = EntryId { term: Term::ZERO, index: Index::ZERO };

    /// The id of the entry of `term` at `index`.
    #[must_use]
    pub fn new(term: Term, index: Index) -> EntryId {
        EntryId { term, index }
    }
}

/// A state machine command. Consensus treats it as an opaque value with a size.
pub trait Command: Clone + Eq + Ord + Hash + fmt::Debug {
    /// The encoded size in bytes, used to limit the data in flight.
    fn size_bytes(&self) -> usize;
}

impl Command for u8 {
    fn size_bytes(&self) -> usize {
        1
    }
}

/// Reference-counted immutable bytes, used for commands, keys and values. Clones and slices share the
/// allocation. Equality, order and hash depend only on the content.
#[derive(Clone)]
pub struct Bytes {
    whole: Arc<[u8]>,
    start: u32,
    end: u32,
}

impl Bytes {
    /// The maximum length in bytes.
    pub const LEN_MAX: usize = u32::MAX as usize;

    /// The content as a slice.
    #[must_use]
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        &self.whole[self.start as usize..self.end as usize]
    }

    /// Returns a subrange that shares the allocation and keeps all of it alive. Panics if `range` is out of
    /// bounds.
    #[must_use]
    pub fn slice(&self, range: core::ops::Range<usize>) -> Bytes {
        assert!(range.start <= range.end && range.end <= self.len(), "slice range is out of bounds");
        let start = self.start + u32::try_from(range.start).expect("slice offset must fit in u32");
        let end = self.start + u32::try_from(range.end).expect("slice offset must fit in u32");
        Bytes { whole: Arc::clone(&self.whole), start, end }
    }

    fn of(whole: Arc<[u8]>) -> Bytes {
        let end = u32::try_from(whole.len()).expect("a value must be smaller than 4 GiB");
        Bytes { whole, start: 0, end }
    }
}

impl PartialEq for Bytes {
    fn eq(&self, other: &Bytes) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for Bytes {}

impl PartialOrd for Bytes {
    fn partial_cmp(&self, other: &Bytes) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Bytes {
    fn cmp(&self, other: &Bytes) -> Ordering {
        self.as_slice().cmp(other.as_slice())
    }
}

impl Hash for Bytes {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_slice().hash(state);
    }
}

impl Command for Bytes {
    fn size_bytes(&self) -> usize {
        self.len()
    }
}

impl Default for Bytes {
    fn default() -> Bytes {
        // The default of an `Arc` of a slice allocates nothing.
        Bytes::of(Arc::default())
    }
}

impl core::ops::Deref for Bytes {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl core::borrow::Borrow<[u8]> for Bytes {
    fn borrow(&self) -> &[u8] {
        self.as_slice()
    }
}

impl From<&[u8]> for Bytes {
    fn from(bytes: &[u8]) -> Bytes {
        Bytes::of(Arc::from(bytes))
    }
}

impl From<&str> for Bytes {
    fn from(text: &str) -> Bytes {
        Bytes::from(text.as_bytes())
    }
}

impl From<Vec<u8>> for Bytes {
    fn from(bytes: Vec<u8>) -> Bytes {
        Bytes::of(Arc::from(bytes))
    }
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Payload<C> {
    /// An empty entry. A new leader appends one to learn which earlier entries are committed (§8).
    Noop,
    /// An operation for the state machine.
    Command(C),
    /// A complete configuration, which takes effect as soon as it is appended (§6). It is behind a pointer
    /// because it is rare and would otherwise double the size of every entry.
    Configuration(Arc<Configuration>),
}

/// A log entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry<C> {
    /// The entry's term and index.
    pub id: EntryId,
    /// The entry's content.
    pub payload: Payload<C>,
}

impl<C: Command> Entry<C> {
    /// Approximate size on the wire, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        const HEADER_BYTES: usize = 17;
        match &self.payload {
            Payload::Noop => HEADER_BYTES,
            Payload::Command(command) => HEADER_BYTES + command.size_bytes(),
            Payload::Configuration(configuration) => HEADER_BYTES + 8 * configuration.members().count(),
        }
    }
}

/// The current term and vote: Figure 2's persistent state, apart from the log. Both are durable before any
/// message that depends on them is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: Term,
    /// The candidate that this node voted for in that term.
    pub voted_for: Option<NodeId>,
}

/// The cluster's membership: voters and learners (§6, dissertation ch. 4).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Configuration {
    /// The voters. In a joint configuration, these are the voters of C_new.
    pub voters: BTreeSet<NodeId>,
    /// The voters of C_old in a joint configuration (C_old,new), otherwise `None`.
    pub outgoing: Option<BTreeSet<NodeId>>,
    /// Members that receive the log but do not count towards quorums (dissertation §4.2.1). A voter that is
    /// being demoted appears both here and in `outgoing`, and counts until the joint configuration ends.
    pub learners: BTreeSet<NodeId>,
}

impl Configuration {
    /// A configuration with these voters and no learners.
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Configuration {
        Configuration { voters: voters.into_iter().collect(), outgoing: None, learners: BTreeSet::new() }
    }

    /// Whether this is a joint configuration, which needs two majorities.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        self.outgoing.is_some()
    }

    /// The configuration that follows this joint one once it is committed (C_new).
    #[must_use]
    pub fn after_joint(&self) -> Configuration {
        Configuration { outgoing: None, ..self.clone() }
    }

    /// Whether `id` is a voter in the new or the outgoing set.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.as_ref().is_some_and(|outgoing| outgoing.contains(&id))
    }

    /// Whether `id` is a voter of either set or a learner.
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.learners.contains(&id)
    }

    /// Yields each member once: the voters, then the outgoing voters, then the learners, each in ascending
    /// order.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        let outgoing = self.outgoing.iter().flatten().copied().filter(|id| !self.voters.contains(id));
        let learners = self.learners.iter().copied().filter(|id| !self.is_voter(*id));
        self.voters.iter().copied().chain(outgoing).chain(learners)
    }
}

/// A snapshot's metadata. The environment stores the snapshot's bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot includes.
    pub last: EntryId,
    /// The configuration in effect at that entry. It is behind a pointer because it would otherwise enlarge
    /// every message.
    pub configuration: Arc<Configuration>,
    /// Size of the snapshot, in bytes.
    pub size_bytes: u64,
    /// CRC-32C of the snapshot's bytes.
    pub checksum: u32,
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Formats the id as `n` followed by hexadecimal digits. etcd's clients and `dkv member` also use hexadecimal
/// ids.
impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{:x}", self.0)
    }
}

/// Formats the id without the `n` prefix.
impl fmt::LowerHex for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{}", self.0)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "i{}", self.0)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{}", self.0)
    }
}

impl fmt::Debug for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.as_slice().escape_ascii())
    }
}

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, ids: &BTreeSet<NodeId>| {
            ids.iter()
                .enumerate()
                .try_for_each(|(i, id)| write!(f, "{}{}", if i > 0 { "," } else { "" }, id.0))
        };
        if let Some(outgoing) = &self.outgoing {
            list(f, outgoing)?;
            f.write_str("=>")?;
        }
        list(f, &self.voters)?;
        if !self.learners.is_empty() {
            f.write_str("+")?;
            list(f, &self.learners)?;
        }
        Ok(())
    }
}
