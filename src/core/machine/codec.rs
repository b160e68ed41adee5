//! The encoding of commands and responses. Those of level 1 keep version 1, which [`codec::kv`](crate::core::codec::kv)
//! defines.
//!
//! ```text
//! command   version:1=2  0 raise level:1 digest:4 | 1 put | 2 txn | 3 compact revision:8 | 4 grant id:8 ttl:8
//!           | 5 revoke id:8 | 6 renew list(id:8) | 7 expire term:8 list(id:8 renewed:8) | 8 tick count:8
//!           | 9 configure setting | 10 read lease term:8 milliseconds:4 | 11 release term:8
//!           | 12 limit | 13 count a quota
//! limit     0 set quota | 1 remove prefix:bytes | 2 set rate limit | 3 remove principal
//! txn       compares:list  then:list(op)  otherwise:list(op)
//! op        0 range revision:option(8) | 1 put | 2 delete | 3 txn
//! response  version:1=2  revision:8  0 txn succeeded:flag list(result) | 1 renewed list(ttl:8) | 2 refusal | 3 shard:bytes
//!           | 4 geo:bytes | 5 over quota prefix:bytes resource:1 limit:8 used:8 added:8
//! result    0 range | 1 put | 2 deleted | 3 succeeded:flag list(result)
//! refusal   0 refusal of version 1 | 1 level | 2 compacted | 3 future | 4 no lease | 5 lease exists | 6 invalid ttl
//!           | 7 auth error:1 | 8 too many keys | 9 too many bytes | 10 lease full | 11 takeover error:1
//!           | 12 too many rules | 13 no rule
//! ```
//!
//! Transactions contain themselves, so their decoders limit the depth.
//!
//! A *level* is the cluster's feature level, which says which commands its members may log.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::command::{Command, LimitChange, Op, OpOutcome, Outcome, Refusal, Response, Txn, TxnOutcome};
use super::meta::Level;
use crate::core::codec::kv::{RESPONSE_VERSION, borrowed_put, wire_variants};
use crate::core::codec::{DecodeError, Reader, Wire, Writer, from_bytes};
use crate::core::kv::{self, LeaseId, Part, Put, SessionTag, TXN_OPS_MAX};
use crate::core::raft::{Bytes, Index};

const VERSION: u8 = 2;

/// A [`Command`] as it is read from a log entry.
pub(crate) enum Decoded<'a> {
    /// A put in the encoding of level 1. Most entries are such puts, so its key and value stay in the entry's bytes.
    Put {
        session: Option<SessionTag>,
        put: Put<Part<'a>>,
    },
    Other(Command),
}

impl Decoded<'_> {
    pub(crate) fn of_entry(bytes: &Bytes) -> Result<Decoded<'_>, DecodeError> {
        match borrowed_put(bytes) {
            Some((session, put)) => Ok(Decoded::Put { session, put }),
            None => from_bytes(bytes).map(Decoded::Other),
        }
    }
}

/// Decodes a read lease or its release. Any other command costs only a look at its tag.
pub(crate) fn read_lease_command(bytes: &[u8]) -> Option<Command> {
    if let [VERSION, 10 | 11, ..] = bytes { from_bytes(bytes).ok() } else { None }
}

/// The level of a [`Command::Raise`]. Any other command costs only a look at its tag.
pub(crate) fn raised_level(bytes: &[u8]) -> Option<Level> {
    if let [VERSION, 0, level, ..] = bytes { Some(Level(*level)) } else { None }
}

/// Whether the bytes begin as a [`Command::Renew`].
pub(crate) fn is_renewal(bytes: &[u8]) -> bool {
    bytes.starts_with(&[VERSION, 6])
}

/// The key of a put, or of the first compare of a transaction. The rest of the command is not checked.
#[cfg(feature = "server")]
pub(crate) fn first_key(bytes: &Bytes) -> Option<Bytes> {
    let offset = match **bytes {
        [VERSION, 1, ..] => 2,
        // After the count of compares, every kind of range has a tag and then its first key.
        [VERSION, 2, a, b, c, d, ..] if [a, b, c, d] != [0; 4] => 7,
        _ => return borrowed_put(bytes).map(|(_, put)| bytes.slice(put.key.start..put.key.end)),
    };
    let mut reader = Reader::new(bytes);
    reader.take(offset).ok()?;
    let length = reader.bytes().ok()?.len();
    Some(bytes.slice(reader.offset() - length..reader.offset()))
}

/// Consumes the version if it is 2, and returns whether it was.
fn take_version(reader: &mut Reader<'_>) -> bool {
    reader.clone().u8() == Ok(VERSION) && reader.u8().is_ok()
}

/// Writes a tag and the fields of its variant.
macro_rules! variant {
    ($out:ident, $tag:expr $(, $field:expr)*) => {{
        $out.put_u8($tag);
        $($field.encode($out);)*
    }};
}

impl Wire for Command {
    fn encode(&self, out: &mut Vec<u8>) {
        // A command of level 1 writes its own version, so that older releases can read it.
        if !matches!(self, Command::Store(_)) {
            out.put_u8(VERSION);
        }
        match self {
            Command::Store(command) => command.encode(out),
            Command::Raise { level, digest } => variant!(out, 0, level.0, digest),
            Command::Put(put) => variant!(out, 1, put),
            Command::Txn(txn) => variant!(out, 2, txn),
            Command::Compact(revision) => variant!(out, 3, revision),
            Command::Grant { id, ttl_seconds } => variant!(out, 4, id, ttl_seconds),
            Command::Revoke(id) => variant!(out, 5, id),
            Command::Renew(ids) => variant!(out, 6, ids),
            Command::Expire { term, leases } => variant!(out, 7, term, leases),
            Command::Tick(count) => variant!(out, 8, count),
            Command::Configure(setting) => variant!(out, 9, setting),
            Command::ReadLease { term, millis } => variant!(out, 10, term, millis),
            Command::ReleaseReadLease(term) => variant!(out, 11, term),
            Command::Limit(change) => variant!(out, 12, change),
            Command::CountQuota => variant!(out, 13),
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Command, DecodeError> {
        if !take_version(reader) {
            return kv::Command::decode(reader).map(Command::Store);
        }
        Ok(match reader.tag(14)? {
            0 => {
                // A member that does not know the level must stop, and not apply what follows by older rules.
                let unknown = reader.error("the cluster has a feature level that needs a later release");
                Command::Raise { level: Level::new(reader.u8()?).ok_or(unknown)?, digest: reader.u32()? }
            }
            1 => Command::Put(Wire::decode(reader)?),
            2 => Command::Txn(Wire::decode(reader)?),
            3 => Command::Compact(Wire::decode(reader)?),
            4 => Command::Grant { id: Wire::decode(reader)?, ttl_seconds: reader.u64()? },
            5 => Command::Revoke(Wire::decode(reader)?),
            6 => Command::Renew(Wire::decode(reader)?),
            7 => Command::Expire { term: Wire::decode(reader)?, leases: Wire::decode(reader)? },
            8 => Command::Tick(reader.u64()?),
            9 => Command::Configure(Wire::decode(reader)?),
            10 => Command::ReadLease { term: Wire::decode(reader)?, millis: reader.u32()? },
            11 => Command::ReleaseReadLease(Wire::decode(reader)?),
            12 => Command::Limit(Wire::decode(reader)?),
            _ => Command::CountQuota,
        })
    }
}

impl Wire for (LeaseId, Index) {
    const MIN_BYTES: usize = 16;

    fn encode(&self, out: &mut Vec<u8>) {
        let (lease, renewed) = self;
        lease.encode(out);
        renewed.encode(out);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok((LeaseId::decode(reader)?, Index::decode(reader)?))
    }
}

/// Decodes a list within a transaction at `depth`. No valid transaction is deeper than its limit on operations.
fn nested<T>(
    reader: &mut Reader<'_>,
    depth: usize,
    item: fn(&mut Reader<'_>, usize) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    if depth > TXN_OPS_MAX {
        return Err(reader.error("transactions are nested too deeply"));
    }
    (0..reader.counted(1)?).map(|_| item(reader, depth + 1)).collect()
}

fn op(reader: &mut Reader<'_>, depth: usize) -> Result<Op, DecodeError> {
    Ok(match reader.tag(4)? {
        0 => Op::Range(Wire::decode(reader)?, Wire::decode(reader)?),
        1 => Op::Put(Wire::decode(reader)?),
        2 => Op::Delete(Wire::decode(reader)?),
        _ => Op::Txn(Txn {
            compares: Wire::decode(reader)?,
            then: nested(reader, depth, op)?,
            otherwise: nested(reader, depth, op)?,
        }),
    })
}

impl Wire for Op {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Op::Range(range, revision) => variant!(out, 0, range, revision),
            Op::Put(put) => variant!(out, 1, put),
            Op::Delete(delete) => variant!(out, 2, delete),
            Op::Txn(txn) => variant!(out, 3, txn),
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Op, DecodeError> {
        op(reader, 1)
    }
}

fn op_outcome(reader: &mut Reader<'_>, depth: usize) -> Result<OpOutcome, DecodeError> {
    Ok(match reader.tag(4)? {
        0 => OpOutcome::Range(Wire::decode(reader)?),
        1 => OpOutcome::Put(Wire::decode(reader)?),
        2 => OpOutcome::Deleted(Wire::decode(reader)?),
        _ => OpOutcome::Txn(TxnOutcome {
            succeeded: reader.bool()?,
            outcomes: nested(reader, depth, op_outcome)?,
        }),
    })
}

impl Wire for OpOutcome {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            OpOutcome::Range(range) => variant!(out, 0, range),
            OpOutcome::Put(put) => variant!(out, 1, put),
            OpOutcome::Deleted(deleted) => variant!(out, 2, deleted),
            OpOutcome::Txn(txn) => variant!(out, 3, txn),
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<OpOutcome, DecodeError> {
        op_outcome(reader, 1)
    }
}

impl Wire for Response {
    const MIN_BYTES: usize = 10;

    fn encode(&self, out: &mut Vec<u8>) {
        // An outcome of level 1 keeps its old encoding, because the member that asked may run an older release.
        let version = if let Outcome::Store(_) = self.outcome { RESPONSE_VERSION } else { VERSION };
        variant!(out, version, self.revision);
        match &self.outcome {
            Outcome::Store(outcome) => outcome.encode(out),
            Outcome::Txn(txn) => variant!(out, 0, txn),
            Outcome::Renewed(ttls) => variant!(out, 1, ttls),
            Outcome::Refused(refusal) => variant!(out, 2, refusal),
            Outcome::Shard(reply) => variant!(out, 3, reply),
            Outcome::Geo(reply) => variant!(out, 4, reply),
            Outcome::OverQuota(excess) => variant!(out, 5, excess),
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Response, DecodeError> {
        if !take_version(reader) {
            return kv::Response::decode(reader).map(Response::from);
        }
        let revision = Wire::decode(reader)?;
        let outcome = match reader.tag(6)? {
            0 => Outcome::Txn(Wire::decode(reader)?),
            1 => Outcome::Renewed(Wire::decode(reader)?),
            2 => Outcome::Refused(Wire::decode(reader)?),
            3 => Outcome::Shard(Wire::decode(reader)?),
            4 => Outcome::Geo(Wire::decode(reader)?),
            _ => Outcome::OverQuota(Box::new(Wire::decode(reader)?)),
        };
        Ok(Response { revision, outcome })
    }
}

wire_variants! {
    Refusal, 1, {
        0 => Store { 0: refusal };
        1 => LevelTooLow {};
        2 => Compacted {};
        3 => FutureRevision {};
        4 => LeaseNotFound {};
        5 => LeaseExists {};
        6 => InvalidTtl {};
        7 => Auth { 0: error };
        8 => TooManyKeys {};
        9 => TooManyBytes {};
        10 => LeaseFull {};
        11 => Takeover { 0: error };
        12 => TooManyRules {};
        13 => RuleNotFound {};
    }
    LimitChange, 2, {
        0 => SetQuota { 0: quota };
        1 => RemoveQuota { 0: prefix };
        2 => SetRate { 0: limit };
        3 => RemoveRate { 0: principal };
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;
    use crate::core::codec::to_bytes;
    use crate::core::kv::{Compare, KeyRange, Relation, Target};

    #[test]
    fn the_first_key_is_that_of_the_put_or_of_the_first_compare() {
        let put = || Put::new("key", "value");
        let txn = |keys: Option<KeyRange>| {
            let compare = |keys| Compare { keys, relation: Relation::Equal, target: Target::Version(0) };
            let compares = Vec::from_iter(keys.map(compare));
            Command::Txn(Txn { compares, then: vec![Op::Put(put())], otherwise: Vec::new() })
        };
        let commands = [
            (kv::Command::new(kv::Op::Put(put())).into(), Some("key")),
            (Command::Put(put()), Some("key")),
            (txn(Some(KeyRange::One("one".into()))), Some("one")),
            (txn(Some(KeyRange::Between("from".into(), "until".into()))), Some("from")),
            (txn(None), None),
            (Command::Tick(1), None),
        ];
        for (command, expected) in commands {
            let bytes = Bytes::from(to_bytes(&command));
            assert_eq!(first_key(&bytes), expected.map(Bytes::from), "{command:?}");
            assert_eq!(first_key(&bytes.slice(0..7)), None);
        }
    }
}
