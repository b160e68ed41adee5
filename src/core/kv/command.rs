//! The state machine's commands, and the types that they contain.

use alloc::vec::Vec;
use core::fmt;
use core::ops::Bound;

use super::key::{Key, after_prefix};
use super::members::MemberNote;
use crate::core::raft::types::Bytes;

/// A point in the store's history. Each command that changes a key increments it, and nothing else does. A
/// new store is at [`Revision::FIRST`], so the first change has revision 2.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision of a new store.
    pub const FIRST: Revision = Revision(1);

    /// The revision of the next change.
    #[must_use]
    pub fn next(self) -> Revision {
        Revision(self.0 + 1)
    }
}

impl Default for Revision {
    fn default() -> Revision {
        Revision::FIRST
    }
}

impl fmt::Debug for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rev{}", self.0)
    }
}

/// Identifies a client session. It is the index of the entry that opened the session, and is therefore unique
/// (dissertation §6.3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClientId(pub u64);

impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.0)
    }
}

/// Identifies the lease that a key is attached to, or [`LeaseId::NONE`]. It is signed because etcd's clients
/// may choose any `int64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LeaseId(pub i64);

impl LeaseId {
    /// No lease.
    pub const NONE: LeaseId = LeaseId(0);
}

/// A request to the state machine: the content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Command {
    /// The session in which the operation takes effect at most once. Without a session, it takes effect each
    /// time it appears in the log.
    pub session: Option<SessionTag>,
    /// The operation.
    pub op: Op,
}

impl Command {
    /// Creates a command without a session.
    #[must_use]
    pub fn new(op: Op) -> Command {
        Command { session: None, op }
    }

    /// Creates a command with sequence number `sequence` in the session `client`.
    #[must_use]
    pub fn tagged(client: ClientId, sequence: u64, op: Op) -> Command {
        Command { session: Some(SessionTag { client, sequence }), op }
    }
}

/// Identifies a request within a session. A client has one request outstanding at a time, and retries it with
/// the same sequence number until it gets a response. Each new request has a higher number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionTag {
    /// The session.
    pub client: ClientId,
    /// The request's sequence number. Gaps are allowed.
    pub sequence: u64,
}

/// An operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Op {
    /// Changes no key, but keeps its session alive.
    NoOp,
    /// Sets one key.
    Put(Put),
    /// Removes keys.
    Del(Delete),
    /// Runs a transaction.
    Txn(Txn),
    /// Opens a session whose id is the index of this entry.
    OpenSession,
    /// Closes a session. Refused if the session is not open.
    CloseSession {
        /// The session to close.
        client: ClientId,
    },
    /// Updates a member's metadata. It changes no key and is invisible to clients.
    Note(MemberNote),
}

impl Op {
    /// Whether the operation may put a key, and so grow the store.
    #[must_use]
    pub fn may_put(&self) -> bool {
        let puts = |op: &SimpleOp| matches!(op, SimpleOp::Put(_));
        let may_put = |op: &TxnOp| match op {
            TxnOp::Simple(op) => puts(op),
            TxnOp::Txn(txn) => txn.then.iter().chain(&txn.otherwise).any(puts),
        };
        match self {
            Op::Put(_) => true,
            Op::Txn(txn) => txn.then.iter().chain(&txn.otherwise).any(may_put),
            Op::NoOp | Op::Del(_) | Op::OpenSession | Op::CloseSession { .. } | Op::Note(_) => false,
        }
    }
}

/// Sets one key. `B` is [`Bytes`], or a borrowed [`Blob`] that points into the request's log entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Put<B = Bytes> {
    /// The key.
    pub key: B,
    /// The new value. Must be empty if `ignore_value` is set.
    pub value: B,
    /// The new lease. [`LeaseId::NONE`] detaches the key from its current lease. Must be `NONE` if
    /// `ignore_lease` is set.
    pub lease: LeaseId,
    /// Keep the current value. The put is refused if the key does not exist.
    pub ignore_value: bool,
    /// Keep the current lease. The put is refused if the key does not exist.
    pub ignore_lease: bool,
    /// Return the previous key-value pair.
    pub prev_kv: bool,
}

impl<B> Put<B> {
    /// Creates a put with no lease and no flags.
    #[must_use]
    pub fn new(key: impl Into<B>, value: impl Into<B>) -> Put<B> {
        Put {
            key: key.into(),
            value: value.into(),
            lease: LeaseId::NONE,
            ignore_value: false,
            ignore_lease: false,
            prev_kv: false,
        }
    }
}

/// A key or value in a request, owned or borrowed, that the store may need to keep.
pub trait Blob {
    /// The bytes.
    fn as_slice(&self) -> &[u8];
    /// Converts the bytes to a stored value, sharing the allocation or copying.
    fn to_value(&self) -> Bytes;
    /// Converts the bytes to a stored key.
    fn to_key(&self) -> Key;
}

impl Blob for Bytes {
    fn as_slice(&self) -> &[u8] {
        self
    }

    fn to_value(&self) -> Bytes {
        self.clone()
    }

    fn to_key(&self) -> Key {
        Key::from(self)
    }
}

/// A byte range within an encoded command in the log.
#[derive(Clone, Copy, Debug)]
pub struct Part<'a> {
    /// The encoded command.
    pub whole: &'a Bytes,
    /// The offset of the first byte.
    pub start: usize,
    /// The offset after the last byte.
    pub end: usize,
}

impl Blob for Part<'_> {
    fn as_slice(&self) -> &[u8] {
        &self.whole[self.start..self.end]
    }

    /// Shares the log entry's allocation, so that a node stores the value only once. A value smaller than
    /// half of the command is copied instead, because it would keep the whole entry alive.
    fn to_value(&self) -> Bytes {
        if (self.end - self.start) * 2 >= self.whole.len() {
            self.whole.slice(self.start..self.end)
        } else {
            Bytes::from(self.as_slice())
        }
    }

    fn to_key(&self) -> Key {
        Key::from(self.as_slice())
    }
}

impl Blob for &[u8] {
    fn as_slice(&self) -> &[u8] {
        self
    }

    fn to_value(&self) -> Bytes {
        Bytes::from(*self)
    }

    fn to_key(&self) -> Key {
        Key::from(*self)
    }
}

/// Removes keys. Missing keys are ignored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Delete {
    /// The range of keys.
    pub keys: KeyRange,
    /// Return the removed key-value pairs.
    pub prev_kv: bool,
}

impl Delete {
    /// Creates a delete of `keys` that does not return the removed pairs.
    #[must_use]
    pub fn new(keys: KeyRange) -> Delete {
        Delete { keys, prev_kv: false }
    }
}

/// Reads keys, in ascending order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Range {
    /// The range of keys.
    pub keys: KeyRange,
    /// The maximum number of keys to return, or 0 for no limit.
    pub limit: u64,
    /// Return only the count.
    pub count_only: bool,
    /// Return the keys without their values.
    pub keys_only: bool,
}

impl Range {
    /// Creates a read of `keys` with no limit and no flags.
    #[must_use]
    pub fn new(keys: KeyRange) -> Range {
        Range { keys, limit: 0, count_only: false, keys_only: false }
    }
}

/// A contiguous range of keys in lexicographic byte order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyRange {
    /// One key.
    One(Bytes),
    /// The half-open range `[start, end)`. Empty if `end` is not greater than `start`.
    Between(Bytes, Bytes),
    /// This key and all after it.
    From(Bytes),
}

impl KeyRange {
    /// Every key.
    #[must_use]
    pub fn all() -> KeyRange {
        KeyRange::From(Bytes::default())
    }

    /// Every key that starts with `prefix`.
    #[must_use]
    pub fn prefix(prefix: impl AsRef<[u8]>) -> KeyRange {
        let prefix = prefix.as_ref();
        match after_prefix(prefix) {
            Some(end) => KeyRange::Between(prefix.into(), end.as_slice().into()),
            None => KeyRange::From(prefix.into()),
        }
    }

    /// Converts etcd's `key` and `range_end`. An empty end selects the single key, a single zero byte selects
    /// all keys from `key` on, and any other end is exclusive.
    #[must_use]
    pub fn of_pair(key: Bytes, range_end: Bytes) -> KeyRange {
        match range_end.as_slice() {
            [] => KeyRange::One(key),
            [0] => KeyRange::From(key),
            _ => KeyRange::Between(key, range_end),
        }
    }

    /// Whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::One(one) => one.as_slice() == key,
            KeyRange::Between(from, until) => from.as_slice() <= key && key < until.as_slice(),
            KeyRange::From(from) => from.as_slice() <= key,
        }
    }

    /// The bounds for an ordered map's `range` method. The end is never before the start, which would make
    /// the map panic.
    #[must_use]
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        match self {
            KeyRange::One(key) => (Bound::Included(key), Bound::Included(key)),
            KeyRange::Between(from, until) => (Bound::Included(from), Bound::Excluded(until.max(from))),
            KeyRange::From(from) => (Bound::Included(from), Bound::Unbounded),
        }
    }
}

/// A transaction: executes `then` if every compare holds, and `otherwise` if not. It is atomic, so one
/// refused operation refuses the whole transaction. `O` is [`TxnOp`], or [`SimpleOp`] in a nested
/// transaction, which limits nesting to one level.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Txn<O = TxnOp> {
    /// The conditions. They see the store as it was before the outermost transaction.
    pub compares: Vec<Compare>,
    /// Executed in order if all compares hold. Each operation sees the effects of earlier ones.
    pub then: Vec<O>,
    /// Executed in order if any compare fails.
    pub otherwise: Vec<O>,
}

/// An operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TxnOp {
    /// A read, put or delete.
    Simple(SimpleOp),
    /// A nested transaction.
    Txn(Txn<SimpleOp>),
}

/// A read, put or delete in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SimpleOp {
    /// Reads keys.
    Range(Range),
    /// Sets one key.
    Put(Put),
    /// Removes keys.
    Delete(Delete),
}

impl From<SimpleOp> for TxnOp {
    fn from(op: SimpleOp) -> TxnOp {
        TxnOp::Simple(op)
    }
}

/// A condition that must hold for every key in a range. A range that contains no keys is treated as one
/// missing key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Compare {
    /// The range of keys.
    pub keys: KeyRange,
    /// The field of the key to compare, and the operand to compare it with.
    pub target: Target,
    /// The comparison operator.
    pub relation: Relation,
}

/// The field to compare, with its operand. Operands are signed, as in etcd. The numeric fields of a missing
/// key are 0. Every comparison with the value of a missing key fails, even `NotEqual`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// The value, compared lexicographically.
    Value(Bytes),
    /// The number of puts since the key was created.
    Version(i64),
    /// The revision that created the key.
    CreateRevision(i64),
    /// The revision of the key's last put.
    ModRevision(i64),
    /// The lease.
    Lease(LeaseId),
}

/// A comparison operator, with the key's field on the left and the operand on the right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Relation {
    /// `==`
    Equal,
    /// `>`
    Greater,
    /// `<`
    Less,
    /// `!=`
    NotEqual,
}

impl Relation {
    /// Whether `ordering`, the result of comparing the key's field with the operand, satisfies the operator.
    #[must_use]
    pub fn holds(self, ordering: core::cmp::Ordering) -> bool {
        match self {
            Relation::Equal => ordering.is_eq(),
            Relation::Greater => ordering.is_gt(),
            Relation::Less => ordering.is_lt(),
            Relation::NotEqual => ordering.is_ne(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn ranges_mean_what_etcd_means_by_the_pair() {
        let cases: [(&str, &str, &[&str]); 9] = [
            ("b", "", &["b"]),
            ("b", "d", &["b", "c"]),
            ("b", "c\0", &["b", "c"]),
            ("b", "b", &[]),
            ("d", "b", &[]),
            ("c", "\0", &["c", "d"]),
            ("c", "\0\u{1}", &[]),
            ("\0", "\0", &["a", "b", "c", "d"]),
            ("x", "", &[]),
        ];
        let keys: BTreeSet<Bytes> = ["a", "b", "c", "d"].map(Bytes::from).into();
        for (key, end, expected) in cases {
            let range = KeyRange::of_pair(key.into(), end.into());
            let expected: Vec<Bytes> = expected.iter().map(|key| Bytes::from(*key)).collect();
            let by_bounds: Vec<Bytes> = keys.range::<[u8], _>(range.bounds()).cloned().collect();
            assert_eq!(by_bounds, expected, "{range:?}");
            let contained: Vec<Bytes> = keys.iter().filter(|key| range.contains(key)).cloned().collect();
            assert_eq!(contained, expected, "{range:?}");
        }
        assert!(KeyRange::all().contains(b""));
    }
}
