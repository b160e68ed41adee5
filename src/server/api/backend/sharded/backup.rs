//! Streams one backup of all groups, in the format of an unsharded cluster.
//!
//! A strictly serializable count of all keys yields one revision for each group, and these form a consistent cut. The
//! groups are then read in pages at those revisions, and merged in key order. The backup has no history.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::runtime::Handle;
use tonic::Status;

use super::Sharded;
use crate::core::auth::{Accounts, Caller, Need, Shipped, permits};
use crate::core::codec::to_bytes;
use crate::core::kv::{
    EngineError, Key, KeyRange, KeyValue, Members, Position, Range, RangeOutcome, Revision,
    SESSION_TTL_ENTRIES, Sessions, View,
};
use crate::core::machine::{
    Command, Level, Machine, Meta, Op, OpOutcome, Refusal, Row, Table, Tables, Usage, commit_rows,
    members_digest,
};
use crate::core::raft::{EntryId, Index, Term};
use crate::core::shard::{Answer, GroupId, TxnError};
use crate::server::api::backend::{WriteBackup, only_outcome, to_txn};
use crate::server::api::errors::shards as errors;
use crate::server::api::grpc::walk::kv_bytes;
use crate::server::api::member::caller;
use crate::server::node::shards::{RangePlaces, Shards};
use crate::server::node::{SharedEngine, backup};

/// A page has between so many keys, and grows while it stays below [`PAGE_BYTES`].
const PAGE_KEYS_MIN: u64 = 2;
const PAGE_KEYS_MAX: u64 = 8192;
const PAGE_BYTES: usize = 1 << 20;

/// Reads from a thread that may block.
struct Source {
    shards: Arc<Shards>,
    caller: Arc<Caller>,
    runtime: Handle,
}

impl Source {
    fn read(
        &self,
        range: Range,
        at: Option<(GroupId, Revision)>,
    ) -> Result<(RangeOutcome, Answer), TxnError> {
        let txn = to_txn(Op::Range(range, at.map(|(_, revision)| revision)));
        let (mut answer, _) = self.runtime.block_on(self.shards.execute(
            txn,
            Arc::clone(&self.caller),
            &RangePlaces::default(),
            at.map(|(group, _)| group),
            false,
        ))?;
        let outcomes = std::mem::take(&mut answer.outcome.outcomes);
        match only_outcome(crate::core::machine::TxnOutcome { succeeded: true, outcomes }) {
            OpOutcome::Range(found) => Ok((found, answer)),
            other => unreachable!("unexpected outcome of a read: {other:?}"),
        }
    }
}

/// The keys of one group at one revision.
struct Pages {
    at: (GroupId, Revision),
    page: VecDeque<KeyValue>,
    /// Where the next page starts, if there is one.
    rest: Option<KeyRange>,
    limit: u64,
}

impl Pages {
    fn next(&mut self, source: &Source) -> Result<Option<KeyValue>, Status> {
        while let Some(keys) = self.rest.clone().filter(|_| self.page.is_empty()) {
            let found = match source.read(Range { limit: self.limit, ..Range::new(keys) }, Some(self.at)) {
                Ok((found, _)) => found,
                Err(TxnError::TooLarge) if self.limit > PAGE_KEYS_MIN => {
                    self.limit = PAGE_KEYS_MIN;
                    continue;
                }
                Err(TxnError::Refused(Refusal::Compacted) | TxnError::Moving) => {
                    return Err(errors::backup_overtaken());
                }
                Err(error) => return Err(error.into()),
            };
            let is_small = found.kvs.iter().map(kv_bytes).sum::<usize>() < PAGE_BYTES;
            self.limit =
                if is_small { self.limit * 4 } else { self.limit / 2 }.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX);
            let last = found.kvs.last().filter(|_| found.more);
            self.rest = last.map(|last| KeyRange::From([&last.key[..], &[0]].concat().into()));
            self.page = found.kvs.into();
        }
        Ok(self.page.pop_front())
    }
}

/// A store whose keys come from all groups. They can be read once, and only all of them.
struct Merged {
    /// The store without its keys.
    head: SharedEngine,
    source: Source,
    groups: RefCell<Vec<Pages>>,
    keys_left: Cell<u64>,
    failure: Cell<Option<Status>>,
}

impl Merged {
    fn open(source: Source, accounts: &Accounts) -> Result<Merged, Status> {
        let (all, cut) = source.read(Range { count_only: true, ..Range::new(KeyRange::all()) }, None)?;
        let pages = cut.revisions.iter().map(|(group, revision)| {
            let at = (*group, revision.expect("a read knows its revisions"));
            Pages { at, page: VecDeque::new(), rest: Some(KeyRange::all()), limit: PAGE_KEYS_MIN }
        });
        let groups: Vec<Pages> = pages.collect();
        let highest = groups.iter().map(|pages| pages.at.1).max().unwrap_or_default();
        let mut empty: Machine<SharedEngine> = Machine::open(SharedEngine::new(SESSION_TTL_ENTRIES));
        let raise = Command::Raise { level: Level::HISTORY, digest: members_digest(&Members::default()) };
        empty.apply(EntryId::new(Term(1), Index(1)), &to_bytes(&raise).into()).expect("it is in memory");
        commit_rows(empty.engine_mut(), accounts.to_rows())?;
        let mut head = empty.engine().skipping_revisions(highest.0 - Revision::FIRST.0);
        // The highest revision has changed keys, but the backup lacks its events.
        let meta = Meta { first_event: highest.next(), ..Meta::of(&head)? };
        commit_rows(&mut head, vec![meta.to_change()])?;
        Ok(Merged {
            head,
            source,
            groups: groups.into(),
            keys_left: all.count.into(),
            failure: Cell::new(None),
        })
    }

    /// The next key. `firsts` holds the first remaining key of each group but those in `due`.
    fn next(
        &self,
        firsts: &mut BTreeMap<Key, (KeyValue, usize)>,
        due: &mut Vec<usize>,
    ) -> Result<Option<KeyValue>, Status> {
        for at in due.drain(..) {
            firsts.extend(
                self.groups.borrow_mut()[at].next(&self.source)?.map(|kv| (kv.key.clone(), (kv, at))),
            );
        }
        match (firsts.pop_first(), self.keys_left.get()) {
            (None, 0) => Ok(None),
            // A source that has not been written since the cut shows no sign of the keys that it gave up.
            (None, _) | (_, 0) => Err(errors::backup_overtaken()),
            (Some((_, (kv, at))), left) => {
                self.keys_left.set(left - 1);
                due.push(at);
                Ok(Some(kv))
            }
        }
    }
}

impl View for Merged {
    fn get(&self, _: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        unreachable!("a snapshot looks up no key")
    }

    fn range(&self, _: &KeyRange) -> impl Iterator<Item = Result<KeyValue, EngineError>> {
        let mut firsts = BTreeMap::new();
        let mut due = Vec::from_iter(0..self.groups.borrow().len());
        std::iter::from_fn(move || {
            let failed = |status: Status| {
                let reason = status.message().to_owned();
                self.failure.set(Some(status));
                EngineError { reason }
            };
            self.next(&mut firsts, &mut due).map_err(failed).transpose()
        })
    }

    fn sessions(&self) -> &Sessions {
        self.head.sessions()
    }

    fn members(&self) -> &Members {
        self.head.members()
    }

    fn position(&self) -> Position {
        self.head.position()
    }
}

impl Tables for Merged {
    fn row(&self, table: Table, key: &[u8]) -> Result<Option<Row>, EngineError> {
        self.head.row(table, key)
    }

    fn rows(&self, table: Table, from: Key) -> impl Iterator<Item = Result<(Key, Row), EngineError>> {
        self.head.rows(table, from)
    }

    fn usage(&self) -> Usage {
        self.head.usage()
    }
}

impl Sharded {
    pub(crate) fn backup(&self) -> WriteBackup {
        let source = Source {
            shards: Arc::clone(&self.shards),
            caller: caller::current(),
            runtime: Handle::current(),
        };
        let member = Arc::clone(&self.member);
        let configuration = self.member.client.raft_status().configuration.clone();
        Box::new(move |send_chunk| {
            let meta = source.runtime.block_on(member.read())?;
            permits::<Shipped>(&meta, &source.caller, Need::Root)?;
            let merged = Merged::open(source, &Accounts::of(&meta)?)?;
            let keys = merged.keys_left.get();
            let mut sent_bytes = 0;
            let mut send = |blob: &[u8]| {
                sent_bytes += blob.len() as u64;
                // An estimate, from the keys so far.
                let left = merged.keys_left.get();
                send_chunk(blob, (sent_bytes / (keys - left).max(1)).saturating_mul(left))
            };
            let written = backup::write_content(&merged, member.cluster, &configuration, &mut send);
            written
                .map_err(|error| merged.failure.take().unwrap_or(error))?
                .iter()
                .try_for_each(|end| send(end))
        })
    }
}
