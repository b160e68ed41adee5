//! The events that watchers must get. They are derived from the reference's live keys, not from its history tables.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::core::kv::{Key, KeyRange, Record, Revision, View};
use crate::core::machine::watch::{Create, Selector};
use crate::core::machine::{Command, Event};

pub(super) fn live_keys(view: &impl View) -> BTreeMap<Key, Record> {
    let all = KeyRange::all();
    view.range(&all)
        .map(|found| found.map(|kv| (kv.key, kv.record)).expect("the engine is in memory"))
        .collect()
}

/// The events, by revision and key. Simulated transactions change their keys in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Events(Vec<Event>);

impl Events {
    /// Records an entry that has changed the keys `before` to `after`, from revision `first` on.
    pub(super) fn record(
        &mut self,
        first: Revision,
        command: Option<&Command>,
        mut before: BTreeMap<Key, Record>,
        after: BTreeMap<Key, Record>,
    ) {
        let start = self.0.len();
        for (key, record) in after {
            let previous = before.remove(&key);
            if previous.as_ref() != Some(&record) {
                self.0.push(Event { key, revision: first, record: Some(record), previous, unread: None });
            }
        }
        // An expiry takes one revision for each lease that has keys.
        let mut expired =
            if let Some(Command::Expire { leases, .. }) = command { leases.clone() } else { Vec::new() };
        expired.retain(|(id, _)| before.values().any(|deleted| deleted.lease == *id));
        for (key, deleted) in before {
            let earlier = expired.iter().position(|(id, _)| *id == deleted.lease).unwrap_or(0);
            let revision = Revision(first.0 + earlier as u64);
            self.0.push(Event { key, revision, record: None, previous: Some(deleted), unread: None });
        }
        self.0[start..].sort_by(|a, b| (a.revision, &a.key).cmp(&(b.revision, &b.key)));
    }

    /// The events from revision `first` to `last`, both included.
    pub(super) fn between(&self, first: Revision, last: Revision) -> impl Iterator<Item = &Event> {
        let start = self.0.partition_point(|event| event.revision < first);
        self.0[start..].iter().take_while(move |event| event.revision <= last)
    }
}

/// The number of combinations of a watcher's options.
pub(super) const OPTIONS: u64 = 6;

/// A selector with one of those combinations. The first has previous values and no filter.
pub(super) fn selector(keys: KeyRange, options: u8) -> Selector {
    let mut selector = Create::new(keys).selector;
    selector.prev_kv = options.is_multiple_of(2);
    selector.no_put = options / 2 == 1;
    selector.no_delete = options / 2 == 2;
    selector
}

/// What a watcher must get of an event.
pub(super) fn selected(selector: &Selector, event: &Event) -> Option<Event> {
    let is_filtered = if event.record.is_some() { selector.no_put } else { selector.no_delete };
    let previous = event.previous.clone().filter(|_| selector.prev_kv);
    (selector.keys.contains(&event.key) && !is_filtered).then(|| Event { previous, ..event.clone() })
}
