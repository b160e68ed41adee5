//! Translates etcd's KV requests into operations of the [store](crate::kv), and their outcomes into
//! responses.
//!
//! The store reads in key order and has no filters. This module filters, sorts and limits a range, in that
//! order. The count always covers the whole range.
//!
//! Left out: reads at earlier revisions, which the store does not keep.

use tonic::Status;

use super::errors;
use super::messages::{
    self, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, Request, RequestOp, ResponseHeader, SortOrder, SortTarget, TargetUnion,
    TxnRequest, TxnResponse,
};
use super::reply::{Field, Reply};
use crate::kv::{
    Compare, Delete, KeyRange, KeyValue, LeaseId, Put, Range, RangeOutcome, Refusal, Relation, SimpleOp,
    SimpleOutcome, TXN_OPS_MAX, Target, Txn, TxnOp, TxnOpOutcome, TxnOutcome,
};
use crate::raft::Bytes;

fn keys(key: &[u8], range_end: &[u8]) -> Result<KeyRange, Status> {
    if key.is_empty() {
        Err(errors::empty_key())
    } else {
        Ok(KeyRange::of_pair(key.into(), range_end.into()))
    }
}

/// The field numbers of the keys in [`RangeResponse`], [`PutResponse`] and [`DeleteRangeResponse`].
const KVS: u8 = 2;
const PREV_KV: Field = Field { number: 2, keys_only: false };
const PREV_KVS: Field = Field { number: 3, keys_only: false };

/// The field number of the responses in [`TxnResponse`], and those of the variants of [`messages::Response`].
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
    /// 0 for the present.
    pub(super) revision: i64,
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

/// The least and the greatest revisions of the keys that a read returns. 0 is no bound.
#[derive(Clone, Copy, Debug)]
pub(super) struct Filter {
    modified: (i64, i64),
    created: (i64, i64),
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
        Ok(Read { range, revision: request.revision.max(0), shape })
    }

    /// The reply, from what the store found.
    fn answer(&self, found: RangeOutcome, header: ResponseHeader) -> Reply {
        let RangeOutcome { mut kvs, mut more, count } = found;
        kvs.retain(|kv| self.shape.filter.passes(kv));
        more |= kvs.len() > self.shape.limit;
        self.shape.sort_and_limit(&mut kvs);
        range_response(header, more, count).with_list(self.shape.field, kvs)
    }
}

/// A range response without its keys.
pub(super) fn range_response(header: ResponseHeader, more: bool, count: u64) -> Reply {
    Reply::of(&RangeResponse { header: Some(header), kvs: Vec::new(), more, count: count.cast_signed() })
}

impl Shape {
    /// Whether the store's own order and limit are what is asked for.
    fn is_plain(self) -> bool {
        self.order.is_none() && !self.is_filtered()
    }

    fn is_filtered(self) -> bool {
        self.filter.modified != (0, 0) || self.filter.created != (0, 0)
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

impl Filter {
    pub(super) fn passes(self, KeyValue { record, .. }: &KeyValue) -> bool {
        let within = |(least, most): (i64, i64), revision: i64| {
            (least == 0 || revision >= least) && (most == 0 || revision <= most)
        };
        within(self.modified, record.mod_revision.0.cast_signed())
            && within(self.created, record.create_revision.0.cast_signed())
    }
}

// --- changes -------------------------------------------------------------------------------------

pub(super) fn put(request: PutRequest) -> Result<Put, Status> {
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

pub(super) fn put_response(header: ResponseHeader, prev_kv: Option<KeyValue>) -> Reply {
    Reply::of(&PutResponse { header: Some(header), prev_kv: None })
        .with_list(PREV_KV, Vec::from_iter(prev_kv))
}

pub(super) fn delete(request: &DeleteRangeRequest) -> Result<Delete, Status> {
    Ok(Delete { keys: keys(&request.key, &request.range_end)?, prev_kv: request.prev_kv })
}

pub(super) fn delete_response(header: ResponseHeader, deleted: u64, prev_kvs: Vec<KeyValue>) -> Reply {
    let response =
        DeleteRangeResponse { header: Some(header), deleted: deleted.cast_signed(), prev_kvs: Vec::new() };
    Reply::of(&response).with_list(PREV_KVS, prev_kvs)
}

// --- transactions --------------------------------------------------------------------------------

/// A transaction, and what is to be made of the reads in it.
pub(super) struct Transaction {
    /// What to propose.
    pub(super) txn: Txn,
    /// What its answer is read with.
    pub(super) reads: Reads,
}

/// The reads of both lists, in the order of the steps.
pub(super) struct Reads {
    then: Vec<Step>,
    otherwise: Vec<Step>,
}

pub(super) enum Step {
    Read(Read),
    Write,
    Txn(Reads),
}

impl Reads {
    pub(super) fn taken(&self, succeeded: bool) -> &[Step] {
        if succeeded { &self.then } else { &self.otherwise }
    }
}

/// What a transaction leaves of the number of operations that it may have, for those nested in it. Looked at first, as in
/// etcd.
fn room(request: &TxnRequest, room: usize) -> Result<usize, Status> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    room.checked_sub(longest).ok_or_else(|| errors::refused(Refusal::TooManyOperations))
}

pub(super) fn transaction(request: TxnRequest) -> Result<Transaction, Status> {
    let room = room(&request, TXN_OPS_MAX)?;
    let step = |request| step(request, room);
    let compares = compares(request.compare)?;
    let (then, then_reads) = steps(request.success, step)?;
    let (otherwise, otherwise_reads) = steps(request.failure, step)?;
    let txn = Txn { compares, then, otherwise };
    txn.check().map_err(errors::refused)?;
    Ok(Transaction { txn, reads: Reads { then: then_reads, otherwise: otherwise_reads } })
}

fn steps<O>(
    ops: Vec<RequestOp>,
    step: impl Fn(Request) -> Result<(O, Step), Status>,
) -> Result<(Vec<O>, Vec<Step>), Status> {
    let missing = || errors::refused(Refusal::KeyNotFound);
    ops.into_iter().map(|op| step(op.request.ok_or_else(missing)?)).collect()
}

fn step(request: Request, left: usize) -> Result<(TxnOp, Step), Status> {
    let Request::Txn(nested) = request else {
        return simple_step(request).map(|(op, step)| (TxnOp::Simple(op), step));
    };
    room(&nested, left)?;
    let compares = compares(nested.compare)?;
    let (then, then_reads) = steps(nested.success, simple_step)?;
    let (otherwise, otherwise_reads) = steps(nested.failure, simple_step)?;
    let reads = Reads { then: then_reads, otherwise: otherwise_reads };
    Ok((TxnOp::Txn(Txn { compares, then, otherwise }), Step::Txn(reads)))
}

fn simple_step(request: Request) -> Result<(SimpleOp, Step), Status> {
    Ok(match request {
        Request::Range(request) => {
            let read = Read::of(&request)?;
            (SimpleOp::Range(read.range.clone()), Step::Read(read))
        }
        Request::Put(request) => (SimpleOp::Put(put(request)?), Step::Write),
        Request::DeleteRange(request) => (SimpleOp::Delete(delete(&request)?), Step::Write),
        Request::Txn(_) => return Err(errors::nested_too_deep()),
    })
}

fn compares(compares: Vec<messages::Compare>) -> Result<Vec<Compare>, Status> {
    compares.into_iter().map(compare).collect()
}

fn compare(compare: messages::Compare) -> Result<Compare, Status> {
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

impl Reads {
    /// The answer to the whole, whose header has the revision after it.
    pub(super) fn answer(&self, outcome: TxnOutcome, header: ResponseHeader) -> Reply {
        let succeeded = outcome.succeeded;
        let has_changed = outcome.outcomes.iter().any(|outcome| match outcome {
            TxnOpOutcome::Simple(outcome) => changes(outcome),
            TxnOpOutcome::Txn(nested) => nested.outcomes.iter().any(changes),
        });
        // Each step tells the revision as it was when its turn came.
        let mut at = At { revision: header.revision - i64::from(has_changed), has_changed: false };
        let steps = self.taken(succeeded).iter().zip(outcome.outcomes);
        let responses = steps.map(|(step, outcome)| match (step, outcome) {
            (Step::Txn(reads), TxnOpOutcome::Txn(nested)) => {
                let steps = reads.taken(nested.succeeded).iter().zip(nested.outcomes);
                let responses = steps.map(|(step, outcome)| at.response(step, outcome));
                // etcd leaves the header of a nested transaction empty.
                (TXN, txn_response(ResponseHeader::default(), nested.succeeded, responses))
            }
            (step, TxnOpOutcome::Simple(outcome)) => at.response(step, outcome),
            (_, TxnOpOutcome::Txn(_)) => unreachable!("outcomes mirror the steps"),
        });
        txn_response(header, succeeded, responses)
    }
}

/// Each response comes with the field number of its variant.
fn txn_response(
    header: ResponseHeader,
    succeeded: bool,
    responses: impl Iterator<Item = (u8, Reply)>,
) -> Reply {
    let empty = Reply::of(&TxnResponse { header: Some(header), succeeded, responses: Vec::new() });
    responses.fold(empty, |txn, (variant, response)| {
        txn.with_nested(RESPONSES, Reply::of(&()).with_nested(variant, response))
    })
}

/// Whether a step changed a key.
fn changes(outcome: &SimpleOutcome) -> bool {
    match outcome {
        SimpleOutcome::Range(_) => false,
        SimpleOutcome::Put(_) => true,
        SimpleOutcome::Deleted(outcome) => outcome.deleted > 0,
    }
}

/// Where in a transaction a step is.
struct At {
    /// Before the transaction.
    revision: i64,
    has_changed: bool,
}

impl At {
    /// Steps know the revision alone.
    fn header(&self) -> ResponseHeader {
        ResponseHeader { revision: self.revision + i64::from(self.has_changed), ..ResponseHeader::default() }
    }

    fn response(&mut self, step: &Step, outcome: SimpleOutcome) -> (u8, Reply) {
        self.has_changed |= changes(&outcome);
        let header = self.header();
        match (step, outcome) {
            (Step::Read(read), SimpleOutcome::Range(found)) => (RANGE, read.answer(found, header)),
            (_, SimpleOutcome::Put(outcome)) => (PUT, put_response(header, outcome.prev_kv)),
            (_, SimpleOutcome::Deleted(outcome)) => {
                (DELETE_RANGE, delete_response(header, outcome.deleted, outcome.prev_kvs))
            }
            (_, SimpleOutcome::Range(_)) => unreachable!("outcomes mirror the steps"),
        }
    }
}
