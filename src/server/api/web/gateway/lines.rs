//! Gives each line of a JSON stream one HTTP chunk. Some clients, such as OpenStack's etcd3gw, parse each chunk by itself.
//!
//! A long line is collected within the member's [budget](crate::server::api::grpc::budget). If no memory becomes free for it, the line
//! goes out in several chunks, which clients that read lines do not notice.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use prost::bytes::Bytes;
use tokio::time::timeout;

use super::charged;
use crate::server::api::grpc::budget::{Budget, PIECE_BYTES, Permit};

/// A stream collects this much without the budget.
const FREE_BYTES: usize = 2 * PIECE_BYTES;

/// How long a line waits for memory.
const MEMORY_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Lines {
    budget: Arc<Budget>,
    /// The start of the current line.
    start: Vec<u8>,
    /// The memory for `start`, and its size.
    permits: Vec<Permit>,
    reserved_bytes: usize,
    /// Whether a part of the current line has been sent.
    pub(super) is_split: bool,
    /// Zero after a wait in vain, so that stalled clients cannot slow this stream down for long.
    wait: Duration,
}

impl Lines {
    pub(super) fn new(budget: Arc<Budget>) -> Lines {
        Lines {
            budget,
            start: Vec::new(),
            permits: Vec::new(),
            reserved_bytes: 0,
            is_split: false,
            wait: MEMORY_WAIT,
        }
    }

    /// Takes at most one line from `json`, and returns the chunk that is due. `message_bytes` is the size in protobuf of an
    /// unfinished line.
    pub(super) async fn take(&mut self, json: &mut Bytes, message_bytes: usize) -> Option<Bytes> {
        let end = json.iter().position(|byte| *byte == b'\n');
        let part = json.split_to(end.map_or(json.len(), |end| end + 1));
        if self.is_split || (self.start.is_empty() && end.is_some()) {
            self.is_split = end.is_none();
            return Some(part);
        }
        self.start.extend_from_slice(&part);
        if end.is_none() && self.reserve(message_bytes).await {
            return None;
        }
        self.is_split = end.is_none();
        self.reserved_bytes = 0;
        Some(charged(mem::take(&mut self.start), mem::take(&mut self.permits)))
    }

    /// Returns whether the line may grow. The first reservation is enough, unless the line has many tiny events.
    async fn reserve(&mut self, message_bytes: usize) -> bool {
        if self.start.len() <= FREE_BYTES + self.reserved_bytes {
            return true;
        }
        let bytes = 2 * message_bytes;
        let Ok(Some(permit)) = timeout(self.wait, self.budget.line(bytes)).await else {
            self.wait = Duration::ZERO;
            return false;
        };
        self.permits.push(permit);
        self.reserved_bytes += bytes;
        self.wait = MEMORY_WAIT;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_line_is_split_only_if_it_exceeds_the_budget() {
        let json = format!("a\nb\n{}\nc\n", "x".repeat(150_000));
        for (message_bytes, expected) in
            [(10_000, &[2, 2, 150_001, 2][..]), (1 << 30, &[2, 2, 99_996, 50_000, 5, 2])]
        {
            let mut lines = Lines::new(Arc::default());
            let mut lengths = Vec::new();
            for mut piece in json.as_bytes().chunks(50_000).map(Bytes::copy_from_slice) {
                while !piece.is_empty() {
                    lengths.extend(lines.take(&mut piece, message_bytes).await.map(|chunk| chunk.len()));
                }
            }
            assert_eq!(lengths, expected);
        }
    }
}
