//! Many watchers with overlapping ranges and different options at one member. The clients that watch under faults are only a few.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::Group;
use crate::core::apply::Flushable;
use crate::core::host::Rules;
use crate::core::kv::{KeyRange, Revision, View};
use crate::core::machine::watch::{Body, Create, Watchers};
use crate::core::machine::{Event, Sizes};
use crate::core::raft::NodeId;
use crate::core::state_machine;
use crate::sim::servers::engine::{IN_MEMORY, meta};
use crate::sim::servers::events::{Events, OPTIONS, live_keys, selected, selector};
use crate::sim::servers::{Call, Property};

const WATCHERS: u64 = 48;
const STREAMS: u64 = 4;

impl<E: Flushable, H: Rules, M: state_machine::Rules> Group<E, H, M> {
    /// In a healthy cluster, each watcher must get the events of one transaction, and then a periodic progress report.
    pub(super) fn probe_crowd(&mut self, at: NodeId) {
        let Sizes { watchers_max, watched_key_bytes_max, .. } = self.cluster.settings().sizes;

        // Tiny limits would reject some of the watchers.
        let admits_all = watchers_max.min(watched_key_bytes_max) > 16 * WATCHERS as usize;
        let Some(before) = self.cluster.view(at).filter(|_| admits_all).cloned() else { return };
        let mut watchers = Watchers::<M::Machine>::default();
        let mut messages = Vec::new();
        let mut selectors = BTreeMap::new();
        (0..STREAMS).for_each(|stream| watchers.open(stream, usize::MAX >> 1));
        // Either all ranges differ, or many watchers share one and differ only in their options.
        let kinds = *self.random.pick(&[1, WATCHERS]);
        for id in 0..WATCHERS {
            let first = format!("{}", id % 3 / 2);
            let end = format!("{}{}", self.random.between(1, 5), id % kinds);
            let keys = KeyRange::Between(first.as_str().into(), end.as_str().into());
            let mut create = Create::new(keys.clone());
            create.selector = selector(keys, self.random.below(OPTIONS) as u8);
            create.id = Some(id.cast_signed());
            create.progress_notify = true;
            let stream = self.random.below(STREAMS);
            selectors.insert(create.id, (stream, create.selector.clone()));
            watchers.create(stream, create, &before, Revision::FIRST, &mut messages).expect(IN_MEMORY);
        }
        while watchers.advance(&before, &mut messages).expect(IN_MEMORY) {}
        // The end of one stream must not disturb the others.
        let closed = self.random.below(2 * STREAMS);
        if closed < STREAMS {
            watchers.close(closed);
        }
        self.call(at, Call::Txn);
        self.drain();
        let revision = before.position().revision.next();

        // The check needs the transaction to be the only new revision, and its events not to be compacted.
        let is_next =
            |view: &&_| View::position(*view).revision == revision && meta(*view).compacted < Some(revision);
        let Some(after) = self.cluster.view(at).filter(is_next) else { return };
        while watchers.advance(after, &mut messages).expect(IN_MEMORY) {}
        (0..2).for_each(|_| watchers.notify_progress(&mut messages));

        let mut events = Events::default();
        events.record(revision, None, live_keys(&before), live_keys(after));
        for (id, (_, selector)) in selectors.into_iter().filter(|(_, (stream, _))| *stream != closed) {
            let change = |event: &Event| {
                (event.key.clone(), event.record.clone(), event.previous.clone().filter(|_| selector.prev_kv))
            };
            let expected = events.between(revision, revision).filter_map(|event| selected(&selector, event));
            let expected: Vec<_> = expected.map(|event| change(&event)).collect();
            let mut found = Vec::new();
            let mut has_progress = false;
            for message in messages.iter().filter(|message| message.watch == id) {
                match &message.body {
                    Body::Events { events, .. } => found.extend(events.iter().map(|event| change(event))),
                    body => has_progress = *body == Body::Progress && message.revision == revision,
                }
            }
            self.require(Property::WatchHistory, found == expected && has_progress, || {
                format!("one of many watchers, with {selector:?}, gets {found:?} for {expected:?}; progress: {has_progress}")
            });
        }
    }
}
