//! Replays the committed log on a separate store.
//!
//! All members apply the same log, and it only grows. Each entry is therefore applied here once, however many
//! members are compared with the result. A different log is replayed from the first entry that differs.

use std::cell::Cell;

use dkv::cluster::invariants::Ledger;
use dkv::kv::{self, Response};
use dkv::raft::invariants::Verdict;
use dkv::raft::{Entry, EntryId, Index, Payload};
use dkv::replica::StateMachine;

use crate::inputs::commands::{Command, Letters};
use crate::properties::reference;

/// A log as it was applied last, under the rules `K` of a store.
pub(crate) struct Replay<K: kv::Rules> {
    empty: Letters<K>,
    applied: Vec<Applied<K>>,
}

struct Applied<K: kv::Rules> {
    entry: Entry<Command>,
    /// What its command is answered, if it has one.
    response: Option<Response>,
    /// After it.
    store: Letters<K>,
    /// Whether the store was compared with what the commands up to here mean.
    is_as_meant: Cell<bool>,
}

/// What comes of a log up to some entry.
pub(crate) struct Replayed<'a, K: kv::Rules> {
    applied: &'a [Applied<K>],
    /// The store after it.
    pub(crate) store: &'a Letters<K>,
}

impl<K: kv::Rules> Default for Replay<K> {
    fn default() -> Replay<K> {
        Replay { empty: Letters::default(), applied: Vec::new() }
    }
}

impl<K: kv::Rules> Replay<K> {
    /// Applies what was committed up to `to`, as far as that is not what was applied last.
    pub(crate) fn up_to(&mut self, ledger: &Ledger<Command>, to: Index) -> Replayed<'_, K> {
        let committed = || ledger.entries().take_while(|entry| entry.id.index <= to);
        let is_same = |(applied, entry): &(&Applied<K>, &Entry<Command>)| applied.entry == **entry;
        let known = self.applied.iter().zip(committed()).take_while(is_same).count();
        for (at, entry) in committed().enumerate().skip(known) {
            self.applied.truncate(at);
            self.apply(entry);
        }
        let applied = &self.applied[..committed().count()];
        Replayed { applied, store: applied.last().map_or(&self.empty, |last| &last.store) }
    }

    fn apply(&mut self, entry: &Entry<Command>) {
        let mut store = self.applied.last().map_or(&self.empty, |last| &last.store).clone();
        let response = match &entry.payload {
            Payload::Command(command) => store.apply(entry.id, command).map(Some),
            Payload::Noop | Payload::Configuration(_) => store.skip(entry.id).map(|()| None),
        };
        let response = response.expect("memory does not fail");
        self.applied.push(Applied { entry: entry.clone(), response, store, is_as_meant: Cell::new(false) });
    }
}

impl<'a, K: kv::Rules> Replayed<'a, K> {
    /// Each command, and what it is answered.
    pub(crate) fn responses(
        &self,
    ) -> impl DoubleEndedIterator<Item = (EntryId, Command, &'a Response)> + use<'a, K> {
        self.applied.iter().filter_map(|Applied { entry, response, .. }| match entry.payload {
            Payload::Command(command) => Some((entry.id, command, response.as_ref()?)),
            Payload::Noop | Payload::Configuration(_) => None,
        })
    }

    /// Judges the responses and the store by what the commands mean.
    pub(crate) fn check(&self) -> Verdict {
        let Some(last) = self.applied.last() else { return Ok(()) };
        if !last.is_as_meant.get() {
            reference::check_store(self.responses(), &self.store.query(&()))?;
            last.is_as_meant.set(true);
        }
        Ok(())
    }
}
