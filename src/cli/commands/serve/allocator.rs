//! Adapts mimalloc, the allocator of the `dkv` command, to a server (decisions 0020 and 0022).

use std::io;
use std::thread;
use std::time::Duration;

use mimalloc::sys::{mi_option_allow_thp, mi_option_arena_purge_mult};

use crate::server::node::quota;
use crate::server::threads;

/// The pause between two checks for memory that is due to be returned. One check covers a quarter of the arenas.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// With huge pages, memory that the allocator reuses is zeroed 2 MiB at a time.
pub(super) fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_thp_disable(true).ok();
    // Otherwise mimalloc returns only whole huge pages.
    mimalloc::option_set_enabled(mi_option_allow_thp, false);
}

/// Starts the thread that returns freed memory to the operating system. It runs until the process ends.
///
/// mimalloc checks for such memory only after thousands of allocations, which an idle member does not make.
pub(super) fn return_freed_memory() -> io::Result<()> {
    // Memory is due one second after it was freed. With the default of four, more of it counts against the memory limit.
    mimalloc::option_set(mi_option_arena_purge_mult, 1);
    quota::claim_process(|| mimalloc::collect(true));
    let check = || {
        loop {
            thread::sleep(CHECK_INTERVAL);
            // A forced check would also return the memory that a busy member is about to use again.
            mimalloc::collect(false);
        }
    };
    threads::spawn("memory", check).map(drop)
}
