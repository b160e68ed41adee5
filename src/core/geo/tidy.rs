//! The work that is too large for one entry: stamping existing keys, collecting tombstones, and forgetting a prefix.
//!
//! Terms:
//!
//! * A *stamp* identifies and orders the writes of one key. Its *origin* names the writer.
//! * A *frontier* is a version vector: the latest write of each writer that a cluster has seen.
//! * The *feed* lists a cluster's changed keys in order, for linked clusters to pull.

use alloc::vec::Vec;

use super::rows::{NO_SENDER, Stamped, Update, feed, stamps};
use super::rules::Rules;
use super::stamp::Stamp;
use super::state::{EXISTING_TIME, Phase, Space, State};
use crate::core::kv::{EngineError, Key, KeyRange};
use crate::core::machine::{RowChange, Tables};

/// Takes one step for each prefix that has work.
pub(super) fn tidy<R: Rules>(view: &impl Tables, state: &mut State) -> Result<Vec<RowChange>, EngineError> {
    let mut rows = Vec::new();
    for mut space in core::mem::take(&mut state.spaces) {
        match space.phase.clone() {
            Phase::Stamping(from) => space.phase = stamp_existing(view, &mut space, &from, &mut rows)?,
            Phase::Active if space.is_tidy_due::<R>() => collect::<R>(view, &mut space, &mut rows)?,
            Phase::Active => {}
            Phase::Forgetting => {
                // With its last stamp, the prefix itself is dropped.
                if erase_stamps(view, &mut space, &mut rows)? {
                    continue;
                }
            }
        }
        state.spaces.push(space);
    }
    Ok(rows)
}

/// Stamps some of the keys that existed before their prefix was replicated, from `from` on. Returns the next phase.
fn stamp_existing(
    view: &impl Tables,
    space: &mut Space,
    from: &Key,
    rows: &mut Vec<RowChange>,
) -> Result<Phase, EngineError> {
    // The stamp does not depend on when this runs, so a restored cluster repeats it exactly.
    let stamp = Stamp { time: EXISTING_TIME, origin: space.first_origin };
    for (visited, found) in view.index_range(&KeyRange::From(from.as_slice().into())).enumerate() {
        let (key, _) = found?;
        if !key.starts_with(&space.prefix) {
            break;
        }
        if visited == view.sizes().keys_per_step {
            return Ok(Phase::Stamping(key));
        }
        // A key that was written since the link has the stamp of that write, and keeps it.
        if Stamped::get(view, &key)?.is_none() {
            space.record(Update { key, stamp, is_deleted: false, sender: NO_SENDER }, None, rows);
        }
    }
    Ok(Phase::Active)
}

/// Removes the tombstones that every linked cluster has merged. The frontier stands in for them afterwards.
fn collect<R: Rules>(
    view: &impl Tables,
    space: &mut Space,
    rows: &mut Vec<RowChange>,
) -> Result<(), EngineError> {
    let end = space.collectable::<R>();
    for (visited, listed) in feed(view, space.first_origin, space.swept).enumerate() {
        let listed = listed?;
        // Some linked cluster has not merged the feed from here on.
        if listed.sequence > end {
            break;
        }
        if visited == view.sizes().keys_per_step {
            return Ok(());
        }

        space.swept = listed.sequence;
        // A tombstone stays while the frontier does not cover a value that it has replaced. Nothing else would keep
        // that value from returning. `revisit` comes back to such tombstones.
        if listed.is_deleted
            && let Some(tombstone) = Stamped::get(view, &listed.key)?
            && space.is_settled::<R>(&tombstone)
        {
            space.erase(listed.key, &tombstone, rows);
            // A cursor before this place can no longer follow the feed.
            space.collected = listed.sequence;
        }
    }
    space.swept = end;
    Ok(())
}

/// Removes some stamps of a prefix that is being forgotten. Returns whether none remains.
fn erase_stamps(
    view: &impl Tables,
    space: &mut Space,
    rows: &mut Vec<RowChange>,
) -> Result<bool, EngineError> {
    let mut remaining = stamps(view, space.prefix.clone(), space.prefix.clone()).fuse();
    for found in remaining.by_ref().take(view.sizes().keys_per_step) {
        let (key, stamped) = found?;
        space.erase(key, &stamped, rows);
    }
    Ok(remaining.next().is_none())
}
