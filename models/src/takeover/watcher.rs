//! A client that watches all keys of the dkv cluster, with their previous records.

use dkv::kv::{KeyRange, Revision};
use dkv::machine::watch::{Body, Create, Watchers};

use super::Checked;
use super::etcd::{Etcd, Removal, parts};
use super::store::Store;
use crate::machine::{IN_MEMORY, ensure};

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Watcher {
    watchers: Watchers,
    /// The first revision that it has not received.
    pub(super) next: Revision,
    /// The compacted revision at its start. As in etcd, the events of that revision may lack their previous records.
    compacted: Revision,
}

impl Watcher {
    pub(super) fn new(store: &Store, start: Revision) -> Watcher {
        let mut create = Create::new(KeyRange::all());
        create.start = Some(start);
        create.selector.prev_kv = true;
        let mut watchers = Watchers::default();
        watchers.open(0, 1 << 30);
        watchers.create(0, create, store.view(), store.revision(), &mut Vec::new()).expect(IN_MEMORY);
        Watcher { watchers, next: start, compacted: Revision(store.compacted()) }
    }

    /// Receives all events so far, and compares them with the reference. Returns `None` if a compaction ends the watch.
    pub(super) fn advance(mut self, store: &Store, reference: &Etcd) -> Checked<Option<Watcher>> {
        let mut messages = Vec::new();
        while self.watchers.advance(store.view(), &mut messages).expect(IN_MEMORY) {}
        let mut events = Vec::new();
        for message in &messages {
            if let Body::Events { events: more, .. } = &message.body {
                events.extend(more.iter());
            }
        }
        let has_ended = messages.iter().any(|message| matches!(message.body, Body::Compacted(_)));
        let received_until = events.last().map_or(self.next, |event| event.revision.next());
        let until = if has_ended { received_until } else { store.revision().next() };

        let due = reference.history.iter().filter(|event| (self.next..until).contains(&event.revision));
        let mut expected = Vec::from_iter(due.map(|event| (event.revision, parts(event))));
        if reference.removal == Removal::WithLastDeletes {
            // Such an etcd hides these deletes from its own watchers too.
            let floor = store.takeover().floor;
            expected.retain(|(revision, (_, record))| *revision != floor || record.is_some());
        }
        let found = Vec::from_iter(events.iter().map(|it| (it.revision, (&it.key, it.record.as_ref()))));
        ensure!(watches_are_complete, found == expected, "a watcher gets {found:?}, not {expected:?}");

        for event in events.iter().filter(|event| event.revision != self.compacted) {
            let previous = reference.keys_at(Revision(event.revision.0 - 1)).remove(&event.key);
            ensure!(watches_are_complete, event.previous == previous, "{event:?} has replaced {previous:?}");
        }
        self.next = until;
        Ok((!has_ended).then_some(self))
    }
}
