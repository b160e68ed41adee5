//! Simulated clients: their state, and conversions between their calls and the store's commands and
//! responses.

use alloc::vec::Vec;

use crate::core::kv::{
    Compare, Delete, KeyRange, KeyValue, Op, Outcome, Put, Range, RangeOutcome, Relation, Response,
    SessionTag, SimpleOp, SimpleOutcome, Target, Txn, TxnOp, TxnOpOutcome,
};
use crate::core::raft::{Bytes, NodeId, RequestId};
use crate::sim::history::{Call, Found, Return, Step};

/// The state of a client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Session {
    /// The client has no session.
    None,
    /// The client has requested a session.
    Opening,
    /// The client has the session with this id.
    Open(crate::core::kv::ClientId),
}

/// A client. It has at most one pending operation.
#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) session: Session,
    /// The latest sequence number used in the session.
    pub(super) sequence: u64,
    pub(super) current: Option<Current>,
    /// Outstanding attempts of operations that another attempt has already completed.
    pub(super) stale_attempts: Vec<(RequestId, NodeId)>,
}

/// A client's pending operation.
#[derive(Clone, Debug)]
pub(super) struct Current {
    /// Identifies the operation within the run.
    pub(super) number: u64,
    /// The operation's index in the history. A request to open a session is not in the history.
    pub(super) history_index: Option<usize>,
    pub(super) kind: RequestKind,
    /// The outstanding attempts, each with the member that received it.
    pub(super) attempts: Vec<(RequestId, NodeId)>,
    /// Whether an attempt ended with an unknown outcome, and so may still take effect.
    pub(super) may_take_effect: bool,
}

/// The request that an operation sends to the cluster.
#[derive(Clone, Debug)]
pub(super) enum RequestKind {
    /// A linearizable read, which does not go through the log.
    Read(Vec<Bytes>),
    /// An encoded command, and the session tag that deduplicates its retries.
    Write { command: Bytes, tag: Option<SessionTag> },
}

impl Current {
    /// Whether a retry is safe. It is for a read, for a write in a session, and for a write whose attempts have all
    /// definitely failed.
    pub(super) fn may_retry(&self) -> bool {
        match &self.kind {
            RequestKind::Read(_) => true,
            RequestKind::Write { tag, .. } => {
                tag.is_some() || (!self.may_take_effect && self.attempts.is_empty())
            }
        }
    }
}

impl Client {
    pub(super) fn new() -> Client {
        Client { session: Session::None, sequence: 0, current: None, stale_attempts: Vec::new() }
    }
}

/// Converts a write call to a store operation.
pub(super) fn operation(compares: &[(Bytes, Option<Bytes>)], then: &[Step], otherwise: &[Step]) -> Op {
    match (compares, then) {
        ([], [Step::Put(key, value)]) => Op::Put(Put::new(key.clone(), value.clone())),
        ([], [Step::Delete(key)]) => Op::Del(Delete::new(KeyRange::One(key.clone()))),
        _ => Op::Txn(Txn {
            compares: compares.iter().map(|(key, value)| compare(key, value.as_ref())).collect(),
            then: then.iter().map(step).collect(),
            otherwise: otherwise.iter().map(step).collect(),
        }),
    }
}

fn compare(key: &Bytes, value: Option<&Bytes>) -> Compare {
    // A value comparison always fails on a missing key, so absence is tested as version 0.
    let target = value.cloned().map_or(Target::Version(0), Target::Value);
    Compare { keys: KeyRange::One(key.clone()), target, relation: Relation::Equal }
}

fn step(step: &Step) -> TxnOp {
    TxnOp::Simple(match step {
        Step::Put(key, value) => SimpleOp::Put(Put::new(key.clone(), value.clone())),
        Step::Delete(key) => SimpleOp::Delete(Delete::new(KeyRange::One(key.clone()))),
        Step::Get(key) => SimpleOp::Range(Range::new(KeyRange::One(key.clone()))),
    })
}

/// The range request for a read: a single key, or all keys if the read has several.
pub(super) fn range(keys: &[Bytes]) -> Range {
    Range::new(match keys {
        [key] => KeyRange::One(key.clone()),
        _ => KeyRange::all(),
    })
}

/// Converts the result of a read to its record in the history.
pub(super) fn read_return(keys: &[Bytes], outcome: &RangeOutcome) -> Return {
    let found = keys.iter().map(|key| {
        let kv = outcome.kvs.iter().find(|kv| kv.key.as_slice() == key.as_slice());
        (key.clone(), kv.map(found))
    });
    Return { succeeded: true, revision: None, found: found.collect() }
}

/// Converts the response to a write to its record in the history. Returns `None` if the store refused the write.
pub(super) fn write_return(call: &Call, response: &Response) -> Option<Return> {
    let Call::Write { then, otherwise, .. } = call else { return None };
    let (succeeded, outcomes) = match &response.outcome {
        Outcome::Put(_) | Outcome::Deleted(_) => (true, &[][..]),
        Outcome::Txn(txn) => (txn.succeeded, &txn.outcomes[..]),
        _ => return None,
    };
    let steps = if succeeded { then } else { otherwise };
    let mut seen = Vec::new();
    for (step, outcome) in steps.iter().zip(outcomes) {
        if let (Step::Get(key), TxnOpOutcome::Simple(SimpleOutcome::Range(range))) = (step, outcome) {
            seen.push((key.clone(), range.kvs.first().map(found)));
        }
    }
    Some(Return { succeeded, revision: Some(response.revision.0), found: seen })
}

/// Converts a stored key to its record in the history.
pub(super) fn found(kv: &KeyValue) -> Found {
    Found {
        value: kv.record.value.clone(),
        create_revision: kv.record.create_revision.0,
        mod_revision: kv.record.mod_revision.0,
        version: kv.record.version,
    }
}
