//! Hashes of the store, for comparing members: all members have the same hash at the same entry.
//!
//! A hash reads every key. So a separate thread computes it on demand from a view, and then idles for much longer than it
//! worked. A large store on disk is never hashed: that would displace its cache, and keep replaced values on disk.
//!
//! Left out: hashing at agreed entries. While the store changes quickly, two members rarely hash the same entry.

use std::thread;
use std::time::{Duration, Instant};

use crate::core::kv::View;
use crate::core::raft::Index;
use crate::server::handoff::{Publisher, Receiver, Sender, Watch, block_on, queue, watch};
use crate::server::node::client::Client;
use crate::server::node::storage::backup;
use crate::server::threads;

/// The thread idles this many times as long as it worked, so it uses at most a twentieth of a core.
const IDLE_FACTOR: u32 = 19;

/// The shortest time between two hashes.
const IDLE_MIN: Duration = Duration::from_millis(50);

/// The largest store on disk that is hashed without an operator's request.
const ON_DISK_BYTES_MAX: u64 = 64 << 20;

/// Whether a store with content of this size is hashed only for a call of `Hash` or `HashKV`.
pub(crate) fn is_too_large_to_hash(is_on_disk: bool, size_bytes: u64) -> bool {
    is_on_disk && size_bytes > ON_DISK_BYTES_MAX
}

/// The [hash](backup::hash) of a store's keys; nothing before there was one.
pub type StoreHash = Option<u32>;

/// A handle of the hashing thread. The thread ends when the last handle is dropped.
#[derive(Clone)]
pub struct Digests {
    requests: Sender<()>,
    latest: Watch<Index, StoreHash>,
}

fn run(client: &Client, mut requests: Receiver<()>, mut latest: Publisher<Index, StoreHash>) {
    let mut batch = Vec::new();
    while block_on(requests.take(&mut batch)).is_ok() {
        batch.clear();
        let begun = Instant::now();
        let view = client.view();
        if is_too_large_to_hash(view.is_on_disk(), view.size_bytes()) {
            latest.publish(view.position().applied.index, None);
            continue;
        }
        // The member has logged why it ended this read, or it stops because its engine has failed.
        latest.publish(view.position().applied.index, backup::hash(&view).ok());
        drop(view);
        thread::sleep(IDLE_MIN.max(begun.elapsed() * IDLE_FACTOR));
    }
}

impl Digests {
    /// Starts the thread for the server of `client`. If that fails, there are no hashes.
    #[must_use]
    pub fn start(client: Client) -> Digests {
        let (requests, queued) = queue(1);
        let (publisher, latest) = watch(Index::ZERO, None);
        drop(threads::spawn("digest", move || run(&client, queued, publisher)));
        Digests { requests, latest }
    }

    /// The latest hash and its applied index. Requests a new hash if the store has changed since.
    #[must_use]
    pub fn latest(&self, applied: Index) -> (Index, StoreHash) {
        let latest = self.latest.latest();
        if latest.version < applied || latest.value.is_none() {
            // Refused if there is such a wish.
            self.requests.push(()).ok();
        }
        (latest.version, latest.value)
    }
}
