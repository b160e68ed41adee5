//! Delivers the events of the history to the watchers of one member.
//!
//! A watcher has no queue: it is a position in the history. All watchers that are *synced* share one position, so an
//! event is read once. Each stream has a credit in bytes, which its messages use up and the caller returns when they
//! are sent. A watcher that has events but no credit falls *behind*, as does one that starts in the past. The watchers
//! of a stream that are behind read the history together, and rejoin the others when they have caught up.
//!
//! In a sharded cluster the history may be on another member. Its streams are *fed* with pages of events instead of
//! reading a view, as `feed.rs` describes. Ids, credit and the guarantees are the same.
//!
//! `R` holds the rules that a checker replaces to inject a bug.
//!
//! # Guarantees
//!
//! * A watcher gets each event from its start on once and in order, or it ends as [compacted](Body::Compacted).
//! * A watcher with `prev_kv` gets the previous record of each event, or it ends as compacted. As in etcd, a watcher
//!   that starts at the compacted revision gets the events of that revision without them.
//! * A message holds whole revisions.
//! * After a message with events or progress, the watcher has had every event up to the message's revision. So a client
//!   can resume after that revision, at any member.
//! * A stream exceeds its credit by at most one message with events. A fed stream may add one for each of its four turns.

mod feed;
mod index;
mod message;
mod pass;
mod watcher;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::mem::replace;

use self::feed::Feed;
pub(crate) use self::index::Index;
pub use self::message::{
    Body, Create, Fetch, Message, Page, Rejection, Selector, StreamId, WatchId, is_cured_by_login,
};
use self::pass::Pass;
use self::watcher::Watcher;
use super::history::first_unswept;
use super::{AuthError, Meta, Rules, Shipped, Sizes, Tables};
use crate::core::kv::{EngineError, KeyRange, Revision};

/// The most watchers of one member.
pub const WATCHERS_MAX: usize = Sizes::PRODUCTION.watchers_max;

/// The most bytes in the keys of all watchers of one member.
pub const WATCHED_KEY_BYTES_MAX: usize = Sizes::PRODUCTION.watched_key_bytes_max;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Stream {
    watchers: BTreeMap<WatchId, Watcher>,
    next_id: WatchId,
    credit: i64,
    behind: BTreeSet<WatchId>,
    /// The index of the watchers that are behind.
    index: Index,
    /// Present if the stream is fed. Its watchers are then neither synced nor behind.
    feed: Option<Box<Feed>>,
}

impl Stream {
    /// The revision in a rejection or a cancellation. A fed stream has no revision of its own.
    fn revision(&self, latest: Revision) -> Revision {
        if self.feed.is_some() { Revision(0) } else { latest }
    }

    /// The id for a watcher whose client has chosen none. It skips the ids that the client has chosen for others.
    fn take_free_id(&mut self) -> WatchId {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct ProgressRequest {
    /// The least revision to report.
    least: Revision,
    /// The start of a watcher in the future that holds the report back. It saves a search at every new view.
    blocked_by: Option<Revision>,
}

/// All watchers of one member. Each method appends its messages to `out`. The views must never go back.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Watchers<R = Shipped> {
    streams: BTreeMap<StreamId, Stream>,
    synced: Index,
    /// The first revision that the synced watchers have not seen.
    next: Revision,
    /// The streams that have credit and watchers that are behind.
    runnable: BTreeSet<StreamId>,
    /// The stream from which the next turn among those begins.
    turn: StreamId,
    /// The streams that wait for a progress report.
    progress: BTreeMap<StreamId, ProgressRequest>,
    /// The fed watchers whose next fetch is due.
    due: BTreeSet<(StreamId, WatchId)>,
    count: usize,
    key_bytes: usize,
    /// Whether the caller reads the previous values that exceed the limit of a pass.
    leaves_unread: bool,
    rules: PhantomData<R>,
}

pub(crate) fn key_bytes(keys: &KeyRange) -> usize {
    match keys {
        KeyRange::One(key) | KeyRange::From(key) => key.len(),
        KeyRange::Between(from, until) => from.len() + until.len(),
    }
}

fn before(revision: Revision) -> Revision {
    Revision(revision.0.saturating_sub(1))
}

/// Sends a message even if that takes the credit below zero. The caller decides whether a message may wait.
fn send(credit: &mut i64, message: Message, out: &mut Vec<Message>) {
    *credit -= message.cost as i64;
    out.push(message);
}

impl<R: Rules> Watchers<R> {
    /// Watchers whose memory does not depend on the size of the values that one revision replaces. The caller must keep
    /// the view of a message that [needs it](Message::needs_view).
    #[cfg(feature = "server")]
    pub(crate) fn leaving_values_unread() -> Self {
        Watchers { leaves_unread: true, ..Watchers::default() }
    }

    /// The number of watchers.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// The number of watchers that are behind or fed.
    #[must_use]
    pub fn count_behind(&self) -> usize {
        self.count - self.synced.len()
    }

    /// Opens a stream with this much credit.
    pub fn open(&mut self, stream: StreamId, credit: usize) {
        self.streams.insert(stream, Stream { credit: credit as i64, ..Stream::default() });
    }

    /// Ends a stream and its watchers. Every method ignores a stream that is not open.
    pub fn close(&mut self, stream: StreamId) {
        while let Some(id) = self.streams.get(&stream).and_then(|open| open.watchers.keys().next()) {
            self.remove(stream, *id);
        }
        self.streams.remove(&stream);
        self.progress.remove(&stream);
        debug_assert!(
            self.count > 0 || (self.key_bytes == 0 && self.runnable.is_empty() && self.due.is_empty()),
            "the last watcher leaves nothing behind"
        );
    }

    /// Returns the [cost](Message::cost) of messages that have been sent.
    pub fn add_credit(&mut self, stream: StreamId, bytes: usize) {
        if let Some(open) = self.streams.get_mut(&stream) {
            open.credit += bytes as i64;
            self.schedule(stream);
        }
    }

    /// Creates a watcher. `seen` is the highest revision that this member has reported to any client.
    /// A watcher without a start begins after both.
    pub fn create(
        &mut self,
        stream: StreamId,
        create: Create,
        view: &impl Tables,
        seen: Revision,
        out: &mut Vec<Message>,
    ) -> Result<(), EngineError> {
        let latest = view.position().revision;
        let Meta { compacted, first_event, .. } = Meta::of(view)?;
        let Some((id, mut watcher)) = self.admit(stream, create, Ok(latest.max(seen)), &view.sizes(), out)
        else {
            return Ok(());
        };
        // A later compaction must not take previous records from this watcher without a sign.
        watcher.compacted_start.take_if(|start| Some(*start) != compacted);
        let open = self.streams.get_mut(&stream).expect("it is open");
        assert!(open.feed.is_none(), "a fed stream reads no view");

        // No watcher needs the events since the shared position, so it skips them.
        if self.synced.is_empty() {
            self.next = latest.next();
        }
        // A watcher that starts in the past reads the history. If its start is compacted, `catch_up` ends it.
        if watcher.next < self.next.max(first_event) {
            open.behind.insert(id);
            open.index.insert(&watcher.selector, stream, id);
        } else {
            self.synced.insert(&watcher.selector, stream, id);
        }
        open.watchers.insert(id, watcher);
        self.schedule(stream);
        Ok(())
    }

    /// The size of the keys of all watchers.
    #[cfg(feature = "server")]
    pub(crate) fn key_bytes(&self) -> usize {
        self.key_bytes
    }

    /// The number of a stream's watchers.
    #[cfg(feature = "server")]
    pub(crate) fn count_of(&self, stream: StreamId) -> usize {
        self.streams.get(&stream).map_or(0, |open| open.watchers.len())
    }

    /// Checks and answers a create request. The new watcher counts against the limits, and the caller must insert it.
    fn admit(
        &mut self,
        stream: StreamId,
        Create { id, selector, start, progress_notify, fragment }: Create,
        latest: Result<Revision, Rejection>,
        sizes: &Sizes,
        out: &mut Vec<Message>,
    ) -> Option<(WatchId, Watcher)> {
        let now = latest.unwrap_or_default();
        let bytes = key_bytes(&selector.keys);
        let open = self.streams.get_mut(&stream)?;
        let rejection = if matches!(&selector.keys, KeyRange::Between(from, until) if from >= until) {
            Some(Rejection::EmptyRange)
        } else if id.is_some_and(|id| open.watchers.contains_key(&id)) {
            Some(Rejection::DuplicateId)
        } else {
            let count_max = if open.feed.is_some() { sizes.fed_watchers_max } else { sizes.watchers_max };
            let is_full = self.count >= count_max || self.key_bytes + bytes > sizes.watched_key_bytes_max;
            latest.err().or(is_full.then_some(Rejection::TooMany))
        };
        if let Some(rejection) = rejection {
            let message = Message::new(stream, None, open.revision(now), Body::Rejected(rejection));
            send(&mut open.credit, message, out);
            return None;
        }

        let id = id.unwrap_or_else(|| open.take_free_id());
        send(&mut open.credit, Message::new(stream, Some(id), now, Body::Created), out);
        self.count += 1;
        self.key_bytes += bytes;
        let next = start.unwrap_or(now.next());
        let compacted_start = start.filter(|_| selector.prev_kv);
        Some((id, Watcher { selector, next, compacted_start, progress_notify, fragment, is_idle: true }))
    }

    /// Answers a create request that the caller refuses, in order with the answers to other requests.
    pub fn reject(
        &mut self,
        stream: StreamId,
        rejection: Rejection,
        view: &impl Tables,
        out: &mut Vec<Message>,
    ) {
        if let Some(open) = self.streams.get_mut(&stream) {
            let revision = open.revision(view.position().revision);
            send(&mut open.credit, Message::new(stream, None, revision, Body::Rejected(rejection)), out);
        }
    }

    /// Ends a watcher. As in etcd, an unknown id gets no answer.
    pub fn cancel(&mut self, stream: StreamId, id: WatchId, view: &impl Tables, out: &mut Vec<Message>) {
        let Some(open) = self.streams.get(&stream) else { return };
        let revision = open.revision(view.position().revision);
        self.end(Message::new(stream, Some(id), revision, Body::Cancelled), out);
    }

    /// Ends each watcher for which `denial` gives a reason. Its last message has the revision after which it can
    /// resume. Fed watchers are left to their groups.
    pub(crate) fn end_denied(
        &mut self,
        denial: impl Fn(StreamId, &KeyRange) -> Option<AuthError>,
        out: &mut Vec<Message>,
    ) {
        let mut denied = Vec::new();
        for (stream, open) in self.streams.iter().filter(|(_, open)| open.feed.is_none()) {
            for (id, watcher) in &open.watchers {
                let Some(error) = denial(*stream, &watcher.selector.keys) else { continue };
                // A synced watcher has also had all events before the shared position.
                let next = if open.behind.contains(id) { watcher.next } else { watcher.next.max(self.next) };
                denied.push(Message::new(*stream, Some(*id), before(next), Body::Denied(error)));
            }
        }
        for message in denied {
            self.end(message, out);
        }
    }

    /// Asks for one progress report for all watchers of a stream. [`advance`](Watchers::advance) sends it once they
    /// have all reached the revision of `view`. On a fed stream, each watcher reports by itself.
    pub fn request_progress(&mut self, stream: StreamId, view: &impl Tables) {
        let Some(open) = self.streams.get_mut(&stream) else { return };
        if let Some(feed) = &mut open.feed {
            for cursor in feed.cursors.values_mut() {
                cursor.is_progress_requested = true;
            }
        } else {
            self.progress
                .insert(stream, ProgressRequest { least: view.position().revision, blocked_by: None });
        }
    }

    /// Reports progress to each watcher that asked for periodic reports and has had no events since the last call.
    pub fn notify_progress(&mut self, out: &mut Vec<Message>) {
        let revision = before(self.next);
        for (stream, Stream { watchers, credit, behind, feed, .. }) in &mut self.streams {
            for (id, watcher) in watchers.iter_mut().filter(|(_, watcher)| watcher.progress_notify) {
                let was_idle = replace(&mut watcher.is_idle, true);
                // The watcher's events have shown its progress.
                if !was_idle {
                    continue;
                }
                // A fed watcher has a position of its own, and reports it with its next page.
                if let Some(cursor) = feed.as_mut().and_then(|feed| feed.cursors.get_mut(id)) {
                    cursor.owes_progress = true;
                    continue;
                }
                // A client resumes after the reported revision. So a watcher that is behind would lose events, and one
                // that is ahead of this member would get some twice.
                let is_synced = !behind.contains(id) || R::reports_progress_while_behind();
                if is_synced && *credit > 0 && R::progress_reaches(revision, watcher.next) {
                    send(credit, Message::new(*stream, Some(*id), revision, Body::Progress), out);
                }
            }
        }
    }

    /// Does a bounded amount of delivery. Call it after every other method and for every new view, and again at once
    /// while it returns true.
    pub fn advance(&mut self, view: &impl Tables, out: &mut Vec<Message>) -> Result<bool, EngineError> {
        let meta = Meta::of(view)?;
        let end = view.position().revision.next();
        self.advance_synced(view, &meta, out)?;
        // The streams that are behind take turns, so that a long history delays neither them nor the synced watchers
        // for long.
        for _ in 0..view.sizes().streams_per_advance.min(self.runnable.len()) {
            let Some(&stream) = self.runnable.range(self.turn..).next().or(self.runnable.first()) else {
                break;
            };
            self.turn = stream + 1;
            self.catch_up(stream, view, &meta, out)?;
        }
        self.answer_progress(out);
        Ok(self.next < end || !self.runnable.is_empty())
    }

    /// Makes one pass for all synced watchers. Those that cannot take its events fall behind.
    fn advance_synced(
        &mut self,
        view: &impl Tables,
        meta: &Meta,
        out: &mut Vec<Message>,
    ) -> Result<(), EngineError> {
        let start = self.next;
        let mut end = view.position().revision.next();
        let mut fallen = Vec::new();
        // One view may bring both an event and its compaction. Such an event is delivered as long as it is not swept.
        if start < meta.first_event && start < first_unswept(view, meta)? {
            // Events are lost. `catch_up` ends each watcher that needs them.
            fallen.extend(self.synced.watchers());
        } else if start < end && !self.synced.is_empty() {
            let pass = Pass::read::<R>(view, &self.synced, start..end, None, self.leaves_unread)?;
            for group in pass.groups.values() {
                let mut selection = None;
                for &(stream, id) in &group.watchers {
                    let Stream { watchers, credit, .. } = self.streams.get_mut(&stream).expect("it is open");
                    if *credit <= 0 {
                        // A watcher has no queue, so it reads these events again when its stream has credit.
                        if R::starved_watcher_resumes() {
                            fallen.push((stream, id));
                        }
                        continue;
                    }
                    let selection = selection.get_or_insert_with(|| pass.select(&group.selector));
                    let watcher = watchers.get_mut(&id).expect("it is indexed");
                    if watcher.has_lost_previous(&selection.events, meta.compacted) {
                        // The sweep, or a snapshot from the leader, was faster. `catch_up` ends the watcher.
                        fallen.push((stream, id));
                    } else if let Some(message) = watcher.receive::<R>(stream, id, selection, pass.end) {
                        send(credit, message, out);
                    }
                }
            }
            end = pass.end;
        }
        self.next = end;

        // A watcher that falls behind needs a position of its own, which is where this pass began.
        for (stream, id) in fallen {
            let open = self.streams.get_mut(&stream).expect("it is open");
            let watcher = open.watchers.get_mut(&id).expect("it is indexed");
            watcher.next = watcher.next.max(start);
            self.synced.remove(&watcher.selector, stream, id);
            open.index.insert(&watcher.selector, stream, id);
            open.behind.insert(id);
            self.schedule(stream);
        }
        Ok(())
    }

    /// Makes one pass for the watchers of a stream that are behind, from the position of the oldest.
    fn catch_up(
        &mut self,
        stream: StreamId,
        view: &impl Tables,
        meta: &Meta,
        out: &mut Vec<Message>,
    ) -> Result<(), EngineError> {
        // A watcher whose next events are compacted must end, because it may skip none. A start of 0 counts as the
        // first revision.
        let open = &self.streams[&stream];
        let is_compacted = |id: &WatchId| open.watchers[id].next.max(Revision::FIRST) < meta.first_event;
        let compacted =
            |id| Message::new(stream, Some(id), view.position().revision, Body::Compacted(meta.first_event));
        for id in open.behind.iter().copied().filter(is_compacted).collect::<Vec<WatchId>>() {
            self.end(compacted(id), out);
        }

        // The pass goes no further than the shared position, where the watchers rejoin the synced ones.
        let Stream { watchers, credit, behind, index, .. } =
            self.streams.get_mut(&stream).expect("it is open");
        let Some(start) = behind.iter().map(|id| watchers[id].next).min() else { return Ok(()) };
        let pass = Pass::read::<R>(view, index, start..self.next, meta.compacted, self.leaves_unread)?;
        let end = pass.end;
        let mut starved = BTreeSet::new();
        let mut overtaken = Vec::new();
        for group in pass.groups.values() {
            let mut selection = None;
            for &(_, id) in &group.watchers {
                if *credit <= 0 {
                    starved.insert(id);
                    continue;
                }
                let selection = selection.get_or_insert_with(|| pass.select(&group.selector));
                let watcher = watchers.get_mut(&id).expect("it is indexed");
                if watcher.has_lost_previous(&selection.events, meta.compacted) {
                    overtaken.push(id);
                } else if let Some(message) = watcher.receive::<R>(stream, id, selection, end) {
                    send(credit, message, out);
                }
            }
        }

        behind.retain(|id| {
            let watcher = watchers.get_mut(id).expect("it is behind");
            // A starved watcher has missed events of this pass, so it keeps its position.
            if !starved.contains(id) {
                watcher.next = watcher.next.max(end);
            }
            let has_caught_up = watcher.next >= self.next;
            if has_caught_up {
                index.remove(&watcher.selector, stream, *id);
                self.synced.insert(&watcher.selector, stream, *id);
            }
            !has_caught_up
        });
        for id in overtaken {
            self.end(compacted(id), out);
        }
        self.schedule(stream);
        Ok(())
    }

    /// Sends each requested progress report that is true for all watchers of its stream. The others keep waiting.
    fn answer_progress(&mut self, out: &mut Vec<Message>) {
        let revision = before(self.next);
        self.progress.retain(|stream, ProgressRequest { least, blocked_by }| {
            let Stream { watchers, credit, behind, .. } = self.streams.get_mut(stream).expect("it is open");
            // The synced watchers have not reached the revision of the request yet.
            if revision < *least {
                return true;
            }
            // A client resumes after the reported revision, so a watcher that is behind would lose events.
            if !behind.is_empty() && !R::reports_progress_while_behind() {
                return true;
            }
            // A watcher that is ahead of this member would resume too early, and get events twice.
            let is_blocking = |next: &Revision| !R::progress_reaches(revision, *next);
            let furthest = || watchers.values().map(|watcher| watcher.next).max();
            *blocked_by = blocked_by.filter(is_blocking).or_else(|| furthest().filter(is_blocking));
            if blocked_by.is_some() {
                return true;
            }
            send(credit, Message::new(*stream, None, revision, Body::Progress), out);
            false
        });
    }

    /// Removes a watcher and sends its last message, unless it has already ended.
    fn end(&mut self, message: Message, out: &mut Vec<Message>) {
        let Some(id) = message.watch else { return };
        if self.remove(message.stream, id) {
            let open = self.streams.get_mut(&message.stream).expect("it is open");
            send(&mut open.credit, message, out);
        }
    }

    /// Removes a watcher, and returns whether it existed.
    fn remove(&mut self, stream: StreamId, id: WatchId) -> bool {
        let Some(open) = self.streams.get_mut(&stream) else { return false };
        let Some(Watcher { selector, next, .. }) = open.watchers.remove(&id) else { return false };
        // This watcher may be the one that holds a progress report back.
        if let Some(request) = self.progress.get_mut(&stream) {
            request.blocked_by.take_if(|start| *start == next);
        }
        if let Some(feed) = &mut open.feed {
            feed.remove(id);
            self.due.remove(&(stream, id));
        } else if open.behind.remove(&id) {
            open.index.remove(&selector, stream, id);
        } else {
            self.synced.remove(&selector, stream, id);
        }
        self.count -= 1;
        self.key_bytes -= key_bytes(&selector.keys);
        self.schedule(stream);
        true
    }

    /// Updates whether an open stream is runnable, and hands out its free turns if it is fed.
    fn schedule(&mut self, stream: StreamId) {
        let open = self.streams.get_mut(&stream).expect("it is open");
        while open.credit > 0
            && let Some(id) = open.feed.as_mut().and_then(|feed| feed.next_turn())
        {
            self.due.insert((stream, id));
        }
        if open.credit > 0 && !open.behind.is_empty() {
            self.runnable.insert(stream);
        } else {
            self.runnable.remove(&stream);
        }
    }
}
