//! Checks that messages, pages and steps of work stay within their [`Sizes`]. A result is correct without its limit, so
//! no other property would notice that the limit is gone.

use alloc::format;
use alloc::vec::Vec;

use super::engine::IN_MEMORY;
use super::events::selected;
use super::properties::{Checked, Property};
use crate::core::kv::{KeyRange, KeyValue, Record, View};
use crate::core::machine::watch::{Body, Message, Selector};
use crate::core::machine::{Event, Sizes};
use crate::core::shard::{Cursor, Page};

/// What a message and each of its records cost beyond keys and values.
const OVERHEAD_BYTES: usize = 64;

fn value_bytes(record: Option<&Record>) -> usize {
    record.map_or(0, |record| record.value.len())
}

fn data_bytes(event: &Event) -> usize {
    event.key.len() + value_bytes(event.record.as_ref()) + value_bytes(event.previous.as_ref())
}

fn cost(event: &Event) -> usize {
    OVERHEAD_BYTES
        + data_bytes(event)
        + event.previous.as_ref().map_or(0, |_| OVERHEAD_BYTES + event.key.len())
}

/// A message costs what its watcher gets of it. Only its last revision may reach a limit.
pub(super) fn check_message(message: &Message, selector: &Selector, sizes: &Sizes, is_fed: bool) -> Checked {
    let Body::Events { events, .. } = &message.body else { return Ok(()) };
    let events = Vec::from_iter(events.iter().filter_map(|event| selected(selector, event)));
    let last = events.last().map(|event| event.revision);

    // A revision is never split, so the limits apply only to the revisions before the last.
    let earlier = || events.iter().filter(|event| Some(event.revision) < last);
    let fits = if is_fed {
        earlier().count() < sizes.changes_per_query
            && earlier().map(data_bytes).sum::<usize>() < sizes.event_bytes
    } else {
        earlier().count() < sizes.changes_per_pass && earlier().map(cost).sum::<usize>() < sizes.pass_bytes
    };
    let is_paid = message.cost == OVERHEAD_BYTES + events.iter().map(cost).sum::<usize>();
    Property::WorkIsBounded
        .require(fits && is_paid, || format!("{message:?} is too large, or has a wrong cost"))
}

/// Only one key of a page may take it to its limit. A scan that is not complete has reached a limit.
pub(super) fn check_page(page: &Page, sizes: &Sizes) -> Checked {
    let puts = page.puts.iter().map(|kv| kv.key.len() + kv.record.value.len());
    let items = puts.chain(page.deletes.iter().map(|key| key.len()));
    let count = items.clone().count();
    let bytes = items.clone().sum::<usize>();
    let fits = count <= sizes.visits_per_page && bytes - items.max().unwrap_or(0) < sizes.page_bytes;
    // No simulated group has as many keys as a server visits for one page.
    let may_end = bytes >= sizes.page_bytes || sizes.visits_per_page < Sizes::PRODUCTION.visits_per_page;
    let is_cut = matches!(page.to, Cursor::Scan { .. });
    Property::WorkIsBounded.require(fits && (may_end || !is_cut), || format!("{page:?} has a wrong size"))
}

/// A step of a purge has led from `before` to `after`. Only the last key that it deleted may reach a limit.
pub(super) fn check_purge(before: &impl View, after: &impl View, sizes: &Sizes) -> Checked {
    let all = KeyRange::all();
    let is_gone = |kv: &KeyValue| after.get(&kv.key).expect(IN_MEMORY).is_none();
    let mut bytes = 0;
    before.range(&all).flatten().filter(is_gone).enumerate().try_for_each(|(count, kv)| {
        let fits = count < sizes.visits_per_page && bytes < 8 * sizes.page_bytes;
        bytes += kv.record.value.len();
        Property::WorkIsBounded.require(fits, || format!("a step of a purge goes on after {count} keys"))
    })
}
