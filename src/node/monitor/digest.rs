//! Hashes of all keys, by which members are compared: at the same entry all must have the same.
//!
//! A hash takes as long as it takes to read everything. So it is only taken when somebody wants one, by a thread of its
//! own, from a view that costs the store nothing, and the thread then rests for many times as long as it worked.
//!
//! Left out: hashes at entries that all members agree on beforehand. While a store changes faster than it is hashed, two
//! members seldom have one of the same entry.

use std::thread;
use std::time::{Duration, Instant};

use crate::handoff::{Publisher, Receiver, Sender, Watch, block_on, queue, watch};
use crate::kv::View;
use crate::node::client::Client;
use crate::node::storage::backup;
use crate::raft::Index;

/// The thread rests so many times as long as it worked: it takes a twentieth of a core.
const IDLE_FACTOR: u32 = 19;

/// Between two hashes of a store that is hashed in no time.
const IDLE_MIN: Duration = Duration::from_millis(50);

/// The [hash](backup::hash) of a store's keys; nothing before there was one.
pub type StoreHash = Option<u32>;

/// A way to the thread that takes hashes. It ends with the last of these.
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
        // An engine that fails stops the server by itself.
        let Ok(hash) = backup::hash(&view) else { return };
        latest.publish(view.position().applied.index, Some(hash));
        drop(view);
        thread::sleep(IDLE_MIN.max(begun.elapsed() * IDLE_FACTOR));
    }
}

impl Digests {
    /// Starts the thread for the server that `client` leads to. Where the system has no thread left, there are no hashes.
    #[must_use]
    pub fn start(client: Client) -> Digests {
        let (requests, queued) = queue(1);
        let (publisher, latest) = watch(Index::ZERO, None);
        let thread = thread::Builder::new().name("digest".to_owned());
        drop(thread.spawn(move || run(&client, queued, publisher)));
        Digests { requests, latest }
    }

    /// The latest hash, and the last entry that the store had applied then. Has a new one taken if the store has changed
    /// since, as soon as that may be.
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
