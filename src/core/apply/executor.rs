//! What the [apply loop](super) needs of its executor and of its engine.

use alloc::vec::Vec;
use core::convert::Infallible;

use crate::core::codec::kv::ApplyError;
use crate::core::host::Input;
use crate::core::host::metadata::Roster;
use crate::core::kv::{EngineError, KeyValue};
use crate::core::machine::{ReferenceEngine, TableEngine};
use crate::core::raft::{Bytes, Configuration, Entry, EntryId, SnapshotMeta};
use crate::core::state_machine::Response;

/// Carries out the effects of an apply loop over engine `E`, in the order of the calls. The default bodies suit a
/// simulated member in memory.
pub trait Executor<E: Flushable> {
    /// Why the member stops.
    type Error: From<ApplyError>;

    /// Sees each entry right after it was applied under this configuration, for metrics and checks.
    fn observe(
        &mut self,
        _: &Entry<Bytes>,
        _: Option<&Response>,
        _: &E,
        _: &Configuration,
    ) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Whether the batch must end after the entry that was just applied. Until then, the published view keeps all that
    /// the batch replaces.
    fn ends_batch(&mut self, _: &E) -> bool {
        false
    }

    /// Calls `sweep` with a number of changes to remove, for as long as entries may wait. Returns the last result. The
    /// default removes so few that members are often in the middle of a sweep.
    fn pace_sweep(
        &mut self,
        mut sweep: impl FnMut(usize) -> Result<bool, EngineError>,
    ) -> Result<bool, EngineError> {
        sweep(2)
    }

    /// Whether the disk has space for a step of a conversion that no entry waits for.
    fn may_convert(&mut self, _: &E) -> bool {
        true
    }

    /// Converts keys that the next entry will replace. To the engine they look like puts, which
    /// an executor with metrics must not count.
    fn convert_keys(&mut self, engine: &mut E, keys: Vec<KeyValue>) -> Result<(), EngineError> {
        super::convert_keys(engine, keys)
    }

    /// Begins to write changes to the store. Once they are durable, the new base goes to
    /// [`ApplyLoop::flushed`](super::ApplyLoop::flushed).
    fn flush(&mut self, _: E::Flush) -> Result<(), Self::Error> {
        unreachable!("an engine in memory does not flush")
    }

    /// Opens an engine with the content of a snapshot file, or of the copy at a checkpoint.
    /// Later flushes go to its store.
    fn load(&mut self, snapshot: &SnapshotMeta) -> Result<E, Self::Error>;

    /// Shows readers the roster if it has changed, and then a view of the engine.
    fn publish(&mut self, _: Option<&Roster>, _: &E) {}

    /// Passes the reports of one batch to the host.
    fn report(&mut self, reports: impl Iterator<Item = Input>) -> Result<(), Self::Error>;

    /// Begins to write a snapshot file. Its writer reports to the host.
    fn write_snapshot(&mut self, view: E, configuration: Configuration) -> Result<(), Self::Error>;
}

/// An engine that may be an [`Overlay`](crate::core::checkpoint::Overlay) over a store on disk. A clone is a view. The
/// default bodies suit an engine that is always in memory.
pub trait Flushable: TableEngine + Clone {
    /// The changes that one flush writes.
    type Flush;
    /// The store after a flush.
    type Base;

    /// The memory of the changes that no flush has taken yet, or `None` if the engine is in memory.
    fn backlog_bytes(&self) -> Option<u64> {
        None
    }

    /// Whether a flush is under way.
    fn is_flushing(&self) -> bool {
        false
    }

    /// Whether the store has large values in its rows, although its feature level lets it store them apart.
    fn awaits_conversion(&self) -> bool {
        false
    }

    /// Takes a step of the [conversion](crate::core::checkpoint::values::convert) that reads about so many bytes.
    ///
    /// # Errors
    /// The store cannot be read.
    fn convert(&mut self, _bytes: u64) -> Result<(), EngineError> {
        unreachable!("this engine has nothing to convert")
    }

    /// Begins a flush. See [`Overlay::freeze`](crate::core::checkpoint::Overlay::freeze).
    fn freeze(&mut self, _is_checkpoint: bool, _durable: &mut Vec<EntryId>) -> Self::Flush {
        unreachable!("an engine in memory does not flush")
    }

    /// Ends a flush. See [`Overlay::flushed`](crate::core::checkpoint::Overlay::flushed).
    fn flushed(&mut self, _: Self::Base, _durable: &mut Vec<EntryId>) {}
}

impl Flushable for ReferenceEngine {
    type Flush = Infallible;
    type Base = Infallible;
}
