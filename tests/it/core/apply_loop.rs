//! The order of the apply loop's effects, and its waits for flushes.

use std::collections::VecDeque;

use dkv::apply::{ApplyLoop, Executor, Flushable, Wait};
use dkv::codec::kv::ApplyError;
use dkv::codec::to_bytes;
use dkv::host::metadata::Roster;
use dkv::host::{ApplyWork, Input, ReplicaInput};
use dkv::kv::{
    Batch, Change, Command, Engine, EngineError, Key, KeyRange, KeyValue, Members, Op, Position, Put,
    Revision, Sessions, Snapshot, View,
};
use dkv::machine::{self, ReferenceEngine, Row, RowChange, Table, TableEngine, Tables, Usage};
use dkv::raft::{Bytes, Configuration, Entry, EntryId, Index, NodeId, Payload, SnapshotMeta, Term};
use dkv::sim::links::raise;
use dkv::state_machine::StateMachine;

/// An engine that claims to be on disk. Each commit adds one byte to its backlog.
#[derive(Clone, Default)]
struct Counting {
    content: ReferenceEngine,
    backlog_bytes: u64,
    /// The flushes in progress. A flush that is a checkpoint has its last entry.
    flushes: VecDeque<Option<EntryId>>,
}

impl Flushable for Counting {
    type Flush = Index;
    type Base = ();

    fn backlog_bytes(&self) -> Option<u64> {
        Some(self.backlog_bytes)
    }

    fn is_flushing(&self) -> bool {
        !self.flushes.is_empty()
    }

    fn freeze(&mut self, is_checkpoint: bool, _: &mut Vec<EntryId>) -> Index {
        self.backlog_bytes = 0;
        self.flushes.push_back(is_checkpoint.then_some(self.position().applied));
        self.position().applied.index
    }

    fn flushed(&mut self, (): (), durable: &mut Vec<EntryId>) {
        durable.extend(self.flushes.pop_front().expect("a flush is under way"));
    }
}

impl View for Counting {
    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        self.content.get(key)
    }

    fn range(&self, keys: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        self.content.range(keys)
    }

    fn sessions(&self) -> &Sessions {
        self.content.sessions()
    }

    fn members(&self) -> &Members {
        self.content.members()
    }

    fn position(&self) -> Position {
        self.content.position()
    }
}

impl Engine for Counting {
    type View = Counting;

    fn commit<C: IntoIterator<Item = Change>>(&mut self, batch: Batch<C>) -> Result<(), EngineError> {
        self.commit_all(batch, Vec::new())
    }

    fn view(&self) -> Counting {
        self.clone()
    }

    fn durable_applied(&self) -> EntryId {
        EntryId::ZERO
    }

    fn replace(&mut self, snapshot: Snapshot) -> Result<(), EngineError> {
        self.content.replace(snapshot)
    }
}

impl Tables for Counting {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        self.content.row(table, key)
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.content.rows(table, from)
    }

    fn usage(&self) -> Usage {
        self.content.usage()
    }
}

impl TableEngine for Counting {
    fn commit_all<C: IntoIterator<Item = Change>>(
        &mut self,
        batch: Batch<C>,
        rows: Vec<RowChange>,
    ) -> Result<(), EngineError> {
        self.backlog_bytes += 1;
        self.content.commit_all(batch, rows)
    }
}

/// Records the effects, and may end the batch after one entry. Loading a snapshot fails.
struct Trace(Vec<String>, Option<Index>);

impl Executor<Counting> for Trace {
    type Error = ApplyError;

    fn ends_batch(&mut self, engine: &Counting) -> bool {
        self.1 == Some(engine.position().applied.index)
    }

    fn flush(&mut self, last: Index) -> Result<(), ApplyError> {
        self.0.push(format!("flush {}", last.0));
        Ok(())
    }

    fn load(&mut self, _: &SnapshotMeta) -> Result<Counting, ApplyError> {
        Err(ApplyError::Engine(EngineError { reason: "the snapshot is missing".into() }))
    }

    fn publish(&mut self, roster: Option<&Roster>, engine: &Counting) {
        self.0.extend(roster.map(|_| "publish roster".into()));
        self.0.push(format!("publish {}", engine.position().applied.index.0));
    }

    fn report(&mut self, reports: impl Iterator<Item = Input>) -> Result<(), ApplyError> {
        self.0.extend(reports.map(|report| match report {
            Input::Report(ReplicaInput::Applied { last, responses }) => {
                format!("applied {} with {} responses", last.0, responses.len())
            }
            Input::Report(ReplicaInput::SnapshotWritten { last, .. }) => {
                format!("checkpoint {}", last.index.0)
            }
            Input::Roster(_) => "roster".into(),
            Input::Machine(_) => "machine".into(),
            Input::Swept { is_complete: true } => "swept".into(),
            other => format!("{other:?}"),
        }));
        Ok(())
    }

    fn write_snapshot(&mut self, view: Counting, _: Configuration) -> Result<(), ApplyError> {
        self.0.push(format!("file {}", view.position().applied.index.0));
        Ok(())
    }
}

fn start(flush_bytes: u64) -> ApplyLoop<Counting> {
    ApplyLoop::new(StateMachine::default(), Roster::default(), flush_bytes)
}

fn run(apply: &mut ApplyLoop<Counting>) -> String {
    run_until(apply, None)
}

fn run_until(apply: &mut ApplyLoop<Counting>, last: Option<Index>) -> String {
    let mut trace = Trace(Vec::new(), last);
    let end = match apply.run(&mut trace) {
        Ok(None) => None,
        Ok(Some(Wait::Load)) => Some("load waits"),
        Ok(Some(_)) => Some("entries wait"),
        Err(_) => Some("failure"),
    };
    trace.0.extend(end.map(String::from));
    trace.0.join(", ")
}

fn put() -> Payload<Bytes> {
    Payload::Command(to_bytes(&Command::new(Op::Put(Put::new("a", "1")))).into())
}

fn entries(first: u64, payloads: Vec<Payload<Bytes>>, wants_snapshot: bool) -> ApplyWork {
    let entry = |(index, payload)| Entry { id: EntryId::new(Term(1), Index(index)), payload };
    let entries = (first..).zip(payloads).map(entry).collect();
    ApplyWork::Entries {
        entries,
        wants_responses: true,
        snapshot: wants_snapshot.then(Configuration::default),
    }
}

#[test]
fn a_snapshot_file_holds_its_own_entry_and_is_written_after_the_reports() {
    let mut apply = start(100);
    apply.push(entries(1, vec![put()], true));
    apply.push(entries(2, vec![Payload::Noop], false));
    assert_eq!(
        run(&mut apply),
        "flush 1, publish 2, applied 1 with 1 responses, applied 2 with 0 responses, file 1"
    );
}

#[test]
fn the_view_precedes_the_reports_and_a_checkpoint_follows_its_flush() {
    let mut apply = start(100);
    let change = Payload::Configuration(Configuration::of_voters([NodeId(1)]).into());
    apply.push(entries(1, vec![Payload::Command(raise()), change], true));
    assert_eq!(
        run(&mut apply),
        "flush 2, publish roster, publish 2, roster, machine, applied 2 with 1 responses"
    );
    apply.flushed(());
    apply.push(entries(3, vec![put()], false));
    assert_eq!(run(&mut apply), "publish 3, machine, applied 3 with 1 responses, checkpoint 2");
}

#[test]
fn entries_wait_for_a_slow_flush_and_those_before_them_are_reported() {
    for (count, rest) in
        [(10, "flush 10, publish 10"), (11, "flush 10, publish 11, applied 11 with 1 responses")]
    {
        let mut apply = start(2);
        apply.push(entries(1, vec![put(); count], false));
        assert_eq!(run(&mut apply), "flush 2, publish 10, applied 10 with 10 responses, entries wait");
        assert_eq!(run(&mut apply), "publish 10, entries wait");
        apply.flushed(());
        assert_eq!(run(&mut apply), rest);
    }
}

#[test]
fn a_load_waits_for_the_flush_and_a_failed_batch_reports_and_writes_nothing() {
    let mut apply = start(100);
    apply.push(entries(1, vec![put()], true));
    apply.push(ApplyWork::Load(SnapshotMeta {
        last: EntryId::new(Term(1), Index(5)),
        ..SnapshotMeta::default()
    }));
    assert_eq!(run(&mut apply), "flush 1, load waits");
    apply.flushed(());
    assert_eq!(run(&mut apply), "failure");
}

#[test]
fn a_complete_sweep_is_flushed() {
    let mut apply = start(100);
    let compact = Payload::Command(to_bytes(&machine::Command::Compact(Revision(2))).into());
    apply.push(entries(1, vec![Payload::Command(raise()), put(), compact], false));
    run(&mut apply);
    apply.push(ApplyWork::Sweep(Revision(2)));
    assert_eq!(run(&mut apply), "flush 3, publish 3, machine, swept");
}

#[test]
fn a_batch_that_the_executor_ends_loses_no_entry_and_no_snapshot() {
    for (last, first, rest) in [
        (1, "publish 1, applied 1 with 1", "flush 3, publish 3, applied 3 with 2 responses, file 3"),
        (3, "publish 3, applied 3 with 3", "flush 3, publish 3, file 3"),
    ] {
        let mut apply = start(100);
        apply.push(entries(1, vec![put(); 3], true));
        assert_eq!(run_until(&mut apply, Some(Index(last))), format!("{first} responses, entries wait"));
        assert_eq!(run(&mut apply), rest);
    }
}
