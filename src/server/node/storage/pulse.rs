//! Shows the event loop whether a worker thread makes progress.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::server::node::storage::disk::{Disk, DiskFile};

/// The activity of one thread. Relaxed counters suffice: a stall must last for many samples.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    /// How many pieces of work are under way. They nest.
    busy: AtomicU64,
    /// How many have finished.
    beats: AtomicU64,
}

/// Marks a thread as busy until it is dropped.
pub(crate) struct Busy<'a>(&'a Pulse);

impl Pulse {
    pub(crate) fn busy(&self) -> Busy<'_> {
        self.busy.fetch_add(1, Ordering::Relaxed);
        Busy(self)
    }

    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let _busy = self.busy();
        work()
    }

    /// Takes a busy thread as idle while it waits for another, which has a pulse of its own.
    pub(crate) fn while_waiting<T>(&self, wait: impl FnOnce() -> T) -> T {
        self.busy.fetch_sub(1, Ordering::Relaxed);
        let outcome = wait();
        self.busy.fetch_add(1, Ordering::Relaxed);
        self.beat();
        outcome
    }

    /// Records progress within a piece of work.
    pub(crate) fn beat(&self) {
        self.beats.fetch_add(1, Ordering::Relaxed);
    }

    /// Whether the thread has been busy without progress since the `previous` sample, which this updates.
    pub(crate) fn is_stuck(&self, previous: &mut Option<u64>) -> bool {
        self.is_stuck_with(false, previous)
    }

    /// Like [`Pulse::is_stuck`]. If `has_work` says that work waits for the thread, it counts as busy before it begins.
    pub(crate) fn is_stuck_with(&self, has_work: bool, previous: &mut Option<u64>) -> bool {
        if !has_work && self.busy.load(Ordering::Relaxed) == 0 {
            *previous = None;
            return false;
        }
        let beats = self.beats.load(Ordering::Relaxed);
        previous.replace(beats) == Some(beats)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.beat();
        self.0.busy.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A disk or a file, each of whose operations is a piece of work. Long jobs show progress through it.
pub(crate) struct Pulsing<T>(pub(crate) T, pub(crate) Arc<Pulse>);

impl<D: Disk> Disk for Pulsing<D> {
    type File = Pulsing<D::File>;

    fn names(&self) -> io::Result<Vec<String>> {
        self.1.during(|| self.0.names())
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        self.1.during(|| Ok(Pulsing(self.0.open(name)?, Arc::clone(&self.1))))
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        self.1.during(|| Ok(Pulsing(self.0.create(name)?, Arc::clone(&self.1))))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.1.during(|| self.0.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.1.during(|| self.0.remove(name))
    }

    fn sync_names(&self) -> io::Result<()> {
        self.1.during(|| self.0.sync_names())
    }

    fn path(&self) -> Option<std::path::PathBuf> {
        self.0.path()
    }
}

impl<F: DiskFile> DiskFile for Pulsing<F> {
    fn length_bytes(&self) -> io::Result<u64> {
        self.1.during(|| self.0.length_bytes())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.1.during(|| self.0.read_at(offset, bytes))
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.1.during(|| self.0.write_at(offset, bytes))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.1.during(|| self.0.sync())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_is_stuck_only_between_two_busy_samples_without_progress() {
        let pulse = Pulse::default();
        let mut previous = None;
        let mut sample = || pulse.is_stuck(&mut previous);
        assert_eq!([sample(), sample()], [false, false], "it is idle");
        let busy = pulse.busy();
        assert_eq!([sample(), sample()], [false, true]);
        pulse.during(|| ());
        assert_eq!([sample(), sample()], [false, true], "nested work is progress");
        drop(busy);
        assert!(!sample());
    }
}
