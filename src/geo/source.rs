//! Reads the batch that a linked cluster asks for.

use alloc::vec::Vec;

use super::message::{Batch, Change, Cursor, Pull, Refusal};
use super::rows::{Stamped, feed, versions};
use super::rules::Rules;
use super::state::{Phase, Space, State};
use crate::kv::{EngineError, Key};
use crate::machine::Tables;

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
    Ok(Ok(batch))
}

/// A batch whose `next` is the cursor to read from.
fn empty_batch<'a, R: Rules>(state: &'a State, pull: &Pull) -> Result<(&'a Space, Batch), Refusal> {
    if state.id != pull.source {
        return Err(Refusal::OtherCluster);
    }
    let space = state.space(&pull.prefix).ok_or(Refusal::NotLinked)?;
    let reverse = &space.link(pull.target).ok_or(Refusal::NotLinked)?.cursor;
    let head = space.sequence;
    let next = if space.phase != Phase::Active {
        return Err(Refusal::Busy);
    } else if space.is_rolled_back {
        return Err(Refusal::RolledBack);
    } else if pull.cursor.origin != space.origin || pull.cursor.sequence < space.collected {
        Cursor { origin: space.origin, sequence: head, head, copying: Some(space.prefix.clone()) }
    } else if head < R::least_head(&pull.cursor) {
        return Err(Refusal::Behind);
    } else {
        Cursor { head, ..pull.cursor.clone() }
    };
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

/// Adds a change to `size_bytes`, and returns whether it fits into the batch.
pub(super) fn fits(view: &impl Tables, change: &Change, size_bytes: &mut usize) -> bool {
    let is_first = *size_bytes == 0;
    *size_bytes += change.key.len() + change.version.value.as_ref().map_or(0, |value| value.len());
    is_first || *size_bytes <= view.sizes().batch_bytes
}

fn copy_keys<R: Rules>(view: &impl Tables, from: Key, batch: &mut Batch) -> Result<(), EngineError> {
    let mut size_bytes = 0;
    batch.copied_from = Some(from.clone());
    for (visited, change) in versions(view, batch.pull.prefix.clone(), from).enumerate() {
        let change = change?;
        if visited == view.sizes().keys_per_step || !fits(view, &change, &mut size_bytes) {
            batch.next.copying = Some(change.key);
            break;
        } else if change.version.value.is_some() || R::copies_tombstones() {
            batch.changes.push(change);
        }
    }
    Ok(())
}

fn follow_feed<R: Rules>(view: &impl Tables, space: &Space, batch: &mut Batch) -> Result<(), EngineError> {
    let mut size_bytes = 0;
    for (visited, listed) in feed(view, space.first_origin, batch.next.sequence).enumerate() {
        let listed = listed?;
        if visited == view.sizes().keys_per_step {
            return Ok(());
        }
        // The target needs no copy of its own write, and would notice if it had lost that. It would not notice the loss
        // of a write that it has only passed on.
        let is_echo =
            |stamped: &Stamped| [listed.sender, stamped.stamp.origin] == [batch.pull.target_origin; 2];
        if let Some(stamped) = Stamped::get(view, &listed.key)?.filter(|stamped| !is_echo(stamped)) {
            let change = Change { version: stamped.version(view, &listed.key)?, key: listed.key };
            if !fits(view, &change, &mut size_bytes) {
                return Ok(());
            }
            batch.changes.push(change);
        }
        batch.next.sequence = R::cursor_after(listed.sequence, space.sequence);
    }
    batch.next.sequence = space.sequence;
    batch.is_complete = true;
    Ok(())
}
