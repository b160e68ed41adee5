//! Serialises a member's state in the frozen exam formats.
//!
//! An exam is a seeded [workload](super::workload) whose final state has a fixed byte format, so that ports
//! in other languages can be compared by hash. These bytes are unrelated to the snapshots that replicas
//! install. `docs/internals/formats.md` gives the layouts.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::{Member, Policies};
use crate::core::codec::from_bytes;
use crate::core::kv::{BTreeEngine, Command, EngineError, KeyRange, Op, Range, Rules, Store};
use crate::core::raft::{Bytes, EntryId, NodeId, Payload};

/// A member whose store may run under other rules than those that ship.
type MemberOf<K, P> = Member<Store<BTreeEngine, K>, P>;

const STRING_MAGIC: &[u8; 8] = b"DSEDKV20";
const INTEGER_MAGIC: &[u8; 8] = b"DSEDIST2";
const PUT: u8 = 0;
const DEL: u8 = 1;

/// Why a member's state cannot be written in an exam format.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExamError {
    /// The member is down.
    MemberDown,
    /// The format needs the whole log, and a prefix was compacted.
    LogCompacted,
    /// The member's id does not fit in one byte.
    IdTooLarge(NodeId),
    /// The entry is not a put or delete of one integer key.
    NotAnOperation(EntryId),
    /// A key or value is not an 8-byte integer.
    NotAnInteger,
    /// A length or count does not fit in 32 bits.
    CountTooLarge(usize),
    /// The storage engine failed.
    Engine(EngineError),
}

impl fmt::Display for ExamError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ExamError::MemberDown => f.write_str("a member that is down has no snapshot"),
            ExamError::LogCompacted => f.write_str("the log was compacted, and this format needs all of it"),
            ExamError::IdTooLarge(id) => write!(f, "the id of {id} does not fit in one byte"),
            ExamError::NotAnOperation(id) => write!(f, "entry {id} is not an operation of this format"),
            ExamError::NotAnInteger => f.write_str("a key or value is not an integer"),
            ExamError::CountTooLarge(count) => write!(f, "the count {count} does not fit in 32 bits"),
            ExamError::Engine(error) => error.fmt(f),
        }
    }
}

impl core::error::Error for ExamError {}

/// [`try_string_snapshot`], with the error as a message.
///
/// # Errors
/// As for [`try_string_snapshot`].
pub fn string_snapshot<P: Policies, K: Rules>(member: &MemberOf<K, P>) -> Result<Vec<u8>, String> {
    try_string_snapshot(member).map_err(|error| error.to_string())
}

/// [`try_integer_snapshot`], with the error as a message.
///
/// # Errors
/// As for [`try_integer_snapshot`].
pub fn integer_snapshot<P: Policies, K: Rules>(
    id: NodeId,
    member: &MemberOf<K, P>,
) -> Result<Vec<u8>, String> {
    try_integer_snapshot(id, member).map_err(|error| error.to_string())
}

/// Serialises a member for the five-replica exams: commit index, term and the live keys in byte order.
///
/// # Errors
/// The member is down, its engine failed, or a length does not fit in 32 bits.
pub fn try_string_snapshot<P: Policies, K: Rules>(member: &MemberOf<K, P>) -> Result<Vec<u8>, ExamError> {
    let node = member.replica().ok_or(ExamError::MemberDown)?.node();
    let live = live_keys(member)?;
    let mut out = Vec::new();
    out.extend_from_slice(STRING_MAGIC);
    out.extend_from_slice(&node.commit_index().0.to_le_bytes());
    out.extend_from_slice(&node.term().0.to_le_bytes());
    out.extend_from_slice(&count(live.len())?);
    for (key, value) in live {
        out.extend_from_slice(&count(key.len())?);
        out.extend_from_slice(&key);
        out.extend_from_slice(&count(value.len())?);
        out.extend_from_slice(&value);
    }
    Ok(out)
}

/// Serialises a member for the three-node exams: id, term, commit index, the whole log, and the live keys in
/// signed integer order.
///
/// # Errors
/// The member is down, its log was compacted, or its state does not fit the format. See [`ExamError`].
pub fn try_integer_snapshot<P: Policies, K: Rules>(
    id: NodeId,
    member: &MemberOf<K, P>,
) -> Result<Vec<u8>, ExamError> {
    let node = member.replica().ok_or(ExamError::MemberDown)?.node();
    if node.log().purged().index.0 > 0 {
        return Err(ExamError::LogCompacted);
    }
    let mut out = Vec::new();
    out.extend_from_slice(INTEGER_MAGIC);
    out.push(u8::try_from(id.0).map_err(|_| ExamError::IdTooLarge(id))?);
    out.extend_from_slice(&node.term().0.to_le_bytes());
    out.extend_from_slice(&node.commit_index().0.to_le_bytes());
    out.extend_from_slice(&count(node.log().entries().len())?);
    for entry in node.log().entries() {
        let Payload::Command(command) = &entry.payload else {
            return Err(ExamError::NotAnOperation(entry.id));
        };
        let (kind, key, value) = operation(command).ok_or(ExamError::NotAnOperation(entry.id))?;
        out.extend_from_slice(&entry.id.term.0.to_le_bytes());
        out.extend_from_slice(&entry.id.index.0.to_le_bytes());
        out.push(kind);
        out.extend_from_slice(&key.to_le_bytes());
        out.extend_from_slice(&value.to_le_bytes());
    }
    let live = live_keys(member)?;
    out.extend_from_slice(&count(live.len())?);
    for (key, value) in live {
        let key = integer_of_key(&key);
        let value = integer_of_value(&value);
        let (key, value) = key.zip(value).ok_or(ExamError::NotAnInteger)?;
        out.extend_from_slice(&key.to_le_bytes());
        out.extend_from_slice(&value.to_le_bytes());
    }
    Ok(out)
}

/// Encodes an integer key of the three-node exams so that byte order equals signed integer order.
#[must_use]
pub fn integer_key(key: i64) -> Bytes {
    Bytes::from(&(key.cast_unsigned() ^ SIGN).to_be_bytes()[..])
}

const SIGN: u64 = 1 << 63;

fn integer_of_key(key: &[u8]) -> Option<i64> {
    Some((u64::from_be_bytes(key.try_into().ok()?) ^ SIGN).cast_signed())
}

fn integer_of_value(value: &[u8]) -> Option<i64> {
    Some(i64::from_le_bytes(value.try_into().ok()?))
}

/// Kind, key and value of an entry; a Del stores the value 0.
fn operation(command: &[u8]) -> Option<(u8, i64, i64)> {
    match from_bytes::<Command>(command).ok()?.op {
        Op::Put(put) => Some((PUT, integer_of_key(&put.key)?, integer_of_value(&put.value)?)),
        Op::Del(delete) => match delete.keys {
            KeyRange::One(key) => Some((DEL, integer_of_key(&key)?, 0)),
            _ => None,
        },
        _ => None,
    }
}

fn live_keys<P: Policies, K: Rules>(member: &MemberOf<K, P>) -> Result<Vec<(Bytes, Bytes)>, ExamError> {
    let all = member.machine().range(&Range::new(KeyRange::all())).map_err(ExamError::Engine)?;
    Ok(all.kvs.into_iter().map(|kv| (Bytes::from(kv.key.as_slice()), kv.record.value)).collect())
}

fn count(count: usize) -> Result<[u8; 4], ExamError> {
    Ok(u32::try_from(count).map_err(|_| ExamError::CountTooLarge(count))?.to_le_bytes())
}
