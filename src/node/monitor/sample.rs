//! Hashes a replica's keys for a corruption check of this member or of a peer.
//!
//! The hash is XXH3, because damage that has passed the CRC of a file would pass a second CRC too.
//!
//! Left out: the history, leases and users are not hashed.

use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use crate::codec::{Wire, to_bytes};
use crate::host::integrity::{Comparison, Evidence, Point};
use crate::kv::{KeyRange, Revision, View};
use crate::machine::{Meta, Visit, visits_at};
use crate::node::SharedEngine;
use crate::node::client::Client;
use crate::raft::Index;
use crate::shard::{Slots, served_slots, slot_of};

/// A view of a store, prepared for a comparison.
pub(crate) struct Sample {
    view: SharedEngine,
    pub(crate) point: Point,
    /// The oldest revision that it can hash.
    oldest: Revision,
    /// The slots of a data group. A move copies and deletes the keys of other slots without a new revision.
    slots: Option<Slots>,
}

impl Sample {
    pub(crate) fn of(client: &Client) -> Option<Sample> {
        let view = client.view();
        let (meta, position) = (Meta::of(&view).ok()?, view.position());
        let slots = served_slots(&view).ok()?;
        // A slot may have left and returned since the compacted revision, but not since the first event.
        let oldest =
            meta.compacted.max(client.config.is_sharded.then_some(meta.first_event)).unwrap_or(Revision(0));
        let scope =
            xxh3_64_with_seed(&slots.as_ref().map(to_bytes).unwrap_or_default(), meta.level.number().into());
        let point = Point { applied: position.applied.index, revision: position.revision, scope };
        Some(Sample { view, point, oldest, slots })
    }

    /// Hashes the keys on another thread, which stops if this future is dropped.
    pub(crate) async fn hash(self, client: &Client, revision: Revision) -> Option<u64> {
        let _turn = client.integrity().hashing.lock().await;
        let (result, hash) = oneshot::channel();
        spawn_blocking(move || {
            let (mut hasher, mut bytes) = (Xxh3::new(), Vec::new());
            for visit in visits_at(&self.view, &KeyRange::all(), revision) {
                if let Visit::Found(kv) = visit.ok().filter(|_| !result.is_closed())?
                    && self.slots.as_ref().is_none_or(|slots| slots.contains(slot_of(&kv.key)))
                {
                    bytes.clear();
                    kv.encode(&mut bytes);
                    hasher.update(&bytes);
                }
            }
            result.send(hasher.digest()).ok()
        });
        hash.await.ok()
    }
}

impl Client {
    /// Whether this replica applies `index` within an election timeout.
    pub(crate) async fn await_applied(&self, index: Index) -> bool {
        let applied = self.view_where(|view| view.position().applied.index >= index);
        timeout(self.timeouts().election, applied).await.is_ok()
    }

    /// Answers a peer's check, after a short wait for the entries that the peer has applied.
    pub(crate) async fn evidence(&self, asked: Point) -> Option<Evidence> {
        self.await_applied(asked.applied).await;
        let sample = Sample::of(self)?;
        match sample.point.compare(sample.oldest, asked) {
            Comparison::ByHash => sample.hash(self, asked.revision).await.map(Evidence::Hash),
            Comparison::OtherRevision => Some(Evidence::OtherRevision),
            Comparison::Impossible => None,
        }
    }
}
