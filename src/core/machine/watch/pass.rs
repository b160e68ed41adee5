//! One pass over the history: it reads a bounded run of revisions once, for all watchers of an index.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::index::{Group, Index};
use super::message::{Selector, event_cost};
use crate::core::kv::{EngineError, KeyRange, Revision};
use crate::core::machine::history::{ChangeId, Kind, changes};
use crate::core::machine::{Event, Rules, Tables};

/// The events of a pass that some watcher wants.
pub(super) struct Pass<'a> {
    /// The first revision after the pass.
    pub(super) end: Revision,
    /// The groups that have events.
    pub(super) groups: BTreeMap<&'a Selector, &'a Group>,
    events: Vec<Arc<Event>>,
    /// The positions in `events`, sorted by key.
    by_key: Vec<usize>,
}

/// The events of one selector, and the credit that they cost.
#[derive(Clone)]
pub(super) struct Selection {
    pub(super) events: Arc<[Arc<Event>]>,
    pub(super) cost: usize,
    /// Whether the selector wants a previous value that the pass has not read.
    pub(super) needs_view: bool,
}

impl Selection {
    pub(super) fn of(events: impl Iterator<Item = Arc<Event>>, selector: &Selector) -> Selection {
        let events: Arc<[Arc<Event>]> = events.collect();
        let cost = events.iter().map(|event| event_cost(event, selector.prev_kv)).sum();
        let needs_view = selector.prev_kv && events.iter().any(|event| event.unread.is_some());
        Selection { events, cost, needs_view }
    }
}

/// Whether a selector wants this kind of event.
pub(super) fn passes_filter(selector: &Selector, is_delete: bool) -> bool {
    if is_delete { !selector.no_delete } else { !selector.no_put }
}

impl<'a> Pass<'a> {
    /// Reads from the start of `revisions` towards their end. Events up to `compacted` get no previous record.
    /// With `leaves_unread`, previous values beyond the limit of a pass stay on disk.
    pub(super) fn read<R: Rules>(
        view: &impl Tables,
        index: &'a Index,
        revisions: core::ops::Range<Revision>,
        compacted: Option<Revision>,
        leaves_unread: bool,
    ) -> Result<Pass<'a>, EngineError> {
        let mut groups = BTreeMap::new();
        let mut events = Vec::new();
        let mut end = revisions.end;
        let sizes = view.sizes();
        let mut work = 0;
        let mut bytes = 0;
        let mut previous_bytes = 0;
        for change in changes(view, ChangeId::first_of(revisions.start)) {
            let change = change?;
            let ChangeId { revision, sequence } = change.id;
            if revision >= revisions.end {
                break;
            }
            // A full pass still ends only between two revisions, because a message holds whole revisions.
            let is_full = work >= sizes.changes_per_pass || bytes >= sizes.pass_bytes;
            if is_full && (sequence == 0 || R::splits_revisions()) {
                end = if sequence == 0 { revision } else { revision.next() };
                break;
            }

            let mut candidates = 0;
            let mut is_wanted = false;
            let mut prev_kv = false;
            for group @ Group { selector, .. } in index.candidates(&change.key) {
                candidates += 1;
                if selector.keys.contains(&change.key)
                    && passes_filter(selector, change.kind == Kind::Deleted)
                {
                    groups.insert(selector, group);
                    is_wanted = true;
                    prev_kv |= selector.prev_kv;
                }
            }
            // Many groups under one anchor take time too, even if none wants the change.
            work += 1 + candidates / 16;
            if !is_wanted {
                continue;
            }

            let mut unread = None;
            let mut event = change.event(view, |previous| {
                // The previous record is compacted. Whether this member has swept it yet must make no difference.
                if Some(revision) <= compacted {
                    return false;
                }
                // A large value may cost a read, so it is loaded only if a watcher asks for it.
                if !prev_kv && previous.value_bytes() >= sizes.apart_bytes_min {
                    return false;
                }
                // One delete may remove more values than fit into memory, so the reads of one pass are limited.
                previous_bytes += previous.value_bytes() - previous.inline_bytes();
                if leaves_unread
                    && previous.reference().is_some()
                    && previous_bytes > sizes.previous_bytes_max
                {
                    unread = Some(Box::new(previous.clone()));
                }
                unread.is_none()
            })?;
            event.unread = unread;
            bytes += event_cost(&event, true);
            events.push(Arc::new(event));
        }

        let mut by_key: Vec<usize> = (0..events.len()).collect();
        by_key.sort_unstable_by_key(|at| &events[*at].key);
        Ok(Pass { end, groups, events, by_key })
    }

    /// Lists the events of a group. This is done only for a watcher with credit, so starved groups take no memory.
    pub(super) fn select(&self, selector: &Selector) -> Selection {
        let (KeyRange::One(from) | KeyRange::Between(from, _) | KeyRange::From(from)) = &selector.keys;
        let first = self.by_key.partition_point(|at| self.events[*at].key.as_slice() < from.as_slice());
        let within =
            self.by_key[first..].iter().take_while(|at| selector.keys.contains(&self.events[**at].key));
        let mut chosen: Vec<usize> =
            within.copied().filter(|at| passes_filter(selector, self.events[*at].record.is_none())).collect();
        // They were found by key, and are sent in the order of the history.
        chosen.sort_unstable();
        Selection::of(chosen.into_iter().map(|at| Arc::clone(&self.events[at])), selector)
    }
}
