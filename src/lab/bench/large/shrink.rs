//! Deletes three quarters of the keys, compacts the history, and waits until the members have freed the disk space.

use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::member::Member;
use super::pods::key;
use super::{Bench, POLL, PROBE_KEY};
use crate::lab::bench::load::Measurement;
use crate::lab::bench::{Error, request, steady};
use crate::server::proto::counting::Skipped;
use crate::server::proto::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest, method,
};

/// More than a member counts for a key besides its name and its value.
const KEY_OVERHEAD_BYTES: u64 = 256;

/// The probes per second. Each is a put and then a linearizable read.
const PROBE_RATE: u32 = 50;

/// A size has changed if it differs by a hundredth and by this much. The probes add less.
const CHANGE_BYTES: u64 = 1 << 20;

/// How the members shrank.
#[derive(Serialize)]
pub(crate) struct Shrunk {
    pub(crate) live_bytes: u64,
    pub(crate) delete_s: f64,
    /// The time from the compaction to the last change of a size.
    pub(crate) settle_s: f64,
    /// The longest latency of a probe is the longest pause of service.
    pub(crate) probes: Measurement,
    pub(crate) members: Vec<Space>,
}

/// What a member uses at the end.
#[derive(Serialize)]
pub(crate) struct Space {
    pub(crate) name: String,
    pub(crate) disk_bytes: u64,
    pub(crate) disk_over_live: f64,
    pub(crate) peak_memory_bytes: u64,
}

impl Bench<'_> {
    pub(super) async fn shrink(&self, running: &[Member]) -> Result<Shrunk, Error> {
        let probe = || {
            let channel = self.members[0].channel.clone();
            async move {
                let put = PutRequest { key: PROBE_KEY.to_vec(), ..PutRequest::default() };
                request::<_, Skipped>(&channel, method::kv::PUT, put).await?;
                let get = RangeRequest { key: PROBE_KEY.to_vec(), ..RangeRequest::default() };
                request::<_, Skipped>(&channel, method::kv::RANGE, get).await.map(drop)
            }
        };
        let work = async {
            let start = Instant::now();
            let live_keys = self.delete().await?;
            let delete_s = start.elapsed().as_secs_f64();
            let revision = self.members[0].wait_for_read(self.settings).await?;
            let compact = CompactionRequest { revision, physical: false };
            request::<_, Skipped>(&self.members[0].channel, method::kv::COMPACT, compact).await?;
            Ok((live_keys, delete_s, self.limited("freeing the disk space", self.settle(running)).await?))
        };
        let ((live_keys, delete_s, settle_s), probes) = steady::during(PROBE_RATE, probe, work).await?;
        self.check_count(live_keys).await?;

        let live_bytes = live_keys * self.dataset.pair_bytes();
        let mut members = Vec::new();
        for member in running {
            let disk_bytes = member.disk_bytes();
            let peak_memory_bytes = member.check().await?;
            let disk_over_live = disk_bytes as f64 / live_bytes as f64;
            members.push(Space { name: member.name.clone(), disk_bytes, disk_over_live, peak_memory_bytes });
        }
        Ok(Shrunk { live_bytes, delete_s, settle_s, probes, members })
    }

    /// Divides the keys into groups, and deletes the first three quarters of each. Returns the number of keys left.
    async fn delete(&self) -> Result<u64, Error> {
        let keys = self.dataset.keys;
        let group_keys =
            4 * (self.settings.delete_bytes / 3 / (self.dataset.pair_bytes() + KEY_OVERHEAD_BYTES)).max(1);
        let mut live_keys = keys;
        for first in (0..keys).step_by(group_keys as usize) {
            let count = group_keys.min(keys - first) * 3 / 4;
            let delete =
                DeleteRangeRequest { key: key(first), range_end: key(first + count), prev_kv: false };
            let DeleteRangeResponse { .. } =
                request(&self.members[0].channel, method::kv::DELETE_RANGE, delete).await?;
            live_keys -= count;
            self.progress.show(format_args!("deleting: {live_keys} of {keys} keys are left"));
        }
        Ok(live_keys)
    }

    /// Waits until no member's history or disk space changes any more. Returns the seconds until the last change.
    async fn settle(&self, running: &[Member]) -> Result<f64, Error> {
        let start = Instant::now();
        let mut changed_at = start;
        let mut before = vec![0; 2 * running.len()];
        while changed_at.elapsed() < self.settings.settle {
            let mut sizes = Vec::new();
            for member in running {
                sizes.extend([member.disk_bytes(), member.status().await?.db_size_in_use.cast_unsigned()]);
            }
            self.progress.show(format_args!(
                "compacting: {} MiB on disk, {} MiB in use",
                sizes[0] >> 20,
                sizes[1] >> 20
            ));
            if sizes.iter().zip(&before).any(|(new, old)| new.abs_diff(*old) > CHANGE_BYTES.max(old / 100)) {
                changed_at = Instant::now();
                before = sizes;
            }
            sleep(POLL).await;
        }
        Ok((changed_at - start).as_secs_f64())
    }
}
