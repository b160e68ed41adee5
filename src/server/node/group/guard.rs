//! The thread that stops a server whose data directory is no longer [in place](crate::server::node::storage::disk::tracking).
//! It also tells the host of a lost snapshot file, which the host replaces.
//!
//! The check blocks on the file system, so it never runs on the event loop. The event loop only asks for it. The thread
//! therefore ends, and releases the directory, as soon as the server stops.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::core::host::{Input, SnapshotFault};
use crate::server::handoff::{Sender, block_on, queue};
use crate::server::node::process::{Event, Process};
use crate::server::node::runtime::next_tick;
use crate::server::node::storage::disk::{COPY_ON_WRITE_REMEDY, Tracker};

/// The time between two checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The handle of the thread.
pub(crate) struct Guard {
    to_thread: Sender<()>,
}

impl Guard {
    /// Starts the thread. It warns once if the file system is copy-on-write, and has no work on a simulated disk.
    pub(crate) fn spawn(
        tracker: Option<Arc<Tracker>>,
        to_driver: Sender<Input>,
        process: &Process,
    ) -> io::Result<Guard> {
        let (to_thread, mut requests) = queue(1);
        let reporter = process.clone();
        process.spawn("directory", move || {
            let Some(tracker) = tracker else { return Ok(()) };
            if let Some(name) = tracker.copy_on_write_file_system() {
                reporter.report(Event::Warning(format!(
                    "the data directory is on {name}, a copy-on-write file system: if it becomes full, this member \
                     may stop instead of refusing writes. {COPY_ON_WRITE_REMEDY}"
                )));
            }
            while block_on(requests.take(&mut Vec::new())).is_ok() {
                // Writes to a deleted or replaced file still succeed, and would be lost. So that stops the server.
                tracker.check()?;
                // A lost snapshot does not, because the member can write it again.
                if let Some((last, reason)) = tracker.lost_snapshot() {
                    drop(to_driver.push(Input::SnapshotFailed(SnapshotFault::Read, last, reason)));
                }
            }
            Ok(())
        })?;
        Ok(Guard { to_thread })
    }

    /// Asks for checks until it is dropped.
    pub(crate) async fn run<N>(self, interval: Duration) -> N {
        loop {
            // The queue is full while a check is slow.
            self.to_thread.push(()).ok();
            next_tick(interval).await;
        }
    }
}
