//! Translates etcd's KV requests into operations of the [state machine](crate::core::machine), and their outcomes into
//! responses.
//!
//! The store reads in key order and has no filters. This module filters, sorts and limits a range, in that
//! order. The count always covers the whole range.

use tonic::Status;

use crate::core::kv::{
    Compare, Delete, KeyRange, KeyValue, LeaseId, Put, Range, RangeOutcome, Refusal, Relation, Revision,
    Target,
};
use crate::core::machine::{Op, OpOutcome, Txn, TxnOutcome};
use crate::core::raft::Bytes;
use crate::server::api::backend::named_revision;
use crate::server::api::errors;
use crate::server::api::grpc::reply::{Field, Filter, Reply};
use crate::server::proto::{
    self, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, Request, RequestOp, ResponseHeader, SortOrder, SortTarget, TargetUnion,
    TxnRequest, TxnResponse,
};

fn keys(key: &[u8], range_end: &[u8]) -> Result<KeyRange, Status> {
    if key.is_empty() {
        Err(errors::empty_key())
    } else if range_end.is_empty() {
        Ok(KeyRange::One(key.into()))
    } else {
        Ok(KeyRange::of_pair(key.into(), range_end.into()))
    }
}

/// The field numbers of the keys in [`RangeResponse`], [`PutResponse`] and [`DeleteRangeResponse`].
const KVS: u8 = 2;
const PREV_KV: Field = Field { number: 2, keys_only: false };
const PREV_KVS: Field = Field { number: 3, keys_only: false };

/// The field number of the responses in [`TxnResponse`], and those of the variants of [`proto::Response`].
const RESPONSES: u8 = 3;
const RANGE: u8 = 1;
const PUT: u8 = 2;
const DELETE_RANGE: u8 = 3;
const TXN: u8 = 4;

// --- reads ---------------------------------------------------------------------------------------

/// A read that was checked.
#[derive(Clone, Debug)]
pub(super) struct Read {
    /// What to ask of the store.
    pub(super) range: Range,
    /// `None` for the latest revision.
    pub(super) revision: Option<Revision>,
    pub(super) shape: Shape,
}

/// What is made of the keys that the store found.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    /// The sort target, and whether the order is descending. `None` is the store's own order.
    pub(super) order: Option<(SortTarget, bool)>,
    /// `usize::MAX` if the client set none.
    pub(super) limit: usize,
    pub(super) field: Field,
    pub(super) filter: Filter,
}

impl Read {
    pub(super) fn of(request: &RangeRequest) -> Result<Read, Status> {
        let keys = keys(&request.key, &request.range_end)?;
        let order = SortOrder::try_from(request.sort_order).map_err(|_| errors::invalid_sort())?;
        let target = SortTarget::try_from(request.sort_target).map_err(|_| errors::invalid_sort())?;
        // Keys come in their order; any other target is sorted even if no order is asked for.
        let is_sorted = order != SortOrder::None;
        let order = match (target, order) {
            (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
            (target, order) => Some((target, order == SortOrder::Descend)),
        };
        let limit = usize::try_from(request.limit).unwrap_or(0);
        let modified = (request.min_mod_revision, request.max_mod_revision);
        let created = (request.min_create_revision, request.max_create_revision);
        let shape = Shape {
            order,
            limit: if limit == 0 { usize::MAX } else { limit },
            field: Field { number: KVS, keys_only: request.keys_only },
            filter: Filter { modified, created },
        };
        let is_plain = shape.is_plain();
        let range = Range {
            keys,
            limit: match limit as u64 {
                limit if is_plain => limit,
                // Where no order is named, etcd sorts what the limit leaves, and one more.
                limit if limit > 0 && !is_sorted && !shape.is_filtered() => limit + 1,
                _ => 0,
            },
            count_only: request.count_only,
            keys_only: request.keys_only && is_plain,
        };
        Ok(Read { range, revision: named_revision(request.revision), shape })
    }
}

/// A range response without its keys.
pub(super) fn range_response(header: ResponseHeader, more: bool, count: u64) -> Reply {
    Reply::of(&RangeResponse { header: Some(header), kvs: Vec::new(), more, count: count.cast_signed() })
}

impl Shape {
    /// Whether the store's own order and limit are what is asked for.
    pub(super) fn is_plain(self) -> bool {
        self.order.is_none() && !self.is_filtered()
    }

    fn is_filtered(self) -> bool {
        self.filter.modified != (0, 0) || self.filter.created != (0, 0)
    }

    /// Whether the reply or the sort needs the values.
    pub(super) fn needs_values(self) -> bool {
        !self.field.keys_only || matches!(self.order, Some((SortTarget::Value, _)))
    }

    /// The reply, from what the store found.
    pub(super) fn answer(self, found: RangeOutcome, header: ResponseHeader) -> Reply {
        let RangeOutcome { mut kvs, mut more, count } = found;
        kvs.retain(|kv| self.filter.passes(kv));
        more |= kvs.len() > self.limit;
        self.sort_and_limit(&mut kvs);
        range_response(header, more, count).with_list(self.field, kvs)
    }

    /// Sorts in place, with ties in the order of their keys, and drops the keys beyond the limit.
    pub(super) fn sort_and_limit(self, kvs: &mut Vec<KeyValue>) {
        if let Some((target, is_descending)) = self.order {
            kvs.sort_unstable_by(|a, b| {
                let ordering = match target {
                    SortTarget::Key => a.key.cmp(&b.key),
                    SortTarget::Version => a.record.version.cmp(&b.record.version),
                    SortTarget::Create => a.record.create_revision.cmp(&b.record.create_revision),
                    SortTarget::Mod => a.record.mod_revision.cmp(&b.record.mod_revision),
                    SortTarget::Value => a.record.value.cmp(&b.record.value),
                };
                (if is_descending { ordering.reverse() } else { ordering }).then_with(|| a.key.cmp(&b.key))
            });
        }
        kvs.truncate(self.limit);
    }
}

// --- changes -------------------------------------------------------------------------------------

fn put(request: PutRequest) -> Result<Put, Status> {
    if request.key.is_empty() {
        return Err(errors::empty_key());
    }
    let lease = LeaseId(request.lease);
    if request.ignore_value && !request.value.is_empty() {
        return Err(errors::refused(Refusal::ValueProvided));
    }
    if request.ignore_lease && lease != LeaseId::NONE {
        return Err(errors::refused(Refusal::LeaseProvided));
    }
    let PutRequest { key, value, prev_kv, ignore_value, ignore_lease, .. } = request;
    Ok(Put { key: Bytes::from(key), value: Bytes::from(value), lease, ignore_value, ignore_lease, prev_kv })
}

fn put_response(header: ResponseHeader, prev_kv: Option<KeyValue>) -> Reply {
    Reply::of(&PutResponse { header: Some(header), prev_kv: None })
        .with_list(PREV_KV, Vec::from_iter(prev_kv))
}

fn delete(request: &DeleteRangeRequest) -> Result<Delete, Status> {
    Ok(Delete { keys: keys(&request.key, &request.range_end)?, prev_kv: request.prev_kv })
}

fn delete_response(header: ResponseHeader, deleted: u64, prev_kvs: Vec<KeyValue>) -> Reply {
    let response =
        DeleteRangeResponse { header: Some(header), deleted: deleted.cast_signed(), prev_kvs: Vec::new() };
    Reply::of(&response).with_list(PREV_KVS, prev_kvs)
}

// --- transactions --------------------------------------------------------------------------------

/// The shapes of the reads in both branches of a transaction, in the order of its operations.
pub(super) struct Shapes {
    then: Vec<Step>,
    otherwise: Vec<Step>,
}

/// What turns the outcome of one operation into its reply.
pub(super) enum Step {
    Read(Shape),
    Write,
    Txn(Shapes),
}

/// Validates a request, and converts it. A transaction may have `budget` operations.
pub(super) fn operation(request: Request, budget: usize) -> Result<(Op, Step), Status> {
    Ok(match request {
        Request::Range(request) => {
            let Read { range, revision, shape } = Read::of(&request)?;
            (Op::Range(range, revision), Step::Read(shape))
        }
        Request::Put(request) => (Op::Put(put(request)?), Step::Write),
        Request::DeleteRange(request) => (Op::Delete(delete(&request)?), Step::Write),
        Request::Txn(request) => {
            let (txn, shapes) = nested(request, budget)?;
            (Op::Txn(txn), Step::Txn(shapes))
        }
    })
}

/// Whether all steps are serializable reads. Unlike in etcd, compares without any step are linearizable: their client has
/// not asked for less.
pub(super) fn is_serializable(request: &TxnRequest) -> bool {
    let is_local = |op: &RequestOp| matches!(&op.request, Some(Request::Range(range)) if range.serializable);
    let mut steps = request.success.iter().chain(&request.failure).peekable();
    steps.peek().is_some() && steps.all(is_local)
}

/// As in etcd, the longest list uses up a part of the `budget` of operations, and that is checked first.
fn nested(request: TxnRequest, budget: usize) -> Result<(Txn, Shapes), Status> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = budget.checked_sub(longest).ok_or_else(|| errors::refused(Refusal::TooManyOperations))?;
    let compares = compares(request.compare)?;
    let (then, then_steps) = branch(request.success, left)?;
    let (otherwise, otherwise_steps) = branch(request.failure, left)?;
    Ok((Txn { compares, then, otherwise }, Shapes { then: then_steps, otherwise: otherwise_steps }))
}

fn branch(requests: Vec<RequestOp>, budget: usize) -> Result<(Vec<Op>, Vec<Step>), Status> {
    let mut ops = Vec::with_capacity(requests.len());
    let mut steps = Vec::with_capacity(requests.len());
    for RequestOp { request } in requests {
        let (op, step) = operation(request.ok_or_else(|| errors::refused(Refusal::KeyNotFound))?, budget)?;
        ops.push(op);
        steps.push(step);
    }
    Ok((ops, steps))
}

fn compares(compares: Vec<proto::Compare>) -> Result<Vec<Compare>, Status> {
    compares.into_iter().map(compare).collect()
}

fn compare(compare: proto::Compare) -> Result<Compare, Status> {
    let unknown = |_| Status::invalid_argument("unknown compare result or target");
    let relation = match CompareResult::try_from(compare.result).map_err(unknown)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    // What is compared with is missing if it is zero: that is how protobuf writes zeros.
    let target = match (CompareTarget::try_from(compare.target).map_err(unknown)?, compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(version))) => Target::Version(version),
        (CompareTarget::Version, _) => Target::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(revision))) => {
            Target::CreateRevision(revision)
        }
        (CompareTarget::Create, _) => Target::CreateRevision(0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(revision))) => Target::ModRevision(revision),
        (CompareTarget::Mod, _) => Target::ModRevision(0),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Target::Value(Bytes::from(value)),
        (CompareTarget::Value, _) => Target::Value(Bytes::default()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(lease))) => Target::Lease(LeaseId(lease)),
        (CompareTarget::Lease, _) => Target::Lease(LeaseId::NONE),
    };
    Ok(Compare { keys: keys(&compare.key, &compare.range_end)?, relation, target })
}

impl Step {
    /// The reply to an operation. `header` has the revision after it.
    pub(super) fn answer(&self, outcome: OpOutcome, header: ResponseHeader) -> Reply {
        match (self, outcome) {
            (Step::Read(shape), OpOutcome::Range(found)) => shape.answer(found, header),
            (Step::Write, OpOutcome::Put(put)) => put_response(header, put.prev_kv),
            (Step::Write, OpOutcome::Deleted(delete)) => {
                delete_response(header, delete.deleted, delete.prev_kvs)
            }
            (Step::Txn(shapes), OpOutcome::Txn(outcome)) => {
                let after = header.revision;
                let mut current = (after - i64::from(outcome.outcomes.iter().any(changes))).max(0);
                shapes.respond(outcome, header, &mut current, after)
            }
            _ => unreachable!("outcomes mirror the steps"),
        }
    }
}

impl Shapes {
    /// Each operation reports the `current` revision, which becomes the one `after` the transaction at the first change.
    fn respond(&self, outcome: TxnOutcome, header: ResponseHeader, current: &mut i64, after: i64) -> Reply {
        let TxnOutcome { succeeded, outcomes } = outcome;
        let mut reply = Reply::of(&TxnResponse { header: Some(header), succeeded, responses: Vec::new() });
        for (step, outcome) in if succeeded { &self.then } else { &self.otherwise }.iter().zip(outcomes) {
            if matches!(step, Step::Write) && changes(&outcome) {
                *current = after;
            }
            let header = ResponseHeader { revision: *current, ..ResponseHeader::default() };
            let variant = match outcome {
                OpOutcome::Range(_) => RANGE,
                OpOutcome::Put(_) => PUT,
                OpOutcome::Deleted(_) => DELETE_RANGE,
                OpOutcome::Txn(_) => TXN,
            };
            let response = match (step, outcome) {
                // etcd leaves the header of a nested transaction empty.
                (Step::Txn(shapes), OpOutcome::Txn(nested)) => {
                    shapes.respond(nested, ResponseHeader::default(), current, after)
                }
                (step, outcome) => step.answer(outcome, header),
            };
            reply = reply.with_nested(RESPONSES, Reply::of(&()).with_nested(variant, response));
        }
        reply
    }
}

/// Whether an operation changed a key.
fn changes(outcome: &OpOutcome) -> bool {
    match outcome {
        OpOutcome::Range(_) => false,
        OpOutcome::Put(_) => true,
        OpOutcome::Deleted(delete) => delete.deleted > 0,
        OpOutcome::Txn(nested) => nested.outcomes.iter().any(changes),
    }
}
