//! Returns to the tombstones that a collection has passed because they were still needed.
//!
//! A collection visits each place of the feed once, and every member of feature level 2 must collect alike. But a
//! tombstone that defeats a merged value moves to the end of the feed. So the leader proposes a merge of its own, with
//! values that lose to everything. It changes no key, cursor or frontier.
//!
//! A *frontier* is a version vector: the latest write of each writer that a cluster has seen. The *feed* lists a
//! cluster's changed keys in order, for linked clusters to pull.

use alloc::vec::Vec;

use super::message::{Batch, Change, Command};
use super::rows::{Stamped, feed};
use super::rules::Rules;
use super::source::fits;
use super::stamp::{Frontier, Stamp, Version};
use super::state::State;
use crate::core::kv::EngineError;
use crate::core::machine::Tables;
use crate::core::raft::Bytes;

/// Searches a part of the feed after the place `after`. Returns the command for the tombstones there that are no longer
/// needed, and the place at which to go on, which is 0 at the end.
pub(crate) fn revisit<R: Rules>(
    view: &impl Tables,
    prefix: &[u8],
    after: u64,
) -> Result<(Option<Command>, u64), EngineError> {
    let state = State::of(view)?;
    let Some(space) = state.space(prefix) else { return Ok((None, 0)) };
    // A merge must name a link and its cursor. Any link will do, but a prefix that is rolled back refuses all merges.
    let pull = space.links.first().and_then(|link| state.pull(link.peer, prefix));
    let Some(pull) = pull.filter(|_| !space.is_rolled_back) else { return Ok((None, 0)) };

    // Every frontier covers this stamp, so the value counts as replaced even if the tombstone is gone by then.
    let loser = Version { stamp: Stamp::default(), value: Some(Bytes::default()) };
    let mut changes = Vec::new();
    let mut size_bytes = 0;
    let mut next = 0;
    for (visited, listed) in feed(view, space.first_origin, after).enumerate() {
        let listed = listed?;
        let change = Change { key: listed.key, version: loser.clone() };
        // The collection has yet to reach this place.
        if listed.sequence > space.swept {
            break;
        }
        if visited == view.sizes().keys_per_step || !fits(view, &change, &mut size_bytes) {
            next = listed.sequence - 1;
            break;
        }
        // The frontier has caught up with what this tombstone replaced, so the next collection can remove it.
        if listed.is_deleted
            && Stamped::get(view, &change.key)?.is_some_and(|found| space.is_settled::<R>(&found))
        {
            changes.push(change);
        }
    }
    if changes.is_empty() {
        return Ok((None, next));
    }

    // The batch ends at its own cursor and claims nothing about the source, so the link stays as it is.
    let batch = Batch {
        next: pull.cursor.clone(),
        pull,
        copied_from: None,
        changes,
        is_complete: false,
        clock: 0,
        frontier: Frontier::default(),
        gaps: Vec::new(),
        acknowledged: 0,
    };
    Ok((Some(Command::Merge(batch)), next))
}
