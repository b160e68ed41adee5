//! Groups writes into transactions that fit the default limits of etcd and dkv.

use std::collections::{BTreeMap, BTreeSet};
use std::{mem, slice};

use crate::core::kv::TXN_OPS_MAX;
use crate::server::proto::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest, Request, RequestOp, TargetUnion,
    TxnRequest,
};

const BYTES_MAX: usize = 1 << 20;

/// A value and its lease.
pub(super) type Content = (Vec<u8>, i64);

/// A key and its new content. `None` deletes the key.
pub(super) type Write = (Vec<u8>, Option<Content>);

/// The last write of each key.
#[derive(Default)]
pub(super) struct Batch {
    writes: BTreeMap<Vec<u8>, Option<Content>>,
    size_bytes: usize,
}

/// The key is sent twice, because of its compare.
fn size_bytes(write: &Write) -> usize {
    let (key, content) = write;
    2 * key.len() + content.as_ref().map_or(0, |(value, _)| value.len())
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Adds writes, which stay together if one batch can hold them. Returns the batches that are full, in order.
    pub(super) fn add(&mut self, writes: Vec<Write>) -> Vec<Batch> {
        let mut full = Vec::from_iter(self.take_unless_fits(&writes));
        for write in writes {
            full.extend(self.take_unless_fits(slice::from_ref(&write)));
            self.size_bytes += size_bytes(&write);
            self.writes.insert(write.0, write.1);
        }
        full
    }

    /// Whether the batch has space for all of these writes.
    pub(super) fn fits(&self, writes: &[Write]) -> bool {
        self.writes.len() + writes.len() <= TXN_OPS_MAX
            && self.size_bytes + writes.iter().map(size_bytes).sum::<usize>() <= BYTES_MAX
    }

    fn take_unless_fits(&mut self, writes: &[Write]) -> Option<Batch> {
        (!self.fits(writes) && !self.is_empty()).then(|| mem::take(self))
    }

    /// The leases that must exist first.
    pub(super) fn leases(&self) -> BTreeSet<i64> {
        self.writes.values().flatten().map(|(_, lease)| *lease).filter(|lease| *lease != 0).collect()
    }

    /// A transaction that fails if one of its keys was put after `revision`. So it overwrites neither another client's
    /// value nor, if it arrives late, that of a later batch.
    pub(super) fn into_txn(self, revision: i64) -> TxnRequest {
        let mut txn = TxnRequest::default();
        for (key, content) in self.writes {
            txn.compare.push(Compare {
                result: CompareResult::Less.into(),
                target: CompareTarget::Mod.into(),
                key: key.clone(),
                target_union: Some(TargetUnion::ModRevision(revision + 1)),
                range_end: Vec::new(),
            });
            let request = match content {
                Some((value, lease)) => {
                    Request::Put(PutRequest { key, value, lease, ..PutRequest::default() })
                }
                None => Request::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
            };
            txn.success.push(RequestOp { request: Some(request) });
        }
        txn
    }
}
