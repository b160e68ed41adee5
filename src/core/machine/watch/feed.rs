//! Feeds watchers from groups whose history this member cannot read from a view of its own.
//!
//! In a sharded cluster, the watchers of one stream may follow different groups. They share no revisions, so each has
//! its own position and reports its own progress. A watcher asks for its next events with a [`Fetch`]. The caller takes
//! that to any replica of the group, and brings back a [`Page`]. The replica checks the client's permissions and its
//! own slots on the view from which it reads the page.
//!
//! A watcher still has no queue. If its events arrive while the stream has no credit, they are dropped and the watcher
//! is *starved*. When credit returns, the starved watchers take *turns* to fetch again, oldest first. The page of a
//! turn is sent whatever the credit is by then, so no event is dropped twice.
//!
//! Each watcher is in exactly one of three states: its fetch is due, its fetch is under way, or it is starved.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;
use core::time::Duration;

use super::message::{Body, Create, Fetch, Message, Page, Rejection, StreamId, WatchId, is_cured_by_login};
use super::pass::{Selection, passes_filter};
use super::{Stream, Watcher, Watchers, before, send};
use crate::core::kv::Revision;
use crate::core::machine::{Rules, Sizes};

/// How often a watcher with `progress_notify` is told of a new revision. A move of slots compacts its source, and a
/// client that resumes from an older revision would fail.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The fetches of one stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Feed {
    pub(super) cursors: BTreeMap<WatchId, Cursor>,
    /// The starved watchers, by the ticket of the dropped page.
    starved: BTreeMap<u64, WatchId>,
    turns: BTreeSet<WatchId>,
    last_ticket: u64,
    sizes: Sizes,
}

/// What a fed watcher remembers besides its position.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Cursor {
    /// The ticket of its latest fetch.
    ticket: u64,
    /// Whether the client has asked for progress since that fetch began. Its page may be older than the request.
    pub(super) is_progress_requested: bool,
    /// Whether the next page without events is reported.
    pub(super) owes_progress: bool,
    /// Whether it starts at a revision that its group may not have reached. A report would then be ahead of the group.
    is_early: bool,
    /// The position that the client knows, and the time from which a later one is worth a report.
    reported: Revision,
    report_at: Duration,
}

impl Cursor {
    /// Whether a page without events, which ends before `next`, is reported as progress. That settles an owed report.
    fn take_progress(&mut self, progress_notify: bool, next: Revision, now: Duration) -> bool {
        // The report would name a revision that the group may not have reached.
        if self.is_early {
            return false;
        }
        if take(&mut self.owes_progress) {
            return true;
        }
        // Without a request, only a new revision is reported, and at most once in each interval.
        progress_notify && next > self.reported && now >= self.report_at
    }
}

impl Feed {
    /// Forgets a watcher, whichever state it is in.
    pub(super) fn remove(&mut self, id: WatchId) {
        let cursor = self.cursors.remove(&id).expect("each watcher has a cursor");
        self.starved.remove(&cursor.ticket);
        self.turns.remove(&id);
    }

    /// Gives a free turn to the watcher that has been starved for longest.
    pub(super) fn next_turn(&mut self) -> Option<WatchId> {
        // Each turn may exceed the stream's credit by a page, so their number is limited.
        if self.turns.len() >= self.sizes.turns_max {
            return None;
        }
        let (_, id) = self.starved.pop_first()?;
        assert!(self.turns.insert(id), "a starved watcher has no turn");
        Some(id)
    }
}

impl<R: Rules> Watchers<R> {
    /// Opens a stream whose watchers are fed with pages. Create them with [`create_fed`](Watchers::create_fed).
    pub fn open_fed(&mut self, stream: StreamId, credit: usize) {
        self.open_fed_with_sizes(stream, credit, Sizes::PRODUCTION);
    }

    /// As [`open_fed`](Watchers::open_fed), with other limits. A fed stream has no view that could state them.
    pub fn open_fed_with_sizes(&mut self, stream: StreamId, credit: usize, sizes: Sizes) {
        let feed = Some(Box::new(Feed { sizes, ..Feed::default() }));
        self.streams.insert(stream, Stream { credit: credit as i64, feed, ..Stream::default() });
    }

    /// Creates a fed watcher. `latest` is the current revision of its group, or the reason why no group serves it.
    pub fn create_fed(
        &mut self,
        stream: StreamId,
        create: Create,
        latest: Result<Revision, Rejection>,
        out: &mut Vec<Message>,
    ) {
        let Some(open) = self.streams.get(&stream) else { return };
        let sizes = open.feed.as_ref().expect("the stream is fed").sizes;
        let end = latest.map_or(Revision::FIRST, Revision::next);
        let Some((id, watcher)) = self.admit(stream, create, latest, &sizes, out) else { return };
        let Stream { watchers, feed, .. } = self.streams.get_mut(&stream).expect("it is open");
        let cursor = Cursor { is_early: watcher.next > end, reported: watcher.next, ..Cursor::default() };
        feed.as_mut().expect("the stream is fed").cursors.insert(id, cursor);
        watchers.insert(id, watcher);
        self.due.insert((stream, id));
    }

    /// Takes a fetch that is due. Call it after every other method, until it returns `None`.
    pub fn next_fetch(&mut self) -> Option<Fetch> {
        let (stream, watch) = self.due.pop_first()?;
        let Stream { watchers, feed, .. } = self.streams.get_mut(&stream).expect("it is open");
        let feed = feed.as_mut().expect("the stream is fed");
        let cursor = feed.cursors.get_mut(&watch).expect("each watcher has a cursor");
        assert!(!feed.starved.contains_key(&cursor.ticket), "a starved watcher does not fetch");

        feed.last_ticket += 1;
        cursor.ticket = feed.last_ticket;
        // Only a page that is fetched after a request for progress is recent enough to answer it.
        cursor.owes_progress |= take(&mut cursor.is_progress_requested);
        let Watcher { selector, next, .. } = &watchers[&watch];
        Some(Fetch { stream, watch, selector: selector.clone(), from: *next, ticket: cursor.ticket })
    }

    /// Takes the answer to a fetch, unless its watcher has ended. `now` is the time on any monotonic clock.
    pub fn feed(&mut self, fetch: Fetch, page: Page, now: Duration, out: &mut Vec<Message>) {
        let Fetch { stream, watch: id, selector, from, ticket, .. } = fetch;
        let Some(Stream { watchers, credit, feed: Some(feed), .. }) = self.streams.get_mut(&stream) else {
            return;
        };
        // The watcher has ended. Another ticket means that the client has used its id for a new one.
        let Some(cursor) = feed.cursors.get_mut(&id).filter(|cursor| cursor.ticket == ticket) else { return };

        let message = |id, next, body| Message::new(stream, Some(id), before(next), body);
        let (mut events, next) = match page {
            Page::Events { events, next } => (events, next),
            Page::Compacted(first) => return self.end(message(id, from, Body::Compacted(first)), out),
            // The token belongs to the stream, so all its watchers end and learn where to resume.
            Page::Denied(error) if is_cured_by_login(error) => {
                let all =
                    watchers.iter().map(|(id, watcher)| message(*id, watcher.next, Body::Denied(error)));
                for message in Vec::from_iter(all) {
                    self.end(message, out);
                }
                return;
            }
            Page::Denied(error) => return self.end(message(id, from, Body::Denied(error)), out),
        };

        let watcher = watchers.get_mut(&id).expect("each cursor has a watcher");
        assert_eq!(watcher.next, from, "only a page moves a fed watcher");
        // The group serves no revision before its compacted one, so only the first of a page can lack previous records.
        if watcher.has_lost_previous(&events, Some(from)) {
            return self.end(message(id, from, Body::Compacted(from)), out);
        }
        // The group may have ignored the filters.
        events.retain(|event| passes_filter(&selector, event.record.is_none()));
        // A page that moves the watcher shows that the group has reached its start.
        cursor.is_early &= next == from;
        // The page of a turn is sent whatever the credit is, so that no event is dropped twice.
        let has_turn = feed.turns.remove(&id);
        let may_send = has_turn || *credit > 0;

        let reply = if events.is_empty() {
            let reports = may_send && cursor.take_progress(watcher.progress_notify, next, now);
            reports.then(|| message(id, next, Body::Progress))
        } else if may_send {
            let selection = Selection::of(events.into_iter().map(Arc::new), &selector);
            watcher.receive::<R>(stream, id, &selection, next)
        } else {
            // A watcher has no queue. It keeps its position, and fetches these events again in its turn.
            feed.starved.insert(ticket, id);
            return;
        };
        if let Some(reply) = reply {
            cursor.reported = next;
            cursor.report_at = now + REPORT_INTERVAL;
            send(credit, reply, out);
        }

        watcher.next = next;
        self.due.insert((stream, id));
        self.schedule(stream);
    }
}
