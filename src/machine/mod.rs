//! The state machine that servers run: the [store](crate::kv) with history, watches, leases and feature levels.
//!
//! Like the store it is deterministic and performs no I/O. The server, the [simulation](crate::sim::servers) and the
//! stateright models run this code.
//!
//! At [level](Level) 1 a [`Machine`] is exactly the store of release 0.1.0: it has no rows, and writes the same
//! snapshots. The entry that raises the level starts the history, on every member alike.
//!
//! | file | content |
//! |---|---|
//! | `command`, `codec`, `snapshot` | commands, responses and their encodings |
//! | `tables`, `reference`, `counts` | the storage interface, its plainest engine, and fast counts of ranges |
//! | `check`, `evaluate`, `journal` | validate a command, evaluate it, and derive the rows of its changes |
//! | `meta`, `settings`, `region`, `history`, `leases` | the content of the tables |
//! | `replay` | builds a store from the revisions of an etcd snapshot |
//! | [`watch`] | delivers events to watchers; it reads views and is not replicated |
//! | `rules` | the decisions that a checker overrides one at a time |
//!
//! # Invariants
//!
//! * Equal logs give equal responses and equal snapshots, however far each member has swept.
//! * A read at revision R equals the fold of the log up to R.
//! * A key is attached to at most one lease. That lease exists, and is the one in the key's record.
//! * A refused command changes only the position and the session table.

mod auth_error;
mod check;
mod codec;
mod command;
mod counts;
mod evaluate;
mod history;
mod journal;
mod leases;
mod meta;
mod reference;
mod region;
#[cfg(feature = "std")]
mod replay;
mod rules;
mod settings;
mod snapshot;
mod tables;
pub mod watch;

use alloc::vec::Vec;
use core::marker::PhantomData;

pub use self::auth_error::AuthError;
pub use self::check::check_txn;
pub(crate) use self::codec::read_lease_command;
#[cfg(feature = "std")]
pub(crate) use self::command::txn_bytes;
pub use self::command::{Command, Op, OpOutcome, Outcome, Refusal, Response, Txn, TxnOutcome, for_each_op};
pub use self::counts::Counts;
pub(crate) use self::evaluate::{Effects, Evaluation};
pub use self::evaluate::{Halt, evaluate_txn};
pub(crate) use self::history::{ChangeId, changes};
pub use self::history::{Event, count_at, range_at, read_at};
#[cfg(feature = "std")]
pub(crate) use self::history::{Visit, visits_at};
use self::journal::{Journaled, writes_in_order};
pub use self::leases::{Lease, LeaseChange, TICK, TTL_SECONDS_MAX};
pub use self::meta::{Level, Meta, members_digest};
pub use self::reference::ReferenceEngine;
pub use self::region::{InvalidRegion, Region};
#[cfg(feature = "std")]
pub(crate) use self::replay::Replay;
pub use self::rules::{Rules, Shipped};
pub(crate) use self::settings::READ_LEASE_MAX;
pub use self::settings::{Setting, Settings};
#[cfg(feature = "std")]
pub(crate) use self::snapshot::{
    Item, read_items,
    rewrite::{extract_snapshot, rewrite_snapshot},
};
pub use self::snapshot::{Snapshot, write_snapshot};
pub use self::tables::{Row, RowChange, Table, TableEngine, Tables, Usage};
pub(crate) use self::tables::{after_prefix, commit_rows};
use crate::codec::from_bytes;
use crate::codec::kv::ApplyError;
use crate::kv::{Batch, EngineError, KeyRange, Position, Revision, Store};
use crate::raft::{Bytes, Entry, EntryId, Payload};

/// The replicated state machine on top of an engine. It must not be used after an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Machine<E = ReferenceEngine, R = Shipped> {
    engine: E,
    /// The changes of leases since the last [`Report`]. `None` means that the next report lists all leases.
    lease_changes: Option<Vec<LeaseChange>>,
    /// Where an unfinished sweep goes on, and the compacted revision that it serves.
    sweep: Option<(ChangeId, Option<Revision>)>,
    rules: PhantomData<R>,
}

/// What a [`Host`](crate::host::Host) needs to know of the state machine after it has applied entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Report {
    /// The level, the bounds of the history and the lease clock.
    pub meta: Meta,
    /// The replicated settings.
    pub settings: Settings,
    /// The store's revision.
    pub revision: Revision,
    /// The store's memory.
    pub usage: Usage,
    /// The changes of leases since the previous report, in order.
    pub leases: Vec<LeaseChange>,
    /// Whether `leases` lists all leases instead, as after a start or a restore.
    pub lists_all_leases: bool,
}

impl<E: TableEngine, R: Rules> Machine<E, R> {
    /// Opens a state machine with the content of `engine`.
    #[must_use]
    pub fn open(engine: E) -> Self {
        Machine { engine, lease_changes: None, sweep: None, rules: PhantomData }
    }

    /// The engine, which is also a view of the latest state.
    #[must_use]
    pub fn engine(&self) -> &E {
        &self.engine
    }

    /// The engine, for work that changes none of its content.
    #[doc(hidden)]
    pub fn engine_mut(&mut self) -> &mut E {
        &mut self.engine
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.engine.position().applied
    }

    /// Applies the entry after [`applied`](Machine::applied), and panics for any other. An entry of Raft's own has no
    /// response.
    ///
    /// # Errors
    /// This build cannot decode the command, or the engine failed.
    pub fn apply_entry(&mut self, entry: &Entry<Bytes>) -> Result<Option<Response>, ApplyError> {
        match &entry.payload {
            Payload::Command(command) => self.apply(entry.id, command).map(Some),
            Payload::Noop | Payload::Configuration(_) => {
                self.store(false, Vec::new()).advance(entry.id).map(|()| None).map_err(ApplyError::Engine)
            }
        }
    }

    /// Applies an encoded [`Command`] as entry `id`.
    ///
    /// # Errors
    /// As for [`apply_entry`](Machine::apply_entry).
    pub fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<Response, ApplyError> {
        let meta = Meta::of(&self.engine).map_err(ApplyError::Engine)?;
        if codec::is_level_1(command) {
            let keeps_history = meta.level >= Level::HISTORY || R::keeps_history_at_level_1();
            // A member that lags behind the raise, such as one that has just joined, still proposes these.
            let txn = keeps_history.then(|| crate::codec::kv::txn(command)).flatten();
            let writes = txn.map_or(Ok(Vec::new()), |txn| writes_in_order(&txn, &self.engine));
            let mut store = self.store(keeps_history, writes.map_err(ApplyError::Engine)?);
            return crate::codec::kv::apply(&mut store, id, command).map(Response::from);
        }
        let command = from_bytes(command).map_err(ApplyError::Undecodable)?;
        self.execute(id, meta, &command).map_err(ApplyError::Engine)
    }

    fn store(&mut self, keeps_history: bool, writes: Vec<KeyRange>) -> Store<Journaled<'_, E, R>> {
        Store::open(Journaled { engine: &mut self.engine, keeps_history, writes, rules: PhantomData })
    }

    fn execute(&mut self, id: EntryId, meta: Meta, command: &Command) -> Result<Response, EngineError> {
        let mut evaluation = Evaluation::<E, R>::new(&self.engine, meta);
        let outcome = match evaluation.command(id, command) {
            Ok(outcome) => outcome,
            Err(Halt::Refused(refusal)) => {
                evaluation = Evaluation::new(&self.engine, meta);
                Outcome::Refused(refusal)
            }
            Err(Halt::Engine(error)) => return Err(error),
        };
        let effects = evaluation.finish();
        let revision = effects.revision;
        self.commit(id, effects).map(|()| Response { revision, outcome })
    }

    /// Makes `effects` the result of entry `id`.
    pub(crate) fn commit(&mut self, id: EntryId, effects: Effects) -> Result<(), EngineError> {
        let sessions = self.store(false, Vec::new()).expirations(id);
        let Effects { changes, rows, leases, revision } = effects;
        let position = Position { applied: id, revision };
        self.engine.commit_all(Batch { changes, sessions, note: None, position }, rows)?;
        if let Some(unreported) = &mut self.lease_changes {
            unreported.extend(leases);
        }
        Ok(())
    }

    /// Removes the rows of up to `budget` changes that a compaction at `compacted` has made obsolete. Returns whether none
    /// remain. A sweep changes nothing that a read or a snapshot can see.
    pub fn sweep(&mut self, compacted: Revision, budget: usize) -> Result<bool, EngineError> {
        let latest = Meta::of(&self.engine)?;
        let mut meta = latest;
        if Some(compacted) < latest.compacted {
            (meta.compacted, meta.first_event) = (Some(compacted), compacted);
        }
        let resumed = self.sweep.filter(|(_, served)| *served == meta.compacted);
        let from = resumed.map_or(ChangeId::first_of(Revision(0)), |(next, _)| next);
        let mut removals = Vec::new();
        let next = history::sweep::<R>(&self.engine, &meta, (from, budget), &mut removals)?;
        commit_rows(&mut self.engine, removals)?;
        self.sweep = next.map(|next| (next, meta.compacted));
        Ok(next.is_none())
    }

    /// Reports to the host. At level 1 there is nothing to report.
    pub fn take_report(&mut self) -> Result<Option<Report>, EngineError> {
        let meta = Meta::of(&self.engine)?;
        if meta.level == Level::FIRST {
            return Ok(None);
        }
        let lists_all_leases = self.lease_changes.is_none();
        let leases = match self.lease_changes.replace(Vec::new()) {
            Some(changes) => changes,
            None => Lease::all(&self.engine)
                .map(|lease| lease.map(LeaseChange::Renewed))
                .collect::<Result<_, _>>()?,
        };
        let (revision, usage) = (self.engine.position().revision, self.engine.usage());
        let settings = Settings::of(&self.engine)?;
        Ok(Some(Report { meta, settings, revision, usage, leases, lists_all_leases }))
    }

    /// Encodes a snapshot in memory. Servers stream theirs with [`write_snapshot`].
    pub fn snapshot(&self) -> Result<Vec<u8>, EngineError> {
        let mut bytes = Vec::new();
        write_snapshot::<R, EngineError>(&self.engine, usize::MAX, |piece| {
            bytes.extend_from_slice(piece);
            Ok(())
        })?;
        Ok(bytes)
    }

    /// Replaces all content. Panics if the snapshot precedes the last applied entry, which is committed.
    pub fn restore(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        let (last, applied) = (snapshot.position().applied, self.applied());
        assert!(
            last.index >= applied.index,
            "cannot restore a snapshot at {last}: {applied} is already applied"
        );
        (self.lease_changes, self.sweep) = (None, None);
        snapshot.install::<R>(&mut self.engine)
    }
}

/// Marks all history as compacted, events of the latest revision included. A restore that skips revisions needs this.
#[cfg(feature = "std")]
pub(crate) fn forget_history(engine: &mut impl TableEngine) -> Result<(), EngineError> {
    let Meta { level, ticks, .. } = Meta::of(engine)?;
    let meta = Meta { level, ticks, ..Meta::without_history(engine.position().revision) };
    commit_rows(engine, Vec::from_iter((level > Level::FIRST).then(|| meta.to_change())))
}
