//! The state machine that servers, simulations and models apply their logs to.

mod rules;

use alloc::vec::Vec;

pub use self::rules::{RuleSet, Rules, Shipped};
use crate::auth;
use crate::codec::kv::ApplyError;
use crate::kv::{EngineError, Revision};
pub use crate::machine::Response;
use crate::machine::{Machine, ReferenceEngine, Report, Snapshot, TableEngine};
use crate::raft::{Bytes, Entry, EntryId};

/// The replicated state of one Raft group, on top of an engine. It must not be used after an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateMachine<E = ReferenceEngine, R: Rules = Shipped> {
    machine: Machine<E, R::Machine>,
}

impl<E: TableEngine, R: Rules> StateMachine<E, R> {
    /// Opens a state machine with the content of `engine`.
    #[must_use]
    pub fn open(engine: E) -> Self {
        StateMachine { machine: Machine::open(engine) }
    }

    /// Applies the entry after [`applied`](Self::applied), and panics for any other. An entry of Raft's own has no
    /// response.
    ///
    /// # Errors
    /// This build cannot decode the command, or the engine failed.
    pub fn apply(&mut self, entry: &Entry<Bytes>) -> Result<Option<Response>, ApplyError> {
        auth::apply_with::<R::Auth, R::Geo, R::Shard, _, _>(&mut self.machine, entry)
    }

    /// The engine, which is also a view of the latest state.
    #[must_use]
    pub fn engine(&self) -> &E {
        self.machine.engine()
    }

    /// The engine, for work that changes none of its content.
    pub fn engine_mut(&mut self) -> &mut E {
        self.machine.engine_mut()
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.machine.applied()
    }

    /// Frees compacted history. See [`Machine::sweep`].
    pub fn sweep(&mut self, compacted: Revision, budget: usize) -> Result<bool, EngineError> {
        self.machine.sweep(compacted, budget)
    }

    /// Reports to the host. See [`Machine::take_report`].
    pub fn take_report(&mut self) -> Result<Option<Report>, EngineError> {
        self.machine.take_report()
    }

    /// Encodes a snapshot in memory.
    pub fn snapshot(&self) -> Result<Vec<u8>, EngineError> {
        self.machine.snapshot()
    }

    /// Replaces all content. See [`Machine::restore`].
    pub fn restore(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        self.machine.restore(snapshot)
    }
}
