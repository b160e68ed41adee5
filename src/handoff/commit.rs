//! Group commit: one sync for all waiting writes, acknowledged only after the sync.

use alloc::vec::Vec;

use super::queue::Receiver;
use super::rules::Rules;
use super::thread::block_on;

/// Takes everything that waits, has `sync` make it durable, then has `announce` say how many there were; and so on, until
/// nobody can write any more and all is done. For a thread of its own, since it blocks.
///
/// # Errors
/// That of `sync`. Its batch is not announced and nothing more is taken: nobody knows what is durable now.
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
