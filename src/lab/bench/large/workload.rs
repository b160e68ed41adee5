//! The phases that follow the fill on one member, of etcd or dkv: updates, lists, a delete, a compaction and a restart.

use tokio::time::{Instant, timeout};

use super::cost::{Step, Work};
use super::pods::key;
use super::update::Revisions;
use super::{Bench, Error, Event, Phase, Report, SILENCE_MAX};
use crate::lab::bench::keys::{List, Pager};
use crate::lab::bench::load::Requester;
use crate::server::proto::counting::Skipped;
use crate::server::proto::{CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, method};

/// A page has this many keys, if they fit into [`PAGE_BYTES`] with their values.
const PAGE_KEYS: u64 = 500;
const PAGE_BYTES: u64 = 8 << 20;

/// A page without values has this many keys, and takes about 3 MiB.
const KEYS_ONLY_PAGE_KEYS: u64 = 50_000;

impl Bench<'_> {
    /// Runs the chosen phases. A failed one is reported, and the next one runs.
    pub(super) async fn workload(&self, mut revisions: Revisions, report: &mut Report) -> Result<(), Error> {
        let keys = self.dataset.keys;
        let quarter = self.dataset.keys.div_ceil(4);
        for phase in Phase::KUBERNETES.into_iter().filter(|phase| self.settings.has(*phase)) {
            let work = async {
                match phase {
                    Phase::Update => self.update(std::mem::take(&mut revisions)).await,
                    Phase::List => self.list(quarter, false).await,
                    Phase::Keys => self.list(keys, true).await,
                    Phase::Delete => self.delete_first(quarter).await,
                    Phase::Compact => self.compact().await,
                    _ => self.restart_last().await,
                }
            };
            let result = self.measure(work).await;
            let error = result.as_ref().err().map(Error::to_string);
            let step = Step { phase, cost: result.ok(), error };
            self.notify(Event::Step(&step));
            report.phases.push(step);
            self.check_members().await?;
        }
        Ok(())
    }

    /// Lists the first `keys` keys in pages, at one revision.
    async fn list(&self, keys: u64, keys_only: bool) -> Result<Work, Error> {
        let page_keys = if keys_only {
            KEYS_ONLY_PAGE_KEYS
        } else {
            (PAGE_BYTES / self.dataset.pair_bytes()).clamp(1, PAGE_KEYS)
        };
        let keys = keys.min(u64::from(u32::MAX) - page_keys);
        let list =
            List { keys: keys as u32, page_keys: page_keys as u32, value_bytes: self.settings.value_bytes };
        let mut pager = Pager::new(self.members[0].channel.clone().into(), list, 0).of_keys(key, keys_only);
        let start = Instant::now();
        for done in (0..keys).step_by(page_keys as usize) {
            self.progress.show(format_args!("listing: {done} of {keys} keys"));
            timeout(SILENCE_MAX, pager.request()).await.map_err(|_| Error::Silence)??;
        }
        Ok(Work::since(start, keys))
    }

    /// Deletes the first `keys` keys with one request.
    async fn delete_first(&self, keys: u64) -> Result<Work, Error> {
        let delete = DeleteRangeRequest { key: key(0), range_end: key(keys), prev_kv: false };
        let start = Instant::now();
        let DeleteRangeResponse { deleted, .. } =
            self.long_call("deleting", &self.members[0], method::kv::DELETE_RANGE, delete).await?;
        let actual = deleted.cast_unsigned();
        self.live_keys.set(self.live_keys.get().saturating_sub(actual));
        if actual != keys {
            return Err(Error::Count { what: "deleted keys", expected: keys, actual });
        }
        Ok(Work::since(start, keys))
    }

    async fn compact(&self) -> Result<Work, Error> {
        let member = &self.members[0];
        let compact =
            CompactionRequest { revision: member.wait_for_read(self.settings).await?, physical: true };
        let start = Instant::now();
        self.long_call::<_, Skipped>("compacting", member, method::kv::COMPACT, compact).await?;
        Ok(Work::since(start, 1))
    }

    async fn restart_last(&self) -> Result<Work, Error> {
        self.members[0].check().await?;
        self.members[0].kill().await;
        let time = self.start_again().await?;
        self.check_count(self.live_keys.get()).await?;
        Ok(Work { operations: 1, time })
    }
}
