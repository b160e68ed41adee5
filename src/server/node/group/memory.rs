//! The thread that makes the allocator return the memory of a purged log to the operating system.
//!
//! mimalloc returns memory a second after it was freed, but checks for that only when a whole page is freed. An idle
//! member frees none. `mi_collect` would need unsafe code, so this thread frees blocks that have a page to themselves.

use std::hint::black_box;
use std::thread;
use std::time::Duration;

use crate::server::handoff::{Receiver, block_on};

/// The block is never written, so it takes no memory.
const BLOCK_BYTES: usize = 4 << 20;

/// One check covers a quarter of the allocator's arenas.
const CHECKS: usize = 12;
const PAUSE: Duration = Duration::from_millis(250);

/// Runs for a few seconds after each purge, until the server stops.
pub(super) fn run(mut purges: Receiver<()>) {
    while block_on(purges.take(&mut Vec::new())).is_ok() {
        for _ in 0..CHECKS {
            thread::sleep(PAUSE);
            drop(black_box(Vec::<u8>::with_capacity(BLOCK_BYTES)));
        }
    }
}
