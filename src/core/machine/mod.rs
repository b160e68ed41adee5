//! The [store](crate::core::kv) with history, watches, leases and feature levels.
//!
//! Like the store it is deterministic and performs no I/O. It is the base of the [state machine](crate::core::state_machine),
//! whose other parts keep their state in its tables.
//!
//! At [level](Level) 1 a [`Machine`] is exactly the store of release 0.1.0: it has no rows, and writes the same
//! snapshots. The entry that raises the level starts the history, on every member alike.
//!
//! | file | content |
//! |---|---|
//! | `command`, `codec`, `snapshot` | commands, responses and their encodings |
//! | `tables`, `reference`, `counts` | the storage interface, its plainest engine, and fast counts of ranges |
//! | `index` | rows whose values an engine stores apart |
//! | `check`, `evaluate`, `effects`, `journal`, `cost` | validate a command, evaluate it, derive its rows, and bound its memory |
//! | `removal` | finds the rows that a command will replace |
//! | `level_1` | the commands that the store evaluates |
//! | `meta`, `settings`, `region`, `history`, `leases` | the content of the tables |
//! | `limits`, `quotas`, `rate_limits` | the limits on the keys of a prefix, and on the requests of a client |
//! | `replay`, `mirror` | repeat etcd's revisions: in a new store, and through the log |
//! | [`watch`] | delivers events to watchers; it reads views and is not replicated |
//! | `lock`, `lowering` | what a member proposes for locks and elections, and for a transaction at level 1; they are not replicated either |
//! | `sizes` | the size limits, which a checker lowers |
//! | `rules` | the decisions that a checker overrides one at a time |
//!
//! The *sweep* removes the rows of history that a compaction has made obsolete.
//!
//! # Invariants
//!
//! * Equal logs give equal responses and equal snapshots, however far each member has swept.
//! * A read at revision R equals the fold of the log up to R.
//! * A key is attached to at most one lease. That lease exists, and is the one in the key's record.
//! * A refused command changes only the position, the session table, and the count of writes over a quota.

mod auth_error;
mod check;
mod codec;
mod command;
mod compat;
mod cost;
mod counts;
mod effects;
mod evaluate;
mod history;
mod index;
mod journal;
mod leases;
mod level_1;
mod limits;
pub(crate) mod lock;
pub(crate) mod lowering;
mod meta;
mod mirror;
mod quotas;
mod rate_limits;
mod reference;
mod region;
mod removal;
#[cfg(feature = "server")]
mod replay;
mod rules;
mod settings;
mod sizes;
mod snapshot;
mod tables;
mod takeover_error;
pub mod watch;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::marker::PhantomData;

pub use self::auth_error::AuthError;
pub use self::check::check_txn;
#[cfg(feature = "server")]
pub(crate) use self::codec::first_key;
pub(crate) use self::codec::{Decoded, is_renewal, raised_level, read_lease_command};
#[cfg(feature = "server")]
pub(crate) use self::command::txn_bytes;
pub use self::command::{
    Command, LimitChange, Op, OpOutcome, Outcome, Refusal, Response, Txn, TxnOutcome, for_each_op,
};
pub(crate) use self::command::{KeyUse, outcomes_bytes};
use self::cost::Budget;
#[cfg(feature = "server")]
pub(crate) use self::cost::KEY_UNIT_BYTES;
pub use self::counts::Counts;
pub(crate) use self::effects::Effects;
pub(crate) use self::evaluate::Evaluation;
pub use self::evaluate::{Halt, evaluate_txn};
pub(crate) use self::history::{ChangeId, changes};
pub use self::history::{Event, count_at, range_at, read_at};
pub(crate) use self::history::{Visit, index_at, returned_keys_max, visits_at};
#[cfg(feature = "server")]
pub(crate) use self::history::{join_past_key, key_of_past, old_versions, split_past_key};
pub use self::index::{IndexRow, Reference};
pub(crate) use self::index::{Indexed, Value, verdict};
pub use self::leases::{Lease, LeaseChange, TICK, TTL_SECONDS_MAX};
use self::level_1::DryRun;
pub use self::limits::{Excess, Mode, Principal, Quota, RateLimit, Resource};
pub use self::meta::{Level, Meta, members_digest};
#[cfg(feature = "server")]
pub(crate) use self::mirror::FOREIGN_REVISION_MAX;
pub(crate) use self::mirror::Mirror;
use self::quotas::QuotaIndex;
#[cfg(feature = "server")]
pub(crate) use self::quotas::is_quota_row;
pub use self::quotas::{QuotaState, QuotaUsage, recount_quotas};
#[cfg(feature = "server")]
pub(crate) use self::rate_limits::RATE_LIMITS_ROW;
pub use self::reference::ReferenceEngine;
pub use self::region::{InvalidRegion, Region};
pub(crate) use self::removal::{Place, Removal};
#[cfg(feature = "server")]
pub(crate) use self::replay::Replay;
pub use self::rules::{Rules, Shipped};
pub(crate) use self::settings::READ_LEASE_MAX;
pub use self::settings::{EntryLimits, Setting, Settings};
pub use self::sizes::Sizes;
#[cfg(feature = "server")]
pub(crate) use self::snapshot::{
    Item, read_items, read_level,
    rewrite::{extract_snapshot, rewrite_snapshot},
};
pub use self::snapshot::{Snapshot, write_snapshot};
pub(crate) use self::tables::commit_rows;
pub use self::tables::{Row, RowChange, Table, TableEngine, Tables, Usage};
pub use self::takeover_error::TakeoverError;
use crate::core::codec::kv::ApplyError;
use crate::core::kv::{self, Batch, Change, EngineError, Position, Revision};
use crate::core::raft::{Bytes, EntryId};

/// The keys, their history and the leases, on top of an engine. It must not be used after an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Machine<E = ReferenceEngine, R = Shipped> {
    engine: E,
    /// The changes of leases since the last [`Report`]. `None` means that the next report lists all leases.
    lease_changes: Option<Vec<LeaseChange>>,
    sweep: Option<UnfinishedSweep>,
    /// A cache, which is checked against the engine before each use.
    quotas: Option<Arc<QuotaIndex>>,
    rules: PhantomData<R>,
}

/// Where a sweep goes on, and the bounds of the history that it serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct UnfinishedSweep {
    next: ChangeId,
    compacted: Option<Revision>,
    first_event: Revision,
}

/// What a [`Host`](crate::core::host::Host) needs to know of the state machine after it has applied entries.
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
    /// Whether the store follows etcd, which then decides when leases expire and when history is compacted.
    pub is_mirror: bool,
    /// Whether a quota needs a [`Command::CountQuota`].
    pub is_counting: bool,
}

impl<E: TableEngine, R: Rules> Machine<E, R> {
    /// Opens a state machine with the content of `engine`.
    #[must_use]
    pub fn open(engine: E) -> Self {
        Machine { engine, lease_changes: None, sweep: None, quotas: None, rules: PhantomData }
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

    /// Applies an encoded [`Command`] as entry `id`, without permissions or stamps. This builds stores that have no
    /// log.
    ///
    /// # Errors
    /// This build cannot decode the command, or the engine failed.
    pub fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<Response, ApplyError> {
        let command = Decoded::of_entry(command).map_err(ApplyError::Undecodable)?;
        let (response, effects) = self.evaluate(id, &command).map_err(ApplyError::Engine)?;
        let refusal = self.commit(id, effects).map_err(ApplyError::Engine)?;
        Ok(refusal.unwrap_or(response))
    }

    /// Returns the response to the command of entry `id`, and what the command changes.
    pub(crate) fn evaluate(
        &self,
        id: EntryId,
        command: &Decoded<'_>,
    ) -> Result<(Response, Effects), EngineError> {
        let meta = Meta::of(&self.engine)?;
        let has_history = meta.level >= Level::HISTORY;
        let budget = Budget::of_entry(meta.level, &self.engine)?;
        let store = || DryRun::<E, R>::new(&self.engine, meta.level, budget);
        let mut evaluation = Evaluation::<E, R>::of_entry(&self.engine, meta, budget);

        // The store of level 1 evaluates its own commands, because it keeps their sessions. From level 2 on, a put or a
        // delete without a session does not need it, and is evaluated directly.
        let evaluated = match command {
            Decoded::Put { session: None, put } if has_history => {
                evaluation.put_of_level_1(put).map(Outcome::Store)
            }
            Decoded::Put { session, put } => return store().put(id, *session, put),
            Decoded::Other(Command::Store(command)) => match &command.op {
                kv::Op::Del(delete) if has_history && command.session.is_none() => {
                    evaluation.delete(delete).map(|deleted| Outcome::Store(kv::Outcome::Deleted(deleted)))
                }
                _ => match store().command(id, command) {
                    Ok(evaluated) => return Ok(evaluated),
                    Err(halt) => Err(halt),
                },
            },
            Decoded::Other(command) => evaluation.command(id, command),
        };

        let (outcome, effects) = match evaluated {
            Ok(outcome) => (outcome, Effects { is_of_client: true, ..evaluation.finish() }),
            // A refused command changes nothing, so what it has done so far is dropped.
            Err(Halt::Refused(refusal)) => (Outcome::Refused(refusal), Effects::of_rows(&self.engine, [])),
            Err(Halt::Engine(error)) => return Err(error),
        };
        Ok((Response { revision: effects.revision, outcome }, effects))
    }

    /// Makes `effects` the result of entry `id`, in one batch. Panics unless that entry follows the last applied one.
    ///
    /// The quotas are charged here, so that no change of a key escapes them. If one refuses the entry, the effects are
    /// dropped, and the result is the response that replaces the evaluated one.
    pub(crate) fn commit(
        &mut self,
        id: EntryId,
        mut effects: Effects,
    ) -> Result<Option<Response>, EngineError> {
        let excess = self.charge_quotas(&mut effects)?;
        let Effects { first_put, changes, mut rows, leases, sessions, note, revision, .. } = effects;
        leases::count_keys(&self.engine, &mut rows)?;
        assert!(revision >= self.engine.position().revision, "entry {id} lowers the revision");

        // Unused sessions expire by the log index, so every entry must expire them, whichever part has evaluated it.
        let expirations =
            || DryRun::<E, R>::new(&self.engine, Level::FIRST, Budget::UNLIMITED).store().expirations(id);
        let sessions = sessions.unwrap_or_else(expirations);
        let changes = first_put.map(Change::Put).into_iter().chain(changes);
        let position = Position { applied: id, revision };
        self.engine.commit_all(Batch { changes, sessions, note, position }, rows)?;
        assert_eq!(self.engine.position(), position, "engine is not at the batch's position");

        // Nothing is collected while the next report lists all leases anyway.
        if let Some(unreported) = &mut self.lease_changes {
            unreported.extend(leases);
        }
        Ok(excess.map(|excess| Response { revision, outcome: Outcome::OverQuota(Box::new(excess)) }))
    }

    fn charge_quotas(&mut self, effects: &mut Effects) -> Result<Option<Excess>, EngineError> {
        if effects.keys().next().is_none() {
            return Ok(None);
        }
        QuotaIndex::refresh(&mut self.quotas, &self.engine)?;
        self.quotas.as_ref().map_or(Ok(None), |quotas| quotas.charge::<R>(&self.engine, effects))
    }

    /// Removes the rows of up to `budget` changes that a compaction at `compacted` has made obsolete. Returns whether
    /// none remain. A sweep changes nothing that a read or a snapshot can see.
    pub fn sweep(&mut self, compacted: Revision, budget: usize) -> Result<bool, EngineError> {
        let latest = Meta::of(&self.engine)?;
        let mut meta = latest;
        // The caller may ask for less than is compacted, so that watchers can still get the later events.
        if Some(compacted) < latest.compacted {
            meta.compacted = Some(compacted);
            meta.first_event = compacted;
        }

        // A sweep resumes only under the same bounds. Others may make rows obsolete that it has already passed.
        let Meta { compacted, first_event, .. } = meta;
        let resumed =
            self.sweep.filter(|sweep| sweep.compacted == compacted && sweep.first_event == first_event);
        let from = resumed.map_or(ChangeId::first_of(Revision(0)), |sweep| sweep.next);

        let mut removals = Vec::new();
        let next = history::sweep::<R>(&self.engine, &meta, from, budget, &mut removals)?;
        commit_rows(&mut self.engine, removals)?;
        self.sweep = next.map(|next| UnfinishedSweep { next, compacted, first_event });
        Ok(next.is_none())
    }

    /// Reports to the host. At level 1 there is nothing to report.
    pub fn take_report(&mut self) -> Result<Option<Report>, EngineError> {
        let meta = Meta::of(&self.engine)?;
        if meta.level == Level::FIRST {
            return Ok(None);
        }

        // After a start or a restore, the host has no earlier state to which it could apply changes.
        let lists_all_leases = self.lease_changes.is_none();
        let leases = match self.lease_changes.replace(Vec::new()) {
            Some(changes) => changes,
            None => Lease::all(&self.engine)
                .map(|lease| lease.map(LeaseChange::Renewed))
                .collect::<Result<_, _>>()?,
        };
        let revision = self.engine.position().revision;
        let usage = self.engine.usage();
        let settings = Settings::of(&self.engine)?;
        let is_counting = quotas::is_counting(&self.engine)?;
        Ok(Some(Report {
            meta,
            settings,
            revision,
            usage,
            leases,
            lists_all_leases,
            is_mirror: false,
            is_counting,
        }))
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
        let last = snapshot.position().applied;
        let applied = self.applied();
        assert!(
            last.index >= applied.index,
            "cannot restore a snapshot at {last}: {applied} is already applied"
        );
        self.lease_changes = None;
        self.sweep = None;
        self.quotas = None;
        snapshot.install::<R>(&mut self.engine)
    }
}

/// Compacts a store at its latest revision, which must have changed no key. A watch can then start there, as in etcd.
#[cfg(feature = "server")]
pub(crate) fn forget_history(engine: &mut impl TableEngine) -> Result<(), EngineError> {
    let revision = engine.position().revision;
    let meta = Meta { compacted: Some(revision), first_event: revision, ..Meta::of(engine)? };
    // A store at level 1 has no history, and must get no rows.
    commit_rows(engine, Vec::from_iter((meta.level > Level::FIRST).then(|| meta.to_change())))
}
