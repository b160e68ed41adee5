//! Reads the batch that a linked cluster asks for.
//!
//! Terms:
//!
//! * A *stamp* identifies and orders the writes of one key. Its *origin* names the writer.
//! * A *frontier* is a version vector: the latest write of each writer that a cluster has seen.
//! * The *feed* lists a cluster's changed keys in order, for linked clusters to pull.
//!
//! `R` holds the rules that a checker replaces to inject a bug.

use alloc::vec::Vec;

use super::message::{Batch, Change, Cursor, Pull, Refusal};
use super::rows::{Stamped, feed, versions};
use super::rules::Rules;
use super::state::{Phase, Space, State};
use crate::core::kv::{EngineError, Key};
use crate::core::machine::Tables;

/// Answers a pull from a view. A cursor that the feed cannot continue starts a merge of whole states.
pub fn read_batch<R: Rules>(view: &impl Tables, pull: &Pull) -> Result<Result<Batch, Refusal>, EngineError> {
    let state = State::of(view)?;
    let (space, mut batch) = match empty_batch::<R>(&state, pull) {
        Ok(found) => found,
        Err(refusal) => return Ok(Err(refusal)),
    };

    match batch.next.copying.take() {
        Some(from) => copy_keys::<R>(view, from, &mut batch)?,
        None => follow_feed::<R>(view, space, &mut batch)?,
    }
    debug_assert!(
        !(batch.is_complete && batch.copied_from.is_some()),
        "a merge of whole states is complete only after the feed that follows it"
    );
    Ok(Ok(batch))
}

/// A batch whose `next` is the cursor to read from.
fn empty_batch<'a, R: Rules>(state: &'a State, pull: &Pull) -> Result<(&'a Space, Batch), Refusal> {
    // The URL leads to another cluster, or this one was restored.
    if state.id != pull.source {
        return Err(Refusal::OtherCluster);
    }
    // Tombstones wait only for linked clusters, so data flows only once this side has the link too.
    let space = state.space(&pull.prefix).ok_or(Refusal::NotLinked)?;
    let reverse = &space.link(pull.target).ok_or(Refusal::NotLinked)?.cursor;
    let next = first_cursor::<R>(space, &pull.cursor)?;

    // The cursor of the reverse link acknowledges the target's feed only if it belongs to that feed. During a merge of
    // whole states it is ahead of what is merged.
    let follows_target = reverse.origin == pull.target_origin && reverse.copying.is_none();
    let batch = Batch {
        pull: pull.clone(),
        next,
        copied_from: None,
        changes: Vec::new(),
        is_complete: false,
        clock: space.clock,
        frontier: space.frontier.clone(),
        gaps: space.gaps.clone(),
        acknowledged: if follows_target { reverse.sequence } else { 0 },
    };
    Ok((space, batch))
}

/// Decides whether a batch continues from the target's cursor, or begins a merge of whole states.
fn first_cursor<R: Rules>(space: &Space, cursor: &Cursor) -> Result<Cursor, Refusal> {
    // Some keys have no stamp, so the batch would leave them out.
    if space.phase != Phase::Active {
        return Err(Refusal::Busy);
    }
    // The frontier covers writes that this cluster has lost, and the target would delete them.
    if space.is_rolled_back {
        return Err(Refusal::RolledBack);
    }

    // The link is new, or its cursor belongs to another feed or to a lost part of this one, or it has missed a
    // tombstone that is collected. The target needs all keys, and afterwards the feed from its present end.
    let head = space.sequence;
    if !space.continues::<R>(cursor) || cursor.sequence < space.collected {
        return Ok(Cursor {
            origin: space.origin,
            sequence: head,
            head,
            copying: Some(space.prefix.clone()),
        });
    }
    // This member lags behind the view of the last batch. It may list a key before the cursor that the last batch did
    // not have, because the key had moved to the end.
    if head < R::least_head(cursor) {
        return Err(Refusal::Behind);
    }
    Ok(Cursor { origin: space.origin, head, ..cursor.clone() })
}

/// Adds a change to `size_bytes`, and returns whether it fits into the batch.
pub(super) fn fits(view: &impl Tables, change: &Change, size_bytes: &mut usize) -> bool {
    // The first change always fits. Otherwise a large value would stop the link.
    let is_first = *size_bytes == 0;
    *size_bytes += change.key.len() + change.version.value.as_ref().map_or(0, |value| value.len());
    is_first || *size_bytes <= view.sizes().batch_bytes
}

/// Fills a batch of a merge of whole states with the keys from `from` on.
fn copy_keys<R: Rules>(view: &impl Tables, from: Key, batch: &mut Batch) -> Result<(), EngineError> {
    let mut size_bytes = 0;
    batch.copied_from = Some(from.clone());
    for (visited, change) in versions(view, batch.pull.prefix.clone(), from).enumerate() {
        let change = change?;
        if visited == view.sizes().keys_per_step || !fits(view, &change, &mut size_bytes) {
            batch.next.copying = Some(change.key);
            break;
        }
        // The target needs the tombstones too. They defeat its older values that this cluster has never seen.
        if change.version.value.is_some() || R::copies_tombstones() {
            batch.changes.push(change);
        }
    }
    Ok(())
}

/// Fills a batch with the current versions of the keys that the feed lists after the cursor.
fn follow_feed<R: Rules>(view: &impl Tables, space: &Space, batch: &mut Batch) -> Result<(), EngineError> {
    let mut size_bytes = 0;
    for (visited, listed) in feed(view, space.first_origin, batch.next.sequence).enumerate() {
        let listed = listed?;
        if visited == view.sizes().keys_per_step {
            return Ok(());
        }

        // The target needs no copy of its own write, and would notice if it had lost that. It would not notice the loss
        // of a write that it has only passed on.
        let target = batch.pull.target_origin;
        let is_echo = |stamped: &Stamped| listed.sender == target && stamped.stamp.origin == target;
        if let Some(stamped) = Stamped::get(view, &listed.key)?.filter(|stamped| !is_echo(stamped)) {
            let change = Change { version: stamped.version(view, &listed.key)?, key: listed.key };
            if !fits(view, &change, &mut size_bytes) {
                return Ok(());
            }
            batch.changes.push(change);
        }
        // The cursor passes only what this batch has dealt with, so the next one misses nothing.
        batch.next.sequence = R::cursor_after(listed.sequence, space.sequence);
    }

    // The feed has no further row. Its last places may be empty, as after a collection.
    batch.next.sequence = space.sequence;
    batch.is_complete = true;
    Ok(())
}
