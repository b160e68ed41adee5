//! Limits what one request deletes from a store on disk, before the request is proposed.
//!
//! An entry is applied in memory, and every record that it deletes or overwrites moves into the history. A store on disk
//! may be much larger than the memory. A delete of most of it would stop every member, and again after each restart.
//!
//! Left out: leases that expire, requests to a member in memory, and keys that other clients write between the check and
//! the entry.

use tonic::Status;

use super::Local;
use crate::api::errors;
use crate::api::grpc::budget::Share;
use crate::api::grpc::walk::Walk;
use crate::kv::{EngineError, KeyRange, KeyValue, LeaseId, View};
use crate::machine::{KeyUse, Lease, Tables, Txn, Usage, for_each_op};

/// The limit is the size of the cache, but at least this.
const LIMIT_BYTES_MIN: u64 = 64 << 20;

/// The records that a request may move into the history.
pub(super) enum Deletion {
    Ranges(Vec<KeyRange>),
    Lease(LeaseId),
}

impl Deletion {
    /// Counts both branches. A put counts because it replaces a value.
    pub(super) fn of_txn(txn: &Txn) -> Deletion {
        let mut ranges = Vec::new();
        for_each_op(txn, &mut |op| match op.key_use() {
            KeyUse::Deletes(keys) => ranges.push(keys.clone()),
            KeyUse::Sets(key) => ranges.push(KeyRange::One(key.clone())),
            KeyUse::Reads(_) | KeyUse::Nested(_) => {}
        });
        Deletion::Ranges(ranges)
    }

    /// The number of keys, if the request names each of them.
    fn named_keys(&self) -> Option<usize> {
        let Deletion::Ranges(ranges) = self else { return None };
        ranges.iter().all(|keys| matches!(keys, KeyRange::One(_))).then_some(ranges.len())
    }

    fn exceeds(&self, view: &Walk<'_>, limit_bytes: u64) -> Result<bool, EngineError> {
        match self {
            Deletion::Ranges(ranges) => exceed(ranges.iter().flat_map(|keys| view.range(keys)), limit_bytes),
            Deletion::Lease(id) => {
                let records = Lease::keys(view, *id).map(|key| view.get(&key?));
                exceed(records.filter_map(Result::transpose), limit_bytes)
            }
        }
    }
}

/// Whether the keys exceed the limit, counted as for the quota. Reads no further than the limit.
fn exceed(
    kvs: impl Iterator<Item = Result<KeyValue, EngineError>>,
    limit_bytes: u64,
) -> Result<bool, EngineError> {
    let mut usage = Usage::default();
    for kv in kvs {
        let KeyValue { key, record } = kv?;
        usage.replace_key(key.len(), None, Some(record.value.len()));
        if usage.live_bytes > limit_bytes {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Local {
    /// Refuses a request that deletes more than a member on disk can hold in memory.
    pub(super) async fn check_deletion(
        &self,
        deletion: impl FnOnce() -> Deletion,
        share: &Share,
    ) -> Result<(), Status> {
        let engine = self.member.client.engine();
        if !engine.is_on_disk() {
            return Ok(());
        }
        let (deletion, limit_bytes) = (deletion(), engine.cache_bytes.max(LIMIT_BYTES_MIN));
        let view = match deletion.named_keys() {
            Some(count) if ((count * share.record_bytes()) as u64) < limit_bytes => return Ok(()),
            Some(_) => self.member.client.view(),
            // The view of a member that is behind may lack any number of keys.
            None => self.member.read().await?,
        };
        if view.usage().live_bytes <= limit_bytes {
            return Ok(());
        }
        let check = move |view: &Walk<'_>| match deletion {
            _ if !deletion.exceeds(view, limit_bytes)? => Ok(()),
            Deletion::Ranges(_) => Err(errors::deletes_too_much(limit_bytes, "delete smaller ranges")),
            Deletion::Lease(_) => {
                Err(errors::deletes_too_much(limit_bytes, "delete the lease's keys in smaller ranges first"))
            }
        };
        share.walk(&view, true, check).await
    }
}
