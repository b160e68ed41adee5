//! An immutable view of a store, which the member can end.
//!
//! A view keeps disk space in use. Its reader may be blocked for any time, even in the middle of a scan. So the library's
//! view and all its iterators belong to the [`Base`], and another thread can take them away. Each later read then fails
//! with the reason. [`reclaimer`](super::reclaimer) decides when.

use std::cell::{Cell, OnceCell};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, TryLockError, TryLockResult, Weak};
use std::{fmt, io, iter};

use super::layer::change_bytes;
use super::store::{Role, Rows, Store, TreeView, Write};
use crate::core::kv::{EngineError, Key};
use crate::core::machine::IndexRow;
use crate::server::node::storage::pulse::Pulse;

thread_local! {
    static MAY_READ: Cell<bool> = const { Cell::new(true) };
    static PULSE: OnceCell<Arc<Pulse>> = const { OnceCell::new() };
}

/// Makes each row that this thread reads from a store count as progress. One entry may read very many.
pub(crate) fn report_reads_on_this_thread(pulse: Arc<Pulse>) {
    PULSE.with(|known| _ = known.set(pulse));
}

fn beat() {
    PULSE.with(|known| {
        if let Some(pulse) = known.get() {
            pulse.beat();
        }
    });
}

/// Makes a build with debug assertions panic if this thread reads a store.
pub(crate) fn forbid_reads_on_this_thread() {
    MAY_READ.set(false);
}

/// The iterator of a scan, until its base is released.
type Scan = Mutex<Option<Rows>>;

/// A view, and the store that it keeps open.
type OpenView = (Arc<dyn TreeView>, Arc<Store>);

/// What all clones of a base share.
pub(super) struct Pin {
    role: Arc<Role>,
    /// `None` once it is released.
    view: RwLock<Option<OpenView>>,
    scans: Mutex<Vec<Weak<Scan>>>,
    /// Why the member has ended the reads.
    ended: OnceLock<EngineError>,
    /// Whether the reclaimer knows this base.
    pub(super) is_published: AtomicBool,
    /// The number of [`Protection`]s.
    protections: AtomicUsize,
}

/// The guard of a lock that no other thread holds.
fn unless_busy<T>(attempt: TryLockResult<T>) -> Option<T> {
    match attempt {
        Ok(guard) => Some(guard),
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}

impl Pin {
    pub(super) fn store_name(&self) -> &str {
        &self.role.name
    }

    pub(super) fn is_protected(&self) -> bool {
        self.protections.load(Ordering::Relaxed) > 0
    }

    pub(super) fn is_ended(&self) -> bool {
        self.ended.get().is_some()
    }

    /// Makes all further reads fail.
    pub(super) fn end(&self, reason: String) {
        self.ended.get_or_init(|| EngineError { reason });
    }

    /// Gives up the disk space of an ended base, and returns whether that is done. It waits for no read that is under way,
    /// because the read may wait for a lock of the flush that calls this.
    pub(super) fn release(&self) -> bool {
        assert!(self.is_ended(), "a reader must find a reason");
        // A scan begins under the read lock. So the list of scans is complete while this thread has the write lock.
        let Some(mut view) = unless_busy(self.view.try_write()) else { return false };
        let scans = self.scans.lock().unwrap_or_else(PoisonError::into_inner);
        for scan in scans.iter().filter_map(Weak::upgrade) {
            let Some(mut rows) = unless_busy(scan.try_lock()) else { return false };
            *rows = None;
        }
        *view = None;
        true
    }

    fn check(&self) -> Result<(), EngineError> {
        match self.ended.get() {
            Some(reason) => Err(reason.clone()),
            None => Ok(()),
        }
    }

    fn read<T>(&self, read: impl FnOnce(&Arc<dyn TreeView>) -> T) -> Result<T, EngineError> {
        debug_assert!(
            MAY_READ.get(),
            "a thread that serves consensus, peers or clients must not read from disk"
        );
        let view = self.view.read().unwrap_or_else(PoisonError::into_inner);
        self.check()?;
        let (view, _) = view.as_ref().expect("only an ended base is released");
        Ok(read(view))
    }

    fn next_row(&self, scan: &Scan) -> Result<Option<(Key, IndexRow)>, EngineError> {
        let mut rows = scan.lock().unwrap_or_else(PoisonError::into_inner);
        self.check()?;
        let Some(row) = rows.as_mut().expect("only an ended base is released").next() else {
            return Ok(None);
        };
        beat();
        row.map(Some).map_err(|error| self.role.unreadable(error))
    }

    /// Keeps the iterator of a scan where [`release`](Pin::release) finds it.
    fn register(&self, rows: Rows) -> Arc<Scan> {
        let scan = Arc::new(Mutex::new(Some(rows)));
        let mut scans = self.scans.lock().unwrap_or_else(PoisonError::into_inner);
        scans.retain(|scan| scan.strong_count() > 0);
        scans.push(Arc::downgrade(&scan));
        scan
    }
}

/// Keeps the member from ending a base. It is for bounded work that cannot be repeated with a later view.
pub(crate) struct Protection(Base);

impl Drop for Protection {
    fn drop(&mut self) {
        self.0.0.protections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// An immutable view of a store. It keeps the store open.
#[derive(Clone)]
pub struct Base(pub(super) Arc<Pin>);

impl Base {
    /// A view of all that is written.
    pub(super) fn of(store: &Arc<Store>) -> io::Result<Base> {
        let view = store.tree.view().map_err(|error| store.role.unreadable(error))?;
        Ok(Base(Arc::new(Pin {
            role: Arc::clone(&store.role),
            view: RwLock::new(Some((view, Arc::clone(store)))),
            scans: Mutex::default(),
            ended: OnceLock::new(),
            is_published: false.into(),
            protections: 0.into(),
        })))
    }

    pub(super) fn protect(&self) -> Protection {
        self.0.protections.fetch_add(1, Ordering::Relaxed);
        Protection(self.clone())
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<IndexRow>, EngineError> {
        beat();
        self.0.read(|view| view.get(key))?.map_err(|error| self.0.role.unreadable(error))
    }

    /// Reports damage that only the reader of a row can see.
    pub(super) fn damaged(&self, error: EngineError) -> EngineError {
        self.0.role.unreadable(io::Error::other(error.reason))
    }

    /// As [`TreeView::scan`]. An error is the last item.
    pub(super) fn scan(
        &self,
        from: Vec<u8>,
        until: Option<Vec<u8>>,
        has_bytes: bool,
    ) -> impl Iterator<Item = Result<(Key, IndexRow), EngineError>> + use<'_> {
        let begun = self.0.read(|view| self.0.register(Arc::clone(view).scan(from, until, has_bytes)));
        let mut running = Some(begun);
        iter::from_fn(move || {
            let row = match running.as_ref()? {
                Ok(scan) => self.0.next_row(scan),
                Err(error) => Err(error.clone()),
            };
            if row.is_err() {
                running = None;
            }
            row.transpose()
        })
    }

    /// The rows from `from` on, until they have `bytes_max` bytes. Also returns the key of the next row, if one is left.
    pub(super) fn piece(
        &self,
        from: Vec<u8>,
        until: Option<Vec<u8>>,
        bytes_max: u64,
    ) -> Result<(Vec<Write>, Option<Vec<u8>>), EngineError> {
        let mut piece = Vec::new();
        let mut size_bytes = 0;
        for found in self.scan(from, until, true) {
            let (key, row) = found?;
            if size_bytes >= bytes_max {
                return Ok((piece, Some(key.to_vec())));
            }
            size_bytes += change_bytes(&key, Some(&row));
            piece.push((key.to_vec(), Some(row)));
        }
        Ok((piece, None))
    }
}

impl fmt::Debug for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.store_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::kv::{Engine, KeyRange, Put, View};
    use crate::core::raft::Bytes;
    use crate::server::node::storage::disk::simulated::SimulatedDisk;
    use crate::server::node::storage::engine::{EngineKind, Options, StoredEngine};

    #[test]
    fn a_thread_that_reads_a_long_range_is_not_stuck() {
        let mut engine =
            StoredEngine::open(SimulatedDisk::new(), Options::new(EngineKind::Redb)).expect("the disk works");
        for key in ["a", "b", "c"] {
            engine
                .commit_put(&Put::<Bytes>::new(key, ""), Vec::new(), engine.position())
                .expect("the disk works");
        }
        engine.flush().expect("the disk works");
        let pulse = Arc::<Pulse>::default();
        let mut sample = None;
        report_reads_on_this_thread(Arc::clone(&pulse));
        pulse.during(|| {
            let stuck: Vec<_> = engine.range(&KeyRange::all()).map(|_| pulse.is_stuck(&mut sample)).collect();
            assert_eq!((stuck, pulse.is_stuck(&mut sample)), (vec![false; 3], true));
        });
    }
}
