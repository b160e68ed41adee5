//! Runs the seeds of a campaign on several threads, until the first failure or an interrupt.

use std::ops::ControlFlow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use super::Campaign;
use super::progress::{Progress, ProgressReport};
use crate::cli::interrupt;

/// Passes the result of `run` for each seed to `add`, which returns the steps of all seeds so far, or stops the campaign.
pub(super) fn run_all<T>(
    Campaign { first_seed, seeds, threads, .. }: Campaign,
    may_draw: bool,
    run: impl Fn(u64) -> T + Sync,
    add: impl FnMut(T) -> ControlFlow<(), u64> + Send,
) {
    let next = AtomicU64::new(0);
    let shared = Mutex::new((add, 0, Progress::new(seeds, may_draw)));
    let work = || {
        while let place = next.fetch_add(1, Ordering::Relaxed)
            && place < seeds
            && !interrupt::is_requested()
        {
            let result = run(first_seed.wrapping_add(place));
            let (add, done, progress) = &mut *shared.lock().expect("panics of runs are caught");
            let ControlFlow::Continue(steps) = add(result) else {
                return next.store(seeds, Ordering::Relaxed);
            };
            *done += 1;
            progress.show(&ProgressReport {
                seeds: *done,
                seeds_wanted: seeds,
                steps,
                worked: *done,
                failures: 0,
            });
        }
    };
    thread::scope(|scope| {
        // If the system refuses a thread, the others do its share.
        (1..threads.min(seeds)).for_each(|_| drop(thread::Builder::new().spawn_scoped(scope, work)));
        work();
    });
    shared.into_inner().expect("panics of runs are caught").2.finish();
}
