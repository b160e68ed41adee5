//! One process of the member: its start, and its work on its own files.
//!
//! Each step calls the storage code as the server's threads do, and goes on after the same errors as they do.

use std::io;
use std::sync::Arc;

use super::disk::{FaultyDisk, FaultyFile};
use super::history::{History, committed_id, last_committed, uncommitted_entry};
use super::plan::Sizes;
use super::transfers::Copying;
use super::{Property, Situations, Stop};
use crate::core::apply::{Flushable, replay};
use crate::core::kv::View;
use crate::core::machine::{Level, Meta, Shipped, write_snapshot};
use crate::core::raft::{Bytes, Durable, EntryId, HardState, Index, Purge, SnapshotMeta, Write};
use crate::core::random::Random;
use crate::core::state_machine::StateMachine;
use crate::server::node::server::ServerError;
use crate::server::node::storage::applied_hint::{self, AppliedHint};
use crate::server::node::storage::disk::any::AnyDisk;
use crate::server::node::storage::disk::is_full;
use crate::server::node::storage::engine::{EngineKind, Replayed, SharedEngine, Stores, Writer, replay_log};
use crate::server::node::storage::snapshots::{Put, Snapshots};
use crate::server::node::storage::wal::{AppendError, Archive, Wal, prepare_spare};
use crate::server::node::storage::{bootstrap, member_file};

const READERS_MAX: usize = 3;

/// What the directory must hold at the next start.
#[derive(Debug)]
pub(super) struct Promises {
    pub(super) cluster: u64,
    /// The least generation in the `member` file.
    pub(super) generation: u64,
    pub(super) log: Durable<Bytes>,
    /// The batch that was being written. The log may have all of it, or nothing.
    pub(super) unacknowledged: Option<Write<Bytes>>,
    /// The last entry of a recovery that may have passed its commit point. It makes the next cluster.
    pub(super) recovery: Option<EntryId>,
}

/// What outlives a process.
pub(super) struct Context<'a> {
    pub(super) sizes: Sizes,
    pub(super) history: History,
    pub(super) promises: Promises,
    /// The highest index of an uncommitted entry. Its segment stays until the log is purged beyond it.
    pub(super) highest_uncommitted: Index,
    pub(super) situations: &'a mut Situations,
}

pub(super) struct Member {
    pub(super) disk: FaultyDisk,
    pub(super) wal: Wal<FaultyDisk>,
    archive: Arc<Archive>,
    member_file: member_file::Found<FaultyFile>,
    hint: AppliedHint<FaultyFile>,
    pub(super) snapshots: Snapshots<FaultyDisk>,
    pub(super) stores: Arc<Stores>,
    pub(super) machine: StateMachine<SharedEngine>,
    /// `None` for an engine in memory.
    pub(super) writer: Option<Writer>,
    /// The views of long reads.
    pub(super) readers: Vec<SharedEngine>,
    pub(super) copying: Option<Copying>,
    /// The last entries of the copies that this process has discarded for lack of space. Their removal is not synced.
    pub(super) discarded_copies: Vec<EntryId>,
}

impl Promises {
    /// Checks what a start has found. The member acts on it, so all of it is promised from now on.
    fn renew(&mut self, record: &member_file::Record, found: &Durable<Bytes>) -> Result<(), Stop> {
        let cluster = record.identity.cluster;
        if let Some(last) = self.recovery.take()
            && cluster == self.cluster + 1
        {
            *self = Promises::of_new_cluster(cluster, last, found)?;
        }
        let generation = record.start.generation;
        Property::PromisesKept.require(cluster == self.cluster && generation >= self.generation, || {
            let promised = format!("cluster {}, generation {}", self.cluster, self.generation);
            format!("the member file has cluster {cluster}, generation {generation}, and had {promised}")
        })?;
        self.generation = generation;

        if let Some(write) = self.unacknowledged.take()
            && *found != self.log
        {
            self.log.apply(write);
        }
        Property::PromisesKept.require(*found == self.log, || {
            format!(
                "the log, which ends at {}, is not the one that ended at {}",
                found.last(),
                self.log.last()
            )
        })
    }

    /// The promises of a restored or recovered directory, whose log must begin after `last`.
    pub(super) fn of_new_cluster(
        cluster: u64,
        last: EntryId,
        log: &Durable<Bytes>,
    ) -> Result<Promises, Stop> {
        let is_right = log.snapshot.last == last && log.last() == last;
        Property::PromisesKept
            .require(is_right, || format!("the new log ends at {}, not at {last}", log.last()))?;
        Ok(Promises { cluster, generation: 0, log: log.clone(), unacknowledged: None, recovery: None })
    }
}

impl Member {
    /// Starts a process in the order of a server.
    pub(super) fn start(
        disk: &FaultyDisk,
        kind: EngineKind,
        context: &mut Context<'_>,
    ) -> Result<Member, Stop> {
        bootstrap::finish(disk)?;
        let member_file = member_file::open(disk)?;
        let member_file = member_file.ok_or_else(|| io::Error::other(member_file::GONE))?;
        let (mut wal, log) =
            Wal::open(disk.clone(), context.sizes.segment_bytes).map_err(io::Error::other)?;
        applied_hint::check_log(disk, &wal, &log)?;
        context.promises.renew(&member_file.record, &log)?;

        let (hint, applied) = AppliedHint::open(disk, wal.id())?;
        let stores =
            Arc::new(Stores::new(AnyDisk::new(disk.clone()), context.sizes.options(kind), wal.id())?);
        let Replayed { store: machine, mut writer, .. } = replay_log(&stores, &log, applied, u64::MAX)?;
        if let Some(writer) = &mut writer {
            writer.go_live();
        }
        let archive = wal.open_archive()?;
        wal.set_archive_budget(context.sizes.archive_bytes)?;

        let found = machine.applied();
        let least = applied.max(log.snapshot.last);
        Property::PromisesKept
            .require(found >= least, || format!("the state is at {found}, before {least}"))?;
        context.history.check("the state at the start", machine.engine())?;
        let mut member = Member {
            disk: disk.clone(),
            wal,
            archive,
            member_file,
            hint,
            snapshots: Snapshots::new(disk.clone()),
            stores,
            machine,
            writer,
            readers: Vec::new(),
            copying: None,
            discarded_copies: Vec::new(),
        };
        member.update_member_file(context)?;
        Ok(member)
    }

    pub(super) fn update_member_file(&mut self, context: &mut Context<'_>) -> Result<(), Stop> {
        let member_file::Found { file, record, level } = &mut self.member_file;
        record.start.generation += 1;
        file.set(&record.to_bytes(*level))?;
        context.promises.generation = record.start.generation;
        Ok(())
    }

    /// Makes a write durable. While the disk is full, it frees what the log can free and tries again.
    pub(super) fn write_log(&mut self, write: Write<Bytes>, context: &mut Context<'_>) -> Result<(), Stop> {
        context.promises.unacknowledged = Some(write.clone());
        loop {
            match self.wal.append(std::slice::from_ref(&write)) {
                Ok(()) => break,
                Err(AppendError::Full) => self.release_log()?,
                Err(AppendError::Failed(error)) => return Err(error.into()),
            }
            context.situations.count("appends_that_waited_for_space");
        }
        context.promises.unacknowledged = None;
        context.promises.log.apply(write);
        // The next append reports a failure.
        drop(self.wal.mark_end());
        Ok(())
    }

    /// Frees the purged segments and the archive.
    pub(super) fn release_log(&mut self) -> io::Result<()> {
        let budget_bytes = self.wal.set_archive_budget(0)?;
        self.wal.reclaim()?;
        self.wal.set_archive_budget(budget_bytes).map(drop)
    }

    pub(super) fn append(&mut self, count: u64, context: &mut Context<'_>) -> Result<(), Stop> {
        let first = last_committed(&context.promises.log).index.next();
        let entries = context.history.entries(first.0..=first.0 + count - 1);
        let hard_state = entries.last().map(|last| HardState { term: last.id.term, voted_for: None });
        self.write_log(Write { hard_state, entries, ..Write::default() }, context)
    }

    pub(super) fn append_uncommitted(&mut self, count: u64, context: &mut Context<'_>) -> Result<(), Stop> {
        let first = context.promises.log.last().index.next();
        context.highest_uncommitted = context.highest_uncommitted.max(Index(first.0 + count - 1));
        let entries = (first.0..first.0 + count).map(|index| uncommitted_entry(Index(index))).collect();
        self.write_log(Write { entries, ..Write::default() }, context)
    }

    /// Applies up to so many committed entries.
    pub(super) fn apply(&mut self, count: u64, context: &mut Context<'_>) -> Result<(), Stop> {
        let log = &context.promises.log;
        let wanted = Index(self.machine.applied().index.0.saturating_add(count));
        let last = committed_id(wanted.min(last_committed(log).index));
        replay(&mut self.machine, log, last, |_| Ok::<(), ServerError>(()))?;
        self.publish();
        Ok(())
    }

    pub(super) fn publish(&mut self) {
        self.hint.set(self.machine.applied());
        self.machine.engine().mark_published(&self.stores.reclaimer);
    }

    pub(super) fn flush(&mut self, context: &mut Context<'_>) -> Result<(), Stop> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        let engine = self.machine.engine_mut();
        let batch = writer.write(engine.freeze(false, &mut Vec::new()), true)?;
        engine.flushed(writer.base(), &mut Vec::new());
        context.situations.count("flushes");
        let repeated = writer.follow(&batch);
        self.end_rewrite_if_full(repeated, context)
    }

    /// Takes one step of a rewrite.
    pub(super) fn rewrite(&mut self, context: &mut Context<'_>) -> Result<(), Stop> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        let old = match writer.rewrite() {
            Ok(Some(old)) => old,
            outcome => return self.end_rewrite_if_full(outcome.map(drop), context),
        };
        self.stores.reclaimer.retire(old);
        self.machine.engine_mut().flushed(writer.base(), &mut Vec::new());
        context.situations.count("rewrites");
        context.history.check("the rewritten store", self.machine.engine())
    }

    fn end_rewrite_if_full(
        &mut self,
        outcome: io::Result<()>,
        context: &mut Context<'_>,
    ) -> Result<(), Stop> {
        match (outcome, &mut self.writer) {
            (Err(error), Some(writer)) if is_full(&error) => {
                context.situations.count("rewrites_without_space");
                Ok(writer.cancel_rewrite()?)
            }
            (outcome, _) => Ok(outcome?),
        }
    }

    /// Takes a checkpoint or writes a snapshot file, and purges the log up to `kept_entries` before it.
    pub(super) fn snapshot(&mut self, kept_entries: u64, context: &mut Context<'_>) -> Result<(), Stop> {
        let last = self.machine.applied();
        let mut snapshot =
            SnapshotMeta { last, size_bytes: 0, checksum: 0, ..context.promises.log.snapshot.clone() };
        if last <= context.promises.log.snapshot.last {
            return Ok(());
        }
        if self.writer.is_some() && Meta::of(self.machine.engine())?.level >= Level::HISTORY {
            self.flush(context)?;
            context.situations.count("checkpoints");
        } else {
            let piece_bytes = context.sizes.piece_bytes as usize;
            let state = |put: Put<'_>| write_snapshot::<Shipped, _>(self.machine.engine(), piece_bytes, put);
            // Nothing depends on an unfinished file, so the member goes on.
            let Ok(written) = self.snapshots.write_file(last, &snapshot.configuration, state) else {
                return Ok(());
            };
            self.snapshots.sync_names()?;
            (snapshot.size_bytes, snapshot.checksum) = written;
            context.situations.count("snapshot_files");
        }
        let to = committed_id(Index(last.index.0.saturating_sub(kept_entries)));
        let purge = (to > context.promises.log.purged).then_some(Purge { to, keep_suffix: true });
        self.write_log(Write { snapshot: Some(snapshot), purge, ..Write::default() }, context)?;
        self.remove_snapshots_before(last)
    }

    pub(super) fn remove_snapshots_before(&mut self, last: EntryId) -> Result<(), Stop> {
        self.snapshots.remove_before(last)?;
        self.snapshots.discard_received(last);
        Ok(())
    }

    /// Removes up to so many changes of the compacted history.
    pub(super) fn sweep(&mut self, changes: usize) -> Result<(), Stop> {
        if let Some(compacted) = Meta::of(self.machine.engine())?.compacted {
            self.machine.sweep(compacted, changes)?;
        }
        Ok(())
    }

    pub(super) fn move_values(&mut self, context: &mut Context<'_>) -> Result<(), Stop> {
        if self.machine.engine().awaits_conversion() {
            self.machine.engine_mut().convert(context.sizes.piece_bytes)?;
            context.situations.count("steps_that_moved_values");
        }
        Ok(())
    }

    pub(super) fn begin_read(&mut self) {
        if self.readers.len() < READERS_MAX {
            self.readers.push(self.machine.engine().clone());
        }
    }

    /// Ends the oldest read.
    pub(super) fn end_read(&mut self, context: &mut Context<'_>) -> Result<(), Stop> {
        if self.readers.is_empty() {
            return Ok(());
        }
        let view = self.readers.remove(0);
        if view.position().applied < self.machine.applied() {
            context.situations.count("reads_of_old_views");
        }
        context.history.check("the view of a long read", &view)
    }

    pub(super) fn prepare_spare(&self, context: &Context<'_>) {
        // Without a spare, the log preallocates the segment itself.
        drop(prepare_spare(&self.disk, context.sizes.segment_bytes));
    }

    /// Reads some purged entries, as for a follower that lags.
    pub(super) fn read_archive(&self, random: &mut Random, context: &mut Context<'_>) -> Result<(), Stop> {
        let behind = random.below(40);
        let after = Index(context.promises.log.purged.index.0.saturating_sub(behind));
        let entries = match self.archive.entries_after(&self.disk, after) {
            Ok(Some(entries)) if !entries.is_empty() => entries,
            Ok(_) => return Ok(()),
            // A server goes on, but a run must know whether a fault explains the error.
            Err(error) => return Err(error.into()),
        };
        context.situations.count("reads_of_purged_entries");
        let expected = context.history.entries(after.0 + 1..=after.0 + entries.len() as u64);
        Property::EqualsReference.require(entries == expected, || {
            format!("the purged entries after {after} are not the committed ones")
        })
    }

    /// What the flush thread does after each job.
    pub(super) fn end_step(&mut self) -> Result<(), Stop> {
        let Some(writer) = &self.writer else { return Ok(()) };
        writer.check_reads()?;
        self.machine.engine().mark_published(&self.stores.reclaimer);
        self.stores.reclaimer.remove_unread()?;
        Ok(())
    }
}
