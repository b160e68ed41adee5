//! One watcher: its position, and what it gets of a list of events.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::collections::BTreeSet;
use core::borrow::Borrow;

use super::before;
use super::message::{Body, Message, Selector, StreamId, WatchId};
use super::pass::{Selection, passes_filter};
use crate::core::kv::Revision;
use crate::core::machine::{Event, Rules};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Watcher {
    pub(super) selector: Selector,
    /// The first revision that it needs. For a synced watcher this is a lower bound, and the shared position is
    /// another.
    pub(super) next: Revision,
    /// Its start, if that may have been the compacted revision. Only those events may lack their previous records.
    pub(super) compacted_start: Option<Revision>,
    pub(super) progress_notify: bool,
    pub(super) fragment: bool,
    /// Whether it has had no events since the last periodic progress report.
    pub(super) is_idle: bool,
}

impl Watcher {
    /// The message with those events of a pass that this watcher has not had.
    pub(super) fn receive<R: Rules>(
        &mut self,
        stream: StreamId,
        id: WatchId,
        all: &Selection,
        end: Revision,
    ) -> Option<Message> {
        // The watcher may start in the future, or be ahead of the others in its pass.
        let skipped = all.events.partition_point(|event| !R::watcher_wants(event.revision, self.next));
        let Selection { events, cost, needs_view } = match skipped {
            // The watchers of a group share this list, so that it is encoded once.
            0 => all.clone(),
            _ if skipped == all.events.len() => return None,
            _ => Selection::of(all.events[skipped..].iter().cloned(), &self.selector),
        };
        self.is_idle = false;
        let body = Body::Events { events, prev_kv: self.selector.prev_kv, fragment: self.fragment };
        let message = Message::new(stream, Some(id), before(end), body);
        Some(Message { cost: message.cost + cost, needs_view, ..message })
    }

    /// Whether a compaction at `compacted` has taken a previous record from the events that this watcher needs.
    pub(super) fn has_lost_previous(
        &self,
        events: &[impl Borrow<Event>],
        compacted: Option<Revision>,
    ) -> bool {
        // A client that is cancelled may start again at the compacted revision, so that start must be served.
        if !self.selector.prev_kv || compacted == self.compacted_start {
            return false;
        }

        let events = events.iter().map(Borrow::<Event>::borrow);
        let mut created = BTreeSet::new();
        for event in events.take_while(|event| Some(event.revision) <= compacted) {
            if event.record.as_ref().is_some_and(|record| record.version == 1) {
                created.insert((event.revision, &event.key));
            }
            // A key that this revision has created had no record before, even if the same transaction deletes it.
            let had_record = !created.contains(&(event.revision, &event.key));
            let is_wanted =
                event.revision >= self.next && passes_filter(&self.selector, event.record.is_none());
            if is_wanted && had_record && event.previous.is_none() && event.unread.is_none() {
                return true;
            }
        }
        false
    }
}
