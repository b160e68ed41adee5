//! Clients that watch. Each has one watcher, reads its stream only when told to, and resumes it at any member.

use alloc::format;
use alloc::vec::Vec;

use super::Cluster;
use crate::core::apply::Flushable;
use crate::core::auth::{Caller, permits};
use crate::core::host::Rules;
use crate::core::kv::{KeyRange, Revision, View};
use crate::core::machine::watch::{Body, Create, Fetch, Message, Page, Rejection, Selector, StreamId};
use crate::core::machine::{Event, Halt, Level, Refusal};
use crate::core::raft::NodeId;
use crate::core::shard::{self, Query, Reply};
use crate::core::state_machine::{self, need_of_query};
use crate::sim::servers::accounts::root;
use crate::sim::servers::checker::Checker;
use crate::sim::servers::engine::{IN_MEMORY, meta};
use crate::sim::servers::events::{selected, selector};
use crate::sim::servers::limits::check_message;
use crate::sim::servers::properties::{Checked, Property, Violation};
use crate::sim::servers::server::Process;
use crate::sim::servers::{Situation, WatchClient};

/// A stream's credit. Two or three messages use it up.
const CREDIT_BYTES: usize = 400;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Watch {
    selector: Selector,
    caller: Caller,
    /// The first revision that the client lacks. A watch from the present learns it from its first message.
    next: Option<Revision>,
    /// The revision that the request on the current stream has named.
    start: Option<Revision>,
    pub(super) stream: Option<(NodeId, StreamId)>,
    /// The messages that the client has not read yet.
    unread: Vec<Message>,
}

impl Watch {
    /// The clients differ in their keys, and start in the past, the present or the future. The higher bits of a
    /// client's number choose its options.
    fn new(client: WatchClient, oldest: Revision, latest: Revision) -> Watch {
        let (keys, next) = match client % 4 {
            0 => (KeyRange::all(), None),
            1 => (KeyRange::all(), Some(oldest)),
            2 => (KeyRange::One("1".into()), Some(oldest)),
            _ => (KeyRange::Between("1".into(), "6".into()), Some(Revision(latest.0 + 3))),
        };
        let selector = selector(keys, client / 4);
        Watch { selector, caller: root(), next, start: None, stream: None, unread: Vec::new() }
    }

    /// Checks a message against the reference, and moves past it. `is_fed` says whether the watcher belongs to a data
    /// group, and gets its events in pages from any replica.
    fn read<M: state_machine::Rules>(
        &mut self,
        message: &Message,
        checker: &mut Checker<M>,
        is_fed: bool,
    ) -> Checked {
        let bounds = meta(checker.reference().engine());
        let latest = checker.reference().engine().position().revision;
        // The delivery has checked the denial. The client may log in again, and resume.
        if let Body::Denied(_) | Body::Rejected(Rejection::Denied(_)) = message.body {
            self.stream = None;
            checker.seen.push(Situation::WatchDenied);
            return Ok(());
        }
        let next = *self.next.get_or_insert(message.revision.next());
        let describe =
            || format!("a watch of {:?} that needs revision {} gets {message:?}", self.selector, next.0);
        let (events, situation) = match &message.body {
            Body::Created => return Ok(()),
            Body::Events { events, .. } => (&events[..], Situation::WatchEvents),
            Body::Progress => (&[][..], Situation::WatchProgress),
            &Body::Compacted(oldest) => {
                // A watch may end only if it needs a revision that is really compacted, or the previous values of the
                // compacted one. The client resumes after the gap.
                let has_lost = next < oldest || (next == oldest && Some(oldest) <= bounds.compacted);
                Property::WatchHistory.require(has_lost && oldest <= bounds.first_event, describe)?;
                self.next = Some(oldest);
                self.stream = None;
                checker.seen.push(Situation::WatchCompacted);
                return Ok(());
            }
            Body::Rejected(_) | Body::Cancelled | Body::Denied(_) => {
                return Err(Property::WatchHistory.violated(describe()));
            }
        };
        // Only the transactions of a sharded cluster change their keys in another order than the reference lists them.
        let mut events = events.to_vec();
        if is_fed {
            for revision in events.chunk_by_mut(|a, b| a.revision == b.revision) {
                revision.sort_by(|a, b| a.key.cmp(&b.key));
            }
        }
        let expected: Vec<Event> = checker
            .events
            .between(next, message.revision)
            .filter_map(|event| selected(&self.selector, event))
            .collect();
        let agrees = |event: &Event, expected: &Event| {
            // Watchers share their events, and the API drops the previous values that one has not asked for.
            if selected(&self.selector, event).as_ref() == Some(expected) {
                return true;
            }
            // A watch may start at a revision whose previous values a compaction has discarded.
            let may_lack_previous = Some(event.revision) == self.start && self.start <= bounds.compacted;
            may_lack_previous && *event == Event { previous: None, ..expected.clone() }
        };
        let is_complete = events.len() == expected.len()
            && events.iter().zip(&expected).all(|(event, expected)| agrees(event, expected));

        // A message neither goes back, nor reports a revision that does not exist yet.
        let is_in_order = next <= message.revision.next() && message.revision <= latest;
        Property::WatchHistory.require(is_complete && is_in_order, || {
            format!("{}; the reference has {expected:?}", describe())
        })?;
        self.next = Some(message.revision.next());
        checker.seen.push(situation);
        Ok(())
    }
}

impl<E: Flushable, H: Rules, M: state_machine::Rules> Cluster<E, H, M> {
    /// The member that a client has a stream to.
    pub(in crate::sim::servers) fn watched_member(&self, client: WatchClient) -> Option<NodeId> {
        self.watches.get(&client)?.stream.map(|(at, _)| at)
    }

    /// The clients that have not had everything up to the reference's revision.
    pub(in crate::sim::servers) fn lagging_watches(&self) -> Vec<WatchClient> {
        let latest = self.checker.reference().engine().position().revision;
        let lagging = self.watches.iter().filter(|(_, watch)| watch.next.is_none_or(|next| next <= latest));
        lagging.map(|(client, _)| *client).collect()
    }

    /// Opens a new stream. The unread messages of the old one are lost.
    pub(super) fn watch(
        &mut self,
        client: WatchClient,
        at: NodeId,
        caller: Caller,
    ) -> Result<bool, Violation> {
        if self.level_at(at) < Some(Level::HISTORY) {
            return Ok(false);
        }
        let reference = self.checker.reference();
        let oldest = meta(reference.engine()).first_event;
        let latest = reference.engine().position().revision;
        let known = self.watches.remove(&client);
        if known.is_some() {
            self.checker.seen.push(Situation::WatchResumed);
        }
        let mut watch = known.unwrap_or_else(|| Watch::new(client, oldest, latest));
        self.close_stream(watch.stream);

        self.streams_opened += 1;
        let stream = self.streams_opened;
        let mut create = Create::new(KeyRange::all());
        create.start = watch.next;
        create.progress_notify = true;
        create.selector = watch.selector.clone();
        watch.start = create.start;
        watch.stream = Some((at, stream));
        watch.unread = Vec::new();
        watch.caller = caller.clone();
        self.watches.insert(client, watch);

        let is_fed = self.settings.is_data_group;
        let sizes = self.settings.sizes;
        let mut messages = Vec::new();
        let Process { watchers, guard, apply, published, has_watch_work, .. } =
            self.process_mut(at).expect("it runs");
        *has_watch_work = true;
        if is_fed {
            watchers.open_fed_with_sizes(stream, CREDIT_BYTES, sizes);
            watchers.create_fed(stream, create, Ok(latest), &mut messages);
        } else {
            watchers.open(stream, CREDIT_BYTES);
            guard.open(stream, caller);
            let view = published.as_ref().unwrap_or(apply.machine().engine());
            guard.create(watchers, stream, create, view, &mut messages).expect(IN_MEMORY);
        }
        self.send_to_watches(at, at, messages).map(|()| true)
    }

    /// As [`Action::Watch`](crate::sim::servers::Action::Watch), for a caller other than root.
    pub(in crate::sim::servers) fn watch_as(
        &mut self,
        client: WatchClient,
        at: NodeId,
        caller: Caller,
    ) -> bool {
        self.attempt(|cluster| cluster.watch(client, at, caller))
    }

    /// Answers the fetches that are due. The replicas take turns, so a page may come from one that lags.
    pub(super) fn feed_watchers(&mut self, at: NodeId) -> Checked {
        let watchers = &mut self.process_mut(at).expect("it runs").watchers;
        let fetches: Vec<Fetch> = core::iter::from_fn(|| watchers.next_fetch()).collect();
        for fetch in fetches {
            let replicas: Vec<NodeId> = self.configured().chain([at]).collect();
            let now = self.process(at).expect("it runs").clock;
            let source = replicas[(now.as_millis() as usize + fetch.from.0 as usize) % replicas.len()];
            let view = self.view(source).expect("it runs");
            let watch = self.watches.values().find(|watch| watch.stream == Some((at, fetch.stream)));
            let caller = &watch.expect("a closed stream has no fetches").caller;
            let keys = fetch.selector.keys.clone();
            let prev_kv = fetch.selector.prev_kv;
            let query = Query::Changes { keys, slot: None, from: Some(fetch.from), prev_kv };
            let page = match permits::<M::Auth>(view, caller, need_of_query(&query)) {
                Err(Halt::Refused(Refusal::Auth(error))) => Page::Denied(error),
                _ => match shard::answer::<M::Shard>(view, &query).expect(IN_MEMORY) {
                    Reply::Events { events, next } => Page::Events { events, next },
                    Reply::Compacted(first) => Page::Compacted(first),
                    // A replica without slots gives no page, and the fetch is repeated.
                    _ => Page::Events { events: Vec::new(), next: fetch.from },
                },
            };
            let process = self.process_mut(at).expect("it runs");

            // Only a page that advances can lead to more work. Otherwise a replica that lags would be asked without
            // end.
            process.has_watch_work |= matches!(&page, Page::Events { next, .. } if *next > fetch.from);
            let mut messages = Vec::new();
            process.watchers.feed(fetch, page, now, &mut messages);
            self.send_to_watches(at, source, messages)?;
        }
        Ok(())
    }

    fn close_stream(&mut self, stream: Option<(NodeId, StreamId)>) {
        if let Some((at, stream)) = stream {
            let process = self.process_mut(at).expect("a crash ends the streams");
            process.watchers.close(stream);
            process.guard.close(stream);
        }
    }

    /// Queues messages for their clients. The member `at` has made them from the view of `source`.
    pub(super) fn send_to_watches(&mut self, at: NodeId, source: NodeId, messages: Vec<Message>) -> Checked {
        for message in messages {
            let watch = self.watches.values_mut().find(|watch| watch.stream == Some((at, message.stream)));
            let watch = watch.expect("a closed stream has no messages");
            // A fed watcher is checked with its first page.
            if !(self.settings.is_data_group && message.body == Body::Created) {
                let view = self.servers[&source].process.as_ref().expect("it runs").view();
                self.checker.accounts.check_message(
                    view,
                    &watch.caller,
                    &watch.selector.keys,
                    &message.body,
                )?;
            }
            check_message(&message, &watch.selector, &self.settings.sizes, self.settings.is_data_group)?;
            watch.unread.push(message);
        }
        Ok(())
    }

    /// Lets a client read its stream, which returns the credit.
    pub(super) fn read_stream(&mut self, client: WatchClient) -> Result<bool, Violation> {
        let Some(watch) = self.watches.get_mut(&client) else { return Ok(false) };
        let Some((at, stream)) = watch.stream.filter(|_| !watch.unread.is_empty()) else { return Ok(false) };
        let messages = core::mem::take(&mut watch.unread);
        for message in &messages {
            watch.read(message, &mut self.checker, self.settings.is_data_group)?;
            // Its watcher has ended, so later progress reports on the stream say nothing about it.
            if watch.stream.is_none() {
                self.close_stream(Some((at, stream)));
                return Ok(true);
            }
        }
        let cost = messages.iter().map(|message| message.cost).sum();
        if cost >= CREDIT_BYTES {
            self.checker.seen.push(Situation::WatchStarved);
        }
        let process = self.process_mut(at).expect("a crash ends the streams");
        process.watchers.add_credit(stream, cost);
        process.has_watch_work = true;
        Ok(true)
    }

    /// Asks for a progress report, and lets the member send its periodic ones.
    pub(super) fn request_progress(&mut self, client: WatchClient) -> Result<bool, Violation> {
        let Some((at, stream)) = self.watches.get(&client).and_then(|watch| watch.stream) else {
            return Ok(false);
        };
        let process = self.process_mut(at).expect("a crash ends the streams");
        let mut messages = Vec::new();
        let view = process.published.as_ref().unwrap_or(process.apply.machine().engine());
        process.watchers.request_progress(stream, view);
        process.watchers.notify_progress(&mut messages);
        process.has_watch_work = true;
        self.send_to_watches(at, at, messages).map(|()| true)
    }
}
