//! Limits what one request deletes from a store that has its values in its index, before the request is proposed.
//!
//! Below feature level 3, a store on disk loads every record that an entry deletes or overwrites. It may be much larger
//! than the memory. From level 3 on, such an entry first has these records converted. That may take as much space as they
//! have, and so fill a disk for whose space the conversion waits.
//!
//! Left out: leases that expire, requests to a member in memory, and keys that other clients write between the check and
//! the entry.

use tonic::Status;

use super::Local;
use crate::core::kv::KeyRange;
use crate::core::machine::{IndexRow, Level, Removal, Tables, Usage};
use crate::server::api::errors;
use crate::server::api::grpc::budget::Share;
use crate::server::api::grpc::walk::Walk;

/// The limit while a conversion is paused. Below level 3 it is the size of the cache, if that is more.
const LIMIT_BYTES_MIN: u64 = 64 << 20;

/// The number of keys, if the request names each of them.
fn named_keys(removal: &Removal) -> Option<usize> {
    let Removal::Ranges(ranges) = removal else { return None };
    ranges.iter().all(|keys| matches!(keys, KeyRange::One(_))).then_some(ranges.len())
}

impl Local {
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
