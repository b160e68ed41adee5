//! One store with its [values](crate::core::checkpoint::values) apart, beside a reference in memory. The engine model
//! enumerates its steps.
//!
//! It runs the shipped apply loop, state machine, overlay and conversion. A value of two bytes is large.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::engine::{Content, Engine, Flush, IN_MEMORY, content, meta};
use crate::core::apply::{ApplyLoop, Executor, Flushable, Wait};
use crate::core::checkpoint::values::{Space, Spaces, Values, value_key};
use crate::core::checkpoint::{FlushId, Rules};
use crate::core::codec::kv::ApplyError;
use crate::core::codec::to_bytes;
use crate::core::host::metadata::Roster;
use crate::core::host::{ApplyWork, Input};
use crate::core::kv::{self, Delete, KeyRange, LeaseId, Members, Put, View};
use crate::core::machine::{Command, Level, Op, ReferenceEngine, Sizes, Table, Tables, Txn, members_digest};
use crate::core::raft::{Bytes, Configuration, Entry, EntryId, Payload, SnapshotMeta, Term};
use crate::core::state_machine::{Response, Shipped, StateMachine};

/// A flush is never due by its size, and a step of a conversion takes one row.
const FLUSH_BYTES: u64 = 1000;

/// One step of a conversion fills the backlog behind a flush of this size.
const SMALL_FLUSH_BYTES: u64 = 50;

/// What a step of a conversion can add to the backlog: one row and one value.
const CONVERSION_STEP_BYTES_MAX: u64 = 400;

const LEASE: LeaseId = LeaseId(1);

/// A command of the log. There are the keys `a` and `b`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Write {
    /// Puts a large value in `a`.
    Large,
    /// Puts a small value in `a`.
    Small,
    /// Puts `a` with `ignore_value` and `prev_kv`.
    Touch,
    /// Puts a large value in `b`, with a lease.
    Leased,
    /// Reads both keys in a transaction of level 1, and deletes them in a nested one.
    DeleteAll,
    /// Puts `a` and deletes it in one transaction.
    PutAndDelete,
    /// Revokes the lease.
    Revoke,
    /// Compacts the history at the latest revision.
    Compact,
    /// Raises the level to 3.
    Raise,
}

/// A step of the store's member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Step {
    /// An entry is committed, and given to the apply loop.
    Apply(Write),
    /// The sweep takes a step.
    Sweep,
    /// The conversion takes a step beside the entries.
    Convert,
    /// The member begins a checkpoint.
    Freeze,
    /// The oldest flush becomes durable.
    Flush,
    /// The member loses its memory, and replays the log over its store.
    Crash,
    /// The member goes on with a copy of its store, as a follower would.
    Copy,
}

/// A member on disk, and the reference that it must equal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ValueStore<R> {
    apply: ApplyLoop<Engine<ReferenceEngine, R>>,
    shell: Shell,
    store: Arc<Content>,
    flush_bytes: u64,
    flushed: u64,
    /// The entries that the store lacks.
    log: Vec<Entry<Bytes>>,
    reference: StateMachine,
    /// Whether the apply loop waits for a flush.
    is_waiting: bool,
    /// The first bound that the apply loop has broken.
    broken_bound: Option<&'static str>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Shell {
    flushes: VecDeque<Flush>,
    may_convert: bool,
    /// Whether the current run of the apply loop has published a view.
    has_published: bool,
    /// The response that the reference has given to the entry that waits or is being applied.
    expected: Option<(EntryId, Option<Response>)>,
    wrong_response: Option<String>,
}

impl<R: Rules> Executor<Engine<ReferenceEngine, R>> for Shell {
    type Error = ApplyError;

    fn observe(
        &mut self,
        entry: &Entry<Bytes>,
        response: Option<&Response>,
        _: &Engine<ReferenceEngine, R>,
        _: &Configuration,
    ) -> Result<(), ApplyError> {
        if let Some((_, expected)) = self.expected.take_if(|(id, _)| *id == entry.id)
            && expected.as_ref() != response
        {
            self.wrong_response = Some(format!("the response is {response:?}, not {expected:?}"));
        }
        Ok(())
    }

    fn may_convert(&mut self, _: &Engine<ReferenceEngine, R>) -> bool {
        core::mem::take(&mut self.may_convert)
    }

    fn flush(&mut self, flush: Flush) -> Result<(), ApplyError> {
        self.flushes.push_back(flush);
        Ok(())
    }

    fn load(&mut self, _: &SnapshotMeta) -> Result<Engine<ReferenceEngine, R>, ApplyError> {
        unreachable!("no snapshot arrives")
    }

    fn publish(&mut self, _: Option<&Roster>, _: &Engine<ReferenceEngine, R>) {
        self.has_published = true;
    }

    fn report(&mut self, _: impl Iterator<Item = Input>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn write_snapshot(&mut self, _: Engine<ReferenceEngine, R>, _: Configuration) -> Result<(), ApplyError> {
        unreachable!("every snapshot of a member on disk is a checkpoint")
    }
}

fn sizes() -> Sizes {
    Sizes { apart_bytes_min: 2, unconverted_bytes_max: 0, ..Sizes::PRODUCTION }
}

fn raise(level: Level) -> Command {
    Command::Raise { level, digest: members_digest(&Members::default()) }
}

impl Write {
    fn command(self, view: &impl View) -> Command {
        // Each value differs from all others, so that a wrong reference shows.
        let large = |key: &str| Put::new(key, vec![view.position().applied.index.0 as u8; 2]);
        match self {
            Write::Large => kv::Command::new(kv::Op::Put(large("a"))).into(),
            Write::Small => Command::Put(Put::new("a", "s")),
            Write::Touch => Command::Put(Put { ignore_value: true, prev_kv: true, ..Put::new("a", "") }),
            Write::Leased => Command::Put(Put { lease: LEASE, ..large("b") }),
            Write::DeleteAll => {
                let then = vec![kv::SimpleOp::Delete(Delete::new(KeyRange::all()))];
                let nested = kv::TxnOp::Txn(kv::Txn { compares: vec![], then, otherwise: vec![] });
                let then = vec![kv::SimpleOp::Range(kv::Range::new(KeyRange::all())).into(), nested];
                kv::Command::new(kv::Op::Txn(kv::Txn { compares: vec![], then, otherwise: vec![] })).into()
            }
            Write::PutAndDelete => {
                let nested = |op| Op::Txn(Txn { compares: vec![], then: vec![op], otherwise: vec![] });
                let delete = Delete { prev_kv: true, ..Delete::new(KeyRange::One("a".into())) };
                let then = vec![nested(Op::Put(large("a"))), nested(Op::Delete(delete))];
                Command::Txn(Txn { compares: vec![], then, otherwise: vec![] })
            }
            Write::Revoke => Command::Revoke(LEASE),
            Write::Compact => Command::Compact(view.position().revision),
            Write::Raise => raise(Level::QUEUES),
        }
    }
}

fn next_entry(machine: &StateMachine, command: &Command) -> Entry<Bytes> {
    let id = EntryId::new(Term(1), machine.applied().index.next());
    Entry { id, payload: Payload::Command(to_bytes(command).into()) }
}

impl<R: Rules> ValueStore<R> {
    /// A store of level 2 after these writes, which has all values in its rows.
    #[must_use]
    pub fn after(writes: &[Write]) -> Self {
        Self::new(writes, None, FLUSH_BYTES)
    }

    /// The same store from a release that recorded nothing about its values. Its member flushes after every change.
    #[must_use]
    pub fn of_older_release(writes: &[Write]) -> Self {
        Self::new(writes, Some(Values::unconverted()), SMALL_FLUSH_BYTES)
    }

    fn new(writes: &[Write], values: Option<Values>, flush_bytes: u64) -> Self {
        let mut reference = StateMachine::open(ReferenceEngine::with_sizes(sizes()));
        for command in [raise(Level::HISTORY), Command::Grant { id: LEASE, ttl_seconds: 1 }] {
            reference.apply(&next_entry(&reference, &command)).expect(IN_MEMORY);
        }
        for write in writes {
            reference.apply(&next_entry(&reference, &write.command(reference.engine()))).expect(IN_MEMORY);
        }
        let mut store = Content::of(reference.engine());
        store.head.values = values.unwrap_or(store.head.values);
        let store = Arc::new(store);
        let apply = Self::open(&store, flush_bytes);
        ValueStore {
            apply,
            shell: Shell::default(),
            store,
            flush_bytes,
            flushed: 0,
            log: Vec::new(),
            reference,
            is_waiting: false,
            broken_bound: None,
        }
    }

    fn open(store: &Arc<Content>, flush_bytes: u64) -> ApplyLoop<Engine<ReferenceEngine, R>> {
        ApplyLoop::new(
            StateMachine::open(Self::engine_over(Arc::clone(store))),
            Roster::default(),
            flush_bytes,
        )
    }

    fn engine_over(store: Arc<Content>) -> Engine<ReferenceEngine, R> {
        Engine::on_disk(&Engine::empty(ReferenceEngine::default(), sizes()), store, 0)
    }

    fn engine(&self) -> &Engine<ReferenceEngine, R> {
        self.apply.machine().engine()
    }

    /// Whether the apply loop has caught up with the log. Otherwise it waits for a flush.
    fn is_idle(&self) -> bool {
        self.apply.machine().applied() == self.reference.applied()
    }

    /// Whether a step would do anything.
    #[must_use]
    pub fn allows(&self, step: Step) -> bool {
        let is_flushing = !self.shell.flushes.is_empty();
        match step {
            Step::Flush => is_flushing,
            Step::Crash | Step::Copy => true,
            _ if !self.is_idle() => false,
            Step::Apply(_) => true,
            // A host asks for one step of the sweep at a time.
            Step::Sweep if self.is_waiting => false,
            Step::Sweep => {
                super::engine::awaits_sweep::<_, Shipped>(self.engine(), meta(self.engine()).compacted)
            }
            Step::Convert => !is_flushing && self.engine().awaits_conversion(),
            Step::Freeze => !is_flushing && self.engine().backlog_bytes() > Some(0),
        }
    }

    /// Takes a step that is [allowed](Self::allows).
    pub fn step(&mut self, step: Step) {
        let entries = |entries, snapshot| ApplyWork::Entries { entries, wants_responses: false, snapshot };
        match step {
            Step::Apply(write) => {
                let entry = next_entry(&self.reference, &write.command(self.reference.engine()));
                self.shell.expected = Some((entry.id, self.reference.apply(&entry).expect(IN_MEMORY)));
                self.log.push(entry.clone());
                self.apply.push(entries(vec![entry], None));
            }
            Step::Sweep => {
                if let Some(compacted) = meta(self.engine()).compacted {
                    self.apply.push(ApplyWork::Sweep(compacted));
                }
            }
            Step::Convert => self.shell.may_convert = true,
            Step::Freeze => self.apply.push(entries(Vec::new(), Some(Configuration::default()))),
            Step::Flush => {
                let Flush { layer, head, .. } = self.shell.flushes.pop_front().expect("the step is allowed");
                Arc::make_mut(&mut self.store).write(&layer, &head);
                self.log.retain(|entry| entry.id.index > head.position.applied.index);
                self.flushed += 1;
                self.apply.flushed((Arc::clone(&self.store), FlushId { lineage: 0, number: self.flushed }));
            }
            Step::Crash | Step::Copy => {
                if step == Step::Copy {
                    let rows =
                        self.store.rows.iter().map(|(key, row)| (key.clone(), Some(row.clone()))).collect();
                    let mut copy = Content::empty(&self.store.head);
                    copy.receive::<R>(&rows, &self.store.head);
                    self.store = Arc::new(copy);
                }
                self.apply = Self::open(&self.store, self.flush_bytes);
                self.flushed = 0;
                self.shell.flushes.clear();
                self.apply.push(entries(self.log.clone(), None));
            }
        }
        self.run_apply_loop();
    }

    /// Runs the apply loop, and records whether it kept the bounds of a conversion.
    fn run_apply_loop(&mut self) {
        let applied = self.apply.machine().applied();
        let backlog_bytes = self.engine().backlog_bytes();
        let keeps_cursor = self.engine().awaits_conversion() && !self.shell.may_convert;
        let cursor = self.apply.engine_mut().values().unconverted.clone();
        let wait = self.apply.run(&mut self.shell).unwrap_or_else(|error| {
            self.shell.wrong_response = Some(format!("the member stops: {error}"));
            None
        });
        self.is_waiting = wait.is_some();
        let has_published = core::mem::take(&mut self.shell.has_published);

        // If an entry waits and none was applied, only the conversion can have added to the backlog.
        let has_only_converted = !self.is_idle() && self.apply.machine().applied() == applied;
        let limit_bytes = backlog_bytes.max(Some(self.flush_bytes + CONVERSION_STEP_BYTES_MAX));
        let broken = if has_only_converted && self.engine().backlog_bytes() > limit_bytes {
            Some("the conversion goes on although the backlog is full")
        } else if keeps_cursor && self.apply.engine_mut().values().unconverted != cursor {
            Some("an entry makes the conversion pass the rows before its own")
        } else if wait == Some(Wait::Backlog) && !has_published {
            Some("an old view stays published while entries wait")
        } else {
            None
        };
        self.broken_bound = self.broken_bound.or(broken);
    }

    /// The store as it will be when all changes are flushed.
    fn latest(&self) -> Content {
        let mut store = Content::clone(&self.store);
        let last = self.engine().clone().freeze(false, &mut Vec::new());
        self.shell.flushes.iter().chain([&last]).for_each(|flush| store.write(&flush.layer, &flush.head));
        store
    }

    /// What is wrong with the references, on disk or in memory.
    #[must_use]
    pub fn check_references(&self) -> Option<String> {
        self.store.check_values().or_else(|| self.latest().check_values())
    }

    /// How the responses or the content differ from those of the reference. The references must be intact.
    #[must_use]
    pub fn check_content(&self) -> Option<String> {
        let engine = self.engine();
        let reference = self.reference.engine();
        let differs = || {
            content::<Shipped>(engine) != content::<Shipped>(reference)
                || engine.usage().live_bytes != reference.usage().live_bytes
        };
        let difference =
            || (self.is_idle() && differs()).then(|| "the content differs from the reference".into());
        self.shell.wrong_response.clone().or_else(difference)
    }

    /// What is wrong with the waits of the apply loop.
    #[must_use]
    pub fn check_waits(&self) -> Option<String> {
        if let Some(broken) = self.broken_bound {
            return Some(broken.into());
        }
        (!self.is_idle() && self.shell.flushes.is_empty()).then(|| "an entry waits, but for no flush".into())
    }

    /// A changed copy of the store on disk.
    fn corrupted(&self, change: impl FnOnce(&mut Content)) -> Content {
        let mut store = Content::clone(&self.store);
        change(&mut store);
        store
    }

    /// Corrupts the store on disk in several ways, and returns one that its check or a read does not report as such.
    /// The references must be intact.
    #[must_use]
    pub fn check_corruptions(&self) -> Option<String> {
        let (key, row, reference) =
            self.store.rows.iter().find_map(|(key, row)| Some((key, row, row.reference()?)))?;
        let without_value =
            self.corrupted(|store| _ = store.rows.remove(&(Space::Values, value_key(reference))));
        if Self::engine_over(Arc::new(without_value.clone())).value(reference).is_ok() {
            return Some("a value that is missing can be read".into());
        }
        let cases = [
            ("which is missing", without_value),
            ("no row names", self.corrupted(|store| _ = store.rows.remove(key))),
            (
                "two rows",
                self.corrupted(|store| _ = store.rows.insert((Space::Live, "c".into()), row.clone())),
            ),
            (
                "feature level",
                self.corrupted(|store| store.rows.retain(|key, _| key.0 != Space::Table(Table::Meta))),
            ),
            ("may be taken", self.corrupted(|store| store.head.values.next = reference.id)),
        ];
        cases.into_iter().find_map(|(expected, store)| {
            let found = store.check_values();
            let is_reported = found.as_ref().is_some_and(|found| found.contains(expected));
            (!is_reported).then(|| format!("the check of a corrupt store gives {found:?}, not {expected:?}"))
        })
    }

    /// Whether an entry waits for a conversion, which in turn waits for a flush.
    #[must_use]
    pub fn is_conversion_waiting(&self) -> bool {
        let head = |flush: &Flush| (flush.head.position, flush.head.values.clone());
        let latest = head(&self.engine().clone().freeze(false, &mut Vec::new()));
        // Since the last flush began, a value has moved and no entry was applied.
        let has_converted = |(position, values)| position == latest.0 && values != latest.1;
        !self.is_idle()
            && self.engine().awaits_conversion()
            && self.shell.flushes.back().map(head).is_some_and(has_converted)
    }

    /// Whether the store on disk has a row in the history that names a value.
    #[must_use]
    pub fn has_moved_reference(&self) -> bool {
        let mut rows = self.store.rows.iter();
        rows.any(|((space, _), row)| *space == Space::Table(Table::Past) && row.reference().is_some())
    }

    /// Whether the store on disk has large values both in its rows and apart.
    #[must_use]
    pub fn is_half_converted(&self) -> bool {
        let rows =
            || self.store.rows.iter().filter(|((space, _), _)| space.has_records()).map(|(_, row)| row);
        rows().any(|row| row.reference().is_some()) && rows().any(|row| row.inline_bytes() > 1)
    }

    /// Whether the history on disk was swept of all values that were ever stored apart.
    #[must_use]
    pub fn has_freed_all(&self) -> bool {
        self.store.head.values.next > 0 && self.store.rows.keys().all(|(space, _)| *space != Space::Values)
    }
}
