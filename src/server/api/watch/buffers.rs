//! Keeps one copy of equal encoded events.
//!
//! The watchers of a sharded cluster get their events one by one. With a copy for each, one large value could fill the
//! backlog, and so end streams whose clients read as fast as they can.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Weak};

use prost::bytes::Bytes;

use super::backlog::{Backlog, Charge};

/// A smaller buffer costs no more than its watcher does, and is not worth a search.
const SHARED_BYTES_MIN: usize = 1 << 10;

/// The start of a buffer has the key and the revision of its first event, unless the key is long.
const HASHED_BYTES: usize = 256;

const SLOTS: usize = 1024;

/// The unsent buffers, by a hash of their start. A collision only costs a copy.
pub(super) struct Buffers(Vec<Weak<Charged<Vec<u8>>>>);

struct Charged<T> {
    bytes: T,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged<Vec<u8>> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsRef<[u8]> for Charged<Arc<Charged<Vec<u8>>>> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes.bytes
    }
}

impl Default for Buffers {
    fn default() -> Buffers {
        Buffers(Vec::from_iter((0..SLOTS).map(|_| Weak::new())))
    }
}

impl Buffers {
    /// Charges the backlog for `bytes`, unless it holds equal ones. `overhead_bytes` always count.
    pub(super) fn share(&mut self, bytes: Vec<u8>, overhead_bytes: usize, backlog: &Backlog) -> Bytes {
        if bytes.len() < SHARED_BYTES_MIN {
            return Bytes::from_owner(Charged {
                _charge: backlog.charge(bytes.len() + overhead_bytes),
                bytes,
            });
        }
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((bytes.len(), &bytes[..HASHED_BYTES]));
        let slot = &mut self.0[hash as usize % SLOTS];
        let shared = match slot.upgrade() {
            Some(earlier) if earlier.bytes == bytes => earlier,
            _ => Arc::new(Charged { _charge: backlog.charge(bytes.len()), bytes }),
        };
        *slot = Arc::downgrade(&shared);
        Bytes::from_owner(Charged { bytes: shared, _charge: backlog.charge(overhead_bytes) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_buffers_count_once() {
        let backlog = Backlog::new(40_000);
        let mut buffers = Buffers::default();
        let mut share = |bytes: Vec<u8>| {
            let shared = buffers.share(bytes.clone(), 0, &backlog);
            assert_eq!(shared, bytes);
            shared
        };
        let _alternating = Vec::from_iter((0..100).map(|at| share(vec![at % 2; 10_000])));
        assert!(!backlog.is_full());
        let with_other_ends = [1, 2].map(|end| share([vec![0; 9_999], vec![end]].concat()));
        assert!(backlog.is_full());
        drop(with_other_ends);
        assert!(!backlog.is_full());
    }
}
