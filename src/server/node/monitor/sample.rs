//! Hashes a replica's keys for a corruption check of this member or of a peer.
//!
//! The hash is XXH3, because damage that has passed the CRC of a file would pass a second CRC too.

use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use crate::core::kv::{Revision, View};
use crate::core::raft::Index;
use crate::core::state_machine::sample::{Answer, Evidence, Point, Sample};
use crate::server::node::SharedEngine;
use crate::server::node::client::Client;

impl Client {
    /// Samples the latest view, once this replica has applied `index` or an election timeout has passed.
    pub(crate) async fn sample_after(&self, index: Index) -> Option<(Sample, SharedEngine)> {
        let applied = self.view_where(|view| view.position().applied.index >= index);
        drop(timeout(self.timeouts().election, applied).await);
        let view = self.view();
        Some((Sample::of(&view, self.config.is_sharded, xxh3_64_with_seed).ok()?, view))
    }

    /// Hashes the keys of a sampled view on another thread, which stops if this future is dropped.
    pub(crate) async fn hash_sample(
        &self,
        sample: Sample,
        view: SharedEngine,
        revision: Revision,
    ) -> Option<u64> {
        let _turn = self.integrity().hashing.lock().await;
        let (result, hash) = oneshot::channel();
        spawn_blocking(move || {
            let hash = sample.hash(&view, revision, Xxh3::new(), || result.is_closed())?;
            result.send(hash).ok()
        });
        hash.await.ok()
    }

    /// Answers a peer's check, after a short wait for the entries that the peer has applied.
    pub(crate) async fn evidence(&self, asked: Point) -> Option<Evidence> {
        let (sample, view) = self.sample_after(asked.applied).await?;
        match sample.answer(asked) {
            Answer::HashAt(revision) => self.hash_sample(sample, view, revision).await.map(Evidence::Hash),
            Answer::Ready(evidence) => evidence,
        }
    }
}
