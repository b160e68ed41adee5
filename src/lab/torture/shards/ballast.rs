//! Fills the target of a move for a few seconds, so that moves are refused and undone for lack of space.

use std::time::Duration;

use tokio::time::Instant;

use super::call_at;
use crate::core::shard::{Slots, slot_of};
use crate::server::proto::dkv::GroupReport;
use crate::server::proto::{DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, method};

const VALUE_BYTES: u64 = 128 << 10;

/// A group with a larger quota is left alone.
const QUOTA_BYTES_MAX: u64 = 32 << 20;

/// Longer than a move waits for space.
const LIFETIME: Duration = Duration::from_secs(8);

/// Keys that no check reads.
pub(super) struct Ballast {
    prefix: String,
    until: Instant,
}

impl Ballast {
    /// Takes a group to 95% of its quota, if that is small. The clients can still write to it.
    pub(super) async fn add(address: &str, group: &GroupReport) -> Option<Ballast> {
        let (_, state) = group.leader().filter(|(_, state)| state.quota_bytes <= QUOTA_BYTES_MAX)?;
        let slots: Slots = group.slots.parse().ok()?;
        let mut prefixes = (0..u16::MAX).map(|tag| format!("ballast/{{{tag}}}"));
        let prefix = prefixes.find(|prefix| slots.contains(slot_of(prefix.as_bytes())))?;
        for number in 0..(state.quota_bytes / 20 * 19).saturating_sub(state.size_bytes) / VALUE_BYTES {
            let key = format!("{prefix}/{number}").into();
            let value = vec![0; VALUE_BYTES as usize];
            let put = PutRequest { key, value, ..PutRequest::default() };
            if call_at::<_, PutResponse>(address, method::kv::PUT, None, put).await.is_err() {
                break;
            }
        }
        Some(Ballast { prefix, until: Instant::now() + LIFETIME })
    }

    /// Deletes the keys if their time is over. Returns the ballast if it is still there.
    pub(super) async fn expire(self, address: &str) -> Option<Ballast> {
        let [key, range_end] = ['/', '0'].map(|end| format!("{}{end}", self.prefix).into());
        let request = DeleteRangeRequest { key, range_end, prev_kv: false };
        let delete = call_at::<_, DeleteRangeResponse>(address, method::kv::DELETE_RANGE, None, request);
        (Instant::now() < self.until || delete.await.is_err()).then_some(self)
    }
}
