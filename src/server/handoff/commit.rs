//! Group commit: one sync for all waiting writes, acknowledged only after the sync.

use alloc::vec::Vec;

use super::queue::Receiver;
use super::rules::Rules;
use super::thread::block_on;

/// Runs the group commit loop: takes all queued writes, calls `sync` to make them durable, and then calls `announce`
/// with their number. Returns once all senders are dropped and the queue is empty. It blocks, so it needs a dedicated
/// thread.
///
/// # Errors
/// Returns the first error of `sync`. That batch is not announced and no more writes are taken, because it is unknown
/// what reached the disk.
pub fn commit_in_groups<T, E, R: Rules>(
    writes: &mut Receiver<T, R>,
    mut sync: impl FnMut(&mut Vec<T>) -> Result<(), E>,
    mut announce: impl FnMut(usize),
) -> Result<(), E> {
    let mut batch = Vec::new();
    while block_on(writes.take(&mut batch)).is_ok() {
        let count = batch.len();
        R::persist(|| sync(&mut batch), || announce(count))?;
        batch.clear();
    }
    Ok(())
}
