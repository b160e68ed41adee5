//! Looks at what a request deletes, before it is proposed.
//!
//! A large delete [waits for its turn](crate::server::node::quota::deletes). One from a store that has its values in its index
//! may be refused.
//!
//! Below feature level 3, a store on disk loads every record that an entry deletes or overwrites. It may be much larger
//! than the memory. From level 3 on, such an entry first has these records converted. That may take as much space as they
//! have, and so fill a disk for whose space the conversion waits.
//!
//! Left out: leases that expire, requests to a member in memory, and keys that other clients write between the check and
//! the entry.

use tokio::sync::MutexGuard;
use tonic::Status;

use super::Local;
use crate::core::kv::KeyRange;
use crate::core::machine::{IndexRow, Level, Op, Removal, Tables, Txn, Usage, for_each_op};
use crate::server::api::errors;
use crate::server::api::grpc::budget::Share;
use crate::server::api::grpc::walk::Walk;
use crate::server::node::quota::deletes;

/// The limit while a conversion is paused. Below level 3 it is the size of the cache, if that is more.
const LIMIT_BYTES_MIN: u64 = 64 << 20;

/// The number of keys, if the request names each of them.
fn named_keys(removal: &Removal) -> Option<usize> {
    let Removal::Ranges(ranges) = removal else { return None };
    ranges.iter().all(|keys| matches!(keys, KeyRange::One(_))).then_some(ranges.len())
}

/// The ranges that any branch of a transaction deletes. Single keys are left out.
pub(super) fn deleted_ranges(txn: &Txn) -> Vec<KeyRange> {
    let mut ranges = Vec::new();
    for_each_op(txn, &mut |op| {
        if let Op::Delete(delete) = op
            && !matches!(delete.keys, KeyRange::One(_))
        {
            ranges.push(delete.keys.clone());
        }
    });
    ranges
}

impl Local {
    /// Waits for the turn of a request that deletes these ranges, if it needs one. Dropping the result ends the turn.
    pub(super) async fn delete_turn(
        &self,
        ranges: Vec<KeyRange>,
        share: &Share,
    ) -> Result<Option<MutexGuard<'_, ()>>, Status> {
        let client = &self.member.client;
        let small_keys = client.small_delete_keys();
        let removal = Removal::Ranges(ranges);
        let is_large =
            move |view: &Walk<'_>| Ok(removal.exceeds(view, |key, _| deletes::weight(key), small_keys)?);
        if !share.walk(&client.view(), true, is_large).await? {
            return Ok(None);
        }
        client.delete_turn().await.map(Some).map_err(errors::failed)
    }

    /// Refuses a request that deletes more than a member on disk can hold in memory.
    pub(super) async fn check_deletion(
        &self,
        deletion: impl FnOnce() -> Removal,
        share: &Share,
    ) -> Result<(), Status> {
        let engine = self.member.client.engine();
        let is_paused = self.member.client.engine_monitor().conversion_needs_bytes().is_some();
        if !engine.is_on_disk() || (!is_paused && self.member.client.level() >= Level::QUEUES) {
            return Ok(());
        }
        let (limit_bytes, condition) = if is_paused {
            (LIMIT_BYTES_MIN, "whose store waits for disk space to be converted")
        } else {
            (engine.cache_bytes.max(LIMIT_BYTES_MIN), "below feature level 3")
        };
        let deletion = deletion();
        let view = match named_keys(&deletion) {
            Some(count) if ((count * share.limits().record_bytes) as u64) < limit_bytes => return Ok(()),
            Some(_) => self.member.client.view(),
            // The view of a member that is behind may lack any number of keys.
            None => self.member.read().await?,
        };
        if view.usage().live_bytes <= limit_bytes {
            return Ok(());
        }
        let size = |key: &[u8], row: &IndexRow| Usage::of_key(key.len(), row.inline_bytes());
        let check = move |view: &Walk<'_>| match deletion {
            _ if !deletion.exceeds(view, size, limit_bytes)? => Ok(()),
            Removal::Ranges(_) => {
                Err(errors::deletes_too_much(limit_bytes, condition, "delete smaller ranges"))
            }
            Removal::Leases(_) => Err(errors::deletes_too_much(
                limit_bytes,
                condition,
                "delete the lease's keys in smaller ranges first",
            )),
        };
        share.walk(&view, true, check).await
    }
}
