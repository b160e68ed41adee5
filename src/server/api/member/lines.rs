//! Lets the requests of one client pass one at a time, in the order of their arrival.
//!
//! A delay for each request would not slow a client that sends many at once. A cancelled request leaves its line, so a
//! client that retries does not lengthen it.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::Semaphore;
use tonic::Status;

use crate::server::api::errors;

/// The bytes of the requests in one line. A larger request waits alone.
const LINE_BYTES: u64 = 256 << 10;

/// The least that a request counts as.
const REQUEST_BYTES_MIN: u64 = 64;

struct Line {
    /// The free bytes.
    space: Semaphore,
    front: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Table {
    /// By the digest of their names. A line lives as long as a request waits in it.
    lines: HashMap<u64, Weak<Line>>,
    /// The dead lines are removed at this size.
    next_sweep: usize,
}

#[derive(Default)]
pub(crate) struct Lines {
    digests: RandomState,
    table: Mutex<Table>,
}

impl Lines {
    /// Waits in the line with this name, and then runs `at_front` while the others wait. Fails if the line is full.
    pub(crate) async fn pass<T>(
        &self,
        name: impl Hash,
        bytes: u64,
        at_front: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let line = self.line(self.digests.hash_one(name));
        let bytes = bytes.clamp(REQUEST_BYTES_MIN, LINE_BYTES) as u32;
        let _space = line.space.try_acquire_many(bytes).map_err(|_| errors::too_many())?;
        let _front = line.front.lock().await;
        at_front.await
    }

    fn line(&self, digest: u64) -> Arc<Line> {
        let mut table = self.table.lock().expect("no holder panics");
        if let Some(line) = table.lines.get(&digest).and_then(Weak::upgrade) {
            return line;
        }
        if table.lines.len() >= table.next_sweep {
            table.lines.retain(|_, line| line.strong_count() > 0);
            table.next_sweep = 2 * table.lines.len() + 1;
        }
        let line = Arc::new(Line { space: Semaphore::new(LINE_BYTES as usize), front: Default::default() });
        table.lines.insert(digest, Arc::downgrade(&line));
        line
    }
}
