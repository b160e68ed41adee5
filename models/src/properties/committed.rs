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

/// The most recently replayed log, with the store after each entry. The store follows the rules `K`.
pub(crate) struct Replay<K: kv::Rules> {
    empty: Letters<K>,
    applied: Vec<Applied<K>>,
}

struct Applied<K: kv::Rules> {
    entry: Entry<Command>,
    /// The response, if the entry has a command.
    response: Option<Response>,
    /// The store after the entry.
    store: Letters<K>,
    /// Whether the log up to this entry has passed the comparison with the reference model.
    matches_reference: Cell<bool>,
}

/// The result of replaying a prefix of the log.
pub(crate) struct Replayed<'a, K: kv::Rules> {
    applied: &'a [Applied<K>],
    /// The store after the prefix.
    pub(crate) store: &'a Letters<K>,
}

impl<K: kv::Rules> Default for Replay<K> {
    fn default() -> Replay<K> {
        Replay { empty: Letters::default(), applied: Vec::new() }
    }
}

impl<K: kv::Rules> Replay<K> {
    /// Replays the committed log up to `to`. The prefix that it shares with the previous replay is reused.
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

    /// Applies the next committed entry to a copy of the latest store, and keeps the copy and the response.
    fn apply(&mut self, entry: &Entry<Command>) {
        let mut store = self.applied.last().map_or(&self.empty, |last| &last.store).clone();
        let response = match &entry.payload {
            Payload::Command(command) => store.apply(entry.id, command).map(Some),
            Payload::Noop | Payload::Configuration(_) => store.skip(entry.id).map(|()| None),
        };
        let response = response.expect("memory does not fail");
        self.applied.push(Applied {
            entry: entry.clone(),
            response,
            store,
            matches_reference: Cell::new(false),
        });
    }
}

impl<'a, K: kv::Rules> Replayed<'a, K> {
    /// Each command with its entry id and its response.
    pub(crate) fn responses(
        &self,
    ) -> impl DoubleEndedIterator<Item = (EntryId, Command, &'a Response)> + use<'a, K> {
        self.applied.iter().filter_map(|Applied { entry, response, .. }| match entry.payload {
            Payload::Command(command) => Some((entry.id, command, response.as_ref()?)),
            Payload::Noop | Payload::Configuration(_) => None,
        })
    }

    /// Compares the responses and the store with the reference model.
    pub(crate) fn check(&self) -> Verdict {
        let Some(last) = self.applied.last() else { return Ok(()) };
        if !last.matches_reference.get() {
            reference::check_store(self.responses(), &self.store.query(&()))?;
            last.matches_reference.set(true);
        }
        Ok(())
    }
}
