//! One member on disk: the shipped [`ApplyLoop`] and [`search`], and a stand-in for the shell's threads and files.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use dkv::apply::{ApplyLoop, Executor};
use dkv::checkpoint::{Fitness, FlushId, Overlay, fitness, is_checkpoint};
use dkv::codec::kv::ApplyError;
use dkv::host::metadata::Roster;
use dkv::host::{ApplyWork, Input, ReplicaInput};
use dkv::kv::Revision;
use dkv::policy::store::{Header, Listed, Opened, Search, Stores, search};
use dkv::raft::{Configuration, Durable, Entry, EntryId, Payload, SnapshotMeta, Term};
use dkv::state_machine::StateMachine;

use super::bugs::{EngineBug, Injected, is};
use super::overlay::{Base, Frozen, OverlayEngine};
use super::rows::{KEYS, Layer, Log, Rows, ascending, entry, write};

/// A store in the member's directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Store {
    pub(super) rows: Rows,
    /// The last entry in it. A new store and an unfinished copy have none.
    pub(super) position: Option<u8>,
    /// Whether the member has used it, as opposed to only copied into it.
    pub(super) was_live: bool,
}

/// The stores that a start finds. The one at `configured` is of the configured engine.
struct Directory<'a> {
    stores: &'a [Store],
    configured: usize,
}

impl Stores for Directory<'_> {
    type Name = usize;
    type Store = Store;
    type Error = Infallible;

    fn list(&self) -> Result<Vec<Listed<usize>>, Infallible> {
        let listed = |name| Listed { name, is_configured: name == self.configured, image_end: None };
        Ok((0..self.stores.len()).map(listed).collect())
    }

    fn open(&self, name: &usize) -> Opened<Store, Infallible> {
        let store @ Store { position, was_live, .. } = self.stores[*name];
        let header = |last| Header { applied: entry(last), was_live, is_of_this_log: true, size_bytes: 0 };
        position.map_or(Opened::Incomplete, |last| Opened::Complete(store, header(last)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Flush {
    id: FlushId,
    layer: Layer,
    position: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Member {
    /// The checkpoint in the log's latest durable snapshot record, which is called a mark. The log is purged up to
    /// it.
    pub(super) mark: u8,
    /// The last committed entry in the durable log.
    pub(super) end: u8,
    /// The stores that were open in this process, with their lineages. The last one is in use.
    opened: VecDeque<(u64, Store)>,
    /// The copies that the host has accepted, with their checkpoints.
    accepted: VecDeque<(u8, Store)>,
    /// The copy under way.
    pub(super) copy: Option<Store>,
    apply: Arc<ApplyLoop<OverlayEngine>>,
    /// The latest flush that the apply loop has ordered.
    last_flush: FlushId,
    /// The entry of the latest checkpoint that was ordered or loaded. It may not be durable yet.
    last_checkpoint: u8,
    /// The flushes that are not durable yet.
    flushes: VecDeque<Flush>,
    /// The flusher's messages to the overlay.
    messages: VecDeque<Base>,
    /// The marks that are written to the log and not durable yet.
    marks: VecDeque<u8>,
}

/// A step of one of the member's threads.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Work {
    /// The next entry becomes durable in the log, if it is not yet, and is applied.
    Apply,
    /// The overlay freezes its changes for a flush.
    Freeze,
    /// As `Freeze`, and the flush will be reported as a checkpoint.
    Checkpoint,
    /// The oldest flush becomes durable.
    Flush,
    /// The overlay takes a message of the flusher, and skips this many earlier ones.
    Flushed(usize),
    /// The oldest pending mark becomes durable in the log.
    SyncMark,
    /// The member begins to use an accepted copy.
    Switch,
    RemoveOldStore,
}

impl Member {
    /// Starts a process on this store, with a log from `mark` to `end`. The other stores are removed.
    pub(super) fn start(mark: u8, end: u8, store: Store) -> Member {
        let id = FlushId::default();
        let mut machine =
            StateMachine::open(OverlayEngine::over(store.rows, id, store.position.unwrap_or(0)));
        // As in a server, the host takes the first report at the start.
        machine.take_report().expect("the engine does not fail");
        Member {
            mark,
            end,
            opened: [(id.lineage, store)].into(),
            accepted: VecDeque::new(),
            copy: None,
            apply: Arc::new(ApplyLoop::new(machine, Roster::default(), 1)),
            last_flush: id,
            last_checkpoint: mark,
            flushes: VecDeque::new(),
            messages: VecDeque::new(),
            marks: VecDeque::new(),
        }
    }

    pub(super) fn applied(&self) -> u8 {
        self.apply.machine().engine().applied
    }

    fn overlay(&self) -> &Overlay<Layer, Rows, Injected> {
        &self.apply.machine().engine().overlay
    }

    /// The last entry that the member has, by applying it or in an accepted copy. It needs no checkpoint up to
    /// there.
    pub(super) fn commit(&self) -> u8 {
        self.accepted.back().map_or(self.applied(), |(checkpoint, _)| *checkpoint)
    }

    /// The rows of the store in use.
    pub(super) fn live_rows(&self) -> Rows {
        self.opened.back().map_or_else(Rows::default, |(_, store)| store.rows)
    }

    /// The host accepts a durable copy, and writes its mark.
    pub(super) fn accept(&mut self, checkpoint: u8, copy: Store) {
        self.accepted.push_back((checkpoint, copy));
        self.marks.push_back(checkpoint);
        if is(EngineBug::StoreRemovedBeforeMark) {
            self.opened.clear();
        }
    }

    /// The steps that the member's queues call for.
    pub(super) fn queued_work(&self) -> impl Iterator<Item = Work> {
        // A member may use a copy only once its mark is durable. After a crash the log would not match it otherwise.
        let may_switch = self
            .accepted
            .front()
            .is_some_and(|(checkpoint, _)| *checkpoint <= self.mark || is(EngineBug::SwitchBeforeMark));
        // The oldest store stays while it is in use, or while the flusher still writes to it.
        let is_flushing = |lineage: u64| self.flushes.iter().any(|flush| flush.id.lineage == lineage);
        let may_remove =
            self.opened.len() > 1 && self.opened.front().is_some_and(|(lineage, _)| !is_flushing(*lineage));
        let work = [
            (!self.flushes.is_empty(), Work::Flush),
            (!self.marks.is_empty(), Work::SyncMark),
            (may_switch, Work::Switch),
            (may_remove, Work::RemoveOldStore),
        ];
        enabled(work).chain((0..self.messages.len()).map(Work::Flushed))
    }

    /// The steps that the member may take on its own. It applies nothing while an accepted copy waits to replace its
    /// store.
    pub(super) fn new_work(&self, log: &Log) -> impl Iterator<Item = Work> {
        enabled([
            (self.applied() < log.last() && self.accepted.is_empty(), Work::Apply),
            (*self.overlay().active() != Layer::default(), Work::Freeze),
            (self.last_checkpoint < self.applied(), Work::Checkpoint),
        ])
    }

    pub(super) fn perform(&mut self, work: Work, log: &Log) {
        let entries = |entries, snapshot| ApplyWork::Entries { entries, wants_responses: false, snapshot };
        match work {
            Work::Apply => {
                let next = self.applied() + 1;
                self.end = self.end.max(next);
                self.run(|apply| apply.push(entries(vec![log.encoded(next)], None)));
            }
            Work::Freeze => self.run(|apply| apply.engine_mut().is_flush_due = true),
            Work::Checkpoint => {
                self.last_checkpoint = self.applied();
                self.run(|apply| apply.push(entries(Vec::new(), Some(Configuration::default()))));
            }
            Work::Flush => self.write_flush(),
            Work::Flushed(skipped) => {
                let base = self.messages.drain(..=skipped).next_back().expect("the step is enabled");
                self.run(|apply| apply.flushed(base));
            }
            Work::SyncMark => {
                self.mark = self.marks.pop_front().expect("the step is enabled");
                self.end = self.end.max(self.mark);
            }
            Work::Switch => {
                let (index, _) = self.accepted[0];
                let checkpoint = SnapshotMeta { last: entry(index), ..SnapshotMeta::default() };
                self.run(|apply| apply.push(ApplyWork::Load(checkpoint)));
            }
            Work::RemoveOldStore => _ = self.opened.pop_front(),
        }
    }

    /// Feeds the apply loop, and carries out its batch.
    fn run(&mut self, feed: impl FnOnce(&mut ApplyLoop<OverlayEngine>)) {
        let mut apply = ApplyLoop::clone(&self.apply);
        feed(&mut apply);
        assert_eq!(apply.run(self).expect("the entries are valid"), None, "the loop never waits");

        // The model ignores revisions, so they must not distinguish states.
        apply.engine_mut().revision = Revision::FIRST;
        self.apply = Arc::new(apply);
    }

    /// Writes the oldest flush to its store, rows and position at once, and tells the overlay.
    fn write_flush(&mut self) {
        let Flush { id, layer, position } = self.flushes[0];
        if let Some((_, store)) = self.opened.iter_mut().find(|(lineage, _)| *lineage == id.lineage) {
            store.was_live = true;
            let old_position = store.position.replace(position);
            // With this bug the flush takes two steps, and a crash can fall between them.
            if is(EngineBug::PositionOutsideBatch) && old_position != Some(position) {
                return;
            }
            write(&mut store.rows, layer, KEYS);
            self.messages.push_back(Base { rows: store.rows, id });
        }
        self.flushes.pop_front();
    }

    /// The log that a start would find. Only the ids of its entries matter.
    fn durable_log(&self) -> Durable<()> {
        let mut log = Durable::empty();
        log.snapshot.last = entry(self.mark);
        log.purged = entry(self.mark);
        // Until it gets entry 2, the member has the uncommitted entries of a deposed leader.
        let stale = (2..5).filter(|_| self.end == 1).map(|index| EntryId { term: Term(2), ..entry(index) });
        let ids = (self.mark + 1..=self.end).map(entry).chain(stale);
        log.entries.extend(ids.map(|id| Entry { id, payload: Payload::Noop }));
        log
    }

    /// The stores that a start would find after a crash in this state, each with its fitness for the log. A store
    /// without a position is ignored.
    pub(super) fn directory(&self) -> Vec<(Store, Fitness)> {
        let log = self.durable_log();
        let opened = self.opened.iter().map(|(_, store)| store);
        let stores = opened.chain(self.accepted.iter().map(|(_, store)| store)).chain(&self.copy);
        let with_fitness = |store: &Store| {
            let last = entry(store.position?);
            Some((*store, fitness::<Injected, _>(last, store.was_live, &log)))
        };
        stores.filter_map(with_fitness).collect()
    }

    /// The stores that a start chooses, with each engine. It can create an empty one if the log names no checkpoint.
    pub(super) fn usable_stores(&self) -> Vec<Store> {
        let log = self.durable_log();
        let all = Vec::from_iter(self.directory().into_iter().map(|(store, _)| store));
        let mut stores = Vec::new();
        for configured in 0..all.len() {
            let Ok(Search { chosen, .. }) =
                search::<Injected, _>(&Directory { stores: &all, configured }, &log);
            stores.extend(chosen.filter(|it| it.listed.is_configured && !it.log_is_short).map(|it| it.store));
        }
        if stores.is_empty() && !is_checkpoint(&log.snapshot) {
            stores.push(Store::default());
        }
        stores
    }

    /// Compares `get` of every key, and `scan` from every key, with the log.
    pub(super) fn check_reads(&self, log: &Log) -> Result<(), String> {
        let rows = log.fold(self.applied());
        for key in 0..KEYS {
            let Ok(value) = self.overlay().get(|layer| layer[key], |base| Ok::<_, Infallible>(base[key]));
            let scan =
                self.overlay().scan(|layer| ascending(layer, key), |base| ascending(base, key).map(Ok));
            let Ok(scanned): Result<Vec<_>, Infallible> = scan.collect();
            if value != rows[key] || !ascending(&rows, key).eq(scanned.iter().copied()) {
                return Err(format!(
                    "key {key} reads {value:?} and scans {scanned:?}, but the log gives {rows:?}"
                ));
            }
        }
        Ok(())
    }

    /// After a crash in this state, a start must find a usable store, and none that the log is too short for.
    pub(super) fn check_store_exists(&self) -> Result<(), String> {
        let directory = self.directory();
        if self.usable_stores().is_empty() || directory.iter().any(|(_, it)| *it == Fitness::LogIsShort) {
            return Err(format!(
                "the log goes from {} to {}, and a start finds {directory:?}",
                self.mark, self.end
            ));
        }
        Ok(())
    }

    /// Every store that a start may choose has the state at its position, and the log continues it.
    pub(super) fn check_replay(&self, log: &Log) -> Result<(), String> {
        for Store { rows, position, .. } in self.usable_stores() {
            let position = position.unwrap_or(0);
            let Member { mark, end, .. } = self;
            if !(mark..=end).contains(&&position) {
                return Err(format!("a start takes a store at {position} for a log from {mark} to {end}"));
            }
            if rows != log.fold(position) {
                return Err(format!("a store at {position} has {rows:?}, not {:?}", log.fold(position)));
            }
        }
        Ok(())
    }

    /// Every accepted copy holds exactly the state at its checkpoint.
    pub(super) fn check_copies(&self, log: &Log) -> Result<(), String> {
        for &(checkpoint, Store { rows, position, .. }) in &self.accepted {
            let expected = log.fold(checkpoint);
            if (position, rows) != (Some(checkpoint), expected) {
                return Err(format!(
                    "checkpoint {checkpoint} is {expected:?}, but its copy is {rows:?} at {position:?}"
                ));
            }
        }
        Ok(())
    }

    /// Whether a frozen delete hides a row of the base while a newer layer is frozen too.
    pub(super) fn hides_row_under_two_layers(&self) -> bool {
        let hides = |layer: &Layer, base: &Rows| ascending(base, 0).any(|(key, _)| layer[key] == Some(None));
        self.overlay()
            .frozen()
            .nth(1)
            .zip(self.overlay().base())
            .is_some_and(|(layer, base)| hides(layer, base))
    }

    /// Whether a message of an old store is under way while the new store has frozen changes.
    pub(super) fn has_late_message(&self) -> bool {
        self.overlay().is_flushing()
            && self.messages.iter().any(|base| base.id.lineage != self.last_flush.lineage)
    }

    pub(super) fn accepted_copies(&self) -> usize {
        self.accepted.len()
    }
}

impl Executor<OverlayEngine> for Member {
    type Error = ApplyError;

    fn flush(&mut self, Frozen { layer, position }: Frozen) -> Result<(), ApplyError> {
        self.last_flush.number += 1;
        self.flushes.push_back(Flush { id: self.last_flush, layer, position });
        Ok(())
    }

    fn load(&mut self, _: &SnapshotMeta) -> Result<OverlayEngine, ApplyError> {
        let (checkpoint, store) = self.accepted.pop_front().expect("the step is enabled");
        let id = FlushId { lineage: self.last_flush.lineage + 1, number: 0 };
        self.opened.push_back((id.lineage, store));
        self.last_flush = id;
        self.last_checkpoint = checkpoint;
        Ok(OverlayEngine::over(store.rows, id, checkpoint))
    }

    fn report(&mut self, reports: impl Iterator<Item = Input>) -> Result<(), ApplyError> {
        for report in reports {
            let Input::Report(ReplicaInput::SnapshotWritten { last, .. }) = report else { continue };
            // Raft ignores a checkpoint that an installed one has overtaken.
            let checkpoint = last.index.0 as u8;
            if checkpoint > *self.marks.back().unwrap_or(&self.mark) {
                self.marks.push_back(checkpoint);
            }
        }
        Ok(())
    }

    fn write_snapshot(&mut self, _: OverlayEngine, _: Configuration) -> Result<(), ApplyError> {
        unreachable!("every snapshot of a member on disk is a checkpoint")
    }
}

fn enabled<const N: usize>(work: [(bool, Work); N]) -> impl Iterator<Item = Work> {
    work.into_iter().filter_map(|(is_enabled, work)| is_enabled.then_some(work))
}
